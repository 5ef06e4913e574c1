//! Persists a partly downloaded snapshot, so that the download survives a restart.

use std::collections::BTreeMap;

use godwit_protocol::bounded::List;
use godwit_protocol::decode;
use rocksdb::{IteratorMode, WriteBatch};

use super::{Disk, FETCHED, FETCHING, META, StoreError, canonical};
use crate::light::validator_chain::ValidatorChain;
use crate::sync::snapshot::{Kept, Offer};

/// The key of an offer whose links came in pages, and are kept beside it by their heights. Earlier releases do not find it.
const PAGED: [u8; 8] = [0; 8];

impl Disk {
    /// What is here of a snapshot that was being fetched.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be read.
    pub fn fetched(&self) -> Result<Option<Kept>, StoreError> {
        let what = "the offer of a partly downloaded snapshot";
        let whole = self.read::<Offer>(META, FETCHING, what)?;
        let Some(mut offer) = whole.or(self.read(FETCHED, &PAGED, what)?) else { return Ok(None) };
        let (mut chunks, mut links) = (BTreeMap::new(), std::mem::take(&mut offer.lineage.links).into_inner());
        for entry in self.db.iterator_cf(self.column(FETCHED), IteratorMode::Start) {
            let (key, value) = entry.map_err(|source| self.failed("read", source))?;
            if let Ok(index) = key[..].try_into() {
                chunks.insert(u32::from_be_bytes(index), value.into_vec());
            } else if key[..] != PAGED {
                links.push(decode(&value).map_err(|bad| self.damaged(what, Some(bad.into())))?);
            }
        }
        offer.lineage.links = List::first(links);
        Ok(Some(Kept { offer, chunks }))
    }

    /// A snapshot is being fetched from now on, instead of an earlier one.
    ///
    /// # Errors
    /// [`StoreError`]; what was there stays.
    pub fn keep_offer(&self, offer: &Offer) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        self.clear_download(&mut batch);
        if offer.fits_a_message() {
            batch.put_cf(self.column(META), FETCHING, canonical(offer));
        } else {
            let bare = Offer { lineage: ValidatorChain::default(), ..offer.clone() };
            batch.put_cf(self.column(FETCHED), PAGED, canonical(&bare));
            for link in offer.lineage.links.iter() {
                batch.put_cf(self.column(FETCHED), link.header.height.0.to_be_bytes(), canonical(link));
            }
        }
        self.write_lazily("begin a snapshot download in", batch)
    }

    /// A chunk of it is here.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be written.
    pub fn keep_chunk(&self, index: u32, chunk: &[u8]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        batch.put_cf(self.column(FETCHED), index.to_be_bytes(), chunk);
        self.write_lazily("write a snapshot chunk to", batch)
    }

    /// Nothing of it is of use.
    ///
    /// # Errors
    /// [`StoreError`] if it cannot be written.
    pub fn drop_download(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::default();
        self.clear_download(&mut batch);
        self.write_lazily("delete a snapshot download from", batch)
    }

    pub(super) fn clear_download(&self, batch: &mut WriteBatch) {
        batch.delete_cf(self.column(META), FETCHING);
        batch.delete_range_cf(self.column(FETCHED), 0_u32.to_be_bytes(), u32::MAX.to_be_bytes());
    }
}
