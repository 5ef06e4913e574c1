//! The dashboard's routes at a real site, and their independence of its event loop.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{self, Change, Settings};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, artifacts};
use nix::sys::stat::Mode;
use serde_json::{Value, json};

fn site(name: &str, settings: &Settings) -> Result<Mesh> {
    Mesh::found(vec![Node::here("n1", &artifacts::scratch(name)?)?], settings)
}

/// Sends a request's head. HTTP/1.0 has its response come without chunks.
fn begin(node: &Node, request: &str, length: usize) -> Result<UnixStream> {
    let mut stream = UnixStream::connect(node.socket())?;
    stream.set_read_timeout(Some(LONG))?;
    write!(stream, "{request} HTTP/1.0\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n")?;
    Ok(stream)
}

/// The head and the body of a response.
fn response(mut stream: UnixStream) -> Result<(String, Vec<u8>)> {
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes)?;
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n").context("no response")?;
    Ok((String::from_utf8(bytes[..end].to_vec())?, bytes[end + 4..].to_vec()))
}

fn get(node: &Node, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&node.get(path)?)?)
}

/// Enrols a new client. Returns its id.
fn enroll(node: &Node, name: &str) -> Result<String> {
    let made: Value = node.ask(&["client", "init", "--key", &node.path(&format!("{}.key", node.status()?.height))])?;
    let request = json!({ "client": made["client"], "name": name }).to_string();
    until("the client is enrolled", LONG, || node.post("/v1/clients", &request))?;
    Ok(made["client"].as_str().context("no id")?.to_owned())
}

/// An event loop that is blocked as by a disk that hangs: a drain creates its marker file there, and the marker is a FIFO.
struct BlockedLoop {
    marker: PathBuf,
    _drain: UnixStream,
    /// A request that the loop itself answers.
    waiting: UnixStream,
}

impl BlockedLoop {
    fn at(node: &Node) -> Result<Self> {
        let marker = Path::new(&node.data()).join("drained");
        nix::unistd::mkfifo(&marker, Mode::S_IRWXU)?;
        let body = br#"{"on":true}"#;
        let mut drain = begin(node, "POST /v1/drain", body.len())?;
        drain.write_all(body)?;
        let waiting = until("the loop to block", LONG, || {
            let mut mesh = begin(node, "GET /v1/mesh", 0)?;
            mesh.set_read_timeout(Some(Duration::from_secs(1)))?;
            ensure!(mesh.read(&mut [0]).is_err(), "it answers");
            Ok(mesh)
        })?;
        Ok(Self { marker, _drain: drain, waiting })
    }

    fn release(mut self) -> Result<()> {
        drop(fs::File::open(&self.marker)?);
        self.waiting.set_read_timeout(Some(LONG))?;
        ensure!(self.waiting.read(&mut [0])? == 1, "mesh is not answered");
        Ok(())
    }
}

#[test]
fn reads_are_answered_while_the_event_loop_is_blocked() -> Result<()> {
    let mesh = site("reads-blocked", &Settings::usual())?;
    let node = mesh.node(1);
    enroll(node, "car-7")?;
    let blocked = BlockedLoop::at(node)?;

    for path in ["status", "sites", "members", "containers", "clients", "offers", "blocks", "overview", "handoffs"] {
        get(node, &format!("/v1/{path}"))?;
    }
    get(node, "/v1/sites/n1/usage")?;
    let found = get(node, "/v1/records?text=car-7")?;
    let record = found["records"][0]["record"]["record"].as_str().context("the enrolment is not found")?;
    let (head, proof) = response(begin(node, &format!("GET /v1/records/{record}/proof"), 0)?)?;
    ensure!(head.contains("200 OK") && head.contains("attachment") && proof.starts_with(b"GDWPROOF"), "{head}");
    ensure!(get(node, "/v1/status")?["draining"] == false, "the loop was not blocked");

    blocked.release()?;
    until("the drain to begin", LONG, || {
        ensure!(get(node, "/v1/status")?["draining"] == true, "not yet");
        Ok(())
    })
}

/// The blocked loop publishes no snapshot, which holds open the moment between a connection and the next tick.
#[test]
fn a_membership_change_counts_the_peers_that_the_status_counts() -> Result<()> {
    let dir = artifacts::scratch("reads-peers")?;
    let nodes = [Node::here("n1", &dir.join("1"))?, Node::here("n2", &dir.join("2"))?];
    genesis::found(&nodes, &Settings::usual())?;
    let ([first, second], guest) = (&nodes, Change::admit(&dir, "guest")?);
    let sees = |peers: u32| {
        until("the status counts the peers", LONG, || {
            ensure!(first.status()?.peers == peers, "not {peers}");
            Ok(())
        })
    };
    let admit = || first.say(&["member", "admit", "--print", guest.subject()]);
    first.start()?;
    sees(0)?;
    let blocked = BlockedLoop::at(first)?;
    ensure!(admit().is_err_and(|error| format!("{error:#}").contains("this site sees 1")), "one of two is no quorum");

    second.start()?;
    sees(1)?;
    ensure!(first.sites()?.iter().all(|site| site.connected), "{:?}", first.sites()?);
    admit()?;
    blocked.release()
}

