//! Gossips records, capacities, announcements and summaries through the mesh. A site forwards only messages that it has verified.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use godwit_ledger::record::{MAX_RECORD, SignedRecord, VerifiedRecord};
use godwit_protocol::capacity::Capacity;
use godwit_protocol::version::Announcement;
use godwit_protocol::{Hash, MeshId, Signed, SiteId, Verified, decode};
use libp2p::PeerId;
use libp2p::gossipsub::{
    self, ConfigBuilder, IdentTopic, MessageAcceptance, MessageAuthenticity, MessageId, PeerScoreParams,
    PeerScoreThresholds, TopicHash, TopicScoreParams, ValidationMode,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::NetEvent;
use super::addresses::learn_announced;
use super::metrics::{Channel, Metrics};
use super::news::Audience;
use super::peers::PeerTable;
use super::refusal::Refusal;
use super::summaries::{Checked, Summaries};

/// The largest capacity: 256 CPU features of 24 bytes and a few hundred bytes more.
const CAPACITY_BYTES_MAX: usize = 16 * 1024;
/// Messages waiting to be verified: at 50 µs each they delay the last by some 30 ms; more arrive when a peer floods.
const WAITING_MAX: usize = 512;
/// Messages verified in one go, to spare thread switches.
const BATCH: usize = 32;
/// Within this time gossip that was seen is not passed on again. Messages are kept for 5 heartbeats of 1 s;
/// whoever repeats a record must wait for longer than this.
const SEEN: Duration = Duration::from_secs(15);

/// What is gossiped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Records on their way to the validators.
    Record,
    /// What sites have.
    Capacity,
    /// Versions and status.
    Announcement,
    /// The summaries that take the place of capacities and announcements in a large mesh.
    Summary,
}

impl Kind {
    const ALL: [Self; 4] = [Self::Record, Self::Capacity, Self::Announcement, Self::Summary];

    pub(super) const fn limit(self) -> usize {
        match self {
            Self::Record => MAX_RECORD,
            Self::Capacity | Self::Announcement | Self::Summary => CAPACITY_BYTES_MAX,
        }
    }

    pub(super) const fn channel(self) -> Channel {
        match self {
            Self::Record => Channel::Record,
            Self::Capacity => Channel::Capacity,
            Self::Announcement => Channel::Announcement,
            Self::Summary => Channel::Summary,
        }
    }
}

/// The topics of one mesh.
#[derive(Clone, Debug)]
pub struct Topics {
    records: IdentTopic,
    capacity: IdentTopic,
    announcements: IdentTopic,
    summaries: IdentTopic,
}

impl Topics {
    /// Those of a mesh.
    #[must_use]
    pub fn of(mesh: &MeshId) -> Self {
        Self {
            records: IdentTopic::new(format!("godwit/{mesh}/records/1")),
            capacity: IdentTopic::new(format!("godwit/{mesh}/capacity/1")),
            announcements: IdentTopic::new(format!("godwit/{mesh}/announcements/1")),
            summaries: IdentTopic::new(format!("godwit/{mesh}/summaries/1")),
        }
    }

    /// The topic of a kind.
    #[must_use]
    pub const fn topic(&self, kind: Kind) -> &IdentTopic {
        match kind {
            Kind::Record => &self.records,
            Kind::Capacity => &self.capacity,
            Kind::Announcement => &self.announcements,
            Kind::Summary => &self.summaries,
        }
    }

    /// The kind of a topic.
    #[must_use]
    pub fn kind(&self, topic: &TopicHash) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| self.topic(*kind).hash() == *topic)
    }
}

/// Why gossip could not be set up; none of it depends on what an operator configures.
#[derive(Debug, thiserror::Error)]
#[error("set up gossip: {0}")]
pub struct SetupError(String);

