//! An owner keeps its container for as long as it can get a lease, and gives it up without loss when it cannot.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use godwit_tests::lab::Lab;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};

use super::{COPIED, NAME, RARELY, Scene, UNCOPIED, runc_mesh, runc_settings, small};

#[test]
fn the_standby_takes_over_from_an_owner_that_reaches_no_other_validator() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    for bystander in [scene.witness, scene.fourth()] {
        scene.owner.site().lab().cut(scene.owner.site(), bystander.site())?;
    }
    mesh.taken_over(scene.standby, NAME)?;
    scene.continues_from(&scene.copied)
}

#[test]
fn an_owner_that_reconnects_last_after_a_general_outage_keeps_its_container() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    let (written, lab, others) = (scene.write()?, scene.owner.site().lab(), mesh.others(scene.owner));
    mesh.nodes.iter().rev().try_for_each(|node| lab.cut_off(node.site()))?;
    thread::sleep(Duration::from_secs(15));

    // A site redials after a random back-off, but at once when it starts: a restart sets the time of the owner's return.
    scene.owner.kill()?;
    let height = scene.witness.status()?.height;
    lab.heal()?;
    mesh.until("the other sites are connected again", LONG, |_| mesh.agree(&others))?;
    mesh.until("they commit a record", LONG, |_| {
        let added = scene.witness.say(&["profile", "add", "any", "--cpus", "0.1", "--memory", "32m"]);
        ensure!(scene.witness.status()?.height > height, "{added:?}");
        Ok(())
    })?;
    scene.owner.start()?;
    scene.continues_from(&written)?;
    scene.belongs_to(scene.owner)
}

#[test]
fn a_site_that_is_stopped_for_good_loses_no_acknowledged_write() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    // The owner's routes outlive its daemon, so this client writes until the fence closes.
    let client = Workload::at(scene.owner.site(), &scene.address)?;
    client.acknowledge(UNCOPIED)?;
    scene.owner.interrupt()?;
    let mut acknowledged = vec![COPIED, UNCOPIED];
    acknowledged.extend((UNCOPIED + 1..).take_while(|value| client.acknowledge(*value).is_ok()));

    mesh.taken_over(scene.standby, NAME)?;
    Workload::at(scene.witness.site(), &scene.address)?;
    scene.continues_from(&scene.copied)?;
    let kept = scene.workload.acknowledged()?;
    ensure!(kept.starts_with(&acknowledged), "it has acknowledged {acknowledged:?}, and kept {kept:?}");
    Ok(())
}

#[test]
fn a_site_takes_a_checkpoint_before_a_restart() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let scene = Scene::new(&mesh, &small(), RARELY)?;
    let written = scene.write()?;
    // Right after a sync, replies need the daemon.
    thread::sleep(Duration::from_secs(2));
    scene.owner.stop()?;
    // Without its daemon, only the owner itself leads to the container.
    Workload::at(scene.owner.site(), &scene.address)?.count().context("a restart has closed the fence")?;
    Workload::at(scene.witness.site(), &scene.address)?;

    scene.owner.site().lab().power_off(scene.owner.site())?;
    mesh.taken_over(scene.standby, NAME)?;
    scene.continues_from(&written)
}

#[test]
fn the_third_validator_stays_while_a_container_is_protected() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--no-engine"], &vec![runc_settings(); 3])?;
    let (admin, third) = (mesh.node(1), mesh.node(3));
    Scene::new(&mesh, &small(), RARELY)?;

    for (node, command) in [(admin, "member demote s3"), (admin, "member remove s3"), (third, "leave --timeout 1m")] {
        let outcome = node.site().shell(&format!("godwit {command}"));
        let refusal = format!("{:#}", outcome.err().with_context(|| format!("`godwit {command}` is not refused"))?);
        ensure!(refusal.contains("protected"), "{refusal}");
    }
    mesh.has_validators(3)?;

    admin.say(&["update", NAME, "--on-site-loss", "wait"])?;
    mesh.has_validators(3)?;
    admin.say(&["member", "demote", "s3"])?;
    mesh.has_validators(2)
}

#[test]
fn the_advice_after_the_loss_of_one_of_three_sites_leads_to_its_removal() -> Result<()> {
    let lab = Lab::up(4, &["--no-engine"])?;
    let node = |number| Node::in_lab(&lab.site(number));
    let mut mesh = Mesh::up(node(1), &runc_settings())?;
    (2..=3).try_for_each(|number| mesh.join(node(number), &[], &runc_settings()))?;
    mesh.has_validators(3)?;
    let (admin, lost) = (mesh.node(1).clone(), mesh.node(3).clone());
    mesh.deploy(&lost, &lost, &small().with("--on-site-loss", "resume"))?;
    mesh.standby(&lost, NAME)?;
    lost.power_off()?;
    mesh.nodes.pop();

    let first_step = "first add a site with `godwit invite`";
    mesh.until("health names the first step", LONG, |_| admin.complains(first_step))?;
    let refusal = admin.say(&["member", "remove", "s3"]).err().context("two validators are left")?;
    ensure!(format!("{refusal:#}").contains(first_step), "{refusal:#}");

    mesh.join(node(4), &[], &runc_settings())?;
    mesh.until("health advises the removal", LONG, |_| admin.complains("for good: godwit member remove s3"))?;
    admin.say(&["member", "remove", "s3"])?;
    mesh.has_validators(3)?;
    ensure!(admin.complains("member remove").is_err(), "health advises to remove a site that is no member");
    Ok(())
}
