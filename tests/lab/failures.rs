//! A handoff step fails at one site: the container keeps running at its source, or goes to another site.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::upgrade::refusal;
use godwit_tests::wait::LONG;

#[test]
fn a_site_without_an_engine_takes_nothing_and_the_others_do() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (source, broken, gateway) = (mesh.node(1), mesh.node(2), mesh.node(4));
    let (_, workload) = mesh.deploy(source, gateway, &Load::new("careful", 8))?;
    let before = workload.remember()?;

    broken.site().shell("kill -KILL $(cat /run/docker.pid)")?;
    let offer = mesh.migrate(source, "careful", Some("s2"))?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() != Some("s2"), "{offer:?}\n{}", mesh.explain());
    workload.check(&before)?;

    mesh.node(1).site().lab().power_on(broken.site())?;
    mesh.one_copy("careful")?;
    workload.check(&before)
}

pub fn a_container_that_criu_refuses_stays_where_it_is_and_runs(mesh: &Mesh) -> Result<()> {
    let (source, gateway) = (mesh.node(1), mesh.node(4));
    let (_, workload) = mesh.deploy(source, gateway, &Load::new("watched", 8))?;
    workload.acknowledge(5)?;
    let before = workload.remember()?;

    source.site().trace()?;
    let offer = mesh.migrate(source, "watched", None)?;
    ensure!(offer.state == "ended", "CRIU was to refuse: {offer:?}\n{}", mesh.explain());
    let why = offer.ended.clone().unwrap_or_default().to_lowercase();
    ensure!(
        why.contains("criu") || why.contains("seize") || why.contains("ptrace"),
        "the reason says nothing: {offer:?}"
    );
    let owner = mesh.until("it is free again", LONG, |_| {
        let view = source.container("watched")?;
        ensure!(view.offer.is_none() && view.state == "running", "{view:?}");
        Ok(view.owner_name)
    })?;
    ensure!(owner == "s1", "it went to {owner}");
    workload.check(&before)?;

    source.site().trace_no_more()?;
    let offer = mesh.migrate(source, "watched", None)?;
    ensure!(offer.state == "done", "nothing hinders it any more: {offer:?}\n{}", mesh.explain());
    mesh.one_copy("watched")?;
    workload.check(&before)
}

#[test]
fn a_late_target_is_asked_again_and_one_whose_disk_is_full_passes_the_container_on() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (source, full, gateway) = (mesh.node(1), mesh.node(2), mesh.node(4));
    let (_, workload) = mesh.deploy(source, gateway, &Load::new("heavy", 64))?;
    let before = workload.remember()?;

    full.site().lab().injects_faults();
    // Where the frozen state arrives there is room for a part of it.
    full.site()
        .shell("mkdir -p /run/godwit/handoffs && mount -t tmpfs -o size=48k,mode=700 full /run/godwit/handoffs")?;
    full.signal("STOP")?;
    let refused = std::thread::scope(|scope| {
        let command = scope.spawn(|| refusal(source, &["migrate", "heavy", "--to", "s2"]));
        let missed = mesh.until("the first bidding has ended without s2", LONG, |_| {
            source.offers()?.into_iter().find(|offer| offer.state == "ended").context("not yet")
        });
        full.signal("CONT").and(missed)?;
        command.join().expect("it does not panic")
    })?;
    ensure!(refused.contains("free disk space") && !refused.contains("--restart"), "{refused}\n{}", mesh.explain());
    ensure!(source.offers()?.len() == 2, "{:?}", source.offers()?);

    let offer = mesh.migrate(source, "heavy", Some("s2")).context("prefer the full site")?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() != Some("s2"), "{offer:?}\n{}", mesh.explain());
    workload.check(&before)?;
    full.site().shell("umount /run/godwit/handoffs")?;
    mesh.one_copy("heavy")?;
    workload.check(&before)
}

/// The kernel of a copy that is restored sends again what its clients have not acknowledged, and they believe it.
#[test]
fn a_connection_goes_on_at_the_source_after_a_copy_that_never_ran() -> Result<()> {
    // All of its memory crosses a thin link while the copy stands.
    let mesh = Mesh::in_lab(4, &["--rate", "100mbit"], &Settings::usual())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let (_, workload) = mesh.deploy(source, mesh.node(4), &Load::new("staying", 64).with("--mode", "stop-and-copy"))?;
    // Some of them have a line on its way when it stops.
    let probes = (0..16).map(|_| workload.probe()).collect::<Result<Vec<_>>>()?;

    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "staying", Some(&target.name))?;
    events.until(Moment::Step("restored"), LONG).map_err(|why| mesh.explained(why))?;
    target.site().lab().injects_faults();
    // The copy becomes the target's, and its last steps are waited for in vain.
    target.site().shell("pkill -STOP -x criu")?;
    mesh.ended(source, &offer.offer)?;

    let owner = mesh.one_copy("staying")?;
    ensure!(owner.owner_name == source.name, "{owner:?}");
    probes.into_iter().try_for_each(|probe| probe.finish()?.is_whole()).map_err(|why| mesh.explained(why))
}

/// An engine that was killed while it started a container mounts its root once more at the next start, and unmounts it once.
#[test]
fn a_root_that_its_engine_has_forgotten_goes_when_the_container_leaves() -> Result<()> {
    let mesh = Mesh::in_lab(3, &["--newest-docker", "1"], &Settings::usual())?;
    mesh.deploy(mesh.node(1), mesh.node(3), &Load::new("leaving", 8))?;
    mesh.node(1).site().shell("root=$(ls -d /var/lib/docker/rootfs/overlayfs/*); mount --bind $root $root")?;
    mesh.moves("leaving", "s1", "s2")?;
    mesh.one_copy("leaving").map(drop)
}
