//! A host or its engine restarts, and is back before any takeover.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{IMAGE, Workload};
use godwit_tests::{Mesh, Node};

use super::{COPIED, NAME, RARELY, Scene, UNCOPIED, docker_mesh, runc_mesh, small};
use crate::applying::MAKE_IMAGE;

/// Reboots the owner, and runs a script there before Godwit starts. Without a quorum no takeover precedes its return.
fn reboot(scene: &Scene, bystander: &Node, script: &str) -> Result<()> {
    let host = scene.owner.site();
    bystander.power_off()?;
    scene.owner.power_off()?;
    host.lab().power_on(host)?;
    host.shell(script)?;
    scene.owner.start()
}

/// A script that starts another server on port 8080, and waits until it listens.
fn rival() -> String {
    let start = format!("docker run -d --name rival --network host {IMAGE} --memory-mb 1 --shared-mb 0");
    format!("{start} && curl -s --retry 30 --retry-delay 1 --retry-connrefused http://127.0.0.1:8080/")
}

fn keeps_newer_files_aside(Scene { mesh, owner, .. }: &Scene) -> Result<()> {
    let search = format!("grep -r ' acknowledge {UNCOPIED} ' {}/engine/evicted", owner.data());
    mesh.until("the owner has set its files aside", LONG, |_| owner.site().shell(&search)).map(drop)
}

#[test]
fn a_rebooted_owner_restarts_from_a_writable_layer_that_is_newer_than_the_checkpoint() -> Result<()> {
    let mesh = docker_mesh()?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    scene.write()?;
    reboot(&scene, scene.fourth(), "true")?;
    scene.answers()?;
    ensure!(scene.workload.acknowledged()? == [COPIED, UNCOPIED], "it lacks the owner's files");
    scene.belongs_to(scene.owner)?;
    mesh.until("the site reports the lost memory", LONG, |_| reports_memory_loss(scene.witness, scene.owner))
}

#[test]
fn a_rebooted_owner_keeps_its_memory_while_its_standby_is_being_replaced() -> Result<()> {
    let mesh = docker_mesh()?;
    let (owner, host) = (mesh.node(1), mesh.node(1).site());
    host.shell(&MAKE_IMAGE.replace("which ", "which head "))?;
    host.shell(&format!(
        "godwit deploy --name {NAME} shell -- sleep infinity
        godwit exec {NAME} -- sh -c 'head -c 32M /dev/urandom >/file; echo kept >/dev/shm/memory'
        sync; godwit update {NAME} --on-site-loss resume --checkpoint-every {RARELY}"
    ))?;
    let first = mesh.standby(owner, NAME)?;
    // The next standby's first copy would take minutes.
    let mut others = mesh.nodes.iter().filter(|node| node.name != owner.name && node.name != first.name);
    others.try_for_each(|node| node.throttle("1mbit"))?;
    first.say(&["drain", "--no-wait"])?;
    let next = mesh.until("another standby is appointed", LONG, |_| {
        let protection = owner.line(NAME)?["protection"].take();
        let name = protection["standby_name"].as_str().filter(|name| *name != first.name);
        mesh.named(name.with_context(|| protection.to_string())?)
    })?;
    first.say(&["drain", "--off"])?;

    mesh.bystander(&[owner, first, next]).power_off()?;
    owner.power_off()?;
    host.lab().power_on(host)?;
    owner.start()?;
    let read = ["exec", NAME, "--", "sh", "-c", "cat /dev/shm/memory || true"];
    let memory = mesh.until("the container runs", LONG, |_| owner.show(&read))?;
    ensure!(memory.trim() == "kept", "it has lost its memory\n{}", mesh.explain());
    Ok(())
}

/// A missing program fails each start, and containerd's image store names no layer of a container that does not run.
#[test]
fn a_rebooted_owner_sets_aside_the_files_of_a_container_that_it_cannot_start() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--newest-docker", "1"], &Settings::usual())?;
    // With `resume` the standby would lose the program too.
    let scene = Scene::with_option(&mesh, &small(), RARELY, "rewind")?;
    scene.write()?;
    let root = "/proc/$(docker inspect -f '{{.State.Pid}}' $(docker ps -q))/root";
    scene.owner.site().shell(&format!("rm {root}/workload && sync"))?;
    reboot(&scene, scene.fourth(), "true")?;
    scene.continues_from(&scene.copied)?;
    keeps_newer_files_aside(&scene)
}

