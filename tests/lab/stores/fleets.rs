//! Backups of a fleet's members.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;

use super::{IDLE, add_store, godwit, import_busybox, inside, refused, use_hosts_restic};

#[test]
fn a_member_gets_its_volume_back_and_stays_in_its_fleet() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    use_hosts_restic(node)?;
    add_store(node, "disk /srv/backups")?;
    godwit(node, &format!("deploy --name till --every-site -v sales:/data {IDLE}"))?;
    inside(node, "till-s1", "echo monday >/data/day")?;
    godwit(node, "backup create till-s1")?;
    inside(node, "till-s1", "echo tuesday >/data/day")?;
    let restored = godwit(node, "backup restore till-s1 --replace")?;
    ensure!(inside(node, "till-s1", "cat /data/day")? == "monday");
    let fleet = node.fleet("till")?;
    ensure!(fleet.slots[0].container.as_deref() == restored["containers"][0]["container"].as_str(), "{fleet:#?}");

    godwit(node, &format!("deploy --name web --replicas 2 {IDLE}"))?;
    godwit(node, "backup create web-2")?;
    refused(godwit(node, "backup restore web-2 --replace"), "only named volumes")?;
    ensure!(node.fleet("web")?.ready_at().len() == 2);
    Ok(())
}
