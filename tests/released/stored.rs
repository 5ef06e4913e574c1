//! The files of a released site open, replay and audit with the released result.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit::journal::Journal;
use godwit::runtime::Spec;
use godwit_ledger::block::Height;
use godwit_ledger::genesis::Genesis;
use godwit_ledger::replica::{Config, Replica, is_over};
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::state::State;
use godwit_ledger::store::{Disk, Store};
use godwit_ledger::wal::Wal;
use godwit_protocol::handoff::Promise;
use godwit_protocol::{RecordId, encode};
use godwit_tests::artifacts;
use serde_json::{Value, from_value, json};

use crate::{copy, describe, ensure_same};

fn genesis() -> Result<Genesis> {
    Ok(godwit::genesis::read(&crate::path("site/genesis.toml"))?)
}

/// Runs `godwit` in a copy of the site.
fn godwit(arguments: &str) -> Result<String> {
    let site = copy("site")?;
    let mut command = Command::new(artifacts::godwit()?);
    artifacts::run(command.current_dir(site.path()).args(["--config", "godwit.toml"]).args(arguments.split(' ')))
}

/// Compares a command's JSON output with the released one, except for the fields `ignored`.
fn ensure_prints(arguments: &str, file: &str, ignored: &[&str]) -> Result<()> {
    let mut released = crate::json(file)?;
    released.as_object_mut().context("a JSON object")?.retain(|key, _| !ignored.contains(&key.as_str()));
    ensure_same(file, &released, &serde_json::from_str::<Value>(&godwit(&format!("--json {arguments}"))?)?)
}

#[test]
fn the_ledger_opens_with_the_released_state_events_and_index() -> Result<()> {
    let (site, released) = (copy("site")?, crate::json("site.json")?);
    let (store, state) = Disk::open(&site.path().join("data/ledger"), &genesis()?)?;
    ensure_same("state", &released["state"], &describe::state(&state))?;
    let events = (1..=state.height().0).map(|height| store.events(Height(height))).collect::<Result<Vec<_>, _>>()?;
    ensure_same("events", &released["events"], &json!(events))?;
    for (height, ids) in (1_u64..).zip(from_value::<Vec<Vec<RecordId>>>(released["records"].clone())?) {
        for (index, id) in ids.iter().enumerate() {
            ensure_same("place", &json!({ "height": height, "index": index }), &json!(store.locate(id)?))?;
        }
    }
    Ok(())
}

#[test]
fn the_blocks_replay_from_genesis_to_the_released_events_snapshot_and_state() -> Result<()> {
    let (site, released, genesis) = (copy("site")?, crate::json("site.json")?, genesis()?);
    let (store, _) = Disk::open(&site.path().join("data/ledger"), &genesis)?;
    let (mut state, mut events) = (State::genesis(&genesis), Vec::new());
    for committed in store.blocks(Height(1)) {
        let (committed, height) = (committed?, state.height().next());
        ensure!(store.raw(height, 1)? == [encode(&committed)?], "block {height} encodes to other bytes");
        committed.certificate.check(&committed.block.header, state.validators())?;
        let verified = verify_records(&state.mesh(), &committed.block)?;
        let applied = validate(&state, &committed.block, &verified).with_context(|| format!("apply block {height}"))?;
        events.push(applied.events);
        state = applied.state;
        if height == Height(64) {
            let snapshot = crate::bytes("files/state-64.bin")?;
            ensure!(state.encode() == snapshot, "the snapshot of height 64 has other bytes");
            ensure!(State::decode(&genesis, &snapshot)?.root() == state.root(), "the snapshot has another root");
        }
    }
    ensure_same("events", &released["events"], &json!(events))?;
    ensure_same("state", &released["state"], &describe::state(&state))
}

#[test]
fn a_ledger_that_began_with_a_fetched_snapshot_opens_and_serves_it() -> Result<()> {
    let (directory, genesis) = (copy("fetched")?, genesis()?);
    let (store, state) = Disk::open(directory.path(), &genesis)?;
    ensure_same("state", &crate::json("site.json")?["state"], &describe::state(&state))?;
    ensure!(store.base() == state.height().next(), "the ledger begins at {}", store.base());
    let offer = store.offer(Height(0))?.context("no snapshot is offered")?;
    offer.lineage.follow(&genesis)?.check(&offer.header, &offer.certificate)?;
    let chunks = state.chunks();
    ensure!(store.chunk(state.height(), 1)?.as_ref() == chunks.get(1), "another chunk is served");
    let download = store.fetched()?.context("the unfinished download is gone")?;
    ensure!(download.offer == offer && download.chunks.get(&0) == chunks.first(), "the download has changed");
    Ok(())
}

#[test]
fn the_write_ahead_log_and_the_journal_are_read_whole() -> Result<()> {
    let (site, released) = (copy("site")?, crate::json("site.json")?);
    let data = site.path().join("data");
    let (_, state) = Disk::open(&data.join(godwit::run::LEDGER), &genesis()?)?;
    let log = Wal::open(&data.join(godwit::run::WAL), |entry| is_over(entry, state.height()))?;
    ensure!(log.torn == 0 && released["wal_entries"] == log.entries.len(), "{log:?}");
    Replica::new(Config::new(godwit::key::read(&site.path().join("site.key"))?), state, &log.entries)?;
    let (_, entries) = Journal::<Promise>::open(data.join("journal"))?;
    ensure_same("journal", &released["journal"], &json!(entries))
}

#[test]
fn the_audit_gives_the_released_report() -> Result<()> {
    ensure_prints("audit --genesis genesis.toml data", "files/audit.json", &["took_ms", "signatures_per_s"])
}

#[test]
fn the_released_proof_verifies_and_is_made_the_same() -> Result<()> {
    ensure_prints("verify --genesis genesis.toml record.proof", "files/verify.json", &["summary"])?;
    let (record, made) = (crate::json("site.json")?["proved"].take(), tempfile::tempdir()?);
    let (record, made) = (record.as_str().context("a record id")?, made.path().join("proof"));
    godwit(&format!("prove --dir data --genesis genesis.toml --out {} {record}", made.display()))?;
    ensure!(fs::read(made)? == crate::bytes("site/record.proof")?, "the proof has other bytes now");
    Ok(())
}

#[test]
fn the_export_begins_with_the_released_columns() -> Result<()> {
    let (released, today) = (crate::text("files/export.csv")?, godwit("export --format csv --to 1 data")?);
    let columns = released.lines().next().context("a header")?;
    ensure!(today.starts_with(columns), "the columns were {columns}:\n{today}");
    Ok(())
}

#[test]
fn a_specification_a_json_genesis_and_a_rebuild_marker_are_read() -> Result<()> {
    // Released sites refuse a specification with unknown fields, so this one must be written exactly as it was.
    let spec = crate::text("files/spec.json")?;
    let again = Spec::from_json(&spec)?.to_json()?;
    ensure!(again == spec, "spec.json is written as {again}");
    ensure!(godwit::genesis::read(&crate::path("files/genesis.json"))?.mesh() == genesis()?.mesh(), "another mesh");
    let forgot = godwit::rebuild::forgot(&crate::path("files"))?.context("the marker is not found")?;
    ensure!(forgot.0.to_string() == crate::text("files/forgot")?.trim(), "the marker reads as {forgot}");
    Ok(())
}
