//! The ways by which the relay reaches a server for a client, and the source address that the server sees on each.
//!
//! | way | the server sees |
//! | --- | --- |
//! | IPv6, for a client outside | the client's own address, to which the relay's socket is bound (`IPV6_TRANSPARENT`) |
//! | IPv4 | the site's address |
//! | IPv6, for any client | an address that stands for the site: its IPv4 address in the network after the mesh's |

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};

use nix::sys::socket::{setsockopt, sockopt};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};

use super::rules::MARK;
use crate::Range;

/// What the ways depend on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mesh {
    pub range: Range,
    /// Whether this site routes the containers' IPv6 addresses.
    pub has_ipv6: bool,
    /// This site's address.
    pub site: Ipv4Addr,
    /// The addresses of all sites.
    pub sites: BTreeSet<Ipv6Addr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Way {
    pub from: SocketAddr,
    pub to: SocketAddr,
}

impl Mesh {
    /// The ways for a client, the best first.
    pub fn ways(&self, client: Ipv6Addr, server: SocketAddrV4) -> Vec<Way> {
        let six = |from: Ipv6Addr| Way {
            from: (from, 0).into(),
            to: (self.range.to_ipv6(*server.ip()), server.port()).into(),
        };
        let stand_in = Ipv6Addr::from_bits(self.range.to_ipv6(self.site).to_bits() | (1 << 64));
        let ways = [
            (self.has_ipv6 && self.is_outside(client)).then(|| six(client)),
            // The rules replace this source by the site's address.
            Some(Way { from: (self.range.gateway(), 0).into(), to: server.into() }),
            self.has_ipv6.then(|| six(stand_in)),
        ];
        ways.into_iter().flatten().collect()
    }

    /// Whether a container may see this address, and its replies to it return here from any site.
    fn is_outside(&self, client: Ipv6Addr) -> bool {
        // ::/8 has loopback, and IPv4 addresses in all their forms.
        let is_special = client.octets()[0] == 0 || client.is_unicast_link_local() || client.is_multicast();
        let is_of_mesh = (client.to_bits() ^ self.range.six.to_bits()) >> 80 == 0;
        !is_special && !is_of_mesh && !self.sites.contains(&client)
    }
}

impl Way {
    /// A non-blocking socket that is bound to the source.
    pub fn socket(self, kind: Type) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(self.to), kind, None)?;
        socket.set_nonblocking(true)?;
        socket.set_mark(MARK)?;
        if self.to.is_ipv6() {
            socket.set_ip_transparent_v6(true)?;
        }
        // A port that `bind` chooses would be lost to all other connections of the host.
        setsockopt(&socket, sockopt::IpBindAddressNoPort, &true)?;
        socket.bind(&self.from.into())?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::RANGE;

    #[test]
    fn only_a_client_outside_the_mesh_and_its_hosts_lends_its_address() {
        let sites = BTreeSet::from(["2001:db8::1".parse().unwrap()]);
        let mesh = Mesh { range: RANGE, has_ipv6: true, site: Ipv4Addr::new(192, 0, 2, 1), sites };
        let sources = |mesh: &Mesh, client: &str| -> Vec<String> {
            let ways = mesh.ways(client.parse().unwrap(), "10.50.0.2:80".parse().unwrap());
            ways.iter().map(|way| way.from.ip().to_string()).collect()
        };
        assert_eq!(sources(&mesh, "2001:db8::2"), ["2001:db8::2", "10.50.0.1", "fd00:67:0:1::c000:201"]);
        for client in ["::1", "::ffff:127.0.0.1", "fe80::2", "fd00:67::a32:3", "fd00:67:0:1::1", "2001:db8::1"] {
            assert_eq!(sources(&mesh, client), ["10.50.0.1", "fd00:67:0:1::c000:201"], "{client}");
        }
        assert_eq!(sources(&Mesh { has_ipv6: false, ..mesh }, "2001:db8::2"), ["10.50.0.1"]);
    }
}
