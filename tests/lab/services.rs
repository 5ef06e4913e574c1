//! The HTTP ingress, the image-recognition service under deadlines, and a device that offloads to it.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};
use serde_json::{Value, json};

pub const IMAGE: &str = "godwit-recognition:latest";

/// The service's archive, which `tests/run.sh --full lab` builds.
fn archive() -> Result<PathBuf> {
    let path = artifacts::target()?.join("e2e/recognition.tar");
    ensure!(path.exists(), "build the image first: deploy/examples/recognition/image.sh {}", path.display());
    Ok(path)
}

pub fn load_image(node: &Node) -> Result<()> {
    run(node.command("docker").args(["load", "--quiet"]).stdin(File::open(archive()?)?)).map(drop)
}

/// A colour gradient as a PPM image.
pub fn frame() -> Vec<u8> {
    let pixels = (0..224_u8).flat_map(|y| (0..224_u8).flat_map(move |x| [x, y, 128]));
    b"P6 224 224 255\n".iter().copied().chain(pixels).collect()
}

/// The measurements and the services' own work must not move anything.
fn settings() -> Settings {
    Settings::for_tests().with("overload_ms", 3_600_000).with("ingress_listen", "0.0.0.0:4181")
}

/// The value of a header in the output of `curl -i`, or an empty text.
fn header<'a>(response: &'a str, name: &str) -> &'a str {
    response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
}

