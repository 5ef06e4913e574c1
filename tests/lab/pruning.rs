//! A short disk makes a site prune its ledger, but costs an archive no block.

use anyhow::{Context, Result, ensure};
use godwit_ledger::store::OFFERED_EVERY;
use godwit_tests::genesis::{Change, Settings};
use godwit_tests::records::commit_blocks;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, artifacts};
use serde_json::Value;

fn base(node: &Node) -> Result<u64> {
    node.ask::<Value>(&["status"])?["base"].as_u64().context("no base")
}

#[test]
fn a_disk_that_something_else_fills_prunes_a_member_and_not_an_archive() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--disk", "1G"], &[Settings::default(), Settings::default()])?;
    let (archive, member) = (mesh.node(1), mesh.node(2));
    let guest = Change::admit(&artifacts::scratch("pruning")?, "guest")?;
    commit_blocks(archive, &guest, OFFERED_EVERY + 100)?;
    mesh.until("both agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    ensure!(base(member)? == 1, "it has pruned with room to spare");
    for node in &mesh.nodes {
        let fill = "fallocate -l $(($(df -m --output=avail . | tail -1) - 40))M filler";
        node.site().shell(&format!("cd {}; {fill}", node.data()))?;
    }
    mesh.until("the member has pruned", LONG, |_| {
        // The member prunes after a block, as far as it has heard of the archive's height.
        commit_blocks(archive, &guest, 1)?;
        ensure!(base(member)? == OFFERED_EVERY + 1, "it has not");
        Ok(())
    })?;
    commit_blocks(archive, &guest, 100)?;
    ensure!(base(archive)? == 1, "the archive has given up blocks");
    Ok(())
}
