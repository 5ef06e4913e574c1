//! Decides the moves of a drain that has a deadline: the smallest container first, all by pre-copy, and none after the time for moves.
//!
//! Invariant: a container that such a drain has moved has all of its memory before it resumes, so the loss of this site cannot harm it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Known, Site};
use crate::attributes::Tag;
use crate::container::Mode;
use crate::effect::Effect;
use crate::handoff::{Open, Stage};
use crate::id::{ContainerId, OfferId};
use crate::record::offer::OfferReason;
use crate::units::{Bytes, Millis, Time};

/// Moves run side by side up to this total size. Larger ones would share the link, and might all miss the deadline.
const SIDE_BY_SIDE: Bytes = Bytes(64 << 20);

/// A container that has stayed after this many offers is not worth delaying a shutdown for.
const ATTEMPTS: u8 = 4;

/// Marks an offer whose source is about to go away. Its winner pulls all memory before the receipt, whatever the downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WithoutPostCopy;

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie only lengthens the offered container's downtime.
impl Tag for WithoutPostCopy {
    const TAG: u16 = 160;
    const CRITICAL: bool = true;
}

/// The times at which the phases of a drain begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainSchedule {
    /// The first offer is made.
    pub moves: Time,
    /// The containers that allow a restart give up their live moves for one.
    pub restarts: Time,
    /// No more offers are made, and those of running containers are withdrawn.
    pub fallbacks: Time,
    /// The moves of frozen containers are aborted too.
    pub aborts: Time,
    /// The machine may be gone.
    pub deadline: Time,
}

