//! Two sites share a store. s2 serves it, and its clock is an hour ahead, so its restic takes each lock of s1 for stale.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Lab, Mesh, Node};
use serde_json::Value;

use super::schedules::{SHARED, hold_lock, release_lock, write_and_back_up};
use super::{IDLE, add_sftp_store, backups, godwit, import_busybox, inside, restic, serve_sftp, text};

const STORE: &str = "/srv/nas";

/// The daemon gives restic an environment of its own.
const SHIFTED_RESTIC: &[u8] =
    b"#!/bin/sh\nLD_PRELOAD=/opt/godwit/clock.so GODWIT_LAB_CLOCK=/opt/godwit/clock-s2 exec /usr/bin/restic \"$@\"\n";

/// s1 has the container `db`, and reaches the store at 1 MB/s. s2 has `cam`.
fn two_sites() -> Result<Mesh> {
    let (lab, settings) = (Lab::up(2, &["--rate", "8mbit"])?, Settings::default());
    let (mut mesh, ahead) = (Mesh::up(Node::in_lab(&lab.site(1)), &settings)?, lab.site(2));
    ahead.shift_clock(3600)?;
    ahead.put(SHIFTED_RESTIC, "/usr/local/sbin/restic")?;
    ahead.shell("chmod 755 /usr/local/sbin/restic")?;
    mesh.join(Node::in_lab(&ahead), &[], &settings)?;
    mesh.until("s2 goes by the mesh's time", LONG, |mesh| {
        ensure!(mesh.node(2).logged("continuing with the mesh's time")? > 0, "it has not restarted");
        mesh.agree(&mesh.nodes)
    })?;
    serve_sftp(mesh.node(2))?;
    make_quick_repository(mesh.node(2), STORE)?;
    add_sftp_store(mesh.node(1), mesh.node(2))?;
    for (node, name) in mesh.nodes.iter().zip(["db", "cam"]) {
        import_busybox(node)?;
        godwit(node, &format!("deploy --name {name} -v {name}:/data {IDLE}"))?;
    }
    Ok(mesh)
}

fn locks(server: &Node) -> Result<usize> {
    Ok(server.site().shell(&format!("ls {STORE}/locks"))?.lines().filter(|name| name.len() == 64).count())
}

/// Replaces a container's large file, and returns its checksum.
fn fill(node: &Node, container: &str, megabytes: u32) -> Result<String> {
    inside(node, container, &format!("head -c {megabytes}000000 /dev/urandom >/data/large; md5sum /data/large"))
}

fn create(node: &Node, container: &str) -> Result<String> {
    Ok(text(&godwit(node, &format!("backup create {container}"))?["backup"]["backup"]).to_owned())
}

fn restore_and_compare(node: &Node, backup: &str, copy: &str, checksum: &str) -> Result<()> {
    godwit(node, &format!("backup restore {backup} --name {copy}"))?;
    ensure!(inside(node, copy, "md5sum /data/large")? == checksum, "{backup} has other data");
    node.say(&["rm", "--force", copy]).map(drop)
}

#[test]
fn only_a_crashed_sites_lock_is_removed_and_retention_spares_a_restore() -> Result<()> {
    let mesh = two_sites()?;
    crate::shared::all_pass([live_lock, crash, slow_restore].map(|scenario| scenario(&mesh)))
}

fn live_lock(mesh: &Mesh) -> Result<()> {
    let ahead = mesh.node(2);
    hold_lock(ahead, STORE, SHARED)?;
    create(ahead, "cam")?;
    let left = locks(ahead)?;
    restic(ahead, STORE, "unlock")?;
    ensure!(locks(ahead)? == 0, "restic's own clock is not ahead");
    release_lock(ahead)?;
    ensure!(left == 1, "the site has removed a live lock");
    Ok(())
}

fn crash(mesh: &Mesh) -> Result<()> {
    let (node, server) = (mesh.node(1), mesh.node(2));
    fill(node, "db", 20)?;
    let sender = node.clone();
    let upload = thread::spawn(move || create(&sender, "db"));
    until("the upload has its lock", LONG, || (locks(server)? == 1).then_some(()).context("there is none"))?;
    node.kill()?;
    ensure!(upload.join().is_ok_and(|created| created.is_err()) && locks(server)? == 1);
    let keys = node.site().shell("ls /run/godwit/restic-*/key")?;
    node.start()?;
    mesh.until("the site is back", LONG, |_| inside(node, "db", "rm -f /data/large"))?;
    create(node, "db")?;
    ensure!(locks(server)? == 0, "the crashed restic's lock is still there");
    keys.lines().try_for_each(|key| node.site().shell(&format!("test ! -e {key}")).map(drop))
}

