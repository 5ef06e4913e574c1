//! What a scanner knows of its directory: each name's inode, each inode's state, and the tree that follows from both.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::ops::Bound;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use rustix::fs::{FileType, Statx};
use rustix::io::Errno;

use super::layout::Layout;
use crate::files::{is, open_regular_if};
use crate::path::LayerPath;
use crate::tree::{Attributes, Entry, Kind, Tree};

/// An inode. A number that is reused during a scan never makes a directory a link to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Id {
    pub device: u64,
    pub inode: u64,
    pub is_dir: bool,
}

impl Id {
    pub fn of(meta: &Statx) -> Self {
        let device = u64::from(meta.stx_dev_major) << 32 | u64::from(meta.stx_dev_minor);
        Self { device, inode: meta.stx_ino, is_dir: is(meta, FileType::Directory) }
    }

    /// Opens this file by a name, unless that stands for another by now.
    pub fn open(self, root: &OwnedFd, path: &LayerPath) -> Result<File, Errno> {
        open_regular_if(root, path, |meta| Self::of(meta) == self)
    }
}

/// The metadata that shows a file to be unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    pub mode: u16,
    pub size: u64,
    pub mtime: (i64, u32),
    pub ctime: (i64, u32),
}

impl Fingerprint {
    pub fn of(meta: &Statx) -> Self {
        let time = |time: &rustix::fs::StatxTimestamp| (time.tv_sec, time.tv_nsec);
        Self { mode: meta.stx_mode, size: meta.stx_size, mtime: time(&meta.stx_mtime), ctime: time(&meta.stx_ctime) }
    }
}

/// An inode as it was read.
#[derive(Clone)]
pub struct Reading {
    pub fingerprint: Fingerprint,
    /// Whether an equal fingerprint shows later that it is unchanged.
    pub counts: bool,
    /// With any of its names.
    pub entry: Arc<Entry>,
    /// Of a large file whose changes are tracked.
    pub layout: Option<Layout>,
}

#[derive(Clone)]
pub struct Inode {
    /// In order. The tree has the first as the inode itself, and the others as links.
    pub names: Vec<LayerPath>,
    pub reading: Reading,
}

/// A name that a round has found.
pub struct Found {
    pub path: LayerPath,
    pub id: Id,
    pub size: u64,
    pub what: What,
}

pub enum What {
    /// The index has this name with this inode, which is unchanged.
    Same,
    /// An unchanged inode under a new name.
    Known,
    /// No file, and looked at.
    Described(Box<Reading>),
    /// A file to be read.
    Unread,
    /// All whiteouts of an overlay may be one inode, which is not recorded.
    Whiteout,
}

#[derive(Clone, Default)]
pub struct Index {
    pub names: BTreeMap<LayerPath, Id>,
    pub inodes: HashMap<Id, Inode>,
    pub tree: Tree,
}

impl Index {
    /// Takes a round's results. `found` is in order, and has all that exists of `scopes` and below them.
    pub fn update(&mut self, scopes: &[LayerPath], found: Vec<Found>, read: Vec<(Id, Reading)>) {
        let mut affected = HashSet::new();
        for path in scopes.iter().flat_map(|scope| self.missing(scope, &found)).collect::<Vec<_>>() {
            self.tree.remove(&path);
            self.unlink(&path, &mut affected);
        }
        read.into_iter().for_each(|(id, reading)| self.record(id, reading, &mut affected));
        for Found { path, id, what, .. } in found {
            match what {
                What::Same => continue,
                What::Described(reading) => self.record(id, *reading, &mut affected),
                What::Whiteout => {
                    self.unlink(&path, &mut affected);
                    self.tree.insert(bare(&path, Kind::Whiteout));
                    self.names.insert(path, id);
                    continue;
                }
                What::Known | What::Unread => {}
            }
            self.unlink(&path, &mut affected);
            if let Some(Inode { names, .. }) = self.inodes.get_mut(&id) {
                names.insert(names.partition_point(|name| *name < path), path.clone());
                self.names.insert(path, id);
                affected.insert(id);
            }
        }
        let mut entries: Vec<_> = affected.into_iter().flat_map(|id| self.entries_of(id)).collect();
        entries.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        entries.into_iter().for_each(|entry| self.tree.insert(entry));
    }

    /// The names of a scope and below it that were not found.
    fn missing(&self, scope: &LayerPath, found: &[Found]) -> Vec<LayerPath> {
        let (prefix, after) =
            (scope.prefix(), |from: &[u8]| &found[found.partition_point(|it| it.path.bytes() < from)..]);
        let below = self.names.range::<[u8], _>((Bound::Included(&prefix[..]), Bound::Unbounded)).map(|(path, _)| path);
        let mut rest = after(&prefix).iter().peekable();
        let below = below.take_while(|path| path.bytes().starts_with(&prefix)).filter(|path| {
            while rest.next_if(|it| it.path < **path).is_some() {}
            rest.next_if(|it| it.path == **path).is_none()
        });
        let itself = after(scope.bytes()).first().is_none_or(|it| it.path != *scope).then_some(scope);
        itself.into_iter().chain(below).cloned().collect()
    }

    fn unlink(&mut self, path: &LayerPath, affected: &mut HashSet<Id>) {
        let Some(id) = self.names.remove(path) else { return };
        if let Some(Inode { names, .. }) = self.inodes.get_mut(&id)
            && let Ok(at) = names.binary_search(path)
        {
            names.remove(at);
            affected.insert(id);
        }
    }

    fn record(&mut self, id: Id, reading: Reading, affected: &mut HashSet<Id>) {
        let names = self.inodes.remove(&id).map(|inode| inode.names).unwrap_or_default();
        self.inodes.insert(id, Inode { names, reading });
        affected.insert(id);
    }

    /// The tree's entries for an inode. One without a name is forgotten.
    fn entries_of(&mut self, id: Id) -> Vec<Arc<Entry>> {
        let Some(Inode { names, reading }) = self.inodes.get_mut(&id).filter(|inode| !inode.names.is_empty()) else {
            self.inodes.remove(&id);
            return Vec::new();
        };
        let named = |entry: &Entry, path: &LayerPath| Arc::new(Entry { path: path.clone(), ..entry.clone() });
        if reading.entry.path != names[0] {
            reading.entry = named(&reading.entry, &names[0]);
        }
        let others = names[1..].iter().map(|path| match id.is_dir {
            true => named(&reading.entry, path),
            false => bare(path, Kind::Link(names[0].clone())),
        });
        [Arc::clone(&reading.entry)].into_iter().chain(others).collect()
    }
}

fn bare(path: &LayerPath, kind: Kind) -> Arc<Entry> {
    Arc::new(Entry { path: path.clone(), kind, attributes: Attributes::default() })
}
