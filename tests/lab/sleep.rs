//! Containers sleep, and wake with their memory and connections: by a packet, after a move, a takeover and a shutdown.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::view::Count;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{IMAGE, Workload, load_image};
use godwit_tests::{Lab, Mesh, Node, inspect};

fn has_no_process(node: &Node) -> Result<()> {
    let running = node.site().shell("pgrep -a -x workload || true")?;
    ensure!(running.is_empty(), "at {} run {running:?}", node.name);
    Ok(())
}

pub fn leaves_nothing(mesh: &Mesh) -> Result<()> {
    mesh.until("nothing is left", LONG, |mesh| {
        for node in &mesh.nodes {
            let left =
                node.site().shell("find /var/lib/godwit -path '*/sleep/*'; nft list tables | sed -n /sleep/p")?;
            ensure!(left.is_empty(), "left at {}: {left}", node.name);
        }
        inspect::quiet(&mesh.nodes, "no site")
    })
}

pub fn an_idle_container_sleeps_moves_asleep_and_is_woken_by_a_packet(mesh: &Mesh) -> Result<()> {
    let (docker, runc) = (mesh.node(1), mesh.node(2));
    let load = Load::new("idle", 16).with("--sleep-after", "2s").with("--volume", "/data").with("-p", "8080:8080");
    let (container, workload) = mesh.deploy(docker, runc, &load)?;
    let (before, mut kept) = (workload.remember()?, runc.keep_connection(&container.address)?);
    for (here, there) in [(docker, runc), (runc, docker)] {
        mesh.sleeps_at(here, "idle")?;
        mesh.keeps_ready(here, &["idle"])?;
        has_no_process(here)?;
        kept.ask::<Count>("GET /").map_err(|why| mesh.explained(why))?;
        let mut published = there.keep_connection(&here.site().address())?;
        here.say(&["sleep", "idle"])?;
        published.ask::<Count>("GET /").context("a connection through its port")?;
        drop(published);
        here.say(&["sleep", "idle"])?;
        Workload::published_at(here.site())?.check(&before).context("a new connection through its port")?;

        // `ps` still shows the last sleep for a moment after the waking.
        mesh.until("idle falls asleep again", LONG, |_| has_no_process(here))?;
        mesh.sleeps_at(here, "idle")?;
        mesh.moves_and_settles("idle", &here.name, &there.name)?;
        mesh.nodes.iter().try_for_each(has_no_process)?;
        kept.ask::<Count>("GET /").map_err(|why| mesh.explained(why))?;
        workload.check(&before)?;
    }
    docker.say(&["update", "idle", "--sleep-after", "never"])?;
    runc.say(&["sleep", "idle"])?;
    ensure!(docker.show(&["ps"])?.contains("asleep"));
    runc.say(&["exec", "idle", "/workload", "http", "127.0.0.1:8080", "/"])?;
    // It moves alive after a sleep.
    mesh.moves_and_settles("idle", "s1", "s2")?;
    workload.check(&before)?;
    runc.say(&["sleep", "idle"])?;
    runc.say(&["rm", "--force", "idle"])?;
    leaves_nothing(mesh)
}

const GROUP: &str = "
name: pair
services:
  front:
    image: godwit-workload:latest
    command: [--memory-mb, '4']
    healthcheck: { test: [CMD, /workload, http, '127.0.0.1:8080', /], interval: 1s }
    x-godwit: { sleep_after: 2s }
  side:
    image: godwit-workload:latest
    command: [probe, '127.0.0.1:8081', --seconds, '0']
    network_mode: service:front
  late:
    image: godwit-workload:latest
    profiles: [late]
    depends_on: { front: { condition: service_healthy } }
";

#[test]
fn a_group_sleeps_and_moves_as_one() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let (first, second) = (mesh.node(1), mesh.node(2));
    load_image(first.site())?;
    first.put("/tmp/compose.yaml", GROUP.as_bytes())?;
    first.site().shell("cd /tmp; godwit apply")?;
    let workload = Workload::at(second.site(), &first.container("pair-front")?.address)?;
    let before = workload.remember()?;
    for node in [first, second] {
        mesh.sleeps_at(first, "pair-side")?;
        if node.name == second.name {
            mesh.moves_and_settles("pair-front", "s1", "s2")?;
        }
        mesh.keeps_ready(node, &["pair-front", "pair-side"])?;
        mesh.nodes.iter().try_for_each(has_no_process)?;
        workload.check(&before).map_err(|why| mesh.explained(why))?;
    }
    // The probe would have ended with its connection over the loopback interface.
    mesh.sleeps_at(second, "pair-side")?;
    first.site().shell("cd /tmp; export COMPOSE_PROFILES=late; godwit apply --timeout 30s; godwit down")?;
    leaves_nothing(&mesh)
}

