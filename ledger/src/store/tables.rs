//! Read access to the database's column families, shared by [`Disk`](super::Disk) and [`Archive`](super::Archive).

use std::path::Path;

use godwit_protocol::bounded::List;
use godwit_protocol::{Event, RecordId, decode};
use rocksdb::{ColumnFamily, DB, Direction, IteratorMode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BLOCKS, Damage, EVENTS, LINKS, MAX_SERVED, Place, RECORDS, SNAPSHOTS, StoreError};
use crate::block::{Committed, Height};
use crate::genesis::Genesis;
use crate::light::bundle::Bundle;
use crate::light::certified_record::CertifiedRecord;
use crate::light::validator_chain::{ValidatorChain, leads_to};

/// An open database and its directory.
#[derive(Clone, Copy)]
pub(super) struct Tables<'a> {
    pub db: &'a DB,
    pub path: &'a Path,
}

impl<'a> Tables<'a> {
    pub fn column(self, name: &str) -> &'a ColumnFamily {
        self.db.cf_handle(name).expect("all columns are opened with the database")
    }

    pub fn failed(self, what: &'static str, source: rocksdb::Error) -> StoreError {
        StoreError::Database { what, path: self.path.to_owned(), source }
    }

    pub fn damaged(self, what: &str, source: Option<Damage>) -> StoreError {
        let path = self.path.to_owned();
        match source.map(Box::new) {
            Some(source) if source.is_another_version() => StoreError::OtherVersion { path, source },
            source => StoreError::Damaged { path, what: what.to_owned(), source },
        }
    }

    pub fn read<T: Serialize + DeserializeOwned>(
        self,
        column: &str,
        key: &[u8],
        what: &str,
    ) -> Result<Option<T>, StoreError> {
        let bytes = self.db.get_pinned_cf(self.column(column), key).map_err(|source| self.failed("read", source))?;
        let decoded = bytes.map(|bytes| decode(&bytes)).transpose();
        decoded.map_err(|bad| self.damaged(what, Some(bad.into())))
    }

    pub fn locate(self, record: &RecordId) -> Result<Option<Place>, StoreError> {
        self.read(RECORDS, &record.0, &format!("the index entry of record {record}"))
    }

    pub fn block(self, height: Height) -> Result<Option<Committed>, StoreError> {
        self.read(BLOCKS, &height.0.to_be_bytes(), &format!("block {height}"))
    }

    pub fn events(self, height: Height) -> Result<Vec<Event>, StoreError> {
        let events = self.read(EVENTS, &height.0.to_be_bytes(), &format!("the events of block {height}"))?;
        Ok(events.unwrap_or_default())
    }

    /// The height of the newest offered snapshot; 0 without one.
    pub fn newest_offered(self) -> Result<Height, StoreError> {
        let newest = self.db.iterator_cf(self.column(SNAPSHOTS), IteratorMode::End).next();
        let newest = newest.transpose().map_err(|source| self.failed("read", source))?;
        Ok(Height(newest.and_then(|(key, _)| key.first_chunk().copied()).map_or(0, u64::from_be_bytes)))
    }

    /// The bytes of at most `most` blocks: at least one if there is one, and no more than a message holds.
    pub fn page(self, from: Height, most: usize) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut size = 0;
        let blocks = self.raw(from).take(most).take_while(|block| {
            let first = size == 0;
            size += block.as_ref().map_or(0, Vec::len);
            first || size <= MAX_SERVED
        });
        blocks.collect()
    }

    /// The bytes of the blocks from a height on, in order.
    pub fn raw(self, from: Height) -> impl Iterator<Item = Result<Vec<u8>, StoreError>> + 'a {
        let begin = from.0.to_be_bytes();
        let entries = self.db.iterator_cf(self.column(BLOCKS), IteratorMode::From(&begin, Direction::Forward));
        entries.map(move |entry| match entry {
            Ok((_, block)) => Ok(block.into_vec()),
            Err(source) => Err(self.failed("read", source)),
        })
    }

    /// Records whose ids begin with these hexadecimal digits.
    pub fn find(self, beginning: &str, most: usize) -> Result<Vec<RecordId>, StoreError> {
        let Ok(first) = format!("{beginning:0<64}").parse::<RecordId>() else { return Ok(Vec::new()) };
        let entries = self.db.iterator_cf(self.column(RECORDS), IteratorMode::From(&first.0, Direction::Forward));
        let mut found = Vec::new();
        for entry in entries.take(most) {
            let (key, _) = entry.map_err(|source| self.failed("read", source))?;
            let id = <[u8; 32]>::try_from(&key[..]).map(RecordId);
            let id = id.map_err(|_| self.damaged("an index of its records", None))?;
            if !id.to_string().starts_with(beginning) {
                break;
            }
            found.push(id);
        }
        Ok(found)
    }

    /// The first `most` changes of the validators after one height and below another, in order.
    pub fn links(self, after: Height, below: Height, most: usize) -> Result<Vec<CertifiedRecord>, StoreError> {
        let from = after.next().0.to_be_bytes();
        let entries = self.db.iterator_cf(self.column(LINKS), IteratorMode::From(&from, Direction::Forward));
        let mut links = Vec::new();
        for entry in entries.take(most) {
            let (_, link) = entry.map_err(|source| self.failed("read", source))?;
            let link = decode(&link).map_err(|bad| self.damaged("a change of the validators", Some(bad.into())))?;
            if !leads_to(&link, below) {
                break;
            }
            links.push(link);
        }
        Ok(links)
    }

    /// The changes of the validators below a height.
    pub fn lineage(self, below: Height) -> Result<ValidatorChain, StoreError> {
        Ok(ValidatorChain { links: List::first(self.links(Height(0), below, usize::MAX)?) })
    }

    /// What there is to prove a record by.
    pub fn prove(self, genesis: &Genesis, record: &RecordId) -> Result<Option<Bundle>, StoreError> {
        let Some(Place { height, index }) = self.locate(record)? else { return Ok(None) };
        let what = format!("block {height}");
        let block: Option<Committed> = self.read(BLOCKS, &height.0.to_be_bytes(), &what)?;
        let attested = usize::try_from(index).ok().and_then(|index| CertifiedRecord::of(&block?, index));
        let attested = attested.ok_or_else(|| self.damaged(&what, None))?;
        Ok(Some(Bundle { genesis: genesis.clone(), lineage: self.lineage(height)?, attested }))
    }
}
