//! Early handoffs: a container runs at its target before the ledger has its `Receipt`.

use std::time::Duration;

use anyhow::{Result, ensure};
use godwit_tests::events::{Events, Moment};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::Memory;
use godwit_tests::{Mesh, Workload};

use crate::kill::reclaim;

const NAME: &str = "eager";

/// A move from s1 to s2 whose `Ready` is committed, and whose freeze waits. Clients come through s1.
struct Move<'a> {
    mesh: &'a Mesh,
    workload: Workload,
    before: Memory,
    offer: String,
    at_target: Events,
}

impl<'a> Move<'a> {
    fn begin(mesh: &'a Mesh) -> Result<Self> {
        Self::of(mesh, Load { dirty_mb_s: 8, ..Load::new(NAME, 16) })
    }

    fn of(mesh: &'a Mesh, load: Load) -> Result<Self> {
        // The hook ends with the workload's next write.
        let hook = r#"["/workload", "http", "127.0.0.1:8080", "/next", "--seconds", "30"]"#;
        let load = load.with("--before-move", hook);
        let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(1), &load)?;
        let (before, at_source) = (workload.remember()?, mesh.events(mesh.node(1))?);
        let at_target = mesh.events(mesh.node(2))?;
        let offer = mesh.offer(mesh.node(1), NAME, Some("s2"))?.offer;
        at_source.until(Moment::Step("freezing"), LONG).map_err(|why| mesh.explained(why))?;
        at_target.until(Moment::Committed("readied"), LONG).map_err(|why| mesh.explained(why))?;
        Ok(Self { mesh, workload, before, offer, at_target })
    }

    /// Ends the hook, and waits for a step of the target.
    fn go_on_to(&self, step: &'static str) -> Result<()> {
        self.mesh.until(&format!("the target has reached `{step}`"), LONG, |_| {
            // The container may be frozen already.
            drop(self.workload.acknowledge(1));
            self.at_target.until(Moment::Step(step), Duration::from_secs(1)).map(drop)
        })
    }

    fn ends_at(&self, site: &str) -> Result<()> {
        let ended = self.mesh.ended(self.mesh.node(1), &self.offer)?;
        ensure!(self.mesh.one_copy(NAME)?.owner_name == site, "{ended:?}");
        self.workload.check(&self.before).map_err(|why| self.mesh.explained(why))
    }
}

/// Whether a container has ever resumed before a commit.
pub fn was_early(mesh: &Mesh, name: &str) -> Result<bool> {
    let site = mesh.node(1);
    Ok(site.show(&["custody", "--genesis", &site.genesis(), name])?.contains("(resumed at "))
}

#[test]
fn a_container_serves_at_its_target_while_the_ledger_has_no_quorum() -> Result<()> {
    let mesh = Mesh::in_lab(3, &["--delay", "5ms"], &Settings::default())?;
    let handoff = Move::begin(&mesh)?;
    let probe = handoff.workload.probe()?;
    mesh.node(3).kill()?;
    handoff.go_on_to("resumed")?;
    handoff.workload.check(&handoff.before).map_err(|why| mesh.explained(why))?;
    let offer = mesh.node(2).offer(&handoff.offer)?;
    ensure!(offer.state == "ready", "the ledger has gone on: {offer:?}");

    mesh.until("the target names it", LONG, |_| mesh.node(2).complains("eager runs here, but the ledger still"))?;

    // Each site finds the routes again without the ledger.
    for node in [mesh.node(2), mesh.node(1)] {
        node.kill().and_then(|()| node.start())?;
        mesh.until("the container answers", LONG, |_| handoff.workload.count())?;
    }
    mesh.node(3).start()?;
    handoff.ends_at("s2")?;
    ensure!(was_early(&mesh, NAME)?, "`custody` lacks the time of the resume");
    probe.finish()?.is_whole()
}

#[test]
fn a_target_that_restarts_without_a_quorum_goes_on_fetching_pages() -> Result<()> {
    let mesh = Mesh::in_lab(3, &["--rate", "100mbit"], &Settings::usual())?;
    let handoff = Move::of(&mesh, Load::new(NAME, 128).with("--mode", "post-copy"))?;
    mesh.node(3).kill()?;
    handoff.go_on_to("resumed")?;
    mesh.node(2).kill()?;
    let down = 5_000;
    std::thread::sleep(Duration::from_millis(down));
    mesh.node(2).start()?;
    mesh.until("the container has all its pages", LONG, |_| handoff.workload.check(&handoff.before))?;
    mesh.node(3).start()?;
    handoff.ends_at("s2")?;
    let timeline = mesh.node(2).show(&["timeline", &handoff.offer])?;
    ensure!(timeline.contains("the target has restarted"), "its figures pass for the whole move's: {timeline}");
    let downtime: u64 = mesh.node(1).timeline(&handoff.offer)?.downtime_ms.unwrap_or_default().values().sum();
    ensure!(downtime >= down, "the downtime leaves out the {down} ms without a target: {timeline}");
    let metrics = mesh.node(1).get("/metrics")?;
    let parts = metrics.lines().filter(|line| line.starts_with("godwit_") && line.contains("{part="));
    let counted: u64 = parts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum();
    ensure!(counted == downtime, "the metric has {counted} ms, and the timeline {downtime}");
    Ok(())
}

#[test]
fn a_site_that_does_not_consent_waits_for_the_commit() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual().with("early_handoffs", false)])?;
    let handoff = Move::begin(&mesh)?;
    handoff.go_on_to("resumed")?;
    handoff.ends_at("s2")?;
    mesh.node(2).say(&["update", NAME, "--before-move", ""])?;
    mesh.moves_and_settles(NAME, "s2", "s1")?;
    ensure!(!was_early(&mesh, NAME)?, "it has resumed before a commit");
    Ok(())
}

#[test]
fn a_container_whose_target_is_lost_before_its_receipt_stays_frozen_until_a_reclaim() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual().with("receipt_timeout_ms", 8000))?;
    let (handoff, lost) = (Move::begin(&mesh)?, mesh.node(2));
    lost.site().lab().injects_faults();
    lost.site().shell("pkill -STOP -x criu")?;
    handoff.go_on_to("fetched")?;
    lost.power_off()?;
    mesh.until("the source has recalled the attempt", LONG, |_| mesh.node(1).complains("s2 may have taken eager"))?;
    ensure!(handoff.workload.answers_within(Duration::from_secs(1)).is_err(), "the source has resumed it");
    reclaim(&mesh, mesh.node(1), lost, NAME)?;
    lost.power_on()?;
    handoff.ends_at("s1")
}
