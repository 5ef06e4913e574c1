//! Creates and drives the state machines of this site's handoffs.

use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use crate::container::Profile;
use crate::effect::Effect;
use crate::handoff::{self, Open, Source, Target};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::record::offer::Offer;
use crate::units::{Bytes, Time};

impl Site {
    /// Passes an input to this site's state machine for a handoff. A site is never both its source and its target.
    pub(super) fn handoff(&mut self, now: Time, offer: OfferId, input: handoff::Input) -> Vec<Effect> {
        let stage = self.early_stage(&offer);
        self.sources.entry(offer).and_modify(|source| source.agreement.stage = stage);
        self.targets.entry(offer).and_modify(|target| target.agreement.stage = stage);
        let is_kept = self.sources.get(&offer).is_some_and(|source| self.is_kept_here(&source.container()));
        let mut renounced = if is_kept { self.renounce_offer(now, offer) } else { vec![] };
        let (mut effects, over) = if let Some(source) = self.sources.get_mut(&offer) {
            let mut effects = source.step(now, input);
            let over = source.is_over().then(|| source.container());
            self.refuse_unfit_winner(now, &offer, &mut effects);
            self.mark_aborts(&offer, &mut effects);
            renounced.append(&mut effects);
            (renounced, over)
        } else {
            // Check capacity only as a bidder: most handoffs are between other sites.
            let open = self.offers.get(&offer).filter(|_| self.targets.contains_key(&offer));
            let verdict = open.map(|open| self.judge(now, open));
            let Some(target) = self.targets.get_mut(&offer) else { return vec![] };
            let effects = target.step(now, input, || verdict.unwrap_or(Ok(())));
            (effects, target.is_over().then(|| target.container()))
        };
        // A handoff must end under any rules, so its records go without the attributes that those would refuse.
        for effect in &mut effects {
            if let Effect::Append(message) = effect
                && message.since_rules() > self.versions.ledger.rules
            {
                *message = message.untagged().clone();
            }
        }
        if let Some(container) = over {
            self.sources.remove(&offer);
            self.targets.remove(&offer);
            // This handoff is cleaned up. Take up any bid for the same container that was committed meanwhile.
            let offered = self.offers.values().map(|open| open.body.container);
            for waiting in offered.filter(|id| self.may_concern(&container, id)).collect::<Vec<_>>() {
                effects.extend(self.stand_by(now, &waiting));
            }
        }
        effects
    }

    /// The state machine for an offer of this site, before the award.
    pub(super) fn source_for(&self, now: Time, id: OfferId, offer: &Offer) -> Source {
        let memory = self.memory_before(&id, &offer.container, None);
        let mut source = Source::open(now, id, offer.container, offer.epoch, memory, self.config.patience)
            .ahead_of_time(offer.approached().is_some())
            .only_to(self.only_target(&id, offer));
        source.agreement.stage = self.early_stage(&id);
        source
    }

    /// The state machine for this site's bid.
    pub(super) fn target_for(&self, now: Time, open: &Open, profile: &Profile) -> Target {
        Target::bid(now, self.config.me, open, profile, self.config.patience)
            .with_early(self.early_stage(&open.id), self.hands_over_early)
    }

    /// How much of a container's memory its next owner pulls before the receipt.
    pub(super) fn memory_before(&self, offer: &OfferId, container: &ContainerId, winner: Option<SiteId>) -> Bytes {
        let mode = |mode| self.offered_mode(offer, winner.map_or(mode, |winner| self.mode_towards(&winner, mode)));
        let first = self.profile(container).filter(|profile| mode(profile.mode).completes_before_resume());
        first.map_or(Bytes(0), |_| self.counted(container).memory)
    }
}