/// The gossip behaviour, subscribed to the mesh's topics.
///
/// # Errors
/// [`SetupError`] if the library refuses our parameters.
pub fn behaviour(topics: &Topics) -> Result<gossipsub::Behaviour, SetupError> {
    let failed = |what: &dyn std::fmt::Display| SetupError(what.to_string());
    let config = ConfigBuilder::default()
        // Messages carry their author's signature inside; who forwards them does not matter.
        .validation_mode(ValidationMode::Anonymous)
        .validate_messages()
        .message_id_fn(|message| {
            MessageId::from(Hash::of_parts("godwit/gossip", &[message.topic.as_str().as_bytes(), &message.data]).0)
        })
        // The envelope around a record.
        .max_transmit_size(MAX_RECORD + 1024)
        .duplicate_cache_time(SEEN)
        // Each message is announced once, to three further peers. The default announcements cost more than the message.
        .history_gossip(1)
        .gossip_lazy(3)
        // Every site gets each summary once for each of these peers, and asks for those that others announce and it lacks.
        .mesh_n_for_topic(3, topics.summaries.hash())
        .mesh_n_low_for_topic(2, topics.summaries.hash())
        .mesh_n_high_for_topic(5, topics.summaries.hash())
        .mesh_outbound_min_for_topic(1, topics.summaries.hash())
        .build()
        .map_err(|error| failed(&error))?;
    let mut gossip =
        gossipsub::Behaviour::new(MessageAuthenticity::Anonymous, config).map_err(|error| failed(&error))?;
    gossip.with_peer_score(scores(topics), PeerScoreThresholds::default()).map_err(|error| failed(&error))?;
    for kind in Kind::ALL {
        gossip.subscribe(topics.topic(kind)).map_err(|error| failed(&error))?;
    }
    Ok(gossip)
}

/// Only what is proved against a peer counts: invalid messages, squared, forgotten by a tenth each second. Silence,
/// slowness or a shared address cost nothing: members are known, few, and may sit behind one router.
fn scores(topics: &Topics) -> PeerScoreParams {
    let topic = TopicScoreParams {
        time_in_mesh_weight: 0.0,
        first_message_deliveries_weight: 0.0,
        mesh_message_deliveries_weight: 0.0,
        mesh_failure_penalty_weight: 0.0,
        invalid_message_deliveries_weight: -1.0,
        invalid_message_deliveries_decay: 0.9,
        ..TopicScoreParams::default()
    };
    PeerScoreParams {
        topics: Kind::ALL.map(|kind| (topics.topic(kind).hash(), topic.clone())).into(),
        ip_colocation_factor_weight: 0.0,
        behaviour_penalty_threshold: 6.0,
        ..PeerScoreParams::default()
    }
}

/// A message that waits for its verdict.
#[derive(Debug)]
pub(super) struct Heard {
    pub(super) id: MessageId,
    pub(super) from: PeerId,
    pub(super) kind: Kind,
    pub(super) data: Vec<u8>,
}

/// What the gossip behaviour is told.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) id: MessageId,
    pub(super) from: PeerId,
    pub(super) acceptance: MessageAcceptance,
    /// Who is reached through other relays or at other addresses than before, by this message.
    pub(super) moved: Option<PeerId>,
}

/// A word that passed.
enum Passed {
    Record(Box<VerifiedRecord>),
    Capacity(Box<Verified<Capacity>>),
    Announcement(Box<Verified<Announcement>>),
    Summary(Box<Checked>),
}

/// Verifies gossip off the swarm's task, on as many threads as there are processors.
#[derive(Clone)]
pub(super) struct Verifier {
    pub(super) mesh: MeshId,
    pub(super) peers: PeerTable,
    pub(super) metrics: Metrics,
    pub(super) events: mpsc::Sender<NetEvent>,
    pub(super) verdicts: mpsc::Sender<Verdict>,
    /// The last sequence of each member, for capacities and for announcements.
    pub(super) sequences: Arc<Mutex<HashMap<(SiteId, Channel), u64>>>,
    pub(super) summaries: Summaries,
    pub(super) audience: Arc<Audience>,
}

impl Verifier {
    /// Starts the workers and returns where messages are put in.
    pub(super) fn start(self, tasks: &TaskTracker, cancel: &CancellationToken) -> mpsc::Sender<Heard> {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let waiting = Arc::new(tokio::sync::Mutex::new(waiting));
        let workers = std::thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..workers {
            let (this, waiting, cancel) = (self.clone(), Arc::clone(&waiting), cancel.clone());
            tasks.spawn(async move { cancel.run_until_cancelled(this.work(waiting)).await });
        }
        sender
    }

    async fn work(self, waiting: Arc<tokio::sync::Mutex<mpsc::Receiver<Heard>>>) {
        loop {
            let mut batch = Vec::with_capacity(BATCH);
            if waiting.lock().await.recv_many(&mut batch, BATCH).await == 0 {
                return;
            }
            let this = self.clone();
            let judged = tokio::task::spawn_blocking(move || {
                batch
                    .into_iter()
                    .map(|heard| (this.judge(heard.kind, &heard.data), heard.id, heard.from))
                    .collect::<Vec<_>>()
            });
            let Ok(judged) = judged.await else { return };
            for (result, id, from) in judged {
                let (acceptance, moved) = match &result {
                    Ok(passed) => (MessageAcceptance::Accept, self.learn(passed)),
                    Err(what) => (acceptance(*what), None),
                };
                let verdict = Verdict { id, from, acceptance, moved };
                if self.verdicts.send(verdict).await.is_err() || !self.report(result, &from).await {
                    return;
                }
            }
        }
    }

