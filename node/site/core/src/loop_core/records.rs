//! Appends this site's records to the ledger, and reports each outcome to the task that waits for it.

use std::collections::BTreeMap;

use godwit_api::acting;
use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::author::Author;
use godwit_ledger::replica;
use godwit_options::clock::now;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::user::UserChange;
use godwit_protocol::{Malformed, Message, RecordId};
use tokio::sync::oneshot;
use tracing::debug;

use super::{LoopCore, Step};
use crate::gate;
use crate::problem::stopping;

/// This site's records that are not committed yet.
pub struct Records {
    pub author: Author,
    waiting: BTreeMap<RecordId, oneshot::Sender<Fate>>,
    /// The actors of records that cannot name them.
    unnamed: BTreeMap<RecordId, Actor>,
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
        Self { author, waiting: BTreeMap::new(), unnamed: BTreeMap::new() }
    }

    /// Subscribes to a record's outcome. Must be called before the replica's next step, which may commit or refuse the record.
    pub fn watch(&mut self, id: RecordId) -> PendingRecord {
        let (sender, fate) = oneshot::channel();
        self.waiting.insert(id, sender);
        PendingRecord { id, fate }
    }

    pub fn settle(&mut self, id: &RecordId, fate: Fate) {
        self.unnamed.remove(id);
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
    /// Signs a record that names the current actor, and queues it for the replica.
    pub fn append(&mut self, message: Message) -> Result<RecordId, Malformed> {
        debug!(message = message.name(), "append");
        let message = self.with_actor(message);
        let unnamed = acting::current().filter(|_| !message.attributes().has::<Actor>());
        let (id, record) = self.records.author.write(now(), message)?;
        self.records.unnamed.extend(unnamed.map(|actor| (id, actor)));
        self.queue.push_back(Step::Replica(replica::Input::Submit(record)));
        Ok(id)
    }

    /// Whether the ledger takes actors. Records and attributions must agree on that: an attribution without its actor would get one
    /// of its own, without end.
    fn names_actors(&self) -> bool {
        let attribution: Message = UserChange::Attribution(RecordId([0; 32])).into();
        gate::check_record(self.ledger.state(), &attribution).is_ok()
    }

    pub(super) fn with_actor(&self, message: Message) -> Message {
        let actor = acting::current().filter(|_| self.names_actors());
        actor.and_then(|actor| actor.named_in(&message)).unwrap_or(message)
    }

    /// Appends the statement that an actor has caused or approved a committed record.
    pub fn attribute(&mut self, record: RecordId, actor: Actor) {
        if self.names_actors() && self.ledger.state().is_eligible(&self.context.me) {
            // The record's size is bounded.
            let _ = acting::call(Some(actor), || self.append(UserChange::Attribution(record).into()));
        }
    }

    /// Answers the task that waits for a record, which a block has.
    pub fn settle_committed(&mut self, id: &RecordId) {
        if let Some(actor) = self.records.unnamed.remove(id) {
            self.attribute(*id, actor);
        }
        self.records.author.settle(id);
        self.records.settle(id, Fate::Committed);
    }

    /// Answers all requests that wait for a record, once this site is cut off.
    pub fn give_up_waiting(&mut self) {
        for (_, waiting) in std::mem::take(&mut self.records.waiting) {
            drop(waiting.send(Fate::CutOff(self.needs_ledger("this change"))));
        }
    }

    /// As [`Self::append`], for a request that waits for the record. Fails at once while this site is cut off.
    pub fn submit(&mut self, message: Message) -> Result<PendingRecord, ApiProblem> {
        gate::check_record(self.ledger.state(), &message)?;
        self.check_ledger("this change")?;
        let id = self.append(message).map_err(|error| ApiProblem::failed(&error))?;
        Ok(self.records.watch(id))
    }
}
