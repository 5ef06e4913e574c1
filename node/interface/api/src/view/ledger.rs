//! Committed blocks and their records.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::{Hash, Message, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A committed block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockView {
    /// The block's height.
    pub height: u64,
    /// The block's time, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub time: Time,
    /// Hash of the block's header.
    #[schema(value_type = String)]
    pub hash: Hash,
    /// Hash of the previous block's header.
    #[schema(value_type = String)]
    pub parent: Hash,
    /// State root after the block.
    #[schema(value_type = String)]
    pub state_root: Hash,
    /// Id of the site that proposed the block.
    #[schema(value_type = String)]
    pub proposer: SiteId,
    /// The proposer's name.
    pub proposer_name: String,
    /// The consensus round that decided the block.
    pub round: u32,
    /// Number of precommits in this site's certificate for the block.
    pub signers: u32,
    /// The block's records, in order.
    pub records: Vec<RecordView>,
}

/// A record in a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordView {
    /// The record's id.
    #[schema(value_type = String)]
    pub record: RecordId,
    /// Id of the site that signed the record.
    #[schema(value_type = String)]
    pub author: SiteId,
    /// The author's name.
    pub author_name: String,
    /// The record's kind, such as `register`, `offer` or `bid`.
    pub kind: String,
    /// A one-line description, as free text.
    pub summary: String,
    /// The record's whole message.
    #[schema(value_type = Object)]
    pub message: Message,
    /// Its tagged attributes; absent if it has none.
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub attributes: Attributes,
    /// Who caused the record; absent if a policy did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<super::ActorView>,
}

/// The record that a request submitted to the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Appended {
    /// The record's id.
    #[schema(value_type = String)]
    pub record: RecordId,
}
