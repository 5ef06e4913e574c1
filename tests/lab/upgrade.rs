//! Rolling upgrades from the released commits, which `tests/release.sh` builds.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{self, Settings};
use godwit_tests::mesh::Load;
use godwit_tests::upgrade::{amend, parameter, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, artifacts, workload};
use serde_json::Value;

use crate::early::was_early;

const FIRST_RELEASE: &str = "539b261";
const SECOND_RELEASE: &str = "bf16ee0";
pub const THIRD_RELEASE: &str = "78b6a515";
pub const FOURTH_RELEASE: &str = "5fa9fb9b";
const LAST_RELEASE: &str = "6dc1ea47";

const PROGRAMS: [&str; 2] = ["godwit", "godwit-runtime"];

/// Keeps a release in the sites' `/srv/release`. They run it until they are upgraded or lose power.
pub fn install_release(nodes: &[Node], commit: &str) -> Result<()> {
    let mut build = Command::new(artifacts::root().join("tests/release.sh"));
    let built = artifacts::run(build.arg(commit).env("CARGO_TARGET_DIR", artifacts::target()?))?;
    for program in PROGRAMS {
        let bytes = std::fs::read(Path::new(built.trim()).join(program));
        let bytes = bytes.with_context(|| format!("read {program} of {commit}"))?;
        nodes.iter().try_for_each(|node| node.put(&format!("/srv/release/{program}"), &bytes))?;
    }
    let link = "chmod 755 /srv/release/*; ln -sf /srv/release/* /usr/local/bin/";
    nodes.iter().try_for_each(|node| node.site().shell(link).map(drop))
}

pub fn install_this_release(mesh: &Mesh, node: &Node) -> Result<()> {
    node.stop()?;
    node.site().shell("ln -sf /opt/godwit/godwit /opt/godwit/godwit-runtime /usr/local/bin/")?;
    node.start()?;
    await_return(mesh, node)
}

fn await_return(mesh: &Mesh, node: &Node) -> Result<()> {
    mesh.until("the site is back and heard", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        ensure!(node.sites()?.iter().all(|site| site.capacity.is_some()), "it has not heard all sites");
        node.get("/v1/health").map(drop)
    })
}

fn upgrade_rules(mesh: &Mesh) -> Result<()> {
    mesh.until("all validators know that all are ready", LONG, |mesh| {
        mesh.nodes.iter().try_for_each(|node| node.say(&["upgrade", "--check"]).map(drop))
    })?;
    amend(mesh, &mesh.nodes, &["upgrade"], &["upgrade"])?;
    let shown: Value = mesh.node(1).ask(&["mesh", "show"])?;
    follows_rules(mesh, shown["newest_rules"].as_u64().context("no newest rules")?)
}

fn follows_rules(mesh: &Mesh, rules: u64) -> Result<()> {
    for node in &mesh.nodes {
        let shown: Value = node.ask(&["mesh", "show"])?;
        ensure!(shown["rules"] == rules, "{} does not follow rules {rules}: {shown}", node.name);
    }
    Ok(())
}

#[test]
fn a_mesh_of_the_last_release_is_upgraded_site_by_site_under_load_and_loses_nothing() -> Result<()> {
    let lab = Lab::up(3, &[])?;
    let nodes: Vec<Node> = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    install_release(&nodes, LAST_RELEASE)?;
    let mut mesh = Mesh::up(nodes[0].clone(), &Settings::usual())?;
    nodes[1..].iter().try_for_each(|node| mesh.join(node.clone(), &[], &Settings::usual()))?;
    mesh.has_validators(3)?;
    follows_rules(&mesh, 5)?;
    let [s1, s2, s3] = [1, 2, 3].map(|number| mesh.node(number));

    let (_, workload) = mesh.deploy(s1, s3, &Load::new("busy", 16).with("-v", "busy:/data"))?;
    let (_, stopped) = mesh.deploy(s2, s3, &Load::new("stopped", 1).with("-v", "stopped:/data"))?;
    workload.acknowledge(1)?;
    stopped.acknowledge(2)?;
    s2.say(&["stop", "stopped"])?;
    let (probe, asking, before) = (workload.probe()?, workload.ask_on(false, 20)?, workload.remember()?);
    let moves = |from: &Node, to: &Node| {
        mesh.moves_and_settles("busy", &from.name, &to.name)?;
        workload.check(&before).map_err(|why| mesh.explained(why))
    };

    // The owner is upgraded under its container, which then moves to an old site and back.
    install_this_release(&mesh, s1)?;
    workload.check(&before)?;
    moves(s1, s2)?;
    moves(s2, s1)?;
    let said = refusal(s1, &["upgrade"])?;
    ensure!(said.contains("s2 runs godwit 0.4.0"), "{said}");
    install_this_release(&mesh, s2)?;
    install_this_release(&mesh, s3)?;
    follows_rules(&mesh, 5)?;
    upgrade_rules(&mesh)?;
    moves(s1, s3)?;
    probe.finish()?.is_whole()?;
    let answers = asking.finish()?;
    ensure!((answers.connections, answers.failed) == (1, 0), "{answers:?}");
    ensure!(workload.acknowledged()? == [1], "`busy` has lost its file");

    // The files that the last release has left in Docker are out of reach of its prunes.
    s2.site().shell("docker system prune --all --force && docker volume prune --all --force")?;
    s2.say(&["start", "stopped"])?;
    let kept = mesh.until("the stopped container answers", LONG, |_| stopped.acknowledged())?;
    ensure!(kept == [2], "`stopped` has {kept:?}");
    let audit: Value = s2.ask(&["audit", "--live"])?;
    ensure!(audit["verdict"] == "ok" && audit["records"]["upgrade"] == 1 && audit["records"]["done"] == 3, "{audit}");
    mesh.until("all are healthy", LONG, |mesh| mesh.nodes.iter().try_for_each(|node| node.say(&["health"]).map(drop)))
}

