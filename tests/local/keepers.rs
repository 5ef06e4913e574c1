//! The keepers of a real site: unused ones set no timer, `health` names a failing one, and a panic ends the daemon.

use std::fs;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::keepers::{metric, panic_and_restart};
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Node, artifacts};
use serde_json::Value;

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
    for keeper in
        ["fleets", "fleet-leftovers", "waking", "idleness", "backup-schedules", "backup-stores", "services", "reboot"]
    {
        has_run(keeper, 1)?;
        ensure!(metric(node, "timers_total", keeper)? == 0, "{keeper} has set a timer");
    }
    ensure!(!node.get("/metrics")?.contains("keeper=\"jobs\""), "a job's keeper was started");
    Ok(())
}

#[test]
fn the_timer_of_stores_ends_with_the_last_one_also_at_a_site_that_missed_its_removal() -> Result<()> {
    let mesh = crate::operators::mesh("removed-store", &[&["--no-vote"]])?;
    let (present, away) = (mesh.node(1), mesh.node(2));
    let (store, password) = (format!("{}/store", present.data()), format!("{}/password", present.data()));
    present.put(&password, b"correct-horse-battery")?;
    present.say(&["backup", "store", "add", "disk", &store, "--same-disk", "--password-file", &password])?;
    mesh.until("the site has the store", LONG, |_| expect_stores(away, 1))?;
    away.stop()?;
    let before = idle_runs(present)?;
    present.say(&["backup", "store", "rm", "disk"])?;
    mesh.until("the keeper is idle", LONG, |_| expect_idle(present, before))?;
    away.start()?;
    mesh.until("the site hears of the removal", LONG, |_| expect_stores(away, 0))?;
    mesh.until("the keeper is idle", LONG, |_| expect_idle(away, 0))
}

fn expect_stores(node: &Node, count: usize) -> Result<()> {
    let stores: Vec<Value> = node.ask(&["backup", "store", "list"])?;
    ensure!(stores.len() == count, "{stores:?}");
    Ok(())
}

/// The runs of the keeper of stores that have set no timer. A run between the two reads can only lower the count.
fn idle_runs(node: &Node) -> Result<u64> {
    Ok(metric(node, "runs_total", "backup-stores")?.saturating_sub(metric(node, "timers_total", "backup-stores")?))
}

fn expect_idle(node: &Node, idle_runs_before: u64) -> Result<()> {
    ensure!(idle_runs(node)? > idle_runs_before, "each run has set a timer");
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
