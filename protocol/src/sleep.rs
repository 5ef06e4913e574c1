//! The phases of a container's sleep, and what a site does in each after a crash. The daemon and the simulator share them.
//!
//! ```text
//!  running ─► Falling ─► Asleep ─► Waking ─► running
//!             freeze,    kill,     release,
//!             write      restore   read pages
//! ```
//!
//! Invariant: a phase is on disk before the steps below it begin. So processes end only after their checkpoint is synced, and a
//! checkpoint is void before its processes can change a file.

use serde::{Deserialize, Serialize};

/// The phase of a container or group that has a checkpoint on its site's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// The checkpoint is incomplete, and the processes may be frozen.
    Falling,
    /// The checkpoint is complete, and as new as the files.
    Asleep,
    /// The checkpoint is void, and only supplies pages to the processes that were restored from it.
    Waking,
}

/// The step by which a restarted site continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuation {
    /// Resume the frozen processes, and delete the checkpoint.
    Thaw,
    /// End any processes, which have not run since the checkpoint.
    StayAsleep,
    /// Let the restored processes run, and give them their pages.
    Release,
    /// Delete the checkpoint. The memory is lost with the machine's, as that of a running container is.
    Forget,
}

impl Phase {
    /// The next step after the daemon has ended in this phase, perhaps with its machine.
    #[must_use]
    pub const fn continuation(self, has_rebooted: bool) -> Continuation {
        match (self, has_rebooted) {
            (Self::Asleep, _) => Continuation::StayAsleep,
            (Self::Falling, false) => Continuation::Thaw,
            (Self::Waking, false) => Continuation::Release,
            (Self::Falling | Self::Waking, true) => Continuation::Forget,
        }
    }
}
