//! Rolling upgrades from the last release, which `tests/release.sh` builds.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{self, Settings};
use godwit_tests::mesh::Load;
use godwit_tests::upgrade::{amend, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Workload, artifacts, workload};
use serde_json::Value;

use crate::early::was_early;

const PROGRAMS: [&str; 2] = ["godwit", "godwit-runtime"];

/// Keeps the last release in the sites' `/srv/release`. They run it until they are upgraded or lose power.
pub fn install_release(nodes: &[Node]) -> Result<()> {
    let mut build = Command::new(artifacts::root().join("tests/release.sh"));
    let built = artifacts::run(build.env("CARGO_TARGET_DIR", artifacts::target()?))?;
    for program in PROGRAMS {
        let bytes = std::fs::read(Path::new(built.trim()).join(program));
        let bytes = bytes.with_context(|| format!("read the released {program}"))?;
        nodes.iter().try_for_each(|node| node.put(&format!("/srv/release/{program}"), &bytes))?;
    }
    let link = "chmod 755 /srv/release/*; ln -sf /srv/release/* /usr/local/bin/";
    nodes.iter().try_for_each(|node| node.site().shell(link).map(drop))
}

/// Replaces the programs in place, as a package does: `godwit up` has registered the runtime with Docker by that path.
pub fn install_this_release(mesh: &Mesh, node: &Node) -> Result<()> {
    node.stop()?;
    node.site().shell("ln -sf /opt/godwit/godwit /opt/godwit/godwit-runtime /srv/release/")?;
    node.start()?;
    await_return(mesh, node)
}

