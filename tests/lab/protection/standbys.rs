//! A usable copy exists throughout offers, moves and the replacement of a standby.

use anyhow::{Context, Result, ensure};
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Workload};
use serde_json::Value;

use super::{COPIED, NAME, RARELY, Scene, docker_mesh, long_timeout_settings, runc_mesh, runc_settings, small};

/// The rate at which a throttled site receives: a MiB takes four seconds.
const THIN: &str = "2mbit";

/// A workload whose memory is all private, and so is all sent before a freeze.
fn private(memory_mb: u64) -> Load {
    Load { shared_mb: 0, ..Load::new(NAME, memory_mb) }
}

/// Four sites, of which `s3` and `s4` are on another network, and so win the auctions for a standby.
fn two_networks() -> Result<Mesh> {
    let lab = Lab::up(4, &[&["--no-engine"][..], &OWN_DISKS[..]].concat())?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes[2..].iter().for_each(|node| node.run_with(vec!["--set".into(), "network=far".into()]));
    Mesh::found(nodes, &long_timeout_settings())
}

#[test]
fn checkpoints_go_on_and_a_standby_is_replaced_while_an_offer_is_open() -> Result<()> {
    let mesh = two_networks()?;
    let scene = Scene::new(&mesh, &private(64), "1s")?;
    let (owner, target) = (scene.owner, mesh.node(2));
    let successor = mesh.bystander(&[owner, target, scene.standby]);
    target.throttle(THIN)?;
    let offer = mesh.offer(owner, NAME, Some(&target.name))?.offer;
    let is_pre_copying = || {
        let offer = owner.offer(&offer)?;
        ensure!(!offer.is_over() && offer.winner_name.as_ref() == Some(&target.name), "{offer:?}");
        Ok(())
    };
    mesh.until("the offer is awarded", LONG, |_| is_pre_copying())?;

    // The first may be one that was ordered before the offer.
    for _ in 0..2 {
        mesh.fresh_standby(owner, NAME)?;
    }
    scene.standby.say(&["drain", "--no-wait"])?;
    mesh.until("the next standby has a copy", LONG, |_| {
        let protection = owner.line(NAME)?["protection"].take();
        ensure!(protection["standby_name"] == successor.name.as_str(), "{protection}");
        ensure!(protection["protected"] == true, "{protection}");
        Ok(())
    })?;
    is_pre_copying()?;
    scene.continues_from(&scene.copied)
}

#[test]
fn a_container_answers_while_its_first_copy_is_sent_during_an_offer() -> Result<()> {
    let mesh = two_networks()?;
    // More than a freeze can buffer.
    let scene = Scene::new(&mesh, &private(160), RARELY)?;
    let (owner, target) = (scene.owner, mesh.node(2));
    let successor = mesh.bystander(&[owner, target, scene.standby]);
    target.throttle(THIN)?;
    successor.throttle(THIN)?;
    mesh.offer(owner, NAME, Some(&target.name))?;
    scene.standby.say(&["drain", "--no-wait"])?;
    mesh.until("the next standby receives memory", LONG, |_| {
        successor.site().shell("test $(du -sm /var/lib/godwit/standby | cut -f1) -gt 3")
    })?;
    Workload::at(owner.site(), &scene.address)?.check(&scene.copied).map_err(|why| mesh.explained(why))
}

#[test]
fn a_container_is_taken_over_after_ten_moves_between_two_checkpoints() -> Result<()> {
    let mesh = two_networks()?;
    // It rewrites all its memory each second, so no checkpoint crosses the thin link between two moves.
    let scene = Scene::new(&mesh, &Load { dirty_mb_s: 8, ..private(8) }, RARELY)?;
    scene.standby.throttle(THIN)?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")].into_iter().cycle().take(10) {
        mesh.moves_and_settles(NAME, from, to)?;
    }

    let standby = mesh.standby(scene.owner, NAME)?;
    scene.owner.power_off()?;
    mesh.taken_over(standby, NAME)?;
    scene.continues_from(&scene.copied)
}

#[test]
fn a_move_to_the_standby_sends_only_what_that_lacks() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &Load { layer_mb: 64, ..private(64) }, RARELY)?;
    let written = scene.write()?;
    let received = || -> Result<u64> {
        let devices = scene.standby.site().shell("grep eth0: /proc/net/dev")?;
        Ok(devices.split_whitespace().nth(1).context("no count")?.parse()?)
    };
    let before = received()?;
    mesh.moves(NAME, &scene.owner.name, &scene.standby.name)?;
    let bytes = received()? - before;
    ensure!(bytes < 16 << 20, "{bytes} bytes have crossed the link");
    scene.continues_from(&written)
}

#[test]
fn the_source_of_a_move_to_the_standby_takes_over_with_its_own_files() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &Load { layer_mb: 64, ..private(64) }, RARELY)?;
    // The memory of the new owner's first checkpoint would take minutes.
    scene.owner.throttle(THIN)?;
    mesh.moves(NAME, &scene.owner.name, &scene.standby.name)?;
    let protection = mesh.until("the source has a copy", LONG, |_| {
        let protection = scene.owner.line(NAME)?["protection"].clone();
        ensure!(protection["copy"] == "files", "{protection}");
        Ok(protection)
    })?;
    ensure!(protection["copy_site_name"] == scene.owner.name && protection["in_step"] == true, "{protection}");
    scene.standby.power_off()?;
    mesh.taken_over(scene.owner, NAME).map(drop)
}

