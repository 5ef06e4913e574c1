//! The messages of the link. Each travels in one datagram, and its sender repeats or replaces it if it is lost.

use godwit_protocol::bounded::List;
use godwit_protocol::report::Report;
use godwit_protocol::vehicle::{Attachment, Fix};
use godwit_protocol::{ContainerId, Signed, SiteId, Time};
use serde::{Deserialize, Serialize};

/// The QUIC error code with which a site closes the connection of a client that is not enrolled.
pub const NOT_ENROLLED: u32 = 1;

/// A message from a client to a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Uplink {
    /// Tells every connected site where the client is attached.
    Attach {
        /// The client's present attachment.
        attachment: Signed<Attachment>,
        /// Changes whenever packets may have been lost, so that the site sends the unacknowledged ones again.
        round: u64,
    },
    /// A measurement of signals.
    Report(Signed<Report>),
    /// A measurement of the position.
    Fix(Signed<Fix>),
    /// Asks for a [`Downlink::Pong`] with this value.
    Ping(u64),
}

/// A message from a site to a client. A client drops a variant that it does not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Downlink {
    /// Confirms an [`Uplink::Attach`].
    Attached {
        /// Its round.
        round: u64,
    },
    /// Answers an [`Uplink::Ping`].
    Pong {
        /// The ping's value.
        echo: u64,
        /// The height of the site's certified state.
        height: u64,
        /// Changes whenever the part of the site's directory does that concerns the client.
        version: u64,
    },
    /// Precedes a [`Self::Pong`] while some of the client's containers do not run.
    Stopped(StoppedContainers),
    /// Precedes a [`Self::Pong`], and gives the mesh's time, by which the client dates its messages.
    MeshTime {
        /// The ping's value.
        echo: u64,
        /// The time at which the site answered.
        time: Time,
    },
    /// Precedes a [`Self::Pong`] while some of the client's containers sleep or are about to move, and follows each change of that.
    Notices(ContainerNotices),
}

/// A client's containers that do not run. The ledger does not know that, so it has no proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedContainers {
    /// The ping's value.
    pub echo: u64,
    /// As many as fit in a datagram.
    pub containers: List<ContainerId, 64>,
}

/// The notices about a client's containers that sleep or are about to move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerNotices {
    /// The value of the last ping.
    pub echo: u64,
    /// As many as fit in a datagram.
    pub notices: List<Notice, 20>,
}

/// A site's statement about one container, without a proof.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The container.
    pub container: ContainerId,
    /// Whether it sleeps.
    pub is_asleep: bool,
    /// The predicted site or the winner of its open offer.
    pub moving_to: Option<SiteId>,
}
