//! Every migration mode, with real engines.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;

pub fn a_container_moves_there_and_back_in_every_mode(mesh: &Mesh) -> Result<()> {
    let gateway = mesh.node(4);
    for mode in ["hybrid", "pre-copy", "post-copy", "stop-and-copy"] {
        // Faster than the link: some of it is left when the container stands, and comes later where that may be.
        let load = Load { dirty_mb_s: 200, ..Load::new(mode, 32) }.with("--mode", mode);
        let (_, workload) = mesh.deploy(mesh.node(1), gateway, &load)?;
        workload.acknowledge(1)?;
        let before = workload.remember()?;
        for (from, to) in [("s1", "s2"), ("s2", "s1")] {
            let offer = mesh.moves(mode, from, to)?;
            ensure!(mesh.one_copy(mode)?.owner_name == to, "it is not at {to}");
            workload.check(&before)?;
            // What the whole of it must be pulled for while it stands, it stands for.
            let pulled =
                mesh.named(to)?.timeline(&offer.offer)?.downtime_ms.and_then(|parts| parts.get("pull").copied());
            let whole_first = matches!(mode, "pre-copy" | "stop-and-copy");
            ensure!(pulled.is_some_and(|ms| (ms > 0) == whole_first), "{mode}: {pulled:?}\n{}", mesh.explain());
            // The ledger has the root of what came later, if anything did.
            let mut records = mesh.named(to)?.blocks()?.into_iter().flat_map(|block| block.records);
            let done = records.rfind(|record| record.kind == "done").context("no `Done`")?;
            let root = done.message["done"]["late_root"].as_str().context("no root")?;
            ensure!(root.chars().all(|digit| digit == '0') == whole_first, "{mode}: {done:?}");
        }
        mesh.node(1).say(&["rm", "--force", mode])?;
    }
    Ok(())
}

#[test]
fn a_container_that_left_nothing_behind_goes_on_when_its_source_is_lost_with_the_switch() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (source, target, gateway) = (mesh.node(1), mesh.node(2), mesh.node(4));
    let load = Load { dirty_mb_s: 5, ..Load::new("free", 64) }.with("--mode", "pre-copy");
    let (_, workload) = mesh.deploy(source, gateway, &load)?;
    workload.acknowledge(3)?;
    let before = workload.remember()?;

    let events = mesh.events(target)?;
    mesh.offer(source, "free", Some("s2"))?;
    events.until(Moment::Step("resuming"), LONG)?;
    let lab = source.site().lab();
    lab.cut_off(source.site())?;
    source.kill()?;
    // All of its memory is read.
    mesh.until("the workload has all that it had", LONG, |_| workload.check(&before))?;
    let view = target.container("free")?;
    ensure!(view.owner_name == "s2" && view.state == "running", "{view:?}\n{}", mesh.explain());

    lab.heal()?;
    source.start()?;
    ensure!(mesh.one_copy("free")?.owner_name == "s2", "it is not where it went");
    workload.check(&before)
}
