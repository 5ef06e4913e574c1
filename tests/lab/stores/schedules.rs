//! Schedules that meet stopped and sleeping containers, locks, and stores that are full or damaged.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::LONG;
use godwit_tests::{Lab, Mesh, Node, setup};

use super::{
    IDLE, PASSWORD, add_sftp_store, add_store, await_backup, backups, godwit, import_busybox, inside, refused, restic,
    serve_sftp, status, text,
};
use crate::shared::all_pass;

type Scenario = fn(&Mesh, &Node) -> Result<()>;

/// Runs each scenario with a new container `db` and an empty store `disk`, and reports all that fail.
fn check(options: &[&str], scenarios: &[Scenario]) -> Result<()> {
    let mesh = Mesh::joined_in_lab(options, &[Settings::default()])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    all_pass(scenarios.iter().enumerate().map(|(number, scenario)| {
        godwit(node, &format!("deploy --name db -v data{number}:/data {IDLE}"))?;
        let outcome = scenario(&mesh, node);
        outcome.and(node.site().shell("godwit rm --force db; rm -f /srv/disk/snapshots/* /srv/disk/locks/*").map(drop))
    }))
}

/// Starts a restic that holds its lock until [`release_lock`], because its command waits for the pipe `/root/hold`.
pub(super) fn hold_lock(node: &Node, repository: &str, command: &str) -> Result<()> {
    let script = format!(
        "rm -f /root/hold; mkfifo /root/hold; export RESTIC_PASSWORD={PASSWORD}
        setsid sh -c 'until /usr/bin/restic --no-cache -r {repository} {command}; do sleep 0.3; done' </dev/null >/dev/null 2>&1 &
        timeout 60 sh -c 'exec 3>/root/hold; setsid sleep 1000 </dev/null >/dev/null 2>&1 & echo $! >/root/holder'"
    );
    node.site().shell(&format!("unset LD_PRELOAD; {script}")).map(drop)
}

/// Commands that read the pipe while they have a shared lock, and an exclusive one. Each adds a key with the same password.
pub(super) const SHARED: &str = "key add --new-password-file /root/hold";
const EXCLUSIVE: &str = "key passwd --new-password-file /root/hold";

pub(super) fn release_lock(node: &Node) -> Result<()> {
    node.site().shell(&format!("echo {PASSWORD} >/root/hold; kill $(cat /root/holder)")).map(drop)
}

pub(super) fn write_and_back_up(mesh: &Mesh, node: &Node, container: &str, word: &str) -> Result<()> {
    inside(node, container, &format!("echo {word} >/data/f"))?;
    await_backup(mesh, node, container)
}

/// Waits until a site has a sentence in its health, and a series with the value 1.
fn await_report(mesh: &Mesh, node: &Node, sentence: &str, series: &str) -> Result<()> {
    mesh.until(&format!("health and the metrics say `{sentence}`"), 2 * LONG, |_| {
        node.complains(sentence)?;
        ensure!(node.get("/metrics")?.contains(&format!("godwit_backup_{series} 1\n")), "{series} is not 1");
        Ok(())
    })
}

#[test]
fn a_schedule_keeps_what_is_good_and_backs_off_from_a_full_store() -> Result<()> {
    check(&[], &[stopped, another_store, full_store])
}

fn stopped(mesh: &Mesh, node: &Node) -> Result<()> {
    godwit(node, "update db --backup-every 10s --backup-keep 2")?;
    write_and_back_up(mesh, node, "db", "good")?;
    write_and_back_up(mesh, node, "db", "bad")?;
    godwit(node, "stop db")?;
    await_backup(mesh, node, "db")?;
    let taken = node.logged("took a backup")?;
    (0..2).try_for_each(|_| await_backup(mesh, node, "db"))?;
    let oldest = backups(node, "db")?.remove(0);
    let found = restic(node, "/srv/disk", &format!("--no-lock dump {} /volumes/data0/f", text(&oldest["backup"])))?;
    ensure!(found.trim() == "good", "the last good backup is gone");
    ensure!(node.logged("took a backup")? == taken, "an unchanged container was uploaded again");
    Ok(())
}

fn another_store(mesh: &Mesh, node: &Node) -> Result<()> {
    godwit(node, "update db --backup-every 10s")?;
    await_backup(mesh, node, "db")?;
    add_store(node, "other /srv/other")?;
    godwit(node, "update db --backup-every 1d --backup-store other")?;
    mesh.until("the former store's age is not shown", LONG, |_| {
        status(node, "db")?["last_ms"].as_null().context("it is")
    })?;
    await_backup(mesh, node, "db")?;
    ensure!(backups(node, "--store other")?.len() == 1);
    Ok(())
}

