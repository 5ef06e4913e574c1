//! The messages that a member can append to the ledger, one file for each kind or pair.

pub mod abort;
pub mod amendment;
pub mod bid;
pub mod client;
pub mod done;
pub mod evidence;
pub mod failover;
pub mod fleet;
pub mod membership;
pub mod offer;
pub mod profile;
pub mod quorum_recovery;
pub mod reboot;
pub mod receipt;
pub mod recovery;
pub mod register;
pub mod revision;
pub mod tagged;
pub mod trust;
pub mod user;
pub mod volume;

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use crate::attributes::Attributes;
use crate::id::OfferId;
use crate::version::{
    FIRST_RULES, FLEET_RULES, REBOOT_RULES, REVISION_RULES, SEAT_RULES, TAGGED_RULES, USER_RULES, VOLUME_RULES,
};
use abort::{Abort, Reclaim};
use amendment::{Amendment, MeshChange};
use bid::{Bid, Decline};
use client::{ClientChange, ClientRecord};
use done::Done;
use evidence::Evidence;
use failover::FailoverRecord;
use membership::Membership;
use offer::Offer;
use profile::{ProfileChange, ProfileRecord};
use quorum_recovery::QuorumRecovery;
use receipt::{Ready, Receipt};
use register::{Register, Retire};
use revision::RevisionRecord;
use tagged::Tagged;
use trust::TrustRecord;
use volume::VolumeRecord;

/// The payload of a ledger record. The variants are in pipeline order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    Register(Register),
    Retire(Retire),
    Offer(Offer),
    Bid(Bid),
    Decline(Decline),
    Ready(Ready),
    Receipt(Receipt),
    Abort(Abort),
    Done(Done),
    Reclaim(Reclaim),
    Membership(Membership),
    Evidence(Evidence),
    Amend(Amendment),
    Tagged(Box<Tagged>),
    Client(ClientRecord),
    Profile(Box<ProfileRecord>),
    Failover(Box<FailoverRecord>),
    Trust(Box<TrustRecord>),
    Revision(Box<RevisionRecord>),
    Recover(Box<QuorumRecovery>),
    Volume(Box<VolumeRecord>),
    Fleet(Box<fleet::FleetRecord>),
    User(Box<user::UserRecord>),
    Reboot(Box<reboot::RebootRecord>),
}

