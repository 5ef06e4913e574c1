//! Sites agree on what a move keeps, and whoever asks for a move learns why it fails.

use anyhow::{Context, Result, ensure};
use godwit_tests::application::{Application, cases};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

const RENAMED_SOCKET: &str = "exec python3 -uc 'import os, signal, socket
server = socket.create_server(\"/tmp/first\", family=socket.AF_UNIX)
os.rename(\"/tmp/first\", \"/tmp/second\"); print(\"ready\"); signal.pause()'";

fn start(mesh: &Mesh, name: &str, script: &str) -> Result<()> {
    let node = mesh.node(1);
    node.say(&["deploy", "cases", "--name", name, "--cpus", "0.2", "--entrypoint", "sh", "--", "-c", script])?;
    mesh.until("it is ready", LONG, |_| node.show(&["logs", name])?.find("ready").map(drop).context("not yet"))
}

fn stays(node: &Node, name: &str, causes: &[&str]) -> Result<()> {
    let refusal = format!("{:#}", node.say(&["migrate", name, "--wait"]).err().context("it has moved")?);
    ensure!(causes.iter().all(|cause| refusal.contains(cause)), "{refusal}");
    Ok(())
}

#[test]
fn a_move_that_would_do_damage_goes_elsewhere_or_is_refused_unless_it_is_forced() -> Result<()> {
    let usual = Settings::usual();
    let mut mesh = Mesh::joined_in_lab(&[], &[usual.clone(), usual.clone(), usual.with("force_moves", true)])?;
    let unpatched = mesh.nodes.remove(1);
    unpatched.stop()?;
    unpatched.site().shell("rm /opt/lib/godwit/criu")?;
    mesh.add(unpatched.clone())?;
    let (first, forcing) = (mesh.node(1), mesh.named("s3")?);
    Application::deploy(&mesh, first, first, &cases::SHELL)?;
    mesh.moves_and_settles("cases", "s1", "s2")?;
    mesh.moves_and_settles("cases", "s2", "s1")?;
    ensure!(first.show(&["sites"])?.matches("unpatched").count() == 1);

    start(&mesh, "renamed", RENAMED_SOCKET)?;
    let timeline = first.show(&["migrate", "renamed", "--prefer", "s2", "--wait"])?;
    ensure!(timeline.contains("Godwit's CRIU") && first.container("renamed")?.owner_name == "s3", "{timeline}");
    mesh.moves("renamed", "s3", "s2")?;
    ensure!(forcing.logged("the move is forced")? > 0);

    start(&mesh, "follower", "echo ready >/tmp/log; exec tail -F /tmp/log")?;
    stays(first, "follower", &["`tail` (process 1)", "/tmp/log by inode", "migrate --force"])?;
    forcing.say(&["migrate", "follower", "--force", "--prefer", "s2", "--wait"])?;
    mesh.until("the target knows the end", LONG, |_| unpatched.line("follower")?["offer"].as_null().context("open"))?;
    stays(&unpatched, "follower", &["by inode"])?;

    // The targets' copies of the image lack a file that the container has open.
    start(&mesh, "reader", "exec 3</etc/debian_version; echo ready; exec sleep 1000")?;
    first.site().lab().injects_faults();
    for target in [&unpatched, forcing] {
        target.site().shell("rm /var/lib/docker/overlay2/*/diff/etc/debian_version")?;
    }
    stays(first, "reader", &["debian_version"])?;
    mesh.until("it runs on", LONG, |_| (first.line("reader")?["state"] == "running").then_some(()).context("no"))
}
