//! Appends this site's records to the ledger, and reports each outcome to the task that waits for it.

use std::collections::BTreeMap;

use godwit_ledger::author::Author;
use godwit_ledger::replica;
use godwit_protocol::{Malformed, Message, RecordId};
use tokio::sync::oneshot;
use tracing::debug;

use super::{LoopCore, Step};
use crate::api::error::{ApiProblem, Kind};
use crate::clock::now;
use crate::daemon::problem::stopping;

/// This site's records that are not committed yet.
pub struct Records {
    pub author: Author,
    waiting: BTreeMap<RecordId, oneshot::Sender<Fate>>,
}

/// The outcome of a record.
pub enum Fate {
    Committed,
    /// The ledger refused the record for this reason.
    Refused(String),
    /// The record was not committed in time.
    Expired,
    /// This site was cut off while it waited. The record may still be committed.
    CutOff(ApiProblem),
}

impl Fate {
    pub(super) fn into_result(self) -> Result<(), ApiProblem> {
        match self {
            Self::Committed => Ok(()),
            Self::Refused(why) => Err(ApiProblem::new(Kind::Conflict, format!("the ledger refused the record: {why}"))),
            Self::Expired => Err(expired()),
            Self::CutOff(problem) => Err(problem),
        }
    }
}

pub(super) fn expired() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, "the ledger did not commit the record in time")
        .remedy("a quorum of the validators must be up and connected: see `godwit health`")
}

/// A record that was submitted to the replica.
pub struct PendingRecord {
    id: RecordId,
    fate: oneshot::Receiver<Fate>,
}

impl Records {
    pub const fn new(author: Author) -> Self {
        Self { author, waiting: BTreeMap::new() }
    }

    /// Subscribes to a record's outcome. Must be called before the replica's next step, which may commit or refuse the record.
    pub fn watch(&mut self, id: RecordId) -> PendingRecord {
        let (sender, fate) = oneshot::channel();
        self.waiting.insert(id, sender);
        PendingRecord { id, fate }
    }

    pub fn settle(&mut self, id: &RecordId, fate: Fate) {
        if let Some(waiting) = self.waiting.remove(id) {
            drop(waiting.send(fate));
        }
    }
}

impl PendingRecord {
    /// Waits for the record's block, and returns the record's id.
    pub async fn committed(self) -> Result<RecordId, ApiProblem> {
        let id = self.id;
        self.fate().await?.into_result().map(|()| id)
    }

    pub(super) async fn fate(self) -> Result<Fate, ApiProblem> {
        self.fate.await.map_err(|_| stopping())
    }

    pub(super) fn try_fate(&mut self) -> Option<Fate> {
        self.fate.try_recv().ok()
    }
}

impl LoopCore {
    /// Signs a record, and queues it for the replica.
    pub fn append(&mut self, message: Message) -> Result<RecordId, Malformed> {
        debug!(message = message.name(), "append");
        let (id, record) = self.records.author.write(now(), message)?;
        self.queue.push_back(Step::Replica(replica::Input::Submit(record)));
        Ok(id)
    }

    /// Answers all requests that wait for a record, once this site is cut off.
    pub fn give_up_waiting(&mut self) {
        for (_, waiting) in std::mem::take(&mut self.records.waiting) {
            drop(waiting.send(Fate::CutOff(self.needs_ledger("this change"))));
        }
    }

    /// As [`Self::append`], for a request that waits for the record. Fails at once while this site is cut off.
    pub fn submit(&mut self, message: Message) -> Result<PendingRecord, ApiProblem> {
        self.check_ledger("this change")?;
        let id = self.append(message).map_err(|error| ApiProblem::failed(&error))?;
        Ok(self.records.watch(id))
    }
}
