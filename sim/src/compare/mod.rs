//! Compares the placement policies on the same events: `godwit-sim compare`.
//!
//! Each site is the production [`Site`](godwit_protocol::site::Site). The ledger is a model that commits after a
//! fixed delay and derives the real award.
//!
//! Invariant: movements, loads and failures depend on the scenario and the seed, and never on the policy.

mod city;
mod dice;
mod engine;
mod ledger;
mod metrics;
mod report;
mod scenario;
mod traces;
mod users;
mod world;

use std::sync::atomic::{AtomicUsize, Ordering};

use godwit_protocol::parameters::Setting;
use godwit_protocol::policy::Policy;

pub use city::{City, Part};
pub use metrics::{Interval, METRICS, Metric, Tally};
pub use report::Comparison;
pub use scenario::Scenario;

/// A policy, or none: containers then stay where they were deployed.
pub type Contender = Option<Policy>;

/// All contenders, in the order of the report.
#[must_use]
pub fn contenders() -> Vec<Contender> {
    Policy::ALL.into_iter().map(Some).chain([None]).collect()
}

/// A contender's name.
#[must_use]
pub fn name(contender: Contender) -> &'static str {
    contender.map_or("none", Policy::name)
}

/// Runs each contender with each seed on `threads` threads, and calls `progress` with the runs done and all runs.
///
/// # Panics
/// If a run panics.
#[must_use]
pub fn compare(
    city: &City,
    contenders: &[Contender],
    parameters: &[Setting],
    threads: usize,
    progress: impl Fn(usize, usize) + Sync,
) -> Comparison {
    let runs: Vec<(Contender, u64)> = contenders.iter().flat_map(|one| city.seeds().map(|seed| (*one, seed))).collect();
    let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let work = || {
        let mut tallies = Vec::new();
        while let Some(&(contender, seed)) = runs.get(next.fetch_add(1, Ordering::Relaxed)) {
            tallies.push((contender, seed, world::World::new(city, contender, parameters, seed).run()));
            progress(done.fetch_add(1, Ordering::Relaxed) + 1, runs.len());
        }
        tallies
    };
    let mut tallies: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.max(1)).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a run panicked")).collect()
    });
    tallies.sort_by_key(|(_, seed, _)| *seed);
    let of = |wanted: &Contender| {
        (*wanted, tallies.iter().filter(|(one, ..)| one == wanted).map(|(.., tally)| *tally).collect())
    };
    Comparison::new(city, contenders.iter().map(of).collect())
}