#[test]
fn sites_of_the_fourth_release_protect_and_move_a_container_with_new_ones_and_are_upgraded() -> Result<()> {
    mixed_mesh(FOURTH_RELEASE, "0.3.0", 4)
}

#[test]
fn sites_of_the_third_release_do_so_too() -> Result<()> {
    mixed_mesh(THIRD_RELEASE, "0.2.0", 3)
}

#[test]
fn sites_of_the_second_release_do_so_too() -> Result<()> {
    mixed_mesh(SECOND_RELEASE, "0.1.0", 2)
}

fn mixed_mesh(commit: &str, version: &str, rules: u64) -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let mesh = Mesh { nodes: (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect() };
    let [s1, s2, s3, s4] = [1, 2, 3, 4].map(|number| mesh.node(number));
    install_release(&mesh.nodes[1..], commit)?;
    genesis::found_with(&mesh.nodes, &[], &["--rules", &rules.to_string()], &Settings::for_tests())?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    await_return(&mesh, s1)?;
    follows_rules(&mesh, rules)?;

    // Only the owner is new, so its standby is old.
    let (_, workload) = mesh.deploy(s1, s4, &Load::new("guest", 16).with("--on-site-loss", "resume"))?;
    workload.acknowledge(1)?;
    let (probe, before) = (workload.probe()?, workload.remember()?);
    let moves = |from: &Node, to: &Node| {
        mesh.moves_and_settles("guest", &from.name, &to.name)?;
        workload.check(&before).map_err(|why| mesh.explained(why))
    };
    mesh.fresh_standby(s1, "guest")?;
    moves(s1, s2)?;
    moves(s2, s1)?;
    moves(s1, s2)?;

    // An older site gets the ordinary order, which a protected container has anyway.
    mesh.deploy(s1, s4, &Load::new("plain", 1))?;
    mesh.moves_and_settles("plain", "s1", "s3")?;
    mesh.moves_and_settles("plain", "s3", "s1")?;
    ensure!(!was_early(&mesh, "plain")?, "a handoff with an older site was early");

    // Only the owner is old, so a new standby resumes its checkpoint.
    install_this_release(&mesh, s3)?;
    install_this_release(&mesh, s4)?;
    let said = refusal(s1, &["upgrade"])?;
    ensure!(said.contains(&format!("s2 runs godwit {version}")), "{said}");
    workload.check(&before)?;
    probe.finish()?.is_whole()?;
    workload.acknowledge(2)?;
    let (before, standby) = (workload.remember()?, mesh.fresh_standby(s2, "guest")?);
    s2.power_off()?;
    mesh.taken_over(&standby, "guest")?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;

    // The site returns with this release.
    s2.power_on()?;
    await_return(&mesh, s2)?;
    upgrade_rules(&mesh)?;
    let probe = workload.probe()?;
    moves(&standby, s2)?;
    probe.finish()?.is_whole()?;
    mesh.fresh_standby(s2, "guest")?;
    mesh.moves_and_settles("plain", "s1", "s3")?;
    ensure!(was_early(&mesh, "plain")?, "the upgraded sites have waited for the commit");
    let audit: Value = s2.ask(&["audit", "--live"])?;
    ensure!(audit["verdict"] == "ok" && audit["records"]["upgrade"] == 1 && audit["records"]["done"] == 7, "{audit}");
    Ok(())
}

#[test]
fn a_validator_approves_the_upgrade_that_a_site_of_the_fourth_release_proposes() -> Result<()> {
    let lab = Lab::up(2, &["--no-engine"])?;
    let mesh = Mesh { nodes: [2, 1].map(|number| Node::in_lab(&lab.site(number))).into() };
    install_release(&mesh.nodes[..1], FOURTH_RELEASE)?;
    genesis::found_with(&mesh.nodes, &[], &["--rules", "2"], &Settings::for_tests())?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    mesh.until("the sites have heard each other's versions", LONG, |mesh| {
        mesh.nodes[0].say(&["upgrade", "--check"])?;
        ensure!(refusal(&mesh.nodes[1], &["upgrade", "--check"])?.contains("0.3.0"), "no version yet");
        Ok(())
    })?;
    amend(&mesh, &mesh.nodes, &["upgrade"], &["upgrade"])?;
    follows_rules(&mesh, 4)
}

