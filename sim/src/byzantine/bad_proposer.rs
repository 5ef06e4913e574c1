//! Proposes invalid blocks: a wrong state root, a time before the parent's, a duplicate record, a record that violates
//! its precondition, or a valid block with forged signatures.

use godwit_ledger::block::Block;
use godwit_ledger::replica::{LedgerMessage, Proposed};
use godwit_protocol::bounded::List;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{ContainerId, Message, SiteId, Time};

use super::{Byzantine, Scene, stray};

#[derive(Debug)]
pub(super) struct BadProposer;

impl Byzantine for BadProposer {
    fn say(&mut self, scene: &mut Scene<'_>, _: SiteId, message: LedgerMessage) -> Vec<LedgerMessage> {
        let LedgerMessage::Proposal(proposed) = message else { return vec![message] };
        if !scene.is_own(&proposed) || scene.dice.chance(3_000) {
            return vec![LedgerMessage::Proposal(proposed)];
        }
        let Some(mut block) = proposed.block() else { return vec![LedgerMessage::Proposal(proposed)] };
        let proposal = proposed.proposal.body;
        match scene.dice.below(5) {
            0 => block.header.state = stray(scene.dice),
            1 => block.header.time = Time(scene.state.time().0.saturating_sub(1)),
            2 => {
                let records = block.records.clone().into_inner();
                block.records = List::first([&records[..], &records[..]].concat());
            }
            // Under the hash of the good one, which others may have had whole.
            3 => {
                let mut records = block.records.into_inner();
                records.iter_mut().for_each(|record| record.signature.0[0] ^= 1);
                let bent = Block { header: block.header, records: List::first(records) };
                return vec![LedgerMessage::Proposal(Box::new(Proposed::whole(proposed.proposal, bent)))];
            }
            _ => {
                let mut records = block.records.clone().into_inner();
                let retire = Message::Retire(Retire { container: ContainerId(scene.dice.bytes()) });
                records.push(scene.record(retire).into_signed());
                block.records = List::first(records);
            }
        }
        vec![scene.propose(&proposal, block)]
    }
}
