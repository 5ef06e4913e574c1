//! Tables of JSON values in a RocksDB store of their own, so that a rebuild of the ledger keeps the users.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use godwit_os::file::Watermark;
use rocksdb::{DB, Direction, ErrorKind, IteratorMode, LogLevel, Options, WriteBatch, WriteOptions};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{ApiProblem, Kind};

/// The layout of the tables. A later release that changes it raises the number.
const SCHEMA: u32 = 1;

/// The tables are small, and an idle site's memory counts.
const WRITE_BUFFER_BYTES: usize = 512 << 10;

/// A value of one table.
pub trait Row: Serialize + DeserializeOwned {
    /// The prefix of its keys.
    const TABLE: &'static str;
}

#[derive(Serialize, Deserialize)]
struct Schema(u32);

impl Row for Schema {
    const TABLE: &'static str = "schema";
}

/// A key without its prefix, and its JSON.
type EncodedRow = (String, Box<[u8]>);

/// The database, and the sequence number of its last synced write.
pub struct Store(DB, Watermark);

/// The reason why a store does not open.
pub enum Unopened {
    Damaged(String),
    Failed(ApiProblem),
}

impl From<rocksdb::Error> for Unopened {
    fn from(error: rocksdb::Error) -> Self {
        // RocksDB reports a missing manifest as an error of the system.
        let lacks_manifest = ["No such file", "MANIFEST-"].iter().all(|words| error.as_ref().contains(words));
        if error.kind() == ErrorKind::Corruption || lacks_manifest {
            Self::Damaged(error.into_string())
        } else {
            Self::Failed(failed(error))
        }
    }
}

/// Writes that take effect together.
#[derive(Default)]
pub struct Batch(WriteBatch);

fn full<T: Row>(key: &str) -> String {
    format!("{}/{key}", T::TABLE)
}

fn failed(error: impl std::fmt::Display) -> ApiProblem {
    ApiProblem::new(Kind::Failed, format!("the user store: {error}")).remedy("check the disk of the data directory")
}

impl Batch {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn put<T: Row>(mut self, key: &str, row: &T) -> Self {
        // Rows always serialize.
        self.0.put(full::<T>(key), serde_json::to_vec(row).unwrap_or_default());
        self
    }

    pub fn delete<T: Row>(mut self, key: &str) -> Self {
        self.0.delete(full::<T>(key));
        self
    }
}

impl Store {
    /// Opens the database, and checks that it is whole. One that has lost its last writes would bring back revoked credentials.
    pub fn verified(directory: &Path) -> Result<Self, Unopened> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(|error| Unopened::Failed(failed(error)))?;
        let mut options = Options::default();
        options.create_if_missing(true);
        options.set_write_buffer_size(WRITE_BUFFER_BYTES);
        options.set_max_file_opening_threads(1);
        options.set_log_level(LogLevel::Warn);
        options.set_max_log_file_size(256 << 10);
        options.set_keep_log_file_num(2);
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        let (db, synced) = (DB::open(&options, directory)?, Watermark::open(directory));
        if db.latest_sequence_number() < synced.get() {
            return Err(Unopened::Damaged("it has lost changes that were on disk".to_owned()));
        }
        // Reading a row verifies its checksum.
        db.iterator(IteratorMode::Start).try_for_each(|row| row.map(drop))?;
        Ok(Self(db, synced))
    }

    pub fn open(directory: &Path) -> Result<Self, ApiProblem> {
        let store = Self::verified(directory).map_err(|unopened| match unopened {
            Unopened::Damaged(why) => failed(why),
            Unopened::Failed(problem) => problem,
        })?;
        match store.get("")? {
            Some(Schema(SCHEMA)) => {}
            Some(Schema(newer)) => {
                let error =
                    format!("the user store has schema {newer}, and this release knows {SCHEMA}: upgrade godwit");
                return Err(ApiProblem::new(Kind::Failed, error));
            }
            None => store.write(Batch::default().put("", &Schema(SCHEMA)))?,
        }
        Ok(store)
    }

    pub fn get<T: Row>(&self, key: &str) -> Result<Option<T>, ApiProblem> {
        let bytes = self.0.get_pinned(full::<T>(key)).map_err(failed)?;
        bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(failed)).transpose()
    }

    /// A whole table, sorted by key.
    pub fn all<T: Row>(&self) -> Result<Vec<(String, T)>, ApiProblem> {
        self.scan("", Direction::Forward).collect()
    }

    /// The rows from a key on, or back from it.
    pub fn scan<T: Row>(&self, from: &str, way: Direction) -> impl Iterator<Item = Result<(String, T), ApiProblem>> {
        self.encoded::<T>(from, way)
            .map(|row| row.and_then(|(key, value)| Ok((key, serde_json::from_slice(&value).map_err(failed)?))))
    }

    /// The keys of a table whose rows are numbered. It decodes no row.
    pub fn numbers<T: Row>(&self) -> Result<BTreeSet<u64>, ApiProblem> {
        self.encoded::<T>("", Direction::Forward).map(|row| row?.0.parse().map_err(failed)).collect()
    }

    fn encoded<T: Row>(&self, from: &str, way: Direction) -> impl Iterator<Item = Result<EncodedRow, ApiProblem>> {
        let prefix = full::<T>("");
        self.0.iterator(IteratorMode::From(full::<T>(from).as_bytes(), way)).map_while(move |entry| match entry {
            Ok((key, value)) => {
                let key = String::from_utf8_lossy(key.strip_prefix(prefix.as_bytes())?).into_owned();
                Some(Ok((key, value)))
            }
            Err(error) => Some(Err(failed(error))),
        })
    }

    /// Adds the removal of all rows that match.
    pub fn deleting<T: Row>(&self, batch: Batch, matches: impl Fn(&str, &T) -> bool) -> Result<Batch, ApiProblem> {
        let rows = self.all::<T>()?;
        Ok(rows.iter().filter(|(key, row)| matches(key, row)).fold(batch, |batch, (key, _)| batch.delete::<T>(key)))
    }

    pub fn write(&self, batch: Batch) -> Result<(), ApiProblem> {
        let mut options = WriteOptions::default();
        options.set_sync(true);
        let reached = self.0.latest_sequence_number() + u64::from(!batch.is_empty());
        self.0.write_opt(batch.0, &options).map(|()| self.1.raise(reached)).map_err(failed)
    }

    /// Makes all earlier writes survive a power cut.
    pub fn sync(&self) -> Result<(), ApiProblem> {
        self.0.flush_wal(true).map_err(failed)
    }

    /// Survives the end of the process, but not a power cut.
    pub fn write_unsynced(&self, batch: Batch) -> Result<(), ApiProblem> {
        self.0.write(batch.0).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_of_a_later_release_asks_for_an_upgrade() {
        let directory = tempfile::tempdir().unwrap();
        Store::open(directory.path()).unwrap().write(Batch::default().put("", &Schema(SCHEMA + 1))).unwrap();
        assert!(Store::open(directory.path()).err().unwrap().error.ends_with("upgrade godwit"));
    }
}
