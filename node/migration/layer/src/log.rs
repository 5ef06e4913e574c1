//! Logs the synced changes of trees between two checkpoints, while their container runs.
//!
//! An entry takes the trees from one state to the next. Each state is one that a power cut could have left: it has every write that
//! was synced before the entry was asked for, and perhaps others.
//!
//! # Why a scan of a running container gives such a state
//!
//! A scan reads each page at some instant after it began. That is wrong only if a program syncs a write meanwhile, which the scan
//! misses, and relies on it in a later write, which the scan sees; or if a name changes, which may then be seen twice or never. So
//! scans are repeated until one has met neither. A tree without events is scanned until it is the same twice.
//!
//! | record of an entry | bytes, little-endian |
//! | --- | --- |
//! | all | the kind (u8), the [`TreeId`] (u32), the body's length (u32), the body |
//! | [`CHUNK`] | its hash, the hash of its basis or zeros, its length (u32), a bit for each page that differs from the basis (u64), those pages |
//! | [`CHANGE`] | a [`Change`], in bincode |

mod replay;

use std::collections::HashSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_protocol::Hash;
use parking_lot::{Mutex, RwLock};
pub use replay::{Logged, Replay};
use serde::{Deserialize, Serialize};

use crate::edit::Edit;
use crate::pages::PageSums;
use crate::path::LayerPath;
use crate::scan::{News, Scanner};
use crate::tree::{Entry, Tree, UNKNOWN};
use crate::{LayerError, track};

const CHUNK: u8 = 0;
const CHANGE: u8 = 1;

/// The scans after which the container is to be paused for one more.
const SCANS_MAX: u32 = 16;

/// For so long after a sync has begun a change of names counts as synced. SQLite commits by removing its journal, and syncs no
/// directory. A sync on a memory card may take seconds.
const NAMES_FOLLOW: Duration = Duration::from_secs(10);

/// The index of a tree's container in its checkpoint, and the tree's index in that container.
pub type TreeId = [u16; 2];

/// A change of one name.
#[derive(Serialize, Deserialize)]
enum Change {
    Gone(LayerPath),
    New(Entry),
    Edit(Edit),
}

/// The records of one tree that are not in an entry yet.
pub(crate) struct Records {
    id: TreeId,
    bytes: Vec<u8>,
    /// The chunks that this log has, and the checksums of their pages.
    logged: HashSet<Hash>,
    sums: PageSums,
    /// The same of the checkpoint's chunks.
    saved: Arc<RwLock<PageSums>>,
}

impl Records {
    /// Adds a chunk that lies where `old` did.
    pub fn add_chunk(&mut self, old: Option<Hash>, hash: Hash, bytes: &[u8]) {
        if old == Some(hash) || self.bytes.len() > godwit_pack::ENTRY_MAX || !self.logged.insert(hash) {
            return;
        }
        let sums = PageSums::of(bytes);
        let basis = old.and_then(|old| Some((old, self.sums.remove(&old).or_else(|| self.saved.read().get(&old))?)));
        let pages = PageSums::lacking(basis.as_ref().map(|(_, sums)| &**sums), &sums, bytes);
        let length = u32::try_from(bytes.len()).expect("a chunk is small").to_le_bytes();
        let head =
            [&hash.0[..], &basis.map_or(UNKNOWN, |(basis, _)| basis).0, &length, &pages.0.to_le_bytes()].concat();
        self.push(
            CHUNK,
            &Vec::from_iter([&head[..]].into_iter().chain(pages.of(bytes.len()).map(|page| &bytes[page]))),
        );
        self.sums.insert(hash, sums);
    }

    fn push(&mut self, kind: u8, parts: &[&[u8]]) {
        // A longer record makes its entry too large.
        let length = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).unwrap_or(u32::MAX);
        self.bytes.extend([&[kind][..], self.id.map(u16::to_le_bytes).as_flattened(), &length.to_le_bytes()].concat());
        parts.iter().for_each(|part| self.bytes.extend_from_slice(part));
    }
}

/// One tree of a [`WriteLog`]. [`TreeSaver::log`](crate::TreeSaver::log) makes it.
pub struct TreeLog {
    scanner: Scanner,
    records: Arc<Mutex<Records>>,
    /// The tree of the last entry, and that of the last scan.
    logged: Tree,
    scanned: Tree,
}