#[test]
fn the_source_of_a_stopped_container_keeps_it_stopped_as_its_standby() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &Load { layer_mb: 64, ..small() }, RARELY)?;
    scene.owner.say(&["stop", NAME])?;
    scene.owner.throttle(THIN)?;
    scene.owner.say(&["migrate", NAME, "--to", &scene.standby.name])?;
    ensure!(mesh.standby(scene.witness, NAME)?.name == scene.owner.name);
    scene.standby.power_off()?;
    scene.belongs_to(scene.owner)?;
    mesh.until("it is stopped there", LONG, |_| {
        let line = scene.owner.line(NAME)?;
        ensure!(line["state"] == "stopped", "{line}");
        Ok(())
    })
}

#[test]
fn a_drained_standby_keeps_its_copy_and_takes_over_until_the_next_has_one() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &private(32), RARELY)?;
    // The thin links also keep the container at the drained site after the takeover.
    let candidates = [scene.witness, scene.fourth()];
    candidates.iter().try_for_each(|node| node.throttle(THIN))?;
    let has_pack = |node: &Node| node.site().shell(&format!("find {} -name 'pack-*' -size +0 | grep .", node.data()));

    scene.standby.say(&["drain", "--no-wait"])?;
    mesh.until("the next standby receives a copy", LONG, |_| {
        has_pack(candidates[0]).or_else(|_| has_pack(candidates[1]))
    })?;
    let (drain, ps) = (scene.standby.site().shell("godwit drain --no-wait 2>&1")?, scene.owner.show(&["ps"])?);
    ensure!(drain.contains(&format!("only checkpoint of {NAME}")), "{drain}");
    ensure!(ps.contains(&format!("{} (", scene.standby.name)), "{ps}");
    scene.owner.power_off()?;
    ensure!(has_pack(scene.standby).is_ok(), "the only complete copy was deleted\n{}", mesh.explain());
    scene.belongs_to(scene.standby)?;
    let workload = Workload::at(scene.standby.site(), &scene.address)?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&scene.copied)
}

#[test]
fn a_container_is_protected_again_once_the_engine_of_its_standby_is_back() -> Result<()> {
    let mesh = docker_mesh()?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    // No other site can take the role.
    for node in mesh.others(scene.owner) {
        node.site().shell("kill -KILL $(cat /run/docker.pid)")?;
    }
    // A restart of the owner causes the last checkpoint of this hour.
    scene.owner.stop()?;
    scene.owner.start()?;
    mesh.until("the standby reports its engine", LONG, |_| {
        let protection = scene.owner.line(NAME)?["protection"].take();
        ensure!(protection["problem"].as_str().is_some_and(|it| it.contains("could not start it")), "{protection}");
        Ok(())
    })?;

    scene.standby.site().lab().power_on(scene.standby.site())?;
    ensure!(mesh.standby(scene.owner, NAME)?.name == scene.standby.name);
    Ok(())
}

#[test]
fn a_standby_without_room_for_the_files_is_reported_and_replaced() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--no-engine", "--tmpfs"], &runc_settings())?;
    let scene = Scene::new(&mesh, &small(), "1s")?;
    let used = "$(df -m --output=used /var/lib/godwit | tail -n 1)";
    scene.standby.site().shell(&format!("mount -o remount,size=$(({used} + 128))m /var/lib/godwit"))?;
    mesh.until("ps names the lack of room", LONG, |_| {
        let protection = scene.witness.line(NAME)?["protection"].take();
        let problem = protection["problem"].as_str().unwrap_or_default();
        ensure!(protection["protected"] == false && problem.contains("MiB are free"), "{protection}");
        Ok(())
    })?;
    ensure!(mesh.fresh_standby(scene.witness, NAME)?.name != scene.standby.name, "it is still the standby");
    Ok(())
}

#[test]
fn a_standby_that_was_down_keeps_the_files_of_a_site_that_was_given_up_and_removed() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--no-engine"], &vec![runc_settings(); 5])?;
    mesh.node(1).say(&["member", "promote", "--auto"])?;
    let sites: Vec<Value> = mesh.node(1).ask(&["sites"])?;
    let member = sites.iter().find(|site| site["role"] == "member").and_then(|site| site["name"].as_str());
    let owner = mesh.named(member.context("all five sites validate")?)?;
    // The first site has the operator key, so it must not become the standby.
    mesh.node(1).say(&["drain", "--no-wait"])?;
    mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let (_, workload) = mesh.deploy(owner, owner, &small().with("--on-site-loss", "resume"))?;
    workload.acknowledge(COPIED)?;
    let standby = mesh.fresh_standby(owner, NAME)?;

    standby.kill()?;
    owner.power_off()?;
    mesh.until("the lost site can be given up", LONG, |mesh| mesh.node(1).say(&["abandon", &owner.name]))?;
    mesh.node(1).say(&["member", "remove", &owner.name])?;
    standby.start()?;
    let search = format!("grep -r ' acknowledge {COPIED} ' {}/engine/evicted", standby.data());
    mesh.until("the standby has set the files aside", LONG, |_| standby.site().shell(&search)).map(drop)
}
