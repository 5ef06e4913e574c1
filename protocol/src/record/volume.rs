//! The records about volumes that no container uses. A container's own records say where its volumes are.
//!
//! ```text
//!  source: Yield ─► the target pulls, verifies and syncs ─► target: Receipt ─► the source deletes ─► source: Forget
//!            └─► source: Abort                (the ledger takes the first of `Abort` and `Receipt`)
//! ```

use alloc::boxed::Box;

use serde::{Deserialize, Serialize};

use super::Message;
use crate::attributes::Attributes;
use crate::bounded::List;
use crate::id::{Hash, SiteId};
use crate::operator::TenantName;
use crate::volume::VolumeId;
use crate::vote::Height;

/// The most volumes in one declaration.
pub const MAX_DECLARED: usize = 128;

/// A record about kept volumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    /// Its content.
    pub change: VolumeChange,
    /// Fields of later releases.
    pub attributes: Attributes,
}

/// One site's entry for a volume, as of its last change. A record that comes late so cannot act on a later state of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeEntry {
    /// The volume.
    pub id: VolumeId,
    /// The site that keeps it.
    pub site: SiteId,
    /// The block of the last change.
    pub since: Height,
}

/// The content of a [`VolumeRecord`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeChange {
    /// The author keeps these volumes.
    Declare {
        /// Those that the ledger lacks, or takes for lost.
        volumes: List<VolumeId, MAX_DECLARED>,
        /// Whether it has declared all by now.
        is_complete: bool,
    },
    /// The author keeps one scope's volumes in another now, because their operator's key was replaced.
    Rescope {
        /// The former scope.
        from: Hash,
        /// The present one.
        to: Hash,
    },
    /// A step in the life of one entry.
    Step(VolumeEntry, VolumeStep),
}

/// A change of one kept volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeStep {
    /// Its site lets this one pull it, and changes it no more.
    Yield(SiteId),
    /// Its site ends the move, and keeps it.
    Abort,
    /// The target has all its files on disk.
    Receipt,
    /// Its operator frees its name, for this tenant. Its site sets the files aside.
    GiveUp(Option<TenantName>),
    /// Its site has no files under that name any more.
    Forget,
}

impl VolumeChange {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Declare { .. } => "declare-volumes",
            Self::Rescope { .. } => "rescope-volumes",
            Self::Step(_, VolumeStep::Yield(_)) => "yield-volume",
            Self::Step(_, VolumeStep::Abort) => "abort-volume",
            Self::Step(_, VolumeStep::Receipt) => "receive-volume",
            Self::Step(_, VolumeStep::GiveUp(_)) => "give-up-volume",
            Self::Step(_, VolumeStep::Forget) => "forget-volume",
        }
    }
}

impl From<VolumeChange> for Message {
    fn from(change: VolumeChange) -> Self {
        Self::Volume(Box::new(VolumeRecord { change, attributes: Attributes::default() }))
    }
}
