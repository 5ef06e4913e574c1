//! `godwit audit` accepts an honest ledger and names the first bad block of any other.
//!
//! The ledger is made by four real validators; the copies are tampered with directly in the database, as by an attacker
//! with disk access. That is the one place where the tests bypass the public interfaces.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use godwit_ledger::block::{Certificate, Committed};
use godwit_protocol::bounded::List;
use godwit_protocol::{Time, decode, encode};
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::{Mesh, Node, artifacts};
use rocksdb::{DB, Options};

/// The block that is tampered with, and how many there are at least: it is neither the first nor the last.
const VICTIM: u64 = 3;
const BLOCKS: u64 = 5;

/// What is done to the block's stored bytes; none: it is dropped.
type Tamper = fn(Vec<u8>) -> Result<Option<Vec<u8>>>;

const TAMPERS: [(&str, Tamper); 5] = [
    ("a flipped byte in its records", |mut bytes| {
        let middle = bytes.len() / 3;
        bytes[middle] ^= 1;
        Ok(Some(bytes))
    }),
    ("a flipped byte in its certificate", |mut bytes| {
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        Ok(Some(bytes))
    }),
    ("dropped", |_| Ok(None)),
    ("a forged record", |bytes| {
        change(&bytes, |committed| {
            let mut records: Vec<_> = committed.block.records.iter().cloned().collect();
            records[0].body.expires = Time(records[0].body.expires.0 + 1);
            committed.block.records = List::first(records);
        })
    }),
    ("a certificate of too few validators", |bytes| {
        change(&bytes, |committed| {
            let Certificate { height, round, block, ref signatures } = committed.certificate;
            let signatures = List::first(signatures.iter().take(2).copied());
            committed.certificate = Certificate { height, round, block, signatures };
        })
    }),
];

fn change(bytes: &[u8], change: impl FnOnce(&mut Committed)) -> Result<Option<Vec<u8>>> {
    let mut committed: Committed = decode(bytes).context("decode the stored block")?;
    change(&mut committed);
    encode(&committed).context("encode the block").map(Some)
}

#[test]
fn an_honest_ledger_passes_and_the_first_bad_block_of_any_other_is_named() -> Result<()> {
    let dir = artifacts::scratch("audit")?;
    let node = ledger(&dir)?;
    let verdict = audit(&node, Path::new(&node.data()))?;
    ensure!(verdict.ok && verdict.said.contains("audit: OK"), "an honest ledger: {}", verdict.said);
    no_reader_answers_from_a_copy_that_has_lost_blocks(&node, &dir)?;

    for (number, (what, tamper)) in TAMPERS.into_iter().enumerate() {
        let copy = dir.join(format!("copy-{number}"));
        artifacts::run(std::process::Command::new("cp").arg("-a").arg(node.data()).arg(&copy))?;
        rewrite(&copy.join("ledger"), tamper)?;
        let verdict = audit(&node, &copy)?;
        ensure!(!verdict.ok && !verdict.said.contains("audit: OK"), "{what}: it passes\n{}", verdict.said);
        ensure!(
            verdict.said.contains(&format!("block {VICTIM}")),
            "{what}: block {VICTIM} is not named\n{}",
            verdict.said
        );
        if what == "dropped" {
            let export = read(&node, &["export"], &copy)?;
            ensure!(!export.ok && export.said.contains("block 3 is missing"), "{}", export.said);
        }
    }
    ensure!(!verdict.said.contains("could have forked"), "four validators: {}", verdict.said);
    let export = read(&node, &["export", "--to", "4"], Path::new(&node.data()))?;
    ensure!(export.said.contains("records up to block 4, of 2"), "{}", export.said);
    Ok(())
}

/// The newest blocks are in the database's log, whose reader stops at damage as at a torn end.
fn no_reader_answers_from_a_copy_that_has_lost_blocks(node: &Node, dir: &Path) -> Result<()> {
    const CHANGE: &str = "printf damage | dd of=$log bs=1 seek=$(($(stat -c %s $log) / 2)) conv=notrunc";
    let damages = [CHANGE, &format!("{CHANGE}; rm SYNCED"), "truncate -s -100 $log", "truncate -s 0 $log"];
    let (report, record) = (dir.join("report.html").display().to_string(), "0".repeat(64));
    for (number, damage) in damages.into_iter().enumerate() {
        let copy = dir.join(format!("lost-{number}"));
        let script = format!("cp -a \"$0\" \"$1\"; cd \"$1/ledger\"; log=$(ls -S *.log | head -n 1); {damage}");
        artifacts::run(std::process::Command::new("sh").args(["-ec", &script, &node.data()]).arg(&copy))?;
        let readers: [&[&str]; 5] = [
            &["audit"],
            &["audit", "--report", &report],
            &["custody", "web"],
            &["export"],
            &["prove", &record, "--dir"],
        ];
        for reader in readers {
            let answer = read(node, reader, &copy)?;
            ensure!(
                !answer.ok && answer.said.contains("has lost blocks"),
                "{reader:?} after `{damage}`: {}",
                answer.said
            );
        }
    }
    ensure!(!Path::new(&report).exists(), "a report was written");
    Ok(())
}