#[test]
fn a_mesh_of_the_first_release_is_upgraded_site_by_site_under_a_connection() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    install_release(&nodes, FIRST_RELEASE)?;
    let mesh = Mesh::found(nodes, &Settings::for_tests())?;
    let [s1, s2, s3, s4] = [1, 2, 3, 4].map(|number| mesh.node(number));
    let (_, workload) = mesh.deploy(s1, s4, &Load::new("guest", 16))?;
    let (probe, before) = (workload.probe()?, workload.remember()?);
    let moves = |from, to| {
        mesh.moves("guest", from, to)?;
        mesh.one_copy("guest")?;
        workload.check(&before)
    };
    let registered = s1.blocks()?.into_iter().flat_map(|block| block.records).next().context("no record")?;
    s1.say(&["prove", "--out", "/root/old.proof", &registered.record])?;

    install_this_release(&mesh, s2)?;
    let said = refusal(s2, &["upgrade"])?;
    ensure!(["s1", "s3", "s4"].iter().all(|old| said.contains(&format!("{old} runs the first release"))), "{said}");
    moves("s1", "s2")?;
    moves("s2", "s3")?;
    // The owner, a former owner, and the client's gateway.
    for node in [s3, s1, s4] {
        install_this_release(&mesh, node)?;
        workload.check(&before)?;
    }

    upgrade_rules(&mesh)?;
    amend(&mesh, &mesh.nodes, &["mesh", "set", "max_open_offers=8"], &["mesh", "approve"])?;
    ensure!(parameter(s4, "max_open_offers")? == "8");
    moves("s3", "s1")?;
    probe.finish()?.is_whole()?;

    let blocks: Vec<Value> = serde_json::from_str(&s1.get("/v1/blocks?from=1&most=256")?)?;
    let records = blocks.iter().flat_map(|block| block["records"].as_array()).flatten();
    let tagged: Vec<bool> = records.filter(|it| it["kind"] == "offer").map(|it| it["attributes"].is_array()).collect();
    ensure!(tagged == [false, false, true], "offers with attributes: {tagged:?}");
    let audit: Value = s1.ask(&["audit", "--live"])?;
    ensure!(audit["verdict"] == "ok" && audit["records"]["upgrade"] == 1 && audit["records"]["done"] == 3, "{audit}");
    s1.say(&["verify", "--genesis", &s1.genesis(), "/root/old.proof"])?;

    // The first release refuses the upgraded store, and does not call it damaged.
    s4.stop()?;
    let old = s4.site().shell("! timeout 20 /srv/release/godwit run 2>&1")?;
    ensure!(old.contains("another version of godwit") && !old.contains("rebuild"), "{old}");
    s4.start()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
}

const PROJECT: &str = "name: shop
services:
  a:
    image: IMAGE
    hostname: other
    networks: { default: { aliases: [a] } }
    ports: ['8080', '81:81']
    mem_reservation: 16m
    environment: { UMASK: 022, VERSION: 8.0 }
    volumes: [v:/v/, /unnamed, '/etc/passwd:/users:ro']
volumes: { v: }
";

#[test]
fn apply_recreates_no_unchanged_service_of_the_second_release() -> Result<()> {
    let lab = Lab::up(1, &[])?;
    let mesh = Mesh { nodes: vec![Node::in_lab(&lab.site(1))] };
    let node = mesh.node(1);
    install_release(&mesh.nodes, SECOND_RELEASE)?;
    genesis::found_with(&mesh.nodes, &[], &[], &Settings::for_tests())?;
    node.start()?;
    await_return(&mesh, node)?;
    workload::load_image(node.site())?;
    node.put("/tmp/compose.yaml", PROJECT.replace("IMAGE", workload::IMAGE).as_bytes())?;
    let applies = |flags: &[&str], action: &str| {
        let changes: Value = node.ask(&[&["apply", "-f", "/tmp/compose.yaml"], flags].concat())?;
        ensure!(changes[0]["action"] == action, "expected {action}: {changes}");
        node.site().shell("docker port $(docker ps -q) 8080").map(|hosts| hosts.contains(":8080"))
    };
    applies(&[], "created")?;
    install_this_release(&mesh, node)?;
    applies(&[], "unchanged")?;
    ensure!(applies(&["--force-recreate"], "recreated")?, "rules 2 have changed its host port");
    upgrade_rules(&mesh)?;
    applies(&[], "unchanged")?;
    ensure!(!applies(&["--force-recreate"], "recreated")?, "it still has the fixed host port");
    applies(&[], "unchanged").map(drop)
}
