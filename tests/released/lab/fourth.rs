//! Today's program uses the stores that the fourth and fifth releases added. No check here waits for a lease or a takeover.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::{self, run};
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::{Value, json};

use super::upgrade::upgrade;
use super::{can_resume, check_lists, check_restore, notes, released_notes, restore_mesh, runs_anew, start};
use crate::{Release, V4, V5, ensure_same};

#[test]
fn a_mesh_keeps_its_pending_changes_fleets_jobs_sleepers_backups_and_log_of_actions() -> Result<()> {
    check_stores(V5)
}

#[test]
fn a_mesh_of_the_fourth_release_does_so_too() -> Result<()> {
    check_stores(V4)
}

fn check_stores(release: Release) -> Result<()> {
    let (released, (lab, mesh)) = (release.json("lab/lab.json")?, restore_mesh(release)?);
    if release == V5 {
        outlast_the_written_expiry(mesh.node(3))?;
    }
    start(&mesh)?;
    let check = || {
        // The later checks add to the log of actions.
        check_lists(&mesh, &released["lists"])?;
        // A mesh of the fifth release works without an upgrade.
        if release == V4 {
            upgrade(&mesh)?;
        }
        check_sleeper(&mesh, &released)?;
        check_job(&mesh, &released)?;
        if release == V4 {
            mesh.node(1).say(&["backup", "verify", "saved", "--files-only"])?;
        }
        check_restore(&mesh, &released, &["backup", "restore", "saved"])?;
        check_client_token(&lab, &released)?;
        check_fleet(&mesh)?;
        check_exported_log(release, &mesh)?;
        if release == V5 {
            check_set_aside(&mesh, &released)?;
        }
        // A site submits a pending removal only a record's lifetime after its start, so this check comes last.
        check_pending_changes(&mesh, &released)
    };
    check().map_err(|why| mesh.explained(why))
}

/// Without a quorum, s2 has deployed `added`, updated `changed` and deleted `removed`. s1 learns that from the ledger.
fn check_pending_changes(mesh: &Mesh, released: &Value) -> Result<()> {
    mesh.until("the pending changes are committed", LONG, |mesh| {
        let line = |name| mesh.node(1).line(name);
        ensure!(line("removed").is_err(), "`removed` is still listed");
        ensure_same("added", &json!({ "owner_name": "s2", "state": "running" }), &line("added")?)?;
        ensure_same("changed", &json!({ "revision": 2 }), &line("changed")?)
    })?;
    runs_anew(mesh, released, "changed", "pending-label").map(drop)
}

/// `sleeper` sleeps on after the boot, and wakes from its checkpoint.
fn check_sleeper(mesh: &Mesh, released: &Value) -> Result<()> {
    let (node, expected) = (mesh.node(3), json!({ "asleep": true, "sleep_after_ms": 3_600_000 }));
    mesh.until("the sleeper is listed", LONG, |_| ensure_same("sleeper", &expected, &node.line("sleeper")?))?;
    let log = node.show(&["logs", "sleeper"])?;
    match node.say(&["wake", "sleeper"]) {
        // A machine that cannot resume the checkpoint keeps it until the user gives up the memory.
        Err(why) if !can_resume(released)? && format!("{why:#}").contains("the container sleeps on") => {
            node.say(&["stop", "sleeper"])?;
            node.say(&["start", "sleeper"])?
        }
        woken => woken?,
    };
    mesh.until("the sleeper prints again", LONG, |_| {
        ensure!(node.show(&["logs", "sleeper"])? != log, "its log has no new line");
        Ok(())
    })?;
    let (now, compared) = (notes(mesh, "sleeper")?, if can_resume(released)? { 4 } else { 3 });
    ensure!(now[..compared] == released_notes(released, "sleeper")[..compared], "the sleeper prints {now:?}");
    Ok(())
}

/// `job` runs again with its files, and its history keeps the released run. Its schedule may have come due since the release.
fn check_job(mesh: &Mesh, released: &Value) -> Result<()> {
    mesh.node(3).say(&["start", "job"])?;
    runs_anew(mesh, released, "job", "job-label")?;
    let (before, now) = (&released["job"], mesh.node(3).ask::<Value>(&["history", "job", "--runs"])?);
    let runs = now["runs"].as_array().context("the runs")?;
    let has_first = runs.iter().any(|run| ensure_same("the run", &before["runs"][0], run).is_ok());
    ensure!(has_first && runs.len() > 1 && now["schedule"] == before["schedule"], "the job's history is {now}");
    Ok(())
}

/// A vehicle enrols with a token that the release has issued.
fn check_client_token(lab: &Lab, released: &Value) -> Result<()> {
    let (files, mut client) =
        (tempfile::tempdir()?, lab.backbone(artifacts::godwit()?.with_file_name("godwit-client")));
    client.args(["join", released["client_token"]["token"].as_str().context("a token")?, "--name", "van-7"]);
    run(client.arg("--key").arg(files.path().join("key")).arg("--genesis").arg(files.path().join("genesis.toml")))
        .map(drop)
}

/// The fleet `web` returns to its first revision, whose specification the sites keep in `fleets`.
fn check_fleet(mesh: &Mesh) -> Result<()> {
    let prints = |label: &str| {
        mesh.until(label, LONG, |mesh| {
            let line = mesh.node(1).show(&["logs", "--tail", "1", "web-2"])?;
            ensure!(line.contains(label), "web-2 printed {line}");
            Ok(())
        })
    };
    prints("newer-label")?;
    mesh.node(1).say(&["rollback", "web"])?;
    prints("web-label")
}

/// The released export of s1's log of actions verifies against the heads in the ledger.
fn check_exported_log(release: Release, mesh: &Mesh) -> Result<()> {
    mesh.node(1).put("/tmp/actions.log", &release.bytes("lab/actions.log")?)?;
    let report = mesh.node(1).show(&["audit", "--live", "--log", "/tmp/actions.log"])?;
    ensure!(report.contains("ana"), "the audit does not list ana's login:\n{report}");
    Ok(())
}

/// `up` and `join` of the fifth release wrote `set_aside_keep_s` of 14 days. Makes the site's set-aside data older than that.
fn outlast_the_written_expiry(node: &Node) -> Result<()> {
    let file = format!("{}/set-aside.json", node.data());
    let mut book: Value = serde_json::from_str(&node.site().shell(&format!("cat {file}"))?)?;
    for entry in book["entries"].as_object_mut().context("the entries")?.values_mut() {
        entry["age"]["secs"] = json!(15 * 86_400);
    }
    node.put(&file, book.to_string().as_bytes())
}

/// A restore has set the files of `restored` aside at s1, and a takeover those of `ousted` at s3. Both stay, and are whole.
fn check_set_aside(mesh: &Mesh, released: &Value) -> Result<()> {
    for (site, name) in [("s1", "restored"), ("s3", "ousted")] {
        let (node, id) = (mesh.named(site)?, released["aside"][site]["items"][0]["id"].as_str().context("an item")?);
        let listed: Value = node.ask(&["aside", "list"])?;
        let item = listed["items"].as_array().and_then(|items| items.iter().find(|item| item["id"] == id));
        ensure!(item.is_some_and(|item| item["collected_in_ms"].is_null()), "{id} is gone or due: {listed}");
        node.say(&["aside", "fetch", id, "-o", "/tmp/aside.tar.gz"])?;
        let files = node.site().shell("tar -xzOf /tmp/aside.tar.gz")?;
        ensure!(released_notes(released, name)[1..3].iter().all(|note| files.contains(note)), "{id} holds {files}");
    }
    Ok(())
}
