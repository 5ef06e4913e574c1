//! Sites at which Debian's firewalld or ufw runs.

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, Site, Workload};

use crate::stock::doctor;

const STOP_FIREWALLD: &str = "kill $(pgrep -x firewalld); while pgrep -x firewalld; do sleep 0.1; done";

/// Runs a command in the network of the site's only workload.
const INSIDE: &str = "nsenter --net --target $(pgrep -x workload)";

fn start(site: &Site, firewall: &str) -> Result<()> {
    run(site.lab().command().args(["firewall", &site.name, firewall])).map(drop)
}

/// A mesh whose s1 has firewalld and whose s2 has ufw, each with port 4101 open.
fn behind_firewalls(options: &[&str], settings: &Settings) -> Result<Mesh> {
    let lab = Lab::up(2, options)?;
    start(&lab.site(1), "firewalld")?;
    start(&lab.site(2), "ufw")?;
    lab.site(1).shell("for p in '' --permanent; do firewall-cmd $p --add-port=4101/udp --add-port=4101/tcp; done")?;
    lab.site(2).shell("ufw allow 4101")?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &[], settings)?;
    Ok(mesh)
}

/// Waits until the workload at `node` resolves its name, reaches the outside, and is reached through each site.
fn is_connected(mesh: &Mesh, node: &Node, container: &Container) -> Result<()> {
    let (address, six) = (&container.address, container.address_v6.as_ref().context("no IPv6 address")?);
    let outwards = format!(
        "cat /proc/$(pgrep -x workload)/root/etc/resolv.conf >/tmp/resolv.conf
        {INSIDE} unshare --mount sh -c 'mount --bind /tmp/resolv.conf /etc/resolv.conf; getent hosts guest'
        {INSIDE} ping -c 1 -W 2 10.99.0.254"
    );
    mesh.until("the container's packets pass", LONG, |mesh| {
        node.site().shell(&outwards)?;
        for site in mesh.nodes.iter().rev().map(Node::site) {
            let own = format!("2001:db8::{}", &site.name[1..]);
            site.shell(&format!("ip -6 addr replace {own}/128 dev lo; ping -c 1 -W 2 -I {own} {six}"))?;
            Workload::at(site, address)?.count().with_context(|| format!("through {}", site.name))?;
        }
        Workload::published_at(mesh.node(1).site())?.count().context("at its published port").map(drop)
    })
}

fn deploy(mesh: &Mesh) -> Result<(Container, Workload)> {
    let load = Load::new("guest", 8).with("--publish", "8080:8080").with("--publish", "8081:8081");
    let (container, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &load)?;
    is_connected(mesh, mesh.node(1), &container).map(|()| (container, workload))
}

fn has_verdict(node: &Node, check: &str, verdict: &str) -> Result<()> {
    let found = doctor(node, check)?;
    ensure!(found["verdict"] == verdict, "{found}");
    Ok(())
}

#[test]
fn a_container_moves_between_sites_with_firewalld_and_ufw() -> Result<()> {
    let mesh = behind_firewalls(&[], &Settings::default())?;
    let (container, workload) = deploy(&mesh)?;
    let probe = workload.probe()?;
    mesh.moves("guest", "s1", "s2")?;
    is_connected(&mesh, mesh.node(2), &container)?;
    probe.finish()?.is_whole()?;

    for (node, check) in mesh.nodes.iter().zip(["ports in firewalld", "ports in ufw"]) {
        let (site, found) = (node.site(), doctor(node, check)?);
        let connect = format!(": </dev/tcp/{}/4180", site.address());
        let reach = |seconds| run(site.lab().backbone("timeout").args([seconds, "bash", "-c", &connect]));
        ensure!(found["found"] == "4180/tcp closed; 4101/tcp, 4101/udp open" && reach("1").is_err(), "{found}");
        site.shell(found["remedy"].as_str().context("no remedy")?)?;
        reach("60")?;
    }
    Ok(())
}

#[test]
fn connections_outlast_reloads_and_restarts_with_docker() -> Result<()> {
    let mesh = behind_firewalls(&[], &Settings::usual())?;
    outlast_restarts(&mesh)?;
    tear_down(&mesh)
}

#[test]
fn connections_outlast_reloads_restarts_and_flushes_with_runc_through_the_tunnel() -> Result<()> {
    let mesh = behind_firewalls(&["--no-engine", "--routed"], &Settings::usual().with("engine", "runc"))?;
    let container = outlast_restarts(&mesh)?;
    let (firewalld, ufw) = (mesh.node(1).site(), mesh.node(2).site());
    ufw.shell("sed -i /^MANAGE_BUILTINS/s/no/yes/ /etc/default/ufw; ufw disable; ufw --force enable")?;
    firewalld.shell(&format!("{STOP_FIREWALLD}; sed -i /^FirewallBackend/s/nft/ipt/ /etc/firewalld/firewalld.conf"))?;
    start(firewalld, "firewalld")?;
    is_connected(&mesh, mesh.node(1), &container)?;
    tear_down(&mesh)
}

