//! Entry points for the ledger's decoders.

use godwit_ledger::block::{Committed, Height};
use godwit_ledger::light::bundle::Bundle;
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_ledger::replica::{Config, Effect, Input, LedgerMessage, MAX_BLOCKS, Replica, TimerToken};
use godwit_ledger::state::State;
use godwit_ledger::sync::SNAPSHOT_GAP;
use godwit_ledger::sync::snapshot::Offer;
use godwit_ledger::testing::{key, site};
use godwit_ledger::{frames, rules, wal};
use godwit_protocol::{Hash, Message, Millis, SiteId, Time};

use crate::mesh::{LISTENER, MESH, SITES};
use crate::{canonical, samples};

/// Timers of a replica that are let ring.
const RINGS: usize = 8;

/// Messages by which a replica asks another for something.
const QUESTIONS: [&str; 4] = ["fetch", "snapshot-wanted", "chunk-wanted", "records-wanted"];

/// A message of another replica: whatever a validator, a mere member and a stranger say, asked or unasked, a validator
/// goes on. Also when the validator signs it.
pub fn message(bytes: &[u8]) -> bool {
    let Some(message) = canonical::<LedgerMessage>(bytes) else { return false };
    if let Some(signed) = signed(&message) {
        hear(&signed);
    }
    hear(&message);
    true
}

/// What its author makes of a changed vote or proposal: a dishonest validator signs what it likes.
fn signed(message: &LedgerMessage) -> Option<LedgerMessage> {
    match message.clone() {
        LedgerMessage::Vote { vote, eager } => Some(LedgerMessage::Vote { vote: MESH.sign_anew(vote)?, eager }),
        LedgerMessage::Proposal(mut proposed) => {
            proposed.proposal.body.block = proposed.header.hash();
            proposed.proposal = MESH.sign_anew(proposed.proposal)?;
            Some(LedgerMessage::Proposal(proposed))
        }
        _ => None,
    }
}

fn hear(message: &LedgerMessage) {
    let mut listener = Listener::new(MESH.replica(LISTENER));
    for from in [0, 4, 77].map(site) {
        listener.hear(from, message);
    }
    listener.rest();
    let Some((replica, before)) = asker(message) else { return };
    let (mut listener, other) = (Listener::new(replica), site(0));
    for said in &before {
        listener.hear(other, said);
        // It may first wait for what is on its way.
        if !listener.asks {
            listener.ring();
        }
        assert!(std::mem::take(&mut listener.asks), "after a {} it asks for nothing", said.name());
    }
    listener.hear(other, message);
    listener.rest();
}

/// A replica, and what it has to hear to ask for what a message answers: an answer to no question is hardly looked at.
fn asker(answer: &LedgerMessage) -> Option<(Replica, Vec<LedgerMessage>)> {
    let ahead = |blocks| LedgerMessage::Status { height: Height(blocks), tip: Hash::ZERO };
    let far = ahead(SNAPSHOT_GAP + 1);
    match answer {
        LedgerMessage::Blocks(_) | LedgerMessage::Pruned { .. } => {
            Some((MESH.newcomer(LISTENER), vec![ahead(MAX_BLOCKS as u64)]))
        }
        LedgerMessage::Snapshot(_) => Some((MESH.newcomer(LISTENER), vec![far])),
        LedgerMessage::Chunk { .. } => {
            let offer = LedgerMessage::Snapshot(Some(Box::new(samples::the_snapshot())));
            Some((MESH.newcomer(LISTENER), vec![far, offer]))
        }
        LedgerMessage::RecordsGiven { .. } => Some((MESH.replica(LISTENER), vec![samples::proposal_by_name()])),
        _ => None,
    }
}

/// A replica and its host.
struct Listener {
    replica: Replica,
    now: Time,
    timers: Vec<TimerToken>,
    /// It has asked for something.
    asks: bool,
}

impl Listener {
    fn new(replica: Replica) -> Self {
        let mut this = Self { replica, now: MESH.now(), timers: Vec::new(), asks: false };
        this.step(Input::Start);
        this
    }

    fn hear(&mut self, from: SiteId, message: &LedgerMessage) {
        self.step(Input::Connected(from));
        self.step(Input::Message { from, message: message.clone() });
    }

