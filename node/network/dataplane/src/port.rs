//! A published port, and the addresses at which a site has it.

use std::net::IpAddr;

use godwit_options::{NetworkOptions, port_key};
use serde::{Deserialize, Serialize};

/// A published port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Port {
    /// On the site.
    pub site: u16,
    /// In the container.
    pub container: u16,
    /// Of the packets.
    pub protocol: Protocol,
}

impl Port {
    /// Whether both have the same port of the site.
    pub fn is_at(&self, other: &Self) -> bool {
        (self.site, self.protocol) == (other.site, other.protocol)
    }

    pub fn key(&self) -> String {
        port_key(self.site, self.protocol == Protocol::Udp)
    }

    /// Each address at which it is published. `None` stands for all of the site's.
    pub fn addresses(&self, network: &NetworkOptions) -> Vec<Option<IpAddr>> {
        network.port_addresses.get(&self.key()).map_or(vec![None], |only| only.iter().copied().map(Some).collect())
    }

    /// The addresses to which it is limited; empty for all of the site's.
    pub fn limited_to(&self, network: &NetworkOptions) -> Vec<IpAddr> {
        self.addresses(network).into_iter().flatten().collect()
    }
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
}

impl std::fmt::Display for Protocol {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        })
    }
}
