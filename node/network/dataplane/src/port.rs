//! A published port, and the addresses at which a site has it.

use std::io;
use std::net::{IpAddr, Ipv4Addr, TcpListener, UdpSocket};

use godwit_options::{NetworkOptions, port_key};
use serde::{Deserialize, Serialize};

use crate::Error;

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

    /// Whether it is port 53 at all addresses. No socket can have that, because the site's DNS server has the gateway's.
    pub fn overlaps_resolver(&self, network: &NetworkOptions) -> bool {
        self.site == godwit_dns::PORT && self.addresses(network) == [None]
    }

    /// The addresses at which a socket reserves it.
    pub(crate) fn socket_addresses(&self, network: &NetworkOptions) -> Vec<Option<IpAddr>> {
        if self.overlaps_resolver(network) { vec![Some([127, 0, 0, 1].into())] } else { self.addresses(network) }
    }

    /// Whether nothing listens there on this site.
    pub fn check_free(&self, network: &NetworkOptions) -> Result<(), Error> {
        self.socket_addresses(network).into_iter().try_for_each(|address| {
            let address = address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            let free = match self.protocol {
                Protocol::Tcp => TcpListener::bind((address, self.site)).map(drop),
                Protocol::Udp => UdpSocket::bind((address, self.site)).map(drop),
            };
            match free.map_err(|error| error.kind()) {
                Err(io::ErrorKind::AddrInUse) => Err(Error::PortTaken(self.site)),
                Err(io::ErrorKind::AddrNotAvailable) => Err(Error::Unsupported(format!(
                    "the site has no address {address} for port {}; name one of its own, or none",
                    self.site
                ))),
                _ => Ok(()),
            }
        })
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
