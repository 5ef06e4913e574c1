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

/// Gossip takes a hop or two, while which a proposal takes one itself.
const SPREAD: Millis = Millis(50);

/// Proposals that wait for records: there is one a round, and an answer takes less than a round.
const MAX_INCOMPLETE: usize = 4;

impl Replica {
    /// Those of the waiting records that the other validators have as well, as far as that can be told.
    pub(super) fn spread(&self, records: &[RecordId]) -> BTreeSet<RecordId> {
        let has_spread =
            |id: &&RecordId| self.mempool.since(id).is_some_and(|since| since.after(SPREAD) <= self.host.now);
        records.iter().filter(has_spread).copied().collect()
    }

    /// Judges a proposal as soon as all of its block is here.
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
            // Nothing else bounds what is put together here, and what is judged has to fit the log and a message.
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

    /// A validator lacks records of a block that was proposed here. It is answered once a round: an answer may be as large as the
    /// block, and may be lost.
    pub(super) fn on_records_wanted(&mut self, from: SiteId, block: Hash, places: &[u16]) {
        if !self.committee.contains(&from) {
            return;
        }
        let message = match self.host.held.get(&block) {
            Some(held) if self.host.given.insert((from, block)) => {
                // Each once, whatever was asked for.
                let places: BTreeSet<usize> = places.iter().map(|place| usize::from(*place)).collect();
                let records = places.into_iter().filter_map(|place| held.block.records.get(place).cloned());
                LedgerMessage::RecordsGiven { block, records: List::first(records) }
            }
            Some(_) => return,
            // It was decided meanwhile, and comes with its certificate.
            None => self.status(),
        };
        self.host.outbox.say(Effect::Send { to: from, message });
    }

    /// Records that a proposed block was waiting for. Some of them may have come in another way since they were asked for.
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
        // Each is used once, however often it is named.
        let whole = records.into_inner().into_iter().map(|mention| match mention {
            Mention::Known(id) => given.remove(&Some(id)).map_or(Mention::Known(id), Mention::Whole),
            whole @ Mention::Whole(_) => whole,
        });
        let is_proposers = from == proposal.author;
        self.on_proposal(from, Proposed { proposal, header, records: List::first(whole) });
        // An id does not cover a signature: who bends one does not speak for who was asked.
        if !is_proposers && !self.host.held.contains_key(&block) {
            self.host.incomplete.entry(block).or_insert(asked);
        }
    }
}

/// What a record that is here adds to the encoding of its block. By itself it would begin with the version.
fn size_of(mention: &Mention) -> usize {
    match mention {
        Mention::Known(_) => 0,
        Mention::Whole(record) => encode(record).map_or(usize::MAX, |bytes| bytes.len() - 1),
    }
}
