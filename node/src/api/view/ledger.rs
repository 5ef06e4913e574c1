//! Committed blocks and their records.

use godwit_protocol::{Hash, Message, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A committed block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BlockView {
    /// Its height.
    pub height: u64,
    /// Its time, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub time: Time,
    /// Hash of its header.
    #[schema(value_type = String)]
    pub hash: Hash,
    /// Hash of the header before.
    #[schema(value_type = String)]
    pub parent: Hash,
    /// Root of the state after it.
    #[schema(value_type = String)]
    pub state_root: Hash,
    /// Who built it.
    #[schema(value_type = String)]
    pub proposer: SiteId,
    /// That site's name.
    pub proposer_name: String,
    /// The round in which it was decided.
    pub round: u32,
    /// Validators whose precommit the certificate at this site holds.
    pub signers: u32,
    /// What it holds, in order.
    pub records: Vec<RecordView>,
}

/// A record in a block.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordView {
    /// Its id.
    #[schema(value_type = String)]
    pub record: RecordId,
    /// Who appended it.
    #[schema(value_type = String)]
    pub author: SiteId,
    /// That site's name.
    pub author_name: String,
    /// Its kind: register, offer, bid and so on.
    pub kind: String,
    /// One line for people.
    pub summary: String,
    /// All of it.
    #[schema(value_type = Object)]
    pub message: Message,
}

/// The record that was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Appended {
    /// Its id.
    #[schema(value_type = String)]
    pub record: RecordId,
}
