//! Decides which of a site's handoffs may be [early](crate::handoff::early), and passes their signals to its state machines.

use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use crate::attributes::Attributes;
use crate::container::Mode;
use crate::effect::Effect;
use crate::handoff::early::{Early, EarlyMessage, Signal};
use crate::handoff::files::FileMove;
use crate::handoff::{Input, Stage};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::units::{Bytes, Time};

impl Site {
    /// Sets whether this site consents to early handoffs, as their source and as their target.
    #[must_use]
    pub const fn with_early_handoffs(mut self, consents: bool) -> Self {
        self.hands_over_early = consents;
        self
    }

    /// The dirty memory that an offer's source is to send behind its `Yield`: what the link carries until this site's first request
    /// could be answered. None unless the handoff may be early.
    #[must_use]
    pub fn unasked_bytes(&self, now: Time, offer: &OfferId) -> Option<Bytes> {
        self.early_stage(offer).filter(|_| self.hands_over_early)?;
        let source = &self.offers.get(offer)?.source;
        let round_trip_us = u64::from(self.estimated_round_trip(&self.config.me, source));
        Some(Bytes(self.link_from(now, source).rate.0.saturating_mul(round_trip_us) / 1_000_000))
    }

    /// The consent for a new offer with these attributes. `stop-and-copy` has none: a commit is short beside its downtime.
    pub(super) fn early_consent(&self, container: &ContainerId, attributes: &Attributes) -> Option<Early> {
        let consents = self.hands_over_early
            && matches!(self.profile(container)?.mode, Mode::PreCopy | Mode::Hybrid | Mode::PostCopy)
            && self.deadline.is_none()
            && !attributes.has::<FileMove>()
            && !self.versions.protected.contains(container);
        consents.then_some(Early::Offered)
    }

    /// The ledger's value for an offer's current attempt. Before its `Ready`, the attribute may still be that of an earlier attempt.
    pub(super) fn early_stage(&self, offer: &OfferId) -> Option<Early> {
        let stored = self.offer_attributes(offer).get().filter(|_| !self.awaits_upgrade())?;
        let is_ready = self.offers.get(offer).is_some_and(|open| open.stage == Stage::Ready);
        Some(if is_ready { stored } else { Early::Offered })
    }

    /// Has this site's side refuse an attempt that the ledger has recalled, if it still may.
    pub(super) fn follow_recall(&mut self, now: Time, offer: OfferId) -> Vec<Effect> {
        let is_recalled = self.early_stage(&offer) == Some(Early::Recalled);
        if is_recalled { self.handoff(now, offer, Input::Signal(Signal::Recall)) } else { vec![] }
    }

    /// Takes a signal only from the party of the current attempt that may send it.
    pub(super) fn signalled(&mut self, now: Time, from: SiteId, message: EarlyMessage) -> Vec<Effect> {
        let EarlyMessage { offer, attempt, signal } = message;
        let sender = self.offers.get(&offer).filter(|open| open.attempt == attempt).and_then(|open| match signal {
            Signal::Ping | Signal::Recall | Signal::Lost => Some(open.source),
            Signal::Pong => open.award.as_ref()?.winner(attempt),
        });
        if sender == Some(from) { self.handoff(now, offer, Input::Signal(signal)) } else { vec![] }
    }
}
