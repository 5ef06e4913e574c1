//! Compares `godwit-client offload` with running all tasks on the device, and all in the cloud.
//!
//! The device is a lab site with a CPU limit. Its energy is computed from the measured times, by the client's default watts.

use anyhow::{Context, Result};
use clap::Args;
use godwit_tests::genesis::Settings;
use godwit_tests::store::import_busybox;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Site, artifacts};
use serde_json::{Value, json};

use crate::report::{Figures, Session};

/// The device's share of a core, and its link in Mbit/s.
const DEVICE: (f64, f64) = (0.2, 20.0);

/// The device's power when it computes, sends and waits.
const WATTS: [f64; 3] = [4.0, 1.5, 0.5];

/// The client's wait for a site that does not answer.
const SILENCE_MS: f64 = 3000.0;

/// The chain of tasks: each has its input in kB, and the MB that it hashes.
const TASKS: [(&str, u32, u32); 3] = [("light", 1, 0), ("bulky", 2000, 4), ("heavy", 50, 60)];

/// Each way to run the tasks, with whether the device may run one, and the numbers of the sites that may.
const WAYS: [(&str, bool, &[usize]); 3] =
    [("all on the device", true, &[]), ("all in the cloud", false, &[3]), ("offloading", true, &[2, 3])];

/// The service: a CGI program that hashes as many MB as its query says.
const SERVER: &str = concat!(
    r"mkdir -p /www/cgi-bin; cd /www; printf '%s\n' '#!/usr/bin/sh' 'head -c $CONTENT_LENGTH >/dev/null' ",
    r#"'s=$(head -c ${QUERY_STRING}000000 /dev/zero | md5sum); printf "Content-Type: text/plain\r\n\r\n$s"' "#,
    ">cgi-bin/w; chmod +x cgi-bin/w; exec httpd -f -p 8000",
);

/// Options of `tests/bench.sh offload`.
#[derive(Debug, Args)]
pub struct OffloadArgs {
    /// Run the application this many times in each way and condition
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    runs: u16,
}

pub fn run(args: &OffloadArgs) -> Result<()> {
    println!("{}\n", Session::here().line());
    // The round trip from the device is 10 ms to the edge site s2, and 80 ms to the cloud site s3.
    let lab = Lab::up(2, &["--delay", "2500us"])?;
    lab.adjust(3, &["--delay", "37500us"])?;
    let (device, _meshes) = (lab.site(1), [serve(&lab.site(2), "edge")?, serve(&lab.site(3), "cloud")?]);
    let client = std::fs::read(artifacts::godwit()?.with_file_name("godwit-client")).context("read godwit-client")?;
    device.put(&client, "/usr/bin/godwit-client")?;
    device.shell("chmod +x /usr/bin/godwit-client")?;
    for (name, kb, _) in TASKS {
        device.shell(&format!("head -c {kb}000 /dev/urandom >/tmp/{name}"))?;
    }
    for (way, (_, is_local, sites)) in WAYS.iter().enumerate() {
        device.put(application(&lab, *is_local, sites).as_bytes(), &format!("/tmp/{way}.toml"))?;
    }
    lab.adjust(1, &["--cpus", &DEVICE.0.to_string(), "--rate", &format!("{}mbit", DEVICE.1)])?;
    // These runs start the services, and let the client learn the work.
    (0..3 * WAYS.len()).try_for_each(|run| run_once(&device, run % WAYS.len()).map(drop))?;

    println!("| | the sites | time, ms | energy, J | failed runs | places |\n| --- | --- | --- | --- | --- | --- |");
    for (condition, lost) in
        [("both answer", None), ("the edge is cut off", Some(2)), ("the cloud is cut off", Some(3))]
    {
        lost.map_or(Ok(()), |site| lab.cut(&device, &lab.site(site)))?;
        for (way, (name, ..)) in WAYS.iter().enumerate() {
            let runs: Vec<_> = (0..args.runs).filter_map(|_| run_once(&device, way).ok()).collect();
            let median = |index: usize, digits: usize| match Vec::from_iter(runs.iter().map(|run| run.0[index])) {
                values if values.is_empty() => "–".to_owned(),
                values => format!("{:.digits$}", Figures::of(values).p50),
            };
            let (failed, places) = (usize::from(args.runs) - runs.len(), runs.last().map_or("–", |run| &run.1));
            println!(
                "| {name} | {condition} | {} | {} | {failed} of {} | {places} |",
                median(0, 0),
                median(1, 1),
                args.runs
            );
        }
        lab.heal()?;
    }
    Ok(())
}

