//! Read-only access to a store, for audits, proofs and the API.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_os::file::Watermark;
use godwit_protocol::{Event, RecordId};
use rocksdb::{DB, DBRecoveryMode, ErrorKind, Options};

use super::tables::Tables;
use super::{BASE, COLUMNS, META, Place, StoreError, TIP, Tip};
use crate::block::{Committed, Height};
use crate::genesis::Genesis;
use crate::light::bundle::Bundle;

/// A read-only view of a ledger on disk, which may be a copy or belong to a running site.
pub struct Archive {
    db: Arc<DB>,
    path: PathBuf,
}

impl Archive {
    /// Opens the ledger in a directory as it is now; nothing in it is believed.
    ///
    /// # Errors
    /// [`StoreError::Database`] if there is none, or none that can be read; [`StoreError::Incomplete`] if it has lost its last blocks.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        // A running site raises the watermark after its write, so it is read first.
        let synced = Height(Watermark::read(path));
        // By default RocksDB takes a damaged record for the end of its log, and drops all later ones.
        let (archive, is_log_whole) = match Self::open_with(path, DBRecoveryMode::TolerateCorruptedTailRecords) {
            Err(StoreError::Database { source, .. }) if source.kind() == ErrorKind::Corruption => {
                (Self::open_with(path, DBRecoveryMode::PointInTime)?, false)
            }
            opened => (opened?, true),
        };
        let tip = archive.tables().read::<Tip>(META, TIP, "its last height")?.map_or(Height(0), |tip| tip.height);
        let why = if tip < synced {
            format!("it ends at block {tip}, and has had block {synced}")
        } else if !is_log_whole {
            format!("its log is damaged after block {tip}")
        } else if tip >= archive.base()? && archive.raw(tip).next().is_none() {
            format!("its last block, {tip}, is missing")
        } else {
            return Ok(archive);
        };
        Err(StoreError::Incomplete { path: path.to_owned(), why })
    }

    fn open_with(path: &Path, recovery: DBRecoveryMode) -> Result<Self, StoreError> {
        let mut options = Options::default();
        options.set_wal_recovery_mode(recovery);
        let db = DB::open_cf_for_read_only(&options, path, COLUMNS, false);
        let db = db.map_err(|source| StoreError::Database { what: "open", path: path.to_owned(), source })?;
        let archive = Self::sharing(Arc::new(db), path.to_owned());
        archive.tables().schema()?;
        Ok(archive)
    }

    /// The bytes of its blocks in the order of their heights from one on, as far as there are any.
    pub fn raw(&self, from: Height) -> impl Iterator<Item = Result<Vec<u8>, StoreError>> {
        self.tables().raw(from)
    }

    pub(super) const fn sharing(db: Arc<DB>, path: PathBuf) -> Self {
        Self { db, path }
    }

    /// As [`Disk::raw`](super::Disk::raw).
    ///
    /// # Errors
    /// [`StoreError`] if the blocks cannot be read.
    pub fn page(&self, from: Height, most: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        self.tables().page(from, most)
    }

    /// A block, if it is kept.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    pub fn block(&self, height: Height) -> Result<Option<Committed>, StoreError> {
        self.tables().block(height)
    }

    /// As [`Disk::events`](super::Disk::events).
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    pub fn events(&self, height: Height) -> Result<Vec<Event>, StoreError> {
        self.tables().events(height)
    }

    /// The position of a record, if its block is kept.
    ///
    /// # Errors
    /// [`StoreError`] if the index cannot be read.
    pub fn locate(&self, record: &RecordId) -> Result<Option<Place>, StoreError> {
        self.tables().locate(record)
    }

    /// Records whose ids begin so, at most so many.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    pub fn find(&self, beginning: &str, most: usize) -> Result<Vec<RecordId>, StoreError> {
        self.tables().find(beginning, most)
    }

    /// What it holds as the proof of a record; none if it does not hold the record.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    pub fn prove(&self, genesis: &Genesis, record: &RecordId) -> Result<Option<Bundle>, StoreError> {
        self.tables().prove(genesis, record)
    }

    /// The first block that this copy keeps: 1 unless older ones were pruned, or it began with a state that was fetched.
    ///
    /// # Errors
    /// [`StoreError`] if that cannot be read.
    pub fn base(&self) -> Result<Height, StoreError> {
        Ok(self.tables().read(META, BASE, "its first height")?.unwrap_or(Height(1)))
    }

    fn tables(&self) -> Tables<'_> {
        Tables { db: &self.db, path: &self.path }
    }
}
