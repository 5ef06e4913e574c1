//! Records on disk which files the standby of each local container has. After a reboot the container resumes from that checkpoint only
//! if its own files are still the same, because the checkpoint would undo every later write.
//!
//! Invariant: a record that is missing, damaged or behind costs the container its memory, and never a write.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use godwit_config::storage::layout::COPIED;
use godwit_config::storage::markers::Markers;
use godwit_containers::Error;
use godwit_containers::traits::ProtectionOps;
use godwit_ledger::block::Height;
use godwit_ledger::state::Holder;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Hash, SiteId, Time};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Protector;
use super::recover::write_private;

/// A checkpoint that a standby has stored.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredCopy {
    pub standby: SiteId,
    /// That standby's term. An earlier release records none.
    #[serde(default)]
    pub term: Option<Height>,
    /// The digest of its files.
    pub files: Hash,
    /// Whether it was taken behind a fence that has not opened since. No client has then seen a later write, such as one at the
    /// stop signal of a shutdown.
    pub is_last: bool,
}

#[derive(Serialize, Deserialize)]
struct Record {
    copy: StoredCopy,
    at: Time,
    /// The earlier standbys whose last checkpoints have the same files.
    #[serde(default)]
    earlier: BTreeSet<SiteId>,
}

impl Record {
    fn following(last: Option<Self>, copy: StoredCopy, at: Time) -> Self {
        let same = last.filter(|last| last.copy.files == copy.files);
        let earlier = same.into_iter().flat_map(|last| last.earlier.into_iter().chain([last.copy.standby])).collect();
        Self { copy, at, earlier }
    }

    /// Whether a holder may have a checkpoint with older files than the recorded one. A standby of a later term has none.
    fn is_ahead_of(&self, holder: &Holder) -> bool {
        let has_files = holder.site == self.copy.standby || self.earlier.contains(&holder.site);
        holder.term.is_some_and(|first| !has_files && self.copy.term.is_none_or(|recorded| first <= recorded))
    }
}

fn read(data: &Path, leader: &ContainerId) -> Option<Record> {
    serde_json::from_slice(&fs::read(data.join(COPIED).join(leader.to_string())).ok()?).ok()
}

/// Whether a standby has stored the checkpoint that a group got when this site stopped for good.
pub(crate) fn has_last_copy(data: &Path, leader: &ContainerId) -> bool {
    read(data, leader).is_some_and(|record| record.copy.is_last)
}

impl Protector {
    fn records(&self) -> Markers {
        Markers(self.context.config.data_dir.join(COPIED))
    }

    fn record(&self, leader: ContainerId) -> Option<Record> {
        read(&self.context.config.data_dir, &leader)
    }

    /// The containers that have a record. Without a reboot their fences open again, so no checkpoint remains the last.
    pub(super) fn open_records(&self) -> BTreeSet<ContainerId> {
        let reopens = |id: &ContainerId| has_last_copy(&self.context.config.data_dir, id);
        let reopened = self.records().all().into_iter().filter(|id| !self.context.has_rebooted() && reopens(id));
        reopened.for_each(|id| self.forget_copy(&id));
        self.records().all()
    }

    /// Records a checkpoint, unless it differs from the last only in its memory.
    pub(super) async fn record_copy(&self, leader: ContainerId, copy: StoredCopy) {
        let last = self.record(leader);
        if last.as_ref().is_some_and(|last| last.copy == copy) {
            return;
        }
        let (path, record) = (self.path(COPIED, leader), Record::following(last, copy, now()));
        let written = tokio::task::spawn_blocking(move || write_private(&path, &serde_json::to_vec(&record)?)).await;
        if let Ok(Err(error)) = written {
            warn!(container = %leader, %error, "cannot record a checkpoint: after a reboot the container restarts from its files");
        }
        self.event_loop.tell(move |failover, _| failover.copied.extend([leader]));
    }

    pub(super) fn forget_copy(&self, leader: &ContainerId) {
        self.records().clear(leader);
    }

    /// Whether a group that a reboot has ended may have writes here that one of its checkpoints lacks. Fails if the engine does not answer.
    pub(super) async fn are_copies_stale(&self, members: &[ContainerId]) -> Result<bool, Error> {
        let Some(record) = self.record(members[0]) else { return Ok(true) };
        // A former standby's checkpoint would be the next to be tried.
        if self.context.ledger.borrow().holders(&members[0]).iter().any(|holder| record.is_ahead_of(holder)) {
            return Ok(true);
        }
        let Record { copy, at, .. } = record;
        if copy.is_last {
            return Ok(false);
        }
        match self.context.runtime.has_saved_files(members.to_vec(), copy.files, at).await {
            Err(error) if !error.cause.is_unclear() => {
                warn!(%error, "cannot compare a container's files with its checkpoint: they count as newer");
                Ok(true)
            }
            same => same.map(|same| !same),
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::state::Tried;

    use super::*;

    /// A checkpoint at the standby of a term, whose id is that number too.
    fn copy(term: u8, files: u8) -> StoredCopy {
        let (standby, term) = (SiteId([term; 32]), Some(Height(term.into())));
        StoredCopy { standby, term, files: Hash([files; 32]), is_last: false }
    }

    /// The terms from 1 to 4 whose standbys may have older files after these checkpoints.
    fn behind(copies: &[StoredCopy]) -> Vec<u8> {
        let record = copies.iter().fold(None, |last, copy| Some(Record::following(last, *copy, Time(0)))).unwrap();
        let holder = |StoredCopy { standby: site, term, .. }| Holder {
            site,
            term,
            former_owners: Vec::new(),
            tried: Tried::Nothing,
        };
        (1..=4).filter(|term| record.is_ahead_of(&holder(copy(*term, 0)))).collect()
    }

    #[test]
    fn only_a_former_standby_with_other_files_is_behind() {
        assert_eq!(behind(&[copy(2, 7)]), [1]);
        assert_eq!(behind(&[copy(2, 7), copy(3, 7), copy(4, 7)]), [1]);
        assert_eq!(behind(&[copy(2, 7), copy(3, 8)]), [1, 2]);
        assert_eq!(behind(&[copy(1, 7), copy(2, 7), copy(2, 8), copy(2, 7)]), [1]);
        assert_eq!(behind(&[StoredCopy { term: None, ..copy(2, 7) }]), [1, 3, 4]);
    }
}
