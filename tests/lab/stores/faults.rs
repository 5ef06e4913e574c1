//! Stores that fail, and sites that are cut off.

use anyhow::{Context, Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

use super::{
    IDLE, add_sftp_store, add_store, await_backup, backups, godwit, import_busybox, inside, refused, restic,
    serve_sftp, status, text, use_hosts_restic,
};

#[test]
fn a_full_store_a_wrong_password_and_a_cut_spoil_no_earlier_backup() -> Result<()> {
    scenario(|_| Ok(()))
}

#[test]
fn the_same_holds_with_the_restic_of_this_machine() -> Result<()> {
    scenario(use_hosts_restic)
}

fn scenario(prepare: fn(&Node) -> Result<()>) -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--rate", "50mbit"], &[Settings::default(), Settings::default()])?;
    let (server, owner) = (mesh.node(1), mesh.node(2));
    prepare(owner)?;
    import_busybox(owner)?;
    serve_sftp(server)?;
    for node in [server, owner] {
        node.site().shell("mount -t tmpfs -o size=12m tmpfs /srv")?;
    }
    add_sftp_store(owner, server)?;
    let added = add_store(owner, "disk /srv/disk")?;
    ensure!(added["notes"].to_string().contains("at s1: the store `disk` has no repository"), "{added}");
    godwit(owner, &format!("deploy --name db -v data:/data {IDLE}"))?;
    inside(owner, "db", "echo good >/data/f")?;
    let create = |store: &str| godwit(owner, &format!("backup create db --store {store}"));
    let earlier = [create("disk")?, create("nas")?];
    let spare = create("disk")?;
    inside(owner, "db", "echo later >/data/f; head -c 60000000 /dev/urandom >/data/large")?;

    for store in ["disk", "nas"] {
        refused(create(store), &format!("the store `{store}` is full"))?;
    }
    godwit(owner, &format!("backup rm {}", text(&spare["backup"]["backup"])))?;
    for host in [owner, server] {
        host.site().shell("mount -o remount,size=300m /srv")?;
    }
    mesh.until("the failure is shown", LONG, |_| {
        ensure!(server.show(&["ps"])?.contains("failing ("));
        ensure!(
            owner.get("/metrics")?.lines().any(|it| it.starts_with("godwit_backup_failing{") && it.ends_with(" 1"))
        );
        owner.complains("is full")
    })?;
    wrong_password(owner)?;
    cut(&mesh, server, owner)?;

    for (host, backup) in [owner, server].into_iter().zip(earlier.iter().map(|created| &created["backup"])) {
        let (store, id) = (text(&backup["store"]), text(&backup["backup"]));
        godwit(owner, &format!("backup restore {id} --name {store}"))?;
        ensure!(inside(owner, store, "cat /data/*")? == "good");
        create(store)?;
        restic(host, &format!("/srv/{store}"), "check --read-data")?;
    }
    ensure!(backups(owner, "--store nas")?.len() == 2, "a failed backup is listed");
    owner.site().shell(&format!("seq 99 >/srv/disk/snapshots/{}", "0".repeat(64)))?;
    for command in ["backup list", "backup restore db --replace"] {
        refused(godwit(owner, command), "has a damaged backup")?;
    }
    ensure!(inside(owner, "db", "cat /data/f")? == "later");
    mesh.until("the failure is no longer shown", LONG, |_| status(owner, "db")?["problem"].as_null().context("it is"))
}

fn wrong_password(owner: &Node) -> Result<()> {
    owner.site().put(b"another", "/root/another")?;
    refused(
        godwit(owner, "backup store add disk /srv/disk --same-disk --password-file /root/another"),
        "wrong password",
    )?;
    restic(owner, "/srv/disk", "key passwd --new-password-file /root/another")?;
    for command in ["backup create db", "backup list", "backup restore db --replace"] {
        refused(godwit(owner, &format!("{command} --store disk")), "wrong password")?;
    }
    let undo = "restic --no-cache -r /srv/disk -p /root/another key passwd --new-password-file /root/password";
    owner.site().shell(undo).map(drop)
}

/// Cuts the owner off during an upload. Its schedule goes on meanwhile, into its own disk, also after a restart.
fn cut(mesh: &Mesh, server: &Node, owner: &Node) -> Result<()> {
    let (lab, size) =
        (owner.site().lab(), || anyhow::Ok(server.site().shell("du -sm /srv | cut -f1")?.trim().parse::<u64>()?));
    let (before, sender) = (size()?, owner.clone());
    let upload = std::thread::spawn(move || godwit(&sender, "backup create db --store nas"));
    mesh.until("the upload is under way", LONG, |_| {
        (size()? > before + 2).then_some(()).context("nothing has arrived")
    })?;
    lab.cut_off(owner.site())?;
    refused(upload.join().ok().context("a panic")?, "the store `nas` cannot be reached")?;

    godwit(owner, "update db --backup-every 10s --backup-keep 1 --backup-store disk")?;
    await_backup(mesh, owner, "db")?;
    owner.kill()?;
    owner.start()?;
    await_backup(mesh, owner, "db")?;
    mesh.until("the schedule keeps one backup beside the user's", LONG, |_| {
        let listed = backups(owner, "--store disk")?;
        ensure!(listed.iter().map(|one| one["scheduled"] == true).eq([false, true]), "{listed:?}");
        Ok(())
    })?;
    refused(godwit(owner, "backup store rm disk"), "--backup-every off")?;
    godwit(owner, "update db --backup-every off")?;
    lab.heal()?;
    mesh.until("the ledger has the pending changes", LONG, |mesh| {
        ensure!(!owner.show(&["ps"])?.contains("pending"));
        mesh.agree(&mesh.nodes).map(drop)
    })
}
