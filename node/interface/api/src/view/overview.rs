//! The compact view of the whole mesh that the dashboard's first page shows, and its changes.

use godwit_protocol::record::membership::Role;
use godwit_protocol::vehicle::Position;
use godwit_protocol::{ClientId, ContainerId, MeshId, OfferId, SiteId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ContainerState, ContainerView, OfferState, ShareView};

/// The mesh as this site sees it. Each list is sorted by id.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Overview {
    /// This site's clock, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub now_ms: Time,
    /// This site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The mesh's id.
    #[schema(value_type = String)]
    pub mesh: MeshId,
    /// The mesh's name.
    pub mesh_name: String,
    /// Height of the last committed block.
    pub height: u64,
    /// The rules version in force.
    pub rules: u16,
    /// The caller's containers, counted by state.
    pub totals: ContainerTotals,
    /// All members.
    pub sites: Vec<OverviewSite>,
    /// The caller's containers; empty with `containers=false`.
    pub containers: Vec<OverviewContainer>,
    /// The enrolled clients, and others that this site hears. A tenant gets those of its containers.
    pub vehicles: Vec<OverviewVehicle>,
    /// Open handoffs, and those that ended in the last 10 s.
    pub handoffs: Vec<OverviewHandoff>,
}

/// The entries of an `Overview` that are new, changed or gone since the previous event.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OverviewChanges {
    /// This site's clock, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub now_ms: Time,
    /// Height of the last committed block.
    pub height: u64,
    /// The rules version in force.
    pub rules: u16,
    /// The caller's containers, counted by state.
    pub totals: ContainerTotals,
    /// New and changed sites.
    pub sites: Vec<OverviewSite>,
    /// New and changed containers.
    pub containers: Vec<OverviewContainer>,
    /// New and changed vehicles.
    pub vehicles: Vec<OverviewVehicle>,
    /// New and changed handoffs.
    pub handoffs: Vec<OverviewHandoff>,
    /// The entries that are gone.
    pub removed: OverviewRemoved,
}

/// Ids of the entries that have left an `Overview`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OverviewRemoved {
    /// Site ids.
    #[schema(value_type = Vec<String>)]
    pub sites: Vec<SiteId>,
    /// Container ids.
    #[schema(value_type = Vec<String>)]
    pub containers: Vec<ContainerId>,
    /// Client ids.
    #[schema(value_type = Vec<String>)]
    pub vehicles: Vec<ClientId>,
    /// Offer ids.
    #[schema(value_type = Vec<String>)]
    pub handoffs: Vec<OfferId>,
}

/// The data of an event of `GET /v1/overview/events`: first an `overview`, then `changes`.
#[derive(Clone, Debug, PartialEq, Serialize, ToSchema)]
#[serde(untagged)]
pub enum OverviewEvent {
    /// The whole overview.
    Overview(Overview),
    /// The difference to the previous event.
    Changes(OverviewChanges),
}

/// Numbers of containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContainerTotals {
    /// In any state.
    pub containers: u32,
    /// In the state `running`.
    pub running: u32,
    /// In the state `moving`.
    pub moving: u32,
    /// In the state `frozen`.
    pub frozen: u32,
    /// In the state `stopped`.
    pub stopped: u32,
    /// In the state `failed`.
    pub failed: u32,
    /// In the state `unknown`.
    pub unknown: u32,
}

/// The condition of a site.
///
/// - `green`: it is heard and has room.
/// - `red`: it is heard, but is over this site's thresholds, draining, suspended or without its engine.
/// - `away`: it is not heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SiteCondition {
    /// Heard, with room.
    Green,
    /// Heard, and takes no containers.
    Red,
    /// Not heard.
    Away,
}

/// A WGS 84 position.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct LatLon {
    /// Latitude in degrees.
    pub lat: f64,
    /// Longitude in degrees.
    pub lon: f64,
}

impl LatLon {
    /// None for a position that is not on the Earth: members and clients can sign any numbers.
    #[must_use]
    pub fn of(position: Position) -> Option<Self> {
        let (lat, lon) = (f64::from(position.lat_e7) / 1e7, f64::from(position.lon_e7) / 1e7);
        (lat.abs() <= 90.0 && lon.abs() <= 180.0).then_some(Self { lat, lon })
    }
}

