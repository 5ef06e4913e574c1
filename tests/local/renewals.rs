//! What is renewed while a mesh runs: its validators and rules under a vehicle, and the API's certificate.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::{self, Settings};
use godwit_tests::upgrade::{amend, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// A `godwit-client` on loopback, which ends when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn client() -> Result<Command> {
    Ok(Command::new(artifacts::godwit()?.with_file_name("godwit-client")))
}

/// Starts the vehicle whose files lie beside a site's, and waits until it has a view with its address.
fn drive(mesh: &Mesh, files: &Node, access: &str) -> Result<Running> {
    let (key, socket) = (files.path("bus.key"), files.path("bus.sock"));
    let mut command = client()?;
    command.args(["run", "--key", &key, "--genesis", &files.genesis(), "--socket", &socket, "--site", access]);
    command.args(["--state-dir", &files.path("bus"), "--forward", &format!("{}:web:80", free_port()?)]);
    let running = Running(command.stdin(Stdio::null()).stderr(File::create(files.path("bus.log"))?).spawn()?);
    mesh.until("the vehicle knows its address", LONG, |_| {
        let status: Value = serde_json::from_str(&run(client()?.args(["status", "--json", "--socket", &socket]))?)?;
        ensure!(status["address"].is_string(), "{status}");
        Ok(())
    })?;
    Ok(running)
}

fn free_port() -> Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

#[test]
fn a_vehicle_follows_changed_validators_in_pages_and_an_upgrade_names_the_one_that_no_site_has_heard() -> Result<()> {
    let dir = artifacts::scratch("renewals")?;
    let nodes = (1..=2).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh { nodes };
    genesis::found_with(&mesh.nodes, &[], &["--rules", "5"], &Settings::usual())?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    let access = std::net::UdpSocket::bind("127.0.0.1:0")?.local_addr()?.to_string();
    first.run_with(Settings::usual().with("access_listen", "off").flags());
    second.run_with(Settings::usual().with("access_listen", &access).flags());
    mesh.nodes.iter().try_for_each(Node::start)?;
    mesh.has_validators(2)?;
    let made: Value = first.ask(&["client", "init", "--key", &first.path("bus.key")])?;
    let bus = made["client"].as_str().context("no client id")?;
    mesh.until("the bus is enrolled", LONG, |_| first.say(&["client", "enroll", bus, "--name", "bus-1"]))?;
    first.say(&["client", "enroll", &"7".repeat(64), "--name", "parked-7"])?;
    // More changes than one response holds.
    for verb in ["demote", "promote"].repeat(9) {
        let validators = if verb == "demote" { &mesh.nodes[..] } else { &mesh.nodes[..1] };
        genesis::Change::of(&[verb, "n2"]).commit(&mesh, validators)?;
        mesh.has_validators(if verb == "demote" { 1 } else { 2 })?;
    }

    let _running = drive(&mesh, first, &access)?;
    mesh.until("only the parked vehicle is named, although another site has heard the bus", LONG, |_| {
        let checked = artifacts::output(first.godwit()?.args(["--api", &first.socket(), "upgrade", "--check"]))?;
        let said = String::from_utf8_lossy(&checked.stderr);
        ensure!(checked.status.success() && said.contains("parked-7") && !said.contains("bus-1"), "{said}");
        Ok(())
    })?;
    let saved = || -> Result<Vec<u8>> {
        let mut files = fs::read_dir(first.path("bus"))?.flatten().map(|entry| entry.path());
        Ok(fs::read(files.find(|path| path.extension().is_some_and(|it| it == "directory")).context("no view")?)?)
    };
    amend(&mesh, &mesh.nodes, &["upgrade"], &["upgrade"])?;
    first.say(&["client", "enroll", bus, "--name", "bus-1", "--label", "line=after-upgrade"])?;
    mesh.until("the vehicle saves a small view of the upgraded mesh", LONG, |_| {
        let saved = saved()?;
        ensure!(
            saved.windows(13).any(|bytes| bytes == b"after-upgrade") && saved.len() < 8_000,
            "{} bytes",
            saved.len()
        );
        Ok(())
    })
}

#[test]
fn a_renewed_certificate_is_served_without_a_restart_and_a_bad_pair_is_reported() -> Result<()> {
    let node = Node::here("n1", &artifacts::scratch("certificate")?)?;
    let (certificate, key) = (node.path("cert.pem"), node.path("key.pem"));
    let make = || rcgen::generate_simple_self_signed(["localhost".to_owned()]);
    let (old, new) = (make()?, make()?);
    fs::write(&certificate, old.cert.pem())?;
    fs::write(&key, old.signing_key.serialize_pem())?;
    let settings = Settings::usual().with("api_listen", "127.0.0.1:0").with("api_tls_cert", &certificate);
    let mesh = Mesh::found(vec![node], &settings.with("api_tls_key", &key))?;
    let node = mesh.node(1);
    // An invitation must name the fingerprint that a handshake shows.
    let served = || -> Result<String> {
        let invitation = node.post("/v1/user-invitations", r#"{"role":"viewer"}"#)?;
        let address = invitation["link"].as_str().and_then(|link| link.split('/').nth(2)).context("no link")?;
        let (named, shown) = (&invitation["fingerprint"], refusal(node, &["login", address, "--user", "ana"])?);
        ensure!(named.as_str().is_some_and(|named| shown.contains(named)), "{named}: {shown}");
        Ok(named.to_string())
    };
    let before = served()?;

    fs::write(&certificate, new.cert.pem())?;
    mesh.until("the site reports the key of another certificate", LONG, |_| node.complains("key.pem"))?;
    ensure!(served()? == before);
    fs::write(&key, new.signing_key.serialize_pem())?;
    mesh.until("the site serves the new certificate", LONG, |_| {
        ensure!(served()? != before && node.complains("key.pem").is_err());
        Ok(())
    })
}
