//! Published ports, and the sites at which they answer.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Transport;

/// A published port of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PortView {
    /// The port at the sites.
    pub host: u16,
    /// The port in the container.
    pub container: u16,
    /// The transport protocol.
    pub protocol: Transport,
    /// The site's only addresses at which it answers; absent for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub addresses: Vec<IpAddr>,
    /// The names of its entry sites, or `all`; absent if it answers at its home and at the site that runs the container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entry_sites: Vec<String>,
    /// The name of the site at which it answers wherever the container runs; absent for an entry port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The names of the sites at which it answers now; none while the container does not run.
    pub answers_at: Vec<String>,
    /// The sites that should have it open, and do not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<PortRefusalView>,
}

/// A site that does not open a port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PortRefusalView {
    /// The site's name.
    pub site: String,
    /// The reason.
    pub reason: String,
}

impl PortView {
    /// Its host port and protocol, such as `8080/tcp`.
    pub fn key(&self) -> String {
        godwit_options::port_key(self.host, self.protocol == Transport::Udp)
    }
}
