//! The example script that turns a cloud's notice into a drain, against an imitation of the metadata services on loopback.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/examples/spot/drain-on-notice.sh");

/// The texts that a request must contain, and the status and body of its answer.
type Exchange = ([&'static str; 2], u16, String);

fn serve(listener: &TcpListener, exchanges: Vec<Exchange>) -> Result<()> {
    for (expected, status, body) in exchanges {
        let (mut stream, _) = listener.accept()?;
        let head: String =
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        ensure!(expected.iter().all(|text| head.contains(text)), "{head}");
        write!(stream, "HTTP/1.0 {status} -\r\n\r\n{body}")?;
    }
    Ok(())
}

fn seconds_left(report: &Value) -> Result<u64> {
    Ok(report["deadline_in_ms"].as_u64().with_context(|| format!("no deadline: {report}"))? / 1000)
}

#[test]
fn a_clouds_notice_begins_a_drain_whose_earliest_deadline_lasts_until_it_is_ended() -> Result<()> {
    let mesh = Mesh::found(vec![Node::here("n1", &artifacts::scratch("spot-notice")?)?], &Settings::usual())?;
    let (node, program) = (mesh.node(1), artifacts::godwit()?);
    let path = format!("{}:/usr/bin:/bin", program.parent().context("no directory")?.display());
    let end = run(Command::new("date").args(["-u", "-d", "+1 hour", "+%FT%TZ"]))?;
    let token = || (["PUT /latest/api/token", "token-ttl-seconds"], 200, "imitated".to_owned());
    let action = |status, body| (["GET /latest/meta-data/spot/instance-action", "token: imitated"], status, body);
    let notice = format!(r#"{{"action": "terminate", "time": "{}"}}"#, end.trim());
    let preempted = |body: &str| (["/instance/preempted", "Metadata-Flavor: Google"], 200, body.to_owned());
    for (cloud, exchanges, expected) in [
        ("aws", vec![token(), action(404, String::new()), token(), action(200, notice)], 1800..3600),
        ("gcp", vec![preempted("FALSE"), preempted("TRUE")], 0..30),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);
        let server = std::thread::spawn(move || serve(&listener, exchanges));
        let mut script = Command::new("timeout");
        script.args(["60", SCRIPT, cloud, &url, "--json", "--api", &node.socket()]).env("PATH", &path);
        let report: Value = serde_json::from_str(&run(&mut script)?)?;
        ensure!(server.is_finished(), "the script has not waited for the notice of {cloud}");
        ensure!(report["finished"] == true && expected.contains(&seconds_left(&report)?), "{cloud}: {report}");
    }
    node.stop().and_then(|()| node.start())?;
    let later =
        mesh.until("it has started", LONG, |_| node.ask::<Value>(&["drain", "--deadline", "1h", "--no-wait"]))?;
    ensure!(seconds_left(&later)? < 30, "{later}");
    node.say(&["drain", "--off"])?;
    ensure!(node.say(&["drain", "--deadline", "25h"]).is_err_and(|why| format!("{why:#}").contains("to 1 day")));
    ensure!(node.show(&["drain", "--status"])?.trim() == "not draining");
    Ok(())
}
