//! The first release has left no lab, so its stored site is put into one. The other validator begins with an empty disk.
//!
//! No engine ever had the containers of that ledger.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node};
use serde_json::Value;

use super::start;
use super::upgrade::{check_gate, check_upgraded, upgrade};
use crate::{V1, copy_tree};

#[test]
fn a_site_of_the_first_release_waits_for_the_upgrade_and_then_moves_a_container() -> Result<()> {
    let lab = Lab::up(2, &["--no-engine"])?;
    let mesh = Mesh { nodes: (1..=2).map(|number| Node::in_lab(&lab.site(number))).collect() };
    let [s1, s2] = [1, 2].map(|number| mesh.node(number));
    configure(s1, "site.key", s2)?;
    configure(s2, "peer.key", s1)?;
    copy_tree(&V1.path("site/data"), &PathBuf::from(format!("/proc/{}/root{}", s1.site().init()?, s1.data())))?;
    start(&mesh)?;
    let check = || {
        mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        check_gate(s1, own_containers(s1)?.first().context("the site owns no container")?)?;
        // The stored site is drained.
        s1.say(&["drain", "--off"])?;
        upgrade(&mesh)?;
        // The stored containers reserve the processors.
        for node in &mesh.nodes {
            own_containers(node)?.iter().try_for_each(|id| node.say(&["rm", "--force", id]).map(drop))?;
        }
        mesh.until("the sites hear each other", LONG, |_| {
            ensure!(s1.sites()?.iter().filter(|site| site.capacity.is_some()).count() == 2, "not yet");
            Ok(())
        })?;
        check_upgraded(&mesh)?;
        check_proof(s1)
    };
    check().map_err(|why| mesh.explained(why))
}

/// Gives a site the released genesis, key and settings, with the lab's paths and addresses.
fn configure(node: &Node, key: &str, peer: &Node) -> Result<()> {
    let settings = V1
        .text("site/godwit.toml")?
        .replace("/srv/godwit/data", &node.data())
        .replace("/srv/godwit/api.sock", &node.socket())
        .replace("/srv/godwit", "/etc/godwit")
        .replace("127.0.0.1", &node.site().address());
    node.site().shell("mkdir -p /etc/godwit")?;
    node.put(&node.config(), settings.as_bytes())?;
    node.put(&node.genesis(), &V1.bytes("site/genesis.toml")?)?;
    node.put("/etc/godwit/site.key", &V1.bytes(&format!("site/{key}"))?)?;
    node.site().shell("chmod 600 /etc/godwit/site.key")?;
    node.run_with(Settings::for_tests().with("engine", "runc").flags());
    node.run_with(vec!["--peer".to_owned(), format!("/ip4/{}/tcp/4101", peer.site().address())]);
    Ok(())
}

/// Their ids, because all have one name.
fn own_containers(node: &Node) -> Result<Vec<String>> {
    let (me, all) = (node.ask::<Value>(&["status"])?["site"].take(), node.ask::<Vec<Value>>(&["ps"])?);
    Ok(all
        .iter()
        .filter(|one| one["owner"] == me)
        .filter_map(|one| one["container"].as_str())
        .map(str::to_owned)
        .collect())
}

/// The upgraded mesh proves a record of rules 1.
fn check_proof(node: &Node) -> Result<()> {
    let released = V1.json("site.json")?;
    node.say(&["prove", "--out", "/tmp/old.proof", released["proved"].as_str().context("a record id")?])?;
    node.say(&["verify", "--genesis", &node.genesis(), "/tmp/old.proof"]).map(drop)
}
