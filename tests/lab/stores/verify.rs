//! `godwit backup verify`.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::store::make_quick_repository;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

use super::{add_store, godwit, import_busybox, inside, refused, text};
use crate::alone::says;

/// Fails if the ledger, the engine or the data directory has a part of a copy.
fn has_no_copy(node: &Node) -> Result<()> {
    let script = format!("godwit ps; godwit volume list; docker ps -a; find {} -name 'verify-*'", node.data());
    let listed = says(node, &script, "")?;
    ensure!(!listed.contains("verify-"), "{listed}");
    Ok(())
}

#[test]
fn a_backup_is_verified_in_a_copy_that_disturbs_nothing_and_is_removed_even_after_a_crash() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::default()])?;
    let node = mesh.node(1);
    import_busybox(node)?;
    make_quick_repository(node, "/srv/disk")?;
    add_store(node, "disk /srv/disk")?;
    let peer = godwit(node, "deploy --name peer busybox -- httpd -f -vv")?["address"].take();
    // Each start leaves a trace in the volume, on the host and in the peer's log.
    let program =
        format!("echo start | tee -a /data/starts /host/starts; timeout 2 wget {}/start; exec httpd -f", text(&peer));
    let check = "--health-cmd 'pidof httpd && grep good /data/f' --health-interval 1s";
    let options =
        format!("-v data:/data -v /srv/host:/host -l godwit.backup.exclude=/host -p 8080:80 --restart always {check}");
    says(node, &format!("mkdir /srv/host; godwit deploy --name db {options} busybox -- sh -c '{program}'"), "")?;
    inside(node, "db", "ln -s usr/bin /bin; echo good >/data/f")?;
    says(node, "godwit backup create db; godwit backup verify db", "verified")?;
    has_no_copy(node)?;
    let traces = "godwit exec db cat /data/starts /host/starts | wc -l; godwit logs peer 2>&1 | grep -c url:/start";
    says(node, traces, "2 1 status")?;
    says(node, "godwit backup create peer --memory; godwit backup verify peer", "has no health check")?;
    node.site().shell("cd /opt/lib/godwit; mv criu itself; cp /bin/false criu")?;
    refused(godwit(node, "backup verify peer"), "its memory cannot be restored")?;
    node.site().shell("cd /opt/lib/godwit; mv itself criu")?;
    says(node, "godwit backup create --volume data >id; godwit backup verify $(cut -d' ' -f2 id)", "verified")?;

    inside(node, "db", "echo bad >/data/f")?;
    godwit(node, "backup create db")?;
    refused(godwit(node, "backup verify db --timeout 5s"), "did not become healthy")?;
    has_no_copy(node)?;

    node.site().shell("godwit backup verify db >/dev/null 2>&1 &")?;
    mesh.until("the copy runs", LONG, |_| says(node, "godwit ps | grep verify-", "unhealthy"))?;
    node.kill()?;
    node.start()?;
    mesh.until("the copy is removed", LONG, |_| has_no_copy(node))?;
    says(node, traces, "2 1 status").map(drop)
}
