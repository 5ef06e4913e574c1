//! Drains with a deadline, and the drain of a shutdown.

use std::thread;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::sleep::Kept;
use godwit_tests::vehicle::open_in;
use godwit_tests::view::Count;
use godwit_tests::wait::LONG;
use godwit_tests::workload::load_image;
use godwit_tests::{Mesh, Node, inspect};
use serde_json::Value;

/// Three sites from `up` and `join`, whose daemons take SIGTERM for a shutdown. The lab has no systemd, so a script says so.
fn three_sites() -> Result<Mesh> {
    let mesh = crate::rebooting::mesh_of(3, &Settings::usual())?;
    mesh.has_validators(3)?;
    for node in &mesh.nodes {
        load_image(node.site())?;
        node.site().shell("printf '#!/bin/sh\necho stopping\n' | install /dev/stdin /usr/bin/systemctl")?;
    }
    Ok(mesh)
}

fn shut_down(node: &Node) -> Result<()> {
    node.stop()?;
    ensure!(node.logged("the drain has ended at its deadline")? == 0, "{}", node.tail());
    node.site().lab().power_off(node.site())
}

/// A connection from outside the sites to a published port.
fn client_of(node: &Node) -> Result<Kept> {
    let (backbone, address) =
        (format!("/run/netns/godwit-{}", node.site().lab().name()), node.site().address().parse()?);
    open_in(backbone.as_ref(), || Kept::connect(address))
}

/// Runs `godwit drain`, and compares a list of its report, written as `NAME=FIELD`.
fn reports(node: &Node, arguments: &[&str], (list, field): (&str, &str), expected: &str) -> Result<()> {
    let report: Value = node.ask(&[&["drain"], arguments].concat())?;
    let entries = report[list].as_array().with_context(|| format!("no {list}: {report}"))?;
    let found: Vec<_> = entries.iter().map(|one| format!("{}={}", one["name"], one[field]).replace('"', "")).collect();
    ensure!(found.join(" ") == expected, "{report}");
    Ok(())
}

const OUTCOMES: (&str, &str) = ("outcomes", "outcome");
const CONNECTIONS: (&str, &str) = ("connections", "count");

#[test]
fn a_deadline_on_a_slow_link_moves_the_small_containers_and_a_power_cut_harms_none_of_them() -> Result<()> {
    let mesh = three_sites()?;
    mesh.node(1).site().lab().adjust(3, &["--rate", "40mbit"])?;
    let (leaving, other) = (mesh.node(1), mesh.node(2));
    let deploy = |load: Load| mesh.deploy(leaving, other, &load).map(|(_, workload)| workload);
    let large = deploy(Load::new("large", 160).with("--restart", "always"))?;
    let cache = deploy(Load::new("cache", 128).with("--on-drain", "restart"))?;
    let small = [deploy(Load::new("one", 2))?, deploy(Load::new("two", 4).with("--mode", "post-copy"))?];
    let before = [small[0].remember()?, small[1].remember()?];

    let refusal = other.say(&["drain", "s1", "--deadline", "20s"]).err().context("a stop counts as a success")?;
    ensure!(format!("{refusal:#}").contains("have left: large was stopped;"), "{refusal:#}");
    reports(other, &["s1", "--status"], OUTCOMES, "cache=restarted large=stopped one=moved two=moved")
        .map_err(|why| mesh.explained(why))?;
    println!("{}", leaving.show(&["drain", "--status"])?);
    ensure!(inspect::containers(leaving.site(), "running")?.is_empty());
    leaving.power_off()?;
    small.iter().zip(&before).try_for_each(|(workload, before)| workload.check(before))?;
    mesh.until("the restarted container answers", LONG, |_| cache.count())?;

    leaving.power_on()?;
    mesh.until("the stopped container runs after the boot", LONG, |_| large.count())?;
    let report: Value = leaving.ask(&["drain", "--status"])?;
    ensure!(report["on"] == true && report["deadline_in_ms"].is_null(), "{report}");
    Ok(())
}

#[test]
fn a_container_that_cannot_move_sleeps_or_stops_until_the_drain_ends() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual()])?;
    let node = mesh.node(1);
    let (_, workload) =
        mesh.deploy(node, node, &Load { deaf: true, ..Load::new("lone", 4).with("--stop-timeout", "1800") })?;
    let before = workload.remember()?;
    for (flags, expected) in [(&["--comes-back"][..], "lone=asleep"), (&[], "lone=stopped")] {
        node.say(&[&["drain", "--deadline", "1s", "--no-wait"], flags].concat())?;
        mesh.until("it has its fallback", LONG, |_| reports(node, &["--status"], OUTCOMES, expected))?;
        node.stop().and_then(|()| node.start())?;
        mesh.until("a start is refused", LONG, |_| {
            let refusal = format!("{:#}", node.say(&["start", "lone"]).err().context("it has started")?);
            ensure!(refusal.contains("drain --off"), "{refusal}");
            Ok(())
        })?;
        ensure!(inspect::containers(node.site(), "running")?.is_empty());
        node.say(&["drain", "--off"])?;
        mesh.until("it runs without a packet", LONG, |mesh| inspect::quiet(&mesh.nodes, "s1"))?;
        if !flags.is_empty() {
            workload.check(&before)?;
        }
    }
    Ok(())
}

