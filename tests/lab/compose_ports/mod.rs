//! A project's ports answer at the same addresses under Docker Compose and under Godwit with default settings, wherever it runs.

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::application::{self, cases, import};
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::Settings;
use godwit_tests::vehicle::open_in;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

use crate::alone::says;

const PROBE: &str = include_str!("probe.py");

const PROJECT: &str = "
name: front
x-base: &base { image: cases, volumes: ['./probe.py:/probe.py:ro'], stop_signal: SIGKILL }
services:
  web:
    <<: *base
    entrypoint: [python3, /probe.py, serve]
    ports: ['8080:7000', '127.0.0.1:8081:7000', '8082:7002/udp', '127.0.0.1:8083:7002/udp']
  peer: { <<: *base, entrypoint: [sleep, infinity] }";

const PUBLIC: [&str; 2] = ["8080/tcp", "8082/udp"];
const ON_LOOPBACK: [&str; 2] = ["8081/tcp", "8083/udp"];
const UNPUBLISHED: &str = "7001/tcp";

/// The addresses of s1, at which the project is started.
const FOUR: &str = "10.99.0.1";
const SIX: &str = "fd99::1";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asker {
    /// The host of s1.
    Host,
    /// The host of s2, as a machine on the LAN.
    OtherHost,
    Lan,
    Container(&'static str),
}

const ASKERS: [Asker; 5] =
    [Asker::Host, Asker::OtherHost, Asker::Lan, Asker::Container("web"), Asker::Container("peer")];

/// An address and a port, and whether the server answers there. None stands for either.
type Target = (String, &'static str, Option<bool>);

/// What an asker finds at s1's addresses, and at the server's own.
fn expected(asker: Asker, server: &str, is_docker: bool) -> Vec<Target> {
    let (is_container, mut all) = (matches!(asker, Asker::Container(_)), Vec::new());
    let own: &[&str] = if asker == Asker::Host { &["localhost", "127.0.0.1", "::1"] } else { &[] };
    for address in [FOUR, SIX].iter().chain(own) {
        for port in PUBLIC.into_iter().chain(ON_LOOPBACK).chain([UNPUBLISHED]) {
            let is_public = PUBLIC.contains(&port);
            let answers = is_public || ON_LOOPBACK.contains(&port) && ["localhost", "127.0.0.1"].contains(address);
            // Compose's containers have no IPv6, and Docker's proxy answers their datagrams from the gateway's address.
            let is_moot = is_docker && is_container && is_public && (*address == SIX || port.ends_with("udp"));
            all.push(((*address).to_owned(), port, (!is_moot).then_some(answers)));
        }
    }
    match asker {
        Asker::OtherHost => {}
        // Docker before 28 closes that only by the host's policy for forwarded packets.
        Asker::Lan => all.push((server.to_owned(), UNPUBLISHED, (!is_docker).then_some(false))),
        Asker::Host | Asker::Container(_) => all.push((server.to_owned(), UNPUBLISHED, Some(true))),
    }
    all
}

#[test]
fn ports_answer_as_with_compose_also_after_a_move_and_a_reboot() -> Result<()> {
    let lab = Lab::up(2, &[])?;
    let node = |number| Node::in_lab(&lab.site(number)).without_routed_networks();
    let mut mesh = Mesh::up(node(1), &Settings::default())?;
    mesh.join(node(2), &[], &Settings::default())?;
    scenario(&mesh).map_err(|why| mesh.explained(why))
}

fn scenario(mesh: &Mesh) -> Result<()> {
    let (home, other) = (mesh.node(1), mesh.node(2));
    let check = |script: &str, expected: &str| says(home, script, expected).map(drop);
    let add_ipv6 =
        |number: usize| says(mesh.node(number), &format!("ip addr add fd99::{number}/64 dev eth0 nodad"), "");
    run(home.site().lab().backbone("ip").args(["addr", "add", "fd99::254/64", "dev", "mesh", "nodad"]))?;
    add_ipv6(1).and_then(|_| add_ipv6(2))?;
    import(home, &cases::SHELL)?;
    home.put("/tmp/compose", &std::fs::read(artifacts::compose()?)?)?;
    home.put("/root/front/probe.py", PROBE.as_bytes())?;
    home.put("/root/front/compose.yaml", PROJECT.as_bytes())?;

    check("chmod +x compose; cd /root/front; /tmp/compose up -d", "")?;
    compare(mesh, true).context("under Compose")?;
    check("cd /root/front; /tmp/compose down; godwit apply", "")?;
    compare(mesh, false).context("at the first site")?;
    relay_outlives_the_daemon(mesh)?;
    check("godwit migrate front-web --to s2", "")?;
    compare(mesh, false).context("after a move")?;

    check("godwit migrate front-peer --to s2; sync", "")?;
    home.power_cycle()?;
    add_ipv6(1)?;
    compare(mesh, false).context("after a reboot of the first site")?;

    let rival = "godwit deploy --name rival -p 8080:1 --stop-signal SIGKILL --entrypoint sleep cases -- infinity";
    check(&format!("! {rival}"), "front-web has the port 8080/tcp at s1")?;
    check("cd /root/front; godwit apply --force-recreate", "")?;
    ports_are(mesh, "s1", &["s1", "s2"]).context("after a recreation")?;
    check("! godwit update front-web --port-home s3", "no site `s3`")?;
    let revised: Value = home.ask(&["update", "front-web", "--port-home", "s2"])?;
    ensure!(revised["restarts"] == false, "{revised}");
    check("cd /root/front; godwit apply", "unchanged")?;
    ports_are(mesh, "s2", &["s2"]).context("at their new home")?;
    a_program_of_the_host_keeps_its_port(home)?;
    check(rival, "")?;
    says(other, "! godwit migrate front-web --to s1", "rival has the port 8080/tcp at s1").map(drop)
}

/// The container runs at s2, which is also the home of its ports.
fn a_program_of_the_host_keeps_its_port(first: &Node) -> Result<()> {
    let namespace = format!("/proc/{}/ns/net", first.site().init()?);
    let _program = open_in(Path::new(&namespace), || TcpListener::bind("0.0.0.0:8080"))?;
    says(first, "! godwit migrate front-web --to s1", "free that port at s1")?;
    says(first, "! godwit update front-web --port-home s1", "8080/tcp closed at s1: a program of the host has")?;
    says(first, "godwit update front-web --port-home s2", "").map(drop)
}

/// Kills the relay at the end, so the next comparison shows that the daemon replaces it.
fn relay_outlives_the_daemon(mesh: &Mesh) -> Result<()> {
    let (home, root) = (mesh.node(1), application::root(cases::SHELL.name)?);
    let relay = || home.site().shell("pgrep -x godwit-relay");
    let before = relay()?;
    home.kill()?;
    let targets = json!(PUBLIC.map(|port| json!([SIX, port, 40]))).to_string();
    let found: Vec<bool> = serde_json::from_str(&run(probe(mesh, &root, Asker::Lan, false)?.arg(targets))?)?;
    ensure!(found == [true; 2], "without the daemon: {found:?}");
    home.start()?;
    mesh.until("the sites agree again", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(relay()? == before, "the relay was replaced");
    home.site().shell(&format!("kill -KILL {}", before.trim())).map(drop)
}

/// Waits until s2 shows this home, and these sites that answer, for each port.
fn ports_are(mesh: &Mesh, home: &str, sites: &[&str]) -> Result<()> {
    mesh.until("`inspect` shows where the ports answer", LONG, |mesh| {
        let spec: Value = mesh.node(2).ask(&["inspect", "front-web"])?;
        let ports = spec["published"].as_array().context("no ports")?;
        ensure!(ports.iter().all(|port| port["home"] == home && port["answers_at"] == json!(sites)), "{ports:?}");
        Ok(())
    })
}

/// The command that runs the probe as an asker. `root` has Python.
fn probe(mesh: &Mesh, root: &Path, asker: Asker, is_docker: bool) -> Result<Command> {
    let site = mesh.node(if asker == Asker::OtherHost { 2 } else { 1 }).site();
    let mut command = match asker {
        Asker::Container(name) => {
            let exec =
                if is_docker { format!("docker exec front-{name}-1") } else { format!("godwit exec front-{name} --") };
            let mut command = site.command("sh");
            command.args(["-c", &format!(r#"{exec} python3 /probe.py "$0""#)]);
            return Ok(command);
        }
        Asker::Lan => site.lab().backbone("chroot"),
        Asker::Host | Asker::OtherHost => {
            let mut command = Command::new("nsenter");
            command.args(["--net", "--target", &site.init()?.to_string(), "chroot"]);
            command
        }
    };
    command.arg(root).args(["python3", "-c", PROBE]);
    Ok(command)
}

/// Has all askers try their targets. The LAN has a route to the server's own address through s1.
fn compare(mesh: &Mesh, is_docker: bool) -> Result<()> {
    let root = application::root(cases::SHELL.name)?;
    let address = |mesh: &Mesh| run(probe(mesh, &root, Asker::Container("web"), is_docker)?.arg("address"));
    let server = mesh.until("the server's container is reachable", LONG, address)?.trim().to_owned();
    run(mesh.node(1).site().lab().backbone("ip").args(["route", "replace", &server, "via", FOUR]))?;
    let ask = |asker: Asker, mut command: Command| -> Result<()> {
        let targets = expected(asker, &server, is_docker);
        let timed =
            targets.iter().map(|(at, port, answers)| json!([at, port, if *answers == Some(true) { 40 } else { 0 }]));
        let found: Vec<bool> = serde_json::from_str(&run(command.arg(Value::from_iter(timed).to_string()))?)?;
        let wrong = targets.iter().zip(found).filter(|((.., answers), found)| *answers == Some(!found));
        let wrong: Vec<_> = wrong
            .map(|((at, port, _), found)| format!("{at} {port} {}", if found { "answers" } else { "is silent" }))
            .collect();
        ensure!(wrong.is_empty(), "for {asker:?}: {}", wrong.join(", "));
        Ok(())
    };
    let commands = ASKERS
        .into_iter()
        .map(|asker| Ok((asker, probe(mesh, &root, asker, is_docker)?)))
        .collect::<Result<Vec<_>>>()?;
    let failures: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> =
            commands.into_iter().map(|(asker, command)| scope.spawn(move || ask(asker, command))).collect();
        let outcomes = threads.into_iter().map(|it| it.join().unwrap_or_else(|_| Err(anyhow!("a probe has panicked"))));
        outcomes.filter_map(Result::err).map(|why| format!("{why:#}")).collect()
    });
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
