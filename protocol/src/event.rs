//! Events: the changes that a committed block made, for the site state machine, the API and the log.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::auction::award::Award;
use crate::constraints::{Exclusion, SiteIdentity};
use crate::container::{Image, Profile};
use crate::id::{ContainerId, OfferId, RecordId, SiteId};
use crate::policy::Policy;
use crate::policy::score::Scorecard;
use crate::protection::{Checkpoint, Protection};
use crate::record::amendment::MeshChange;
use crate::record::bid::{Bid, Reason};
use crate::record::client::ClientChange;
use crate::record::done::Done;
use crate::record::evidence::Penalty;
use crate::record::membership::Change;
use crate::record::offer::Offer;
use crate::record::quorum_recovery::RecoveryPlan;
use crate::record::recovery::{Explanation, RecoveryOutcome};
use crate::record::register::Register;
use crate::record::revision::RevisionOutcome;
use crate::units::{Epoch, Time};
use crate::vote::Height;

/// One change that a block made. A block's events are in the order in which they occurred.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(clippy::large_enum_variant)] // events are short-lived, so boxing the offer of `Opened` would gain nothing
pub enum Event {
    /// A container entered the mesh.
    Registered {
        /// At epoch 1.
        owner: SiteId,
        /// The container.
        register: Register,
    },
    /// A container left the mesh.
    Retired {
        /// Its last owner.
        owner: SiteId,
        /// The container.
        container: ContainerId,
    },
    /// Bidding began.
    Opened {
        /// The offer.
        offer: OfferId,
        /// Who offers.
        source: SiteId,
        /// What is offered.
        body: Offer,
        /// When bidding ends at the latest, by block time.
        closes: Time,
    },
    /// A bid was recorded.
    BidPlaced {
        /// Who bid.
        bidder: SiteId,
        /// The bid.
        bid: Bid,
    },
    /// A named site declined before the award.
    Declined {
        /// The offer.
        offer: OfferId,
        /// Who declined.
        site: SiteId,
        /// Why.
        reason: Reason,
    },
    /// Bidding ended with at least one bid; attempt 1 begins.
    Awarded {
        /// The offer.
        offer: OfferId,
        /// Winner and runners-up.
        award: Award,
    },
    /// An attempt ended without a receipt and the next runner-up is on.
    Passed {
        /// The offer.
        offer: OfferId,
        /// The attempt that begins.
        attempt: u32,
        /// Whose it is.
        winner: SiteId,
        /// Why the one before ended.
        reason: Reason,
    },
    /// The winner is ready: the source may freeze.
    Readied {
        /// The offer.
        offer: OfferId,
        /// The attempt.
        attempt: u32,
    },
    /// The winner owns the container.
    Received {
        /// The offer.
        offer: OfferId,
        /// The attempt.
        attempt: u32,
        /// The container.
        container: ContainerId,
        /// Its new owner.
        owner: SiteId,
        /// The new epoch.
        epoch: Epoch,
    },
    /// The handoff is complete.
    Closed {
        /// The offer.
        offer: OfferId,
        /// What it measured.
        done: Done,
    },
    /// The offer ended without a change of owner.
    Ended {
        /// The offer.
        offer: OfferId,
        /// Why.
        reason: EndReason,
    },
    /// The offer ended after its receipt: the container is its source's again.
    Returned {
        /// The offer.
        offer: OfferId,
        /// The container.
        container: ContainerId,
        /// The source, owner again.
        owner: SiteId,
        /// The new epoch.
        epoch: Epoch,
        /// True after a `Reclaim`: what the target did meanwhile may be lost.
        possible_loss: bool,
    },
    /// The membership changed, from the next height on.
    MembershipChanged {
        /// How.
        change: Change,
    },
    /// A validator was shown to have contradicted itself.
    Punished {
        /// Who.
        site: SiteId,
        /// Where it contradicted itself.
        height: Height,
        /// What becomes of it, from the next height on.
        sentence: Penalty,
    },
    /// The mesh's rules or parameters changed, from the next height on.
    Amended {
        /// The change.
        change: MeshChange,
    },
    /// The container of the following [`Event::Registered`] has attributes, or a container's attributes changed.
    ContainerTagged {
        /// The container.
        container: ContainerId,
        /// Its attributes.
        attributes: Attributes,
    },
    /// The offer of the following [`Event::Opened`] has attributes.
    OfferTagged {
        /// The offer.
        offer: OfferId,
        /// Its attributes.
        attributes: Attributes,
    },
    /// A client was enrolled or unenrolled, or a container's clients changed.
    ClientChanged {
        /// The change.
        change: ClientChange,
    },
    /// The terms of the scores in the following [`Event::Awarded`]. The policy `classic` has no such event.
    Scored {
        /// The offer.
        offer: OfferId,
        /// The policy in force.
        policy: Policy,
        /// One for each bidder in the award.
        cards: Vec<Scorecard>,
    },
    /// A container's protection was set or ended. While it is protected it has [`Profile::protected`].
    Protected {
        /// The container.
        container: ContainerId,
        /// None if it has ended.
        protection: Option<Protection>,
    },
    /// A site won the auction for a container's standby.
    StandbyAppointed {
        /// The container.
        container: ContainerId,
        /// The winner.
        standby: SiteId,
    },
    /// A site is suspected, or has refuted that.
    Suspicion {
        /// The site.
        site: SiteId,
        /// The author of the suspicion; none if it was refuted.
        by: Option<SiteId>,
    },
    /// A container was taken from a lost site. An [`Event::Ended`] of its open offer follows.
    TakenOver {
        /// The record: a takeover, or the operators' decision to give up the site.
        record: RecordId,
        /// The container.
        container: ContainerId,
        /// The lost site.
        from: SiteId,
        /// Its new owner.
        owner: SiteId,
        /// The new epoch.
        epoch: Epoch,
        /// The copy that it continues from. Without one it starts anew, and a second copy is possible.
        checkpoint: Option<Checkpoint>,
    },
    /// A protected container passed to a holder of a copy that the record does not embed. An [`Event::Ended`] of its open offer
    /// follows.
    PassedOn {
        /// The record.
        record: RecordId,
        /// The container.
        container: ContainerId,
        /// Its former owner.
        from: SiteId,
        /// Its new owner. It is the former one if no other copy is left to try.
        owner: SiteId,
        /// The new epoch.
        epoch: Epoch,
        /// Whether the new owner continues from the copy that it ran before, and not from a checkpoint.
        is_own_copy: bool,
        /// Why the former owner cannot run it; none if that site is silent.
        reason: Option<Explanation>,
    },
    /// The owner has brought up a container that was taken over or passed on.
    Recovered {
        /// The record by which the site got it.
        record: RecordId,
        /// The container.
        container: ContainerId,
        /// Its owner.
        site: SiteId,
        /// How it came up.
        outcome: RecoveryOutcome,
    },
    /// A container that was to resume was restarted without its memory.
    MemoryLost {
        /// The record by which the site got it.
        record: RecordId,
        /// The container.
        container: ContainerId,
        /// Its owner.
        site: SiteId,
        /// The cause.
        reason: Explanation,
    },
    /// A site's operator or labels changed.
    Identified {
        /// The site.
        site: SiteId,
        /// Its present operator and labels.
        identity: SiteIdentity,
    },
    /// The container of the preceding [`Event::Opened`] has constraints.
    Excluded {
        /// The offer.
        offer: OfferId,
        /// The first 32 members that may not bid, each with the constraint that excludes it.
        sites: Vec<(SiteId, Exclusion)>,
    },
    /// A member of a group got the owner that the preceding event gave to its leader.
    Followed {
        /// The member.
        container: ContainerId,
        /// The group's leader.
        leader: ContainerId,
        /// The group's new owner.
        owner: SiteId,
        /// The member's new epoch.
        epoch: Epoch,
    },
    /// Another revision of a container is in force: by an update, its rollback, or a takeover.
    Revised {
        /// The container.
        container: ContainerId,
        /// The revision.
        number: u32,
        /// Its image.
        image: Image,
        /// Its limits.
        profile: Profile,
    },
    /// A revision's trial began or ended, or the revision was lost with its site.
    RevisionStatus {
        /// The container.
        container: ContainerId,
        /// The revision.
        number: u32,
        /// Its present outcome.
        outcome: RevisionOutcome,
    },
    /// A recovery has replaced a lost quorum. Each changed role follows as a [`Event::MembershipChanged`].
    QuorumRecovered {
        /// Its lost and its new validators.
        plan: RecoveryPlan,
    },
}

