//! Submits records, and reads blocks and proofs.

use godwit_ledger::block::{Committed, Height};
use godwit_ledger::record::record_id;
use godwit_protocol::{Message, RecordId};
use tokio::sync::oneshot;

use super::settled;
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{BlockView, RecordView};
use crate::daemon::{Fatal, Host, history};

/// Blocks in one answer.
const BLOCKS_MAX: u16 = 256;

impl Host {
    pub(super) fn submit(&mut self, message: Message, reply: Reply<RecordId>) -> Result<(), Fatal> {
        let id = self.append(message)?;
        let (fate, told) = oneshot::channel();
        self.waiting.insert(id, fate);
        tokio::spawn(async move { reply.send(settled(told.await).map(|()| id)) });
        Ok(())
    }

    pub(super) fn log(&self, from: Height, most: u16) -> Result<Vec<BlockView>, ApiProblem> {
        let blocks = self.ledger.blocks(from, most.min(BLOCKS_MAX)).map_err(|error| ApiProblem::failed(&error))?;
        Ok(blocks.into_iter().map(|committed| self.block(&committed)).collect())
    }

    pub(super) fn prove(&self, record: &RecordId) -> Result<Vec<u8>, ApiProblem> {
        let bundle = self.ledger.prove(record).map_err(|error| ApiProblem::failed(&error))?;
        let bundle = bundle.ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, format!("record {record} is not in the ledger"))
                .remedy("`godwit log` lists the records")
        })?;
        bundle.to_bytes().map_err(|error| ApiProblem::failed(&error))
    }

    fn block(&self, committed: &Committed) -> BlockView {
        let header = &committed.block.header;
        let records = committed
            .block
            .records
            .iter()
            .filter_map(|record| {
                let message = &record.body.message;
                Some(RecordView {
                    record: record_id(&header.mesh, record).ok()?,
                    author: record.author,
                    author_name: self.history.site(&record.author),
                    kind: message.name().to_owned(),
                    summary: history::describe::summary(message, &self.history),
                    message: message.untagged().clone(),
                    attributes: message.attributes().clone(),
                })
            })
            .collect();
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
            records,
        }
    }
}
