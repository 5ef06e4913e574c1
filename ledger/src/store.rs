//! Stores committed blocks, the resulting state, and an index of the records.
//!
//! A block and all data derived from it are one atomic, synced write. The whole state is written periodically
//! (`Pace`). Opening replays the blocks since then, and compares the result with that of the last commit.
//!
//! A store may begin above height 1: after adopting a snapshot ([`Disk::adopt`]), or after pruning ([`Disk::prune`]).
//! Proofs of validator changes are never pruned, because peers need them to verify snapshots.

mod archive;
mod error;
mod fetched;
mod memory;
mod prune;
mod schema;
mod snapshots;

pub use archive::Archive;
pub use error::{Damage, StoreError};
pub use memory::Memory;
pub use prune::MIN_RETAINED;
pub use prune::{FEWEST_RETAINED, Pruner};
pub use schema::NEWEST_SCHEMA;
pub use snapshots::OFFERED_EVERY;

mod tables;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_protocol::bounded::List;
use godwit_protocol::{Event, Hash, RecordId, encode};
use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType, LogLevel, Options,
    WriteBatch, WriteOptions,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::block::{Committed, Height};
use crate::genesis::{Genesis, VersionedGenesis};
use crate::light::bundle::Bundle;
use crate::light::validator_chain::{self, ValidatorChain};
use crate::replica::{Commit, LedgerMessage, MAX_BLOCKS};
use crate::rules;
use crate::state::State;
use tables::Tables;

/// Blocks between two snapshots of a small state, while it decides. While it catches up there are [`OFFERED_EVERY`].
pub const SNAPSHOT_EVERY: u64 = 64;

/// A large state is written once the blocks since the last time are half as large as it was: so writing it costs twice what
/// writing the blocks does, however large it is, and replaying them no more than what led to half of it.
const SNAPSHOT_SHARE: usize = 2;

/// The encoded blocks of one answer: leaves room for the message around them within the codec's limit.
const MAX_SERVED: usize = crate::block::MAX_BLOCK;

const BLOCKS: &str = "blocks";
const RECORDS: &str = "records";
const EVENTS: &str = "events";
const META: &str = "meta";
/// The blocks that changed the validators, as links of the lineage: few, and needed when the blocks are gone.
const LINKS: &str = "links";

/// Snapshots that are offered: by height what describes one, by height and place its chunks.
const SNAPSHOTS: &str = "snapshots";
/// Chunks of a snapshot that is being fetched, by place.
const FETCHED: &str = "fetched";

const COLUMNS: [&str; 7] = [BLOCKS, RECORDS, EVENTS, META, LINKS, SNAPSHOTS, FETCHED];

const MESH: &[u8] = b"mesh";
const TIP: &[u8] = b"tip";
const SNAPSHOT: &[u8] = b"snapshot";
const BASE: &[u8] = b"base";
const FETCHING: &[u8] = b"fetching";

/// The position of a record in the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The block's height.
    pub height: Height,
    /// Its place in the block.
    pub index: u32,
}

/// Storage for committed blocks and the state.
pub trait Store {
    /// The last committed block.
    fn height(&self) -> Height;

    /// The first block that is kept; the one after the last if none is.
    fn base(&self) -> Height {
        Height(1)
    }

    /// Makes a block the last one: atomic, and on disk when this returns.
    ///
    /// # Errors
    /// [`StoreError`]; the store is then as before.
    fn commit(&mut self, commit: &Commit) -> Result<(), StoreError>;

    /// A committed block.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    fn block(&self, height: Height) -> Result<Option<Committed>, StoreError>;

    /// Where a record was committed.
    ///
    /// # Errors
    /// [`StoreError`] if that cannot be read.
    fn locate(&self, record: &RecordId) -> Result<Option<Place>, StoreError>;

    /// The changes of the validators below a height.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    fn lineage(&self, below: Height) -> Result<ValidatorChain, StoreError>;

