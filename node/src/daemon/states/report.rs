//! The message of a `states` stream: a big-endian u32 length, and a [`Report`] in the canonical encoding.

use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, Epoch, OfferId};
use serde::{Deserialize, Serialize};

/// The most entries of a report.
pub const ENTRIES_MAX: usize = 4096;

/// The most bytes of a report: an entry has fewer than 64.
pub const REPORT_MAX: usize = ENTRIES_MAX * 64;

/// The containers of a site that do not simply run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// Whether all other containers of the site run. False if its engine does not answer, or the entries did not fit.
    pub is_complete: bool,
    /// Sorted by container.
    pub entries: List<Entry, ENTRIES_MAX>,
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
}

/// Why a container does not run.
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
}

impl Report {
    /// The condition of a container at an epoch, if it is listed.
    #[must_use]
    pub fn condition(&self, container: &ContainerId, epoch: Epoch) -> Option<Condition> {
        let entry = self.entries[self.entries.binary_search_by_key(container, |entry| entry.container).ok()?];
        (entry.epoch == epoch).then_some(entry.condition)
    }
}
