//! Searches of the ledger's records, and checks of proofs.

use godwit_protocol::{ContainerId, MeshId, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::RecordView;

/// The conditions of a search. A record must meet all that are given.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct RecordQuery {
    /// The record's id, or a prefix of it. An index finds it at any height.
    pub id: Option<String>,
    /// Name, id or id prefix of the container that the record is about.
    pub container: Option<String>,
    /// Name, id or id prefix of the site that signed the record.
    pub site: Option<String>,
    /// The record's kind, such as `register`, `offer` or `receipt`.
    pub kind: Option<String>,
    /// Text in the record's kind, summary or names, in any case; or a prefix of its own, its offer's or its container's id.
    pub text: Option<String>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
    /// The most records on a page, 1 to 200; 50 by default.
    pub most: Option<u16>,
    /// The user who caused the record, or a Kubernetes object's `NAMESPACE/NAME`.
    pub user: Option<String>,
    /// The hashes under which this site has written that user into the ledger, if the caller may know them.
    #[serde(skip)]
    pub user_hashes: Vec<String>,
    /// The earliest block time, in ms since the Unix epoch.
    pub since_ms: Option<u64>,
    /// The latest block time, in ms since the Unix epoch.
    pub until_ms: Option<u64>,
}

/// A page of matching records. The work for one page is bounded, so a short or empty page may have a `next`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecordPage {
    /// The records, newest first.
    pub records: Vec<FoundRecord>,
    /// The cursor for older records; null once the oldest block of this site was searched.
    pub next: Option<String>,
    /// The lowest height that was searched.
    pub searched_to: u64,
}

/// A record with its place in the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FoundRecord {
    /// The block's height.
    pub height: u64,
    /// The block's time, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub time_ms: Time,
    /// The record's place in the block, from 0.
    pub index: u32,
    /// Id of the container that the record is about, if any.
    #[schema(value_type = Option<String>)]
    pub container: Option<ContainerId>,
    /// The record.
    pub record: RecordView,
    /// The name of the container that the record is about, or the beginning of its id.
    #[serde(default)]
    pub container_name: Option<String>,
}

/// The result of checking a proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProofCheck {
    /// Whether the proof is sound and of this mesh.
    pub valid: bool,
    /// Why it is not valid.
    pub problem: Option<String>,
    /// The facts that a sound proof establishes, of whichever mesh.
    pub proved: Option<ProvedRecord>,
}

/// The record that a proof shows to be committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProvedRecord {
    /// Id of the mesh that committed it.
    #[schema(value_type = String)]
    pub mesh: MeshId,
    /// Whether that is this site's mesh.
    pub this_mesh: bool,
    /// The record's id.
    #[schema(value_type = String)]
    pub record: RecordId,
    /// Id of the site that signed the record.
    #[schema(value_type = String)]
    pub author: SiteId,
    /// The author's name, or the beginning of its id.
    pub author_name: String,
    /// The block's height.
    pub height: u64,
    /// The block's time, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub time_ms: Time,
    /// The record's kind.
    pub kind: String,
    /// A one-line description, as free text.
    pub summary: String,
    /// Number of validators that signed the block.
    pub signers: usize,
    /// Number of validators at that height.
    pub validators: usize,
    /// Id of the container that the record is about, if it is of this mesh and the caller may see it.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub container: Option<ContainerId>,
    /// The name of the container that the record is about, or the beginning of its id.
    #[serde(default)]
    pub container_name: Option<String>,
    /// Who caused the record; absent if a policy did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<super::ActorView>,
}
