//! The turns of a rollout, and the consequences of their verdicts.

use std::collections::BTreeMap;

use godwit_protocol::fleet::{OnFailure, Slot};
use godwit_protocol::record::fleet::{Stage, Verdict};
use godwit_protocol::record::recovery::Explanation;
use godwit_protocol::{ContainerId, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::{Fleet, FleetRevision};
use crate::state::State;

/// A turn that is claimed so long after the last one has ended is a site's catching up. Its failure concerns that site alone.
const LATE: Millis = Millis(600_000);

/// A fleet's way to one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The revision.
    pub target: u32,
    /// The revision to which a failure or `rollback` returns.
    pub fallback: Option<u32>,
    /// Whether it returns to an earlier revision.
    pub is_rollback: bool,
    /// Whether it hands out no more turns.
    pub is_paused: bool,
    /// The failure that has paused it, or for which it rolls back.
    pub cause: Option<Failure>,
    /// The slots in which the target has failed. They are not tried again.
    pub failures: BTreeMap<Slot, Failure>,
    /// The time at which its last update ended.
    pub(crate) progressed: Option<Time>,
}

/// A failed trial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The revision.
    pub revision: u32,
    /// The slot.
    pub slot: Slot,
    /// The site.
    pub site: SiteId,
    /// The site's reason.
    pub reason: Explanation,
    /// The block time of the verdict.
    pub at: Time,
}

/// A site's right to fill or update a slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// The site that has claimed it.
    pub site: SiteId,
    /// The revision that the slot gets.
    pub revision: u32,
    /// Whether the slot was empty. Such a turn waits for no other.
    pub fills: bool,
    /// The time from which the site may act; none while it waits for other turns.
    pub begins: Option<Time>,
    /// Whether its site has fallen silent, so that other turns do not wait for it.
    pub is_overdue: bool,
    is_late: bool,
}

impl Fleet {
    /// The member that a slot's turn has registered.
    #[must_use]
    pub fn newcomer(&self, slot: &Slot) -> Option<ContainerId> {
        self.members_in(slot).find(|(_, stage)| *stage == Stage::Trial).map(|(id, _)| id)
    }

    /// The site that must end a slot's turn. The turn follows a newcomer that moves.
    #[must_use]
    pub fn holder(&self, state: &State, slot: &Slot) -> Option<SiteId> {
        let claimant = self.turns.get(slot)?.site;
        Some(self.newcomer(slot).and_then(|id| state.container(&id)).map_or(claimant, |known| known.owner))
    }

    /// Whether a slot has a turn for this revision that is still worth finishing.
    #[must_use]
    pub fn is_turn_current(&self, slot: &Slot, revision: u32) -> bool {
        let wanted = |turn: &Turn| if turn.fills { self.revision_to_fill() } else { self.rollout.target };
        self.is_active()
            && self.turns.get(slot).is_some_and(|turn| turn.revision == revision && wanted(turn) == revision)
    }

    /// Whether a member may claim a turn for the target.
    pub(crate) fn is_due(&self, state: &State, id: &ContainerId) -> bool {
        let Some(slot) = self.members.get(id).map(|member| &member.slot) else { return false };
        state.fleet_revision(id) != Some(self.rollout.target)
            && !(self.rollout.is_paused || self.rollout.failures.contains_key(slot))
            && self.members_in(slot).eq([(*id, Stage::Serving)])
    }

    /// Whether a slot's member has the target already, so that a resumed rollout gives it no new trial.
    pub(crate) fn runs_target(&self, state: &State, slot: &Slot) -> bool {
        self.members_in(slot).any(|(id, stage)| {
            stage != Stage::Leaving
                && state.fleet_revision(&id) == Some(self.rollout.target)
                && state.trial(&id).is_none()
        })
    }

    /// Whether resuming the rollout would have any site try the target again.
    #[must_use]
    pub fn is_resumable(&self, state: &State) -> bool {
        self.rollout.is_paused
            || !self.obstacles.is_empty()
            || self.rollout.failures.keys().any(|slot| !self.runs_target(state, slot))
    }

    /// Begins the rollout of a stored revision, or tries the present one again.
    pub(crate) fn aim_at(&mut self, target: u32, is_rollback: bool) {
        let present = self.revision(self.rollout.target).filter(|its| its.failure.is_none());
        let proven = present.filter(|its| its.has_passed).map(|its| its.number);
        // Members whose first turns were released run a revision that has no verdict.
        let unjudged =
            present.filter(|_| !self.members.is_empty() && self.rollout.failures.is_empty()).map(|its| its.number);
        let fallback = [proven, self.rollout.fallback, unjudged].into_iter().flatten().find(|number| *number != target);
        self.rollout = Rollout { target, fallback, is_rollback, ..Rollout::default() };
        self.revision_mut(target).into_iter().for_each(|revision| revision.failure = None);
        self.obstacles.clear();
        self.bidding.bids.clear();
    }

