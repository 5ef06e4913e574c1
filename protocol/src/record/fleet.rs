//! The records about a fleet. Its members come, change and go by the records of any container. Rules 4.
//!
//! ```text
//!  an empty slot:  Bid ─► Claim ─► Register ─► trial ─► End
//!  stop-first:     Claim ─► (its turn) ─► Stage(Withdrawn) ─► the container's own revision ─► End
//!  start-first:    Claim ─► (its turn) ─► Register of a successor ─► trial ─► End ─► Retire of one of the two
//! ```
//!
//! Invariant: no record has a specification's values. Its digest covers a random salt.

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::Message;
use super::recovery::Explanation;
use super::revision::ChangedFields;
use crate::attributes::Attributes;
use crate::bounded::Text;
use crate::container::{Image, Profile};
use crate::fleet::{Slot, Terms};
use crate::operator::TenantName;
use crate::{ContainerId, FleetId, Hash, Millis, PerMille, SiteId};

/// A record about a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetRecord {
    /// The fleet.
    pub fleet: FleetId,
    /// The content.
    pub change: FleetChange,
    /// Fields of later releases.
    pub attributes: Attributes,
}

/// The content of a [`FleetRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FleetChange {
    /// A site that commands for the fleet's operator creates or changes it.
    Define(Box<Definition>),
    /// Such a site removes it. It leaves the state with its last member.
    Remove,
    /// The author has this revision's specification and image.
    Keep(u32),
    /// The author bids for the empty slots.
    Bid(SlotBid),
    /// The author asks for the turn to give a slot this revision.
    Claim(Slot, u32),
    /// The author ends that turn.
    End(Slot, u32, Verdict),
    /// A member's owner takes it out of service, or back into it.
    Stage(ContainerId, Stage),
    /// The author cannot run this revision now.
    Obstacle(u32, Explanation),
    /// A validator has not heard a site for so long.
    Silent(SiteId, Millis),
}

/// A fleet as its operator wants it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    /// The number of its earlier definitions, so that no change undoes one that it has not seen.
    pub version: u32,
    /// Its name, which cannot change.
    pub name: Text<63>,
    /// Its tenant, which cannot change.
    pub tenant: Option<TenantName>,
    /// Its rule and policies.
    pub terms: Terms,
    /// The revision that its members are to run.
    pub target: Target,
}

/// The revision that a [`Definition`] asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    /// The present one.
    Same,
    /// A new one, whose specification and image the author has.
    New(Box<Release>),
    /// An earlier one. The present one's number resumes a paused rollout, and tries failed members again.
    Stored(u32),
}

/// The ledger's part of a fleet's revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// The hash of the specification.
    pub digest: Hash,
    /// The image, for the author's architecture.
    pub image: Image,
    /// The members' limits.
    pub profile: Profile,
    /// The members' revisable attributes, with the volumes' common names.
    pub attributes: Attributes,
    /// The fields that differ from the revision before.
    pub changed: ChangedFields,
    /// Whether a member must never run twice, because it is protected or has a schedule.
    pub is_unique: bool,
}

/// A site's bid for a fleet's empty slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotBid {
    /// The number of further members that fit.
    pub room: u16,
    /// The hash of its network's name.
    pub network: Hash,
    /// The higher of its CPU and memory loads.
    pub load: PerMille,
}

/// The result of a turn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// The member runs the revision, and has passed its trial.
    Passed,
    /// The revision has failed its trial.
    Failed(Explanation),
    /// The turn says nothing about the revision, and can be claimed again.
    Released,
}

/// A member's part in its fleet's service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    /// It is new, and its turn has not ended.
    Trial,
    /// It gets connections while it is healthy.
    Serving,
    /// It is being updated in place.
    Withdrawn,
    /// It is to be stopped, with its fleet or for a drain.
    Resting,
    /// It is to be removed.
    Leaving,
}

impl FleetChange {
    /// The record of this change.
    #[must_use]
    pub fn of(self, fleet: FleetId) -> Message {
        Message::Fleet(Box::new(FleetRecord { fleet, change: self, attributes: Attributes::default() }))
    }

    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Define(_) => "define-fleet",
            Self::Remove => "remove-fleet",
            Self::Keep(_) => "keep-fleet",
            Self::Bid(_) => "slot-bid",
            Self::Claim(..) => "claim-turn",
            Self::End(..) => "end-turn",
            Self::Stage(..) => "member-stage",
            Self::Obstacle(..) => "fleet-obstacle",
            Self::Silent(..) => "silent-site",
        }
    }
}
