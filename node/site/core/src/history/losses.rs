//! The moves in which a container has lost its memory, because its source or its target has lost power.

use godwit_api::view::{MemoryLossView, OfferState};
use godwit_protocol::record::done::MemoryLost;
use godwit_protocol::{ContainerId, Message, RecordId};

use super::{Entry, History};

pub(super) const SOURCE_REBOOTED: &str = "its source has rebooted, so it has lost its memory, and starts there again";

impl History {
    /// Notes a record that reports a loss. That of a source counts only if the target does not get the container after all.
    pub(super) fn note_loss(&mut self, message: &Message) {
        let had_memory = |entry: &Entry| entry.body.needs.criu > 0 && !entry.tags.restarts;
        match message.untagged() {
            _ if !message.attributes().has::<MemoryLost>() => {}
            Message::Done(done) => self.at(done.offer, |entry| entry.lost_memory = had_memory(entry)),
            Message::Abort(abort) => self.at(abort.offer, |entry| entry.has_source_rebooted = had_memory(entry)),
            _ => {}
        }
    }

    /// The loss of memory in a container's last offer.
    pub(crate) fn memory_loss(&self, container: &ContainerId) -> Option<MemoryLossView> {
        let offer = self.last_offers.get(container)?;
        let entry = self.offers.get(offer).filter(|entry| entry.lost_memory)?;
        let (site, reason) = match entry.state {
            OfferState::Ended => (entry.source, "its site has rebooted during its move"),
            _ => (entry.winner(entry.attempt), "it has ended there before its move did"),
        };
        let (record, at_ms) = (RecordId(offer.0), entry.steps.last()?.at);
        Some(MemoryLossView { record, at_ms, site, site_name: self.site(&site), reason: reason.to_owned() })
    }
}
