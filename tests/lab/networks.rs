//! Networks that have no routes to containers: sites behind a router, published ports at a former site, and NAT.

use std::process::{Child, Stdio};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::view::Seen;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload, inspect, workload};

#[test]
fn a_container_moves_to_a_site_on_another_network_and_its_clients_stay_connected() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--routed"], &Settings::usual())?;
    // Its clients go on coming through the site where it was first.
    let source = mesh.node(1);
    let (container, workload) = mesh.deploy(source, source, &Load::new("traveller", 16))?;
    let address = container.address_v6.context("no IPv6 address")?;
    // A site's own address is none of the mesh's, like any client's.
    let ping = format!("ip -6 addr replace 2001:db8::4/128 dev lo; ping -6 -c 1 -W 2 -I 2001:db8::4 {address}");
    workload.acknowledge(1)?;
    let probe = workload.probe()?;
    let before = workload.remember()?;
    for (from, to) in [("s1", "s2"), ("s2", "s3"), ("s3", "s1")] {
        mesh.moves("traveller", from, to)?;
        mesh.one_copy("traveller")?;
        workload.check(&before)?;
        mesh.until("it is reached over IPv6, too", LONG, |mesh| mesh.node(4).site().shell(&ping))?;
    }
    probe.finish()?.is_whole()
}

/// Counts the TCP and UDP packets that the switch passes from site to site, other than the mesh's connections and multicast DNS.
const COUNT_CLEAR: &str = "table bridge clear { chain between { type filter hook forward priority 0; \
    meta l4proto { tcp, udp } th sport != { 4101, 5353 } th dport != { 4101, 5353 } counter; }; }";

#[test]
fn a_published_port_is_served_by_the_site_that_its_container_has_left() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (source, gateway) = (mesh.node(1), mesh.node(4));
    let lab = source.site().lab();
    run(lab.backbone("nft").arg(COUNT_CLEAR))?;
    let load = Load::new("shop", 16).with("--publish", "8080:8080").with("--publish", "8081:8081");
    let (_, workload) = mesh.deploy(source, gateway, &load)?;
    let published = Workload::published_at(source.site())?;
    // One connection that is kept throughout, and new ones after each move.
    let probe = published.probe()?;
    // And one whose question is answered two moves later.
    let asking = published.clone();
    let asked = thread::spawn(move || asking.next());
    let before = published.remember()?;
    for (from, to) in [("s1", "s2"), ("s2", "s3")] {
        mesh.moves("shop", from, to)?;
        mesh.one_copy("shop")?;
        published.check(&before)?;
        workload.check(&before)?;
    }
    // The entry site, the site between and the owner restart. Then the owner's daemon is killed.
    for (number, is_killed) in [(1, false), (2, false), (3, false), (3, true)] {
        let (node, probe) = (mesh.node(number), published.probe()?);
        published.check(&before)?;
        if is_killed { node.kill() } else { node.stop() }?;
        node.start()?;
        mesh.until("the site is back", LONG, |_| node.sites().and_then(|_| published.count()))?;
        let seen = probe.finish()?;
        println!(
            "{} restarted, killed: {is_killed}: a stall of {:.0} ms",
            node.name,
            seen.max_stall_ms.max(seen.silent_ms)
        );
        seen.is_whole()?;
    }
    // The server sends first, and its previous site cannot show the way.
    mesh.node(2).stop()?;
    workload.acknowledge(7)?;
    let answer = asked.join().map_err(|_| anyhow!("the client panicked"))?.map_err(|why| mesh.explained(why))?;
    ensure!(answer == 7, "{answer}");
    mesh.node(2).start()?;
    mesh.until("s2 is back", LONG, |mesh| mesh.node(2).container("shop"))?;
    published.check(&before)?;
    probe.finish()?.is_whole()?;
    let clear = run(lab.backbone("nft").arg("list table bridge clear"))?;
    ensure!(clear.contains("packets 0 "), "packets have crossed between sites outside the mesh's connections: {clear}");

    // Another container does not get the port at its home, but at a site that the first has only passed.
    let (load, passed) = (Load::new("rival", 16).with("--publish", "8080:8080"), mesh.node(2));
    let refusal = mesh.deploy(source, gateway, &load).err().context("the home's port was taken over")?;
    ensure!(format!("{refusal:#}").contains("shop has the port 8080/tcp at s1"), "{refusal:#}");
    let (_, rival) = mesh.deploy(passed, gateway, &load)?;
    let answer = Workload::published_at(passed.site())?.count()?;
    ensure!(answer.instance == rival.count()?.instance, "the port leads to the one that has left");
    ensure!(Workload::published_at(mesh.node(3).site())?.count()?.instance == before.count.instance);
    for (node, name) in [(passed, "rival"), (mesh.node(3), "shop")] {
        node.say(&["rm", "--force", name])?;
    }
    mesh.until("nothing is left of either", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}

#[test]
fn a_connection_that_a_container_has_opened_itself_lives_on_when_it_moves() -> Result<()> {
    let mesh = Mesh::in_lab(3, &[], &Settings::usual())?;
    let lab = mesh.node(1).site().lab();
    // The same program, the other way round: somebody outside serves, and a container keeps a connection to it.
    let (_, program) = workload::build()?;
    let file = lab.logs().join("outside.journal");
    let mut outside = lab.backbone(program);
    outside.args(["--port", "8080", "--file"]).arg(&file).stdin(Stdio::null()).stdout(Stdio::null());
    let _outside = Outside(outside.spawn().context("start a server outside")?);
    let served = ["http", "10.99.0.254:8080", "/"];
    mesh.until("the server outside answers", LONG, |_| run(lab.backbone(workload::build()?.1).args(served)))?;

    workload::load_image(mesh.node(1).site())?;
    let client = ["probe", "10.99.0.254:8081", "--seconds", "0", "--json"];
    let deploy = ["deploy", workload::IMAGE, "--name", "caller", "--cpus", "0.2", "--memory", "32m", "--"];
    mesh.node(1).say(&[&deploy[..], &client].concat())?;
    mesh.until("the container is in the ledger", LONG, |mesh| mesh.node(1).container("caller"))?;
    for (from, to) in [("s1", "s2"), ("s2", "s3")] {
        mesh.moves("caller", from, to)?;
        mesh.one_copy("caller")?;
    }
    let last = mesh.node(3);
    last.say(&["stop", "caller"])?;
    let said = last.site().shell("docker logs $(docker ps -aq) 2>/dev/null")?;
    let seen: Seen = serde_json::from_str(&said).with_context(|| format!("the container said {said}"))?;
    seen.is_whole()
}

/// A process on the network between the sites, for as long as this is there.
struct Outside(Child);

impl Drop for Outside {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
