//! The daemon feeds systemd's watchdog. The test's own socket stands in for systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{self, Settings};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Node, artifacts};

/// The limits in µs: of the unit, and of a start or a stop.
const LOOP: u64 = 4_000_000;
const TRANSITION: u64 = 1_800_000_000;

/// The limit in the next datagram.
fn next(socket: &UnixDatagram) -> Result<u64> {
    let mut bytes = [0; 128];
    let length = socket.recv(&mut bytes).context("no datagram")?;
    let text = std::str::from_utf8(&bytes[..length])?;
    let limit = text.strip_prefix("WATCHDOG_USEC=").and_then(|rest| rest.strip_suffix("\nWATCHDOG=1\n"));
    Ok(limit.with_context(|| format!("the datagram is {text:?}"))?.parse()?)
}

#[test]
fn the_event_loop_feeds_the_watchdog_also_after_a_reexecution_and_no_child_inherits_it() -> Result<()> {
    let dir = artifacts::scratch("watchdog")?;
    let (address, hook, inherited) = (dir.join("notify"), dir.join("hook"), dir.join("inherited"));
    let socket = UnixDatagram::bind(&address)?;
    socket.set_read_timeout(Some(LONG))?;
    fs::write(&hook, format!("#!/bin/sh\nenv >{0}.new; mv {0}.new {0}\n", inherited.display()))?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    let variables = [format!("NOTIFY_SOCKET={}", address.display()), format!("WATCHDOG_USEC={LOOP}")];
    let node = Node::here("n1", &dir)?.with_variables(&variables.each_ref().map(String::as_str));
    genesis::found(std::slice::from_ref(&node), &Settings::usual().with("wake_hook", hook.display()))?;

    // A site that is held offline has no event loop. It re-executes itself once the hold ends.
    let record = Path::new(&node.data()).join("machine.json");
    fs::create_dir_all(node.data())?;
    fs::write(&record, r#"{"is_dismissed":true}"#)?;
    node.start()?;
    ensure!(next(&socket)? == 0, "the offline daemon leaves the watchdog running");
    fs::remove_file(&record)?;
    let limits = (0..4).map(|_| next(&socket)).collect::<Result<Vec<_>>>()?;
    ensure!(limits == [TRANSITION, LOOP, LOOP, LOOP], "{limits:?}");

    let child = until("the hook to run", LONG, || Ok(fs::read_to_string(&inherited)?))?;
    ensure!(child.contains("PATH=") && !child.contains("NOTIFY_SOCKET") && !child.contains("WATCHDOG_"));
    node.stop()?;
    socket.set_nonblocking(true)?;
    ensure!(std::iter::from_fn(|| next(&socket).ok()).last() == Some(TRANSITION), "the stop has the loop's limit");
    Ok(())
}

#[test]
fn health_notes_a_unit_that_allows_no_watchdog() -> Result<()> {
    let dir = artifacts::scratch("watchdog-missing")?;
    let (address, mut node) = (dir.join("notify"), Node::here("n1", &dir)?);
    let _socket = UnixDatagram::bind(&address)?;
    genesis::found(std::slice::from_ref(&node), &Settings::usual())?;
    for (socket, is_noted) in [(String::new(), true), (format!("NOTIFY_SOCKET={}", address.display()), false)] {
        let script = format!("exec env -u NOTIFY_SOCKET SYSTEMD_EXEC_PID=$$ {socket} \"$@\"");
        node.wrapper = ["sh", "-c", &script, "sh"].map(str::to_owned).into();
        node.start()?;
        until("the site to report its health", LONG, || node.complains("\"healthy\""))?;
        ensure!(node.complains("NotifyAccess=main").is_ok() == is_noted, "with {socket:?}");
        node.kill()?;
    }
    Ok(())
}