#[test]
fn a_protected_sleeper_is_taken_over_with_its_memory() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::usual(); 4])?;
    let (owner, load) = (mesh.node(4), Load::new("kept", 8).with("--on-site-loss", "resume"));
    let (container, workload) = mesh.deploy(owner, mesh.node(1), &load)?;
    mesh.standby(owner, "kept")?;
    owner.say(&["sleep", "kept"])?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    owner.say(&["sleep", "kept"])?;
    let standby = mesh.fresh_standby(owner, "kept")?;
    has_no_process(owner)?;
    owner.power_off()?;
    mesh.taken_over(&standby, "kept")?;
    workload.check(&before)?;
    workload.acknowledge(8)?;

    // Its old checkpoint must not wake for this packet.
    let before = workload.remember()?;
    owner.power_on()?;
    let through_owner = Workload::at(owner.site(), &container.address)?;
    mesh.until("it answers through its former site", LONG, |_| through_owner.count())?;
    through_owner.check(&before)?;
    standby.say(&["rm", "--force", "kept"])?;
    leaves_nothing(&mesh)
}

#[test]
fn a_site_without_room_offers_the_sleeper_that_it_should_wake() -> Result<()> {
    let mesh = Mesh::joined_in_lab(
        &[],
        &[Settings::usual().with("memory_threshold", 2).with("hysteresis", 1), Settings::for_tests()],
    )?;
    let (container, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &Load::new("big", 64))?;
    let before = workload.remember()?;
    mesh.node(1).say(&["sleep", "big"])?;
    // This connection waits for the whole move, which can outlast the timeout of the workload's client.
    mesh.node(1).keep_connection(&container.address).map_err(|why| mesh.explained(why))?;
    workload.check(&before)?;
    ensure!(mesh.one_copy("big")?.owner_name == "s2");
    Ok(())
}

/// The lab has no systemd, so a script answers the daemon's question whether the machine shuts down.
#[test]
fn a_lone_site_keeps_its_containers_memory_through_a_reboot() -> Result<()> {
    let lab = Lab::up(1, &[])?;
    let mut mesh = Mesh::up(Node::in_lab(&lab.site(1)), &Settings::usual().with("sleep_on_shutdown", true))?;
    mesh.nodes[0].wrapper = ["env", "INVOCATION_ID=1"].map(str::to_owned).into();
    let node = mesh.node(1);
    let (_, workload) = mesh.deploy(node, node, &Load::new("lone", 8))?;
    let before = workload.remember()?;
    for name in ["one", "two"] {
        mesh.deploy(node, node, &Load::new(name, 4).with("--group", "team"))?;
    }
    node.stop()?;
    node.site().shell("printf '#!/bin/sh\necho stopping\n' | install /dev/stdin /usr/bin/systemctl")?;
    node.start()?;
    mesh.until("it has started", LONG, |_| node.status())?;
    node.stop()?;
    has_no_process(node)?;
    lab.power_off(node.site())?;
    // On a poorer processor it sleeps on.
    let poorer = node.clone().with_variables(&["TEST_CPU_WITHOUT=popcnt"]);
    poorer.power_on()?;
    mesh.until("the misfit is reported", LONG, |_| poorer.complains("lone does not wake"))?;
    poorer.complains("`godwit migrate` it to a site that fits")?;
    // A group can give up its memory without its files.
    for command in [&["stop", "one"][..], &["start", "one", "two"], &["rm", "--force", "one", "two"]] {
        poorer.say(command)?;
    }
    poorer.stop()?;
    node.start()?;
    // No packet is needed.
    mesh.until("it runs again", LONG, |mesh| inspect::quiet(&mesh.nodes, "s1"))?;
    workload.check(&before)
}

