//! Containers and their logs.

use std::net::Ipv6Addr;

use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Address, Bytes, ClientId, ContainerId, Epoch, ImageId, MilliCpu, Millis, OfferId, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::error::ApiProblem;

/// Where a container stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerState {
    /// It runs at its owner. Of another site's container this is what the ledger implies.
    Running,
    /// It runs and is offered.
    Moving,
    /// It stands still in a handoff.
    Frozen,
    /// It was stopped.
    Stopped,
    /// Its owner cannot run it: see the site's health.
    Failed,
    /// Its site, or the engine there, does not answer, or has yet to be heard.
    Unknown,
}

/// A container of the mesh.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContainerView {
    /// Its id in the whole mesh.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// For people.
    pub name: String,
    /// The image by the name it was deployed by.
    pub image: String,
    /// The image by content.
    #[schema(value_type = String)]
    pub image_id: ImageId,
    /// The site that owns it.
    #[schema(value_type = String)]
    pub owner: SiteId,
    /// That site's name.
    pub owner_name: String,
    /// Whether that is the site that answers.
    pub local: bool,
    /// How often it has changed owners, plus one.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// Where it stands.
    pub state: ContainerState,
    /// Its own address.
    #[schema(value_type = String)]
    pub address: Address,
    /// Its own IPv6 address.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub address_v6: Option<Ipv6Addr>,
    /// Whether its state moves.
    #[schema(value_type = String)]
    pub kind: Kind,
    /// How its state moves.
    #[schema(value_type = String)]
    pub mode: Mode,
    /// Processor time it may use, in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Memory it may use.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
    /// GPUs it needs.
    pub gpu: u16,
    /// The longest delay its users tolerate.
    #[schema(value_type = u64)]
    pub max_delay_ms: Millis,
    /// The longest standstill in a move; 0 is any.
    #[schema(value_type = u64)]
    pub max_downtime_ms: Millis,
    /// For how long after a move it may depend on its source; 0 is any.
    #[schema(value_type = u64)]
    pub max_dependency_ms: Millis,
    /// Measured use; only of a running container of the site that answers.
    pub usage: Option<UsageView>,
    /// Whose signal reports may move it.
    #[schema(value_type = Vec<String>)]
    pub clients: Vec<ClientId>,
    /// The open offer, if there is one.
    #[schema(value_type = Option<String>)]
    pub offer: Option<OfferId>,
}

/// What a container uses now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsageView {
    /// Processor time in thousandths of a core.
    #[schema(value_type = u32)]
    pub cpu_m: MilliCpu,
    /// Memory.
    #[schema(value_type = u64)]
    pub memory_bytes: Bytes,
}

/// One of the objects that a log is sent as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum LogItem {
    /// The next line.
    Line(LogLine),
    /// The last object of a log that could not be sent to its end.
    Cut(ApiProblem),
}

/// A line that a container wrote.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogLine {
    /// Where it wrote it.
    pub stream: Stream,
    /// The line without its end; bytes that are not UTF-8 are replaced.
    pub line: String,
}

/// A container's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}
