//! The keepers of a real site: unused ones set no timer, `health` names a failing one, and a panic ends the daemon.

use std::fs;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::keepers::{metric, panic_and_restart};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, artifacts};

fn site(name: &str) -> Result<Mesh> {
    Mesh::found(vec![Node::here("n1", &artifacts::scratch(name)?)?], &Settings::default())
}

#[test]
fn a_site_without_fleets_sleepers_jobs_or_stores_sets_none_of_their_timers() -> Result<()> {
    let mesh = site("idle-keepers")?;
    let node = mesh.node(1);
    let has_run = |keeper: &str, runs: u64| {
        until("the keeper to run", LONG, || {
            ensure!(metric(node, "runs_total", keeper)? >= runs, "{keeper} has not run {runs} times");
            Ok(())
        })
    };
    has_run("ports", 3)?;
    ensure!(metric(node, "timers_total", "ports")? >= 3, "the timers of a keeper that polls are not counted");
    for keeper in ["fleets", "fleet-leftovers", "waking", "idleness", "backup-schedules", "backup-stores", "services"] {
        has_run(keeper, 1)?;
        ensure!(metric(node, "timers_total", keeper)? == 0, "{keeper} has set a timer");
    }
    ensure!(!node.get("/metrics")?.contains("keeper=\"jobs\""), "a job's keeper was started");
    Ok(())
}

#[test]
fn a_panic_in_a_keeper_ends_the_daemon() -> Result<()> {
    panic_and_restart(site("panicking-keeper")?.node(1))
}

#[test]
fn health_names_a_keeper_that_keeps_failing() -> Result<()> {
    let mesh = site("failing-keeper")?;
    let node = mesh.node(1);
    node.stop()?;
    // A directory in the place of a removed container's specification cannot be unlinked.
    fs::create_dir_all(format!("{}/revisions/{}.1", node.data(), "ab".repeat(16)))?;
    node.start()?;
    until("health to name the keeper", LONG, || node.complains("the keeper `revisions` keeps failing to delete"))?;
    ensure!(metric(node, "failing", "revisions")? == 1);
    Ok(())
}
