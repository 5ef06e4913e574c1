//! One key runs on one machine, at whatever address.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, inspect};

#[test]
fn a_cloned_disk_stays_offline_and_the_original_is_found_at_a_new_address() -> Result<()> {
    let lab = Lab::up(4, &[])?;
    let nodes = (1..=3).map(|number| Node::in_lab(&lab.site(number))).collect();
    let mesh = Mesh::found(nodes, &Settings::usual().with("mdns", false))?;
    let (peer, original, clone) = (mesh.node(1), mesh.node(3), Node::in_lab(&lab.site(4)));
    let (_, workload) = mesh.deploy(original, peer, &Load::new("cam", 8))?;
    let before = workload.remember()?;
    original.stop()?;
    clone.site().clone_disk_of(original.site())?;
    original.start()?;
    mesh.until("the original is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;

    // The copy notices the other board by itself.
    clone.start()?;
    mesh.until("the copy names the cause", LONG, |_| clone.complains("another serial number"))?;
    let refusal = format!("{:#}", clone.say(&["ps"]).err().context("the copy lists containers")?);
    ensure!(refusal.contains("godwit disk-moved"), "{refusal}");
    ensure!(peer.complains("two machines").is_err(), "the copy has connected");

    // Root is wrong about the original, so the peers have to notice.
    clone.site().shell("godwit disk-moved")?;
    mesh.until("the copy is dismissed", LONG, |_| clone.complains("another machine runs with the same key"))?;
    mesh.until("a peer names the cause", LONG, |mesh| {
        peer.complains("with the key of s3").or_else(|_| mesh.node(2).complains("with the key of s3"))
    })?;
    mesh.until("the original has restarted, and only it runs the container", LONG, |mesh| {
        ensure!(original.logged("restarting, to be heard again")? > 0, "it has not restarted");
        ensure!(inspect::containers(clone.site(), "running")?.is_empty(), "the copy runs a container");
        mesh.agree(&mesh.nodes)
    })?;
    clone.is_alive()?;
    workload.check(&before)?;

    original.site().change_address("10.99.0.33")?;
    mesh.until("the peer has stored the new address", LONG, |_| {
        peer.site().shell("grep -q 10.99.0.33 /var/lib/godwit/addresses.json")
    })?;
    // A connection to the former address counts until its ping fails.
    mesh.until("both peers reach it", LONG, |mesh| {
        for other in mesh.others(original) {
            // The sites have no common operator, so its refusal is its answer.
            let refusal = format!("{:#}", other.show(&["logs", "cam"]).err().context("it shows the log")?);
            ensure!(refusal.contains("at s3: the sending site may not"), "{refusal}");
        }
        mesh.agree(&mesh.nodes)
    })?;
    mesh.moves("cam", "s3", "s2")?;
    mesh.until("the workload answers with its memory", LONG, |_| workload.check(&before))
}