/// The schedule of `cam` expires its only backup while s1 reads that.
fn slow_restore(mesh: &Mesh) -> Result<()> {
    let (slow, owner) = (mesh.node(1), mesh.node(2));
    let checksum = fill(owner, "cam", 40)?;
    godwit(owner, "update cam --backup-every 10s --backup-keep 9")?;
    write_and_back_up(mesh, owner, "cam", "one")?;
    let wanted = backups(owner, "cam")?.pop().context("no backup")?;
    inside(owner, "cam", "rm /data/large")?;
    let (reader, id) = (slow.clone(), text(&wanted["backup"]).to_owned());
    let restore = thread::spawn(move || restore_and_compare(&reader, &id, "copy", &checksum));
    until("the download has begun", LONG, || {
        slow.site().shell(&format!("ls {}/uploads/backup-*/volumes", slow.data()))
    })?;
    godwit(owner, "update cam --backup-keep 1")?;
    ["two", "three"].iter().try_for_each(|word| write_and_back_up(mesh, owner, "cam", word))?;
    restore.join().ok().context("a panic")??;
    mesh.until("only the newest backup and the restored one are left", 2 * LONG, |_| {
        let left = Vec::from_iter(backups(owner, "cam")?.into_iter().filter(|one| one["scheduled"] == true));
        ensure!(left.len() == 2 && left[0] == wanted, "{left:?}");
        Ok(())
    })
}

/// Repeats a step for ten minutes with a pause, and returns how often it has returned true.
fn repeat(pause_s: u64, mut step: impl FnMut(u32) -> Result<bool>) -> Result<u32> {
    let (began, mut count) = (Instant::now(), 0);
    while began.elapsed() < Duration::from_secs(600) {
        count += u32::from(step(count)?);
        thread::sleep(Duration::from_secs(pause_s));
    }
    Ok(count)
}

/// Deletes a backup and prunes the store. Returns false if other work has kept it locked.
fn prune(node: &Node, backup: &str) -> Result<bool> {
    match node.say(&["backup", "rm", backup]) {
        Err(why) if format!("{why:#}").contains("is locked") => Ok(false),
        removed => removed.map(|_| true),
    }
}

#[test]
fn backups_prunes_and_slow_restores_overlap_for_ten_minutes_and_leave_the_store_whole() -> Result<()> {
    let mesh = two_sites()?;
    let (slow, ahead) = (mesh.node(1), mesh.node(2));
    godwit(ahead, &format!("deploy --name archive -v archive:/data {IDLE}"))?;
    let change_and_prune = |node, name| {
        godwit(node, &format!("update {name} --backup-every 30s --backup-keep 2"))?;
        repeat(15, |_| fill(node, name, 4).and_then(|_| prune(node, &create(node, name)?)))
    };
    // The restored backup shares its packs with one that is deleted meanwhile, so a prune would rewrite them.
    let restore = |round| {
        let checksum = fill(ahead, "archive", 20)?;
        inside(ahead, "archive", "head -c 20000000 /dev/urandom >/data/passing")?;
        let passing = create(ahead, "archive")?;
        inside(ahead, "archive", "rm /data/passing")?;
        let (wanted, pruner) = (create(ahead, "archive")?, ahead.clone());
        let pruning = thread::spawn(move || prune(&pruner, &passing));
        restore_and_compare(slow, &wanted, &format!("copy{round}"), &checksum)?;
        pruning.join().ok().context("a panic")?.map(|_| true)
    };
    let counts = thread::scope(|scope| {
        let pruners =
            [(slow, "db"), (ahead, "cam")].map(|(node, name)| scope.spawn(move || change_and_prune(node, name)));
        let pruned = pruners.into_iter().map(|one| one.join().ok().context("a panic")?);
        [repeat(30, restore)].into_iter().chain(pruned).collect::<Result<Vec<_>>>()
    });
    let counts = counts.map_err(|why| mesh.explained(why))?;
    let taken = [slow.logged("took a backup")?, ahead.logged("took a backup")?];
    eprintln!("restores, prunes by s1, prunes by s2: {counts:?}; backups by each: {taken:?}");
    ensure!(counts.iter().all(|count| *count > 0));

    for (node, name) in [(slow, "db"), (ahead, "cam")] {
        godwit(node, &format!("update {name} --backup-every off"))?;
        ensure!(node.logged("removed abandoned locks")? + node.logged("a backup has failed")? == 0, "{}", node.tail());
    }
    restic(ahead, STORE, "check --read-data --retry-lock 2m")?;
    let newest: Value = serde_json::from_str(&restic(ahead, STORE, "--no-lock snapshots --json --host s2 latest")?)?;
    let lead = ahead.site().shell(&format!("echo $(($(date -d {} +%s) - $(date +%s)))", newest[0]["time"]))?;
    ensure!(lead.trim().parse::<i64>()? > 1800, "the restic of s2 is only {lead} s ahead");
    Ok(())
}
