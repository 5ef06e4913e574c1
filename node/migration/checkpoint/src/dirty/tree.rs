//! Tracks the dirty pages of a process and all its descendants, across forks, execs and exits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use super::target::Target;
use super::{Error, Method, Phase, Round, Tracker, everything, ranges, read_pages};

/// A process and its descendants. Processes that join are found in each round, by `/proc/PID/task/*/children`; one that
/// called `execve` is attached to again.
#[derive(Debug)]
pub struct Tree {
    root: i32,
    timeout: Duration,
    worst: Method,
    trackers: BTreeMap<i32, Tracker>,
}

/// The changes in a process tree and its memory since the previous round.
#[derive(Debug, Default)]
pub struct TreeRound {
    /// The round of each process that has its own address space and could be scanned, by pid.
    pub processes: BTreeMap<i32, Round>,
    /// Processes whose tracking starts afresh, as after `fork` or `execve`. Pages copied earlier under that pid are invalid.
    pub appeared: Vec<i32>,
    /// Processes that have ended or left the tree.
    pub gone: Vec<i32>,
    /// Pairs of a process and the one whose address space it shares (between `vfork` and `execve`). Only the latter has a round.
    pub sharing: Vec<(i32, i32)>,
    /// Processes that could not be scanned in this round; the next round retries them. Empty in [`Phase::Stopped`].
    pub pending: Vec<(i32, Error)>,
}

impl TreeRound {
    /// The size of the dirty pages of all processes, in bytes.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.processes.values().map(|round| ranges::bytes(&round.written)).sum()
    }
}

impl Tree {
    /// Prepares to track `root` and its descendants; the first round attaches to them. `timeout` is that of
    /// [`Tracker::attach`], for each process.
    #[must_use]
    pub fn new(root: i32, timeout: Duration) -> Self {
        Self { root, timeout, worst: Method::Hashes, trackers: BTreeMap::new() }
    }

    /// Disables [`Method::Hashes`], which reads all memory in each round, to keep the last round fast. A process that needs that
    /// method stays pending until the last round, which reports all its pages.
    #[must_use]
    pub fn without_hashes(self) -> Self {
        Self { worst: Method::SoftDirty, ..self }
    }

    /// The trackers of the attached processes.
    pub fn trackers(&self) -> impl Iterator<Item = &Tracker> {
        self.trackers.values()
    }

    /// Reports the pages that each process has written since the previous round.
    ///
    /// # Errors
    /// [`Error::Gone`] if the root has exited. In [`Phase::Stopped`], also any error from scanning a live process.
    pub fn round(&mut self, phase: Phase) -> Result<TreeRound, Error> {
        let mut tree = TreeRound::default();
        let members = self.members()?;
        self.trackers.retain(|pid, _| {
            let stays = members.contains(pid);
            tree.gone.extend((!stays).then_some(*pid));
            stays
        });
        for &pid in &members {
            match self.round_of(pid, phase, &mut tree) {
                Ok(round) => drop(tree.processes.insert(pid, round)),
                Err(Outcome::Shares(with)) => tree.sharing.push((pid, with)),
                Err(Outcome::Failed(Error::Gone { .. })) if pid != self.root => {
                    if self.trackers.remove(&pid).is_some() {
                        tree.gone.push(pid);
                    }
                }
                Err(Outcome::Failed(error @ Error::Gone { .. })) => return Err(error),
                Err(Outcome::Failed(error)) if phase == Phase::Stopped => return Err(error),
                Err(Outcome::Failed(error)) => tree.pending.push((pid, error)),
            }
        }
        Ok(tree)
    }

    /// The pages that have content, by process. Tracks nothing, and omits a process that cannot be read.
    pub(crate) fn present_pages(&self) -> Result<BTreeMap<i32, Vec<Range<u64>>>, Error> {
        Ok(self.members()?.into_iter().filter_map(|pid| Some((pid, everything(pid).ok()?.written))).collect())
    }

    /// [`Tracker::read`] of a process of the tree.
    ///
    /// # Errors
    /// As [`read_pages`].
    ///
    /// # Panics
    /// As [`read_pages`].
    pub fn read(&mut self, pid: i32, wanted: &[Range<u64>], buffer: &mut [u8]) -> Result<Vec<Range<u64>>, Error> {
        match self.trackers.get_mut(&pid) {
            Some(tracker) => tracker.read(wanted, buffer),
            None => read_pages(pid, wanted, buffer),
        }
    }

    fn round_of(&mut self, pid: i32, phase: Phase, tree: &mut TreeRound) -> Result<Round, Outcome> {
        if let Some(tracker) = self.trackers.get_mut(&pid) {
            match tracker.round(phase) {
                // Attach again: the pid may have been reused, or the process has called `execve` or needs another method.
                Err(Error::Gone { .. } | Error::Replaced { .. } | Error::Refused { .. }) => {}
                other => return other.map_err(Outcome::Failed),
            }
        }
        let known = self.trackers.remove(&pid).is_some();
        let round = self.join(pid, phase);
        match &round {
            Ok(_) => tree.appeared.push(pid),
            Err(_) if known => tree.gone.push(pid),
            Err(_) => {}
        }
        round
    }

    /// The first round of a process that is not tracked.
    fn join(&mut self, pid: i32, phase: Phase) -> Result<Round, Outcome> {
        let target = Target::open(pid)?;
        if let Some(other) = self.trackers.values().find(|other| other.target.shares_memory_with(&target)) {
            return Err(Outcome::Shares(other.pid()));
        }
        match phase {
            Phase::Running => {
                let others: Vec<_> = self.trackers.values().filter_map(Tracker::descriptor).collect();
                let mut tracker = Tracker::attach_relative(pid, &others, self.timeout, self.worst)?;
                let round = tracker.round(phase)?;
                self.trackers.insert(pid, tracker);
                Ok(round)
            }
            Phase::Stopped => Ok(everything(pid)?),
        }
    }

    /// The pids of the root and its live descendants.
    fn members(&self) -> Result<BTreeSet<i32>, Error> {
        let mut members = BTreeSet::new();
        let mut queue = vec![self.root];
        while let Some(pid) = queue.pop() {
            match Target::open(pid).and_then(|target| target.children()) {
                Ok(children) if members.insert(pid) => queue.extend(children),
                Ok(_) => {}
                Err(Error::Gone { .. }) if pid != self.root => {}
                Err(error) => return Err(error),
            }
        }
        Ok(members)
    }
}

/// Why a process has no round.
enum Outcome {
    Shares(i32),
    Failed(Error),
}

impl From<Error> for Outcome {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}
