//! `Offer`: the owner of a container asks for another site to take it.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::List;
use crate::container::Needs;
use crate::id::{ContainerId, SiteId};
use crate::report::Report;
use crate::signed::Signed;
use crate::units::{Address, Bytes, Epoch, MilliCpu, Millis, PerMille};

/// At most this many sites are named by an offer.
pub const MAX_NAMED: usize = 16;

/// An offer that names sites names at least this many, or all that are eligible and that it does not list as silent.
pub const MIN_NAMED: usize = 3;

/// The default time for bidding, ended early when all named sites have answered.
pub const DEFAULT_WINDOW: Millis = Millis(1000);

/// The least time for bidding on an operator's offer or a drain's, if the container's previous offer got no bid.
pub const SECOND_WINDOW: Millis = Millis(8000);

/// The longest time for bidding that is accepted.
pub const MAX_WINDOW: Millis = Millis(60_000);

/// An owner's request to migrate a container, which opens an auction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Which.
    pub container: ContainerId,
    /// At which its source owns it.
    pub epoch: Epoch,
    /// The source's address, for information: peers authenticate each other by key.
    pub source_address: Address,
    /// What is expected to travel: memory and writable layer.
    pub size: Bytes,
    /// Processor time it takes.
    pub cpu: MilliCpu,
    /// GPUs it takes.
    pub gpu: u16,
    /// Memory it takes.
    pub memory: Bytes,
    /// Why it is to move.
    pub why: OfferReason,
    /// What its next site must have.
    pub needs: Needs,
    /// The sites that the source believes able: when all have answered, bidding ends.
    pub named: List<SiteId, MAX_NAMED>,
    /// How long bidding lasts at most, by block time.
    pub window: Millis,
}

/// The trigger of an offer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OfferReason {
    /// The site runs short of resources.
    Overload {
        /// Its processor use.
        cpu: PerMille,
        /// Its memory use.
        memory: PerMille,
    },
    /// A client moves out of range; its own report is the evidence, and scores read signals from it alone.
    Mobility {
        /// Signed by a client of the container.
        report: Signed<Report>,
    },
    /// An operator empties the site.
    Drain,
    /// An operator asks for this container to go.
    Manual {
        /// A wish that weighs in the score; nobody is appointed.
        prefer: Option<SiteId>,
    },
    /// A client is expected at a site, or has attached to it. The source freezes only once the client is there. Needs rules 2.
    Approaching {
        /// Signed by a client of the container.
        report: Signed<Report>,
        /// The predicted site, which scores first.
        site: SiteId,
    },
    /// A lightly used site empties itself in order to sleep. Needs rules 2.
    Consolidate {
        /// Its load.
        load: PerMille,
    },
    /// A cloud site sees room at the edge, or an edge site at the one that the container had to leave. Needs rules 2.
    Return,
    /// The container makes room for one with a tighter deadline. Needs rules 2.
    Displaced,
    /// The site's forecast availability has fallen. Needs rules 2.
    Unreliable,
}

/// The attribute of an operator's offer that only the preferred site may win. The other sites decline, and the source ends the
/// offer if one of them wins all the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreferredOnly;

// Asserted by the container's owner, in its offer.
// Checked by nobody: it only narrows the source's own offer.
impl Tag for PreferredOnly {
    const TAG: u16 = 59;
    const CRITICAL: bool = false;
}

impl OfferReason {
    /// Whether a policy chose to make the offer, while the container could also stay.
    #[must_use]
    pub const fn is_elective(&self) -> bool {
        matches!(self, Self::Consolidate { .. } | Self::Return | Self::Displaced | Self::Unreliable)
    }

    /// Whether an operator has asked for the migration.
    #[must_use]
    pub const fn is_requested(&self) -> bool {
        matches!(self, Self::Drain | Self::Manual { .. })
    }

    /// Whether the container follows a client.
    #[must_use]
    pub const fn follows_client(&self) -> bool {
        matches!(self, Self::Mobility { .. } | Self::Approaching { .. })
    }
}

impl Offer {
    /// The site that the operator prefers.
    #[must_use]
    pub const fn preferred(&self) -> Option<SiteId> {
        if let OfferReason::Manual { prefer } = &self.why { *prefer } else { None }
    }

    /// The predicted site of an offer ahead of time.
    #[must_use]
    pub const fn approached(&self) -> Option<SiteId> {
        if let OfferReason::Approaching { site, .. } = &self.why { Some(*site) } else { None }
    }
}
