//! Tells a target which of the arriving containers an operator has stopped, so that their restart policies leave them stopped.

use godwit_protocol::Message;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::group::MAX_GROUP_MEMBERS;
use godwit_protocol::handoff::Task;
use godwit_protocol::handoff::files::FileMove;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Host;

/// The members of an offered group that an operator has stopped: a bit for each, in the order of `State::group_members`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct StoppedMembers(u64);

const _: () = assert!(MAX_GROUP_MEMBERS <= u64::BITS as usize);

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie only stops or starts members of the group that the source owns.
impl Tag for StoppedMembers {
    const TAG: u16 = 41;
    const CRITICAL: bool = false;
}

impl Host {
    /// Adds the stopped members to the offer of a group, or of a stopped container. Any other record stays as it is.
    pub(super) fn with_stopped_members(&self, message: Message) -> Message {
        let state = self.core.ledger.committed();
        let is_stopped = message.attributes().get().is_some_and(|files: FileMove| files.is_stopped);
        let members = match message.untagged() {
            Message::Offer(offer) if is_stopped || state.group(&offer.container).is_some() => {
                state.group_members(&offer.container)
            }
            _ => return message,
        };
        let bits = members.iter().rev().fold(0, |bits, id| bits << 1 | u64::from(self.context.stopped().has(id)));
        let attributes = message.attributes().clone().merged(&Attributes::default().with(&StoppedMembers(bits)));
        message.with_attributes(attributes)
    }

    /// Sets the markers of the incoming containers as their offer says.
    pub(super) fn mark_stopped_members(&self, task: &Task) {
        let (state, markers) = (self.core.ledger.committed(), self.context.stopped());
        if state.offer(&task.offer).is_none() {
            return;
        }
        let StoppedMembers(bits) =
            state.offer_attributes(&task.offer).and_then(|tagged| tagged.offer.get()).unwrap_or_default();
        for (index, container) in state.group_members(&task.container).iter().enumerate() {
            if bits >> index & 1 == 0 {
                markers.clear(container);
            } else if let Err(error) = markers.set(container) {
                warn!(%container, %error, "cannot mark the container as stopped: its restart policy may start it");
            }
        }
    }
}
