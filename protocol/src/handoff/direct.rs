//! Messages that the two sites of a handoff exchange directly, over an authenticated connection.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::yield_::Yield;
use crate::id::OfferId;
use crate::report::Report;
use crate::signed::Signed;
use crate::vehicle::{Attachment, Fix};

/// A message from one site to another that bypasses the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DirectMessage {
    /// Source to target: the container is frozen, and the target owns it once its `Receipt` is committed. Repeated until then.
    Yield(Signed<Yield>),
    /// A client's report that reached a site which does not own its containers.
    Report(Signed<Report>),
    /// Target to source: the winner requests the container's image, which it lacks.
    ImageWanted {
        /// The offer.
        offer: OfferId,
    },
    /// Target to source: a keepalive during preparation, which resets the source's timeout for `Ready`.
    Preparing {
        /// The offer.
        offer: OfferId,
        /// The attempt.
        attempt: u32,
    },
    /// A client's attachment, sent to the sites of its containers.
    Attachment(Signed<Attachment>),
    /// A client's position, sent to the owners of its containers.
    Fix(Signed<Fix>),
    /// A message about leases and takeovers.
    Failover(crate::protection::FailoverMessage),
    /// A site's capacity and announcement, for a neighbour in a large mesh.
    News(Box<crate::neighbourhood::News>),
    /// A signal in an early attempt.
    Early(super::early::EarlyMessage),
    /// The target of an early attempt, to the source and to the sites of the container's clients: it has taken the container on
    /// this `Yield`. Only routes follow it.
    Resumed(Signed<Yield>),
}