impl TreeLog {
    pub(crate) fn new(id: TreeId, scanner: &Scanner, tree: &Tree, saved: &Arc<RwLock<PageSums>>) -> Self {
        let (bytes, logged, sums) = Default::default();
        let records = Arc::new(Mutex::new(Records { id, bytes, logged, sums, saved: Arc::clone(saved) }));
        Self { scanner: scanner.fork(Arc::clone(&records)), records, logged: tree.clone(), scanned: tree.clone() }
    }

    /// The records that lead to the last scan's tree; none if that is the logged one.
    fn take(&mut self) -> Vec<u8> {
        let (differences, mut records) = (self.scanned.differences(&self.logged), self.records.lock());
        for (old, new) in &differences {
            let change = match (old, new) {
                (_, Some(new)) => old
                    .and_then(|old| Edit::between(old, new))
                    .map_or_else(|| Change::New(Entry::clone(new)), Change::Edit),
                (Some(old), None) => Change::Gone(old.path.clone()),
                (None, None) => continue,
            };
            let body = bincode::serde::encode_to_vec(change, bincode::config::standard());
            records.push(CHANGE, &[&body.expect("memory takes all that a change is made of")]);
        }
        let bytes = if differences.is_empty() { Vec::new() } else { mem::take(&mut records.bytes) };
        self.logged = self.scanned.clone();
        bytes
    }
}

/// The result of [`WriteLog::gather`].
#[derive(Debug, PartialEq, Eq)]
pub enum Gathered {
    /// The log has all synced writes.
    Nothing,
    /// It has them once this entry is appended.
    Entry(Vec<u8>),
    /// The container syncs or renames too often for a scan. The next call must be made while it is paused.
    Unsteady,
}

/// Makes the entries that follow one checkpoint. After an error it makes no more.
pub struct WriteLog {
    trees: Vec<TreeLog>,
    /// When a sync was last found, also before the checkpoint: that may lie between a sync and the removal that follows it.
    last_sync: Option<Instant>,
    /// Whether the scanned trees have a synced write that no entry has.
    is_due: bool,
}

impl WriteLog {
    /// For the trees of a checkpoint.
    #[must_use]
    pub fn new(trees: Vec<TreeLog>) -> Self {
        Self { last_sync: trees.iter().filter_map(|tree| tree.scanner.last_sync()).max(), trees, is_due: false }
    }

    /// Whether no direct write may be on its way to the disk. Such a write has a second event, or none.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.trees.iter().all(|tree| !tree.scanner.has_direct_writes())
    }

    /// Finds what was synced since the last entry. Blocks.
    ///
    /// `has_synced` is false if the container has begun no sync since before the checkpoint. Another program's `syncfs` then causes no
    /// entry, which would outdate the checkpoint's memory.
    ///
    /// # Errors
    /// If a tree cannot be read, or more has changed than an entry takes.
    pub fn gather(&mut self, is_paused: bool, has_synced: bool) -> Result<Gathered, LayerError> {
        let counts_names = self.last_sync.is_some_and(|at| at.elapsed() < NAMES_FOLLOW);
        let mut news = self.news();
        self.is_due |= counts_names && news.has_names;
        if !(self.is_due || news.is_blind || has_synced && news.may_have_sync) {
            return Ok(Gathered::Nothing);
        }
        for _ in 0..SCANS_MAX {
            let mut has_blind_change = false;
            for tree in &mut self.trees {
                let scan = tree.scanner.scan_for_log()?;
                let is_blind_change = scan.is_blind && scan.tree != tree.scanned;
                has_blind_change |= is_blind_change;
                if scan.has_sync || is_blind_change {
                    (self.is_due, self.last_sync) = (true, Some(Instant::now()));
                }
                tree.scanned = scan.tree;
            }
            if self.trees.iter().map(|tree| tree.records.lock().bytes.len()).sum::<usize>() > godwit_pack::ENTRY_MAX {
                return Err(LayerError::TooMuchSynced(godwit_pack::ENTRY_MAX));
            }
            if !self.is_due {
                return Ok(Gathered::Nothing);
            }
            news = self.news();
            if is_paused || !(has_blind_change || news.has_names || news.has_sync) {
                self.is_due = false;
                let entry = self.trees.iter_mut().map(TreeLog::take).collect::<Vec<_>>().concat();
                return Ok(if entry.is_empty() { Gathered::Nothing } else { Gathered::Entry(entry) });
            }
        }
        Ok(Gathered::Unsteady)
    }

    fn news(&mut self) -> News {
        track::publish();
        self.trees.iter_mut().map(|tree| tree.scanner.news()).fold(News::default(), News::or)
    }
}