#[test]
fn a_protected_container_without_a_standby_gets_the_fallback() -> Result<()> {
    let mesh = three_sites()?;
    let node = mesh.node(1);
    mesh.others(node).iter().try_for_each(|other| other.say(&["drain", "--no-wait"]).map(drop))?;
    mesh.deploy(node, node, &Load::new("db", 2).with("--on-site-loss", "resume"))?;
    node.say(&["drain", "--deadline", "1s", "--no-wait"])?;
    mesh.until("it is stopped", LONG, |_| reports(node, &["--status"], OUTCOMES, "db=stopped"))
}

#[test]
fn a_shutdown_moves_containers_away_and_all_run_again_after_all_sites_have_shut_down_at_once() -> Result<()> {
    let mesh = three_sites()?;
    let (first, other) = (mesh.node(1), mesh.node(2));
    let mut load = Load::new("pinned", 2);
    load.options.push("--pin".to_owned());
    let (_, pinned) = mesh.deploy(first, other, &load)?;
    // The shutdown follows at once, so that the site has most likely not measured this container yet.
    let (_, mobile) = mesh.deploy(first, other, &Load::new("mobile", 8).with("-p", "8080:8080"))?;
    let (before, mut client) = (mobile.remember()?, client_of(first)?);
    client.ask::<Count>("GET /")?;
    let asleep = pinned.remember()?;

    shut_down(first)?;
    mobile.check(&before).map_err(|why| mesh.explained(why))?;
    first.power_on()?;
    mesh.until("the pinned container runs after the boot", LONG, |_| pinned.count())?;
    pinned.check(&asleep).map_err(|why| mesh.explained(why))?;
    println!("{}", first.show(&["drain", "--status"])?);
    reports(first, &["--status"], OUTCOMES, "mobile=moved pinned=asleep")?;
    reports(first, &["--status"], CONNECTIONS, "mobile=1")?;
    // Only a site whose drain has ended takes a container.
    mesh.until("the container has returned", LONG, |_| {
        let container = other.container("mobile")?;
        ensure!(container.owner_name == "s1" && container.offer.is_none(), "{container:?}");
        Ok(())
    })?;

    let (_, third) = mesh.deploy(other, other, &Load::new("third", 2))?;
    // It writes its files until its stop signal, long after its last checkpoint.
    let (_, protected) = mesh.deploy(other, other, &Load::new("protected", 2).with("--on-site-loss", "resume"))?;
    mesh.standby(other, "protected")?;
    let workloads = [mobile, pinned, third, protected];
    let memories = workloads.iter().map(|workload| workload.remember()).collect::<Result<Vec<_>>>()?;
    for step in [shut_down, Node::power_on] {
        thread::scope(|scope| {
            let all: Vec<_> = mesh.nodes.iter().map(|node| scope.spawn(move || step(node))).collect();
            all.into_iter().try_for_each(|one| one.join().expect("no panic"))
        })?;
    }
    for (workload, memory) in workloads.iter().zip(&memories) {
        mesh.until("each container runs after the boot", LONG, |_| workload.count())?;
        workload.check(memory).map_err(|why| mesh.explained(why))?;
    }
    mesh.until("each runs once", LONG, |mesh| {
        let running = mesh.nodes.iter().map(|node| inspect::containers(node.site(), "running"));
        let running = running.collect::<Result<Vec<_>>>()?.concat();
        ensure!(running.len() == 4, "{running:?}");
        Ok(())
    })
}

#[test]
fn a_drain_counts_the_idle_clients_of_a_published_port_and_waits_for_them() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let (first, other) = (mesh.node(1), mesh.node(2));
    mesh.deploy(first, other, &Load::new("web", 2).with("-p", "8080:8080"))?;
    let connect = || client_of(first);
    let mut clients = [connect()?, connect()?];
    connect()?.ask::<Count>("GET /")?;
    reports(first, &["--wait"], CONNECTIONS, "web=2")?;
    mesh.one_copy("web")?;
    ensure!(first.ask::<Value>(&["drain", "--status"])?["finished"] == true, "an empty site has not finished");
    first.complains("end when it goes off: web (2)")?;
    clients[0].ask::<Count>("GET /")?;
    reports(other, &["s1", "--status"], CONNECTIONS, "web=2")?;
    let refusal = first.say(&["drain", "--wait-connections", "--timeout", "1s"]).err().context("it has not waited")?;
    ensure!(format!("{refusal:#}").contains("connections still depend"), "{refusal:#}");
    drop(clients);
    reports(first, &["--wait-connections", "--timeout", "1m"], CONNECTIONS, "")
}
