//! The site itself, its health, and its view of the other members.

use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{Address, ContainerId, Hash, MeshId, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The site at a glance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatusView {
    /// Its key.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// Its name in the membership; empty if it is no member.
    pub name: String,
    /// What it may do in the mesh; absent if it is no member (yet, or any more).
    #[schema(value_type = Option<String>)]
    pub role: Option<Role>,
    /// The version of the program.
    pub version: String,
    /// How long it has been running.
    #[schema(value_type = u64)]
    pub uptime_ms: Millis,
    /// The mesh.
    #[schema(value_type = String)]
    pub mesh: MeshId,
    /// The mesh's name.
    pub mesh_name: String,
    /// Height of the last committed block.
    pub height: u64,
    /// Hash of its header; zeros at genesis.
    #[schema(value_type = String)]
    pub tip: Hash,
    /// Root of the state after it: equal on all sites at equal heights.
    #[schema(value_type = String)]
    pub state_root: Hash,
    /// Its time.
    #[schema(value_type = u64)]
    pub block_time: Time,
    /// Members of the mesh.
    pub members: u32,
    /// Validators among them.
    pub validators: u32,
    /// Members connected to this site.
    pub peers: u32,
    /// Containers that this site owns.
    pub containers: u32,
    /// Open offers in the mesh.
    pub open_offers: u32,
    /// Whether an operator empties it.
    pub draining: bool,
    /// Whether it is a validator that does not vote, since it may have forgotten what it said.
    #[serde(default)]
    pub abstains: bool,
    /// The first block that it keeps.
    #[serde(default = "first_height")]
    pub base: u64,
    /// Where other sites route its containers' traffic.
    #[schema(value_type = String)]
    pub address: Address,
    /// The multiaddresses it listens on.
    pub listening: Vec<String>,
    /// Whether other sites can connect to these; absent while that is not known.
    #[serde(default)]
    pub reachable: Option<bool>,
    /// The names of the sites that relay for it, if others cannot connect to it.
    #[serde(default)]
    pub relays: Vec<String>,
}

const fn first_height() -> u64 {
    1
}

/// Whether the site is well.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthView {
    /// No problems.
    pub healthy: bool,
    /// What is wrong, with what to do about it.
    pub problems: Vec<Problem>,
    /// What is no fault of the site, and may need the operator: containers that are stopped.
    #[serde(default)]
    pub notes: Vec<Problem>,
}

/// Something that needs the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// What is wrong.
    pub problem: String,
    /// What to do.
    pub remedy: Option<String>,
}

/// A member and its last capacity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SiteView {
    /// Its key.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// Its name.
    pub name: String,
    /// What it may do.
    #[schema(value_type = String)]
    pub role: Role,
    /// Whether it is the site that answers.
    pub local: bool,
    /// Whether this site is connected to it.
    pub connected: bool,
    /// The name of the site that relays this connection; absent if it is direct.
    #[serde(default)]
    pub relay: Option<String>,
    /// Containers that it owns.
    pub containers: u32,
    /// How packets for its containers get there from the site that answers; absent for that one, and until it was heard of.
    #[serde(default)]
    pub route: Option<RouteView>,
    /// The last block that it has, by its last gossip; absent if none came.
    pub height: Option<u64>,
    /// Its last gossip; absent if none came.
    pub capacity: Option<CapacityView>,
}

/// How packets get to another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RouteView {
    /// The kernel routes them there: both are on one network.
    Direct,
    /// Inside the mesh's connections.
    Tunnel,
}

/// What a site said of its resources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CapacityView {
    /// How old it is.
    #[schema(value_type = u64)]
    pub age_ms: Millis,
    /// Too old to count on.
    pub stale: bool,
    /// Where traffic for its containers goes.
    #[schema(value_type = String)]
    pub address: Address,
    /// Its operator's network label.
    pub network: String,
    /// Processors in thousandths of a core.
    pub cpu_m: ShareView,
    /// Memory.
    pub memory_bytes: ShareView,
    /// GPUs.
    pub gpu: ShareView,
    /// False while it is drained.
    pub accepting: bool,
}

/// How much there is, is used and is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShareView {
    /// All of it.
    pub total: u64,
    /// Measured use.
    pub used: u64,
    /// Promised to containers that are on their way.
    pub reserved: u64,
}

/// The membership in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MembersView {
    /// The number of changes so far: an approval names it.
    pub epoch: u64,
    /// Signatures that a change needs: more than two thirds of the validators.
    pub approvals_needed: u32,
    /// Everybody.
    #[schema(value_type = Vec<Object>)]
    pub members: Vec<Member>,
    /// Those that contradicted themselves and only vote, until they are removed or put back.
    #[schema(value_type = Vec<String>)]
    pub suspended: Vec<SiteId>,
}

/// The site is to be emptied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// False ends it.
    pub on: bool,
}

/// What a drain does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Draining {
    /// Whether it is on.
    pub on: bool,
    /// What is still here: containers that the site owns, those that have left it and still lack memory, and those that
    /// may come to it.
    #[schema(value_type = Vec<String>)]
    pub containers: Vec<ContainerId>,
}
