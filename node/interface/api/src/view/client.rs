//! Enrolled vehicles and devices, and their binding to containers.

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::{Address, ClientId, ContainerId, SiteId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A request to enrol a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Enroll {
    /// The client's id, which `godwit-client init` prints.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// A name for the client, of 1 to 63 bytes.
    #[schema(value_type = String)]
    pub name: Text<63>,
    /// Its labels, each as `KEY=VALUE`. If they are given, they replace those of an enrolled client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Vec<String>>,
}

/// A request for a token by which clients enrol themselves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewClientToken {
    /// The number of clients that it enrols, 1 to 65,536.
    pub uses: u32,
    /// The time after which it expires, at most a year.
    pub valid_ms: u64,
    /// The labels of those clients, each as `KEY=VALUE`.
    #[serde(default)]
    pub labels: Vec<String>,
}

/// A token by which clients enrol themselves at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientTokenView {
    /// Its id, by which it is revoked.
    pub id: String,
    /// The text for `godwit-client join`. It is shown only when it is made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The number of clients that it may enrol.
    pub uses: u32,
    /// The number that it has enrolled.
    pub used: u32,
    /// The time at which it expires.
    #[schema(value_type = u64)]
    pub expires_ms: godwit_protocol::Time,
    /// The labels that it gives.
    pub labels: Vec<String>,
}

/// A client's enrolment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Enrolled {
    /// The client's id.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// The name that it was first enrolled with.
    pub name: String,
    /// Its mesh address.
    #[schema(value_type = String)]
    pub address: Address,
}

/// An enrolled client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientView {
    /// The client's id.
    #[schema(value_type = String)]
    pub client: ClientId,
    /// The client's name.
    pub name: String,
    /// Its mesh address.
    #[schema(value_type = String)]
    pub address: Address,
    /// Id of the site that enrolled it.
    #[schema(value_type = String)]
    pub home: SiteId,
    /// That site's name.
    pub home_name: String,
    /// Names of the containers that it is bound to.
    pub containers: Vec<String>,
    /// Its labels, each as `KEY=VALUE`.
    #[serde(default)]
    pub labels: Vec<String>,
}

/// Changes to a container. A client is given by its id, or by the name or a unique id prefix of an enrolled client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Update {
    /// Clients to bind to the container.
    #[schema(value_type = Vec<String>)]
    pub add_clients: List<String, 16>,
    /// Clients to unbind from it.
    #[schema(value_type = Vec<String>)]
    pub remove_clients: List<String, 16>,
    /// What is to happen to the container when its site is lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_site_loss: Option<super::OnSiteLoss>,
    /// The time between two checkpoints of a protected container.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub checkpoint_every_ms: Option<godwit_protocol::Millis>,
    /// The constraints to replace.
    #[serde(default, skip_serializing_if = "super::ConstraintsView::is_empty")]
    pub constraints: super::ConstraintsView,
}

/// A container after an update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Updated {
    /// The container's id.
    #[schema(value_type = String)]
    pub container: ContainerId,
    /// Ids of all clients that are bound to it.
    #[schema(value_type = Vec<String>)]
    pub clients: Vec<ClientId>,
}
