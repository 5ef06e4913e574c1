//! Reassembles proposed blocks, which are sent without the records that their receivers already have.
//!
//! The proposer omits a record once gossip has had time to deliver it ([`SPREAD`]). A validator that still lacks it
//! requests it, which costs that validator one round trip and delays no other.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::bounded::List;
use godwit_protocol::{Hash, Millis, RecordId, SiteId, encode};

use super::message::{Mention, Proposed};
use super::{Effect, LedgerMessage, Offence, Replica};
use crate::block::{Block, MAX_BLOCK, MAX_RECORDS};
use crate::record::{SignedRecord, record_id};
use crate::rules::BadBlock;

/// The time after which gossip is assumed to have delivered a record. Gossip takes a hop or two, and the proposal
/// itself takes one.
const SPREAD: Millis = Millis(50);

/// The most proposals that wait for missing records. A round has one proposal, and an answer takes less than a round.
const MAX_INCOMPLETE: usize = 4;

impl Replica {
    /// The records that have been in the mempool for [`SPREAD`], and that the other validators therefore probably have.
    pub(super) fn spread(&self, records: &[RecordId]) -> BTreeSet<RecordId> {
        let has_spread =
            |id: &&RecordId| self.mempool.since(id).is_some_and(|since| since.after(SPREAD) <= self.host.now);
        records.iter().filter(has_spread).copied().collect()
    }

    /// Completes a proposed block from the mempool and validates it, or requests its missing records.
    pub(super) fn on_proposal(&mut self, from: SiteId, proposed: Proposed) {
        let Proposed { proposal, header, records } = proposed;
        let (hash, round) = (proposal.body.block, proposal.body.round);
        if self.host.held.contains_key(&hash) {
            return self.judge(from, &proposal, Block { header, records: List::default() });
        }
        let mut records = records.into_inner();
        let mut size = 0_usize;
        for mention in &mut records {
            if let Mention::Known(id) = mention
                && let Some(record) = self.mempool.get(id)
            {
                *mention = Mention::Whole(record.clone().into_signed());
            }
            // This is the only bound on the reassembled block, which must fit a WAL entry and a message.
            size = size.saturating_add(size_of(mention));
            if size > MAX_BLOCK {
                return self.misbehaved(from, Offence::BadBlock(BadBlock::TooLarge(size)));
            }
        }
        let lacking = (0..).zip(&records).filter(|(_, mention)| matches!(mention, Mention::Known(_)));
        let places: List<u16, MAX_RECORDS> = List::first(lacking.map(|(place, _)| place));
        let proposed = Proposed { proposal, header, records: List::first(records) };
        if let Some(block) = proposed.block() {
            return self.judge(from, &proposed.proposal, block);
        }
        let incomplete = &mut self.host.incomplete;
        if incomplete.len() >= MAX_INCOMPLETE
            && let Some(earliest) =
                incomplete.iter().min_by_key(|(_, one)| one.proposal.body.round).map(|(hash, _)| *hash)
        {
            incomplete.remove(&earliest);
        }
        tracing::debug!(height = %self.host.height, round, lacking = places.len(), "consensus.incomplete");
        incomplete.insert(hash, proposed);
        self.host.outbox.say(Effect::Send { to: from, message: LedgerMessage::RecordsWanted { block: hash, places } });
    }

    /// Answers a validator's request for records of a proposed block, once a round: an answer may be as large as the
    /// block, but may also be lost.
    pub(super) fn on_records_wanted(&mut self, from: SiteId, block: Hash, places: &[u16]) {
        if !self.committee.contains(&from) {
            return;
        }
        let message = match self.host.held.get(&block) {
            Some(held) if self.host.given.insert((from, block)) => {
                // Send each record once, even if the request repeats its index.
                let places: BTreeSet<usize> = places.iter().map(|place| usize::from(*place)).collect();
                let records = places.into_iter().filter_map(|place| held.block.records.get(place).cloned());
                LedgerMessage::RecordsGiven { block, records: List::first(records) }
            }
            Some(_) => return,
            // The block was probably decided meanwhile. The status makes the peer fetch it with its certificate.
            None => self.status(),
        };
        self.host.outbox.say(Effect::Send { to: from, message });
    }

    /// Completes a proposed block with the requested records. Some of them may have arrived by gossip since the request.
    pub(super) fn on_records_given(&mut self, from: SiteId, block: Hash, given: Vec<SignedRecord>) {
        let Some(proposed) = self.host.incomplete.get(&block) else { return };
        let mesh = self.state.mesh();
        let id_of = |record: &SignedRecord| record_id(&mesh, record).ok();
        let own: BTreeSet<Option<RecordId>> = proposed
            .records
            .iter()
            .map(|mention| match mention {
                Mention::Known(id) => Some(*id),
                Mention::Whole(record) => id_of(record),
            })
            .collect();
        let mut given: BTreeMap<Option<RecordId>, SignedRecord> =
            given.into_iter().map(|record| (id_of(&record), record)).collect();
        if given.keys().any(|id| id.is_none() || !own.contains(id)) {
            return self.misbehaved(from, Offence::OtherRecords);
        }
        let Some(asked) = self.host.incomplete.remove(&block) else { return };
        let Proposed { proposal, header, records } = asked.clone();
        // Each received record fills one reference, however often the proposal repeats its id.
        let whole = records.into_inner().into_iter().map(|mention| match mention {
            Mention::Known(id) => given.remove(&Some(id)).map_or(Mention::Known(id), Mention::Whole),
            whole @ Mention::Whole(_) => whole,
        });
        let is_proposers = from == proposal.author;
        self.on_proposal(from, Proposed { proposal, header, records: List::first(whole) });
        // A record's id does not cover its signature. If another site sent corrupted records, keep waiting for the proposer's.
        if !is_proposers && !self.host.held.contains_key(&block) {
            self.host.incomplete.entry(block).or_insert(asked);
        }
    }
}

/// The bytes that a full record adds to its block's encoding: its own encoding without the leading version byte.
fn size_of(mention: &Mention) -> usize {
    match mention {
        Mention::Known(_) => 0,
        Mention::Whole(record) => encode(record).map_or(usize::MAX, |bytes| bytes.len() - 1),
    }
}
