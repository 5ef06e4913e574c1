//! `godwit reboot`, with default settings.
//!
//! The lab has no systemd. Inside each site a script imitates `systemctl`. Its `reboot` only creates a file, upon which the
//! test cycles that site's power. No test on loopback may ask for a reboot: such a site's machine is the developer's.

use anyhow::{Result, ensure};
use godwit_tests::application::{Client, Writer, at_work, root};
use godwit_tests::artifacts::run;
use godwit_tests::fleet::{REPLICAS, under_load};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::mesh::Load;
use godwit_tests::view::Container;
use godwit_tests::wait::LONG;
use godwit_tests::workload::{Workload, load_image};
use godwit_tests::{Mesh, Node};

use crate::applying::says;

const SYSTEMCTL: &str = r"install /dev/stdin /usr/bin/systemctl <<'END'
#!/bin/sh
case $1 in
show) cat /run/godwit.pid ;;
reboot) touch /run/rebooting ;;
is-system-running) [ ! -e /run/rebooting ] || echo stopping ;;
esac
END";

/// Packs only Mosquitto and Bash with their libraries, because the image travels to each site.
const PACK: &str = "set -- /usr/sbin/mosquitto /bin/bash
tar -ch --hard-dereference $@ /srv/mosquitto.conf /etc/passwd /etc/group $(ldd $@ | grep -o '/[^ ]* ' | sort -u)";

/// `till` counts in its memory and, over one connection, in the outside database. It exits when the two differ.
const SERVICES: &str = r"
  broker:
    image: broker
    command: [mosquitto, -c, /srv/mosquitto.conf]
    x-godwit: { site: s1, lan_address: 10.99.0.150 }
  till:
    image: broker
    command:
      - bash
      - -c
      - exec 3<>/dev/tcp/10.99.0.254/6379;
        while echo INCR n >&3 && read -u3 its && [[ $$its == :$$((++n))? ]]; do read -u3 -t.05; done
    x-godwit: { site: s2, lan_address: 10.99.0.151 }
";

/// Sites from `up` and `join`, whose daemons believe that systemd runs them.
pub fn mesh_of(sites: usize, settings: &Settings) -> Result<Mesh> {
    let lab = Lab::up(sites, &[])?;
    let node = |number| {
        let mut node = Node::in_lab(&lab.site(number));
        node.wrapper = ["env", "INVOCATION_ID=1"].map(str::to_owned).into();
        node
    };
    let mut mesh = Mesh::up(node(1), settings)?;
    (2..=sites).try_for_each(|number| mesh.join(node(number), &[], settings)).map(|()| mesh)
}

/// Shuts a site down once its daemon has asked for a reboot.
fn shuts_down(mesh: &Mesh, node: &Node) -> Result<()> {
    let asked = "test -e /run/rebooting || { godwit reboot --status >&2; false; }";
    mesh.until(&format!("{} reboots", node.name), 2 * LONG, |_| node.site().shell(asked))?;
    for other in mesh.others(node) {
        other.site().shell("test ! -e /run/rebooting")?;
    }
    node.stop()?;
    node.site().lab().power_off(node.site())
}

fn owners(node: &Node) -> Result<Vec<(String, String)>> {
    Ok(node.ask::<Vec<Container>>(&["ps"])?.into_iter().map(|one| (one.name, one.owner_name)).collect())
}

