//! A restore gives back data: lineages, single volumes, the slots of fleets, jobs, and a site that is cut off.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::vehicle::Vehicle;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use serde_json::{Value, json};

use super::{IDLE, add_sftp_store, add_store, godwit, import_busybox, inside, refused, serve_sftp, text};
use crate::alone::says;
use crate::shared::all_pass;

/// Runs scenarios in one lab whose store is at the first site, and reports the failure of each.
fn check(sites: usize, scenarios: &[fn(&Mesh) -> Result<()>]) -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default(); sites])?;
    let first = mesh.node(1);
    import_busybox(first)?;
    make_quick_repository(first, "/srv/nas")?;
    if sites == 1 {
        add_store(first, "nas /srv/nas")?;
    } else {
        serve_sftp(first).and_then(|()| add_sftp_store(first, first))?;
    }
    all_pass(scenarios.iter().map(|run| run(&mesh))).map_err(|why| mesh.explained(why))
}

fn write(node: &Node, container: &str, word: &str) -> Result<()> {
    inside(node, container, &format!("mkdir -p /data; echo {word} >/data/f")).map(drop)
}

fn has(node: &Node, container: &str, word: &str) -> Result<()> {
    let found = inside(node, container, "cat /data/f")?;
    ensure!(found == word, "{container} has `{found}` instead of `{word}`");
    Ok(())
}

fn back_up(node: &Node, what: &str) -> Result<Value> {
    Ok(godwit(node, &format!("backup create {what}"))?["backup"].take())
}

fn restore(node: &Node, arguments: &str) -> Result<Value> {
    godwit(node, &format!("backup restore {arguments}"))
}

#[test]
fn a_restore_gives_the_data_that_is_meant() -> Result<()> {
    check(1, &[empty_successor, without_volumes, jobs, running_job, one_volume, removed_fleet, vehicles])
}

#[test]
fn a_restore_loses_no_data_or_setting_silently() -> Result<()> {
    check(1, &[crash_loop, changed_during_the_download, anonymous_volumes])
}

#[test]
fn a_lineage_moves_and_a_member_is_restored_after_the_loss_of_its_site() -> Result<()> {
    check(3, &[moves, lost_site])
}

#[test]
fn a_cut_off_site_restores_its_own_containers() -> Result<()> {
    check(2, &[cut_off])
}

fn empty_successor(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    let db = "{ image: busybox, command: [sleep, '100000'], stop_signal: SIGKILL, volumes: ['db:/data'] }";
    node.put("/tmp/compose.yaml", format!("name: shop\nvolumes: {{ db: }}\nservices: {{ db: {db} }}").as_bytes())?;
    says(node, "godwit apply; godwit backup create shop-db; godwit down; godwit apply", "")?;
    write(node, "shop-db", "orders")?;
    let good = back_up(node, "shop-db")?;
    ensure!(restore(node, "shop-db --replace")?["backup"] == good);
    says(node, "godwit down --volumes; godwit apply", "")?;
    let empty = back_up(node, "shop-db")?;
    for listed in [&good, &empty] {
        refused(restore(node, "shop-db --replace"), text(&listed["backup"]))?;
    }
    let id = text(&good["backup"]);
    says(node, &format!("godwit backup restore {id} --replace"), &format!("restored {id}"))?;
    ensure!(good["project"] == "shop" && back_up(node, "shop-db")?["volumes"] == good["volumes"], "{good}");
    has(node, "shop-db", "orders")
}

fn without_volumes(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    godwit(node, &format!("deploy --name notes {IDLE}"))?;
    for word in ["one", "two"] {
        write(node, "notes", word)?;
        says(node, "godwit backup create notes; godwit backup restore notes --replace", "")?;
        has(node, "notes", word)?;
    }
    says(node, &format!("godwit rm --force notes; godwit deploy --name notes {IDLE}; godwit backup create notes"), "")?;
    refused(restore(node, "notes --replace"), "2 lineages")
}

fn crash_loop(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    let script = "godwit deploy --name db --restart always --stop-timeout 0 -v rows:/data busybox -- \
        sh -c 'while test ! -e /data/bad; do sleep 0.1; done; exit 1'
        godwit backup create db; godwit exec db touch /data/bad || true";
    says(node, script, "")?;
    // By then the pauses between two runs last for seconds.
    mesh.until("it crashes again and again", LONG, |_| {
        ensure!(node.line("db")?["restarts"].as_u64() >= Some(3));
        Ok(())
    })?;
    restore(node, "--volume rows --replace")?;
    inside(node, "db", "test ! -e /data/bad").map(drop)
}

