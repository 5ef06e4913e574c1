//! A store in memory, for tests and simulations.

use std::collections::BTreeMap;

use godwit_protocol::RecordId;
use godwit_protocol::bounded::List;

use super::{Place, Store, StoreError, placed};
use crate::block::{Committed, Height};
use crate::light::certified_record::CertifiedRecord;
use crate::light::validator_chain::{self, ValidatorChain};
use crate::replica::Commit;

/// A store in memory, for tests and simulations.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    chain: Vec<Committed>,
    places: BTreeMap<RecordId, Place>,
    links: Vec<CertifiedRecord>,
}

impl Store for Memory {
    fn height(&self) -> Height {
        Height(self.chain.len() as u64)
    }

    fn commit(&mut self, commit: &Commit) -> Result<(), StoreError> {
        let got = commit.committed.block.header.height;
        if got != self.height().next() {
            return Err(StoreError::Order { last: self.height(), got });
        }
        self.places.extend(placed(got, &commit.records));
        self.links.extend(validator_chain::link(&commit.committed, commit.state.validators_hash()));
        self.chain.push(commit.committed.clone());
        Ok(())
    }

    fn block(&self, height: Height) -> Result<Option<Committed>, StoreError> {
        let index = height.0.checked_sub(1).and_then(|index| usize::try_from(index).ok());
        Ok(index.and_then(|index| self.chain.get(index)).cloned())
    }

    fn locate(&self, record: &RecordId) -> Result<Option<Place>, StoreError> {
        Ok(self.places.get(record).copied())
    }

    fn lineage(&self, below: Height) -> Result<ValidatorChain, StoreError> {
        let links = self.links.iter().filter(|link| validator_chain::leads_to(link, below)).cloned();
        Ok(ValidatorChain { links: List::first(links) })
    }
}
