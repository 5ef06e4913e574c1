//! A takeover and a power cut of all sites as a new user meets them: three sites made by `up` and `join`, with Docker and no setting changed.

use anyhow::{Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;

#[test]
fn a_container_that_has_never_moved_resumes_with_its_memory_after_a_loss_of_power() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&OWN_DISKS, &[(); 3].map(|()| Settings::default()))?;
    let (owner, gateway) = (mesh.node(1), mesh.node(3));
    let load = Load::new("counter", 16).with("--on-site-loss", "resume").with("--memory-reservation", "1m");
    let (_, workload) = mesh.deploy(owner, gateway, &load)?;
    workload.acknowledge(7)?;
    let (before, standby) = (workload.remember()?, mesh.fresh_standby(gateway, "counter")?);
    mesh.until("the standby keeps room for the container's use", LONG, |_| {
        let sites: Vec<serde_json::Value> = standby.ask(&["sites"])?;
        let most = sites.iter().filter_map(|site| site["capacity"]["memory_bytes"]["reserved"].as_u64()).max();
        ensure!(most >= Some(36 << 20), "it keeps {most:?}");
        Ok(())
    })?;

    owner.power_off()?;
    mesh.taken_over(&standby, "counter")?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;
    mesh.fresh_standby(gateway, "counter")?;

    // The first site was no centre: the other two deploy and move.
    let rest = Mesh { nodes: mesh.others(owner) };
    rest.deploy(mesh.node(2), gateway, &Load::new("cam", 8))?;
    rest.moves_and_settles("cam", "s2", "s3")?;
    gateway.say(&["rm", "--force", "cam"])?;

    owner.power_on()?;
    mesh.until("the former owner is back", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    workload.check(&before).map_err(|why| mesh.explained(why))?;
    mesh.named(&gateway.container("counter")?.owner_name)?.say(&["update", "counter", "--on-site-loss", "wait"])?;
    mesh.one_copy("counter")?;

    gateway.say(&["rm", "--force", "counter"])?;
    crate::power::a_boot_keeps_synced_writes_and_a_projects_order_and_repeats_no_finished_container(&mesh)
}
