//! Answers offers before they are committed, so that an offer and its bids can share one block.
//!
//! Such an offer may never be committed. Its answer is then void, and its reservation is released when the offer
//! expires at the latest. If the offer is committed, the early answer counts and no second one is sent.

use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use super::market::LOST;
use crate::effect::Effect;
use crate::handoff::{JournalEntry, Open, Stage};
use crate::id::{OfferId, SiteId};
use crate::record::offer::Offer;
use crate::units::Time;

/// Offers that are answered early at a time, more than sites make at once; others are answered when they are committed.
const MAX_EARLY: usize = 128;

/// An offer that was answered before it was committed.
#[derive(Clone, Debug)]
pub(super) struct Early {
    pub(super) open: Open,
    /// By this site's clock; after it the offer will not be committed any more.
    until: Time,
    /// Otherwise it was declined.
    bid: bool,
}

impl Site {
    /// H2, ahead of H1: answers an offer that the ledger would accept.
    pub(super) fn heard_offer(
        &mut self,
        now: Time,
        offer: OfferId,
        source: SiteId,
        body: Offer,
        expires: Time,
    ) -> Vec<Effect> {
        let known = self.offers.contains_key(&offer) || self.early.contains_key(&offer);
        let theirs = self
            .containers
            .get(&body.container)
            .is_some_and(|known| known.owner == source && known.epoch == body.epoch && known.open.is_none());
        // What is busy now may be settled by the time of the commit: then is early enough to decline.
        if known
            || !theirs
            || source == self.config.me
            || self.is_busy(&body.container)
            || self.early.len() >= MAX_EARLY
        {
            return vec![];
        }
        let body = self.as_registered(body);
        let open = Open { id: offer, source, body, award: None, bidders: vec![], attempt: 0, stage: Stage::Bidding };
        if !self.is_asked(&open) {
            return vec![];
        }
        let effects = self.respond(now, &open);
        if !effects.is_empty() {
            let bid = self.targets.contains_key(&offer);
            self.early.insert(offer, Early { open, until: expires.min(now.after(LOST)), bid });
        }
        effects
    }

    /// Whether the answer that was given to an offer still stands.
    pub(super) fn has_answered(&self, early: &Early, offer: &OfferId) -> bool {
        !early.bid || self.targets.contains_key(offer)
    }

    /// Drops what was reserved for offers that were not committed in time.
    pub(super) fn lapse(&mut self, now: Time) -> Vec<Effect> {
        let over: Vec<OfferId> = self.early.iter().filter(|(_, early)| early.until < now).map(|(id, _)| *id).collect();
        over.iter().flat_map(|offer| self.give_up(offer)).collect()
    }

    /// Drops the attributes of an offer that is neither open nor answered early.
    pub(super) fn forget_unused_attributes(&mut self, offer: &OfferId) {
        if !self.offers.contains_key(offer) && !self.early.contains_key(offer) {
            self.versions.ledger.offers.remove(offer);
        }
    }

    /// Of two offers for one container only one can be committed.
    pub(super) fn give_up_rivals(&mut self, open: &Open) -> Vec<Effect> {
        let is_rival =
            |(id, early): &(&OfferId, &Early)| **id != open.id && early.open.body.container == open.body.container;
        let rivals: Vec<OfferId> = self.early.iter().filter(is_rival).map(|(id, _)| *id).collect();
        rivals.iter().flat_map(|offer| self.give_up(offer)).collect()
    }

    /// A bid of ours will not be committed: the reservation goes.
    pub(super) fn give_up(&mut self, offer: &OfferId) -> Vec<Effect> {
        self.early.remove(offer);
        self.forget_unused_attributes(offer);
        match self.targets.remove(offer) {
            Some(_) => vec![Effect::Journal(JournalEntry::Closed { offer: *offer })],
            None => vec![],
        }
    }
}
