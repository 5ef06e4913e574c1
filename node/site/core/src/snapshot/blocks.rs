//! The views of blocks and records.

use godwit_api::view::{BlockView, RecordView};
use godwit_ledger::block::Committed;
use godwit_ledger::record::{SignedRecord, record_id};
use godwit_protocol::RecordId;

use super::Snapshot;
use crate::history::describe::summary;

impl Snapshot {
    pub fn block(&self, committed: &Committed) -> BlockView {
        let header = &committed.block.header;
        let view = |record: &SignedRecord| Some(self.record(record_id(&header.mesh, record).ok()?, record));
        BlockView {
            height: header.height.0,
            time: header.time,
            hash: header.hash(),
            parent: header.parent,
            state_root: header.state,
            proposer: header.proposer,
            proposer_name: self.history.site(&header.proposer),
            round: committed.certificate.round,
            signers: u32::try_from(committed.certificate.signatures.len()).unwrap_or(u32::MAX),
            records: committed.block.records.iter().filter_map(view).collect(),
        }
    }

    pub fn record(&self, id: RecordId, record: &SignedRecord) -> RecordView {
        let message = &record.body.message;
        RecordView {
            record: id,
            author: record.author,
            author_name: self.history.site(&record.author),
            kind: message.name().to_owned(),
            summary: summary(message, &self.history),
            message: message.untagged().clone(),
            attributes: message.attributes().clone(),
            actor: self.history.actor_of(message),
        }
    }
}
