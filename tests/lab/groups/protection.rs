//! A protected group survives the loss of its site.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, inspect};

use super::{SERVER, deploy_group, is_only_at_its_owner, is_whole, remove};
use crate::applying::MAKE_IMAGE;

#[test]
fn a_protected_group_resumes_once_and_at_one_instant_when_its_machine_dies() -> Result<()> {
    let settings = ["docker", "runc", "runc", "runc"].map(|engine| Settings::usual().with("engine", engine));
    let mesh = Mesh::joined_in_lab(&[], &settings)?;
    let owner = mesh.node(1);
    owner.say(&["member", "promote", "--auto"])?;
    deploy_group(&mesh, &["--on-site-loss", "resume", "-e", "RESETS=1"])?;
    let standby = mesh.fresh_standby(owner, SERVER)?;
    is_whole(&mesh, owner)?;

    owner.power_off()?;
    mesh.taken_over(&standby, SERVER)?;
    is_whole(&mesh, &standby)?;
    mesh.until("the job has stayed exited", LONG, |_| {
        let job = standby.line("job")?;
        ensure!(job["exit_code"] == 0 && job["memory_loss"].is_null(), "{job}");
        Ok(())
    })?;

    owner.power_on()?;
    is_only_at_its_owner(&mesh)?;
    owner.site().shell(&format!("test -s {}/engine/evicted/*/*-volume-data/loopback", owner.data()))?;
    mesh.until("the lost site has recorded that", LONG, |_| {
        ensure!(!standby.health().contains("was taken from"));
        Ok(())
    })?;
    mesh.moves(SERVER, &standby.name, "s1")?;
    is_whole(&mesh, owner)?;

    // The next member succeeds the leader.
    remove(&mesh, &["job"])?;
    mesh.fresh_standby(owner, SERVER)?;
    remove(&mesh, &["neighbour", "joiner", SERVER])?;
    mesh.until("nothing is left", LONG, |mesh| inspect::quiet(&mesh.nodes, "nobody"))
}

#[test]
fn a_group_that_restarts_at_its_standby_has_its_synced_files_and_an_empty_dev_shm() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::usual(); 4])?;
    let owner = mesh.node(1);
    owner.say(&["member", "promote", "--auto"])?;
    owner.site().shell(&MAKE_IMAGE.replace("which ", "which sync "))?;
    owner.site().shell(
        "godwit deploy --name first --group pair --ipc shareable --on-site-loss resume shell -- sleep infinity
        godwit deploy --name second --group pair --ipc container:first -v data:/data --on-site-loss resume shell -- sleep infinity
        godwit exec second -- sh -c 'echo held >/dev/shm/lock'
        godwit update first --on-site-loss resume --checkpoint-every 1h",
    )?;
    let standby = mesh.standby(owner, "first")?;
    mesh.until("the standby has logged a write after its last checkpoint", LONG, |_| {
        owner.say(&["exec", "second", "--", "sh", "-c", "echo kept >/data/file; sync /data/file"])?;
        std::thread::sleep(std::time::Duration::from_secs(2));
        ensure!(standby.line("first")?["protection"]["copy"] == "files");
        Ok(())
    })?;

    owner.power_off()?;
    mesh.taken_over(standby, "first")?;
    let read = ["exec", "second", "--", "sh", "-c", "cat /data/file; cat /dev/shm/lock || true"];
    let found = mesh.until("the second member runs", LONG, |_| standby.show(&read))?;
    ensure!(found.trim() == "kept", "{found}");
    Ok(())
}
