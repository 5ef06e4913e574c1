//! Warm copies: a container that returns to a site sends only what differs.

use anyhow::{Context, Result, ensure};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, inspect};
use serde_json::Value;

const MEMORY_MB: u64 = 128;
const LAYER_MB: u64 = 32;

#[test]
fn a_return_reuses_the_warm_copy_until_a_restart_or_the_retirement_drops_it() -> Result<()> {
    // A site keeps only what it can read before a deadline.
    let mesh = Mesh::in_lab(4, &[], &Settings::usual().with("deadline_scale", 5))?;
    let [s1, s2, s3] = [1, 2, 3].map(|number| mesh.node(number));
    let load = Load { layer_mb: LAYER_MB, ..Load::new("commuter", MEMORY_MB) };
    let (_, workload) = mesh.deploy(s1, mesh.node(4), &load)?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;
    let moves = |from: &str, to: &str| -> Result<u64> {
        let offer = mesh.moves("commuter", from, to)?;
        mesh.one_copy("commuter")?;
        workload.check(&before).map_err(|why| mesh.explained(why))?;
        let timeline = mesh.named(to)?.timeline(&offer.offer)?;
        println!("{from} to {to}: {:?} bytes, downtime {:?} ms", timeline.bytes, timeline.downtime_ms);
        timeline.bytes.context("the timeline has no count of bytes")
    };

    let first = moves("s1", "s2")?;
    ensure!(first > (MEMORY_MB + LAYER_MB) << 20, "the first move sent {first} bytes");
    await_copies(&mesh, s1, 1)?;
    let back = moves("s2", "s1")?;
    ensure!(back < first / 10, "the return sent {back} of {first} bytes\n{}", mesh.explain());
    await_copies(&mesh, s1, 0)?;

    await_copies(&mesh, s2, 1)?;
    s2.stop()?;
    s2.start()?;
    mesh.until("the restarted site is back and heard", LONG, |mesh| {
        mesh.agree(&mesh.nodes)?;
        ensure!(s2.sites()?.iter().all(|site| site.capacity.is_some()), "it has not heard all sites");
        s2.get("/v1/health").map(drop)
    })?;
    await_copies(&mesh, s2, 0)?;
    let cold = moves("s1", "s2")?;
    ensure!(cold > MEMORY_MB << 20, "{cold} bytes were sent to a site without a warm copy");

    abandon_an_attempt(&mesh, s2, s3)?;
    await_copies(&mesh, s3, 1)?;
    let prepared = moves("s2", "s3")?;
    ensure!(prepared < first / 10, "the second attempt sent {prepared} of {first} bytes\n{}", mesh.explain());

    await_copies(&mesh, s2, 1)?;
    s3.say(&["rm", "--force", "commuter"])?;
    mesh.nodes.iter().try_for_each(|node| await_copies(&mesh, node, 0))?;
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}

/// Lets a target prepare for a handoff whose freeze then fails, because the source has no room for a checkpoint.
fn abandon_an_attempt(mesh: &Mesh, source: &Node, target: &Node) -> Result<()> {
    source.site().shell("mount -t tmpfs -o size=8m none /run/godwit/handoffs")?;
    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "commuter", Some(&target.name))?;
    events.until(Moment::Step("prepared"), LONG).map_err(|why| mesh.explained(why))?;
    let offer = mesh.ended(source, &offer.offer)?;
    ensure!(offer.state != "done", "{offer:?}");
    mesh.until("the source's checkpoint space is restored", LONG, |_| {
        source.site().shell("umount /run/godwit/handoffs")
    })?;
    ensure!(mesh.one_copy("commuter")?.owner_name == source.name, "the container has moved");
    Ok(())
}

/// Waits until a site's status and metrics show so many warm copies.
fn await_copies(mesh: &Mesh, node: &Node, copies: u64) -> Result<()> {
    mesh.until(&format!("{} has {copies} warm copies", node.name), LONG, |_| {
        let status: Value = node.ask(&["status"])?;
        ensure!(status["warm_copies"] == copies && (status["warm_bytes"] != 0) == (copies > 0), "{status}");
        let gauge = format!("godwit_warm_copies {copies}");
        ensure!(node.get("/metrics")?.lines().any(|line| line == gauge), "the metrics lack `{gauge}`");
        Ok(())
    })
}