    /// The timer that was set last rings.
    fn ring(&mut self) {
        self.now = self.now.after(Millis(1_000));
        if let Some(token) = self.timers.pop() {
            self.step(Input::Timer(token));
        }
    }

    fn rest(&mut self) {
        (0..RINGS).for_each(|_| self.ring());
    }

    fn step(&mut self, input: Input) {
        for effect in self.replica.step(self.now, input) {
            match effect {
                Effect::SetTimer { token, .. } => self.timers.push(token),
                Effect::Halt { why } => panic!("a message ends the replica: {why}"),
                Effect::Send { message, .. } => self.asks |= QUESTIONS.contains(&message.name()),
                _ => {}
            }
        }
    }
}

/// A record as it is gossiped.
pub fn record(bytes: &[u8]) -> bool {
    let Some(record) = canonical::<SignedRecord>(bytes) else { return false };
    let mesh = MESH.state().mesh();
    record_id(&mesh, &record).expect("what was decoded can be encoded");
    if let Ok(record) = record.verify(&mesh) {
        let _ = MESH.state().check(&record, MESH.now());
    }
    true
}

/// Anything that a member may sign, behind the number of the member: proposer and validators agree on it.
pub fn submission(bytes: &[u8]) -> bool {
    let Some((author, message)) = bytes.split_first() else { return false };
    let Some(message) = canonical::<Message>(message) else { return false };
    let record = MESH.sign(author % SITES, message);
    let _ = MESH.state().check(&record, MESH.now());
    let (block, applied, _) = rules::build(MESH.state(), site(0), MESH.now(), vec![record.clone()]);
    if !block.records.is_empty() {
        let verified = rules::verify_records(&MESH.state().mesh(), &block).expect("just signed");
        let judged = rules::validate(MESH.state(), &block, &verified).expect("what was built is valid");
        assert_eq!(judged.state.root(), applied.state.root(), "one block, one state");
        let snapshot = judged.state.encode();
        let read = State::decode(MESH.genesis(), &snapshot).expect("a state's own snapshot");
        assert_eq!(read.root(), judged.state.root());
    }
    MESH.replica(0).step(MESH.now(), Input::Submit(record));
    true
}

/// A block with its certificate.
pub fn block(bytes: &[u8]) -> bool {
    let Some(committed) = canonical::<Committed>(bytes) else { return false };
    let Committed { block, certificate } = &committed;
    if let Ok(verified) = rules::verify_records(&MESH.state().mesh(), block) {
        let _ = rules::validate(MESH.state(), block, &verified);
    }
    let _ = certificate.check(&block.header, MESH.state().validators());
    true
}

/// A state: taken only in the one form that it has.
pub fn snapshot(bytes: &[u8]) -> bool {
    let Ok(state) = State::decode(MESH.genesis(), bytes) else { return false };
    assert_eq!(state.encode(), bytes, "one state, one form");
    true
}

/// What is said of a state before it is fetched.
pub fn snapshot_offer(bytes: &[u8]) -> bool {
    let Some(offer) = canonical::<Offer>(bytes) else { return false };
    let _ = offer.check(&MESH.founded());
    let _ = offer.content();
    true
}

/// A proof that an auditor was sent.
pub fn proof(bytes: &[u8]) -> bool {
    let Ok(bundle) = Bundle::from_bytes(bytes) else { return false };
    assert_eq!(bundle.to_bytes().as_deref(), Ok(bytes), "one proof, one form");
    let _ = bundle.check();
    true
}

/// A write-ahead log of the next height, or an entry of one: a replica goes on from it, or refuses it.
pub fn log(bytes: &[u8]) -> bool {
    let Ok(frames) = frames::read(wal::KIND, bytes) else {
        // In a frame whose checksum holds: a fuzzer computes none.
        return Replica::new(Config::new(key(0)), MESH.state().clone(), &[bytes.to_vec()]).is_ok();
    };
    let entries: Vec<Vec<u8>> = frames.entries.into_iter().map(|at| bytes[at].to_vec()).collect();
    let Ok(mut replica) = Replica::new(Config::new(key(0)), MESH.state().clone(), &entries) else { return false };
    replica.step(MESH.now(), Input::Start);
    true
}
