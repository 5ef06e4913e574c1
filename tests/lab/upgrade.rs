//! A rolling upgrade from the first release, which `tests/first-release.sh` builds.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::upgrade::{amend, parameter, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, artifacts};
use serde_json::Value;

const PROGRAMS: [&str; 2] = ["godwit", "godwit-runtime"];

/// Keeps the first release in `/opt/first`, and makes it the site's.
fn install_first_release(node: &Node, release: &Path) -> Result<()> {
    for program in PROGRAMS {
        let bytes =
            std::fs::read(release.join(program)).with_context(|| format!("read the first release's {program}"))?;
        node.put(&format!("/opt/first/{program}"), &bytes)?;
    }
    node.site().shell("chmod 755 /opt/first/*; ln -sf /opt/first/* /usr/local/bin/").map(drop)
}

fn install_this_release(mesh: &Mesh, node: &Node) -> Result<()> {
    node.stop()?;
    node.site().shell("ln -sf /opt/godwit/godwit /opt/godwit/godwit-runtime /usr/local/bin/")?;
    node.start()?;
    mesh.until("the upgraded site is back and heard", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        ensure!(node.sites()?.iter().all(|site| site.capacity.is_some()), "it has not heard all sites");
        node.get("/v1/health").map(drop)
    })
}

#[test]
fn a_mesh_of_the_first_release_is_upgraded_site_by_site_under_a_connection() -> Result<()> {
    let release =
        artifacts::run(Command::new(artifacts::root().join("tests/first-release.sh")).arg(artifacts::target()?))?;
    let lab = Lab::up(4, &[])?;
    let nodes: Vec<Node> = (1..=4).map(|number| Node::in_lab(&lab.site(number))).collect();
    nodes.iter().try_for_each(|node| install_first_release(node, &PathBuf::from(release.trim())))?;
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

    mesh.until("all validators know that all are ready", LONG, |mesh| {
        mesh.nodes.iter().try_for_each(|node| node.say(&["upgrade", "--check"]).map(drop))
    })?;
    amend(&mesh, &mesh.nodes, &["upgrade"], &["upgrade"])?;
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
    let old = s4.site().shell("! timeout 20 /opt/first/godwit run 2>&1")?;
    ensure!(old.contains("another version of godwit") && !old.contains("rebuild"), "{old}");
    s4.start()?;
    mesh.until("the site is back", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
}
