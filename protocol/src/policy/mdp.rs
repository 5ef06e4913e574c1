//! A Markov decision process over site, availability and load, solved by value iteration in integers.
//!
//! A state is a site and its condition after a step of work there: up, overloaded or down. An action chooses the site of
//! the next step. `Q(i)` is the expected cost of a step at site `i` and of the best actions after it:
//!
//! ```text
//!  Q(i) = run(i) + discount * (fails(i) * Down(i) + (1 - fails(i)) * (overloads(i) * Overloaded(i) + (1 - overloads(i)) * Up(i)))
//!  Move(i) = the least enter(j) + Q(j) of the other sites j
//!
//!                   a container                        a task
//!  Up(i)            min(Q(i), Move(i))                 0
//!  Overloaded(i)    min(delay(i) + Q(i), Move(i))      delay(i)
//!  Down(i)          outage(i) + Up(i)                  outage(i) + Move(i)
//! ```
//!
//! A container waits for a site that is down, and a task is repeated elsewhere. Costs have the caller's unit.
//!
//! Invariant: the values depend on the set of sites, not on their order.

use alloc::vec;
use alloc::vec::Vec;

use crate::availability::MILLION;

/// Bounds the work of one solution. At a discount of 0.9, costs below 2^40 converge within 300 sweeps.
const MAX_SWEEPS: usize = 400;

/// The costs and probabilities of one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteModel {
    /// The cost of moving the work there.
    pub enter: u64,
    /// The cost of one step there.
    pub run: u64,
    /// The probability that the site fails in a step, in parts per million.
    pub fails_ppm: u32,
    /// The cost of such a failure.
    pub outage: u64,
    /// The probability that a step without a failure leaves the site overloaded, in parts per million.
    pub overloads_ppm: u32,
    /// The cost of bearing such an overload.
    pub delay: u64,
}

/// The kind of work that is placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Runs step after step.
    Container {
        /// The weight of the next step's cost, in parts per million.
        discount_ppm: u32,
    },
    /// Ends with its first step that does not fail.
    Task,
}

/// The expected cost of choosing each site: `enter(i) + Q(i)`.
#[must_use]
pub fn solve(sites: &[SiteModel], work: Work) -> Vec<u64> {
    solve_from(sites, work).iter().zip(sites).map(|(value, site)| value.saturating_add(site.enter)).collect()
}

/// The expected cost of work that is at each site already: `Q(i)`.
///
/// The values start at zero and every product is rounded up, so they rise to the exact solution if that is in integers.
#[must_use]
pub fn solve_from(sites: &[SiteModel], work: Work) -> Vec<u64> {
    let mut values = vec![0; sites.len()];
    for _ in 0..MAX_SWEEPS {
        if !sweep(sites, work, &mut values) {
            break;
        }
    }
    values
}

/// Applies Bellman's equation to every site once. Returns whether a value has changed.
fn sweep(sites: &[SiteModel], work: Work, values: &mut [u64]) -> bool {
    // The best site moves to the second best, and every other site to the best.
    let (mut best, mut second) = (u64::MAX, u64::MAX);
    for (site, value) in sites.iter().zip(values.iter()) {
        let cost = site.enter.saturating_add(*value);
        (best, second) = (best.min(cost), second.min(best.max(cost)));
    }
    let mut has_changed = false;
    for (site, value) in sites.iter().zip(values) {
        // The only site can merely be tried again.
        let moved = if site.enter.saturating_add(*value) == best && sites.len() > 1 { second } else { best };
        let next = step(site, work, *value, moved);
        has_changed |= core::mem::replace(value, next) != next;
    }
    has_changed
}

fn step(site: &SiteModel, work: Work, stayed: u64, moved: u64) -> u64 {
    let (discount_ppm, up, overloaded, after_outage) = match work {
        Work::Container { discount_ppm } => {
            let up = stayed.min(moved);
            (discount_ppm, up, site.delay.saturating_add(stayed).min(moved), up)
        }
        Work::Task => (MILLION, 0, site.delay, moved),
    };
    let survived = mix(site.overloads_ppm, overloaded, up);
    let next = mix(site.fails_ppm, site.outage.saturating_add(after_outage), survived);
    site.run.saturating_add(mix(discount_ppm, next, 0))
}

