//! A member whose clock is wrong takes the mesh's time from the validators.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::Lab;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

/// Checks that both sites are healthy and name the difference, and that the member deploys `own` and receives `moved`.
fn works(mesh: &Mesh, difference: &str, own: &'static str, moved: &'static str) -> Result<()> {
    let (validator, member) = (mesh.node(1), mesh.node(2));
    mesh.until("health names the difference", LONG, |mesh| {
        let (there, here) = (member.say(&["health"])?, validator.say(&["health"])?);
        ensure!(there.contains(&format!("clock is {difference} the mesh's time")), "{there}");
        ensure!(here.contains(&format!("s2 is {difference} this site")) && !here.contains("the mesh's time"), "{here}");
        mesh.agree(&mesh.nodes)
    })?;
    mesh.deploy(member, validator, &Load::new(own, 8))?;
    let (_, workload) = mesh.deploy(validator, validator, &Load::new(moved, 8))?;
    let memory = workload.remember()?;
    mesh.moves(moved, "s1", "s2")?;
    mesh.until("the workload answers with its memory", LONG, |_| workload.check(&memory))
}

#[test]
fn a_member_ten_minutes_behind_or_ahead_deploys_and_receives_containers() -> Result<()> {
    let (lab, settings) = (Lab::up(2, &[])?, Settings::usual());
    let (mut mesh, site) = (Mesh::up(Node::in_lab(&lab.site(1)), &settings)?, lab.site(2));
    site.shift_clock(-600)?;
    mesh.join(Node::in_lab(&site), &[], &settings)?;
    works(&mesh, "10 min behind", "db", "cam")?;

    // Without the saved time, as after a boot, the daemon starts ahead. It then sets its time back, and restarts once.
    let member = mesh.node(2);
    member.stop()?;
    site.shell("rm /run/godwit/clock-*")?;
    site.shift_clock(600)?;
    member.start()?;
    mesh.until("the member has restarted with the mesh's time", LONG, |_| {
        ensure!(member.logged("continuing with the mesh's time")? > 0, "it has not");
        Ok(())
    })?;
    works(&mesh, "10 min ahead of", "queue", "radar")?;
    let restarts = member.logged("the clock was set back")?;
    ensure!(restarts == 1, "it has restarted {restarts} times");
    Ok(())
}

#[test]
fn a_block_that_is_dated_a_day_ahead_is_named_and_its_time_is_set_back() -> Result<()> {
    let (lab, settings) = (Lab::up(1, &[])?, Settings::usual());
    lab.site(1).shift_clock(86_400)?;
    let mesh = Mesh::up(Node::in_lab(&lab.site(1)), &settings)?;
    let node = mesh.node(1);
    mesh.deploy(node, node, &Load::new("db", 8))?;
    node.stop()?;
    node.site().shift_clock(0)?;
    node.site().shell("rm -f /run/godwit/clock-*")?;
    node.start()?;
    mesh.until("health names the block's time", LONG, |_| node.complains("godwit mesh set-time-back"))?;
    node.say(&["mesh", "set-time-back"]).map_err(|why| mesh.explained(why))?;
    mesh.deploy(node, node, &Load::new("cam", 8))?;
    node.say(&["health"])?;
    node.site().shell("godwit audit --live").map(drop)
}