#[test]
fn a_checkpoint_that_cannot_be_resumed_is_kept_unless_its_container_has_run() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual().with("ready_sleepers", 0)])?;
    let node = mesh.node(1);
    node.site().lab().injects_faults();
    let (_, workload) = mesh.deploy(node, node, &Load::new("one", 16).with("--volume", "data:/data"))?;
    let pages = "$(find /var/lib/godwit -path '*/sleep/*' -size +8M)";
    let damage = format!("dd if=/dev/urandom of={pages} bs=4k seek=2000 count=1 conv=notrunc");
    workload.acknowledge(1)?;

    // A sleeper that has not run keeps its checkpoint, and wakes from it once the cause is gone.
    let sleeps_on = |command: &str, cause: &str| {
        mesh.until("it refuses to wake", LONG, |_| {
            let refusal = format!("{:#}", node.say(&[command, "one"]).err().context("it runs")?);
            ensure!(refusal.contains(cause) && refusal.contains("`godwit stop` it"), "{refusal}");
            node.complains(&format!("one does not wake: {cause}"))
        })?;
        has_no_process(node)
    };
    let (before, stray) = (workload.remember()?, "$(dirname $(find /var/lib/docker/godwit -type f -name journal))/new");
    node.say(&["sleep", "one"])?;
    node.site().shell(&format!("date >{stray}"))?;
    sleeps_on("wake", "its files were changed")?;
    node.site().shell(&format!("rm {stray}"))?;
    node.say(&["wake", "one"])?;
    workload.check(&before).context("after a stray file")?;

    node.say(&["sleep", "one"])?;
    node.power_cycle()?;
    node.site().shell(&format!("cp {pages} /tmp/pages; {damage}"))?;
    sleeps_on("start", "a page of its checkpoint is damaged")?;
    node.site().shell(&format!("cp /tmp/pages {pages}"))?;
    node.say(&["wake", "one"])?;
    workload.check(&before).context("after a damaged page")?;

    // A container that has run when the harm is found loses its memory.
    for (number, (harm, reported)) in
        (2..).zip([(damage.as_str(), "damaged"), ("docker start $(docker ps -aq)", "started through its engine")])
    {
        workload.acknowledge(number)?;
        let before = workload.count()?;
        node.say(&["sleep", "one"])?;
        node.site().shell(harm)?;
        drop(node.say(&["wake", "one"]));
        let after = mesh.until("it starts from its files", LONG, |_| workload.count())?;
        ensure!(after.instance != before.instance, "it has resumed after {harm}");
        mesh.until("the loss is reported", LONG, |_| node.complains(reported))?;
    }

    // Only `stop` gives up a checkpoint that cannot be restored.
    let before = workload.count()?;
    node.say(&["sleep", "one"])?;
    node.site().shell("echo x >$(find /var/lib/godwit -path '*/sleep/*' -name inventory.img)")?;
    sleeps_on("wake", "")?;
    node.say(&["stop", "one"]).and_then(|_| node.say(&["start", "one"]))?;
    ensure!(mesh.until("it starts from its files", LONG, |_| workload.count())?.instance != before.instance);
    node.complains("stopped without waking")?;

    node.say(&["sleep", "one"])?;
    node.site()
        .shell("for record in $(find /var/lib/godwit -path '*/sleep/*.json' -maxdepth 3); do echo x >$record; done")?;
    node.kill().and_then(|()| node.start())?;
    mesh.until("an unreadable record is reported", LONG, |_| node.complains("unreadable"))?;
    let refusal = node.say(&["deploy", IMAGE, "--stateless", "--sleep-after", "1m"]).err().context("it is deployed")?;
    ensure!(format!("{refusal:#}").contains("cannot sleep"), "{refusal:#}");
    Ok(())
}

#[test]
fn a_docker_without_our_runtime_gets_no_container_and_the_remedy_is_named() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual()])?;
    let (node, site) = (mesh.node(1), mesh.node(1).site());
    let rename_runtime = |from: &str, to: &str| {
        site.shell(&format!(
            r#"sed -i 's/"{from}":/"{to}":/' /etc/docker/daemon.json; kill -HUP $(cat /run/docker.pid)"#
        ))?;
        mesh.until("Docker has reloaded", LONG, |_| site.shell(&format!("docker info | grep 'Runtimes:.*{to}'")))
    };
    rename_runtime("godwit", "other")?;
    // The daemon believes Docker's last answer for this long.
    std::thread::sleep(std::time::Duration::from_secs(3));
    load_image(site)?;
    let refusal = node.say(&["deploy", IMAGE]).err().context("it is deployed")?;
    ensure!(format!("{refusal:#}").contains("godwit doctor --fix"), "{refusal:#}");
    rename_runtime("other", "godwit")?;
    mesh.deploy(node, node, &Load::new("later", 4)).map(drop)
}
