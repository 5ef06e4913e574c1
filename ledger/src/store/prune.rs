//! Deletes old blocks, on sites that do not retain all of them, and gives their space back to the disk.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use godwit_protocol::MeshId;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::properties::TOTAL_SST_FILES_SIZE;
use rocksdb::{DB, WriteBatch};

use super::tables::Tables;
use super::{Archive, BASE, BLOCKS, COLUMNS, Disk, EVENTS, META, RECORDS, StoreError, TIP, Tip, canonical};
use crate::block::Height;
use crate::record::record_id;

/// The fewest blocks that [`Disk::prune`] keeps. Whoever lags by less than a snapshot is worth ([`SNAPSHOT_GAP`]) finds them, and so
/// does whoever fetches the older of two offered snapshots.
///
/// [`SNAPSHOT_GAP`]: crate::sync::SNAPSHOT_GAP
pub const MIN_RETAINED: u64 = 4096;

/// The fewest blocks that a [`Pruner`] keeps, so that a peer which lags by a moment needs no snapshot.
pub const FEWEST_RETAINED: u64 = 64;

/// Blocks deleted in one write, so that a commit is never held up for long.
const STEP: u64 = 16;

/// The first block that a store keeps. The store and its pruners share it.
#[derive(Debug)]
pub(super) struct Base {
    height: AtomicU64,
    /// Held from reading the height until its successor is written.
    turn: Mutex<()>,
}

impl Base {
    pub fn first() -> Arc<Self> {
        Arc::new(Self { height: AtomicU64::new(1), turn: Mutex::new(()) })
    }

    pub fn get(&self) -> Height {
        Height(self.height.load(Ordering::Acquire))
    }

    pub fn set(&self, base: Height) {
        self.height.store(base.0, Ordering::Release);
    }

    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Deletes a store's oldest blocks from another thread. Once the store is closed it does nothing.
pub struct Pruner {
    db: Weak<DB>,
    path: PathBuf,
    mesh: MeshId,
    base: Arc<Base>,
}

impl Disk {
    /// Deletes some of the blocks below the newest `retained`, what they changed, and where their records lie. What shows
    /// the changes of the validators stays.
    ///
    /// # Errors
    /// [`StoreError`]; nothing is deleted then.
    pub fn prune(&mut self, mesh: MeshId, retained: u64) -> Result<(), StoreError> {
        let first = self.tip.height.0.saturating_sub(retained.max(MIN_RETAINED)).saturating_add(1);
        self.pruner(mesh).delete_below(Height(first.min(self.base.get().0.saturating_add(STEP))))
    }

    /// The handle by which another thread deletes old blocks.
    #[must_use]
    pub fn pruner(&self, mesh: MeshId) -> Pruner {
        Pruner { db: Arc::downgrade(&self.db), path: self.path.clone(), mesh, base: Arc::clone(&self.base) }
    }
}

#[allow(clippy::missing_errors_doc)] // Each fails as the database does.
impl Pruner {
    /// The first block that is kept.
    #[must_use]
    pub fn base(&self) -> Height {
        self.base.get()
    }

    /// A reader of the store, while that is open.
    #[must_use]
    pub fn reader(&self) -> Option<Archive> {
        Some(Archive::sharing(self.db.upgrade()?, self.path.clone()))
    }

    fn with<T: Default>(&self, work: impl FnOnce(Tables<'_>) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let Some(db) = self.db.upgrade() else { return Ok(T::default()) };
        work(Tables { db: &db, path: &self.path })
    }

    /// The last block.
    pub fn tip(&self) -> Result<Height, StoreError> {
        let tip = self.with(|tables| tables.read::<Tip>(META, TIP, "its last height"))?;
        Ok(tip.map_or(Height(0), |tip| tip.height))
    }

    /// The first block that must stay. Opening replays the blocks after the newest offered snapshot, and so does a site that fetches it.
    pub fn first_needed(&self) -> Result<Height, StoreError> {
        let offered = self.with(|tables| tables.newest_offered())?;
        Ok(offered.min(Height(self.tip()?.0.saturating_sub(FEWEST_RETAINED))).next())
    }

    /// Deletes the blocks below a height that are not needed, what they changed, and where their records lie.
    pub fn delete_below(&self, height: Height) -> Result<(), StoreError> {
        let end = height.min(self.first_needed()?);
        while self.with(|tables| self.delete_step(tables, end))? {}
        Ok(())
    }

    /// Returns whether there was a block to delete.
    fn delete_step(&self, tables: Tables<'_>, end: Height) -> Result<bool, StoreError> {
        let _turn = self.base.lock();
        let base = self.base.get().0;
        let until = end.0.min(base.saturating_add(STEP));
        if until <= base {
            return Ok(false);
        }
        let mut batch = WriteBatch::default();
        for height in base..until {
            // A block that cannot be read goes too. Only its entries in the index stay.
            let block = tables.block(Height(height)).ok().flatten();
            let records = block.iter().flat_map(|committed| committed.block.records.iter());
            for id in records.filter_map(|record| record_id(&self.mesh, record).ok()) {
                batch.delete_cf(tables.column(RECORDS), id.0);
            }
            batch.delete_cf(tables.column(BLOCKS), height.to_be_bytes());
            batch.delete_cf(tables.column(EVENTS), height.to_be_bytes());
        }
        batch.put_cf(tables.column(META), BASE, canonical(&Height(until)));
        tables.db.write(batch).map_err(|source| tables.failed("prune", source))?;
        self.base.set(Height(until));
        Ok(true)
    }

    /// Writes all buffers into tables, which lets RocksDB delete its write-ahead log.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.with(|tables| {
            let flushed = COLUMNS.into_iter().try_for_each(|name| tables.db.flush_cf(tables.column(name)));
            flushed.map_err(|source| tables.failed("flush", source))
        })
    }

    /// Gives the space of the deleted blocks back. The index of records is rewritten as a whole, so only if it fits into `room` bytes.
    pub fn compact(&self, room: u64) -> Result<(), StoreError> {
        self.flush()?;
        self.with(|tables| {
            for name in [BLOCKS, EVENTS] {
                tables.db.compact_range_cf(tables.column(name), None::<&[u8]>, Some(self.base().0.to_be_bytes()));
            }
            let index = tables.db.property_int_value_cf(tables.column(RECORDS), TOTAL_SST_FILES_SIZE);
            if index.ok().flatten().is_some_and(|bytes| bytes < room) {
                tables.db.compact_range_cf(tables.column(RECORDS), None::<&[u8]>, None::<&[u8]>);
            }
            Ok(())
        })
    }

    /// Makes a copy of the store in a new directory of the same file system. The two share their tables by hard links.
    pub fn copy_to(&self, directory: &Path) -> Result<(), StoreError> {
        self.with(|tables| {
            let copied = Checkpoint::new(tables.db).and_then(|copy| copy.create_checkpoint(directory));
            copied.map_err(|source| tables.failed("copy", source))
        })
    }
}
