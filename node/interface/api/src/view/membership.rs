//! Proposals that travel through the mesh, invitations of sites, and the validators' margin.

use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::{Hash, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A change that the validators must approve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProposedChange {
    /// A change of the membership: `{"put": MEMBER}`, `{"remove": SITE}` or `{"rotate": ROTATION}`.
    #[schema(value_type = HashMap<String, Value>)]
    Membership(Change),
    /// An amendment: `{"upgrade": {"rules": N}}`, `{"parameters": [{"key": KEY, "value": VALUE}]}` or
    /// `{"abandon": {"site": SITE, "restart": BOOLEAN}}`.
    #[schema(value_type = HashMap<String, Value>)]
    Mesh(MeshChange),
}

/// A request to send a proposal to the validators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Propose {
    /// The change.
    pub action: ProposedChange,
    /// Go ahead although too few validators would be connected, sites are too old, or a parameter is unknown.
    #[serde(default)]
    pub force: bool,
}

/// The state of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProposalState {
    /// It waits for approvals.
    Pending,
    /// The change is in the ledger.
    Committed,
    /// Too many validators rejected it, or its proposer withdrew it.
    Rejected,
    /// Another change of the same member or of the parameters came first.
    Superseded,
    /// It was not approved within seven days.
    Expired,
}

/// A proposal that this site has made, or was asked to approve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProposalView {
    /// Its id, the same at all sites.
    #[schema(value_type = String)]
    pub proposal: Hash,
    /// The change in words, by this site.
    pub what: String,
    /// The change.
    pub action: ProposedChange,
    /// Id of the proposing site.
    #[schema(value_type = String)]
    pub proposer: SiteId,
    /// The proposing site's name.
    pub proposer_name: String,
    /// Its state.
    pub state: ProposalState,
    /// When this site learned of it, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub created: Time,
    /// Names of the validators that have approved it, by the proposer.
    pub approved_by: Vec<String>,
    /// Names of the other validators, while it is pending.
    pub waiting_for: Vec<String>,
    /// The approvals that it needs.
    pub approvals_needed: usize,
    /// What is in its way, other than missing approvals.
    pub blocked: Option<String>,
    /// Whether it waits for an admin of this site.
    pub can_decide: bool,
}

/// A request to invite one site or several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Invite {
    /// `member`, the default, or `observer`.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub role: Option<Role>,
    /// Its lifetime: an hour by default, and at most seven days, or 365 with several uses.
    #[serde(default)]
    #[schema(value_type = Option<u64>)]
    pub expires_ms: Option<Millis>,
    /// Whether the new site may give commands to the operator's other sites; true by default.
    #[serde(default)]
    pub commands: Option<bool>,
    /// The number of sites that can join with it, at most 1,000; one by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uses: Option<usize>,
    /// Whether its sites get no vote, and are removed after a silence; false by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral: Option<bool>,
}

impl Invite {
    /// The default of `expires_ms`.
    pub const LIFETIME: Millis = Millis(3_600_000);
}

/// A new invitation. The site keeps only its public key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Invited {
    /// Its id.
    #[schema(value_type = String)]
    pub invitation: SiteId,
    /// The argument of `godwit join`. It is a secret.
    pub token: String,
    /// The whole command for the new machine.
    pub command: String,
    /// When it expires, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub expires: Time,
    /// Whether this site lacks the operator key, so that an admin of another site must approve the admission.
    pub needs_approval: bool,
}

/// The state of an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum InvitationState {
    /// A site can join with it.
    Open,
    /// As many sites as it admits have presented it.
    Used,
    /// Its time is over.
    Expired,
    /// An admin has revoked it.
    Revoked,
}

/// An invitation that this site has issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InvitationView {
    /// Its id.
    #[schema(value_type = String)]
    pub invitation: SiteId,
    /// `member` or `observer`.
    #[schema(value_type = String)]
    pub role: Role,
    /// Its state.
    pub state: InvitationState,
    /// The name of the last site that has used it.
    pub used_by: Option<String>,
    /// When it expires, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub expires: Time,
    /// The number of sites that it admits in all. Null means one.
    #[serde(default)]
    pub uses: Option<usize>,
    /// The names of the sites that have used it, oldest first.
    #[serde(default)]
    pub sites: Vec<String>,
    /// Whether its sites are ephemeral.
    #[serde(default)]
    pub ephemeral: bool,
}

/// The validators, as this site sees them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ValidatorsView {
    /// Number of validators.
    pub total: usize,
    /// Those that are connected and vote, this site included.
    pub up: usize,
    /// The quorum.
    pub needed: usize,
    /// How many more may fail; negative without a quorum.
    pub margin: i64,
    /// Names of those that are not connected, or abstain.
    pub down: Vec<String>,
    /// Whether the mesh has enough sites for four validators, and fewer validators.
    pub should_promote: bool,
}
