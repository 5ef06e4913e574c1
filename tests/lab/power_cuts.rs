//! A power cut of the source or the target at any step of a move: the container runs again without a command, with every write that it
//! has acknowledged, and the ledger says whether it has kept its memory.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use godwit_tests::events::Moment;
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Workload};

use crate::kill::{STEPS, Side};

const NAME: &str = "counter";

/// A step of a move, and the site that tells of it.
type Step = (&'static str, Side, Moment);

const RESUMED: Step = ("H7 resumed", Side::Target, Moment::Step("resumed"));

/// A container on four sites, of which the last is its clients' gateway and takes no part in its moves.
struct Scene {
    mesh: Mesh,
    workload: Workload,
    acknowledged: Vec<u64>,
    next: u64,
}

impl Scene {
    fn new(link: &[&str], load: &Load) -> Result<Self> {
        let mesh = Mesh::in_lab(4, link, &Settings::default())?;
        mesh.node(1).site().lab().injects_faults();
        let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(4), load)?;
        mesh.node(4).say(&["drain", "--no-wait"])?;
        mesh.node(1).site().sync()?;
        Ok(Self { mesh, workload, acknowledged: Vec::new(), next: 1 })
    }

    /// Moves the container under a client's writes, and cuts one side's power at a step. Returns whether it has kept its memory.
    fn cut(&mut self, victim: Side, step: Step) -> Result<bool> {
        let what = format!("{victim:?} cut at {}", step.0);
        let Self { mesh, workload, acknowledged, next } = self;
        let (before, is_cut) = (workload.count()?.instance, AtomicBool::new(false));
        let (offer, victim) = thread::scope(|scope| {
            scope.spawn(|| {
                while !is_cut.load(Ordering::Relaxed) {
                    acknowledged.extend(workload.acknowledge(*next).ok().map(|()| *next));
                    *next += 1;
                }
            });
            let cut = move_and_cut(mesh, victim, step);
            is_cut.store(true, Ordering::Relaxed);
            cut
        })?;
        victim.power_on()?;

        let observer = mesh.node(4);
        let ended = mesh.ended(observer, &offer).context(what.clone())?;
        let kept = mesh.until("the container runs again", LONG, |_| workload.acknowledged()).context(what.clone())?;
        let lost = Vec::from_iter(acknowledged.iter().filter(|value| !kept.contains(value)));
        let owner = mesh.one_copy(NAME).context(what.clone())?.owner_name;
        let has_memory = workload.count()?.instance == before;
        eprintln!(
            "{what}: {}, at {owner}, with its memory: {has_memory}, recorded: {}",
            ended.state, ended.lost_memory
        );
        let explained = |why: String| mesh.explained(anyhow!("{what}: {why}"));
        ensure!(lost.is_empty(), explained(format!("it has lost the acknowledged writes {lost:?}")));
        let is_recorded = ended.lost_memory;
        ensure!(!(is_recorded && has_memory), explained("the ledger records a loss that is none".into()));
        // A cut after the move's end is a reboot like any other.
        let was_over = ended.state == "done" && owner == victim.name;
        ensure!(has_memory || is_recorded || was_over, explained("a loss is not recorded".into()));
        let shown = observer.line(NAME)?["memory_loss"].take();
        ensure!(shown.is_null() != is_recorded, explained(format!("`ps` shows the loss {shown}")));
        mesh.until("the owner has no problem", LONG, |_| mesh.named(&owner)?.show(&["health"])).context(what)?;
        Ok(has_memory)
    }
}

/// Returns the offer, and the site that is without power.
fn move_and_cut(mesh: &Mesh, victim: Side, (_, teller, moment): Step) -> Result<(String, &Node)> {
    let source = mesh.named(&mesh.node(4).container(NAME)?.owner_name)?;
    let target = mesh.node(if source.name == "s1" { 2 } else { 1 });
    let site = |side| if side == Side::Source { source } else { target };
    let events = mesh.events(site(teller))?;
    let offer = mesh.offer(source, NAME, Some(&target.name))?.offer;
    events.until(moment, LONG).map_err(|why| mesh.explained(why))?;
    site(victim).power_off().map(|()| (offer, site(victim)))
}

#[test]
fn a_resumed_container_needs_its_source_no_more_and_outlasts_a_cut_of_its_target() -> Result<()> {
    let mut scene = Scene::new(&[], &Load { dirty_mb_s: 8, ..Load::new(NAME, 32) })?;
    ensure!(scene.cut(Side::Source, RESUMED)?, "it has lost its memory with its source");
    ensure!(
        !scene.cut(Side::Target, RESUMED)?,
        "the source's copy, which is older than the writes at the target, has resumed"
    );
    Ok(())
}

#[test]
fn a_container_whose_source_is_cut_during_post_copy_starts_from_its_files() -> Result<()> {
    let mut scene = Scene::new(&["--rate", "50mbit"], &Load::new(NAME, 128).with("--mode", "post-copy"))?;
    ensure!(!scene.cut(Side::Source, RESUMED)?, "all pages had arrived");
    Ok(())
}

/// `GODWIT_ROUNDS` repeats the 18 cuts.
#[test]
fn either_host_may_lose_its_power_at_any_step() -> Result<()> {
    let rounds = std::env::var("GODWIT_ROUNDS").map_or(Ok(1), |count| count.parse::<usize>())?;
    let mut scene = Scene::new(&[], &Load { dirty_mb_s: 8, ..Load::new(NAME, 32) })?;
    for step in [STEPS.as_slice(), &[RESUMED]].concat().repeat(rounds).into_iter().rev() {
        scene.cut(Side::Source, step).and_then(|_| scene.cut(Side::Target, step))?;
    }
    Ok(())
}
