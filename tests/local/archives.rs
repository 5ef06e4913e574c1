//! An archive stays one without its seat and through a rebuild, and an audit reads its old blocks from a backup store.

use anyhow::{Context, Result, ensure};
use godwit_ledger::sync::SNAPSHOT_GAP;
use godwit_tests::artifacts::{self, run};
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::records::commit_blocks;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

fn has_archives(mesh: &Mesh, node: &Node, expected: &[&str]) -> Result<()> {
    mesh.until(&format!("{} knows the archives {expected:?}", node.name), LONG, |_| {
        let status: Value = node.ask(&["status"])?;
        ensure!(status["archives"] == json!(expected), "it knows {}", status["archives"]);
        Ok(())
    })
}

fn base(node: &Node) -> Result<u64> {
    node.ask::<Value>(&["status"])?["base"].as_u64().context("no base")
}

fn audits(node: &Node) -> Result<()> {
    let audited: Value = node.ask(&["audit", "--live", "--genesis", &node.genesis()])?;
    ensure!(audited["verdict"] == "ok" && audited["height"].as_u64() > Some(SNAPSHOT_GAP), "{audited}");
    Ok(())
}

#[test]
fn the_history_outlasts_a_lost_seat_a_rebuild_and_the_ledgers_limit() -> Result<()> {
    let (dir, settings) = (artifacts::scratch("archives")?, Settings::default().with("gossip_ms", 1000));
    let mut mesh = Mesh::up(Node::here("n1", &dir.join("n1"))?, &settings)?;
    mesh.join(Node::here("n2", &dir.join("n2"))?, &[], &settings)?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    has_archives(&mesh, first, &["n1"])?;
    for (verb, validators) in [("promote", 2), ("demote", 1)] {
        first.say(&["member", verb, "n2"])?;
        mesh.has_validators(validators)?;
    }
    has_archives(&mesh, first, &["n1", "n2"])?;

    // A site that is no archive would take a snapshot after this absence.
    second.stop()?;
    run(second.godwit()?.args(["--config", &second.config(), "rebuild", "--yes"]))?;
    commit_blocks(first, &Change::admit(&dir, "guest")?, SNAPSHOT_GAP + 60)?;
    has_archives(&mesh, first, &["n1", "n2"])?;
    second.start()?;
    mesh.until("the rebuilt site has caught up", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(base(second)? == 1, "the rebuilt archive has taken a snapshot");

    let (store, password) = (dir.join("store").display().to_string(), first.path("password"));
    first.put(&password, b"correct-horse-battery")?;
    first.stop()?;
    first.run_with(vec!["--set".to_owned(), "ledger_limit_mb=1".to_owned()]);
    first.start()?;
    mesh.until("the archive is beyond its limit", LONG, |_| first.complains("add a store with"))?;
    commit_blocks(first, &Change::admit(&dir, "late")?, 3)?;
    ensure!(base(first)? == 1, "an archive without a store has deleted blocks");
    first.say(&["backup", "store", "add", "disk", &store, "--same-disk", "--password-file", &password])?;
    mesh.until("old blocks have left the disk", LONG, |_| {
        ensure!(base(first)? > 1, "it has all");
        Ok(())
    })?;
    has_archives(&mesh, first, &["n1", "n2"])?;
    audits(first)?;

    let refusal = first.say(&["backup", "store", "rm", "disk"]).err().context("the archive has removed its store")?;
    ensure!(format!("{refusal:#}").contains("first blocks"), "{refusal:#}");

    // Another site does not know that the store has blocks.
    second.stop()?;
    second.run_with(vec!["--set".to_owned(), "retain=64".to_owned()]);
    second.start()?;
    mesh.until("the other site removes the store", LONG, |_| second.say(&["backup", "store", "rm", "disk"]))?;
    mesh.until("the archive misses it", LONG, |_| first.complains("add the backup store `disk` again"))?;
    run(first.command("grep").args(["-rq", "correct-horse-battery", &format!("{}/aside", first.data())]))?;
    has_archives(&mesh, first, &[])?;
    mesh.until("health fails", LONG, |_| first.complains("the mesh has no archive"))
}
