//! Keeps damage of the ledger's store from harming more than its reader, and prepares and finishes a rebuild without a command.

use std::cell::Cell;
use std::path::{Path, PathBuf};

use godwit_config::storage::layout::LEDGER;
use godwit_config::storage::{damage, rebuild};
use godwit_ledger::block::Height;
use godwit_ledger::store::{Store, StoreError};
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_os::file::Watermark;
use tracing::warn;

use super::{Error, Ledger};

const ROTTEN: &str =
    "a stored block or snapshot of the ledger was unreadable: `godwit rebuild` fetches the ledger again";

pub(super) struct Integrity {
    data: PathBuf,
    /// The height of the last block that was synced.
    synced: Watermark,
    /// Whether this process has reported a rotten block. Peers can ask for one at any rate.
    has_reported: Cell<bool>,
    /// The last value that this process has stored.
    has_other_validators: Option<bool>,
}

impl Integrity {
    /// Fails if the store has lost blocks that were synced. A validator would vote on their heights again.
    pub fn check(data: &Path, height: Height) -> Result<Self, StoreError> {
        let path = data.join(LEDGER);
        let synced = Watermark::open(&path);
        if height.0 < synced.get() {
            let what = format!("it ends at block {height}, and has had block {}", synced.get());
            return Err(StoreError::Damaged { path, what, source: None });
        }
        Ok(Self { data: data.to_owned(), synced, has_reported: Cell::new(false), has_other_validators: None })
    }

    /// The result of a read that the site can do without; none if it has failed.
    pub fn tolerate<T>(&self, read: Result<T, StoreError>) -> Option<T> {
        let report = |error: &StoreError| {
            if !error.is_loss() {
                warn!(error = chain(error), "cannot read the ledger");
            } else if !self.has_reported.replace(true)
                && let Err(unsaved) = damage::report_once(&self.data, ROTTEN, &chain(error))
            {
                warn!(error = chain(error), %unsaved, "{ROTTEN}");
            }
        };
        read.inspect_err(report).ok()
    }
}

impl Ledger {
    /// Empties the write-ahead log, once the store's last block is on disk.
    pub(super) fn end_height(&mut self) -> Result<(), Error> {
        self.integrity.synced.raise(self.store.height().0);
        Ok(self.wal.reset()?)
    }

    /// Stores whether the other validators form a quorum. Otherwise they could never confirm a rebuilt ledger.
    pub fn note_other_validators(&mut self) {
        let others = self.committed().validators().iter().filter(|site| **site != self.replica.site()).count();
        let has_others = self.committed().quorum().is_met(others);
        if self.integrity.has_other_validators != Some(has_others)
            && self.replica.has_its_past()
            && damage::note_other_validators(&self.integrity.data, has_others).is_ok()
        {
            self.integrity.has_other_validators = Some(has_others);
        }
    }

    /// Gives the loss of a rebuilt ledger its time, once the validators agree with this site's clock. Until then the site abstains.
    pub fn date_loss(&mut self, is_clock_confirmed: impl FnOnce() -> bool) {
        if self.replica.lost_at() == Some(rebuild::UNDATED) && self.replica.has_its_past() && is_clock_confirmed() {
            let at = now();
            // If the write fails, the next process dates the loss again, and later.
            drop(rebuild::write_forgot(&self.integrity.data, at));
            self.replica.date_loss(at);
        }
    }
}
