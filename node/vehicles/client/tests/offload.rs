//! `godwit-client offload` against stand-ins for the ingress of sites, on loopback.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output};

use serde_json::{Value, json};

/// Serves probes, and answers each task with its input in upper case, or with a refusal. Returns the `[[site]]` table.
fn site(name: &'static str, class: &'static str, down_ppm: u32, refuses: bool, rest: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let table = format!("[[site]]\naddress = \"{}\"\n{rest}\n", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head: Vec<String> =
                stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut input = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut input).unwrap();
            let probe = json!({ "name": name, "class": class, "load_per_mille": 0, "failures_per_1000_days": 0, "down_ppm": down_ppm });
            let (status, body) = match (head[0].starts_with("GET"), refuses) {
                (true, _) => (200, probe.to_string()),
                (false, true) => (503, json!({ "error": "no room" }).to_string()),
                (false, false) => (200, String::from_utf8(input).unwrap().to_uppercase()),
            };
            write!(stream.get_mut(), "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
        }
    });
    table
}

fn offload(text: &str, arguments: &[&str]) -> Output {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("app.toml"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_godwit-client"));
    command.arg("offload").arg(dir.path().join("app.toml")).args(arguments).output().unwrap()
}

fn places(text: &str) -> Vec<String> {
    let reports: Vec<Value> = serde_json::from_slice(&offload(text, &["--plan", "--json"]).stdout).unwrap();
    reports.iter().map(|report| report["site"].as_str().unwrap_or("local").to_owned()).collect()
}

fn task(name: &str, work_ms: u32, rest: &str) -> String {
    format!("[[task]]\nname = \"{name}\"\nwork_ms = {work_ms}\ncommand = [\"cat\"]\n{rest}\n")
}

#[test]
fn light_work_stays_bulky_work_goes_to_the_edge_and_heavy_work_to_the_cloud() {
    let sites = site("near", "edge", 0, false, "speed = 4\nmbit = 100")
        + &site("far", "cloud", 0, false, "speed = 40\nmbit = 1");
    let leaves = "service = \"s\"";
    let tasks = [
        task("light", 0, leaves),
        task("bulky", 60_000, "service = \"s\"\noutput_bytes = 20000000"),
        task("heavy", 60_000, leaves),
        task("private", 60_000, ""),
    ];
    assert_eq!(places(&(sites + &tasks.concat())), ["local", "near", "far", "local"]);
}

#[test]
fn the_price_of_energy_and_a_sites_failures_change_the_choice() {
    let work = task("t", 60_000, "service = \"s\"");
    let slow = site("slow", "edge", 0, false, "speed = 0.5");
    assert_eq!(places(&format!("[device]\nms_per_joule = 0\n{slow}{work}")), ["local"]);
    assert_eq!(places(&format!("[device]\nms_per_joule = 1000\n{slow}{work}")), ["slow"]);
    let sites = site("flaky", "edge", 500_000, false, "speed = 5") + &site("steady", "edge", 0, false, "speed = 4");
    assert_eq!(places(&(sites + &work)), ["steady"]);
}

#[test]
fn data_flows_along_the_graph_and_a_refused_task_runs_at_the_next_best_place() {
    let sites = site("full", "edge", 0, true, "speed = 8") + &site("free", "cloud", 0, false, "speed = 4");
    let first = "[[task]]\nname = \"a\"\nwork_ms = 1\ncommand = [\"echo\", \"frame\"]\n";
    let tasks = task("c", 1, "after = [\"b\", \"a\"]") + &task("b", 60_000, "service = \"s\"\nafter = [\"a\"]") + first;
    let output = offload(&format!("\u{feff}{sites}{tasks}").replace('\n', "\r\n"), &[]);
    let report = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.stdout, b"FRAME\nframe\n", "{report}");
    assert!(report.contains("b: cloud at free") && report.contains("not at full: status 503: no room"), "{report}");
}

#[test]
fn a_task_leaves_the_device_once_a_run_has_shown_its_work() {
    let dir = tempfile::tempdir().unwrap();
    let slow = "[[task]]\nname = 'slow'\nservice = 's'\ncommand = ['sleep', '0.3']\n";
    let text = format!("[device]\ncompute_watts = 1000\n{}{slow}", site("near", "edge", 0, false, "speed = 100"));
    std::fs::write(dir.path().join("app.toml"), text).unwrap();
    let place = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_godwit-client"));
        let output =
            command.current_dir(&dir).args(["offload", "app.toml", "--json"]).args(arguments).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()[0]["place"].clone()
    };
    assert_eq!([place(&["--plan"]), place(&[]), place(&["--plan"])], ["local", "local", "edge"]);
    // The service has much less work than the command, which says nothing about the device.
    std::fs::write(dir.path().join("app.work.json"), r#"{"slow":{"command":[300],"service":[0,0]}}"#).unwrap();
    assert_eq!(place(&["--plan"]), "edge");
}

#[test]
fn a_file_of_learnt_work_that_cannot_be_used_is_named_and_kept() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("app.toml"), task("a", 1, "")).unwrap();
    for text in ["{nope", r#"{"my":"notes"}"#, r#"{"a":{"command":[1e308],"service":[]}}"#] {
        std::fs::write(dir.path().join("app.work.json"), text).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_godwit-client"));
        let output = command.current_dir(&dir).args(["offload", "app.toml"]).output().unwrap();
        let warning = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && warning.contains("remove it to learn anew"), "{warning}");
        assert_eq!(std::fs::read_to_string(dir.path().join("app.work.json")).unwrap(), text);
    }
}

#[test]
fn a_bad_application_is_refused_by_its_cause() {
    for (text, cause) in [
        (task("a", 1, "after = [\"a\"]"), "cycle"),
        (task("a", 1, "after = [\"b\"]"), "not a task"),
        (task("a", 1, "") + &task("a", 1, ""), "two tasks"),
        (task("../a", 1, ""), "only letters"),
        (task("a", 1, "wrok = 1"), "unknown field `wrok`"),
        (task("a", 1, "input = \"absent\""), "the input of `a`"),
        (task("a", 1, "").replace("cat", "false"), "failed at every place"),
    ] {
        let output = offload(&text, &[]);
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(1) && error.contains(cause), "{cause}: {error}");
    }
}
