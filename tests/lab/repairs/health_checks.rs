//! An image's health check stands in the way of no move and no checkpoint.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use godwit_tests::application::Client;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::Value;

/// Makes the image `checked` of a few of the site's programs, with the health check `$check`. It serves a UNIX socket, to which
/// `perl /tmp/client` connects for half a second.
const IMAGE: &str = r#"
open='socket S, 1, 1, 0; $name = pack "Sa*", 1, "/tmp/socket";'
echo "$open" 'bind S, $name; listen S, 9; while (1) { accept C, S; <C>; close C }' >/tmp/server
echo "$open" 'connect S, $name or die; select undef, undef, undef, 0.5' >/tmp/client
set -- /bin/sh /bin/sleep /bin/perl
{ printf '%s\n' "$@" /tmp/server /tmp/client; ldd "$@" | grep -o '/[^ ]*\.so[^ ]*'; } | sort -u | tar -c --dereference -T - |
  docker import -c "HEALTHCHECK --interval=1s --timeout=1h CMD $check" -c 'CMD ["perl", "/tmp/server"]' -c 'STOPSIGNAL KILL' - checked"#;

const ENDLESS: &str = "sleep 3000; true";
const CONNECTING: &str = "perl /tmp/client";

fn make_image(node: &Node, check: &str) -> Result<()> {
    node.site().shell(&format!("check='{check}'{IMAGE}")).map(drop)
}

/// Moves the container `checked` while so many endless checks run in it.
fn moves_during(mesh: &Mesh, checks: usize, from: &str, to: &str) -> Result<()> {
    let source = mesh.named(from)?;
    mesh.until("its check runs", LONG, |_| {
        source.site().shell(&format!("test $(pgrep -cxf 'sleep 3000') = {checks}"))
    })?;
    source.say(&["check", "checked"])?;
    mesh.moves_and_settles("checked", from, to)
}

pub fn a_running_one_is_no_obstacle(mesh: &Mesh) -> Result<()> {
    let home = mesh.node(1);
    make_image(home, ENDLESS)?;
    // With this limit, CRIU opens no descriptor in the first process. The differential test has only children of that kind.
    home.say(&["deploy", "-d", "--name", "checked", "--ulimit", "nofile=60", "checked"])?;
    moves_during(mesh, 1, "s1", "s3")?;
    moves_during(mesh, 1, "s3", "s1")?;
    home.site().shell("test $(docker inspect -f '{{json .State.Health}}' $(docker ps -q)) = null")?;
    home.say(&["rm", "--force", "checked"]).map(drop)
}

/// Godwit 0.2.0 and older left the image's check on in Docker's configuration of a container. The test puts it back there.
#[test]
fn dockers_own_check_in_a_container_of_the_third_release_is_ended_and_a_users_command_is_not() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::usual(); 2])?;
    let old = mesh.node(1);
    make_image(old, ENDLESS)?;
    old.say(&["deploy", "-d", "--name", "checked", "checked"])?;
    old.say(&["stop", "checked"])?;
    let check = format!(r#"s/"Test":\["NONE"\]/"Test":["CMD-SHELL","{ENDLESS}"]/"#);
    old.site().shell(&format!("sed -i '{check}' /var/lib/docker/containers/*/config.v2.json; sync"))?;
    // Docker reads that file at its start.
    old.power_cycle()?;
    mesh.until("the site is back", LONG, |_| old.get("/v1/health"))?;
    old.say(&["start", "checked"])?;

    old.site().shell("docker exec -d $(docker ps -q) sleep 4000")?;
    let pid = mesh.until("the command runs", LONG, |_| old.site().shell("pgrep -xf 'sleep 4000'"))?;
    let refusal = old.say(&["migrate", "checked", "--wait"]).err().context("it has moved")?;
    ensure!(format!("{refusal:#}").contains("docker exec"), "{refusal:#}");
    old.site().shell(&format!("kill {pid}"))?;
    moves_during(&mesh, 2, "s1", "s2")?;
    moves_during(&mesh, 1, "s2", "s1")
}

/// The lab fails if one of the checkpoints does.
#[test]
fn a_group_is_copied_and_moves_while_its_checks_connect_to_it() -> Result<()> {
    let mesh =
        Mesh::joined_in_lab(&[], &["docker", "runc", "runc"].map(|engine| Settings::usual().with("engine", engine)))?;
    let home = mesh.node(1);
    make_image(home, CONNECTING)?;
    for name in ["one", "other"] {
        home.say(&["deploy", "-d", "--name", name, "--group", "pair", "checked"])?;
    }
    home.say(&["update", "one", "--on-site-loss", "resume", "--checkpoint-every", "1s"])?;
    for (from, to) in [("s1", "s2"), ("s2", "s1")] {
        let owner = mesh.named(from)?;
        all_are_healthy(&mesh, owner, 2)?;
        (0..5).try_for_each(|_| mesh.fresh_standby(owner, "one").map(drop))?;
        mesh.moves_and_settles("one", from, to)?;
    }
    Ok(())
}

#[test]
fn ten_services_are_drained_five_times_on_a_busy_machine() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default().with("return_after_drain", false); 2])?;
    let home = mesh.node(1);
    make_image(home, CONNECTING)?;
    let services: Vec<_> = (0..10).map(|number| format!("  app{number}: {{ image: checked }}\n")).collect();
    home.put("/tmp/compose.yaml", format!("name: ten\nservices:\n{}", services.concat()).as_bytes())?;
    home.say(&["apply", "-f", "/tmp/compose.yaml"])?;

    let spin = |_| {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "sh", "-c", "while :; do :; done"]);
        Client::start(command)
    };
    let _load = (0..std::thread::available_parallelism()?.get()).map(spin).collect::<Result<Vec<_>>>()?;
    for node in mesh.nodes.iter().cycle().take(5) {
        all_are_healthy(&mesh, node, 10)?;
        node.say(&["drain", "--wait"]).map_err(|why| mesh.explained(why))?;
        node.say(&["drain", "--off"])?;
    }
    all_are_healthy(&mesh, mesh.node(2), 10)?;
    let offers = home.offers()?;
    ensure!(offers.iter().filter(|offer| offer.state == "done").count() == 50, "{offers:#?}");
    // An offer without a bid is no handoff.
    let aborted: Vec<_> = offers.iter().filter(|offer| offer.state != "done" && !offer.bids.is_empty()).collect();
    ensure!(aborted.is_empty(), "{aborted:#?}");
    Ok(())
}

fn all_are_healthy(mesh: &Mesh, owner: &Node, count: usize) -> Result<()> {
    mesh.until("all are healthy", LONG, |_| {
        let all: Vec<Value> = owner.ask(&["ps"])?;
        let is_well = |one: &&Value| one["local"] == true && one["health"] == "healthy" && one["offer"].is_null();
        ensure!(all.iter().filter(is_well).count() == count, "{all:?}");
        Ok(())
    })
}
