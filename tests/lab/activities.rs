//! Commands that meet a restore or a start-first update, and a deployment that meets a crash. All sites have default settings.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::load_image;

use crate::applying::says;

const WORKLOAD: &str = "--stop-timeout 0 godwit-workload:latest -- --memory-mb 4 --dirty-mb-per-s 0";

fn until_it_says(mesh: &Mesh, script: &str, expected: &str) -> Result<()> {
    mesh.until(expected, LONG, |mesh| says(mesh, script, expected))
}

#[test]
fn a_start_first_update_keeps_other_commands_and_a_drain_away() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default(), Settings::default()])?;
    load_image(mesh.node(1).site())?;
    says(&mesh, &format!("godwit deploy --name web --stateless {WORKLOAD}"), "web")?;
    let endless = "--health-cmd false --health-start-period 10m --timeout 10m";
    says(&mesh, &format!("godwit update web --update-order start-first {endless} >update.log 2>&1 &"), "")?;
    until_it_says(&mesh, "godwit ps", "web-next")?;
    for command in ["migrate web --no-wait", "sleep web", "rm --force web", "restart web", "update web -e A=b"] {
        says(&mesh, &format!("! godwit {command}"), "web is being updated start-first")?;
    }
    says(&mesh, "godwit ps", "web is being updated start-first")?;

    // The other container's move shows that the drain has looked at both.
    says(&mesh, &format!("godwit deploy --name other --stateless {WORKLOAD}; godwit drain --no-wait"), "")?;
    let has_left = |name| {
        mesh.until("the drain moves the container", LONG, |mesh| {
            ensure!(mesh.node(1).container(name)?.owner_name == "s2");
            Ok(())
        })
    };
    has_left("other")?;
    says(&mesh, "! godwit offers | grep web", "")?;
    says(&mesh, "godwit stop web-next", "")?;
    has_left("web")
}

#[test]
fn a_restore_keeps_other_commands_away() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    godwit_tests::store::import_busybox(mesh.node(1))?;
    says(
        &mesh,
        "echo correct-horse-battery >password; godwit backup store add disk /srv/disk --same-disk --password-file password",
        "",
    )?;
    // The restore waits in its stop until the process is killed.
    says(&mesh, "godwit deploy --name db --stop-timeout 300 -v data:/data busybox sleep 98765", "db")?;
    says(
        &mesh,
        "echo good >f; godwit cp f db:/data/f; godwit backup create db; echo bad >f; godwit cp f db:/data/f",
        "",
    )?;
    says(&mesh, "(godwit backup restore db --replace && echo finished) >restore.log 2>&1 &", "")?;
    until_it_says(&mesh, "godwit ps", "db is being restored from a backup")?;
    for command in ["start db", "cp f db:/f", "exec db -- true", "rm --force db", "backup create db"] {
        says(&mesh, &format!("! godwit {command}"), "db is being restored from a backup")?;
    }
    says(&mesh, "docker kill $(docker ps --quiet)", "")?;
    until_it_says(&mesh, "cat restore.log", "finished")?;
    says(&mesh, "godwit exec db -- cat /data/f", "good")
}

#[test]
fn a_container_is_protected_after_a_crash_that_follows_its_registration() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[(); 3].map(|()| Settings::default()))?;
    let owner = mesh.node(1);
    load_image(owner.site())?;
    owner.put(&format!("{}/panic-in", owner.data()), b"registered")?;
    says(&mesh, &format!("! godwit deploy --name db --on-site-loss resume {WORKLOAD}"), "")?;
    mesh.until("the ledger has the container", LONG, |mesh| mesh.node(2).container("db"))?;
    ensure!(mesh.node(2).line("db")?["protection"].is_null());
    owner.kill()?;
    owner.start()?;
    mesh.fresh_standby(mesh.node(2), "db").map(drop)
}