/// A wrapper of restic gives the container a schedule while the restore reads the store.
fn changed_during_the_download(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    says(node, &format!("godwit deploy --name kv {IDLE}; godwit backup create kv"), "")?;
    let wrapper = r#"#!/bin/sh
        case " $* " in *" restore "*) /usr/local/bin/godwit update kv --backup-every 7h >/dev/null 2>&1 ;; esac
        exec /usr/bin/restic "$@""#;
    node.put("/usr/local/sbin/restic", wrapper.as_bytes())?;
    says(node, "chmod 755 /usr/local/sbin/restic; godwit backup restore kv --replace; rm /usr/local/sbin/restic", "")?;
    mesh.until("the schedule has lasted", LONG, |_| {
        ensure!(super::status(node, "kv")?["schedule"]["every_ms"] == 7 * 3_600_000);
        Ok(())
    })?;
    says(node, "godwit rm --force kv; godwit backup restore kv", "the settings of the backup's time").map(drop)
}

fn anonymous_volumes(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    says(node, &format!("godwit deploy --name till --every-site -v /data {IDLE}; godwit backup create till"), "")?;
    godwit(node, "rm --force till")?;
    refused(restore(node, "till"), "anonymous volume at /data is not restored")?;
    let web = "image: busybox, command: [sleep, '100000'], stop_signal: SIGKILL, volumes: [/data]";
    let file = format!("name: shop\nservices: {{ web: {{ {web}, deploy: {{ replicas: 2 }} }} }}");
    node.put("/tmp/compose.yaml", file.as_bytes())?;
    says(node, "godwit apply", "")?;
    let created = godwit(node, "backup create shop")?["backups"].take();
    ensure!(created.as_array().map(Vec::len) == Some(2), "a replica's volume is left out: {created}");
    Ok(())
}

fn jobs(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    says(node, "godwit deploy --name dump --schedule '0 3 29 2 *' busybox true", "")?;
    for (before, is_suspended) in [("true", false), ("godwit stop dump", true)] {
        says(node, &format!("{before}; godwit backup create dump; godwit backup restore dump --replace"), "")?;
        let job: Value = serde_json::from_str(&node.get("/v1/containers/dump/runs")?)?;
        ensure!(job["next_ms"].is_null() == is_suspended && job["runs"] == json!([]), "after `{before}`: {job}");
    }
    Ok(())
}

fn running_job(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    says(node, &format!("godwit deploy --name report --schedule '0 3 29 2 *' -e V=one {IDLE}"), "")?;
    back_up(node, "report")?;
    says(node, "godwit update report -e V=two; godwit start report; godwit update report -e W=1", "after its run")?;
    let notes = restore(node, "report --replace")?["notes"].to_string();
    for expected in ["in: env.V. `godwit apply`", "--volume", "is dropped: env.W", "history of report", "begins again"]
    {
        ensure!(notes.contains(expected), "`{expected}` is not in {notes}");
    }
    mesh.until("the run is repeated", LONG, |_| inside(node, "report", "env | grep V=one").map(drop))
}

fn one_volume(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    godwit(node, &format!("deploy --name app --group pair -v files:/data -v logs:/logs {IDLE}"))?;
    godwit(node, &format!("deploy --name side --group pair -v files:/data {IDLE}"))?;
    write(node, "app", "one")?;
    let whole = back_up(node, "app")?;
    write(node, "app", "two")?;
    let lone = back_up(node, "--volume files")?;
    ensure!(
        lone["containers"] == json!([]) && lone["volumes"] == json!({ "files": whole["volumes"]["files"] }),
        "{lone}"
    );
    inside(node, "app", "echo three | tee /data/f /logs/f /f")?;
    refused(restore(node, "--volume files"), "--replace")?;
    refused(restore(node, "app --volume other"), "files, logs")?;
    refused(restore(node, "--volume files --name ../up"), "not valid")?;
    let restored = restore(node, "--volume files --replace")?;
    ensure!(restored["backup"] == lone && inside(node, "app", "cat /data/f /logs/f /f")? == "two\nthree\nthree");
    restore(node, "app --volume files --replace")?;
    has(node, "side", "one")?;

    let aside = text(&restored["kept_aside"]["files"]);
    ensure!(back_up(node, &format!("--volume {aside}"))?["volumes"][aside] == lone["volumes"]["files"]);
    refused(restore(node, &format!("--volume {aside}")), "may be newer")?;
    restore(node, &format!("--volume {aside} --name copy"))?;
    godwit(node, &format!("deploy --name reader -v copy:/data {IDLE}"))?;
    has(node, "reader", "three")
}

fn removed_fleet(mesh: &Mesh) -> Result<()> {
    let (node, deploy) = (mesh.node(1), format!("deploy --name till --every-site -v sales:/data {IDLE}"));
    godwit(node, &deploy)?;
    write(node, "till-s1", "monday")?;
    back_up(node, "till-s1")?;
    write(node, "till-s1", "tuesday")?;
    godwit(node, "rm --force till")?;
    let restored = restore(node, "till-s1 --replace")?;
    ensure!(restored["containers"] == json!([]), "a container outside the fleet blocks the slot: {restored}");
    godwit(node, &deploy.replace("-v", "-p 9000:9000 -v"))?;
    has(node, "till-s1", "monday")?;
    write(node, "till-s1", "friday")?;
    restore(node, "till-s1 --replace").context("the fleet has gained a port")?;
    has(node, "till-s1", "monday")
}

