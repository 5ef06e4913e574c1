//! A container's own share of its downtime: the objects that CRIU must dump and restore, the files that its freeze must read,
//! and the measurements of its last moves.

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
/// A TCP connection, beside its descriptor.
const CONNECTION_US: u64 = 140;
/// A name in a tree whose changes are not tracked.
const NAME_US: u64 = 5;

/// The rate at which a freeze reads and hashes files, in bytes per microsecond.
const READ_PER_US: u64 = 2_000;

/// The time between the last round of the files and the freeze. The writes of that time are sent during the downtime.
const LAST_WRITES_MS: u64 = 300;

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

/// The measurements of the writable layer and the volumes that would move with a container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFootprint {
    /// Their size.
    pub size: Bytes,
    /// Their files, directories and links.
    pub names: u64,
    /// The bytes that the container writes to them each second.
    pub write_rate: Bytes,
    /// The names on file systems whose changes are not tracked. A freeze looks at each.
    pub untracked_names: u64,
    /// The size of the recently changed files among those. A freeze reads them whole.
    pub untracked_changed: Bytes,
}

impl FileFootprint {
    /// The sum of two footprints.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            size: self.size.plus(other.size),
            names: self.names.saturating_add(other.names),
            write_rate: self.write_rate.plus(other.write_rate),
            untracked_names: self.untracked_names.saturating_add(other.untracked_names),
            untracked_changed: self.untracked_changed.plus(other.untracked_changed),
        }
    }

    /// The changes that are left to send at the freeze.
    pub(super) fn last_writes(self) -> Bytes {
        Bytes(self.write_rate.0.saturating_mul(LAST_WRITES_MS) / 1_000).min(self.size)
    }
}

/// The attribute of an offer with the files and connections of the container's group, which add to its predicted downtime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataFootprint {
    /// Its writable layers and volumes.
    pub files: FileFootprint,
    /// Its established TCP connections.
    pub connections: u32,
}

// Asserted by the container's owner, in its offer.
// Checked by nobody: a lie skews the predictions for this move, and an overrun lowers the winner's track record.
impl Tag for DataFootprint {
    const TAG: u16 = 102;
    const CRITICAL: bool = false;
}

impl DataFootprint {
    /// The time that the reference machine spends on these in a freeze, without their transfer.
    pub(super) fn cost_us(self) -> u64 {
        let read = self.files.untracked_changed.max(self.files.last_writes());
        let scan_us = self.files.untracked_names.saturating_mul(NAME_US);
        (u64::from(self.connections) * CONNECTION_US + read.0 / READ_PER_US).saturating_add(scan_us)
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
    /// The container's cost on the reference machine, by its counts alone.
    pub fn counted_us(&self, data: DataFootprint) -> u64 {
        self.footprint.cost_us().saturating_add(data.cost_us())
    }

    /// That cost, corrected by the container's last moves. Of two moves the faster counts, because a busy machine only adds time.
    pub fn cost_us(&self, data: DataFootprint) -> u64 {
        let mut moves = self.moves.to_vec();
        moves.sort_unstable();
        let factor = moves.get(moves.len().saturating_sub(1) / 2).map_or(UNIT, |factor| u64::from(*factor));
        self.counted_us(data).saturating_mul(factor.max(1)) / UNIT
    }

    /// The container's moves after one more, which would have taken `took_us` on the reference machine.
    pub fn moves_with(&self, data: DataFootprint, took_us: u64) -> List<u16, MOVES> {
        let latest = factor(took_us, self.counted_us(data));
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
    pub connections: u32,
    pub dirty_rate: Option<Bytes>,
    pub moves: List<u16, MOVES>,
    pub sockets: crate::machine::SocketKinds,
}
