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
use std::time::{Duration, Instant};

use super::index::{Id, Index};
use super::scrub::Scrub;
use crate::path::LayerPath;
use crate::track::{Coverage, Subscription, Written};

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
    /// Whether each scan must look at all names even so.
    pub must_walk: bool,
    /// Names that came or went.
    names: HashSet<LayerPath>,
    /// By the inode's number.
    written: HashMap<u64, Written>,
    /// Files that may change without an event.
    unsettled: HashSet<Id>,
    pub scrub: Scrub,
}

impl Tracking {
    pub fn new(events: Subscription, device: u64) -> Self {
        let (must_walk, (names, written, unsettled)) = (events.coverage < Coverage::NamesAndRanges, Default::default());
        let (since, scrub) = (Instant::now(), Scrub::new());
        Self { events, device, since, is_continuous: false, must_walk, names, written, unsettled, scrub }
    }

    /// Takes the events up to now that concern the index.
    pub fn take(&mut self, index: &Index) {
        let Some(taken) = self.events.take() else {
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
        }
    }

    fn paths<'a>(&self, index: &'a Index, inode: u64) -> impl Iterator<Item = &'a LayerPath> + use<'a> {
        let ids = [false, true].map(|is_dir| Id { device: self.device, inode, is_dir });
        ids.into_iter().filter_map(|id| index.inodes.get(&id)).flat_map(|inode| &inode.names)
    }

    /// Whether a scan may leave out the names without an event.
    pub const fn is_exact(&self) -> bool {
        self.is_continuous && !self.must_walk
    }

    /// The names to look at, each with whether all below it must be listed too.
    pub fn suspects(&self, index: &Index) -> BTreeMap<LayerPath, bool> {
        let inodes = self.written.keys().chain(self.unsettled.iter().map(|id| &id.inode));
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
