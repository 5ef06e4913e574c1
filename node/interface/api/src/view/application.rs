//! A container's specification, and whether it can move.

use godwit_options::RunOptions;
use godwit_protocol::{Bytes, ContainerId, Millis, OperatorId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Whether a container can move now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckView {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// Whether it has no obstacle. Whether a site has room for it, only the auction tells.
    pub movable: bool,
    /// The reasons why it cannot move.
    pub obstacles: Vec<ObstacleView>,
    /// Whether it is stopped, with its whole group.
    #[serde(default)]
    pub stopped: bool,
    /// Whether a migration with `restart` is open to it, which obstacles in its processes do not hinder.
    #[serde(default)]
    pub restartable: bool,
    /// The memory that would move.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// The processes that would move.
    pub processes: usize,
    /// The files and connections that would move, with those of its group. A site of 0.4.0 does not count them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataView>,
    /// The downtime that its site predicts, from the handoffs that it has received.
    #[schema(value_type = u64)]
    pub predicted_downtime_ms: Millis,
    /// Its kernel state by process id, if that was asked for: limits, namespaces, timers, threads and descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub inventory: Option<serde_json::Value>,
    /// The way in which a container with devices or hooks would move: `alive`, `driver`, `hooks` or `restart`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub way: Option<godwit_protocol::device::MoveWay>,
    /// The obstacles that its `before-move` hook must end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_to_hook: Vec<String>,
    /// How its processes can get to each site that runs containers, apart from `obstacles`. Empty if no memory would move.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<super::SitePassage>,
    /// The baseline under which its processes run. A clause follows if they need more than that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub baseline: Option<String>,
    /// The baseline with which it would reach more of those sites, or return from more, after a restart at its site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advised_baseline: Option<String>,
    /// What each of its commits waits for under `restart` or `resume`. Absent if no site could be its standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_cost: Option<CommitCostView>,
}

/// The round trip for which a reply waits after a sync, besides the standby's disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CommitCostView {
    /// Whether the container's replies wait now.
    pub applies: bool,
    /// The name of its standby, or else of the site that would probably get that role.
    pub standby_name: String,
    /// The measured round trip to that site, in microseconds.
    pub round_trip_us: Option<u32>,
}

/// The files and connections that count in a predicted downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataView {
    /// The files, directories and links in the writable layer and the volumes.
    pub files: u64,
    /// Their size.
    #[schema(value_type = u64)]
    pub file_bytes: Bytes,
    /// The bytes that are written to them each second.
    pub changed_bytes_per_s: u64,
    /// The established TCP connections.
    pub connections: u32,
}

/// One reason why a container cannot move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ObstacleView {
    /// A sentence that names the process and the object.
    pub problem: String,
    /// What would let it move.
    pub remedy: String,
}

/// How a container is run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpecView {
    /// Its host name.
    pub hostname: String,
    /// Whether it is on the network that all operators share.
    #[serde(default)]
    pub shared_network: Option<bool>,
    /// Its published ports; `options.network.port_addresses` limits them to addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<super::Port>,
    /// The same ports, with the sites at which they answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub published: Vec<super::PortView>,
    /// The arguments that replace the image's `CMD`.
    pub command: Vec<String>,
    /// The environment variables given at deployment.
    pub env: Vec<String>,
    /// The volumes without a name that were given at deployment.
    pub volumes: Vec<String>,
    /// Its options, with the image's health check where it has none of its own, and without the content of its files.
    pub options: RunOptions,
    /// The id of the site that defined its service, if it was started for one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub service_site: Option<SiteId>,
    /// That site's operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub service_operator: Option<OperatorId>,
    /// The reason why it does not run or is unhealthy, or its failure of the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<super::EndingView>,
    /// Its service's name in its Compose file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compose_service: Option<String>,
    /// The ports that its image exposes, such as `80/tcp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exposed: Vec<String>,
    /// The time at which its present site has created it, in ms since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub created_ms: Option<Time>,
}
