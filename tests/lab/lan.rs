//! LAN addresses. Beside the backbone, `s1` and `s2` are on one Ethernet segment, and `s3` is on another with the same subnet.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::IMAGE;
use godwit_tests::{Mesh, Node, Workload};

const ADDRESS: &str = "192.168.1.50";

/// The address of the clients, which are on the segment of `s1` and `s2`.
const CLIENT: &str = "192.168.1.59";

fn on_backbone(lab: &Lab, script: &str) -> Result<String> {
    run(lab.backbone("sh").args(["-euc", script]))
}

/// `s2` has the engine runc, and the other sites have Docker.
fn two_lans() -> Result<Mesh> {
    let lab = Lab::up(3, &[])?;
    on_backbone(&lab, "ip link add shop up type bridge; ip link add depot up arp off type bridge")?;
    on_backbone(&lab, &format!("ip address add {CLIENT}/24 dev shop"))?;
    for (number, lan) in [(1, "shop"), (2, "shop"), (3, "depot")] {
        let site = lab.site(number);
        on_backbone(
            &lab,
            &format!("ip link add lan{number} up master {lan} type veth peer lan netns {}", site.init()?),
        )?;
        site.shell(&format!("ip address add 192.168.1.{number}/24 dev lan; ip link set lan up"))?;
    }
    let settings = Settings::default().with("lan_addresses", format!("{ADDRESS}-{CLIENT}"));
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    mesh.join(Node::in_lab(&lab.site(2)), &[], &settings.clone().with("engine", "runc"))?;
    mesh.join(Node::in_lab(&lab.site(3)), &[], &settings)?;
    mesh.has_validators(3)?;
    Ok(mesh)
}

fn refuses(node: &Node, command: &str, reason: &str) -> Result<()> {
    match node.say(&command.split(' ').collect::<Vec<_>>()) {
        Err(error) if format!("{error:#}").contains(reason) => Ok(()),
        other => bail!("`{command}` was not refused with `{reason}`: {other:?}"),
    }
}

/// Whether a client that has forgotten the address gets an answer to its ARP request.
fn is_answered(lab: &Lab, workload: &Workload) -> Result<bool> {
    on_backbone(lab, "ip neighbour flush dev shop")?;
    drop(workload.answers_within(Duration::from_secs(2)));
    Ok(on_backbone(lab, &format!("ip neighbour show {ADDRESS}"))?.contains("lladdr"))
}

#[test]
fn an_address_stays_on_its_lan_and_follows_a_move_and_a_takeover() -> Result<()> {
    let mesh = two_lans()?;
    let (s1, s2, s3, lab) = (mesh.node(1), mesh.node(2), mesh.node(3), mesh.node(1).site().lab());
    let (_, by_mesh_address) = mesh.deploy(s1, s1, &Load::new("till", 4).with("--lan-address", ADDRESS))?;
    mesh.deploy(s3, s3, &Load::new("scale", 4).with("--lan-address", ADDRESS))?;
    let (till, state) = (Workload::on_lan(lab, ADDRESS)?, by_mesh_address.remember()?);
    for (options, reason) in [
        ("192.168.1.50 --site s2", "another container has the address"),
        (CLIENT, "the machine"),
        ("192.168.1.60", "`lan_addresses`"),
        ("192.168.1.51 --tenant guests", "`guest_lan_addresses`"),
        ("192.168.1.51 --replicas 2", "has a LAN address"),
    ] {
        refuses(s1, &format!("deploy {IMAGE} --name refused --lan-address {options}"), reason)?;
    }
    refuses(s1, "migrate till --to s3", "s3 is not on the LAN")?;
    refuses(s3, "migrate scale", "no other site is on the LAN")?;

    // After a move, a connection does not need the former site.
    let connection = till.probe()?;
    mesh.moves("till", "s1", "s2")?;
    on_backbone(lab, "ip link set lan1 nomaster")?;
    till.check(&state)?;
    connection.finish()?.is_whole()?;
    on_backbone(lab, "ip link set lan1 master shop")?;

    // The owner stays on the LAN without its daemon, so only its kernel can end its answers.
    s2.say(&["update", "till", "--on-site-loss", "resume"])?;
    ensure!(mesh.standby(s2, "till")?.name == s1.name, "the standby is on another LAN");
    ensure!(is_answered(lab, &till)?, "the owner does not answer while it has a lease");
    lab.cut_off(s2.site())?;
    s2.kill()?;
    mesh.taken_over(s1, "till")?;
    mesh.until("the container answers at its standby", LONG, |_| till.count())?;
    till.check(&state)?;
    on_backbone(lab, "ip link set lan1 nomaster")?;
    ensure!(s2.site().shell("ip neighbour show proxy")?.contains(ADDRESS), "the former owner has cleaned up");
    ensure!(!is_answered(lab, &till)?, "the former owner still answers");
    Ok(())
}
