//! The scans of a [log](crate::log): they read a known file again only once it was synced, and hand each new chunk on.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, mem};

use parking_lot::Mutex;
use rustix::fs::RawDir;

use super::{Moment, Scanner};
use crate::log::Records;
use crate::path::LayerPath;
use crate::track::{Touched, WHOLE_SYSTEM, Written};
use crate::tree::Tree;
use crate::{LayerError, files};

/// The syncs in a tree's file system since the last scan. A direct write counts as one when it begins and when it ends.
#[derive(Clone, Default)]
pub struct Syncs {
    /// Also those outside the tree.
    inodes: HashSet<u64>,
    /// By inode and cell, the direct writes whose end will have an event.
    under_way: HashMap<(u64, u64), Instant>,
}

impl Syncs {
    pub fn has(&self, inode: u64) -> bool {
        self.inodes.contains(&inode) || self.inodes.contains(&WHOLE_SYSTEM)
    }

    /// Notes the syncs of one period. Its writes are in `written` already.
    pub fn add(&mut self, touched: &Touched, device: u64, written: &mut HashMap<u64, Written>) {
        self.inodes.extend(touched.synced.keys().filter(|(its, _)| *its == device).map(|(_, inode)| *inode));
        self.inodes.extend(touched.inodes.iter().filter(|(_, its)| its.has_direct()).map(|(inode, _)| *inode));
        for &(inode, cell) in touched.landed.iter().filter(|place| self.under_way.contains_key(place)) {
            self.inodes.insert(inode);
            written.entry(inode).or_default().add_cell(cell, None);
        }
    }

    /// Has the ends of direct writes tell when to read them again, and not the time.
    pub fn await_ends(&mut self, written: &mut HashMap<u64, Written>, quiet: Duration) {
        self.under_way.retain(|_, began| began.elapsed() < quiet);
        for (inode, written) in written {
            self.under_way.extend(written.take_direct().map(|(cell, began)| ((*inode, cell), began)));
        }
    }
}

/// What has happened in a tree since its last scan.
#[derive(Clone, Copy, Default)]
pub struct News {
    pub has_names: bool,
    /// Whether one of its files was synced, or events were lost.
    pub has_sync: bool,
    /// The same, or only a scan can tell.
    pub may_have_sync: bool,
    /// Whether a change may have had no event.
    pub is_blind: bool,
}

impl News {
    pub const fn or(self, other: Self) -> Self {
        Self {
            has_names: self.has_names | other.has_names,
            has_sync: self.has_sync | other.has_sync,
            may_have_sync: self.may_have_sync | other.may_have_sync,
            is_blind: self.is_blind | other.is_blind,
        }
    }
}

/// The result of [`Scanner::scan_for_log`].
pub struct LogScan {
    pub tree: Tree,
    pub has_sync: bool,
    /// Whether a change may have been synced without an event.
    pub is_blind: bool,
}

impl Scanner {
    /// A scanner that goes on from the last scan of this one.
    pub(crate) fn fork(&self, records: Arc<Mutex<Records>>) -> Self {
        Self {
            root: Arc::clone(&self.root),
            shown: self.shown.clone(),
            index: self.index.clone(),
            checked: self.checked.clone(),
            tracking: self.tracking.as_ref().map(|tracking| tracking.fork(self.limits.quiet)),
            may_track: None,
            records: Some(records),
            ..*self
        }
    }

    /// Takes the events that were [published](crate::track::publish).
    pub(crate) fn news(&mut self) -> News {
        let Some(tracking) = &mut self.tracking else {
            return News { is_blind: true, ..News::default() };
        };
        tracking.take_published(&self.index, self.limits.quiet);
        let (has_names, has_syncs) =
            (tracking.has_names(), tracking.syncs.as_ref().is_some_and(|it| !it.inodes.is_empty()));
        let has_sync = !tracking.is_continuous() || self.has_sync();
        News { has_names, has_sync, may_have_sync: has_sync || has_names && has_syncs, is_blind: self.is_blind() }
    }

    /// Scans by the events of the last [`Self::news`].
    pub(crate) fn scan_for_log(&mut self) -> Result<LogScan, LayerError> {
        if files::stat_fd(&*self.root).map_or(true, |root| root.stx_nlink == 0) {
            return Err(LayerError::io("read", &self.shown)(io::ErrorKind::NotFound));
        }
        let (before, is_blind, had_sync) = (self.checked.clone(), self.is_blind(), self.has_sync());
        let tree = self.scan_taken(Moment::Running)?.tree;
        let has_sync = had_sync || self.has_sync();
        if let Some(syncs) = self.tracking.as_mut().and_then(|tracking| tracking.syncs.as_mut()) {
            syncs.inodes.clear();
        }
        let gone = tree.differences(&before).into_iter().filter_map(|(old, new)| old.filter(|_| new.is_none()));
        HashSet::<_>::from_iter(gone.map(|old| old.path.parent().bytes().to_vec()))
            .into_iter()
            .for_each(|directory| self.await_renames(directory));
        Ok(LogScan { tree, has_sync, is_blind })
    }

    /// When the last sync of one of its files was noticed.
    pub(crate) fn last_sync(&self) -> Option<Instant> {
        self.tracking.as_ref()?.last_sync
    }

    pub(crate) fn has_direct_writes(&self) -> bool {
        self.tracking.as_ref().is_some_and(|tracking| {
            tracking.has_direct() || tracking.syncs.as_ref().is_some_and(|syncs| !syncs.under_way.is_empty())
        })
    }

    fn is_blind(&self) -> bool {
        self.tracking
            .as_ref()
            .is_none_or(|it| it.syncs.is_none() || !it.is_continuous() || it.has_mounts || it.has_direct())
    }

    fn has_sync(&self) -> bool {
        let Some((tracking, syncs)) = self.tracking.as_ref().and_then(|it| Some((it, it.syncs.as_ref()?))) else {
            return false;
        };
        syncs.inodes.iter().any(|inode| *inode == WHOLE_SYSTEM || tracking.paths(&self.index, *inode).next().is_some())
    }

    /// Returns once the renames in a directory have their events. A rename shows first, and holds the lock that a listing needs until
    /// it has told of itself. The directory may be gone, and then its parent has lost a name too.
    fn await_renames(&self, directory: Vec<u8>) {
        let opened = LayerPath::try_from(directory).ok().and_then(|path| files::open_dir(&*self.root, &path).ok());
        if let Some(directory) = opened {
            let _ = RawDir::new(directory, &mut [mem::MaybeUninit::uninit(); 512]).next();
        }
    }
}
