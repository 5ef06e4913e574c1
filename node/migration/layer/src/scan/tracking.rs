//! Turns the kernel's events into what a scan must look at again.
//!
//! # Why a tracked scan misses no change
//!
//! - **Names.** fanotify reports each name that comes or goes, with its directory's inode, and each change of attributes. A reported
//!   name is listed again with all that lies below it, also if it is the same directory: it may have been away during a scan.
//! - **The page cache.** A clean folio that gets dirty is reported, whoever writes and however. So an event is kept until a scan
//!   has written the file back and then read the range. A scan in a freeze writes nothing back, and keeps all events.
//! - **Direct writes** are reported as they begin, and kept for [`Limits::quiet`](crate::Limits::quiet). For as long after
//!   the tracking began, a file that is being written is read whole in each scan.
//! - **Anything else** changes a file's [layout](super::layout), or has it read whole. A small file is read whole after any event.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::index::{Id, Index};
use super::scrub::Scrub;
use super::syncs::Syncs;
use crate::path::LayerPath;
use crate::track::{Coverage, Subscription, Touched, Written};

/// How a scan has read a file.
#[derive(Clone, Copy)]
pub struct Outcome {
    /// Whether nothing of the reading rests on an earlier one.
    pub is_whole: bool,
    /// Whether the file had just changed.
    pub is_busy: bool,
}

pub struct Tracking {
    events: Subscription,
    /// The device of the root.
    device: u64,
    /// From when on no event is lost.
    since: Instant,
    /// Whether all names were looked at since then.
    is_continuous: bool,
    /// Whether the tree has a mount or persistent memory, so that each scan must look at all names even so.
    pub has_mounts: bool,
    /// Names that came or went.
    names: HashSet<LayerPath>,
    /// By the inode's number.
    written: HashMap<u64, Written>,
    /// Files that may change without an event.
    unsettled: HashSet<Id>,
    pub scrub: Scrub,
    /// Only for a log, and if the kernel reports them.
    pub syncs: Option<Syncs>,
    pub last_sync: Option<Instant>,
}

impl Tracking {
    pub fn new(events: Subscription, device: u64) -> Self {
        let (has_mounts, names, written, unsettled, syncs, last_sync) = Default::default();
        let (since, scrub) = (Instant::now(), Scrub::new());
        Self {
            events,
            device,
            since,
            is_continuous: false,
            has_mounts,
            names,
            written,
            unsettled,
            scrub,
            syncs,
            last_sync,
        }
    }

    /// A copy for a log, which gets the same events from the last that this one has taken.
    pub fn fork(&self, quiet: Duration) -> Self {
        let mut fork = Self {
            events: self.events.fork(),
            names: self.names.clone(),
            written: self.written.clone(),
            unsettled: self.unsettled.clone(),
            scrub: self.scrub.clone(),
            syncs: self.events.sees_syncs.then(Syncs::default),
            ..*self
        };
        fork.await_ends(quiet);
        fork
    }

    /// Takes the events up to now that concern the index.
    pub fn take(&mut self, index: &Index) {
        self.add(index, self.events.take());
    }

    /// As [`Self::take`], up to the last [`publish`](crate::track::publish).
    pub fn take_published(&mut self, index: &Index, quiet: Duration) {
        self.add(index, self.events.take_published());
        self.await_ends(quiet);
    }

    fn await_ends(&mut self, quiet: Duration) {
        if let Some(syncs) = self.syncs.as_mut().filter(|_| self.events.sees_ends) {
            syncs.await_ends(&mut self.written, quiet);
        }
    }

    fn add(&mut self, index: &Index, taken: Option<Vec<Arc<Touched>>>) {
        let Some(taken) = taken else {
            tracing::debug!("files.events_lost");
            (self.since, self.is_continuous) = (Instant::now(), false);
            return;
        };
        for touched in taken {
            for (directory, name) in &touched.names {
                for parent in self.paths(index, *directory) {
                    // A name that is too long fails when its directory is listed.
                    self.names.insert(parent.join(name).unwrap_or_else(|_| parent.clone()));
                    self.written.entry(*directory).or_default();
                }
            }
            // A new file may be found while a direct write to it is under way.
            for (inode, written) in &touched.inodes {
                if self.paths(index, *inode).next().is_some() || written.has_direct() {
                    self.written.entry(*inode).or_default().add(written);
                }
            }
            let is_ours =
                |(device, inode): &(u64, u64)| *device == self.device && self.paths(index, *inode).next().is_some();
            self.last_sync =
                touched.synced.iter().filter(|(id, _)| is_ours(id)).map(|(_, at)| *at).max().max(self.last_sync);
            self.syncs.iter_mut().for_each(|syncs| syncs.add(&touched, self.device, &mut self.written));
        }
    }

