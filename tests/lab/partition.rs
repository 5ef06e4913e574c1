//! Network partitions during a handoff: of the target before and after the source's `Yield`, of the source during
//! post-copy, and of both from the quorum.

use anyhow::{Result, ensure};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::view::Offer;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Workload};

#[test]
fn a_target_cut_off_before_the_yield_loses_the_container_to_the_runner_up() -> Result<()> {
    check(Moment::Committed("awarded"), "hybrid")
}

#[test]
fn a_target_cut_off_after_the_yield_loses_the_container_to_the_runner_up() -> Result<()> {
    check(Moment::Step("yield"), "stop-and-copy")
}

/// Half a state serves nobody, and a page that is missing is never taken for zeros.
#[test]
fn a_container_stands_while_the_source_is_silent_that_has_part_of_its_memory() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::usual())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let load = Load::new("halved", 256).with("--mode", "post-copy");
    let (_, workload) = mesh.deploy(source, mesh.node(4), &load)?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;

    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "halved", Some("s2"))?;
    events.until(Moment::Step("resumed"), LONG).map_err(|why| mesh.explained(why))?;
    source.site().lab().cut_off(source.site())?;
    mesh.until("the container is paused", LONG, |_| {
        let paused = target.site().shell("docker ps --quiet --filter status=paused")?;
        ensure!(!paused.trim().is_empty(), "it runs");
        Ok(())
    })?;
    mesh.until("its site says why", LONG, |_| target.complains("halved may stall"))?;
    mesh.until("the connection is given up", LONG, |_| {
        let connected = target.sites()?.iter().any(|site| site.name == source.name && site.connected);
        ensure!(!connected, "it counts as connected");
        Ok(())
    })?;

    source.site().lab().heal()?;
    let offer = mesh.ended(target, &offer.offer)?;
    ensure!(offer.state == "done", "{offer:?}\n{}", mesh.explain());
    mesh.until("it has all that it had", LONG, |_| workload.check(&before))?;
    ensure!(mesh.one_copy("halved")?.owner_name == "s2", "it is not where it went");
    workload.check(&before)
}

#[test]
fn migrate_fails_if_the_container_has_lost_its_memory_with_its_source() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--rate", "10mbit"], &[(); 4].map(|()| Settings::usual()))?;
    let (source, target, asking) = (mesh.node(1), mesh.node(2), mesh.node(4));
    mesh.deploy(source, asking, &Load::new("halved", 256).with("--mode", "post-copy"))?;
    let events = mesh.events(target)?;
    std::thread::scope(|scope| {
        let migrate = scope.spawn(|| asking.say(&["migrate", "halved", "--to", "s2", "--wait"]));
        events.until(Moment::Committed("received"), LONG).map_err(|why| mesh.explained(why))?;
        mesh.until("it runs at its target", LONG, |_| target.site().shell("docker ps --quiet | grep ."))?;
        source.power_off()?;
        mesh.until("it can be stopped", LONG, |_| target.say(&["stop", "halved"]))?;
        mesh.until("it starts again", LONG, |_| target.say(&["start", "halved", "--no-wait"]))?;
        let outcome = migrate.join().expect("no panic").map_err(|why| format!("{why:#}"));
        ensure!(outcome.as_ref().is_err_and(|why| why.contains("has lost its memory")), "{outcome:?}");
        let offers: serde_json::Value = asking.ask(&["offers"])?;
        ensure!(offers[0]["lost_memory"] == true, "the loss does not outlast a start: {offers}");
        Ok(())
    })
}

/// The profile that chose the mode says so. What is left of it is nobody's but its operator's.
#[test]
fn what_only_a_lost_source_had_is_lost_and_the_container_can_be_removed() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::usual())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let load = Load::new("halved", 256).with("--mode", "post-copy");
    mesh.deploy(source, mesh.node(4), &load)?;
    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "halved", Some("s2"))?;
    events.until(Moment::Step("resumed"), LONG).map_err(|why| mesh.explained(why))?;
    source.site().lab().cut_off(source.site())?;
    source.kill()?;

    mesh.until("its site says what to do", LONG, |_| target.complains("godwit stop halved"))?;
    target.say(&["stop", "halved"]).map_err(|why| mesh.explained(why))?;
    mesh.ended(target, &offer.offer)?;
    target.say(&["rm", "halved"]).map_err(|why| mesh.explained(why))?;
    mesh.deploy(target, mesh.node(4), &load).map_err(|why| mesh.explained(why))?;

    source.site().lab().heal()?;
    source.start()?;
    ensure!(mesh.one_copy("halved")?.owner_name == "s2", "it is not where it was deployed anew");
    Ok(())
}

/// Whose it is cannot be decided, and no evidence takes the place of that.
#[test]
fn without_a_quorum_after_the_yield_a_container_stands_until_there_is_one() -> Result<()> {
    let (mesh, workload) = with_much_to_pull("stop-and-copy")?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let before = workload.remember()?;
    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "islander", Some("s2"))?;
    events.until(Moment::Step("yield"), LONG).map_err(|why| mesh.explained(why))?;
    let others = [mesh.node(3), mesh.node(4)];
    others.iter().try_for_each(|other| other.kill())?;

    for site in [source, target] {
        mesh.until("it says so", LONG, |_| site.complains("the ledger has no quorum"))?;
    }
    events.until(Moment::Step("undecided"), LONG).map_err(|why| mesh.explained(why))?;
    ensure!(workload.count().is_err(), "it runs");

    others.iter().try_for_each(|other| other.start())?;
    mesh.ended(source, &offer.offer)?;
    mesh.one_copy("islander")?;
    workload.check(&before)
}

fn check(moment: Moment, mode: &str) -> Result<()> {
    let (mesh, workload) = with_much_to_pull(mode)?;
    let before = workload.remember()?;

    let offer = cut_off_the_target_at(&mesh, moment)?;
    ensure!(offer.state == "done", "no other site took over: {offer:?}\n{}", mesh.explain());
    ensure!(offer.winner_name.as_deref() != Some("s2"), "the site that is cut off won: {offer:?}");
    serves(&mesh, &workload)?;
    workload.check(&before)?;

    mesh.node(1).site().lab().heal()?;
    let owner = mesh.one_copy("islander")?;
    ensure!(Some(owner.owner_name) == offer.winner_name, "{offer:?}");
    workload.check(&before)
}

/// The container's memory takes seconds to cross the link: before the yield in `hybrid`, and after it in `stop-and-copy`.
fn with_much_to_pull(mode: &str) -> Result<(Mesh, Workload)> {
    let settings = Settings::impatient().with("ready_timeout_ms", 10_000).with("receipt_timeout_ms", 10_000);
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &settings)?;
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(4), &Load::new("islander", 72).with("--mode", mode))?;
    workload.acknowledge(1)?;
    Ok((mesh, workload))
}

fn cut_off_the_target_at(mesh: &Mesh, moment: Moment) -> Result<Offer> {
    let (source, target) = (mesh.node(1), mesh.node(2));
    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "islander", Some("s2"))?;
    events.until(moment, LONG).map_err(|why| mesh.explained(why))?;
    target.site().lab().cut_off(target.site())?;
    mesh.ended(source, &offer.offer)
}

fn serves(mesh: &Mesh, workload: &Workload) -> Result<()> {
    mesh.until("the workload answers", LONG, |_| workload.count()).map(drop)
}
