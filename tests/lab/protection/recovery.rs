//! The site with the best copy brings the container back, and every site reports a recovery that fails or loses memory.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use godwit_tests::events::Moment;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload};

use super::{COPIED, NAME, RARELY, Scene, UNCOPIED, docker_mesh, long_timeout_settings, runc_mesh, small};

#[test]
fn a_third_site_reports_a_takeover_that_does_not_come_up() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    take_over_with_a_damaged_copy(&scene)?;
    mesh.until("a third site reports the takeover", LONG, |_| {
        let health = scene.witness.health();
        let is_reported = ["was taken over, and does not come up", "is being brought up"].map(|it| health.contains(it));
        ensure!(is_reported.contains(&true), "{health}");
        Ok(())
    })
}

#[test]
fn a_container_that_its_standby_cannot_start_passes_back_to_its_paused_copy() -> Result<()> {
    let mesh = docker_mesh()?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    let written = scene.write()?;
    take_over_with_a_damaged_copy(&scene)?;

    scene.owner.site().lab().heal()?;
    let has_copy = mesh.until("the workload answers, or its last copy is gone", LONG, |_| {
        let has_copy = !scene.owner.site().shell("pgrep -x workload || true")?.is_empty();
        if has_copy { scene.workload.count().map(|_| true) } else { Ok(false) }
    })?;
    ensure!(has_copy, "the old owner has ended the only good copy\n{}", mesh.explain());
    scene.continues_from(&written)?;
    scene.belongs_to(scene.owner)
}

/// Overwrites the standby's pack with zeros, cuts the owner off, and waits until the container is taken from it.
fn take_over_with_a_damaged_copy(Scene { mesh, owner, standby, witness, .. }: &Scene) -> Result<()> {
    let epoch = owner.container(NAME)?.epoch;
    standby.site().shell(&format!("shred --exact --iterations 0 --zero {}/standby/*/pack-*", standby.data()))?;
    owner.site().lab().cut_off(owner.site())?;
    mesh.until("the standby takes over", LONG, |_| {
        let container = witness.container(NAME)?;
        ensure!(container.epoch > epoch, "{container:?}");
        Ok(())
    })
}

#[test]
fn stopped_and_killed_containers_are_taken_over_as_stopped_with_their_last_files() -> Result<()> {
    let mesh = docker_mesh()?;
    let owner = mesh.node(1);
    // One has its journal in a volume, and the other in its writable layer.
    let stopped = Scene::new(&mesh, &Load::new("stopped", 4).with("--volume", "/data"), RARELY)?;
    stopped.write()?;
    owner.say(&["stop", stopped.name])?;
    let killed = Scene::new(&mesh, &Load::new("killed", 4), RARELY)?;
    killed.write()?;
    owner.site().shell("docker kill $(docker ps --quiet)")?;
    for Scene { name, standby, .. } in [&stopped, &killed] {
        mesh.until("the standby has a copy from after the exit", LONG, |_| {
            let protection = standby.line(name)?["protection"].take();
            ensure!(protection["copy"] == "stopped", "{protection}");
            Ok(())
        })?;
    }

    owner.power_off()?;
    for Scene { name, standby, address, .. } in [&stopped, &killed] {
        mesh.until("the standby has the stopped container", LONG, |_| {
            let container = standby.container(name)?;
            ensure!(container.local && container.state == "stopped", "{container:?}");
            Ok(())
        })?;
        let workload = Workload::at(standby.site(), address)?;
        ensure!(workload.count().is_err(), "{name} runs without a start");
        mesh.until("the container starts", LONG, |_| standby.say(&["start", name]))?;
        let acknowledged = mesh.until("the workload answers", LONG, |_| workload.acknowledged())?;
        ensure!(acknowledged == [COPIED, UNCOPIED], "{name} has only {acknowledged:?}");
    }
    Ok(())
}

#[test]
fn ps_keeps_saying_why_a_stopped_container_with_unreadable_files_is_not_protected() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small().with("--volume", "/data"), RARELY)?;
    let owner = scene.owner;
    // Its session with the standby has the directory open.
    owner.kill()?;
    owner
        .site()
        .shell(&format!("cd $(find {}/engine -type d -name upper -prune)/.. && mv volumes lost", owner.data()))?;
    owner.start()?;
    mesh.until("the container stops", LONG, |_| owner.say(&["stop", NAME]))?;
    let names_the_cause = || {
        let protection = scene.witness.line(NAME)?["protection"].take();
        let problem = protection["problem"].as_str().unwrap_or_default();
        ensure!(protection["protected"] == false && problem.contains("cannot be read"), "{protection}");
        Ok(())
    };
    mesh.until("another site names the cause", LONG, |_| names_the_cause())?;
    // The owner tries again every two seconds.
    thread::sleep(Duration::from_secs(8));
    names_the_cause()
}

#[test]
fn the_source_resumes_its_exact_copy_when_the_target_is_lost_after_its_receipt() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--no-engine"], &long_timeout_settings())?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    let (source, target) = (scene.owner, scene.fourth());
    let written = scene.write()?;

    // The source passes the target's records on, but nobody passes a lease on: the target never gets to `Done`.
    for validator in [scene.standby, scene.witness] {
        target.site().lab().cut(target.site(), validator.site())?;
    }
    let events = mesh.events(source)?;
    mesh.offer(source, NAME, Some(&target.name))?;
    events.until(Moment::Committed("received"), LONG).map_err(|why| mesh.explained(why))?;
    ensure!(source.offers()?[0].winner_name.as_ref() == Some(&target.name), "another site has won\n{}", mesh.explain());
    target.power_off()?;
    scene.continues_from(&written)?;
    scene.belongs_to(source)
}