    /// What to answer to a site that asks for blocks: at least one if there is one, and no more than a message holds.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    fn serve(&self, from: Height, most: u16) -> Result<List<Committed, MAX_BLOCKS>, StoreError> {
        let (mut blocks, mut size, mut height) = (Vec::new(), 0, from.max(Height(1)));
        while blocks.len() < usize::from(most).min(MAX_BLOCKS) {
            let block = match self.block(height) {
                Ok(Some(block)) => block,
                Err(error) if blocks.is_empty() => return Err(error),
                // The blocks before an unreadable one are served.
                Ok(None) | Err(_) => break,
            };
            size += encode(&block).map_or(usize::MAX, |bytes| bytes.len());
            if size > MAX_SERVED && !blocks.is_empty() {
                break;
            }
            blocks.push(block);
            height = height.next();
        }
        Ok(List::first(blocks))
    }

    /// As [`Store::serve`], as a message; says so if the blocks are not kept.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    fn answer(&self, from: Height, most: u16) -> Result<LedgerMessage, StoreError> {
        let base = self.base();
        if from.max(Height(1)) < base {
            return Ok(LedgerMessage::Pruned { base });
        }
        self.serve(from, most).map(LedgerMessage::Blocks)
    }

    /// All blocks from a height on that are kept, for audits and logs.
    fn blocks(&self, from: Height) -> Blocks<'_, Self>
    where
        Self: Sized,
    {
        Blocks { store: self, next: from.max(self.base()) }
    }
}

/// Blocks of a store in order.
#[derive(Debug)]
pub struct Blocks<'a, S> {
    store: &'a S,
    next: Height,
}

impl<S: Store> Iterator for Blocks<'_, S> {
    type Item = Result<Committed, StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next > self.store.height() {
            return None;
        }
        let block = self.store.block(self.next).transpose();
        self.next = self.next.next();
        block
    }
}

/// What the last commit led to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Tip {
    height: Height,
    block: Hash,
    root: Hash,
}

/// When the whole state is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Pace {
    /// Bytes of the last snapshot.
    snapshot: usize,
    /// Bytes of the blocks since.
    since: usize,
}

impl Pace {
    /// Whether the state after a block of this height is written, although it is not offered.
    const fn is_due(self, height: Height, decides: bool) -> bool {
        decides && self.since.saturating_mul(SNAPSHOT_SHARE) >= self.snapshot && height.0.is_multiple_of(SNAPSHOT_EVERY)
    }
}

/// A store in RocksDB.
pub struct Disk {
    db: Arc<DB>,
    path: PathBuf,
    tip: Tip,
    base: Arc<prune::Base>,
    pace: Pace,
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("path", &self.path).field("height", &self.tip.height).finish_non_exhaustive()
    }
}

impl Disk {
    /// Opens the ledger in a directory, or founds it there, and gives the state after its last block.
    ///
    /// # Errors
    /// [`StoreError`] says what is wrong, and what to do.
    pub fn open(path: &Path, genesis: &VersionedGenesis) -> Result<(Self, State), StoreError> {
        let db = Arc::new(open(path)?);
        let founding = State::founded(genesis);
        let tip = tip_of(&founding);
        let mut store = Self { db, path: path.to_owned(), tip, base: prune::Base::first(), pace: Pace::default() };
        match store.tables().mesh(store.tables().schema()?)? {
            None => {
                store.found(&founding)?;
                return Ok((store, founding));
            }
            Some(found) if found != founding.mesh() => {
                return Err(StoreError::OtherMesh { path: path.to_owned(), want: founding.mesh(), found });
            }
            Some(_) => {}
        }
        let Some(tip) = store.read::<Tip>(META, TIP, "its last height")? else { return Ok((store, founding)) };
        store.tip = tip;
        store.base.set(store.read(META, BASE, "its first height")?.unwrap_or(Height(1)));
        let (state, pace) = store.restore(&genesis.body, founding)?;
        store.pace = pace;
        Ok((store, state))
    }

