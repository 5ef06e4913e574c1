//! The site itself, its health, and its view of the other members.

use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{Address, ContainerId, Hash, MeshId, Millis, OperatorId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AnnouncedView, ValidatorsView};

/// The status of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatusView {
    /// The site's id, which is its public key.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name; empty if it is not a member.
    pub name: String,
    /// `validator`, `member` or `observer`; null if the site is not a member.
    #[schema(value_type = Option<String>)]
    pub role: Option<Role>,
    /// The program's version.
    pub version: String,
    /// The newest rules that the program supports. A site of 0.4.0 leaves this out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub newest_rules: Option<u16>,
    /// Time since the site started.
    #[schema(value_type = u64)]
    pub uptime_ms: Millis,
    /// The mesh's id.
    #[schema(value_type = String)]
    pub mesh: MeshId,
    /// The mesh's name.
    pub mesh_name: String,
    /// The rules version in force.
    pub rules: u16,
    /// Height of the last committed block.
    pub height: u64,
    /// Hash of the last block's header; zeros at genesis.
    #[schema(value_type = String)]
    pub tip: Hash,
    /// State root after the last block; equal on all sites at the same height.
    #[schema(value_type = String)]
    pub state_root: Hash,
    /// Time of the last block, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub block_time: Time,
    /// Number of members.
    pub members: u32,
    /// Number of validators.
    pub validators: u32,
    /// Number of members connected to this site.
    pub peers: u32,
    /// Number of containers that this site owns.
    pub containers: u32,
    /// Number of open offers in the mesh.
    pub open_offers: u32,
    /// Number of containers of which this site has a warm copy.
    #[serde(default)]
    pub warm_copies: u32,
    /// Memory that the warm copies take.
    #[serde(default)]
    pub warm_bytes: u64,
    /// Memory that the warm copies may take.
    #[serde(default)]
    pub warm_budget_bytes: u64,
    /// The settings for containers that name no limits.
    #[serde(default)]
    pub default_limits: super::DefaultLimitsView,
    /// Whether the site is draining.
    pub draining: bool,
    /// Whether the site is a validator that does not vote because it may have lost the record of its votes.
    #[serde(default)]
    pub abstains: bool,
    /// Height of the oldest block that the site keeps.
    #[serde(default = "first_height")]
    pub base: u64,
    /// The names of the archives that the site knows, also of those that are off.
    #[serde(default)]
    pub archives: Vec<String>,
    /// The IPv4 address to which other sites route this site's containers.
    #[schema(value_type = String)]
    pub address: Address,
    /// The multiaddresses that the site listens on.
    pub listening: Vec<String>,
    /// Whether other sites can dial those addresses; null while unknown.
    #[serde(default)]
    pub reachable: Option<bool>,
    /// Names of the sites that relay for this site if it cannot be dialled.
    #[serde(default)]
    pub relays: Vec<String>,
    /// Names of the neighbours that this site has chosen in a large mesh; null in a mesh whose sites all connect.
    #[serde(default)]
    pub neighbours: Option<Vec<String>>,
    /// The public key of the operator whose mandate this site has.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub operator: Option<OperatorId>,
    /// The dashboard's address; null without `api_listen`.
    #[serde(default)]
    pub dashboard: Option<String>,
}

const fn first_height() -> u64 {
    1
}

/// The health of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthView {
    /// True if there are no problems.
    pub healthy: bool,
    /// The site's problems.
    pub problems: Vec<Problem>,
    /// Conditions that are not faults but may need the operator, such as stopped containers.
    #[serde(default)]
    pub notes: Vec<Problem>,
    /// The validators that are up, and the margin that is left.
    #[serde(default)]
    pub validators: Option<ValidatorsView>,
    /// The last backup of each of the site's containers that has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<super::BackupAge>,
}

/// A condition that needs the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// The condition.
    pub problem: String,
    /// The suggested fix, if any.
    pub remedy: Option<String>,
}