impl Message {
    /// Its name, for people and metrics.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Register(_) => "register",
            Self::Retire(_) => "retire",
            Self::Offer(_) => "offer",
            Self::Bid(_) => "bid",
            Self::Decline(_) => "decline",
            Self::Ready(_) => "ready",
            Self::Receipt(_) => "receipt",
            Self::Abort(_) => "abort",
            Self::Done(_) => "done",
            Self::Reclaim(_) => "reclaim",
            Self::Membership(_) => "membership",
            Self::Evidence(_) => "evidence",
            Self::Amend(amendment) => match amendment.proposal.change {
                MeshChange::Upgrade { .. } => "upgrade",
                MeshChange::Parameters(_) => "parameters",
                MeshChange::Abandon { .. } => "abandon",
                MeshChange::Seats(_) => "seats",
                MeshChange::SetTimeBack => "set-time-back",
                MeshChange::Reclaim { .. } => "reclaim-in-doubt",
            },
            Self::Recover(_) => "recover",
            Self::Volume(record) => record.change.name(),
            Self::Fleet(record) => record.change.name(),
            Self::User(record) => record.change.name(),
            Self::Reboot(record) => record.change.name(),
            Self::Failover(record) => record.change.name(),
            Self::Trust(record) => record.change.name(),
            Self::Revision(record) => record.change.name(),
            Self::Tagged(tagged) => tagged.message.name(),
            Self::Client(record) => match record.change {
                ClientChange::Enroll { .. } => "enroll",
                ClientChange::Unenroll { .. } => "unenroll",
                ClientChange::Bind { .. } => "bind",
            },
            Self::Profile(record) => match record.change {
                ProfileChange::Add(_) => "add-profile",
                ProfileChange::Replace(_) => "replace-profile",
                ProfileChange::Remove(_) => "remove-profile",
            },
        }
    }

    /// The first rules version that accepts this record.
    #[must_use]
    pub fn since_rules(&self) -> u16 {
        match self {
            Self::Amend(amendment) => amendment.proposal.change.since_rules(),
            Self::Recover(_) => SEAT_RULES,
            Self::Volume(_) => VOLUME_RULES,
            Self::Fleet(_) => FLEET_RULES,
            Self::User(_) => USER_RULES,
            Self::Reboot(_) => REBOOT_RULES,
            Self::Failover(record) => record.change.since_rules(),
            Self::Trust(record) => record.change.since_rules(),
            Self::Revision(_) => REVISION_RULES,
            Self::Tagged(_) | Self::Client(_) | Self::Profile(_) => TAGGED_RULES,
            Self::Offer(offer) if offer.approached().is_some() || offer.why.is_elective() => TAGGED_RULES,
            _ => FIRST_RULES,
        }
    }

    /// The record without its attributes. It is never [`Message::Tagged`].
    #[must_use]
    pub fn untagged(&self) -> &Self {
        match self {
            Self::Tagged(tagged) => &tagged.message,
            _ => self,
        }
    }

    /// The record's attributes.
    #[must_use]
    pub fn attributes(&self) -> &Attributes {
        match self {
            Self::Tagged(tagged) => &tagged.attributes,
            Self::Amend(amendment) => &amendment.proposal.attributes,
            Self::Client(record) => &record.attributes,
            Self::Profile(record) => &record.attributes,
            Self::Failover(record) => &record.attributes,
            Self::Trust(record) => &record.attributes,
            Self::Revision(record) => &record.attributes,
            Self::Recover(record) => &record.attributes,
            Self::Volume(record) => &record.attributes,
            Self::Fleet(record) => &record.attributes,
            Self::User(record) => &record.attributes,
            Self::Reboot(record) => &record.attributes,
            _ => Attributes::NONE,
        }
    }

    /// Replaces the attributes of a record. Evidence and records with approvals stay as they are.
    #[must_use]
    pub fn with_attributes(self, attributes: Attributes) -> Self {
        match self {
            Self::Tagged(tagged) => tagged.message.with_attributes(attributes),
            Self::Reclaim(_) | Self::Membership(_) | Self::Evidence(_) | Self::Amend(_) | Self::Recover(_) => self,
            Self::Client(record) => Self::Client(ClientRecord { attributes, ..record }),
            Self::Profile(record) => Self::Profile(Box::new(ProfileRecord { attributes, ..*record })),
            Self::Failover(record) => Self::Failover(Box::new(FailoverRecord { attributes, ..*record })),
            Self::Trust(record) => Self::Trust(Box::new(TrustRecord { attributes, ..*record })),
            Self::Revision(record) => Self::Revision(Box::new(RevisionRecord { attributes, ..*record })),
            Self::Volume(record) => Self::Volume(Box::new(VolumeRecord { attributes, ..*record })),
            Self::Fleet(record) => Self::Fleet(Box::new(fleet::FleetRecord { attributes, ..*record })),
            Self::User(record) => Self::User(Box::new(user::UserRecord { attributes, ..*record })),
            Self::Reboot(record) => Self::Reboot(Box::new(reboot::RebootRecord { attributes, ..*record })),
            _ if attributes.is_empty() => self,
            message => Self::Tagged(Box::new(Tagged { message, attributes })),
        }
    }

    /// The offer it is about, unless it is about none or makes one.
    #[must_use]
    pub fn offer(&self) -> Option<OfferId> {
        match self {
            Self::Bid(bid) => Some(bid.offer),
            Self::Decline(decline) => Some(decline.offer),
            Self::Ready(ready) => Some(ready.offer),
            Self::Receipt(receipt) => Some(receipt.offer),
            Self::Abort(abort) => Some(abort.offer),
            Self::Done(done) => Some(done.offer),
            Self::Reclaim(reclaim) => Some(reclaim.offer),
            Self::Tagged(tagged) => tagged.message.offer(),
            Self::Register(_)
            | Self::Retire(_)
            | Self::Offer(_)
            | Self::Membership(_)
            | Self::Evidence(_)
            | Self::Amend(_)
            | Self::Client(_)
            | Self::Profile(_)
            | Self::Failover(_)
            | Self::Revision(_)
            | Self::Recover(_)
            | Self::Volume(_)
            | Self::Fleet(_)
            | Self::User(_)
            | Self::Reboot(_)
            | Self::Trust(_) => None,
        }
    }

    /// Whether it sets the block time back.
    #[must_use]
    pub const fn sets_time_back(&self) -> bool {
        matches!(self, Self::Amend(amendment) if matches!(amendment.proposal.change, MeshChange::SetTimeBack))
    }
}