/// Makes a site a mesh of its own, which publishes the service with one core.
fn serve(site: &Site, class: &str) -> Result<Mesh> {
    let settings = Settings::for_bench().with("ingress_listen", "0.0.0.0:4181").with("class", class);
    let mesh = Mesh::up(Node::in_lab(site), &settings)?;
    import_busybox(mesh.node(1))?;
    let workload = json!({ "name": "all", "form": "inverse", "a": 1, "b": 0, "min_cpu_m": 1000, "max_cpu_m": 1000 });
    let service = json!({
        "image": "busybox", "command": ["sh", "-c", SERVER], "port": 8000, "publish": true, "max_containers": 1,
        "idle_ms": 3_600_000, "move_time_ms": 250, "workloads": [workload],
    });
    let profile =
        json!({ "name": "work", "cpu_m": 1000, "memory_bytes": 64 << 20, "deadline_ms": 60_000, "service": service });
    mesh.node(1).post("/v1/profiles", &profile.to_string())?;
    let request = "curl -fsS --noproxy '*' -H 'godwit-service: work' -d x 'http://127.0.0.1:4181/cgi-bin/w?0'";
    mesh.until("the service answers", LONG, |_| site.shell(request))?;
    Ok(mesh)
}

fn application(lab: &Lab, is_local: bool, sites: &[usize]) -> String {
    let mut text = format!("[device]\nspeed = {}\n", DEVICE.0);
    for site in sites {
        text += &format!("[[site]]\naddress = '{}:4181'\nmbit = {}\n", lab.site(*site).address(), DEVICE.1);
    }
    let mut after = String::new();
    for (name, _, mb) in TASKS {
        text += &format!("[[task]]\nname = '{name}'\ninput = '{name}'\nafter = [{after}]\n");
        text += &format!("service = 'work'\npath = '/cgi-bin/w?{mb}'\n");
        if is_local {
            let script = format!("cat >/dev/null; head -c {mb}000000 /dev/zero | md5sum");
            text += &format!("command = ['busybox', 'sh', '-c', '{script}']\n");
        }
        after = format!("'{name}'");
    }
    text
}

/// The time in ms and the energy in J of one run, and the tasks' places.
fn run_once(device: &Site, way: usize) -> Result<([f64; 2], String)> {
    let reports: Vec<Value> =
        serde_json::from_str(&device.shell(&format!("godwit-client offload /tmp/{way}.toml --json"))?)?;
    let (mut total_ms, mut joules, [computing, sending, waiting]) = (0.0, 0.0, WATTS);
    for (report, (_, kb, _)) in reports.iter().zip(TASKS) {
        let ms = report["took_ms"].as_f64().context("a report without its time")?;
        // The device idles while it waits for a silent site's answer to its probe.
        let probing_ms = if report["failures"][0].is_null() { 0.0 } else { SILENCE_MS.min(ms) };
        let (busy_ms, watts) = if report["place"] == "local" {
            (ms - probing_ms, computing)
        } else {
            (f64::from(kb) * 8.0 / DEVICE.1, sending)
        };
        total_ms += ms;
        joules += (busy_ms * watts + (ms - busy_ms) * waiting) / 1e3;
    }
    let places: Vec<_> = reports.iter().filter_map(|report| report["place"].as_str()).collect();
    Ok(([total_ms, joules], places.join(", ")))
}
