//! `Done`: reports that the container runs at its new owner, with the handoff's measurements.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::id::{Hash, OfferId};
use crate::units::{Bytes, Millis};

/// Closes an offer: the source may delete its copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// The offer.
    pub offer: OfferId,
    /// Where the time went.
    pub spans: Spans,
    /// What travelled.
    pub bytes: Bytes,
    /// Root of the pages that came after the switch, in the order in which they came since the target's last start;
    /// [`Hash::ZERO`] if none did.
    pub late_root: Hash,
}

/// The attribute of a `Done` or an `Abort` whose container has ended at that record's site during its move, and so has lost its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLost;

// Asserted by the offer's winner, in its `Done`; or its source, in an `Abort`.
// Checked by nobody: no rule depends on it, but the commands that wait for the move fail by it.
impl Tag for MemoryLost {
    const TAG: u16 = 192;
    const CRITICAL: bool = false;
}

/// The durations of a handoff's phases: before the downtime, its consecutive parts, and those that overlap or follow
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spans {
    /// Award to `Ready`: while the container runs.
    pub prepare_ms: Millis,
    /// Standstill: from stopping the container until its memory was captured, as the source said in its `Yield`.
    pub freeze_ms: Millis,
    /// Standstill: until layer, volumes and logs were there too and the root was known, as the source said in its `Yield`.
    pub collect_ms: Millis,
    /// Standstill: from the arrival of `Yield` until the checkpoint was here and verified.
    pub send_ms: Millis,
    /// Standstill, in modes that leave nothing behind: until it was restored and lacked nothing. Zero in the others.
    pub pull_ms: Millis,
    /// Standstill: until the receipt was committed.
    pub commit_ms: Millis,
    /// Standstill: until the container ran.
    pub switch_ms: Millis,
    /// Until the container was restored: from the receipt, as it was said, beside the commit, and the switch if it is later; in
    /// modes that leave nothing behind a part of the pull.
    pub restore_ms: Millis,
    /// From when the container ran until it lacked nothing: for so long it depended on its source.
    pub fill_ms: Millis,
    /// From the award until it lacked nothing; from the target's last start, if it was restarted meanwhile.
    pub total_ms: Millis,
}

impl Spans {
    /// The parts of the standstill by their names, in their order.
    #[must_use]
    pub const fn still(&self) -> [(&'static str, Millis); 6] {
        [
            ("freeze", self.freeze_ms),
            ("collect", self.collect_ms),
            ("send", self.send_ms),
            ("pull", self.pull_ms),
            ("commit", self.commit_ms),
            ("switch", self.switch_ms),
        ]
    }

    /// How long the container stood still.
    #[must_use]
    pub fn standstill(&self) -> Millis {
        self.still().into_iter().fold(Millis(0), |sum, (_, part)| sum.plus(part))
    }
}
