//! `godwit checkpoint` and `godwit restore`.

use anyhow::{Result, ensure};
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload};

pub fn a_backup_restores_memory_and_files_as_a_new_container_and_a_damaged_one_is_refused(mesh: &Mesh) -> Result<()> {
    let node = mesh.node(1);
    let (original, workload) = mesh.deploy(node, node, &Load { layer_mb: 4, ..Load::new("counter", 16) })?;
    workload.acknowledge(47_114_711)?;
    let (before, probe) = (workload.remember()?, workload.probe()?);
    node.site().shell("cd /tmp; echo right horse >right; echo wrong horse >wrong")?;
    let with = |arguments: &[&str], file: &str| node.say(&[arguments, &["--passphrase-file", file]].concat());
    let refuses = |arguments: &[&str], file: &str, cause: &str| {
        let refused = format!("{:#}", with(arguments, file).expect_err(cause));
        ensure!(refused.contains(cause), "{refused}");
        Ok(())
    };

    with(&["checkpoint", "counter", "/tmp/backup"], "/tmp/right")?;
    probe.finish()?.is_whole()?;
    workload.acknowledge(8)?;
    refuses(&["checkpoint", "counter", "/tmp/backup"], "/tmp/right", "--force")?;
    node.site().shell("cd /tmp; ! grep -q counter backup; head -c -100 backup >short")?;
    refuses(&["restore", "/tmp/backup", "--name", "copy"], "/tmp/wrong", "passphrase")?;
    refuses(&["restore", "/tmp/short", "--name", "copy"], "/tmp/right", "complete file")?;
    refuses(&["restore", "/tmp/backup"], "/tmp/right", "counter")?;
    ensure!(node.container("copy").is_err());

    with(&["restore", "/tmp/backup", "--name", "copy"], "/tmp/right").map_err(|why| mesh.explained(why))?;
    let copy = mesh.until("the copy is in the ledger", LONG, |_| node.container("copy"))?;
    ensure!(copy.container != original.container && copy.address != original.address);
    let restored = Workload::at(node.site(), &copy.address)?;
    mesh.until("the copy answers", LONG, |_| restored.count())?;
    restored.check(&before)?;
    ensure!(restored.acknowledged()? == [47_114_711]);
    workload.check(&before)
}