    /// Verifies a message that a member has sent directly, and hands it on. Returns false if the consumer is gone.
    pub(super) async fn receive_direct(&self, from: SiteId, kind: Kind, data: &[u8]) -> bool {
        let Some(peer) = self.peers.peer(&from) else { return false };
        let result = self.judge(kind, data).inspect(|passed| _ = self.learn(passed));
        self.report(result, &peer).await
    }

    /// Notes how a message's author is reached. Returns its peer if that has changed.
    fn learn(&self, passed: &Passed) -> Option<PeerId> {
        let (author, moved) = match passed {
            Passed::Capacity(it) => (it.author, self.peers.set_relays(&it.author, &it.body.relays)),
            Passed::Announcement(it) => (it.author, learn_announced(&self.peers, &it.author, &it.body)),
            Passed::Summary(checked) => return checked.moved,
            Passed::Record(_) => return None,
        };
        if !self.peers.peer(&author).is_some_and(|peer| self.peers.is_connected(&peer)) {
            self.audience.note_doubt();
        }
        moved
    }

    /// Hands on what passed. Waits for the consumer: then messages wait here, and beyond the bound they are refused.
    async fn report(&self, result: Result<Passed, Refusal>, from: &PeerId) -> bool {
        let event = match result {
            Ok(Passed::Record(record)) => NetEvent::Record(record),
            Ok(Passed::Capacity(capacity)) => NetEvent::Capacity(capacity),
            Ok(Passed::Announcement(announcement)) => NetEvent::Announcement(announcement),
            Ok(Passed::Summary(checked)) => checked.event,
            Err(what) => {
                self.metrics.refuse(what);
                debug!(net.peer = %from, net.refusal = %what, "gossip refused");
                NetEvent::Refused { peer: self.peers.member(from), what }
            }
        };
        self.events.send(event).await.is_ok()
    }

    fn judge(&self, kind: Kind, data: &[u8]) -> Result<Passed, Refusal> {
        self.metrics.receive(kind.channel(), data.len());
        if data.len() > kind.limit() {
            return Err(Refusal::Oversized);
        }
        match kind {
            Kind::Record => {
                let record: SignedRecord = decode(data).map_err(|_| Refusal::Malformed)?;
                self.member(&record.author)?;
                record.verify(&self.mesh).map(|record| Passed::Record(Box::new(record))).map_err(|_| Refusal::Forged)
            }
            Kind::Capacity => {
                let capacity: Signed<Capacity> = decode(data).map_err(|_| Refusal::Malformed)?;
                self.member(&capacity.author)?;
                let capacity = capacity.verify(&self.mesh).map_err(|_| Refusal::Forged)?;
                self.newer(capacity.author, kind, capacity.body.sequence)?;
                Ok(Passed::Capacity(Box::new(capacity)))
            }
            Kind::Announcement => {
                let announcement: Signed<Announcement> = decode(data).map_err(|_| Refusal::Malformed)?;
                self.member(&announcement.author)?;
                let announcement = announcement.verify(&self.mesh).map_err(|_| Refusal::Forged)?;
                self.newer(announcement.author, kind, announcement.body.sequence)?;
                Ok(Passed::Announcement(Box::new(announcement)))
            }
            Kind::Summary => {
                let checked = self.summaries.check(data)?;
                if checked.is_new { Ok(Passed::Summary(Box::new(checked))) } else { Err(Refusal::Replayed) }
            }
        }
    }

    fn member(&self, author: &SiteId) -> Result<(), Refusal> {
        if self.peers.is_member(author) { Ok(()) } else { Err(Refusal::NotMember) }
    }

    fn newer(&self, author: SiteId, kind: Kind, sequence: u64) -> Result<(), Refusal> {
        let (mut last, key) = (self.sequences.lock(), (author, kind.channel()));
        if last.get(&key).is_some_and(|last| *last >= sequence) {
            return Err(Refusal::Replayed);
        }
        last.insert(key, sequence);
        Ok(())
    }
}

/// What an honest peer may forward does not count against it: it may know a member that we do not know yet, or an older
/// capacity may have overtaken a newer one.
const fn acceptance(what: Refusal) -> MessageAcceptance {
    match what {
        Refusal::NotMember | Refusal::Replayed | Refusal::Overload | Refusal::Flood => MessageAcceptance::Ignore,
        _ => MessageAcceptance::Reject,
    }
}

#[cfg(test)]
mod released;