/// The reason why an offer ended without a completed handoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EndReason {
    /// Bidding ended without a bid.
    NoBids,
    /// Winner and all runners-up gave up; the last one's reason.
    NoneLeft(Reason),
    /// The source ended it.
    Aborted(Reason),
    /// The container was taken from its lost owner. Neither party resumes it.
    OwnerLost,
}

impl Event {
    /// The offer it is about, if it is about one.
    #[must_use]
    pub fn offer(&self) -> Option<OfferId> {
        match self {
            Self::Registered { .. }
            | Self::Retired { .. }
            | Self::MembershipChanged { .. }
            | Self::Punished { .. }
            | Self::Amended { .. }
            | Self::ClientChanged { .. }
            | Self::Protected { .. }
            | Self::StandbyAppointed { .. }
            | Self::Suspicion { .. }
            | Self::TakenOver { .. }
            | Self::PassedOn { .. }
            | Self::Recovered { .. }
            | Self::MemoryLost { .. }
            | Self::Identified { .. }
            | Self::Followed { .. }
            | Self::Revised { .. }
            | Self::RevisionStatus { .. }
            | Self::QuorumRecovered { .. }
            | Self::ContainerTagged { .. } => None,
            Self::BidPlaced { bid, .. } => Some(bid.offer),
            Self::OfferTagged { offer, .. }
            | Self::Scored { offer, .. }
            | Self::Excluded { offer, .. }
            | Self::Opened { offer, .. }
            | Self::Declined { offer, .. }
            | Self::Awarded { offer, .. }
            | Self::Passed { offer, .. }
            | Self::Readied { offer, .. }
            | Self::Received { offer, .. }
            | Self::Closed { offer, .. }
            | Self::Ended { offer, .. }
            | Self::Returned { offer, .. } => Some(*offer),
        }
    }
}
