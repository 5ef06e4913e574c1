//! A group whose members talk over loopback and the bridge, and share files and memory, moves without losing a byte.

mod protection;
mod sharing;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{cases, import};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, inspect};

use crate::kill::{STEPS, Victim, kill_at};

const PROGRAM: &str = include_str!("member.py");

/// The provider of the network, by the name that [`kill_at`] moves.
const SERVER: &str = "survivor";

fn deploy(node: &Node, name: &str, options: &[&str], role: &[&str]) -> Result<()> {
    let common = ["deploy", "-d", "--name", name, "--group", "team", "-v", "data:/data", "--stop-signal", "SIGKILL"];
    let program = ["--user", "0", "--entrypoint", "python3", cases::TIMERS.name, "--", "-c", PROGRAM];
    node.say(&[&common, options, &program, role].concat()).map(drop)
}

fn logs(mesh: &Mesh, name: &str, expected: &str) -> Result<()> {
    mesh.until(expected, LONG, |mesh| {
        let logged = mesh.node(1).show(&["logs", name])?;
        ensure!(logged.trim() == expected, "{name}: {logged}");
        Ok(())
    })
}

/// Deploys the group at s1. Its leader is a job that has exited.
fn deploy_group(mesh: &Mesh, options: &[&str]) -> Result<()> {
    let node = mesh.node(1);
    import(node, &cases::TIMERS)?;
    deploy(node, "job", options, &["job"])?;
    deploy(node, SERVER, &[options, &["--network", "shared", "--ipc", "shareable"]].concat(), &["server"])?;
    deploy(node, "joiner", &[options, &["--network", "container:survivor"]].concat(), &["joiner"])?;
    deploy(
        node,
        "neighbour",
        &[options, &["--ipc", "container:survivor"]].concat(),
        &["neighbour", &node.container(SERVER)?.address],
    )?;
    mesh.until("all have begun", LONG, |_| {
        node.say(&["exec", SERVER, "ls", "/data/bridge", "/data/loopback", "/data/flood", "/data/mapped"])
    })?;
    logs(mesh, "job", "run 0")
}

/// Checks that the members go on from where they were.
fn is_whole(mesh: &Mesh, asked: &Node) -> Result<()> {
    asked.show(&["exec", SERVER, "python3", "-c", PROGRAM, "check"]).map(drop).map_err(|why| {
        let said = [SERVER, "joiner", "neighbour"]
            .map(|name| asked.site().shell(&format!("godwit logs {name} 2>&1")).unwrap_or_default());
        mesh.explained(why.context(said.concat()))
    })
}

fn remove(mesh: &Mesh, names: &[&str]) -> Result<()> {
    names.iter().try_for_each(|name| mesh.node(1).say(&["rm", "--force", name]).map(drop))
}

fn moves(times: usize) -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &["docker", "runc"].map(|engine| Settings::usual().with("engine", engine)))?;
    deploy_group(&mesh, &[])?;
    for (number, (from, to)) in [("s1", "s2"), ("s2", "s1")].into_iter().cycle().take(times).enumerate() {
        mesh.moves(SERVER, from, to)
            .and_then(|_| is_whole(&mesh, mesh.named(to)?))
            .with_context(|| format!("move {number}"))?;
        is_only_at_its_owner(&mesh)?;
    }
    Ok(mesh)
}

fn is_only_at_its_owner(mesh: &Mesh) -> Result<()> {
    mesh.until("only the owner has the members", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        let owner = mesh.node(1).container(SERVER)?.owner_name;
        mesh.nodes.iter().try_for_each(|node| {
            let running = node.site().shell("pgrep -cx python3 || true")?;
            let present = node.site().shell(&format!("ls {}/engine/members | grep -cv layer || true", node.data()))?;
            let counts = (running.trim(), present.trim());
            ensure!(counts == if node.name == owner { ("3", "4") } else { ("0", "0") }, "{}: {counts:?}", node.name);
            Ok(())
        })
    })
}

#[test]
fn a_group_moves_between_both_engines_unless_its_members_share_a_unix_connection() -> Result<()> {
    let mesh = moves(2)?;
    let node = mesh.node(1);
    node.say(&["start", "job"])?;
    logs(&mesh, "job", "run 0\nrun 1")?;

    deploy(node, "listener", &[], &["listen"])?;
    deploy(node, "dialler", &[], &["dial"])?;
    logs(&mesh, "dialler", "connected")?;
    let refusal = format!("{:#}", node.say(&["migrate", SERVER, "--wait"]).err().context("it has moved")?);
    ensure!(refusal.contains("shares a connection to the UNIX socket /data/socket"), "{refusal}");
    let checked = node.godwit()?.args(["--api", &node.socket(), "check", "job"]).output()?;
    ensure!(String::from_utf8_lossy(&checked.stdout).contains("UNIX socket /data/socket"), "{checked:?}");
    is_whole(&mesh, node)?;
    remove(&mesh, &["dialler", "listener", "neighbour", "joiner", SERVER, "job"])?;
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}

#[test]
fn a_group_loses_no_byte_in_twenty_moves() -> Result<()> {
    moves(20).map(drop)
}

#[test]
fn a_group_runs_once_and_whole_if_either_site_dies_at_any_step() -> Result<()> {
    // These sites have no common operator.
    let settings = Settings::impatient().with("ready_timeout_ms", 20_000).with("guest_privileges", "shared-ipc");
    let mesh = Mesh::in_lab(4, &[], &settings)?;
    deploy_group(&mesh, &["--memory", "64m", "--cpus", "0.3"])?;
    mesh.node(4).say(&["drain", "--no-wait"])?;
    for step in STEPS.into_iter().rev() {
        for victim in [Victim::Target, Victim::Source] {
            let what = format!("{victim:?} killed at {}", step.0);
            eprintln!("{what}");
            kill_at(&mesh, victim, step)
                .and_then(|()| is_only_at_its_owner(&mesh))
                .and_then(|()| is_whole(&mesh, mesh.node(1)))
                .context(what)?;
        }
    }
    Ok(())
}
