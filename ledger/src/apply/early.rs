//! Keeps the stage of an [early](godwit_protocol::handoff::early) attempt, among the attributes of its offer.
//!
//! Invariant: a recalled attempt is the last of its offer, so that the approvals of a reclaim cannot meet a later winner.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::handoff::early::{EARLY_RULES, Early};
use godwit_protocol::{Event, OfferId, SiteId};

use super::Work;
use crate::state::{Phase, State};

impl State {
    fn early_attribute(&self, offer: &OfferId) -> Option<Early> {
        self.offer_attributes(offer).filter(|_| self.rules() >= EARLY_RULES)?.offer.get()
    }

    /// The stage of an offer's current attempt, from its early `Ready` to its `Receipt`.
    pub(crate) fn early_attempt(&self, offer: &OfferId) -> Option<Early> {
        self.offer(offer).filter(|auction| auction.phase == Phase::Ready)?;
        self.early_attribute(offer).filter(|stage| *stage != Early::Offered)
    }

    pub(crate) fn is_recalled(&self, offer: &OfferId) -> bool {
        self.early_attempt(offer) == Some(Early::Recalled)
    }

    /// Whether operators may reclaim an offer's container: after its `Receipt`, or after the recall of an early attempt.
    #[must_use]
    pub fn is_reclaimable(&self, offer: &OfferId) -> bool {
        self.offer(offer).is_some_and(|auction| auction.phase == Phase::Received) || self.is_recalled(offer)
    }

    /// The winner that may be running an offer's container: after its `Receipt`, or after its early `Ready`.
    #[must_use]
    pub fn taker(&self, offer: &OfferId) -> Option<SiteId> {
        let auction = self.offer(offer)?;
        auction.receiver().or_else(|| self.early_attempt(offer).and(auction.winner()))
    }
}

impl Work {
    /// Runs before a `Ready` is applied. A takeover or a recovery's doubt could void the `Receipt`, so neither may be possible.
    pub(super) fn agree_on_order(&mut self, offer: OfferId, ready: &Attributes) {
        let Some(auction) = self.state.offer(&offer).filter(|auction| auction.phase == Phase::Awarded) else { return };
        let container = auction.body.container;
        let is_agreed = ready.has::<Early>()
            && self.state.protected(&container).is_none()
            && self.state.open_doubts().all(|doubt| doubt.container != container);
        self.set_early(offer, if is_agreed { Early::Agreed } else { Early::Offered });
    }

    /// Asks both parties to refuse the current attempt, if it is early. Returns whether it is.
    pub(super) fn recall(&mut self, offer: OfferId) -> bool {
        let is_early = self.state.early_attempt(&offer).is_some();
        if is_early {
            self.set_early(offer, Early::Recalled);
        }
        is_early
    }

    /// Changes the attribute of an offer that has it. All its values have one size, so the new one fits.
    fn set_early(&mut self, offer: OfferId, stage: Early) {
        if self.state.early_attribute(&offer).is_some_and(|before| before != stage) {
            let kept = self.state.extensions.offers.modify(&offer).expect("it has the attribute");
            kept.offer = kept.offer.clone().with(&stage);
            self.events.push(Event::OfferTagged { offer, attributes: kept.offer.clone() });
        }
    }
}