    pub fn has_names(&self) -> bool {
        !self.names.is_empty()
    }

    pub fn has_direct(&self) -> bool {
        self.written.values().any(Written::has_direct)
    }

    pub const fn is_continuous(&self) -> bool {
        self.is_continuous
    }

    pub fn paths<'a>(&self, index: &'a Index, inode: u64) -> impl Iterator<Item = &'a LayerPath> + use<'a> {
        let ids = [false, true].map(|is_dir| Id { device: self.device, inode, is_dir });
        ids.into_iter().filter_map(|id| index.inodes.get(&id)).flat_map(|inode| &inode.names)
    }

    /// Whether a scan may leave out the names without an event.
    pub fn is_exact(&self) -> bool {
        self.is_continuous && !self.has_mounts && self.events.coverage == Coverage::NamesAndRanges
    }

    /// The names to look at, each with whether all below it must be listed too.
    pub fn suspects(&self, index: &Index) -> BTreeMap<LayerPath, bool> {
        let inodes = self.written.keys().chain(self.unsettled.iter().map(|id| &id.inode));
        // A log leaves a file as it was until it is synced. Its events are kept meanwhile.
        let waits = |inode: u64| {
            let known = index.inodes.get(&Id { device: self.device, inode, is_dir: false });
            self.syncs.as_ref().is_some_and(|syncs| !syncs.has(inode))
                && known.is_some_and(|known| known.reading.entry.kind.content().is_some())
                && !self.written.get(&inode).is_some_and(Written::has_direct)
        };
        let inodes = inodes.filter(|inode| !waits(**inode));
        let modified = inodes.flat_map(|inode| self.paths(index, *inode)).map(|path| (path.clone(), false));
        modified.chain(self.names.iter().map(|path| (path.clone(), true))).collect()
    }

    /// Whether each change of an inode since its last reading has an event.
    pub fn covers(&self, id: Id) -> bool {
        self.is_continuous && id.device == self.device && !self.unsettled.contains(&id)
    }

    pub fn suspects_inode(&self, id: Id) -> bool {
        self.written.contains_key(&id.inode) || self.unsettled.contains(&id)
    }

    pub fn written(&self, id: Id) -> Option<&Written> {
        self.written.get(&id.inode)
    }

    /// Follows a scan in a freeze, which has read these files. The dirty pages of those read whole may have had no event that was kept.
    pub fn settle_frozen(&mut self, files: &HashMap<Id, Outcome>) {
        self.unsettled.extend(files.iter().filter(|(_, its)| its.is_whole).map(|(id, _)| *id));
        self.names.clear();
        self.is_continuous = true;
    }

    /// Follows a scan that wrote these files back and read them. It could not read the names in `retry`.
    pub fn settle(
        &mut self,
        index: &Index,
        began: Instant,
        quiet: Duration,
        files: &HashMap<Id, Outcome>,
        retry: HashSet<LayerPath>,
    ) {
        let (may_last, device) = (|direct: Instant| began.saturating_duration_since(direct) < quiet, self.device);
        // A file that was not read under any of its names is still to be read.
        let is_left = |id: &Id| {
            !files.contains_key(id) && index.inodes.get(id).is_some_and(|it| it.reading.entry.kind.content().is_some())
        };
        self.written.retain(|&inode, it| is_left(&Id { device, inode, is_dir: false }) || it.keep_direct(may_last));
        self.unsettled.retain(is_left);
        self.unsettled.extend(files.iter().filter(|(_, its)| its.is_busy && may_last(self.since)).map(|(id, _)| *id));
        (self.names, self.is_continuous) = (retry, true);
    }
}
