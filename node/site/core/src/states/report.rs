//! The message of a `states` stream: a big-endian u32 length, and a [`Report`] in the canonical encoding.

use godwit_api::view::Health;
use godwit_ledger::block::Height;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::protection::Content;
use godwit_protocol::{ContainerId, Epoch, OfferId, Time};
use serde::{Deserialize, Serialize};

/// The most early exits that a site remembers.
pub const EARLY_EXITS_MAX: usize = 64;

/// The most container entries in a report.
pub const ENTRIES_MAX: usize = 4096;

/// The most standby copies that a report lists.
pub const COPIES_MAX: usize = 1024;

/// The most protection faults that a report lists.
pub const FAULTS_MAX: usize = 64;

/// The size limit of a report in bytes. An entry, early exit or copy takes under 96 bytes, and a fault under 384.
pub const REPORT_MAX: usize = (ENTRIES_MAX + EARLY_EXITS_MAX + COPIES_MAX + 4 * FAULTS_MAX) * 96;

/// A site's report of its containers' states. It omits running containers that have no health result or restarts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether all other containers of the site run. False if its engine does not answer, or the entries did not fit.
    pub is_complete: bool,
    /// The listed containers' states, sorted by container id.
    pub entries: List<Entry, ENTRIES_MAX>,
    /// The containers that exited within seconds of arriving, the newest last.
    pub early_exits: List<EarlyExit, EARLY_EXITS_MAX>,
    /// The copies that the site has as a standby.
    pub copies: List<CopyEntry, COPIES_MAX>,
    /// The site's containers whose protection does not work, and then those that it has stopped for disk space.
    pub faults: List<Fault, FAULTS_MAX>,
}

/// A standby's last complete copy of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyEntry {
    /// The protected container.
    pub container: ContainerId,
    /// The height of the standby's appointment.
    pub term: Height,
    /// The time at which the copy was taken, by the owner's clock.
    pub taken: Time,
    /// The kind of state that the copy holds.
    pub content: Content,
}

/// Why a container is cut off, gets no checkpoint, or does not come up after a takeover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The container whose protection does not work.
    pub container: ContainerId,
    /// The cause of the fault, as text for operators. `FaultCause::of` gives its type.
    pub why: Text<320>,
}

/// A container that exited within seconds of arriving.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlyExit {
    /// The container that exited.
    pub container: ContainerId,
    /// The handoff by which the container arrived.
    pub offer: OfferId,
    /// The container's exit code.
    pub code: i64,
    /// The time at which the site noticed the exit.
    pub at: Time,
    /// An upper bound on how long the container ran after arriving, in seconds.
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
    /// The container that the entry describes.
    pub container: ContainerId,
    /// The container's epoch at the reporting site. The entry is ignored if the ledger has another.
    pub epoch: Epoch,
    /// Whether the container runs, or why not.
    pub condition: Condition,
    /// The result of the container's health check, if it has one.
    pub health: Option<Health>,
    /// How often the restart policy has restarted the container.
    pub restarts: u32,
}

/// Whether a container runs, or why not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The container was stopped, or has exited.
    Exited {
        /// The container's exit code.
        code: i64,
    },
    /// The container is frozen in a handoff.
    Frozen {
        /// The container's open offer. The entry is ignored if the ledger has another.
        offer: Option<OfferId>,
    },
    /// The engine does not have the container.
    Missing,
    /// The engine does not report the container's state.
    Unknown,
    /// The container runs, and is listed only for its health or its restarts.
    Running,
    /// The container sleeps.
    Asleep,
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
