//! Applies a site's own changes to a copy of its state, before any block has them.

use godwit_protocol::event::EndReason;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::{Event, Message, OfferId, RecordId, SiteId, Time};

use super::Work;
use crate::refusal::Refusal;
use crate::state::{Phase, State};

impl Work {
    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    /// Applies a message as if a block of this time had it, or refuses it without effect. Returns its events.
    pub(crate) fn suppose(&mut self, author: SiteId, at: Time, message: &Message) -> Result<Vec<Event>, Refusal> {
        (self.at, self.is_provisional) = (at, true);
        self.check_author(&author, message)?;
        self.check_message(&author, message)?;
        self.events.clear();
        self.apply(author, &RecordId([0; 32]), message);
        self.state.seal_provisionally();
        Ok(std::mem::take(&mut self.events))
    }

    /// Ends an offer for which its source never yields.
    pub(crate) fn suppose_ended(&mut self, offer: OfferId) {
        if self.state.offer(&offer).is_some_and(|auction| auction.phase != Phase::Received) {
            self.end(offer, EndReason::Aborted(Reason::Silent));
            self.state.seal_provisionally();
        }
    }

    pub(crate) fn into_state(self) -> State {
        self.state
    }
}
