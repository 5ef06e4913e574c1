//! Vehicles with their serving sites, signals, containers and handovers.

use godwit_protocol::{Address, ClientId, ContainerId, Dbm, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ContainerState, LatLon, Move};

/// A page of vehicles.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct VehiclePage {
    /// Number of vehicles on all pages.
    pub total: usize,
    /// This page's vehicles, sorted by name.
    pub vehicles: Vec<VehicleView>,
}

/// A client that is enrolled, or bound to a container.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct VehicleView {
    /// The client's id.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// Its name, or the beginning of its id if it is not enrolled.
    pub name: String,
    /// Its mesh address; null if it is not enrolled.
    #[schema(value_type = Option<String>)]
    pub address: Option<Address>,
    /// Id of the site that it is attached to; null if it has been silent for a minute.
    #[schema(value_type = Option<String>)]
    pub serving: Option<SiteId>,
    /// That site's name.
    pub serving_name: Option<String>,
    /// Its last position, if that is at most a minute old.
    pub position: Option<LatLon>,
    /// The sites that it hears, the strongest first.
    pub signals: Vec<VehicleSignal>,
    /// The caller's containers that it is bound to.
    pub containers: Vec<VehicleContainer>,
    /// The last 20 handoffs of those containers that it has caused, newest first.
    pub handovers: Vec<Move>,
    /// The reason why its signals are missing.
    pub note: Option<String>,
}

/// A site that a vehicle hears.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VehicleSignal {
    /// The site's id.
    #[schema(value_type = String)]
    pub site: SiteId,
    /// The site's name.
    pub name: String,
    /// The received strength.
    #[schema(value_type = i16)]
    pub dbm: Dbm,
}

/// A container that a vehicle is bound to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VehicleContainer {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// The container's name.
    pub name: String,
    /// Id of the site that owns it.
    #[schema(value_type = String)]
    pub owner: SiteId,
    /// The owner's name.
    pub owner_name: String,
    /// The container's state.
    pub state: ContainerState,
}
