//! Updates: owners begin and end trials at any time, and a checker follows them by the ledger's events alone.
//!
//! A simulated revision changes only the image's name. A checkpoint carries its true revision as its sequence number.

use std::collections::{BTreeMap, BTreeSet};

use godwit_ledger::failover::{CopyOrder, RecoveryOrder};
use godwit_ledger::replica::Commit;
use godwit_ledger::state::State;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::revision::{FIRST_REVISION, RevisionChange, RevisionOutcome};
use godwit_protocol::{ContainerId, Event, Millis, Signed};

use super::World;
use crate::check::Violation;
use crate::marks::Mark;

/// The revisions as the ledger's events describe them.
#[derive(Debug, Default)]
pub(super) struct Revisions {
    in_force: BTreeMap<ContainerId, u32>,
    on_trial: BTreeSet<ContainerId>,
}

impl Revisions {
    /// The revisions of a state to which a recovery has returned.
    pub fn of(state: &State) -> Self {
        let in_force = state.containers().map(|(id, _)| (*id, state.revision(id)));
        Self { in_force: in_force.filter(|(_, number)| *number != FIRST_REVISION).collect(), on_trial: state.trials() }
    }
}

impl World {
    /// Runs each second, in half of the runs: a site begins and ends trials of its containers, whether or not they are moving.
    pub(super) fn tend_revisions(&mut self, at: usize) -> Result<(), Violation> {
        if self.plan.seed % 1_000 < 500 || self.plan.works_alone() || self.plan.has_fleets() || self.plan.has_reboots()
        {
            return Ok(());
        }
        let (state, site) = (self.witness.state().clone(), self.hosts[at].id);
        for (&container, _) in state.containers().filter(|(_, known)| known.owner == site && state.is_eligible(&site)) {
            let change = match state.trial(&container) {
                Some(number) if self.dice.chance(4_000) => Some(RevisionChange::Keep { container, number }),
                Some(number) if self.dice.chance(3_000) => {
                    Some(RevisionChange::RollBack { container, number, reason: Text::clipped("it is not healthy") })
                }
                None if self.now < self.until && self.dice.chance(1_500) => self.signed_by_home(&container),
                _ => None,
            };
            change.map_or(Ok(()), |change| self.write(at, change.into()))?;
        }
        Ok(())
    }

    fn signed_by_home(&self, id: &ContainerId) -> Option<RevisionChange> {
        let state = self.witness.state();
        let home = &self.hosts[self.place(&state.home(id).filter(|_| state.records_recoveries())?.site)?];
        let mut next = state.next_revision(id, home.clock(self.now).after(Millis(10_000)))?;
        next.image.reference = Text::clipped(&format!("counter:{}", next.number));
        Some(RevisionChange::Begin(Box::new(Signed::sign(&self.mesh, &home.key, next).ok()?.into_signed())))
    }

    /// The revision that an owner's checkpoint would hold; none if an update has overtaken the order.
    pub(super) fn revision_to_copy(&self, at: usize, order: &CopyOrder) -> Option<u32> {
        let (state, id) = (self.hosts[at].process.as_ref()?.replica.state(), &order.container);
        let is_current = state.trial(id).is_none() && state.standby(id).is_some_and(|its| its.term == order.term);
        (is_current || state.last_revision(id) == FIRST_REVISION).then(|| state.revision(id))
    }

    /// A checkpoint's term names the revision that it holds. Returns whether the heir has yet to put that in force.
    pub(super) fn awaits_revision(&mut self, at: usize, order: &RecoveryOrder) -> Result<bool, Violation> {
        let (container, epoch) = (order.container, order.epoch);
        let Some(process) = self.hosts[at].process.as_ref().filter(|_| !order.is_own_copy) else { return Ok(false) };
        let (state, Some(copy)) = (process.replica.state(), process.failover.copy(&container)) else {
            return Ok(false);
        };
        let (number, held) = (state.revision_of_copy(&container, Some(copy.body.term)), copy.body.sequence);
        if u64::from(number) != held {
            return Err(Violation(format!("site {at} takes revision {held} of {container:?} for revision {number}")));
        }
        if state.revision(&container) == number {
            return Ok(false);
        }
        self.write(at, RevisionChange::Restore { container, epoch, number }.into()).map(|()| true)
    }

    /// A takeover has its checkpoint's revision, and no trial is open beside an offer or a recovery.
    pub(super) fn check_revisions(&mut self, commit: &Commit) -> Result<(), Violation> {
        for event in &commit.events {
            let Revisions { in_force, on_trial } = &mut self.revisions;
            match event {
                Event::Revised { container, number, .. } => drop(in_force.insert(*container, *number)),
                Event::RevisionStatus { container, outcome, .. } => match outcome {
                    RevisionOutcome::OnTrial => drop(on_trial.insert(*container)),
                    RevisionOutcome::Lost => self.mark(Mark::RevisionLost),
                    RevisionOutcome::Kept | RevisionOutcome::RolledBack(_) => drop(on_trial.remove(container)),
                },
                Event::Retired { container, .. } => drop((in_force.remove(container), on_trial.remove(container))),
                Event::TakenOver { container, checkpoint: Some(copy), .. } => match in_force.get(container) {
                    Some(number) if u64::from(*number) != copy.sequence => {
                        return Err(Violation(format!("{container:?} is taken over as revision {number}: {copy:?}")));
                    }
                    Some(_) => self.mark(Mark::RevisedTakenOver),
                    None => {}
                },
                _ => {}
            }
        }
        let state = &commit.state;
        let is_busy = |id: &&ContainerId| {
            state.container(id).is_none_or(|known| known.open.is_some()) || state.recovery(&state.leader(id)).is_some()
        };
        let busy = self.revisions.on_trial.iter().find(is_busy);
        busy.map_or(Ok(()), |id| Err(Violation(format!("{id:?} is on trial during an offer or a recovery"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Faults;
    use crate::marks::Marks;
    use crate::plan::Plan;

    #[test]
    fn a_takeover_runs_the_revision_of_its_checkpoint() {
        let mut marks = Marks::default();
        // These seeds have updates, and the second half of them groups too.
        for seed in 690..710 {
            let plan = Plan::new(seed, Faults { crash: 1, ..Faults::NONE });
            let mut world = World::new(Plan { protected: true, sites: 4, active: Millis(40_000), ..plan }, false);
            assert_eq!(world.go(), Ok(()), "seed {seed}");
            marks.add(&world.summary.marks);
        }
        assert!(marks.count(Mark::RevisedTakenOver) > 0 && marks.count(Mark::RevisionLost) > 0, "{marks:?}");
    }

    #[test]
    fn updates_and_handoffs_exclude_each_other_whatever_goes_wrong() {
        for seed in (691..709).step_by(3) {
            let mut world = World::new(Plan { protected: seed % 2 == 0, ..Plan::drawn(seed) }, false);
            assert_eq!(world.go(), Ok(()), "seed {seed}");
        }
    }
}
