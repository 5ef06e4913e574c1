//! Tells a group's next site which members an operator has stopped, so that their restart policies leave them stopped.

use godwit_protocol::Message;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::group::MAX_GROUP_MEMBERS;
use godwit_protocol::handoff::Task;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Host;

/// The members of an offered group that an operator has stopped: a bit for each, in the order of `State::group_members`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct StoppedMembers(u64);

const _: () = assert!(MAX_GROUP_MEMBERS <= u64::BITS as usize);

impl Tag for StoppedMembers {
    const TAG: u16 = 41;
    const CRITICAL: bool = false;
}

impl Host {
    /// Adds the stopped members to a group's offer. Any other record stays as it is.
    pub(super) fn with_stopped_members(&self, message: Message) -> Message {
        let state = self.core.ledger.committed();
        let members = match message.untagged() {
            Message::Offer(offer) if state.group(&offer.container).is_some() => state.group_members(&offer.container),
            _ => return message,
        };
        let bits = members.iter().rev().fold(0, |bits, id| bits << 1 | u64::from(self.context.stopped().has(id)));
        let attributes = message.attributes().clone().merged(&Attributes::default().with(&StoppedMembers(bits)));
        message.with_attributes(attributes)
    }

    /// Sets the markers of an incoming group's members as its offer says.
    pub(super) fn mark_stopped_members(&self, task: &Task) {
        let (state, markers) = (self.core.ledger.committed(), self.context.stopped());
        let Some(tagged) = state.group(&task.container).and(state.offer_attributes(&task.offer)) else { return };
        let StoppedMembers(bits) = tagged.offer.get().unwrap_or_default();
        for (index, container) in state.group_members(&task.container).iter().enumerate() {
            if bits >> index & 1 == 0 {
                markers.clear(container);
            } else if let Err(error) = markers.set(container) {
                warn!(%container, %error, "cannot mark the container as stopped: its restart policy may start it");
            }
        }
    }
}