/// Reloads and restarts each firewall while the workload is behind it, and then moves the workload on.
fn outlast_restarts(mesh: &Mesh) -> Result<Container> {
    let (container, workload) = deploy(mesh)?;
    let probes = [workload.probe()?, Workload::published_at(mesh.node(1).site())?.probe()?];
    for (node, firewall, [reload, stop], next) in [
        (mesh.node(1), "firewalld", ["firewall-cmd --reload", STOP_FIREWALLD], "s2"),
        (mesh.node(2), "ufw", ["ufw reload", "ufw disable"], "s1"),
    ] {
        node.site().shell(reload)?;
        is_connected(mesh, node, &container)?;
        node.site().shell(stop)?;
        start(node.site(), firewall)?;
        is_connected(mesh, node, &container)?;
        // A client on its host waits for an answer that comes after the move.
        let client = node.site();
        let curl = format!("curl -s --interface {} {}:8080/next", client.address(), container.address);
        client.shell(&format!("setsid -f {curl} </dev/null >/tmp/next 2>&1"))?;
        mesh.until("the client is connected", LONG, |_| client.shell("ss -tnp state established | grep curl"))?;
        mesh.moves_and_settles("guest", &node.name, next)?;
        workload.acknowledge(7)?;
        mesh.until("the client has its answer", LONG, |_| client.shell("grep 7 /tmp/next"))?;
    }
    probes.into_iter().try_for_each(|probe| probe.finish()?.is_whole())?;
    Ok(container)
}

/// Checks that `teardown` leaves the owner's rules and none of the site's.
fn tear_down(mesh: &Mesh) -> Result<()> {
    let container = mesh.node(1).container("guest")?;
    let four: String = container.address.split_inclusive('.').take(2).collect();
    let six = container.address_v6.context("no IPv6 address")?;
    for node in &mesh.nodes {
        node.stop()?;
        node.site().shell("godwit teardown; timeout 30 sh -c 'while pgrep -x godwit-relay; do sleep 0.1; done'")?;
        let all = node.site().shell("nft list ruleset; find /etc -path '*/firewalld/*'")?;
        let is_ours = |line: &&str| [four.as_str(), &six[..5], "godwit-"].iter().any(|sign| line.contains(sign));
        // firewalld keeps a zone's empty chains until its next reload.
        let all_rules = all.replace("_godwit-mesh", "");
        let left: Vec<_> = all_rules.lines().filter(is_ours).collect();
        ensure!(left.is_empty() && all.contains("4101"), "at {}: {left:#?}", node.name);
    }
    Ok(())
}

#[test]
fn firewallds_runtime_rules_are_not_lost_and_doctor_names_what_stops_packets() -> Result<()> {
    let lab = Lab::up(1, &["--no-engine"])?;
    let site = lab.site(1);
    start(&site, "firewalld")?;
    site.shell("firewall-cmd --add-port=2222/tcp; firewall-cmd --zone=trusted --add-interface=wg0")?;
    let mesh = Mesh::up(Node::in_lab(&site), &Settings::usual().with("engine", "runc"))?;
    let node = mesh.node(1);
    mesh.until("the site leaves the reload to its operator", LONG, |_| {
        ensure!(node.logged("does not reload")? > 0);
        node.complains("firewalld")
    })?;
    has_verdict(node, "firewall: firewalld", "fail")?;

    site.shell("firewall-cmd --query-port=2222/tcp; firewall-cmd --permanent --add-port=2222/tcp")?;
    site.shell("firewall-cmd --direct --add-chain ipv4 filter own; iptables -A INPUT -s 192.0.2.1 -j DROP")?;
    node.stop()?;
    node.start()?;
    mesh.until("the site spares the rules in iptables", LONG, |_| {
        ensure!(node.logged("would flush")? > 0);
        Ok(())
    })?;
    site.shell("firewall-cmd --direct --remove-chain ipv4 filter own")?;
    node.stop()?;
    node.start()?;
    let (_, workload) = deploy(&mesh)?;
    has_verdict(node, "firewall: firewalld", "pass")?;
    mesh.until("the interface has its zone", LONG, |_| {
        site.shell("firewall-cmd --zone=trusted --query-interface=wg0")
    })?;
    site.shell("iptables -C INPUT -s 192.0.2.1 -j DROP")?;
    let from_inside = site.shell(&format!("{INSIDE} bash -c ': </dev/tcp/10.99.0.1/4180'"));
    ensure!(from_inside.is_err(), "a container reaches a closed port of the host");

    node.stop()?;
    site.shell("firewall-cmd --runtime-to-permanent; firewall-cmd --reload")?;
    workload.count()?;

    site.shell(
        "nft 'add table inet own; add chain inet own routed { type filter hook forward priority 0; policy drop; }'",
    )?;
    has_verdict(node, "firewall: nftables", "warn")?;
    site.shell(
        "for end in saddr daddr; do nft add rule inet own routed ip $end 10.77.0.0/16 accept comment godwit; done",
    )?;
    ensure!(doctor(node, "firewall: nftables").is_err(), "it still warns");
    workload.count().map(drop)
}
