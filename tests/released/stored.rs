//! The files of a released site open, replay and audit with the released result.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_config::storage::journal::Journal;
use godwit_containers::Spec;
use godwit_ledger::block::Height;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::light::excerpt::Excerpt;
use godwit_ledger::recover::{Accepted, check_signed, recovery_in};
use godwit_ledger::replica::{Config, Replica, is_over};
use godwit_ledger::rules::{validate, verify_records};
use godwit_ledger::state::State;
use godwit_ledger::store::{Disk, Store};
use godwit_ledger::wal::Wal;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::{Hash, RecordId, decode, encode};
use godwit_tests::artifacts;
use serde_json::{Value, from_value, json};

use crate::{Release, V3, V4, V5, describe, ensure_same};

for_each_release! {
    the_ledger_opens_with_the_released_state_events_and_index
    the_blocks_replay_from_genesis_to_the_released_events_snapshot_and_state
    a_ledger_that_began_with_a_fetched_snapshot_opens_and_serves_it
    the_write_ahead_log_and_the_journal_are_read_whole
    the_audit_gives_the_released_report
    the_released_proof_verifies_and_is_made_the_same
    the_export_begins_with_the_released_columns
    a_specification_a_json_genesis_and_a_rebuild_marker_are_read
}

fn genesis(release: Release) -> Result<VersionedGenesis> {
    Ok(godwit_config::storage::genesis::load(&release.path("site/genesis.toml"))?)
}

/// The hash of the block that recovers a lost quorum, if the release's ledger has such a block.
fn recovery(release: Release) -> Result<Option<Hash>> {
    Ok(from_value(release.json("site.json")?["recovery"].take())?)
}

/// Runs an auditor's command in a copy of the site.
fn godwit(release: Release, arguments: &str) -> Result<String> {
    let site = release.copy("site")?;
    let mut command = Command::new(artifacts::godwit()?);
    command.current_dir(site.path()).args(["--config", "godwit.toml"]).args(arguments.split(' '));
    artifacts::run(command.args(recovery(release)?.map(|block| format!("--accept-recovery={block}"))))
}

/// Compares a command's JSON output with the released one, except for the fields `ignored`.
fn ensure_prints(release: Release, arguments: &str, file: &str, ignored: &[&str]) -> Result<()> {
    let mut released = release.json(file)?;
    released.as_object_mut().context("a JSON object")?.retain(|key, _| !ignored.contains(&key.as_str()));
    ensure_same(file, &released, &serde_json::from_str::<Value>(&godwit(release, &format!("--json {arguments}"))?)?)
}