    pub(crate) fn revision_mut(&mut self, number: u32) -> Option<&mut FleetRevision> {
        self.revisions.iter_mut().find(|revision| revision.number == number)
    }

    pub(crate) fn add_turn(&mut self, slot: Slot, site: SiteId, revision: u32, at: Time) {
        let fills = self.members_in(&slot).next().is_none();
        let is_under_way = self.turns.values().any(|turn| !turn.is_late && !turn.is_overdue && !turn.fills);
        let is_late = !is_under_way && self.rollout.progressed.is_some_and(|last| at.since(last) > LATE);
        if let Some(bid) = self.bidding.bids.get_mut(&site).filter(|_| fills) {
            (bid.room, self.bidding.awards) = (bid.room.saturating_sub(1), at);
        }
        self.turns
            .insert(slot, Turn { site, revision, fills, begins: fills.then_some(at), is_overdue: false, is_late });
    }

    /// Drops the waiting turns that have lost their purpose, and begins as many others as the policy allows.
    pub(crate) fn hand_out_turns(&mut self, at: Time) {
        let (policy, target, goes_on) =
            (*self.policy(), self.rollout.target, self.is_active() && !self.rollout.is_paused);
        self.turns.retain(|_, turn| turn.begins.is_some() || goes_on && turn.revision == target);
        let running =
            self.turns.values().filter(|turn| turn.begins.is_some() && !turn.fills && !turn.is_overdue).count();
        let free =
            if policy.parallelism == 0 { usize::MAX } else { usize::from(policy.parallelism).saturating_sub(running) };
        let begins = self.rollout.progressed.map_or(at, |last| at.max(last.min(at).after(policy.delay)));
        self.turns
            .values_mut()
            .filter(|turn| turn.begins.is_none())
            .take(free)
            .for_each(|turn| turn.begins = Some(begins));
    }

    /// Ends a slot's turn, and decides which of its members stays.
    pub(crate) fn end_turn(&mut self, slot: &Slot, site: SiteId, verdict: &Verdict, at: Time) {
        let Some(turn) = self.turns.remove(slot) else { return };
        let has_rival = self.members_in(slot).any(|(_, stage)| !matches!(stage, Stage::Trial | Stage::Leaving));
        let newcomer_stays = self.newcomer(slot).is_some() && (*verdict == Verdict::Passed || !has_rival);
        for member in self.members.values_mut().filter(|member| member.slot == *slot) {
            member.stage = match (member.stage, newcomer_stays) {
                (Stage::Trial, true) | (Stage::Withdrawn, false) => Stage::Serving,
                (Stage::Trial, false) | (_, true) => Stage::Leaving,
                (stage, false) => stage,
            };
        }
        let is_target = turn.revision == self.rollout.target;
        let counts = is_target && !turn.fills && !turn.is_late && !turn.is_overdue;
        if counts && *verdict != Verdict::Released {
            self.rollout.progressed = Some(at);
        }
        match verdict {
            Verdict::Passed => {
                self.revision_mut(turn.revision).into_iter().for_each(|revision| revision.has_passed = true);
                self.obstacles.remove(&site);
                self.rollout.failures.remove(slot);
            }
            Verdict::Failed(reason) if is_target => {
                let failure = Failure { revision: turn.revision, slot: slot.clone(), site, reason: reason.clone(), at };
                self.rollout.failures.insert(slot.clone(), failure.clone());
                if counts {
                    self.react_to(failure);
                }
            }
            Verdict::Failed(_) | Verdict::Released => drop(self.bidding.bids.remove(&site)),
        }
    }

    fn react_to(&mut self, failure: Failure) {
        let (policy, is_rollback) = (*self.policy(), self.rollout.is_rollback);
        let members =
            self.members.values().filter(|member| !matches!(member.stage, Stage::Trial | Stage::Leaving)).count();
        let is_tolerated = self.rollout.failures.len() * 1000 <= members * usize::from(policy.tolerated.0);
        if is_tolerated || policy.on_failure == OnFailure::Continue || self.rollout.is_paused {
            return;
        }
        if let Some(revision) = self.revision_mut(failure.revision).filter(|_| !is_rollback) {
            revision.failure = Some(failure.clone());
        }
        match self.rollout.fallback.filter(|_| policy.on_failure == OnFailure::RollBack && !is_rollback) {
            Some(fallback) => self.aim_at(fallback, true),
            None => self.rollout.is_paused = true,
        }
        self.rollout.cause = Some(failure);
    }
}
