//! One migration with one fault, and the checks after it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use godwit_tests::chance::Chance;
use godwit_tests::view::Offer;
use godwit_tests::wait::{LONG, until};
use godwit_tests::{Mesh, Workload, workload};
use serde::Serialize;

use super::fault::{Fault, Harm};
use super::inject::{self, Armed, Parties};
use super::{LOG_MB, NAME};

/// How long a fault lasts: longer than half of the mesh's timeout, so that some outlast it.
const LEAST: Duration = Duration::from_millis(1000);
const MOST: Duration = Duration::from_millis(3000);

/// If a moment has not come by then, the handoff has ended without it.
const MOMENT: Duration = Duration::from_secs(30);

/// Between two writes.
const WRITE: Duration = Duration::from_millis(50);

/// Where the container is after the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// At the target that was preferred.
    Moved,
    /// At its source.
    Stayed,
    /// At the other site that bid.
    RunnerUp,
}

/// What came of a round.
#[derive(Debug, Serialize)]
pub struct Outcome {
    pub fault: &'static str,
    /// After which step of the handoff, if after one.
    pub moment: Option<&'static str>,
    /// Whether it happened: the process that was to die may have ended before.
    pub hit: bool,
    pub place: Place,
    /// Why the offer ended, if not by the move.
    pub ended: Option<String>,
    /// Writes that were acknowledged while it went on.
    pub writes: usize,
}

/// Does one.
///
/// # Errors
/// What does not hold afterwards.
pub fn run(mesh: &Mesh, workload: &Workload, fault: &'static Fault, chance: &mut Chance) -> Result<Outcome> {
    // Clients come in by the fourth site; it never bids, so that it is nobody's victim.
    let witness = mesh.node(4);
    let source = mesh.named(&witness.container(NAME)?.owner_name)?;
    let bidders: Vec<_> =
        mesh.nodes.iter().filter(|node| node.name != source.name && node.name != witness.name).collect();
    let parties = Parties::new(source, bidders[chance.index(bidders.len())], workload)?;
    let at = fault.moments.get(chance.index(fault.moments.len()));
    let after = chance.below(at.map_or(Duration::ZERO, |at| at.within));
    let lasts = LEAST + chance.below(MOST - LEAST);
    println!(
        "{}, {} to {}: {} and {} ms, for {} ms",
        fault.name,
        source.name,
        parties.target.name,
        at.map_or("before", |at| at.name()),
        after.as_millis(),
        lasts.as_millis()
    );

    let before = workload.remember()?;
    let first = workload.acknowledged()?.into_iter().max().map_or(0, |last| last + 1_000);
    let (probe, writer) = (workload.probe()?, Writer::start(workload, first));
    let armed = Armed::new(fault.harm, &parties)?;
    let offer = match at {
        Some(at) => {
            let events = mesh.events(parties.node(at.side))?;
            let offer = mesh.offer(source, NAME, Some(&parties.target.name))?;
            let came = events.until(at.moment, MOMENT).is_ok();
            thread::sleep(after);
            let hit = armed.fire()?;
            thread::sleep(lasts);
            inject::heal(fault.harm, &parties)?;
            revive(mesh)?;
            (mesh.ended(witness, &offer.offer)?, came && hit)
        }
        None => {
            let hit = armed.fire()?;
            let ended = mesh.migrate(source, NAME, Some(&parties.target.name));
            inject::heal(fault.harm, &parties)?;
            (ended?, hit)
        }
    };
    let (offer, hit) = offer;
    let owner = mesh.one_copy(NAME)?.owner_name;
    let written = writer.stop()?;
    let told = |why| mesh.explained(why).context(format!("it is at {owner}; {offer:?}"));
    workload.check(&before).map_err(told)?;
    workload::check_log(&mesh.named(&owner)?.show(&["logs", NAME])?, LOG_MB).map_err(told)?;
    let kept = workload.acknowledged()?;
    if let Some(lost) = written.iter().find(|value| !kept.contains(value)) {
        return Err(anyhow!("{lost} was acknowledged and is lost; it is at {owner}; {offer:?}"));
    }
    probe.finish()?.is_whole().map_err(told)?;
    let place = match owner {
        owner if owner == parties.target.name => Place::Moved,
        owner if owner == source.name => Place::Stayed,
        _ => Place::RunnerUp,
    };
    says_why(fault, place, &offer)?;
    let moment = at.map(|at| at.name());
    Ok(Outcome { fault: fault.name, moment, hit, place, ended: offer.ended, writes: written.len() })
}

/// A site that cannot write stops by itself. One that is still doing so lives, and answers no more.
fn revive(mesh: &Mesh) -> Result<()> {
    for node in &mesh.nodes {
        let has_stopped = until("a site to answer or to stop", LONG, || match node.is_alive() {
            Ok(()) => node.status().map(|_| false),
            Err(_) => Ok(true),
        })?;
        if has_stopped {
            println!("{} has stopped by itself", node.name);
            let _ = node.kill();
            node.start()?;
        }
    }
    Ok(())
}

/// What cannot be captured stays, and the offer says why.
fn says_why(fault: &Fault, place: Place, offer: &Offer) -> Result<()> {
    if fault.harm != Harm::Traced {
        return Ok(());
    }
    let why = offer.ended.as_deref().unwrap_or_default().to_lowercase();
    let named = ["criu", "seize", "ptrace"].iter().any(|word| why.contains(word));
    ensure!(place == Place::Stayed && named, "{place:?}: the reason says nothing: {offer:?}");
    Ok(())
}

/// Writes one value after the other; keeps those that were acknowledged.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<u64>>,
}

impl Writer {
    fn start(workload: &Workload, first: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, workload) = (Arc::clone(&stop), workload.clone());
        let thread = thread::spawn(move || {
            let mut written = Vec::new();
            // Values of earlier rounds are there already.
            let mut value = first;
            while !stopped.load(Ordering::Relaxed) {
                if workload.acknowledge(value).is_ok() {
                    written.push(value);
                }
                value += 1;
                thread::sleep(WRITE);
            }
            written
        });
        Self { stop, thread }
    }

    fn stop(self) -> Result<Vec<u64>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().map_err(|_| anyhow!("the writer panicked"))
    }
}