#[test]
fn an_audit_says_where_one_validator_could_have_forked_the_ledger() -> Result<()> {
    let mesh = crate::joining::joined(&artifacts::scratch("audit-forks")?, 3)?;
    mesh.has_validators(3)?;
    let (node, genesis) = (mesh.node(1), mesh.node(1).genesis());
    let live = ["audit", "--live", "--genesis", &genesis];
    node.say(&["mesh", "set", "policy=eco"])?;
    mesh.until("three validators have decided a block", godwit_tests::wait::LONG, |_| {
        let said = node.show(&live)?;
        ensure!(
            said.contains("could have forked the ledger at block") && said.contains("(two of three decide)"),
            "{said}"
        );
        Ok(())
    })?;
    let audited: serde_json::Value = node.ask(&live)?;
    ensure!(audited["forkable"][0]["from"] == 1 && audited["forkable"][0]["validators"] == 1, "{audited}");
    let checkpoint = format!("{}:{}", audited["height"], audited["tip"].as_str().unwrap_or_default());
    let later: serde_json::Value = node.ask(&[&live[..], &["--checkpoint", &checkpoint]].concat())?;
    ensure!(!later["forkable"].to_string().contains(r#""from":1,"#), "a checkpoint rules earlier forks out: {later}");

    let newest = node.blocks()?.into_iter().flat_map(|block| block.records).next_back();
    let proof = node.path("newest.proof");
    node.say(&["prove", "--out", &proof, &newest.context("no record")?.record])?;
    let verified = node.show(&["verify", "--genesis", &genesis, &proof])?;
    ensure!(verified.contains("(a sole validator)") && verified.contains("verify: OK"), "{verified}");
    ensure!(node.say(&["verify", &proof]).is_err(), "a proof is OK without a trusted mesh");
    Ok(())
}

#[test]
fn the_ledger_of_another_mesh_is_refused() -> Result<()> {
    let dir = artifacts::scratch("audit-other")?;
    let node = ledger(&dir)?;
    let other = ledger(&dir.join("other"))?;
    let said = artifacts::output(node.godwit()?.args([
        "--config",
        &node.config(),
        "audit",
        "--genesis",
        &other.genesis(),
        &node.data(),
    ]))?;
    ensure!(!said.status.success(), "another mesh's genesis was taken: {said:?}");
    Ok(())
}

/// The ledger of a validator that has stopped, with some blocks in it.
fn ledger(dir: &Path) -> Result<Node> {
    let nodes = (1..=4).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    while mesh.node(1).status()?.height < BLOCKS {
        let height = mesh.node(1).status()?.height;
        Change::admit(dir, &format!("guest-{height}"))?.commit(&mesh, &mesh.nodes)?;
        mesh.until("all have the block", godwit_tests::wait::LONG, |mesh| {
            let agreed = mesh.agree(&mesh.nodes)?;
            ensure!(agreed.height > height, "{agreed:?}");
            Ok(())
        })?;
    }
    for node in &mesh.nodes {
        node.stop()?;
    }
    Ok(mesh.node(1).clone())
}

struct Verdict {
    ok: bool,
    said: String,
}

fn audit(node: &Node, data: &Path) -> Result<Verdict> {
    read(node, &["audit"], data)
}

fn read(node: &Node, command: &[&str], data: &Path) -> Result<Verdict> {
    let output = artifacts::output(node.godwit()?.args(["--config", &node.config()]).args(command).arg(data))?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok(Verdict { ok: output.status.success(), said })
}

fn rewrite(ledger: &PathBuf, tamper: Tamper) -> Result<()> {
    let options = Options::default();
    let columns = DB::list_cf(&options, ledger).context("list the columns")?;
    let db = DB::open_cf(&options, ledger, columns).with_context(|| format!("open {}", ledger.display()))?;
    let blocks = db.cf_handle("blocks").context("no column of blocks")?;
    let key = VICTIM.to_be_bytes();
    let bytes = db.get_cf(blocks, key).context("read")?.with_context(|| format!("no block {VICTIM}"))?;
    match tamper(bytes)? {
        Some(bytes) => db.put_cf(blocks, key, bytes),
        None => db.delete_cf(blocks, key),
    }
    .context("write")
}
