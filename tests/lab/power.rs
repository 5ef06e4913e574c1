//! The boot after a power cut of all sites, whose disks lose what was not synced, and after a shutdown.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

use crate::applying::{MAKE_IMAGE, says};
use crate::shared::all_pass;

/// `app` exits unless `db` has written this boot's marker, which takes `db` three seconds. `once` stays up only if it runs again.
const PROJECT: &str = "
name: boot
x-base: &base { image: shell, user: root, stop_signal: SIGKILL, x-godwit: { site: s1 } }
services:
  db:
    <<: *base
    entrypoint: [sh, -c, 'sleep 3; touch /shared/ready; exec sleep infinity']
    healthcheck: { test: 'test -e /shared/ready', interval: 1s, retries: 100 }
    volumes: [/run/shared:/shared]
  app:
    <<: *base
    entrypoint: [sh, -c, 'test -e /shared/ready && exec sleep infinity']
    depends_on: { db: { condition: service_healthy } }
    volumes: ['/run/shared:/shared:ro']
";

const DEPLOY: &str = r#"
godwit deploy --name once shell -- sh -c 'test ! -e /ran || exec sleep infinity; touch /ran; sync /ran /'
for name in written quiet; do
    godwit deploy --name $name --volume $name:/data shell -- sh -c 'test -e /data/value || echo old >/data/value; exec sleep infinity'
done
mkdir /run/shared; godwit apply --file /tmp/boot.yaml"#;

/// Overwrites a file in place and leaves its time as it was, as a power cut after `fdatasync` may.
const OVERWRITE: &str = "touch -r /data/value /dev/shm/time; echo new 1<>/data/value; \
    touch -r /dev/shm/time /data/value; sync /data/value";

/// For three sites with [disks of their own](godwit_tests::lab::OWN_DISKS), and no container.
pub fn a_boot_keeps_synced_writes_and_a_projects_order_and_repeats_no_finished_container(mesh: &Mesh) -> Result<()> {
    let owner = mesh.node(1);
    owner.site().shell(&MAKE_IMAGE.replace("which ", "which sync touch "))?;
    owner.put("/tmp/boot.yaml", PROJECT.as_bytes())?;
    says(mesh, DEPLOY, "boot-app created")?;
    for name in ["written", "quiet"] {
        owner.say(&["update", name, "--on-site-loss", "resume", "--checkpoint-every", "1h"])?;
    }
    ["written", "quiet"].into_iter().try_for_each(|name| mesh.standby(owner, name).map(drop))?;
    let is = |name: &str, state: &str| {
        let line = owner.line(name)?;
        ensure!(line["state"] == state, "{name} is not {state}: {line}");
        Ok(line)
    };
    mesh.until("a container has finished", LONG, |_| is("once", "stopped"))?;
    owner.say(&["exec", "written", "--", "sh", "-c", OVERWRITE])?;

    mesh.nodes.iter().rev().try_for_each(|node| node.power_off())?;
    mesh.nodes.iter().rev().try_for_each(|node| node.site().lab().power_on(node.site()))?;
    owner.site().shell("mkdir /run/shared")?;
    mesh.nodes.iter().rev().try_for_each(|node| node.start())?;
    let value =
        mesh.until("the container runs", LONG, |_| owner.show(&["exec", "written", "--", "cat", "/data/value"]))?;
    mesh.until("the other runs", LONG, |_| owner.show(&["exec", "quiet", "--", "cat", "/data/value"]))?;
    let settled = format!("test ! -e {0}/restarted && test -z \"$(ls {0}/ended)\"", owner.data());
    mesh.until("the owner has dealt with all containers", LONG, |_| owner.site().shell(&settled))?;
    mesh.until("the sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    let has_memory = |name: &str, expected: bool| {
        let line = is(name, "running")?;
        ensure!(line["memory_loss"].is_null() == expected, "{line}");
        Ok(())
    };
    let is_kept = || {
        ensure!(value.trim() == "new", "the synced write is lost");
        mesh.until("the lost memory is reported", LONG, |_| has_memory("written", false))
    };
    let runs = |name: &str| owner.say(&["exec", name, "--", "sleep", "1"]).map(drop);
    all_pass([is_kept(), has_memory("quiet", true), runs("boot-app"), is("once", "stopped").map(drop)])
        .map_err(|why| mesh.explained(why))
}

/// `db` has a host path, and so is stopped in place of a sleep. The test decides when it is healthy.
const HALF_ASLEEP: &str = "
name: boot
x-base: &base { image: shell, user: root, entrypoint: [sleep, infinity], stop_signal: SIGKILL }
services:
  db:
    <<: *base
    healthcheck: { test: 'test -e /shared/ready', interval: 1s, retries: 100 }
    volumes: [/run/shared:/shared]
  app: { <<: *base, depends_on: { db: { condition: service_healthy } } }
";

#[test]
fn a_shutdown_puts_a_service_to_sleep_and_the_boot_wakes_it_once_its_dependency_is_healthy() -> Result<()> {
    let mesh = crate::rebooting::mesh_of(1, &Settings::default())?;
    let (node, host) = (mesh.node(1), mesh.node(1).site());
    host.shell(MAKE_IMAGE)?;
    node.put("/tmp/compose.yaml", HALF_ASLEEP.as_bytes())?;
    says(&mesh, "mkdir /run/shared; touch /run/shared/ready; godwit apply", "boot-app created")?;
    says(&mesh, "godwit exec boot-app -- sh -c 'echo kept >/dev/shm/memory'", "")?;
    // The host path keeps this job from sleeping, and it answers the stop signal with exit code 0.
    let job = "godwit deploy --name job --schedule '0 0 29 2 *' -v /run/shared:/shared shell -- \
        sh -c 'trap \"exit 0\" TERM; : >/shared/began; sleep infinity & wait'";
    says(&mesh, &format!("{job}; godwit start job"), "")?;
    mesh.until("the job runs", LONG, |_| host.shell("test -e /run/shared/began"))?;
    host.shell("printf '#!/bin/sh\necho stopping\n' | install /dev/stdin /usr/bin/systemctl")?;
    node.stop()?;
    host.lab().power_off(host)?;
    host.lab().power_on(host)?;
    host.shell("mkdir /run/shared")?;
    node.start()?;

    let is_asleep = |expected: bool| {
        let line = node.line("boot-app")?;
        ensure!((line["asleep"] == true) == expected, "{line}");
        Ok(())
    };
    mesh.until("the dependency runs", LONG, |_| node.say(&["exec", "boot-db", "--", "sleep", "3"]))?;
    is_asleep(true)?;
    host.shell("touch /run/shared/ready")?;
    mesh.until("the service wakes without a packet", LONG, |_| is_asleep(false))?;
    mesh.until("the job's run begins again", LONG, |_| host.shell("test -e /run/shared/began"))?;
    says(&mesh, "godwit history job", "interrupted")?;
    says(&mesh, "godwit exec boot-app -- cat /dev/shm/memory", "kept")
}
