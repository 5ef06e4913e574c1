//! Keeps a site's containers usable while it cannot reach the ledger: it renounces its open offers, offers no container with a
//! pending change, and puts off only those handoffs whose outcome it may have missed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use crate::attributes::Attributes;
use crate::effect::Effect;
use crate::handoff::{JournalEntry, Open, Stage};
use crate::id::{ContainerId, OfferId};
use crate::record::Message;
use crate::record::abort::NeverYielded;
use crate::units::Time;

#[derive(Clone, Debug, Default)]
pub(super) struct Alone {
    /// The containers with a change that the ledger does not have yet.
    kept: BTreeSet<ContainerId>,
    /// Whether [`Site::recover`] leaves out the containers that this site has received without a committed `Done`.
    defers_arrivals: bool,
    /// The handoffs that it has left out.
    deferred: BTreeMap<OfferId, ContainerId>,
}

impl Site {
    /// Sets the containers that must not move, because the site is changing them or the ledger lacks a change of theirs.
    pub fn keep_here(&mut self, containers: BTreeSet<ContainerId>) {
        self.alone.kept = containers;
    }

    pub(super) fn is_kept_here(&self, container: &ContainerId) -> bool {
        !self.alone.kept.is_empty() && self.group_members(container).any(|member| self.alone.kept.contains(&member))
    }

    /// Gives up the offers of this site whose containers run. To be called while no quorum is heard. An offer whose winner is
    /// pulling the container stays until that times out, or until [`Self::renounce_offer`].
    pub fn renounce_offers(&mut self, now: Time) -> Vec<Effect> {
        let waiting = self.sources.iter().filter(|(_, source)| !source.is_transferring());
        let offers: Vec<OfferId> = waiting.map(|(offer, _)| *offer).collect();
        offers.into_iter().flat_map(|offer| self.renounce_offer(now, offer)).collect()
    }

    /// Gives up one offer if its container runs, so that a command can act on it while no quorum is heard.
    pub fn renounce_offer(&mut self, now: Time, offer: OfferId) -> Vec<Effect> {
        let mut effects = self.sources.get_mut(&offer).map(|source| source.renounce(now)).unwrap_or_default();
        self.mark_aborts(&offer, &mut effects);
        effects
    }

    /// The open offers for which this site never yields.
    pub fn renounced(&self) -> impl Iterator<Item = OfferId> {
        self.sources.iter().filter(|(_, source)| source.has_renounced()).map(|(offer, _)| *offer)
    }

    /// Marks a source's `Abort` of an attempt without a `Yield`. The ledger takes such an `Abort` even if a recovery has left the
    /// handoff in doubt.
    pub(super) fn mark_aborts(&self, offer: &OfferId, effects: &mut [Effect]) {
        let has_not_yielded = self.sources.get(offer).is_some_and(|source| source.aborts_without_yield());
        if !has_not_yielded {
            return;
        }
        for effect in effects {
            if let Effect::Append(abort @ Message::Abort(_)) = effect {
                *abort = abort.clone().with_attributes(Attributes::default().with(&NeverYielded));
            }
        }
    }

    /// Has the next [`Site::recover`] leave out the containers that this site has received without a committed `Done`: a block that
    /// it lacks may have returned them. [`Site::confirm_arrivals`] takes them up.
    pub const fn defer_arrivals(&mut self) {
        self.alone.defers_arrivals = true;
    }

    pub(super) fn defer_received(&mut self) {
        let me = Some(self.config.me);
        let is_received = |open: &&Open| {
            open.stage == Stage::Received && open.award.as_ref().and_then(|award| award.winner(open.attempt)) == me
        };
        let received = self.offers.values().filter(|_| self.alone.defers_arrivals).filter(is_received);
        let received = received.filter(|open| !self.held.contains_key(&open.id));
        self.alone.deferred = received.map(|open| (open.id, open.body.container)).collect();
    }

    /// Whether a handoff waits for [`Site::confirm_arrivals`].
    #[must_use]
    pub fn has_deferred_arrivals(&self) -> bool {
        !self.alone.deferred.is_empty()
    }

    /// Whether this offer is such a handoff. Its container needs its room all the same.
    pub(super) fn awaits_confirmation(&self, offer: &OfferId) -> bool {
        self.alone.deferred.contains_key(offer)
    }

    pub(super) fn is_deferred(&self, container: &ContainerId) -> bool {
        self.alone.deferred.values().chain(self.held.values()).any(|deferred| self.may_concern(deferred, container))
    }

    /// Continues or cleans up the deferred handoffs, once the ledger is known to be current and its events have been stepped.
    pub fn confirm_arrivals(&mut self, now: Time, journal: &[JournalEntry]) -> Vec<Effect> {
        let mut effects = vec![];
        for (offer, container) in core::mem::take(&mut self.alone.deferred) {
            effects.extend(self.take_up(now, offer, container, journal));
        }
        effects
    }

    /// Continues or cleans up a handoff that [`Site::recover`] has left out.
    pub(super) fn take_up(
        &mut self,
        now: Time,
        offer: OfferId,
        container: ContainerId,
        journal: &[JournalEntry],
    ) -> Vec<Effect> {
        let ours: Vec<JournalEntry> = journal.iter().filter(|entry| entry.offer() == offer).cloned().collect();
        let mut effects = self.settle(now, &ours);
        effects.extend(self.resume_handoff(now, offer, &ours));
        effects.extend(self.stand_by(now, &container));
        effects
    }
}