    /// What a block changed; nothing for a height that is not there, or that changed more than an entry holds.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    pub fn events(&self, height: Height) -> Result<Vec<Event>, StoreError> {
        self.tables().events(height)
    }

    /// The canonical bytes of committed blocks from a height on: at least one if there is one, `most` at most, and no more
    /// bytes than a message holds.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    pub fn raw(&self, from: Height, most: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        self.tables().page(from, most)
    }

    /// Committed records whose ids begin so, at most so many.
    ///
    /// # Errors
    /// [`StoreError`] if they cannot be read.
    pub fn find(&self, beginning: &str, most: usize) -> Result<Vec<RecordId>, StoreError> {
        self.tables().find(beginning, most)
    }

    /// The proof of a committed record; none if it is not committed.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    pub fn prove(&self, genesis: &Genesis, record: &RecordId) -> Result<Option<Bundle>, StoreError> {
        self.tables().prove(genesis, record)
    }

    /// A view for other threads, which sees each block once it is committed. The database stays open while it exists.
    #[must_use]
    pub fn archive(&self) -> Archive {
        Archive::sharing(Arc::clone(&self.db), self.path.clone())
    }

    fn found(&self, state: &State) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        self.tables().put_schema(&mut batch, state);
        self.write("found", batch)
    }

    /// The state after the last block: from the last snapshot and the blocks since.
    fn restore(&self, genesis: &Genesis, founding: State) -> Result<(State, Pace), StoreError> {
        let snapshot = self.db.get_cf(self.column(META), SNAPSHOT).map_err(|source| self.failed("read", source))?;
        let mut pace = Pace { snapshot: snapshot.as_ref().map_or(0, Vec::len), since: 0 };
        let mut state = match snapshot {
            Some(bytes) => State::decode(genesis, &bytes)
                .map_err(|bad| self.damaged("the snapshot of its state", Some(bad.into())))?,
            None => founding,
        };
        while state.height() < self.tip.height {
            let height = state.height().next();
            let what = || format!("block {height}");
            let committed = self.block(height)?.ok_or_else(|| self.damaged(&format!("{} is missing", what()), None))?;
            state =
                rules::replay(&state, &committed.block).map_err(|bad| self.damaged(&what(), Some(bad.into())))?.state;
            pace.since += canonical(&committed).len();
        }
        if tip_of(&state) == self.tip {
            Ok((state, pace))
        } else {
            Err(self.damaged("replaying its blocks does not give the recorded state", Some(Damage::OtherState)))
        }
    }

    fn tables(&self) -> Tables<'_> {
        Tables { db: &self.db, path: &self.path }
    }

    fn column(&self, name: &str) -> &ColumnFamily {
        self.tables().column(name)
    }

    fn read<T: Serialize + DeserializeOwned>(
        &self,
        column: &str,
        key: &[u8],
        what: &str,
    ) -> Result<Option<T>, StoreError> {
        self.tables().read(column, key, what)
    }

    fn write(&self, what: &'static str, batch: WriteBatch) -> Result<(), StoreError> {
        let mut synced = WriteOptions::default();
        synced.set_sync(true);
        self.db.write_opt(batch, &synced).map_err(|source| self.failed(what, source))
    }

    /// Atomic, but on disk only after a later [`Disk::write`] or [`Disk::sync`].
    fn write_lazily(&self, what: &'static str, batch: WriteBatch) -> Result<(), StoreError> {
        self.db.write(batch).map_err(|source| self.failed(what, source))
    }

    /// As [`Store::commit`], but on disk only after the next one, or [`Disk::sync`]. For blocks that others decided long
    /// ago: when they are lost, they are fetched again.
    ///
    /// # Errors
    /// [`StoreError`]; the store is then as before.
    pub fn follow(&mut self, commit: &Commit) -> Result<(), StoreError> {
        // Encoding a large state for every few blocks would take longer than all the rest.
        let (batch, pace) = self.batch(commit, false)?;
        self.write_lazily("commit a block to", batch)?;
        self.advance(&commit.state, pace);
        Ok(())
    }

    fn advance(&mut self, state: &State, pace: Pace) {
        (self.tip, self.pace) = (tip_of(state), pace);
    }

    /// Brings what was followed to disk.
    ///
    /// # Errors
    /// [`StoreError::Database`].
    pub fn sync(&self) -> Result<(), StoreError> {
        self.db.flush_wal(true).map_err(|source| self.failed("sync", source))
    }

    /// A block and all that follows from it, with the state when it is due, and what that makes of the pace.
    fn batch(&self, commit: &Commit, decides: bool) -> Result<(WriteBatch, Pace), StoreError> {
        let Commit { committed, state, events, records } = commit;
        let height = committed.block.header.height;
        if height != self.tip.height.next() {
            return Err(StoreError::Order { last: self.tip.height, got: height });
        }
        let mut batch = WriteBatch::default();
        let block = canonical(committed);
        let mut pace = Pace { since: self.pace.since.saturating_add(block.len()), ..self.pace };
        batch.put_cf(self.column(BLOCKS), height.0.to_be_bytes(), block);
        // They may be larger than their block: much bidding may end with it, and each award ranks all who bid.
        match encode(events) {
            Ok(events) => batch.put_cf(self.column(EVENTS), height.0.to_be_bytes(), events),
            Err(error) => tracing::warn!(%height, %error, "a block's events are too large to store"),
        }
        for (id, place) in placed(height, records) {
            batch.put_cf(self.column(RECORDS), id.0, canonical(&place));
        }
        if let Some(link) = validator_chain::link(committed, state.validators_hash()) {
            batch.put_cf(self.column(LINKS), height.0.to_be_bytes(), canonical(&link));
        }
        // Every offered snapshot is also one to open from: pruning counts on it.
        let is_offered = snapshots::is_offered(state);
        if is_offered || pace.is_due(height, decides) {
            let chunks = state.chunks();
            if is_offered {
                self.put_offered(&mut batch, committed, &chunks)?;
            }
            let snapshot = State::join_chunks(&chunks);
            pace = Pace { snapshot: snapshot.len(), since: 0 };
            batch.put_cf(self.column(META), SNAPSHOT, snapshot);
        }
        if state.rules() != committed.block.header.rules {
            self.tables().put_schema(&mut batch, state);
        }
        batch.put_cf(self.column(META), TIP, canonical(&tip_of(state)));
        Ok((batch, pace))
    }

    fn failed(&self, what: &'static str, source: rocksdb::Error) -> StoreError {
        self.tables().failed(what, source)
    }

    fn damaged(&self, what: &str, source: Option<Damage>) -> StoreError {
        self.tables().damaged(what, source)
    }
}