impl DrainSchedule {
    /// Leaves the last quarter of `within` to the fallbacks, and the quarter before it to restarts; at most a minute each.
    #[must_use]
    pub fn new(now: Time, within: Millis) -> Self {
        let reserve = (within.0 / 4).min(60_000);
        let before = |span| now.after(within.minus(Millis(span)));
        let (restarts, fallbacks, aborts) = (before(2 * reserve), before(reserve), before(reserve * 2 / 3));
        Self { moves: now, restarts, fallbacks, aborts, deadline: before(0) }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Deadline {
    schedule: DrainSchedule,
    /// The machine comes back, so its stopped containers stay.
    comes_back: bool,
    /// The number of offers of each local container in this drain.
    attempts: BTreeMap<ContainerId, u8>,
}

impl Site {
    /// Sets or clears the deadline of this site's drain.
    pub fn schedule_drain(&mut self, schedule: Option<DrainSchedule>, comes_back: bool) {
        self.deadline = schedule.map(|schedule| Deadline { schedule, comes_back, attempts: BTreeMap::new() });
    }

    /// Whether an offer's source has a deadline. The container's limit of downtime then does not hold.
    #[must_use]
    pub fn is_without_postcopy(&self, offer: &OfferId) -> bool {
        self.offer_attributes(offer).has::<WithoutPostCopy>()
    }

    /// The mode in which an offer moves a container that has this mode.
    #[must_use]
    pub fn offered_mode(&self, offer: &OfferId, mode: Mode) -> Mode {
        if mode.uses_postcopy() && self.is_without_postcopy(offer) { Mode::PreCopy } else { mode }
    }

    /// Whether a drain with a deadline is moving a local container, or still has a fair chance to.
    #[must_use]
    pub fn may_yet_leave(&self, now: Time, container: &ContainerId) -> bool {
        let leader = self.leader(container);
        self.is_leaving(now, &leader) || self.attempts(&leader) < ATTEMPTS && self.is_to_leave(now, &leader)
    }

    /// The attribute for a new offer of a local container.
    pub(super) fn without_postcopy(&self, leader: &ContainerId, why: &OfferReason) -> Option<WithoutPostCopy> {
        (self.deadline.is_some() && self.file_move(leader, why).is_none()).then_some(WithoutPostCopy)
    }

    /// Withdraws the offers that cannot meet the deadline, and has the next offer of a container restart it if its time has come.
    pub(super) fn enforce_deadline(&mut self, now: Time) -> Vec<Effect> {
        let Some(schedule) = self.deadline.as_ref().map(|deadline| deadline.schedule) else { return Vec::new() };
        let is_due = |id: &ContainerId| now >= schedule.restarts && self.allows_restart(id, true) && self.runs(id);
        let restarting: Vec<ContainerId> = self.owned.iter().copied().filter(is_due).collect();
        let is_late = |open: &&Open| {
            let is_live = self.offered_files(open).is_none();
            now >= schedule.fallbacks
                || is_live && (restarting.contains(&open.body.container) || !self.is_without_postcopy(&open.id))
        };
        let late: Vec<OfferId> = self.undecided_offers().filter(is_late).map(|open| open.id).collect();
        restarting.into_iter().for_each(|id| self.placement.stays.entry(id).or_default().is_restart_due = true);
        self.call_off(
            now,
            late,
            now >= schedule.aborts,
            "the move might not end before the deadline of the source's drain",
        )
    }

    /// Ends these offers of this site while their containers run, and with `even_frozen` at any time before the `Receipt`.
    pub(super) fn call_off(&mut self, now: Time, offers: Vec<OfferId>, even_frozen: bool, why: &str) -> Vec<Effect> {
        let mut effects = Vec::new();
        for offer in offers {
            let source = self.sources.get_mut(&offer);
            let mut ending = source.map(|its| its.call_off(now, even_frozen, why)).unwrap_or_default();
            self.mark_aborts(&offer, &mut ending);
            effects.extend(ending);
        }
        effects
    }

    /// Chooses the next container to offer, and counts its attempt.
    pub(super) fn next_before_deadline(&mut self, now: Time) -> Option<ContainerId> {
        let schedule = self.deadline.as_ref().map(|its| its.schedule).filter(|its| now >= its.moves)?;
        let is_ready = |(id, known): &(&ContainerId, &Known)| {
            let pause = self.attempts(id).checked_sub(1).map_or(0, |failures| 1_000 << failures.min(4));
            // A long pause near the deadline would waste the last chance.
            let pause = if now >= schedule.restarts { pause.min(2_000) } else { pause };
            self.is_to_leave(now, id)
                && !self.is_held_back(id)
                && self.is_free(now, known)
                && known.tried.is_none_or(|tried| now.since(tried.at) >= Millis(pause))
        };
        let ranked = self.own_containers().filter(is_ready).filter_map(|(id, _)| {
            let size = self.as_carried(self.draft(*id, OfferReason::Drain)?)?.size;
            Some((!self.runs(id), size, *id))
        });
        let (_, size, next) = ranked.min()?;
        let moving = self.undecided_offers().map(|open| open.body.size);
        // Only smaller moves count, so that a large one does not hold up a retry or a restart.
        if moving.filter(|its| *its <= size).reduce(Bytes::plus).is_some_and(|sum| sum.plus(size) > SIDE_BY_SIDE) {
            return None;
        }
        let attempts = self.deadline.as_mut()?.attempts.entry(next).or_default();
        *attempts = attempts.saturating_add(1);
        Some(next)
    }

    /// Whether the drain wants a container moved, and a site that may have it accepts containers.
    pub(super) fn is_to_leave(&self, now: Time, leader: &ContainerId) -> bool {
        let Some(deadline) = self.deadline.as_ref().filter(|its| now < its.schedule.fallbacks) else { return false };
        (self.runs(leader) || self.sleeps(leader) || !deadline.comes_back && self.moves_stopped(leader))
            && self.takes_part()
            && (self.is_movable(leader) || self.leaves_as_files(leader))
            && !self.must_stay(leader)
            && self.unasked_destinations(leader).any(|site| self.is_accepting(now, site))
    }

    fn attempts(&self, leader: &ContainerId) -> u8 {
        self.deadline.as_ref().and_then(|deadline| deadline.attempts.get(leader)).copied().unwrap_or(0)
    }

    /// This site's open offers that have no receipt yet.
    pub(super) fn undecided_offers(&self) -> impl Iterator<Item = &Open> {
        self.offers.values().filter(|open| open.source == self.config.me && open.stage != Stage::Received)
    }
}