fn full_store(mesh: &Mesh, node: &Node) -> Result<()> {
    node.site().shell("mkdir /srv/small; mount -t tmpfs -o size=4m tmpfs /srv/small")?;
    add_store(node, "small /srv/small")?;
    inside(node, "db", "head -c 8000000 /dev/urandom >/data/f")?;
    let (began, before) = (Instant::now(), node.logged("a backup has failed")?);
    godwit(node, "update db --backup-every 10s --backup-store small")?;
    mesh.until("the store is full", LONG, |_| node.complains("is full"))?;
    godwit(node, &format!("deploy --name beside --backup-every 10s --backup-store disk {IDLE}"))?;
    (0..3).try_for_each(|_| await_backup(mesh, node, "beside"))?;
    let copies = node.logged("a backup has failed")? - before;
    ensure!(copies <= 1 + began.elapsed().as_secs() / 60, "{copies} copies for a full store");
    node.site().shell("mount -o remount,size=50m /srv/small")?;
    add_store(node, "small /srv/small")?;
    await_backup(mesh, node, "db")
}

#[test]
fn a_lock_that_holds_up_retention_or_a_first_backup_is_reported() -> Result<()> {
    check(&[], &[never_pruned, never_made])
}

fn never_pruned(mesh: &Mesh, node: &Node) -> Result<()> {
    hold_lock(node, "/srv/disk", SHARED)?;
    godwit(node, "update db --backup-every 10s --backup-keep 1")?;
    ["one", "two"].iter().try_for_each(|word| write_and_back_up(mesh, node, "db", word))?;
    await_report(mesh, node, "old backups cannot be deleted", r#"troubles{kind="not_pruned"}"#)?;
    godwit(node, "update db --backup-every 1d")?;
    release_lock(node)?;
    mesh.until("retention catches up without a new backup", 2 * LONG, |_| {
        status(node, "db")?["problem"].as_null().context("it is reported")?;
        ensure!(backups(node, "db")?.len() == 1);
        Ok(())
    })
}

fn never_made(mesh: &Mesh, node: &Node) -> Result<()> {
    hold_lock(node, "/srv/disk", EXCLUSIVE)?;
    godwit(node, "update db --backup-every 10s")?;
    await_report(mesh, node, "never made a backup: the store `disk` is locked", r#"troubles{kind="never_made"}"#)?;
    release_lock(node)?;
    await_backup(mesh, node, "db")
}

#[test]
fn a_backup_has_a_sleepers_memory_and_neither_delays_its_waking_nor_fills_the_disk() -> Result<()> {
    check(&["--disk", "3G"], &[sleeper, waking, no_room, read_only_store])
}

fn sleeper(_: &Mesh, node: &Node) -> Result<()> {
    inside(node, "db", "echo unflushed >/dev/shm/f")?;
    node.site().shell("godwit sleep db && godwit backup create db && godwit backup restore db --name copy")?;
    ensure!(inside(node, "copy", "cat /dev/shm/f")? == "unflushed");
    Ok(())
}

/// A waking that had waited for the copy would have left the backup's instant before its own.
fn waking(_: &Mesh, node: &Node) -> Result<()> {
    inside(node, "db", "head -c 300000000 /dev/urandom >/data/f")?;
    let script = format!(
        "godwit sleep db >&2; godwit backup create db >&2 &
        until find {}/uploads -size +1M | grep -q /volumes/; do kill -0 $! || exit; sleep 0.02; done
        date +%s%3N; godwit wake db >&2 && wait $!",
        node.data()
    );
    let asked: u64 = node.site().shell(&script)?.trim().parse()?;
    ensure!(backups(node, "db")?[0]["taken_ms"].as_u64() > Some(asked), "the waking has waited for the copy");
    Ok(())
}

fn no_room(_: &Mesh, node: &Node) -> Result<()> {
    inside(node, "db", "head -c 50000000 /dev/urandom >/data/f")?;
    let fill = "while ls uploads | grep -q .; do sleep 0.1; done; sync -f .
        fallocate -l $(($(df -m --output=avail . | tail -1) - 280))M filler";
    node.site().shell(&format!("cd {}; {fill}", node.data()))?;
    let created = godwit(node, "backup create db");
    node.site().shell(&format!("rm {}/filler", node.data()))?;
    refused(created, "MiB are free")
}

#[test]
fn a_later_backup_reads_only_the_changed_files_and_misses_no_change() -> Result<()> {
    check(&[], &[changes])
}

fn changes(mesh: &Mesh, node: &Node) -> Result<()> {
    let kept = |name: &str| {
        node.site().shell(&format!("stat -c '%i %z' {}/uploads/copy-*/files/volumes/*/{name}", node.data()))
    };
    let restores = |expected: &str| {
        let files = restic(node, "/srv/disk", "dump latest /volumes/data0 | tar -xO --exclude large")?;
        ensure!(files.trim() == expected, "the backup has `{files}`");
        Ok(())
    };
    inside(
        node,
        "db",
        "cd /data; head -c 20000000 /dev/urandom >large; echo one >word; echo x >gone; touch -d 2020-01-01 word",
    )?;
    godwit(node, "backup create db")?;
    let large = kept("large")?;
    // Neither the size nor the time of modification shows this change.
    inside(node, "db", "cd /data; rm gone; echo two >word; touch -d 2020-01-01 word")?;
    godwit(node, "backup create db")?;
    ensure!(kept("large")? == large, "the unchanged file was copied again");
    restores("two")?;

    // An operator frees disk space by hand.
    for deleted in ["copy-*/files/volumes/*/word", "copy-*"] {
        node.site().shell(&format!("rm -r {}/uploads/{deleted}", node.data()))?;
        godwit(node, "backup create db")?;
        restores("two")?;
    }

    let parent = godwit(node, "backup create db")?;
    godwit(node, &format!("backup rm {}", text(&parent["backup"]["backup"])))?;
    inside(node, "db", "echo six >/data/word")?;
    godwit(node, "backup create --volume data0")?;
    restores("six")?;
    godwit(node, "backup create db")?;
    godwit(node, "backup restore db --name copy")?;
    ensure!(inside(node, "copy", "cat /data/* | md5sum")? == inside(node, "db", "cat /data/* | md5sum")?);

    godwit(node, "rm --force db")?;
    mesh.until("the copy goes with its container", LONG, |_| refused(kept("large"), "No such file"))?;
    godwit(node, &format!("deploy --name db {IDLE}")).map(drop)
}

fn read_only_store(_: &Mesh, node: &Node) -> Result<()> {
    godwit(node, "backup create db")?;
    node.site().shell("mount --bind -o ro /srv/disk /srv/disk")?;
    let restored = godwit(node, "backup restore db --name unlocked");
    node.site().shell("umount /srv/disk").and(restored).map(drop)
}

#[test]
fn a_damaged_store_and_a_paused_schedule_show_at_every_site_of_the_operator() -> Result<()> {
    let (lab, settings) = (Lab::up(3, &[])?, Settings::default().with("backup_check_s", 5));
    let [first, second, plain] = [1, 2, 3].map(|number| Node::in_lab(&lab.site(number)));
    let mut mesh = Mesh::up(first.clone(), &settings)?;
    mesh.join(second.clone(), &[], &Settings::default())?;
    run(&mut setup::command(&plain, &["join", &setup::invite(&first, &["--no-commands"])?], &settings)?)?;
    mesh.add(plain)?;
    let everywhere =
        |sentence, series| [&first, &second].iter().try_for_each(|node| await_report(&mesh, node, sentence, series));
    let passes = || {
        mesh.until("the store has passed its check", LONG, |_| {
            let metrics = second.get("/metrics")?;
            ensure!(metrics.contains("check_age_ms{") && metrics.contains(r#"check_failing{store="nas"} 0"#));
            Ok(())
        })
    };
    import_busybox(&first)?;
    serve_sftp(&first)?;
    make_quick_repository(&first, "/srv/nas")?;
    add_sftp_store(&first, &first)?;
    passes()?;
    godwit(&first, &format!("deploy --name db --backup-every 1d {IDLE}"))?;
    godwit(&first, "backup create db")?;

    // The largest pack has file contents, and keeps its size, so only reading the data finds this.
    let pack = first.site().shell("ls -S /srv/nas/data/*/* | head -1")?.trim().to_owned();
    first.site().shell(&format!("cp {pack} /root/pack; echo rotten | dd of={pack} seek=9 conv=notrunc"))?;
    everywhere("has failed its check at s1", r#"store_check_failing{store="nas"}"#)?;
    first.site().shell(&format!("cp /root/pack {pack}"))?;
    passes()?;

    mesh.moves("db", "s1", "s3")?;
    everywhere("its schedule is paused", r#"troubles{kind="paused"}"#)
}
