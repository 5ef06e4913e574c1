//! The message of a `states` stream: a big-endian u32 length, and a [`Report`] in the canonical encoding.

use godwit_ledger::block::Height;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::protection::Content;
use godwit_protocol::{ContainerId, Epoch, OfferId, Time};
use serde::{Deserialize, Serialize};

use crate::api::view::Health;

/// The most early exits that a site remembers.
pub const EARLY_EXITS_MAX: usize = 64;

/// The most entries of a report.
pub const ENTRIES_MAX: usize = 4096;

/// The most copies of a report.
pub const COPIES_MAX: usize = 1024;

/// The most faults of a report.
pub const FAULTS_MAX: usize = 64;

/// The most bytes of a report: an entry, an early exit and a copy have fewer than 96, and a fault fewer than 384.
pub const REPORT_MAX: usize = (ENTRIES_MAX + EARLY_EXITS_MAX + COPIES_MAX + 4 * FAULTS_MAX) * 96;

/// The containers of a site that do not simply run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether all other containers of the site run. False if its engine does not answer, or the entries did not fit.
    pub is_complete: bool,
    /// Sorted by container.
    pub entries: List<Entry, ENTRIES_MAX>,
    /// The containers that exited within seconds of arriving, the newest last.
    pub early_exits: List<EarlyExit, EARLY_EXITS_MAX>,
    /// The copies that the site has as a standby.
    pub copies: List<CopyEntry, COPIES_MAX>,
    /// The site's containers whose protection does not work.
    pub faults: List<Fault, FAULTS_MAX>,
}

/// A standby's last complete copy of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEntry {
    /// The container.
    pub container: ContainerId,
    /// The height of the standby's appointment.
    pub term: Height,
    /// The instant of the copy, by the owner's clock.
    pub taken: Time,
    /// What it holds.
    pub content: Content,
}

/// Why a container is cut off, gets no checkpoint, or does not come up after a takeover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The container.
    pub container: ContainerId,
    /// The reason.
    pub why: Text<320>,
}

/// A container that exited within seconds of arriving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyExit {
    /// The container.
    pub container: ContainerId,
    /// The handoff by which it came.
    pub offer: OfferId,
    /// Its exit code.
    pub code: i64,
    /// When the site noticed.
    pub at: Time,
    /// It ran for at most so many seconds.
    pub within_s: u64,
}

impl std::fmt::Display for EarlyExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "exited with code {} within {} s of arriving", self.code, self.within_s)
    }
}

/// One container in a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The container.
    pub container: ContainerId,
    /// Its epoch at the site. The entry is void at any other.
    pub epoch: Epoch,
    /// Its condition.
    pub condition: Condition,
    /// The result of its health check, if it has one.
    pub health: Option<Health>,
    /// How often its policy has restarted it.
    pub restarts: u32,
}

/// Whether a container runs, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// It was stopped, or has exited.
    Exited {
        /// Its exit code.
        code: i64,
    },
    /// It is frozen in a handoff.
    Frozen {
        /// Its open offer. The entry is void once that has changed.
        offer: Option<OfferId>,
    },
    /// The engine does not have it.
    Missing,
    /// The engine does not answer about it.
    Unknown,
    /// It runs, and is listed for its health or its restarts.
    Running,
}

impl Report {
    /// The condition of a container at an epoch, if it is listed.
    #[must_use]
    pub fn condition(&self, container: &ContainerId, epoch: Epoch) -> Option<Condition> {
        self.entry(container, epoch).map(|entry| entry.condition)
    }

    /// The entry of a container at an epoch.
    #[must_use]
    pub fn entry(&self, container: &ContainerId, epoch: Epoch) -> Option<Entry> {
        let entry = self.entries[self.entries.binary_search_by_key(container, |entry| entry.container).ok()?];
        (entry.epoch == epoch).then_some(entry)
    }
}