fn vehicles(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    godwit(node, &format!("deploy --name trip --each-client -v trips:/data {IDLE}"))?;
    let vans = [Vehicle::enroll(mesh, "van1")?, Vehicle::enroll(mesh, "van2")?];
    let names = vans.each_ref().map(|van| format!("trip-{:.16}", van.id));
    vans.iter().try_for_each(Vehicle::start_client)?;
    let serve = || {
        mesh.until("both members serve", LONG, |_| {
            (node.fleet("trip")?.ready_at().len() == 2).then_some(()).context("no")
        })
    };
    for name in &names {
        serve()?;
        write(node, name, name)?;
        back_up(node, name)?;
        let restored = restore(node, &format!("{name} --replace"))?;
        ensure!(restored["containers"][0]["name"] == *name, "{name}: {restored}");
    }
    godwit(node, &format!("sleep {}", names[1]))?;
    restore(node, &format!("{} --slot {} --replace", names[0], vans[1].id))?;
    has(node, &names[1], &names[0])
}

fn moves(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    godwit(node, &format!("deploy --name db -v db:/data {IDLE}"))?;
    write(node, "db", "orders")?;
    let lineages = back_up(node, "db")?["volumes"].take();
    for step in [
        "godwit migrate db --to s2",
        "godwit update db -e VERSION=2",
        "godwit migrate db --restart --to s3",
        "godwit rm --force db; godwit volume move db --to s2",
    ] {
        says(node, step, "")?;
        let now = mesh.until("the handoff has ended", LONG, |_| back_up(node, "--volume db"))?;
        ensure!(lineages["db"].is_string() && now["volumes"] == lineages, "after `{step}`: {now}");
    }
    Ok(())
}

fn lost_site(mesh: &Mesh) -> Result<()> {
    let (node, lost) = (mesh.node(1), mesh.node(3));
    godwit(node, &format!("deploy --name till --every-site -p 9000:9000 -v sales:/data {IDLE}"))?;
    write(node, "till-s3", "monday")?;
    back_up(node, "till-s3")?;
    inside(node, "till-s3", "echo tuesday >/data/f; sync")?;
    lost.power_off()?;
    mesh.until("the lost site can be given up", LONG, |_| node.say(&["abandon", "s3"]))?;
    mesh.until("its member has left the ledger", LONG, |_| node.container("till-s3").err().context("it is there"))?;
    let restored = restore(node, "till-s3 --site s1")?;
    ensure!(restored["volumes"] == json!(["sales-s3"]) && restored["containers"] == json!([]), "{restored}");
    ensure!(restored["backup"]["fleet"] == "till" && restored["backup"]["slot"] == "s3", "{restored}");

    refused(restore(node, "till-s3 --slot s2"), "--replace")?;
    ensure!(restore(node, "till-s3 --slot s2 --replace")?["containers"][0]["name"] == "till-s2");
    has(node, "till-s2", "monday")?;
    lost.power_on()?;
    mesh.until("the fleet has filled the slot", 2 * LONG, |_| has(node, "till-s3", "monday"))
}

fn cut_off(mesh: &Mesh) -> Result<()> {
    let (first, shop, lab) = (mesh.node(1), mesh.node(2), mesh.node(1).site().lab());
    add_store(shop, "disk /srv/disk")?;
    godwit(first, &format!("deploy --name till --every-site -v sales:/data {IDLE}"))?;
    let address = godwit(first, &format!("deploy --site s2 --name db -v db:/data {IDLE}"))?["address"].take();
    godwit(first, &format!("deploy --site s2 --name pinned --pin -v pinned:/data {IDLE}"))?;
    mesh.nodes.iter().try_for_each(|node| node.say(&["tenant", "add", "acme"]).map(drop))?;
    godwit(first, &format!("deploy --site s2 --name guest --tenant acme -v guest:/data {IDLE}"))?;
    let names = ["db", "till-s2", "pinned", "guest"];
    for name in names {
        write(shop, name, "good")?;
        back_up(shop, &format!("{name} --store disk"))?;
        write(shop, name, "bad")?;
    }
    lab.cut_off(shop.site())?;
    // The site notices the cut in the middle of the first restore.
    ensure!(restore(shop, "db --store disk --replace")?["containers"][0]["address"] == address);
    restore(shop, "till-s2 --store disk --replace")?;
    restore(shop, "pinned --store disk --replace")?;
    refused(restore(shop, "guest --tenant acme --store disk --replace"), "--volume")?;
    has(shop, "guest", "bad")?;
    restore(shop, "--volume guest --tenant acme --store disk --replace")?;
    names.iter().try_for_each(|name| has(shop, name, "good"))?;
    lab.heal()?;
    mesh.until("the mesh has the restored containers", LONG, |_| {
        names.iter().try_for_each(|name| has(first, name, "good"))
    })
}