/// The expectation of `then` with this probability and of `otherwise` with the rest, rounded up.
fn mix(probability_ppm: u32, then: u64, otherwise: u64) -> u64 {
    let (whole, part) = (u64::from(MILLION), u64::from(probability_ppm.min(MILLION)));
    // The cap keeps the sum within 64 bits, and is 200 days in microseconds.
    let most = u64::MAX / whole;
    (part * then.min(most) + (whole - part) * otherwise.min(most)).div_ceil(whole)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HALF: u32 = MILLION / 2;

    /// With a discount of 1/2 and 100 for a move:
    ///
    /// ```text
    /// A is cheap and fails:  run 20, fails 1/2 of the time, an outage costs 800.
    /// B is loaded:           run 60, overloaded 1/2 of the time, which costs 80.
    /// C is dear and steady:  run 90.
    ///
    /// Suppose that A moves to B, and that B and C stay.
    /// Q(C) = 90 + 1/2 Q(C)                                    so Q(C) = 180
    /// Q(B) = 60 + 1/2 (1/2 (80 + Q(B)) + 1/2 Q(B))            so Q(B) = 160
    /// Up(A) = 100 + Q(B) = 260
    /// Q(A) = 20 + 1/2 (1/2 (800 + 260) + 1/2 260) = 350
    ///
    /// No action is better: A would pay 350 to stay and 280 for C, against 260. B would pay 280 to move, against 160,
    /// or 240 when overloaded. C would pay 260 to move, against 180.
    /// ```
    #[test]
    fn three_sites_have_the_values_that_were_solved_by_hand() {
        let site = SiteModel { enter: 100, ..SiteModel::default() };
        let sites = [
            SiteModel { run: 20, fails_ppm: HALF, outage: 800, ..site },
            SiteModel { run: 60, overloads_ppm: HALF, delay: 80, ..site },
            SiteModel { run: 90, ..site },
        ];
        let work = Work::Container { discount_ppm: HALF };
        assert_eq!(solve_from(&sites, work), [350, 160, 180]);
        assert_eq!(solve(&sites, work), [450, 260, 280]);
    }

    /// ```text
    /// device: run 1,000.
    /// edge:   enter 20, run 80, fails 1/2 of the time, and noticing that costs 300.
    /// cloud:  enter 150, run 50, fails 1/5 of the time at 300 too, and is overloaded 1/4 of the time at 125.
    ///
    /// Suppose that the edge and the cloud fall back to each other.
    /// E = 100 + 1/2 (300 + C)
    /// C = 200 + 1/5 (300 + E) + 4/5 * 1/4 * 125 = 285 + E/5
    /// E = 250 + 142.5 + E/10, so E = 436.1 and C = 372.2. Both are below the device's 1,000.
    /// ```
    #[test]
    fn a_task_prefers_a_steady_cloud_to_a_nearer_edge_that_fails() {
        let remote = SiteModel { outage: 300, ..SiteModel::default() };
        let sites = [
            SiteModel { run: 1_000, ..SiteModel::default() },
            SiteModel { enter: 20, run: 80, fails_ppm: HALF, ..remote },
            SiteModel { enter: 150, run: 50, fails_ppm: 200_000, overloads_ppm: 250_000, delay: 125, ..remote },
        ];
        assert_eq!(solve(&sites, Work::Task), [1_000, 437, 373]);
    }

    #[test]
    fn a_task_with_one_site_is_tried_there_until_it_succeeds() {
        // V = 100 + 1/2 (50 + V)
        let site = SiteModel { enter: 40, run: 60, fails_ppm: HALF, outage: 50, ..SiteModel::default() };
        assert_eq!(solve(&[site], Work::Task), [250]);
        assert!(solve(&[], Work::Task).is_empty());
    }

    fn model(most: u64) -> impl Strategy<Value = SiteModel> {
        (prop::array::uniform4(0..=most), prop::array::uniform2(0..=MILLION + 9)).prop_map(
            |([enter, run, outage, delay], [fails_ppm, overloads_ppm])| SiteModel {
                enter,
                run,
                fails_ppm,
                outage,
                overloads_ppm,
                delay,
            },
        )
    }

    const CONTAINER: Work = Work::Container { discount_ppm: 900_000 };

    proptest! {
        #[test]
        fn the_order_of_the_sites_changes_no_value_however_large(
            mut sites in prop::collection::vec(prop_oneof![model(3), model(1 << 30), model(u64::MAX)], 1..8),
            work in prop_oneof![Just(CONTAINER), Just(Work::Task)],
        ) {
            let mut values = solve(&sites, work);
            sites.reverse();
            values.reverse();
            prop_assert_eq!(solve(&sites, work), values);
        }

        #[test]
        fn the_values_of_a_container_are_a_fixed_point(sites in prop::collection::vec(model(1 << 32), 1..8)) {
            prop_assert!(!sweep(&sites, CONTAINER, &mut solve_from(&sites, CONTAINER)));
        }
    }
}