fn await_return(mesh: &Mesh, node: &Node) -> Result<()> {
    mesh.until("the site is back and heard", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        ensure!(node.sites()?.iter().all(|site| site.capacity.is_some()), "it has not heard all sites");
        // A site that waits for the upgrade of its rules is not healthy.
        let waits = node.ask::<Value>(&["mesh", "show"])?["rules"].as_u64() < Some(5);
        if waits { node.complains("godwit upgrade") } else { node.get("/v1/health").map(drop) }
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

/// The site's last container on Docker's network leaves that at its next start, and then outlasts the network's removal.
fn leaves_dockers_network(mesh: &Mesh, node: &Node, staying: &Workload) -> Result<()> {
    let (site, id) = (node.site(), "$(docker ps -qf name=staying)");
    let on_network = || site.shell("docker ps --all --filter network=godwit --format '{{.Names}}'");
    let has_its_files = || {
        let kept = mesh.until("it answers", LONG, |_| staying.acknowledged())?;
        let layer = site.shell(&format!("cat /proc/$(docker inspect -f '{{{{.State.Pid}}}}' {id})/root/layer"))?;
        ensure!(kept == [3] && layer.trim() == "kept", "`staying` has {kept:?} and {layer:?}");
        Ok(())
    };
    let old = on_network()?;
    ensure!(old.lines().count() == 1 && old.contains("staying"), "on Docker's network are {old}");
    node.say(&["restart", "staying"])?;
    ensure!(on_network()?.trim().is_empty(), "it is still on Docker's network");
    has_its_files()?;

    let before = staying.count()?;
    site.shell("docker network rm godwit")?;
    let after = mesh.until("it answers on the new bridge", LONG, |_| staying.count())?;
    ensure!(after.instance == before.instance, "it has started anew");

    // By hand, and without the site.
    node.stop()?;
    site.shell(&format!("docker restart {id}"))?;
    site.shell(&format!(
        "nsenter --target $(docker inspect -f '{{{{.State.Pid}}}}' {id}) --net ip route | grep default"
    ))?;
    node.start()?;
    await_return(mesh, node)?;
    has_its_files()
}

#[test]
fn a_mesh_of_the_last_release_is_upgraded_site_by_site_under_load_and_loses_nothing() -> Result<()> {
    let lab = Lab::up(3, &[])?;
    let nodes: Vec<Node> = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    install_release(&nodes)?;
    let mut mesh = Mesh::up(nodes[0].clone(), &Settings::usual())?;
    nodes[1..].iter().try_for_each(|node| mesh.join(node.clone(), &[], &Settings::usual()))?;
    mesh.has_validators(3)?;
    follows_rules(&mesh, 5)?;
    let [s1, s2, s3] = [1, 2, 3].map(|number| mesh.node(number));

    let (_, workload) = mesh.deploy(s1, s3, &Load::new("busy", 16).with("-v", "busy:/data").with("-p", "8080:8080"))?;
    let (_, staying) = mesh.deploy(s1, s3, &Load::new("staying", 1).with("-v", "staying:/data"))?;
    let (_, sleeper) = mesh.deploy(s1, s3, &Load::new("sleeper", 1))?;
    staying.acknowledge(3)?;
    s1.site()
        .shell("echo kept >/proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -qf name=staying))/root/layer")?;
    let (published, asleep) = (Workload::published_at(s1.site())?, sleeper.remember()?);
    s1.say(&["sleep", "sleeper"])?;
    let (_, stopped) = mesh.deploy(s2, s3, &Load::new("stopped", 1).with("-v", "stopped:/data"))?;
    workload.acknowledge(1)?;
    stopped.acknowledge(2)?;
    s2.say(&["stop", "stopped"])?;
    let (probe, asking, before) = (workload.probe()?, workload.ask_on(false, 20)?, workload.remember()?);
    let moves = |from: &Node, to: &Node| {
        mesh.moves_and_settles("busy", &from.name, &to.name)?;
        mesh.until("its port answers", LONG, |_| published.count())?;
        workload.check(&before).map_err(|why| mesh.explained(why))
    };

    // The owner is upgraded under its container, which then moves to an old site and back.
    install_this_release(&mesh, s1)?;
    workload.check(&before)?;
    published.check(&before)?;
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

    mesh.until("a packet wakes the sleeper", LONG, |_| sleeper.count())?;
    leaves_dockers_network(&mesh, s1, &staying)?;
    sleeper.check(&asleep).map_err(|why| mesh.explained(why))?;

    // A site that started with an empty bridge has removed the network itself.
    s2.site().shell("! docker network inspect godwit")?;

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
fn sites_of_the_last_release_protect_and_move_a_container_with_new_ones_and_are_upgraded() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let mesh = Mesh { nodes: (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect() };
    let [s1, s2, s3, s4] = [1, 2, 3, 4].map(|number| mesh.node(number));
    install_release(&mesh.nodes[1..])?;
    genesis::found_with(&mesh.nodes, &[], &["--rules", "5"], &Settings::for_tests())?;
    mesh.nodes.iter().try_for_each(Node::start)?;
    await_return(&mesh, s1)?;
    follows_rules(&mesh, 5)?;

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

    mesh.deploy(s1, s4, &Load::new("plain", 1))?;
    mesh.moves_and_settles("plain", "s1", "s3")?;
    mesh.moves_and_settles("plain", "s3", "s1")?;

    // Only the owner is old, so a new standby resumes its checkpoint.
    install_this_release(&mesh, s3)?;
    install_this_release(&mesh, s4)?;
    let said = refusal(s1, &["upgrade"])?;
    ensure!(said.contains("s2 runs godwit 0.4.0"), "{said}");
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
fn apply_recreates_no_unchanged_service_of_the_last_release() -> Result<()> {
    // As its `up` and `join` wrote it. With the other value `apply` lifts the former default limits, in place.
    applies_unchanged_since("5", &Settings::for_tests().with("default_limits", "none"))
}

/// Under rules 2 the last release labels a service as the second release did, and gives it that release's fixed host ports.
#[test]
fn apply_recreates_no_unchanged_service_of_rules_2() -> Result<()> {
    applies_unchanged_since("2", &Settings::for_tests())
}

fn applies_unchanged_since(rules: &str, settings: &Settings) -> Result<()> {
    let lab = Lab::up(1, &[])?;
    let mesh = Mesh { nodes: vec![Node::in_lab(&lab.site(1))] };
    let node = mesh.node(1);
    install_release(&mesh.nodes)?;
    genesis::found_with(&mesh.nodes, &[], &["--rules", rules], settings)?;
    node.start()?;
    mesh.until("the site is healthy", LONG, |_| node.get("/v1/health"))?;
    workload::load_image(node.site())?;
    node.put("/tmp/compose.yaml", PROJECT.replace("IMAGE", workload::IMAGE).as_bytes())?;
    let applies = |flags: &[&str], action: &str| -> Result<bool> {
        let changes: Value = node.ask(&[&["apply", "-f", "/tmp/compose.yaml"], flags].concat())?;
        ensure!(changes[0]["action"] == action, "expected {action}: {changes}");
        let spec: Value = node.ask(&["inspect", "shop-a"])?;
        Ok(spec["ports"].as_array().context("no ports")?.iter().any(|port| port["host"] == 8080))
    };
    applies(&[], "created")?;
    install_this_release(&mesh, node)?;
    upgrade_rules(&mesh)?;
    ensure!(applies(&[], "unchanged")? == (rules == "2"), "its host port has changed");
    ensure!(!applies(&["--force-recreate"], "recreated")?, "it still has the fixed host port");
    applies(&[], "unchanged").map(drop)
}