#[test]
fn an_unprotected_container_starts_after_a_reboot_and_gets_its_port_once_that_is_free() -> Result<()> {
    let mesh = Mesh::in_lab(1, &[], &Settings::usual())?;
    let (owner, host) = (mesh.node(1), mesh.node(1).site());
    let (_, workload) = mesh.deploy(owner, owner, &small().with("--publish", "8080:8080"))?;
    owner.power_off()?;
    host.lab().power_on(host)?;
    host.shell(&rival())?;
    owner.start()?;
    let count = mesh.until("the workload answers at its address", LONG, |_| workload.count())?;
    mesh.until("health reports the port", LONG, |_| owner.complains("a program of the host has it"))?;
    host.shell("docker rm --force rival")?;
    let published = Workload::published_at(host)?;
    let answer = mesh.until("the port answers", LONG, |_| published.count())?;
    ensure!(answer.instance == count.instance, "it was started anew");
    Ok(())
}

#[test]
fn a_container_that_exited_while_docker_was_down_has_one_veth_after_its_next_start() -> Result<()> {
    let mesh = Mesh::in_lab(1, &[], &Settings::usual())?;
    let (owner, host) = (mesh.node(1), mesh.node(1).site());
    owner.enable_live_restore()?;
    let (_, workload) = mesh.deploy(owner, owner, &small())?;
    // The mount keeps the namespace alive, as sockets do that retransmit their FIN.
    host.shell(
        "pid=$(docker inspect -f '{{.State.Pid}}' $(docker ps -q)) && touch /run/old &&
        mount --bind /proc/$pid/ns/net /run/old && kill -KILL $(cat /run/docker.pid) && kill -KILL $pid",
    )?;
    host.lab().power_on(host)?;
    mesh.until("the container starts", LONG, |_| owner.say(&["start", NAME]))?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    let ports = host.shell("ls /sys/class/net/godwit0/brif")?;
    ensure!(ports.lines().count() == 1, "the bridge has these ports: {ports}");
    Ok(())
}

#[test]
fn docker_starts_again_after_it_was_killed_while_criu_hung_in_a_restore() -> Result<()> {
    let mesh = Mesh::in_lab(2, &[], &Settings::usual())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    target.enable_live_restore()?;
    mesh.deploy(source, source, &Load::new(NAME, 64))?;
    target.throttle("20mbit")?;
    mesh.offer(source, NAME, Some(&target.name))?;
    // A stopped CRIU stands in for one whose task waits for a page.
    target.site().lab().injects_faults();
    let stop_criu = "test -p /run/godwit/containers/*/work/images/inventory.img && pkill -STOP -x criu";
    mesh.until("CRIU awaits the images", LONG, |_| target.site().shell(stop_criu))?;
    target.site().shell("kill -KILL $(cat /run/docker.pid)")?;
    mesh.until("CRIU has ended", LONG, |_| target.site().shell("test -z \"$(pgrep -x criu)\""))?;
    target.site().lab().power_on(target.site())
}