/// A site's resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OverviewLoad {
    /// CPU, in thousandths of a core.
    pub cpu_m: ShareView,
    /// Memory, in bytes.
    pub memory_bytes: ShareView,
    /// GPUs.
    pub gpu: ShareView,
}

/// A member in an `Overview`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OverviewSite {
    /// The member's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The member's name.
    pub name: String,
    /// `validator`, `member` or `observer`.
    #[schema(value_type = String)]
    pub role: Role,
    /// The member's condition.
    pub state: SiteCondition,
    /// Why it is red or away.
    pub reason: Option<String>,
    /// Whether it is draining.
    pub draining: bool,
    /// The position that it announced last.
    pub position: Option<LatLon>,
    /// The class that it announced last.
    pub class: Option<String>,
    /// Whether it has announced that it sleeps.
    pub asleep: bool,
    /// The Kubernetes cluster of which it is a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// The public key of its operator; null if it has none, or the mesh's rules record none.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub operator: Option<godwit_protocol::OperatorId>,
    /// Its labels, as `KEY=VALUE`. They are its own claim.
    #[serde(default)]
    pub labels: Vec<String>,
    /// Number of the caller's containers that it owns.
    pub containers: u32,
    /// Its last gossiped resources; null while it is away.
    pub load: Option<OverviewLoad>,
    /// Whether it is not of this site's operator; false if the mesh's rules record no operators.
    #[serde(default)]
    pub foreign: bool,
}

/// A container in an `Overview`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OverviewContainer {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// The image reference given at deployment.
    pub image: String,
    /// Id of the site that owns it.
    #[schema(value_type = String)]
    pub owner: SiteId,
    /// The container's state.
    pub state: ContainerState,
    /// The container's tenant; null for the default tenant.
    pub tenant: Option<String>,
    /// The reason why it does not run or is unhealthy, or its failure of the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<super::EndingView>,
    /// The time of a change that its site has made while it was cut off, and that the ledger does not have yet, in ms since the
    /// Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub pending_since_ms: Option<Time>,
    /// Why it has not been started since a reboot stopped it, as free text that follows "waits for".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<String>,
    /// Whether a new revision is on trial.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub updating: bool,
    /// Whether it sleeps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub asleep: bool,
    /// Whether it is cut off and paused, because its site has no lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Whether another operator's site registered the container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub foreign: bool,
    /// The result of its health check; absent if it has none, or does not run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<super::Health>,
    /// Its published ports, and where they answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<super::PortView>,
}

/// A client in an `Overview`. A site hears the clients that it serves, and those of its containers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OverviewVehicle {
    /// The client's id.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// The client's name, or the beginning of its id if it is not enrolled.
    pub name: String,
    /// Id of the site that it is attached to; null if this site has not heard of it for a minute.
    #[schema(value_type = Option<String>)]
    pub serving: Option<SiteId>,
    /// Its last position, if that is at most a minute old.
    pub position: Option<LatLon>,
    /// Ids of the caller's containers that it is bound to.
    #[schema(value_type = Vec<String>)]
    pub containers: Vec<ContainerId>,
}

/// A handoff in an `Overview`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OverviewHandoff {
    /// The offer's id.
    #[schema(value_type = String)]
    pub offer: OfferId,
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub container_name: String,
    /// Id of the offering site.
    #[schema(value_type = String)]
    pub source: SiteId,
    /// Id of the current attempt's target; null before the award.
    #[schema(value_type = Option<String>)]
    pub target: Option<SiteId>,
    /// The offer's state.
    pub state: OfferState,
    /// The offer's reason, as in `OfferView`.
    pub why: String,
    /// When the offer was committed, in ms since the Unix epoch.
    #[schema(value_type = u64)]
    pub opened_ms: Time,
}

/// A page of the containers that match a filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ContainerPage {
    /// Number of matching containers on all pages.
    pub total: usize,
    /// This page's containers, sorted by name.
    pub containers: Vec<ContainerView>,
}
