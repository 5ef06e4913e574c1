//! Containers outlive a panic of their daemon, and the keepers of sleep and of jobs poll only while they have work.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::keepers::{metric, panic_and_restart};
use godwit_tests::mesh::Load;
use godwit_tests::wait::{LONG, until};
use godwit_tests::workload::IMAGE;
use godwit_tests::{Lab, Mesh, Node};

#[test]
fn a_container_outlives_a_panic_and_timers_end_with_their_features() -> Result<()> {
    let lab = Lab::up(1, &[])?;
    let mesh = Mesh::up(Node::in_lab(&lab.site(1)), &Settings::usual())?;
    let node = mesh.node(1);
    let (_, workload) = mesh.deploy(node, node, &Load::new("lone", 8))?;
    let before = workload.remember()?;
    panic_and_restart(node)?;
    workload.check(&before)?;

    mesh.until("the site takes commands", LONG, |_| node.say(&["update", "lone", "--sleep-after", "2s"]))?;
    node.say(&["deploy", "--name", "job", "--schedule", "0 0 29 2 *", IMAGE])?;
    mesh.sleeps_at(node, "lone")?;
    mesh.until("the keepers poll", LONG, |_| expect_polling(node, true))?;
    workload.check(&before)?;
    node.say(&["update", "lone", "--sleep-after", "never"])?;
    node.say(&["wake", "lone"])?;
    node.say(&["rm", "--force", "job"])?;
    mesh.until("the keepers are idle", LONG, |_| expect_polling(node, false))
}

/// Compares the keepers' timers across a whole pause of the keeper of images, which is longer than theirs.
fn expect_polling(node: &Node, polls: bool) -> Result<()> {
    let timers = |keeper| metric(node, "timers_total", keeper);
    let (before, clock) = (["waking", "idleness", "jobs"].map(|keeper| (keeper, timers(keeper))), timers("images")?);
    until("two runs of the keeper of images", LONG, || {
        ensure!(timers("images")? >= clock + 2);
        Ok(())
    })?;
    for (keeper, count) in before {
        ensure!((timers(keeper)? > count?) == polls, "{keeper}");
    }
    Ok(())
}