#[test]
fn the_ingress_starts_a_published_service_and_reaches_it_from_another_site() -> Result<()> {
    let settings = Settings::default().with("ingress_listen", "0.0.0.0:4181");
    let mesh = Mesh::joined_in_lab(&[], &[settings.clone(), settings])?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    mesh.nodes.iter().try_for_each(|node| workload::load_image(node.site()))?;
    first.put("/tmp/delays.csv", b"workload,cpu_percent,delay_s\nall,10,1\nall,20,0.5\nall,50,0.2\n")?;
    let measure = ["profile", "measure", workload::IMAGE, "--from", "/tmp/delays.csv", "--port", "8080"];
    for save in [&["counter", "--publish", "--max-containers", "1"][..], &["private"]] {
        let rest = ["--deadline", "60s", "--memory", "64m", "--", "--memory-mb", "8"];
        first.say(&[&measure[..], &["--save"], save, &rest].concat())?;
    }
    mesh.until("both sites know the services", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let request = |at: &Node, service: &str, options: &str, path: &str| {
        let url = format!("http://{}:4181{path}", at.site().address());
        let script = format!("curl -isS --noproxy '*' -H 'godwit-service: {service}' {options} '{url}'");
        run(at.site().lab().backbone("sh").args(["-c", &script]))
    };
    // A site answers 503 until it has measured its load, and while that is above its threshold.
    let served = |at: &Node, options: &str, path: &str| {
        let response = mesh.until("a site has room", LONG, |_| {
            let response = request(at, "counter", options, path)?;
            ensure!(!response.starts_with("HTTP/1.1 503"), "{response}");
            Ok(response)
        })?;
        ensure!(response.starts_with("HTTP/1.1 200"), "{response}\n{}", mesh.explain());
        Ok(response)
    };

    let written = served(first, "-X POST -H 'godwit-here: true'", "/acknowledge?n=4711")?;
    ensure!((header(&written, "godwit-site"), header(&written, "godwit-case")) == ("s1", "edge"), "{written}");
    let container = header(&written, "godwit-container");
    mesh.until("the other site knows the container", LONG, |_| second.container(container))?;
    let read = served(second, "", "/acknowledged")?;
    ensure!(header(&read, "godwit-container") == container && read.contains("[4711]"), "{read}");

    let hurried = request(second, "counter", "-H 'godwit-deadline-ms: 10'", "/")?;
    ensure!(hurried.starts_with("HTTP/1.1 409") && hurried.contains("the fastest would take"), "{hurried}");
    let private = request(second, "private", "", "/")?;
    ensure!(private.starts_with("HTTP/1.1 404") && private.contains("is published"), "{private}");
    Ok(())
}

#[test]
fn a_request_is_served_at_the_edge_or_displaces_a_tolerant_container_or_goes_to_the_cloud() -> Result<()> {
    // The edge has room for 1.4 cores.
    // With the tests' short dwell, the displaced container would return before the new one has started.
    let cloud = settings().with("class", "cloud").with("dwell_ms", 30_000);
    let sites = [settings().with("cpu_threshold", 780), cloud];
    let mesh = Mesh::joined_in_lab(&["--cpus", "1.8", "--memory", "3g"], &sites)?;
    mesh.nodes.iter().try_for_each(load_image)?;
    let edge = mesh.node(1);
    edge.put("/tmp/frame.ppm", &frame())?;
    edge.say(&["mesh", "set", "policy=deadline"])?;
    let measure = ["profile", "measure", IMAGE, "--port", "8000", "--memory", "512m", "--cpus", "0.5,0.7,1"];
    let fits: Value =
        edge.ask(&[&measure[..], &["--request", "POST / @/tmp/frame.ppm", "--save", "first", "--publish"]].concat())?;
    ensure!(fits[0]["kept"]["points"].as_array().is_some_and(|points| points.len() == 3), "{fits}");

    // The cases need a delay that falls with the limit, which a busy machine's measurements may not show.
    let mut service = edge.ask::<Value>(&["profile", "list"])?[0]["service"].take();
    service["workloads"] =
        json!([{ "name": "frame", "form": "inverse", "a": 1000, "b": 0, "min_cpu_m": 500, "max_cpu_m": 1000 }]);
    for name in ["first", "second"] {
        let profile = json!({ "name": name, "cpu_m": 1000, "memory_bytes": 512 << 20, "deadline_ms": 60_000, "service": service, "replace": true });
        edge.post("/v1/profiles", &profile.to_string())?;
    }
    let request = |service: &str, deadline_ms: u32| {
        mesh.until("the sites are idle", LONG, |_| {
            // The question itself is load.
            std::thread::sleep(std::time::Duration::from_secs(2));
            let sites: Vec<Value> = edge.ask(&["sites"])?;
            ensure!(
                sites.iter().all(|site| site["capacity"]["cpu_m"]["used"].as_u64().is_some_and(|used| used < 150)),
                "{sites:?}"
            );
            Ok(())
        })?;
        let headers = format!("-H 'godwit-service: {service}' -H 'godwit-deadline-ms: {deadline_ms}'");
        edge.site()
            .shell(&format!("curl -isS --noproxy '*' {headers} --data-binary @/tmp/frame.ppm http://127.0.0.1:4181/"))
    };
    let served = |response: &str, case: &str, site: &str, cpu_m: u32| {
        ensure!(
            response.contains("classes")
                && (header(response, "godwit-case"), header(response, "godwit-site")) == (case, site),
            "{response}\n{}",
            mesh.explain()
        );
        let container: Value =
            serde_json::from_str(&edge.get(&format!("/v1/containers/{}", header(response, "godwit-container")))?)?;
        ensure!(container["cpu_m"] == cpu_m, "{container}");
        Ok(header(response, "godwit-container").to_owned())
    };

    let tolerant = served(&request("first", 60_000)?, "edge", "s1", 500)?;
    served(&request("first", 1_010)?, "displaced", "s1", 1_000)?;
    served(&request("second", 1_520)?, "cloud", "s2", 700)?;
    let refusal = request("second", 900)?;
    ensure!(refusal.contains("409") && refusal.contains("the fastest would take"), "{refusal}");

    let moved = edge.container(&tolerant)?;
    let count: Value =
        serde_json::from_str(&edge.site().shell(&format!("curl -fsS --noproxy '*' http://{}:8000/", moved.address))?)?;
    ensure!(moved.owner_name == "s2" && count["images"] == 1, "the displaced container has lost its state: {count}");
    let again = edge.post("/v1/assignments", r#"{"service":"first"}"#)?;
    ensure!(again["started"] == false && again["site_name"] == "s1", "{again}");

    edge.say(&["profile", "rm", "second"])?;
    mesh.until("the removed service's container is gone", LONG, |_| {
        ensure!(!edge.show(&["ps"])?.contains("second-"));
        Ok(())
    })
}

#[test]
fn an_offloaded_task_whose_site_loses_power_runs_at_the_next_best() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[settings(), settings()])?;
    mesh.nodes.iter().try_for_each(load_image)?;
    let (steady, doomed) = (mesh.node(1), mesh.node(2));
    let workload = json!({ "name": "frame", "form": "inverse", "a": 100, "b": 0, "min_cpu_m": 150, "max_cpu_m": 1000 });
    let service = json!({ "image": IMAGE, "port": 8000, "publish": true, "max_containers": 4, "idle_ms": 60_000, "move_time_ms": 250, "workloads": [workload] });
    let profile =
        json!({ "name": "detect", "cpu_m": 1000, "memory_bytes": 512 << 20, "deadline_ms": 5_000, "service": service });
    steady.post("/v1/profiles", &profile.to_string())?;
    mesh.until("both sites know the service", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    let dir = artifacts::scratch("offload")?;
    let site =
        |node: &Node, speed: u32| format!("[[site]]\naddress = '{}:4181'\nspeed = {speed}\n", node.site().address());
    let tasks = "[[task]]\nname = 'capture'\nwork_ms = 1\ninput = 'frame.ppm'\ncommand = ['cat']\n\
                 [[task]]\nname = 'detect'\nwork_ms = 60000\nafter = ['capture']\nservice = 'detect'\n";
    std::fs::write(dir.join("frame.ppm"), frame())?;
    std::fs::write(dir.join("app.toml"), site(doomed, 20) + &site(steady, 2) + tasks)?;
    let mut offload = Command::new("nsenter");
    offload
        .arg(format!("--net=/proc/{}/ns/net", steady.site().init()?))
        .arg(artifacts::godwit()?.with_file_name("godwit-client"));
    offload.current_dir(&dir).args(["offload", "app.toml", "--json", "--outputs", "out"]);
    let offload = std::thread::spawn(move || run(&mut offload));

    // At 0.15 cores the service takes many seconds to start.
    mesh.until("the faster site has started a container for the task", LONG, |_| {
        ensure!(steady.ask::<Value>(&["ps"])?[0]["owner_name"] == "s2");
        Ok(())
    })?;
    doomed.site().lab().cut_off(doomed.site())?;
    doomed.kill()?;
    doomed.site().lab().power_off(doomed.site())?;

    let reports: Value = serde_json::from_str(&offload.join().ok().context("a panic")??)?;
    let failure = reports[1]["failures"][0].as_str().unwrap_or_default();
    ensure!(reports[0]["place"] == "local" && reports[1]["site"] == "s1" && failure.starts_with("s2: "), "{reports}");
    ensure!(std::fs::read_to_string(dir.join("out/detect"))?.contains("classes"));
    Ok(())
}
