//! Returns after drains, in the runs of the [`REBOOT_SEEDS`](crate::plan::REBOOT_SEEDS).
//!
//! Checked: a container returns only to the site of its first drain, is there in the end, and does not keep moving by itself.

use std::collections::BTreeMap;

use godwit_ledger::block::Height;
use godwit_ledger::replica::Commit;
use godwit_protocol::record::offer::OfferReason;
use godwit_protocol::returns::Returning;
use godwit_protocol::{ContainerId, Event, SiteId};

use super::World;
use crate::check::Violation;
use crate::marks::Mark;

/// The most moves of a container without a new cause: a return, an overload that it causes, and the policy's return from that.
const MAX_MOVES: u32 = 3;

/// The checker's own account of the moves, apart from the ledger's table.
#[derive(Default)]
pub(super) struct Returns {
    first_sites: BTreeMap<ContainerId, SiteId>,
    /// Each container's moves since the last drain, `migrate` or change of load.
    moves: BTreeMap<ContainerId, u32>,
}

impl Returns {
    /// Notes a new cause for moves.
    pub(super) fn excuse_moves(&mut self) {
        self.moves.clear();
    }
}

impl World {
    /// Runs before each tick of a site, as in the daemon.
    pub(super) fn tell_due_returns(&mut self, at: usize) {
        let (me, clock) = (self.hosts[at].id, self.hosts[at].clock(self.now));
        if let Some(process) = &mut self.hosts[at].process {
            process.brain.set_due_returns(process.replica.state().due_returns(&me, clock));
        }
    }

    /// Checks the handoffs that a block completes.
    pub(super) fn check_returns(&mut self, commit: &Commit) -> Result<(), Violation> {
        let (Returns { first_sites, moves }, marks) = (&mut self.returns, &mut self.summary.marks);
        for event in commit.events.iter().filter(|_| self.plan.has_reboots()) {
            let Event::Closed { offer, .. } = event else { continue };
            let before = self.witness.state_at(Height(commit.state.height().0 - 1));
            let auction = before.offer(offer).expect("a `Done` follows its committed receipt");
            let (id, target) = (auction.body.container, auction.winner());
            let first = first_sites.remove(&id);
            if auction.body.why == OfferReason::Drain {
                first.iter().for_each(|_| marks.hit(Mark::DrainedAgain));
                first_sites.extend(first.or(Some(auction.source)).filter(|it| Some(*it) != target).map(|it| (id, it)));
                moves.clear();
                continue;
            }
            match before.offer_attributes(offer).is_some_and(|its| its.offer.has::<Returning>()) {
                true if target == first => marks.hit(Mark::ReturnedAfterDrain),
                true => return Err(Violation(format!("{id:?} returns to {target:?}, and not to {first:?}"))),
                false => first.iter().for_each(|_| marks.hit(Mark::FirstSiteForgotten)),
            }
            let count = moves.entry(id).or_default();
            *count += 1;
            if *count > MAX_MOVES {
                return Err(Violation(format!("{id:?} keeps moving: {count} moves without a new cause")));
            }
        }
        Ok(())
    }

    /// Checks, once the faults have ended, that every drained container is back.
    pub(super) fn check_returned(&self) -> Result<(), Violation> {
        let away = self.returns.first_sites.first_key_value();
        away.map_or(Ok(()), |(id, site)| Err(Violation(format!("{id:?} has not returned to {site:?}"))))
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Millis;

    use super::*;
    use crate::plan::{Faults, Plan, REBOOT_SEEDS};
    use crate::world::container;

    #[test]
    fn a_container_that_keeps_moving_is_caught() {
        let plan = Plan { sites: 2, validators: 2, active: Millis(0), ..Plan::new(REBOOT_SEEDS, Faults::NONE) };
        let mut world = World::new(plan, false);
        let bounced = (0..2 * MAX_MOVES).try_for_each(|_| {
            // The checker is not told of this cause.
            world.ask_to_migrate(container(0));
            world.run_until(world.now.after(Millis(15_000)))
        });
        let Violation(found) = bounced.expect_err("it moves back and forth");
        assert!(found.contains("keeps moving"), "{found}");
    }
}
