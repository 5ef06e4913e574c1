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
        if self.record(leader).is_some_and(|record| record.copy == copy) {
            return;
        }
        let (path, record) = (self.path(COPIED, leader), Record { copy, at: now() });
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
        let Some(Record { copy, at }) = self.record(members[0]) else { return Ok(true) };
        // A former standby's checkpoint is older, and would be the next to be tried.
        let holders = self.context.ledger.borrow().holders(&members[0]);
        if holders.iter().any(|holder| holder.term.is_some() && holder.site != copy.standby) {
            return Ok(true);
        }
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
