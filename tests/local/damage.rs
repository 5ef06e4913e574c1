//! A site comes back without a command from damaged files, reports them, and grants nothing that it had revoked.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts, damage, setup};
use serde_json::Value;

use crate::rebuild::{mesh, rebuild, refused, votes_again};

/// Commits a block.
fn add_profile(node: &Node, name: &str) -> Result<()> {
    node.say(&["profile", "add", name, "--cpus", "1", "--memory", "64m"]).map(drop)
}

/// Damages the log of a RocksDB store, which RocksDB takes for a torn end.
fn damage_log(node: &Node, store: &str) -> Result<()> {
    damage::overwrite(node, damage::files(node)?.get(&format!("{store} log")).context("the store has no log")?)
}

#[test]
fn a_site_outlives_the_damage_of_every_file_and_reports_it() -> Result<()> {
    let dir = artifacts::scratch("damage")?;
    let mesh = mesh(&dir)?;
    let node = mesh.node(2);
    setup::invite(node, &[])?;
    add_profile(node, "first")?;
    node.kill()?;
    let files = damage::files(node)?.into_values().filter(|file| !file.starts_with("ledger/") && file != "wal");
    let files: Vec<String> = files.collect();
    ensure!(["journal", "invitations.json", "users/CURRENT"].iter().all(|it| files.iter().any(|file| file == it)));
    files.iter().try_for_each(|file| damage::overwrite(node, file))?;
    node.start()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    files.iter().try_for_each(|file| damage::is_reported(node, file))?;

    add_profile(node, "second")?;
    mesh.until("the site knows the other archives", LONG, |_| damage::is_replaceable(node))?;
    node.kill()?;
    damage_log(node, "ledger")?;
    node.start()?;
    votes_again(&mesh, &dir, node)?;
    // The first reports have outlasted a restart.
    ["`ledger`", "`users`"].into_iter().try_for_each(|store| node.complains(store))
}

#[test]
fn a_lone_site_brings_back_no_revoked_token_and_keeps_its_damaged_ledger() -> Result<()> {
    let mesh = Mesh::up(Node::here("n1", &artifacts::scratch("damage-alone")?)?, &Settings::usual())?;
    let node = mesh.node(1);
    let restart = |store: Option<&str>| {
        node.kill()?;
        store.map_or(Ok(()), |store| damage_log(node, store))?;
        node.start()
    };
    node.post("/v1/users", r#"{"name":"ana","role":"admin"}"#)?;
    let token: Value = node.ask(&["token", "create", "stolen", "--user", "ana"])?;
    let id = token["id"].as_str().context("no id")?;
    setup::invite(node, &[])?;
    // The restart moves the token from the log into a table, and its revocation is then in the log alone.
    restart(None)?;
    mesh.until("the site is back", LONG, |_| node.status())?;
    node.say(&["token", "revoke", id])?;
    restart(Some("users"))?;
    mesh.until("the site reports the store", LONG, |_| node.complains("`users`"))?;
    for list in ["/v1/users", "/v1/invitations"] {
        ensure!(node.get(list)? == "[]", "{list} has {}", node.get(list)?);
    }

    add_profile(node, "first")?;
    restart(Some("ledger"))?;
    let said = refused(node)?;
    ensure!(said.contains("only validator") && Path::new(&node.data()).join("ledger/CURRENT").exists(), "{said}");
    Ok(())
}

#[test]
fn a_rotten_block_stops_neither_its_site_nor_a_peer_that_asks_for_it() -> Result<()> {
    const ROTTEN: u64 = 3;
    let mesh = mesh(&artifacts::scratch("damage-block")?)?;
    let [holder, asker, spare] = [1, 2, 3].map(|number| mesh.node(number));
    // A start replays the blocks after the last stored state, which is that of block 64.
    (0..65).try_for_each(|number| add_profile(holder, &format!("p{number}")))?;
    mesh.until("all agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    mesh.nodes.iter().try_for_each(Node::kill)?;
    let ledger = Path::new(&holder.data()).join("ledger");
    let options = rocksdb::Options::default();
    let db = rocksdb::DB::open_cf(&options, &ledger, rocksdb::DB::list_cf(&options, &ledger)?)?;
    let (blocks, key) = (db.cf_handle("blocks").context("no blocks")?, ROTTEN.to_be_bytes());
    db.put_cf(blocks, key, &db.get_cf(blocks, key)?.context("no such block")?[..9])?;
    drop(db);
    fs::remove_file(Path::new(&asker.data()).join("wal"))?;
    ensure!(rebuild(asker, &["--yes"])?.0, "the ledger is not moved aside");

    holder.start()?;
    asker.start()?;
    mesh.until("the asker has the blocks before the rotten one", LONG, |_| {
        ensure!(asker.status()?.height == ROTTEN - 1 && asker.logged("no connected site has the next block")? > 0);
        Ok(())
    })?;
    holder.complains("a stored block")?;
    spare.start()?;
    mesh.until("the asker has all", LONG, |mesh| mesh.agree(&mesh.nodes[..3])).map(drop)
}

#[test]
fn one_of_two_validators_keeps_its_damaged_ledger() -> Result<()> {
    let dir = artifacts::scratch("damage-pair")?;
    let nodes = (1..=2).map(|n| Node::here(&format!("n{n}"), &dir.join(n.to_string()))).collect::<Result<_>>()?;
    let mesh = Mesh::found(nodes, &Settings::usual())?;
    let node = mesh.node(2);
    add_profile(node, "first")?;
    node.kill()?;
    damage::overwrite(node, "ledger/CURRENT")?;
    node.start()?;
    let said = refused(node)?;
    ensure!(said.contains("no quorum without it") && Path::new(&node.data()).join("ledger/CURRENT").exists(), "{said}");
    Ok(())
}