impl Store for Disk {
    fn height(&self) -> Height {
        self.tip.height
    }

    fn base(&self) -> Height {
        self.base.get()
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), StoreError> {
        let (batch, pace) = self.batch(commit, true)?;
        self.write("commit a block to", batch)?;
        self.advance(&commit.state, pace);
        Ok(())
    }

    fn block(&self, height: Height) -> Result<Option<Committed>, StoreError> {
        if height > self.tip.height {
            return Ok(None);
        }
        self.tables().block(height)
    }

    fn locate(&self, record: &RecordId) -> Result<Option<Place>, StoreError> {
        self.tables().locate(record)
    }

    fn lineage(&self, below: Height) -> Result<ValidatorChain, StoreError> {
        self.tables().lineage(below)
    }
}

fn tip_of(state: &State) -> Tip {
    Tip { height: state.height(), block: state.tip(), root: state.root() }
}

/// Where the records of a block lie.
fn placed(height: Height, records: &[RecordId]) -> impl Iterator<Item = (RecordId, Place)> + '_ {
    (0_u32..).zip(records).map(move |(index, id)| (*id, Place { height, index }))
}

fn canonical<T: Serialize>(value: &T) -> Vec<u8> {
    encode(value).expect("what is stored was decoded, or is small: it is within the codec's limit")
}

/// Sized for a site with little memory: what is written is read rarely.
fn open(path: &Path) -> Result<DB, StoreError> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&Cache::new_lru_cache(1 << 20));
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_write_buffer_size(2 << 20);
    options.set_arena_block_size(64 << 10);
    // A start replays the write-ahead log and the manifest, and reads no table that it does not need.
    options.set_max_total_wal_size(8 << 20);
    options.set_max_manifest_file_size(2 << 20);
    options.set_manifest_preallocation_size(64 << 10);
    options.set_skip_stats_update_on_db_open(true);
    options.set_max_file_opening_threads(1);
    // Small tables and levels bound the disk space that a compaction needs.
    options.set_target_file_size_base(4 << 20);
    options.set_max_bytes_for_level_base(8 << 20);
    // An idle store writes nothing to its `LOG`.
    options.set_log_level(LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    options.set_max_log_file_size(256 << 10);
    options.set_max_open_files(64);
    options.set_keep_log_file_num(2);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_block_based_table_factory(&blocks);
    // RocksDB opens a store only with all of its columns. Those of a later release must not hide its schema key.
    let mut names: BTreeSet<String> = DB::list_cf(&options, path).unwrap_or_default().into_iter().collect();
    names.remove(rocksdb::DEFAULT_COLUMN_FAMILY_NAME);
    names.extend(COLUMNS.map(String::from));
    let columns = names.into_iter().map(|name| ColumnFamilyDescriptor::new(name, options.clone()));
    DB::open_cf_descriptors(&options, path, columns).map_err(|source| {
        let path = path.to_owned();
        if ["While lock file", "lock hold by"].iter().any(|words| source.as_ref().contains(words)) {
            StoreError::Locked { path, source }
        } else {
            StoreError::Database { what: "open", path, source }
        }
    })
}

#[cfg(test)]
mod tests;
