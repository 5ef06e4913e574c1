//! The records by which a protected container passes between the sites that hold a copy of it, until one runs it. Rules 3.
//!
//! ```text
//!  Takeover, TakeBack, PassOn           PassOn: the next holder, epoch + 1
//!  ---------------------------> recovering <--+
//!                                 |     +-----+
//!                                 | Recovered
//!                                 v
//!                              running; former owners end their copies
//! ```

use serde::{Deserialize, Serialize};

use super::membership::MAX_VALIDATORS;
use crate::bounded::{List, Text};
use crate::id::{ContainerId, RecordId};
use crate::protection::TakeoverApproval;
use crate::signed::Signed;
use crate::units::{Epoch, Time};

/// The cause of a failure, for people.
pub type Explanation = Text<240>;

/// An owner's final statement that a container does not run at its site, and never will at this epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PassOn {
    /// The container.
    pub container: ContainerId,
    /// Its present epoch.
    pub epoch: Epoch,
    /// The failure.
    pub cause: PassCause,
    /// Its details.
    pub reason: Explanation,
}

/// The failure that a [`PassOn`] reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PassCause {
    /// The owner's copy cannot be resumed with its memory, or a reboot has ended its processes.
    NoMemory,
    /// The owner's copy cannot be started from its files either.
    NoStart,
    /// A reboot has ended its processes, and all checkpoints are too old to replace the owner's files.
    StaleCopies,
}

/// An owner's statement that it has brought a container up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovered {
    /// The container.
    pub container: ContainerId,
    /// Its present epoch.
    pub epoch: Epoch,
    /// How it came up.
    pub outcome: RecoveryOutcome,
    /// The instant of the checkpoint that it continues from; none for the site's own copy.
    pub copy_taken: Option<Time>,
}

/// The way in which a container came up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RecoveryOutcome {
    /// With its memory.
    Resumed,
    /// From its files, for this reason.
    Restarted(Explanation),
    /// It was stopped when its site was lost, and stays so.
    Stopped,
}

/// The claim of a former owner that still has its own copy, to a container whose owner is suspected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeBack {
    /// The container.
    pub container: ContainerId,
    /// Its present epoch.
    pub epoch: Epoch,
    /// The record of the open suspicion of its owner.
    pub suspicion: RecordId,
    /// Of more than two thirds of the validators.
    pub approvals: List<Signed<TakeoverApproval>, MAX_VALIDATORS>,
}

impl core::fmt::Display for RecoveryOutcome {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Resumed => f.write_str("resumed with its memory"),
            Self::Restarted(reason) => write!(f, "restarted with its last files: {reason}"),
            Self::Stopped => f.write_str("stays stopped, with its last files"),
        }
    }
}
