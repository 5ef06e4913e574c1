//! The recovery of a quorum that is lost for good.

use godwit_protocol::Hash;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to continue the ledger without some validators.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Recover {
    /// The validators that are lost for good, by name, id or unique id prefix. Their keys are banned.
    pub lost: Vec<String>,
    /// Only say what would happen.
    pub dry_run: bool,
}

/// The acceptance of a recovery by a site's root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AcceptRecovery {
    /// The id of its plan, or the hash of its block.
    #[schema(value_type = String)]
    pub hash: Hash,
}

impl AcceptRecovery {
    #[must_use]
    pub fn from_fields(hash: Hash) -> Self {
        Self { hash }
    }
}

/// A recovery that is planned or done. Sites and containers are given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RecoveryView {
    /// The id by which other sites accept it.
    #[schema(value_type = String)]
    pub plan: Hash,
    /// The height of its block.
    pub height: u64,
    /// The hash of its block, which auditors and vehicles need; absent in a dry run.
    #[schema(value_type = Option<String>)]
    pub block: Option<Hash>,
    /// Whether this site's operator key signs it. The sites and vehicles that obey that key then follow by themselves.
    pub signed_by_operator: bool,
    /// The validators that it bans.
    pub lost: Vec<String>,
    /// The validators after it.
    pub validators: Vec<String>,
    /// The sites that have accepted it, and sign their last blocks.
    pub taking_part: Vec<String>,
    /// The sites that answer, and whose roots have yet to accept it.
    pub must_accept: Vec<String>,
    /// The other members, which do not answer.
    pub silent: Vec<String>,
    /// The containers that stay as they are.
    pub kept: Vec<String>,
    /// The containers of the lost sites.
    pub at_lost_sites: Vec<String>,
    /// The containers that a site which takes no part may have got. They stay frozen until a reclaim.
    pub in_doubt: Vec<String>,
}
