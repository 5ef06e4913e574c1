//! `Failover`: the records that protect a container, choose its standby, and take it over from a lost site.

use serde::{Deserialize, Serialize};

use super::membership::MAX_VALIDATORS;
use super::offer::MAX_NAMED;
use super::recovery::{PassOn, Recovered, TakeBack};
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::container::Needs;
use crate::id::{ContainerId, RecordId, SiteId};
use crate::protection::{Checkpoint, Protection, TakeoverApproval};
use crate::signed::Signed;
use crate::units::{Epoch, PerMille};
use crate::version::{IN_STEP_RULES, RECOVERY_RULES, TAGGED_RULES};
use crate::vote::Height;

/// One such record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    /// Its effect.
    pub change: FailoverChange,
    /// Fields of later releases.
    pub attributes: Attributes,
}

/// The effect of a [`FailoverRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailoverChange {
    /// The owner sets or ends a container's protection.
    Protect {
        /// The container, with no open offer.
        container: ContainerId,
        /// None ends it.
        protection: Option<Protection>,
    },
    /// The owner opens an auction for a container's standby. The present one stays until another has won.
    SeekStandby {
        /// The container.
        container: ContainerId,
        /// What the standby must have.
        needs: Needs,
        /// The sites that may bid.
        named: List<SiteId, MAX_NAMED>,
    },
    /// A named site offers to be the standby, and keeps room for the container.
    StandbyBid {
        /// The container.
        container: ContainerId,
        /// The height at which the auction opened.
        round: Height,
        /// The bid.
        bid: StandbyBid,
    },
    /// The owner closes an auction whose time is over. The ledger derives the winner.
    AppointStandby {
        /// The container.
        container: ContainerId,
        /// The height at which the auction opened.
        round: Height,
    },
    /// A standby or a validator has found a site silent.
    Suspect {
        /// The owner of a protected container.
        site: SiteId,
    },
    /// The suspected site refutes the suspicion.
    Alive {
        /// The record of the suspicion.
        suspicion: RecordId,
    },
    /// The standby becomes the owner.
    Takeover(Takeover),
    /// A site has ended its copy of a container that was taken from it.
    Evicted {
        /// The container.
        container: ContainerId,
    },
    /// A member of a former validator set has committed the change, and every lease that it granted before has run out.
    LeasesEnded {
        /// The last membership epoch of that set.
        membership: u64,
    },
    /// The owner confirms that the standby has a complete copy. Former standbys may drop theirs.
    ConfirmCopy {
        /// The container.
        container: ContainerId,
        /// The height of the standby's appointment.
        term: Height,
    },
    /// The owner cannot run the container, which passes to the next holder of a copy.
    PassOn(PassOn),
    /// A former owner that still has its copy becomes the owner.
    TakeBack(TakeBack),
    /// The owner has brought the container up. Former owners may end their copies.
    Recovered(Recovered),
    /// The owner says whether a standby has every write that the container has synced and acknowledged.
    CopyStatus(CopyStatus),
}

/// An owner's statement on the copies of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    /// The container.
    pub container: ContainerId,
    /// Its present epoch.
    pub epoch: Epoch,
    /// The height of the statement that this one replaces.
    pub follows: Option<Height>,
    /// A nonce of the owner's process, by which that recognises its own statement.
    pub process: u64,
    /// The statement.
    pub currency: Currency,
}

/// Which copy of a container has all its acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Currency {
    /// None. Once this has committed, the owner acknowledges writes that no standby has.
    Stale,
    /// That of the present standby, which this confirms as `ConfirmCopy` does.
    InStep {
        /// The height of the standby's appointment.
        term: Height,
    },
    /// The same as before.
    StillInStep,
}

/// The terms of a bid for a standby's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StandbyBid {
    /// Whether the bidder is on the owner's network. One that is not wins.
    pub same_network: bool,
    /// The bidder's load with the container. The lowest wins.
    pub load: PerMille,
}

/// A standby's claim to a container whose owner is suspected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The container's present epoch.
    pub epoch: Epoch,
    /// The record of the open suspicion of its owner.
    pub suspicion: RecordId,
    /// The copy that the standby has, which names the container.
    pub checkpoint: Signed<Checkpoint>,
    /// Of more than two thirds of the validators.
    pub approvals: List<Signed<TakeoverApproval>, MAX_VALIDATORS>,
}

impl FailoverChange {
    /// The container that it is about, if it is about one.
    #[must_use]
    pub const fn container(&self) -> Option<ContainerId> {
        match self {
            Self::Protect { container, .. }
            | Self::SeekStandby { container, .. }
            | Self::StandbyBid { container, .. }
            | Self::AppointStandby { container, .. }
            | Self::Evicted { container }
            | Self::ConfirmCopy { container, .. }
            | Self::PassOn(PassOn { container, .. })
            | Self::TakeBack(TakeBack { container, .. })
            | Self::CopyStatus(CopyStatus { container, .. })
            | Self::Recovered(Recovered { container, .. }) => Some(*container),
            Self::Takeover(takeover) => Some(takeover.checkpoint.body.container),
            Self::Suspect { .. } | Self::Alive { .. } | Self::LeasesEnded { .. } => None,
        }
    }

    /// Its name, for people and metrics.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Protect { .. } => "protect",
            Self::SeekStandby { .. } => "seek-standby",
            Self::StandbyBid { .. } => "standby-bid",
            Self::AppointStandby { .. } => "appoint-standby",
            Self::Suspect { .. } => "suspect",
            Self::Alive { .. } => "alive",
            Self::Takeover(_) => "takeover",
            Self::Evicted { .. } => "evicted",
            Self::LeasesEnded { .. } => "leases-ended",
            Self::ConfirmCopy { .. } => "confirm-copy",
            Self::PassOn(_) => "pass-on",
            Self::TakeBack(_) => "take-back",
            Self::Recovered(_) => "recovered",
            Self::CopyStatus(_) => "copy-status",
        }
    }

    pub(super) const fn since_rules(&self) -> u16 {
        match self {
            Self::ConfirmCopy { .. } | Self::PassOn(_) | Self::TakeBack(_) | Self::Recovered(_) => RECOVERY_RULES,
            Self::CopyStatus(_) => IN_STEP_RULES,
            _ => TAGGED_RULES,
        }
    }
}

impl From<FailoverChange> for super::Message {
    fn from(change: FailoverChange) -> Self {
        Self::Failover(alloc::boxed::Box::new(FailoverRecord { change, attributes: Attributes::default() }))
    }
}
