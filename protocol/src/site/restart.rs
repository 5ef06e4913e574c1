//! Rebuilds a site's state machine after a restart, from the ledger and the journal.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::{Known, Site};
use crate::effect::Effect;
use crate::handoff::{JournalEntry, Open, Source, Target};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::membership::Role;
use crate::units::Time;

impl Site {
    /// Rebuilds the site's state after a restart, from the ledger's members, containers and open offers, and from the journal.
    ///
    /// The ledger must be at least as recent as the journal: a journaled offer that is not open counts as ended, and is
    /// cleaned up. A site that has lost its ledger must catch up before this call, without acting on the old events.
    pub fn recover(
        &mut self,
        now: Time,
        members: BTreeMap<SiteId, Role>,
        containers: BTreeMap<ContainerId, Known>,
        offers: Vec<Open>,
        promises: &[JournalEntry],
    ) -> Vec<Effect> {
        (self.members, self.containers, self.awake) = (members, containers, true);
        self.index_owned();
        self.index_followers();
        self.clients = self.containers.values().flat_map(Known::clients).collect();
        let bounded = |open: Open| (open.id, Open { body: self.as_registered(open.body), ..open });
        self.offers = offers.into_iter().map(bounded).collect();
        // Clean up after ended handoffs first, before another handoff of the same container starts here.
        let mut effects = self.settle(now, promises);
        self.defer_received();
        for offer in self.offers.keys().copied().collect::<Vec<_>>() {
            effects.extend(self.resume_handoff(now, offer, promises));
        }
        effects
    }

    /// Rebuilds this site's side of an offer, if it is open and this site is a party.
    pub(super) fn resume_handoff(&mut self, now: Time, offer: OfferId, promises: &[JournalEntry]) -> Vec<Effect> {
        let Some(open) = self.offers.get(&offer) else { return vec![] };
        if self.held.contains_key(&offer) {
            if open.source != self.config.me {
                return vec![];
            }
            let (source, effects) = self.source_for(now, offer, &open.body).resume_in_doubt(now, open);
            self.sources.insert(offer, source);
            return effects;
        }
        let mut ours: Vec<JournalEntry> = promises.iter().filter(|promise| promise.offer() == offer).cloned().collect();
        let closed = matches!(ours.last(), Some(JournalEntry::Closed { .. }));
        if closed {
            ours.clear();
        }
        if open.source == self.config.me {
            if closed {
                return vec![];
            }
            // A source that thaws first could not renounce until then, and might freeze for the next attempt.
            let container = open.body.container;
            let renounces = ours.is_empty() && self.is_kept_here(&container);
            let renunciation = renounces.then_some(JournalEntry::Renounce { offer, container });
            ours.extend(renunciation.clone());
            let (source, resumed) = self.source_for(now, offer, &open.body).resume(now, open, &ours);
            let mut effects: Vec<Effect> = renunciation.map(Effect::Journal).into_iter().chain(resumed).collect();
            self.sources.insert(offer, source);
            self.mark_aborts(&offer, &mut effects);
            return effects;
        }
        // A journaled bid may still be committed, and an abandoned bid may have been committed already.
        let is_party = open.bidders.contains(&self.config.me) || !ours.is_empty();
        let profile = self.target_profile(open).filter(|_| is_party && !self.is_busy(&open.body.container));
        let Some(profile) = profile else { return vec![] };
        let (target, effects) = self.target_for(now, open, &profile).rejoin(now, open, &ours);
        self.targets.insert(offer, target);
        effects
    }

    /// Cleans up the journaled handoffs whose offers ended while this site was down.
    pub(super) fn settle(&mut self, now: Time, promises: &[JournalEntry]) -> Vec<Effect> {
        let mut effects = vec![];
        let last = |offer| promises.iter().rev().find(|promise| promise.offer() == offer);
        let closed = |offer| matches!(last(offer), Some(JournalEntry::Closed { .. }));
        let binds = |promise: &&JournalEntry| !self.offers.contains_key(&promise.offer()) && !closed(promise.offer());
        let ended: Vec<JournalEntry> = promises.iter().filter(binds).cloned().collect();
        for promise in &ended {
            match promise {
                JournalEntry::Freeze { offer, container, .. } if !self.sources.contains_key(offer) => {
                    let (source, wanted) =
                        Source::settle(now, *offer, *container, self.owns(container), self.config.patience);
                    self.sources.insert(*offer, source);
                    effects.extend(wanted);
                }
                JournalEntry::Bid { offer, container } if !self.owns(container) => {
                    let (target, wanted) =
                        Target::settle(now, self.config.me, *offer, *container, self.config.patience);
                    self.targets.insert(*offer, target);
                    effects.extend(wanted);
                }
                _ => {}
            }
        }
        // The others need no cleanup: a source never froze, or a target owns the container, so the handoff ended with its `Done`.
        for (index, offer) in ended.iter().map(JournalEntry::offer).enumerate() {
            let is_first = ended[..index].iter().all(|earlier| earlier.offer() != offer);
            if is_first && !self.sources.contains_key(&offer) && !self.targets.contains_key(&offer) {
                effects.push(Effect::Journal(JournalEntry::Closed { offer }));
            }
        }
        effects
    }
}