#[test]
fn a_read_after_a_write_sees_it() -> Result<()> {
    let mesh = site("reads-own", &Settings::usual())?;
    let node = mesh.node(1);
    for round in 1..=10 {
        enroll(node, &format!("car-{round}"))?;
        ensure!(get(node, "/v1/clients")?.as_array().map(Vec::len) == Some(round), "client {round} is not listed");
        let on = round % 2 == 1;
        node.post("/v1/drain", &json!({ "on": on }).to_string())?;
        let (status, overview) = (get(node, "/v1/status")?, get(node, "/v1/overview")?);
        ensure!(status["draining"] == on && overview["sites"][0]["draining"] == on, "{status} {overview}");
    }
    Ok(())
}

#[test]
fn a_change_is_streamed_found_proved_and_exported_as_text() -> Result<()> {
    let mesh = site("reads-routes", &Settings::usual().with("position", "44.5,11.25"))?;
    let node = mesh.node(1);
    let lines = BufReader::new(begin(node, "GET /v1/overview/events", 0)?).lines().map_while(Result::ok);
    let mut events = lines.filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data:")?).ok());
    let first = events.next().context("no overview")?;
    ensure!(first["sites"][0]["position"] == json!({ "lat": 44.5, "lon": 11.25 }), "{first}");
    let client = enroll(node, "=1+1")?;
    let changes = events.take(400).find(|event| event["vehicles"][0]["client"] == client.as_str());
    ensure!(changes.is_some_and(|changes| changes["removed"].is_object()), "the vehicle is not streamed");

    let found = get(node, "/v1/records?kind=enroll&site=n1")?;
    let record = found["records"][0]["record"]["record"].as_str().context("the enrolment is not found")?;
    let (_, proof) = response(begin(node, &format!("GET /v1/records/{record}/proof"), 0)?)?;
    for (bytes, valid) in [(&proof[..], true), (&proof[..proof.len() - 1], false)] {
        let mut check = begin(node, "POST /v1/proofs/check", bytes.len())?;
        check.write_all(bytes)?;
        let check: Value = serde_json::from_slice(&response(check)?.1)?;
        ensure!(check["valid"] == valid && (check["proved"]["record"] == record) == valid, "{check}");
    }

    enroll(node, "car-8")?;
    // One record a page: the export goes on by itself.
    let (head, table) = response(begin(node, "GET /v1/export/records.csv?most=1&kind=enroll", 0)?)?;
    let table = String::from_utf8(table)?;
    ensure!(head.contains("text/csv") && table.lines().count() == 3 && table.contains("\"'=1+1 ("), "{head}\n{table}");
    until("the site's usage to be recorded", LONG, || {
        let usage = get(node, "/v1/sites/n1/usage")?;
        ensure!(usage["points"][0]["memory_bytes"].as_u64() > Some(0), "{usage}");
        Ok(())
    })
}

#[test]
fn an_upload_is_refused_by_its_declared_length_and_leaves_nothing_when_its_sender_goes() -> Result<()> {
    let mesh = site("reads-upload", &Settings::usual().with("upload_limit_mb", 1))?;
    let node = mesh.node(1);
    let (head, body) = response(begin(node, "POST /v1/images/upload", (1 << 20) + 1)?)?;
    ensure!(head.contains(" 413 ") && String::from_utf8(body)?.contains("upload_limit_mb"), "{head}");

    let holds = |count: usize| {
        let found = fs::read_dir(Path::new(&node.data()).join("uploads"))?.count();
        ensure!(found == count, "{found} uploads");
        Ok(())
    };
    let mut upload = begin(node, "POST /v1/images/upload", 1 << 20)?;
    upload.write_all(&[0; 1 << 16])?;
    until("the upload to begin", LONG, || holds(1))?;
    drop(upload);
    until("its files to go", LONG, || holds(0))
}

#[test]
fn a_site_knows_its_architecture_before_its_first_measurement() -> Result<()> {
    let node = Node::here("n1", &artifacts::scratch("unmeasured")?)?;
    // The first measurement waits for the engine, and this one never answers.
    let _engine = UnixListener::bind(node.path("no-engine.sock"))?;
    let mesh = Mesh::found(vec![node], &Settings::default())?;
    let node = mesh.node(1);
    let support = get(node, "/v1/compose")?;
    let own = &get(node, "/v1/sites")?[0];
    ensure!(own["capacity"].is_null(), "it has measured its load: {own}");
    ensure!(support["architectures"][own["site"].as_str().context("no id")?] == std::env::consts::ARCH, "{support}");
    let refusal = node.say(&["deploy", "--gpus", "all", "shell"]).err().context("it was deployed")?;
    ensure!(format!("{refusal:#}").contains("has not reported its GPUs"), "{refusal:#}");
    Ok(())
}
