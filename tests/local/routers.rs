//! Sites behind NAT take part in the mesh like any other. Needs root, because the test's network is made of namespaces.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::network::{Network, Ports};
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts, setup};

/// Two sites that everybody reaches, n1 and n2, and two that nobody reaches, n3 and n4, each behind a router of its own.
fn mesh(dir: &Path, ports: Ports, settings: &Settings) -> Result<Mesh> {
    let mut network = Network::new()?;
    let mut nodes = Vec::new();
    for number in 1..=4 {
        let host = if number <= 2 { network.host()? } else { network.host_behind_a_router(ports)? };
        nodes.push(Node::here(&format!("n{number}"), &dir.join(number.to_string()))?.on(host));
    }
    // Not before all four are connected with each other.
    Mesh::found(nodes, settings)
}

/// Who relays the connection from one node to another; `None` if it is direct.
fn relay(from: &Node, to: &Node) -> Result<Option<String>> {
    let sites = from.sites()?;
    let line = sites.into_iter().find(|line| line.name == to.name).with_context(|| format!("no {}", to.name))?;
    ensure!(line.connected, "{} does not see {}", from.name, to.name);
    Ok(line.relay)
}

#[test]
fn sites_behind_routers_that_keep_ports_come_to_a_direct_connection() -> Result<()> {
    let dir = artifacts::scratch("routers-kept")?;
    // Both must know each other's port of one transport, and know only those over which they are connected to their relays.
    let settings = Settings::usual().with("listen", "/ip4/0.0.0.0/udp/4101/quic-v1");
    let mesh = mesh(&dir, Ports::Kept, &settings)?;
    let (a, b) = (mesh.node(3), mesh.node(4));
    mesh.until("the two are connected directly", LONG, |_| {
        ensure!(relay(a, b)?.is_none() && relay(b, a)?.is_none(), "it is relayed");
        Ok(())
    })?;
    Change::admit(&dir, "guest")?.commit(&mesh, &mesh.nodes)?;
    mesh.until("all agree", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
}

#[test]
fn sites_behind_routers_that_hide_ports_are_relayed_and_go_on_when_their_relay_dies() -> Result<()> {
    let dir = artifacts::scratch("routers-shuffled")?;
    let mesh = mesh(&dir, Ports::Shuffled, &Settings::usual())?;
    let (a, b) = (mesh.node(3), mesh.node(4));
    Change::admit(&dir, "before")?.commit(&mesh, &mesh.nodes)?;
    let first = relay(a, b)?.context("it is direct")?;
    ensure!(["n1", "n2"].contains(&first.as_str()), "{first} relays");

    let victim = mesh.named(&first)?;
    victim.kill()?;
    let survivors = mesh.others(victim);
    mesh.until("the survivors agree", LONG, |mesh| mesh.agree(&survivors))?;
    Change::admit(&dir, "after")?.commit(&mesh, &survivors)?;
    // A dead relay says nothing: its connections end when they have been silent for too long.
    mesh.until("another relays", LONG, |_| {
        let second = relay(a, b)?.context("it is direct")?;
        ensure!(second != first && ["n1", "n2"].contains(&second.as_str()), "{second} relays after {first}");
        Ok(())
    })
}

/// The first home has a private IPv4 address that leads nowhere, as behind DS-Lite, and the second has no IPv4.
#[test]
fn two_homes_that_share_only_ipv6_form_a_mesh_without_any_address_given() -> Result<()> {
    let (dir, mut network) = (artifacts::scratch("routers-ipv6")?, Network::new()?);
    let mut home = |number: u8, ipv4: &str, command: &[&str]| -> Result<Node> {
        let node = Node::here(&format!("n{number}"), &dir.join(number.to_string()))?.on(network.host()?);
        let ipv6 = format!("ip addr add 2001:db8:{number}::2/64 dev eth0 nodad; ip -6 route add default dev eth0");
        artifacts::run(node.command("sh").args(["-euc", &format!("ip -4 addr flush dev eth0; {ipv6}; {ipv4}")]))?;
        let mut godwit = node.command(artifacts::godwit()?);
        godwit.args(["--config", &node.config()]).args(command).args(["--no-start", "--no-fix", "--name", &node.name]);
        artifacts::run(godwit.args(setup::apart(&node, &Settings::usual()).flags()))?;
        Ok(node)
    };
    let private = "ip addr add 192.168.1.10/24 dev eth0; ip route add default via 192.168.1.1";
    let mut mesh = Mesh { nodes: Vec::new() };
    mesh.add(home(1, private, &["up"])?)?;
    let token = setup::invite(mesh.node(1), &[])?;
    mesh.add(home(2, "true", &["join", &token])?)?;
    ensure!(relay(mesh.node(1), mesh.node(2))?.is_none(), "it is relayed");
    Ok(())
}