fn the_ledger_opens_with_the_released_state_events_and_index(release: Release) -> Result<()> {
    let (site, released) = (release.copy("site")?, release.json("site.json")?);
    let (store, state) = Disk::open(&site.path().join("data/ledger"), &genesis(release)?)?;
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

fn the_blocks_replay_from_genesis_to_the_released_events_snapshot_and_state(release: Release) -> Result<()> {
    let (site, released, genesis) = (release.copy("site")?, release.json("site.json")?, genesis(release)?);
    let (store, _) = Disk::open(&site.path().join("data/ledger"), &genesis)?;
    let (mut state, mut events, mut snapshots) = (State::founded(&genesis), Vec::new(), 0);
    for committed in store.blocks(Height(1)) {
        let (committed, height) = (committed?, state.height().next());
        ensure!(store.raw(height, 1)? == [encode(&committed)?], "block {height} encodes to other bytes");
        match recovery_in(&committed.block) {
            Some(recovery) => check_signed(&committed.block.header, &committed.certificate, &recovery.plan)?,
            None => committed.certificate.check(&committed.block.header, state.validators())?,
        }
        let verified = verify_records(&state.mesh(), &committed.block)?;
        let applied = validate(&state, &committed.block, &verified).with_context(|| format!("apply block {height}"))?;
        events.push(applied.events);
        state = applied.state;
        let file = format!("files/state-{}.bin", height.0);
        if release.path(&file).exists() {
            let snapshot = release.bytes(&file)?;
            snapshots += 1;
            ensure!(state.encode() == snapshot, "the snapshot of height {height} has other bytes");
            ensure!(State::decode(&genesis.body, &snapshot)?.root() == state.root(), "the snapshot has another root");
        }
    }
    ensure!(snapshots > 0, "no snapshot was compared");
    ensure_same("events", &released["events"], &json!(events))?;
    ensure_same("state", &released["state"], &describe::state(&state))
}

#[test]
fn the_released_excerpt_is_proved_and_made_the_same() -> Result<()> {
    for release in [V3, V4, V5] {
        let (site, released) = (release.copy("site")?, release.bytes("files/excerpt.bin")?);
        let (_, state) = Disk::open(&site.path().join("data/ledger"), &genesis(release)?)?;
        ensure!(decode::<Excerpt>(&released)?.is_of(state.root()), "the excerpt is not of the state");
        ensure!(encode(&describe::excerpt(&state))? == released, "the excerpt has other bytes now");
    }
    Ok(())
}

fn a_ledger_that_began_with_a_fetched_snapshot_opens_and_serves_it(release: Release) -> Result<()> {
    let (directory, genesis) = (release.copy("fetched")?, genesis(release)?);
    let (store, state) = Disk::open(directory.path(), &genesis)?;
    ensure_same("state", &release.json("site.json")?["state"], &describe::state(&state))?;
    ensure!(store.base() == state.height().next(), "the ledger begins at {}", store.base());
    let offer = store.offer(Height(0))?.context("no snapshot is offered")?;
    let validators = match recovery(release)? {
        Some(block) => offer.lineage.follow_accepting(&genesis, &Accepted::new([block], []))?,
        None => offer.lineage.follow(&genesis)?,
    };
    validators.check(&offer.header, &offer.certificate)?;
    let chunks = state.chunks();
    ensure!(store.chunk(state.height(), 1)?.as_ref() == chunks.get(1), "another chunk is served");
    let download = store.fetched()?.context("the unfinished download is gone")?;
    ensure!(download.offer == offer && download.chunks.get(&0) == chunks.first(), "the download has changed");
    Ok(())
}

fn the_write_ahead_log_and_the_journal_are_read_whole(release: Release) -> Result<()> {
    let (site, released) = (release.copy("site")?, release.json("site.json")?);
    let data = site.path().join("data");
    let (_, state) = Disk::open(&data.join(godwit_config::storage::layout::LEDGER), &genesis(release)?)?;
    let log = Wal::open(&data.join(godwit_config::storage::layout::WAL), |entry| is_over(entry, state.height()))?;
    ensure!(log.torn == 0 && released["wal_entries"] == log.entries.len(), "{log:?}");
    Replica::new(Config::new(godwit_config::storage::key::read(&site.path().join("site.key"))?), state, &log.entries)?;
    let (_, entries) = Journal::<JournalEntry>::open(data.join("journal"))?;
    ensure_same("journal", &released["journal"], &json!(entries))
}

fn the_audit_gives_the_released_report(release: Release) -> Result<()> {
    ensure_prints(release, "audit --genesis genesis.toml data", "files/audit.json", &["took_ms", "signatures_per_s"])
}

#[tokio::test(flavor = "current_thread")]
async fn a_program_audits_on_a_runtime_with_one_thread() -> Result<()> {
    let site = V3.copy("site")?;
    let [genesis, data] = ["genesis.toml", "data"].map(|name| site.path().join(name).display().to_string());
    Ok(godwit::cli::run(clap::Parser::try_parse_from(["godwit", "audit", "--genesis", &genesis, &data])?).await?)
}

fn the_released_proof_verifies_and_is_made_the_same(release: Release) -> Result<()> {
    ensure_prints(release, "verify --genesis genesis.toml record.proof", "files/verify.json", &["summary"])?;
    let (record, made) = (release.json("site.json")?["proved"].take(), tempfile::tempdir()?);
    let (record, made) = (record.as_str().context("a record id")?, made.path().join("proof"));
    godwit(release, &format!("prove --dir data --genesis genesis.toml --out {} {record}", made.display()))?;
    ensure!(fs::read(made)? == release.bytes("site/record.proof")?, "the proof has other bytes now");
    Ok(())
}

fn the_export_begins_with_the_released_columns(release: Release) -> Result<()> {
    let (released, today) = (release.text("files/export.csv")?, godwit(release, "export --format csv --to 1 data")?);
    let columns = released.lines().next().context("a header")?;
    ensure!(today.starts_with(columns), "the columns were {columns}:\n{today}");
    Ok(())
}

fn a_specification_a_json_genesis_and_a_rebuild_marker_are_read(release: Release) -> Result<()> {
    // Released sites refuse a specification with unknown fields, so this one must be written exactly as it was.
    let spec = release.text("files/spec.json")?;
    let again = Spec::from_json(&spec)?.to_json()?;
    ensure!(again == spec, "spec.json is written as {again}");
    ensure!(
        godwit_config::storage::genesis::load(&release.path("files/genesis.json"))?.mesh() == genesis(release)?.mesh(),
        "another mesh"
    );
    let forgot = godwit_config::storage::rebuild::forgot(&release.path("files"))?.context("the marker is not found")?;
    ensure!(forgot.0.to_string() == release.text("files/forgot")?.trim(), "the marker reads as {forgot}");
    Ok(())
}