/// A member, as this site sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SiteView {
    /// The member's id, which is its public key.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The member's name.
    pub name: String,
    /// `validator`, `member` or `observer`.
    #[schema(value_type = String)]
    pub role: Role,
    /// Whether the member is this site.
    pub local: bool,
    /// Whether this site is connected to the member.
    pub connected: bool,
    /// Name of the site that relays the connection; null if it is direct.
    #[serde(default)]
    pub relay: Option<String>,
    /// Number of containers that the member owns.
    pub containers: u32,
    /// The route to the member's containers; null for this site.
    #[serde(default)]
    pub route: Option<RouteView>,
    /// The member's ledger height in its last gossip; null without gossip.
    pub height: Option<u64>,
    /// The member's last gossiped capacity; null without gossip.
    pub capacity: Option<CapacityView>,
    /// Its versions and host; absent if it is silent.
    #[serde(default)]
    pub announced: Option<AnnouncedView>,
    /// Its inputs to placement; null if it has announced none.
    #[serde(default)]
    pub placement: Option<super::PlacementView>,
    /// The public key of its operator; null if it has none, or the mesh's rules record none.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub operator: Option<OperatorId>,
    /// Its labels, as `KEY=VALUE`. They are its own claim.
    #[serde(default)]
    pub labels: Vec<String>,
    /// The operator key that has revoked its last mandate.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub revoked_by: Option<OperatorId>,
    /// Whether its last mandate is for commands to its operator's other sites.
    #[serde(default)]
    pub gives_commands: bool,
    /// The operator keys whose successors it has accepted.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub replaced_operators: Vec<OperatorId>,
    /// Whether it is not of this site's operator; false if the mesh's rules record no operators.
    #[serde(default)]
    pub foreign: bool,
    /// Its GPUs and other CDI devices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<super::DeviceView>,
}

/// The route of container traffic to another site: always the encrypted `tunnel`. Only a site of 0.4.0 answers `direct`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RouteView {
    /// Unencrypted, from a site of 0.4.0 to another on its network.
    Direct,
    /// Inside the mesh's connections.
    Tunnel,
}

/// The resources that a site last gossiped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CapacityView {
    /// Age of the gossip.
    #[schema(value_type = u64)]
    pub age_ms: Millis,
    /// Whether the gossip is too old to rely on.
    pub stale: bool,
    /// The IPv4 address to which the site's containers are routed.
    #[schema(value_type = String)]
    pub address: Address,
    /// The site's network label.
    pub network: String,
    /// CPU, in thousandths of a core.
    pub cpu_m: ShareView,
    /// Memory, in bytes.
    pub memory_bytes: ShareView,
    /// GPUs.
    pub gpu: ShareView,
    /// Whether the site accepts containers; false while it drains or has no engine.
    pub accepting: bool,
}

/// The total, used and reserved amounts of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShareView {
    /// The site's total.
    pub total: u64,
    /// Measured use.
    pub used: u64,
    /// Reserved for incoming containers.
    pub reserved: u64,
}

/// The current membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MembersView {
    /// Number of membership changes so far. An approval is valid for one epoch.
    pub epoch: u64,
    /// Signatures that a change needs: a quorum of the validators.
    pub approvals_needed: u32,
    /// Whether exactly two thirds of the validators are a quorum while they have one operator. Otherwise it takes more.
    #[serde(default)]
    pub two_thirds_suffice: bool,
    /// All members, each with `site`, `role`, `name` and `addresses`.
    #[schema(value_type = Vec<Object>)]
    pub members: Vec<Member>,
    /// Ids of the members suspended for equivocation. They can only vote until they are removed or readmitted.
    #[schema(value_type = Vec<String>)]
    pub suspended: Vec<SiteId>,
}

/// A request to start or stop draining.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// True starts draining, false stops it.
    pub on: bool,
}

/// The progress of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Draining {
    /// Whether the site is draining.
    pub on: bool,
    /// Ids of the remaining containers: those that the site owns, those that left it and are still in post-copy, and
    /// those that may still arrive.
    #[schema(value_type = Vec<String>)]
    pub containers: Vec<ContainerId>,
}