#[test]
fn all_sites_reboot_in_turn_and_lose_no_memory_message_or_connection() -> Result<()> {
    let mesh = mesh_of(3, &Settings::default().with("lan_addresses", r#"["10.99.0.128/26"]"#))?;
    let ([s1, s2, s3], mosquitto, redis) = ([1, 2, 3].map(|n| mesh.node(n)), root("mosquitto")?, root("redis")?);
    let outside = |root: &std::path::Path, script: &str| {
        let mut command = s1.site().lab().backbone("chroot");
        command.arg(root).args(["setpriv", "--pdeathsig", "KILL", "sh", "-c", script]);
        command
    };
    let _database = Client::start(outside(&redis, "exec redis-server --protected-mode no --save ''"))?;
    let count = || anyhow::Ok(run(&mut outside(&redis, "redis-cli -h 10.99.0.254 GET n"))?.trim().parse::<u64>()?);
    let established = "ss -Htn state established dst 10.99.0.128/26 | awk '{ print $3, $4 }' | sort";
    let connections = || run(s1.site().lab().backbone("sh").args(["-c", established]));

    load_image(s1.site())?;
    s1.put("/tmp/broker.tar", &outside(&mosquitto, PACK).output()?.stdout)?;
    s1.put("/tmp/compose.yaml", [REPLICAS, SERVICES].concat().as_bytes())?;
    mesh.nodes.iter().try_for_each(|node| node.site().shell(SYSTEMCTL).map(drop))?;
    mesh.has_validators(3)?;
    says(&mesh, "docker import /tmp/broker.tar broker; godwit apply", "shop-web-3 created")?;
    let retain = "mosquitto_pub -h 10.99.0.150 -t retained -m kept -r -q 1";
    mesh.until("the services answer", LONG, |_| {
        run(&mut outside(&mosquitto, retain)).and(count()).and(Workload::published_at(s3.site())?.count())
    })?;
    let client = Client::start(outside(&mosquitto, "exec bash /srv/client.sh 10.99.0.150"))?;
    let messages = Writer::start(client, |number| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        number.to_string()
    });
    at_work(&mesh, &[&messages])?;
    let before = (owners(s1)?, connections()?);
    ensure!(before.0.len() == 5 && before.1.lines().count() == 3, "{before:?}");

    // The asking site goes first. Clients of the replicas enter at a site that is up.
    let reboots = |node: &Node| shuts_down(&mesh, node).and_then(|()| node.power_on());
    let first = under_load(&[s3], || {
        says(&mesh, "godwit reboot --no-wait; godwit reboot --all --no-wait", "s3 waits for its turn")?;
        [s1, s2].into_iter().try_for_each(reboots)
    })?;
    let last = under_load(&[s1], || {
        reboots(s3)?;
        says(&mesh, "godwit reboot --status --wait", "s3 has rebooted without a new problem")
    })?;
    println!("{}{first:?} {last:?}, {} messages", s1.show(&["reboot", "--status"])?, messages.acknowledged());
    first.are_whole().and(last.are_whole())?;

    let (after, counted) = ((owners(s1)?, connections()?), count()?);
    ensure!(after == before, "{before:?}, then {after:?}");
    mesh.until("the till counts on", LONG, |_| {
        ensure!(count()? > counted + 1, "it has stopped at {counted}");
        Ok(())
    })?;
    at_work(&mesh, &[&messages])?;
    ensure!(run(&mut outside(&mosquitto, "mosquitto_sub -h 10.99.0.150 -t retained -C 1 -W 60"))?.trim() == "kept");
    messages.finish().map(drop)
}

#[test]
fn reboots_stop_at_a_site_that_cannot_reboot_or_does_not_come_back() -> Result<()> {
    let mesh = mesh_of(2, &Settings::default())?;
    let (s1, s2, says) = (mesh.node(1), mesh.node(2), |script: &str, expected: &str| says(&mesh, script, expected));
    says("godwit reboot --all --if-needed", "s2 needs no reboot s1 needs no reboot")?;
    says("! godwit reboot --all", "s2 has stopped the reboots: it does not run as systemd's")?;

    for node in &mesh.nodes {
        node.site().shell(&format!("touch /run/reboot-required; {SYSTEMCTL}"))?;
    }
    says("godwit reboot --all --if-needed --timeout 20s --no-wait", "the ledger pauses while s1 reboots")?;
    shuts_down(&mesh, s2)?;
    says("! godwit reboot --status --wait", "it has not reported back in time s1 was not rebooted")?;
    says("! godwit reboot --if-needed", "has not come back healthy")?;
    says("godwit health || true", "no other site reboots until it is healthy")?;
    s2.power_on()?;
    mesh.script_shows("", "godwit reboot --status", "s2 has rebooted without a new problem s1 was not rebooted")?;

    load_image(s1.site())?;
    says(
        "godwit deploy --pin --name cam godwit-workload:latest -- --memory-mb 4; godwit reboot --no-wait",
        "cam cannot leave s1",
    )?;
    shuts_down(&mesh, s1)?;
    s1.power_on()?;
    mesh.script_shows("", "godwit reboot --status", "s1 has rebooted without a new problem (cam ")?;
    mesh.one_copy("cam").map(drop)
}

#[test]
fn reboots_stop_at_a_site_whose_service_crashes_but_not_for_an_older_crash() -> Result<()> {
    let mesh = mesh_of(2, &Settings::default())?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    mesh.nodes.iter().try_for_each(|node| node.site().shell(SYSTEMCTL).map(drop))?;
    s2.site().shell(crate::endings::IMPORT)?;
    s2.site().shell("godwit deploy --no-wait --pin --name old --restart always shell -- sh -c 'sleep 1; exit 3'")?;
    mesh.until("it is in a crash loop", LONG, |_| s2.complains("crash loop"))?;
    says(&mesh, "godwit reboot s2 --no-wait", "")?;
    shuts_down(&mesh, s2)?;
    s2.power_on()?;
    mesh.script_shows("", "godwit reboot --status", "s2 has rebooted")?;

    // It ends soon after the reboot, as on a kernel that lacks something.
    let fragile = "until [ -e /bad ]; do sleep 0.2; done; sleep 3; exit 4";
    s2.site().shell(&format!("godwit deploy --pin --name new --stop-timeout 0 shell -- sh -c '{fragile}'"))?;
    s2.site().shell("godwit rm --force old")?;
    says(&mesh, "godwit reboot --all --no-wait", "")?;
    shuts_down(&mesh, s2)?;
    s2.power_on()?;
    mesh.until("the service has started", LONG, |_| s2.show(&["exec", "new", "sh", "-c", ": >/bad"]))?;
    mesh.script_shows("", "godwit reboot --status", "new at s2 crashed with exit code 4")?;
    s1.site().shell("test ! -e /run/rebooting").map(drop)
}

#[test]
fn a_site_does_not_reboot_if_a_drained_service_crashes_at_its_new_site() -> Result<()> {
    let mesh = mesh_of(2, &Settings::default())?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    s2.site().shell(&format!("{SYSTEMCTL}\n{}", crate::endings::IMPORT))?;
    s2.site().shell("godwit deploy --name web shell -- sh -c 'until [ -e /bad ]; do sleep 0.2; done; exit 4'")?;
    says(&mesh, "godwit reboot s2 --no-wait", "")?;
    mesh.until("the service has arrived", LONG, |_| {
        ensure!(owners(s1)? == [("web".to_owned(), "s1".to_owned())], "it is still at s2");
        // The exec may end with its container.
        drop(s1.show(&["exec", "web", "sh", "-c", ": >/bad"]));
        s1.complains("web at s1 crashed")
    })?;
    mesh.script_shows("", "godwit reboot --status", "s2 has stopped the reboots: after its drain, web at s1 crashed")?;
    s2.site().shell("test ! -e /run/rebooting").map(drop)
}

#[test]
fn stateless_replicas_leave_one_at_a_time() -> Result<()> {
    let mesh = mesh_of(2, &Settings::default())?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    load_image(s1.site())?;
    s2.site().shell(SYSTEMCTL)?;
    s1.site().shell("godwit deploy --name web --stateless --replicas 4 godwit-workload:latest -- --memory-mb 4")?;
    mesh.until("each site has two replicas", LONG, |_| {
        let fleet = s1.fleet("web")?;
        ensure!(fleet.ready_at() == ["s1", "s1", "s2", "s2"], "{fleet:?}");
        Ok(())
    })?;
    s1.say(&["reboot", "s2", "--no-wait"])?;
    shuts_down(&mesh, s2)?;
    says(&mesh, "godwit log -n 256 | grep -oE '  (offer|done)  '", "offer done offer done")
}

#[test]
fn a_reboot_waits_until_another_site_accepts_its_containers() -> Result<()> {
    let mesh = mesh_of(2, &Settings::default())?;
    let (s1, s2) = (mesh.node(1), mesh.node(2));
    s2.site().shell(SYSTEMCTL)?;
    s1.say(&["drain", "--no-wait"])?;
    let (_, workload) = mesh.deploy(s2, s1, &Load::new("db", 4))?;
    let before = workload.remember()?;
    s1.say(&["reboot", "s2", "--no-wait"])?;
    mesh.script_shows("", "godwit drain s2 --status", "db has not finished moving")?;
    s1.say(&["drain", "--off"])?;
    shuts_down(&mesh, s2)?;
    workload.check(&before)
}
