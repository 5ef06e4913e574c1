//! The steps that every stored mesh takes: it waits behind the gate, is upgraded, and then deploys and moves a container.

use anyhow::{Context, Result, ensure};
use godwit_protocol::version::NEWEST_RULES;
use godwit_tests::upgrade::{amend, refusal};
use godwit_tests::wait::LONG;
use godwit_tests::workload::{self, Workload};
use godwit_tests::{Mesh, Node};
use serde_json::Value;

const PROJECT: &str = "name: shop
services:
  app: { image: IMAGE, cpus: 0.05, mem_limit: 64m, command: [--memory-mb, '1'] }
";

fn rules(node: &Node) -> Result<u64> {
    node.ask::<Value>(&["mesh", "show"])?["rules"].as_u64().context("no rules")
}

/// Under rules before 5 a site refuses to move this container of its own, says so in `health`, and serves reads.
pub fn check_gate(node: &Node, container: &str) -> Result<()> {
    let said = refusal(node, &["migrate", container])?;
    ensure!(said.contains("godwit upgrade"), "{said}");
    node.complains("godwit upgrade")?;
    ["status", "ps", "sites", "log"].into_iter().try_for_each(|read| node.say(&[read]).map(drop))
}

/// Takes the mesh to the newest rules. Every stored mesh has lost a site that the upgrade would wait for.
pub fn upgrade(mesh: &Mesh) -> Result<()> {
    let (command, newest) = (["upgrade", "--force"], u64::from(NEWEST_RULES));
    mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(rules(mesh.node(1))? < newest, "the mesh has upgraded its rules unasked");
    amend(mesh, &mesh.nodes, &command, &command)?;
    mesh.until("all sites follow the newest rules", LONG, |mesh| {
        mesh.nodes.iter().try_for_each(|node| {
            ensure!(rules(node)? == newest, "{} does not", node.name);
            Ok(())
        })
    })
}

/// Applies a file, moves its container and applies the file again, all with one process. Then audits from the genesis.
pub fn check_upgraded(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    workload::load_image(node.site())?;
    node.put("/tmp/compose.yaml", PROJECT.replace("IMAGE", workload::IMAGE).as_bytes())?;
    let applies = |action: &str| {
        let changes: Value = node.ask(&["apply", "-f", "/tmp/compose.yaml"])?;
        ensure!(changes[0]["action"] == action, "expected {action}: {changes}");
        Ok(())
    };
    applies("created")?;
    let container = mesh.until("the container is in the ledger", LONG, |_| node.container("shop-app"))?;
    let workload = Workload::at(node.site(), &container.address)?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    let before = workload.remember()?;

    let offer = mesh.migrate(node, "shop-app", None)?;
    ensure!(offer.state == "done", "{offer:?}");
    applies("unchanged")?;
    workload.check(&before)?;

    let audit: Value = node.ask(&["audit", "--live"])?;
    ensure!(audit["verdict"] == "ok" && audit["records"]["upgrade"] == 1, "{audit}");
    Ok(())
}
