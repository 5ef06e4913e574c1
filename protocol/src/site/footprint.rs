//! A container's own share of its downtime: the objects that CRIU must dump and restore, and the measurements of its last moves.

use serde::{Deserialize, Serialize};

use crate::attributes::Tag;
use crate::bounded::List;
use crate::units::Bytes;

/// The costs on the machine of `docs/performance/handoff.md`, in microseconds.
const CONTAINER_US: u64 = 42_000;
const PROCESS_US: u64 = 10_000;
const THREAD_US: u64 = 400;
const MAPPING_US: u64 = 35;
const DESCRIPTOR_US: u64 = 60;

/// The moves that an offer remembers. Their median ignores one outlier.
const MOVES: usize = 3;

/// The factor that changes nothing, in thousandths.
pub(super) const UNIT: u64 = 1_000;

/// The numbers of a container's kernel objects, on which its dump and restore depend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// Its processes.
    pub processes: u32,
    /// The threads of all processes.
    pub threads: u32,
    /// The memory mappings of all processes.
    pub mappings: u32,
    /// The file descriptors of all processes.
    pub descriptors: u32,
}

impl Footprint {
    /// The sum of two footprints.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            processes: self.processes.saturating_add(other.processes),
            threads: self.threads.saturating_add(other.threads),
            mappings: self.mappings.saturating_add(other.mappings),
            descriptors: self.descriptors.saturating_add(other.descriptors),
        }
    }

    /// The time for its dump, restore and checks on the reference machine.
    pub(super) fn cost_us(self) -> u64 {
        let each = [
            (self.processes, PROCESS_US),
            (self.threads, THREAD_US),
            (self.mappings, MAPPING_US),
            (self.descriptors, DESCRIPTOR_US),
        ];
        CONTAINER_US + each.into_iter().map(|(count, us)| u64::from(count) * us).sum::<u64>()
    }
}

/// The attribute of an offer from which bidders predict the container's downtime.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DowntimeFacts {
    /// The sum over its group.
    pub footprint: Footprint,
    /// The memory that it writes each second, if its checkpoints have shown that.
    pub dirty_rate: Option<Bytes>,
    /// The times of its last moves, in thousandths of its footprint's cost, without the sites' speed and distance. The newest is first.
    pub moves: List<u16, MOVES>,
    /// The source's time for a move, in thousandths of the reference machine's, if it has measured that.
    pub slowness: Option<u16>,
}

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie skews the predictions for this move, and an overrun lowers the winner's track record.
impl Tag for DowntimeFacts {
    const TAG: u16 = 56;
    const CRITICAL: bool = false;
}

/// The attribute of an offer that says how much of its size is files, which move before the freeze.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileBytes(pub Bytes);

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie skews the predictions for this move, and an overrun lowers the winner's track record.
impl Tag for FileBytes {
    const TAG: u16 = 88;
    const CRITICAL: bool = false;
}

impl DowntimeFacts {
    /// The container's cost on the reference machine, corrected by its last moves. Of two moves the faster counts, because a busy
    /// machine only adds time.
    pub fn cost_us(&self) -> u64 {
        let mut moves = self.moves.to_vec();
        moves.sort_unstable();
        let factor = moves.get(moves.len().saturating_sub(1) / 2).map_or(UNIT, |factor| u64::from(*factor));
        self.footprint.cost_us().saturating_mul(factor.max(1)) / UNIT
    }

    /// The container's moves after one more, which would have taken `took_us` on the reference machine.
    pub fn moves_with(&self, took_us: u64) -> List<u16, MOVES> {
        let latest = factor(took_us, self.footprint.cost_us());
        List::first([latest].into_iter().chain(self.moves.iter().copied()))
    }
}

/// A measured time in thousandths of the expected one.
pub(super) fn factor(measured: u64, expected: u64) -> u16 {
    u16::try_from(measured.saturating_mul(UNIT) / expected.max(1)).unwrap_or(u16::MAX).max(1)
}

/// The state that a site keeps for the next offer of a container that it runs.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalFacts {
    pub footprint: Option<Footprint>,
    pub dirty_rate: Option<Bytes>,
    pub moves: List<u16, MOVES>,
    pub sockets: crate::machine::SocketKinds,
}
