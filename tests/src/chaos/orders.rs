//! Draws the operator's orders from a seed: commands for single containers, which run beside the moves and faults.

use std::fmt;

use super::SITES;
use super::history::Verb;
use super::schedule::{between, seconds};
use super::services::SERVICES;
use crate::chance::Chance;

/// The containers that get orders. Each has its list in a volume, which an update keeps.
const SUBJECTS: [&str; 5] = ["resume-db", "restart-volume", "hybrid-db", "group-a", "sleeper"];

/// A start follows each stop, and a backup precedes each restore.
const VERBS: [Verb; SUBJECTS.len()] = [Verb::Stop, Verb::Restart, Verb::Update, Verb::Sleep, Verb::Restore];

/// Each subject gets one order in each round of this length.
const ROUND_MS: u64 = 40_000;

/// The rounds that every run carries out, however short or slow it is.
const ROUNDS_MIN: usize = 2;

/// The time for which a container stays stopped, and the age of a backup at its restore.
const PAUSE_MS: (u64, u64) = (3_000, 15_000);

/// A rival command comes up to this long before its order's command, or up to three times as long after it.
pub const RIVAL_LEAD_MS: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// Its earliest time, counted from the start of the schedule. It also waits for the container's order before.
    pub at_ms: u64,
    /// Whether it is carried out even after the last fault.
    pub is_required: bool,
    /// The container's position among the services.
    pub service: usize,
    pub verb: Verb,
    pub pause_ms: u64,
    /// The number of the site that is asked first.
    pub site: usize,
    /// A command for the same container that must change neither its state nor whether it is stopped, and its delay.
    pub rival: (&'static str, u64),
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (at, name) = (seconds(self.at_ms), SERVICES[self.service].name);
        write!(f, "{at:>8}  {} {name} at s{}, against `{}`", self.verb, self.site, self.rival.0)
    }
}

/// The orders by their times. Each round has every verb, and five rounds give every verb to every subject.
pub fn draw(seed: u64, length_ms: u64) -> Vec<Order> {
    let (mut chance, mut orders) = (Chance::new(!seed), Vec::new());
    let subjects = chance.shuffled((0..SERVICES.len()).filter(|it| SUBJECTS.contains(&SERVICES[*it].name)).collect());
    let round_ms = ROUND_MS.min(length_ms / ROUNDS_MIN as u64);
    for (round, from_ms) in (0..length_ms / round_ms).map(|round| round * round_ms).enumerate() {
        for (&service, &verb) in subjects.iter().zip(VERBS.iter().cycle().skip(round)) {
            // A group's restore would also replace the member that gets no orders.
            let verb = if verb == Verb::Restore && SERVICES[service].group().is_some() { Verb::Backup } else { verb };
            orders.push(Order {
                at_ms: between(&mut chance, (from_ms, from_ms + round_ms / 2)),
                is_required: round < ROUNDS_MIN,
                service,
                verb,
                pause_ms: between(&mut chance, PAUSE_MS),
                site: 1 + chance.index(SITES),
                rival: (["migrate", "sleep"][chance.index(2)], between(&mut chance, (0, 4 * RIVAL_LEAD_MS))),
            });
        }
    }
    orders.sort_by_key(|order| order.at_ms);
    orders
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_requires_every_verb() {
        for seed in 0..500 {
            let orders = draw(seed, 60_000);
            assert_eq!(orders, draw(seed, 60_000));
            assert!(VERBS.iter().all(|verb| orders.iter().any(|it| it.is_required && it.verb == *verb)), "seed {seed}");
        }
    }
}