#[test]
fn a_container_runs_is_copied_and_moves_after_docker_was_killed_while_pausing_it() -> Result<()> {
    let mesh = docker_mesh()?;
    let (owner, host) = (mesh.node(1), mesh.node(1).site());
    owner.enable_live_restore()?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    // containerd completes the pause, and dockerd never learns of it. The marker says that Godwit has asked for it.
    host.shell(
        "id=$(docker ps -q --no-trunc) && kill -STOP $(cat /run/docker.pid) &&
        ctr --address /run/docker/containerd/containerd.sock --namespace moby task pause $id &&
        kill -KILL $(cat /run/docker.pid) && for fence in /run/godwit/fences/*; do touch $fence.paused; done",
    )?;
    host.lab().power_on(host)?;
    scene.continues_from(&scene.copied)?;
    // A checkpoint of the files alone pauses the container.
    owner.say(&["update", NAME, "--on-site-loss", "restart", "--checkpoint-every", "1s"])?;
    mesh.fresh_standby(owner, NAME)?;
    mesh.moves_and_settles(NAME, &owner.name, &scene.witness.name)?;
    scene.continues_from(&scene.copied)
}

#[test]
fn docker_saves_later_that_a_container_runs_if_it_could_not_at_the_start() -> Result<()> {
    let mesh = Mesh::in_lab(1, &[], &Settings::usual())?;
    let (owner, host) = (mesh.node(1), mesh.node(1).site());
    mesh.deploy(owner, owner, &small())?;
    owner.say(&["stop", NAME])?;
    // The container's directory becomes unwritable in the last step of the start, as on a disk that fills up.
    host.shell(
        r##"runc=$(command -v runc) dir=$(echo /var/lib/docker/containers/*) && mv $runc $runc.real &&
        echo "#!/bin/sh
        case \"\$*\" in *' start '*) mount --bind -o ro $dir $dir;; esac
        exec $runc.real \"\$@\"" >$runc && chmod +x $runc"##,
    )?;
    owner.say(&["start", NAME])?;
    let is_saved = || host.shell(r#"grep -q '"Running":true' /var/lib/docker/containers/*/config.v2.json"#);
    ensure!(is_saved().is_err(), "Docker could write its state");
    host.shell("umount /var/lib/docker/containers/*")?;
    mesh.until("Docker has saved that the container runs", LONG, |_| is_saved()).map(drop)
}

#[test]
fn a_rebooted_owner_whose_engine_does_not_start_is_taken_over() -> Result<()> {
    let mesh = docker_mesh()?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    reboot(&scene, scene.fourth(), "kill -KILL $(cat /run/docker.pid)")?;
    scene.continues_from(&scene.copied)?;
    scene.belongs_to(scene.standby)
}

#[test]
fn a_rebooted_owner_passes_on_the_containers_that_its_engine_has_lost() -> Result<()> {
    let mesh = docker_mesh()?;
    let resumed = Scene::new(&mesh, &small(), RARELY)?;
    let restarted = Scene::new(&mesh, &Load::new("restarted", 4), RARELY)?;
    restarted.owner.say(&["update", restarted.name, "--on-site-loss", "restart"])?;
    let bystander = mesh.bystander(&[resumed.owner, resumed.standby, restarted.standby]);
    reboot(&resumed, bystander, "docker container prune --force; rm -rf /var/lib/docker/godwit")?;
    mesh.taken_over(resumed.standby, resumed.name)?;
    mesh.taken_over(restarted.standby, restarted.name)?;

    bystander.power_on()?;
    resumed.continues_from(&resumed.copied)?;
    restarted.answers()?;
    ensure!(restarted.workload.acknowledged()? == [COPIED], "it lacks its files");
    Ok(())
}

#[test]
fn a_rebooted_owner_without_a_standby_restarts_from_its_files_and_every_site_reports_the_lost_memory() -> Result<()> {
    let mesh = runc_mesh(5)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    let before = scene.write()?;

    scene.standby.power_off()?;
    scene.owner.power_off()?;
    scene.owner.power_on()?;
    scene.answers()?;
    ensure!(scene.workload.count()?.instance != before.count.instance, "the process has outlived its machine");
    ensure!(scene.workload.acknowledged()? == [COPIED, UNCOPIED], "it lacks the owner's files");
    scene.belongs_to(scene.owner)?;
    for node in mesh.others(scene.standby) {
        mesh.until("the site reports the lost memory", LONG, |_| reports_memory_loss(&node, scene.owner))?;
    }
    Ok(())
}

fn reports_memory_loss(viewer: &Node, at: &Node) -> Result<()> {
    let line = viewer.line(NAME)?;
    let loss = &line["memory_loss"];
    let record = loss["record"].as_str().with_context(|| format!("{} shows no memory loss: {line}", viewer.name))?;
    ensure!(loss["site"] == line["owner"] && loss["site_name"] == at.name.as_str(), "{line}");
    ensure!(loss["at_ms"].is_u64() && !loss["reason"].is_null(), "{loss}");
    let text = viewer.show(&["ps"])? + &viewer.health();
    ensure!(text.contains("lost its memory"), "{text}");
    let metrics = viewer.get("/metrics")?;
    let mut samples = metrics.lines().filter(|line| line.starts_with("godwit_memory_losses_total"));
    ensure!(samples.any(|sample| !sample.ends_with(" 0")), "{} counts no memory loss", viewer.name);
    viewer.show(&["timeline", record]).map(drop)
}
