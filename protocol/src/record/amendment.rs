//! `Amendment`: a change of the whole mesh that the validators approve, such as an upgrade of its rules or a new parameter.
//!
//! Invariant: an upgrade has the same encoding under all rules, so that a site can tell which version it lacks.

use serde::{Deserialize, Serialize};

use super::membership::MAX_VALIDATORS;
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::id::{ContainerId, SiteId};
use crate::parameters::{MAX_PARAMETERS, Setting};
use crate::seats::Seating;
use crate::signed::{Signable, Signed};
use crate::version::{FIRST_RULES, SEAT_RULES, TAGGED_RULES};

/// An approved change to the mesh, in force from the height after its commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Amendment {
    /// The change.
    pub proposal: MeshProposal,
    /// Signatures of a quorum of the validators.
    pub approvals: List<Signed<MeshProposal>, MAX_VALIDATORS>,
}

/// The body that a validator signs to approve an amendment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeshProposal {
    /// The membership epoch. An amendment raises it, so an approval serves once.
    pub epoch: u64,
    /// The change.
    pub change: MeshChange,
    /// Fields of later releases.
    #[serde(default)]
    pub attributes: Attributes,
}

/// A change to the mesh's rules or parameters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MeshChange {
    /// Raises the rules version. There is no way back.
    Upgrade {
        /// The new version.
        rules: u16,
    },
    /// Sets or unsets parameters.
    Parameters(List<Setting, MAX_PARAMETERS>),
    /// Takes a lost site's containers from it. Nothing shows that they have ended there: a second copy is possible.
    Abandon {
        /// The lost site.
        site: SiteId,
        /// Whether each starts anew at its home, and stays if it cannot. Otherwise all leave the mesh.
        restart: bool,
    },
    /// Adds validators or passes their seats on.
    Seats(Seating),
    /// Lets its block, which holds no other record, have a time before its parent's. It voids all records that are under way.
    SetTimeBack,
    /// Lets a container that a recovery has left in doubt run at its owner. A second copy is possible.
    Reclaim {
        /// The container.
        container: ContainerId,
    },
}

impl MeshChange {
    /// The first rules version that accepts this change.
    #[must_use]
    pub const fn since_rules(&self) -> u16 {
        match self {
            Self::Upgrade { .. } => FIRST_RULES,
            Self::Parameters(_) | Self::Abandon { .. } => TAGGED_RULES,
            Self::Seats(_) | Self::SetTimeBack | Self::Reclaim { .. } => SEAT_RULES,
        }
    }
}

impl Signable for MeshProposal {
    const DOMAIN: &'static str = "godwit/amendment";
    type Author = SiteId;
}
