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

/// Connects a site to a segment until its next boot.
fn plug(lab: &Lab, number: usize, lan: &str) -> Result<()> {
    let site = lab.site(number);
    on_backbone(lab, &format!("ip link add lan{number} up master {lan} type veth peer lan netns {}", site.init()?))?;
    site.shell(&format!("ip address add 192.168.1.{number}/24 dev lan; ip link set lan up"))?;
    Ok(())
}

/// `s2` has the engine runc, and the other sites have Docker.
fn two_lans() -> Result<Mesh> {
    let lab = Lab::up(3, &[])?;
    on_backbone(&lab, "ip link add shop up type bridge; ip link add depot up arp off type bridge")?;
    on_backbone(&lab, &format!("ip address add {CLIENT}/24 dev shop"))?;
    for (number, lan) in [(1, "shop"), (2, "shop"), (3, "depot")] {
        plug(&lab, number, lan)?;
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
    s1.say(&["tenant", "add", "guests"])?;
    for (options, reason) in [
        ("192.168.1.50 --site s2", "till has the address"),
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
    // No daemon pauses the fenced copy, which the lab's watch would report. The host's ARP answers do not depend on the process.
    s2.site().shell("kill -STOP $(pgrep -x workload)")?;
    mesh.taken_over(s1, "till")?;
    mesh.until("the container answers at its standby", LONG, |_| till.count())?;
    till.check(&state)?;
    on_backbone(lab, "ip link set lan1 nomaster")?;
    ensure!(s2.site().shell("ip neighbour show proxy")?.contains(ADDRESS), "the former owner has cleaned up");
    ensure!(!is_answered(lab, &till)?, "the former owner still answers");
    Ok(())
}

#[test]
fn a_rebooted_site_answers_for_a_protected_sleeper_only_with_a_lease() -> Result<()> {
    let mesh = two_lans()?;
    let (s1, s2, lab) = (mesh.node(1), mesh.node(2), mesh.node(1).site().lab());
    mesh.deploy(s2, s2, &Load::new("till", 4).with("--lan-address", ADDRESS).with("--on-site-loss", "resume"))?;
    let till = Workload::on_lan(lab, ADDRESS)?;
    let state = till.remember()?;
    mesh.standby(s2, "till")?;
    s2.say(&["sleep", "till"])?;
    mesh.until("a packet wakes the container", LONG, |_| till.check(&state))?;
    s2.say(&["sleep", "till"])?;

    s1.kill()?;
    mesh.node(3).kill()?;
    on_backbone(lab, "ip link delete lan2")?;
    s2.power_off()?;
    s2.power_on()?;
    plug(lab, 2, "shop")?;
    mesh.until("the site has set the address up", LONG, |_| s2.site().shell("ip neighbour show proxy | grep 192.168"))?;
    ensure!(!is_answered(lab, &till)?, "the site answers without a lease");
    s1.start()?;
    mesh.until("the container wakes with a lease", LONG, |_| till.check(&state))
}

#[test]
fn a_restore_and_a_macvlan_file_give_addresses_that_teardown_removes() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default().with("lan_addresses", "10.99.0.128/26")])?;
    let (s1, lab) = (mesh.node(1), mesh.node(1).site().lab());
    mesh.deploy(s1, s1, &Load::new("till", 4).with("--lan-address", "10.99.0.150"))?;
    crate::stores::use_hosts_restic(s1)?;
    s1.site().shell(
        "mkdir /mnt/backups; echo a-password-for-this-test >/tmp/password
        godwit backup store add vault /mnt/backups --same-disk --password-file /tmp/password
        godwit backup create till --store vault; godwit backup restore till --replace",
    )?;
    mesh.until("the restored container answers", LONG, |_| Workload::on_lan(lab, "10.99.0.150")?.count())?;

    let file = format!(
        "name: shop
networks: {{ here: {{ driver: macvlan }}, elsewhere: {{ driver: macvlan }} }}
services:
  near: {{ image: '{IMAGE}', networks: {{ here: {{ ipv4_address: 10.99.0.151 }} }} }}
  far: {{ image: '{IMAGE}', networks: {{ elsewhere: {{ ipv4_address: {ADDRESS} }} }} }}"
    );
    s1.put("/tmp/compose.yaml", file.as_bytes())?;
    refuses(s1, "apply -f /tmp/compose.yaml", "networks.elsewhere.driver")?;
    s1.say(&["apply", "-f", "/tmp/compose.yaml", "--accept-losses"])?;
    ensure!(s1.line("shop-far")?["lan_address"].is_null(), "an address of another subnet is a LAN address");
    mesh.until("the service answers", LONG, |_| Workload::on_lan(lab, "10.99.0.151")?.count())?;

    s1.stop()?;
    let left = s1.site().shell("godwit teardown; ip neighbour show proxy; ip route; nft list tables")?;
    ensure!(!left.contains("10.99.0.15"), "{left}");
    Ok(())
}
