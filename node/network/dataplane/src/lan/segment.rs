//! The Ethernet segments that this host is on, and broadcasts on them.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::{fmt, io};

use godwit_options::AddressRange;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::{LinkAddr, MsgFlags, bind, sendto};
use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use crate::arp;
use crate::interface::{BRIDGE, LocalNetwork, local_networks, mac_of};

/// An interface of this host with one of its subnets. It is displayed as that subnet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    pub(super) interface: String,
    pub(super) index: u32,
    pub(super) mac: [u8; 6],
    /// The host's own address.
    pub(super) own: Ipv4Addr,
    pub subnet: AddressRange,
}

impl Segment {
    /// The segments with a carrier whose subnets `is_wanted` accepts. Of several interfaces in one subnet the first counts.
    pub fn all(is_wanted: impl Fn(&AddressRange) -> bool) -> Vec<Self> {
        let mut all = Vec::<Self>::new();
        for LocalNetwork { interface, own, mask, flags } in local_networks() {
            // An address can have a label: its interface's name with a suffix.
            let (name, subnet) = (interface.split(':').next().unwrap_or_default(), AddressRange::masked(own, mask));
            if flags.contains(InterfaceFlags::IFF_RUNNING | InterfaceFlags::IFF_BROADCAST)
                && name != BRIDGE
                && is_wanted(&subnet)
                && all.iter().all(|earlier| earlier.subnet != subnet)
                && let (Ok(index), Ok(mac)) = (if_nametoindex(name), mac_of(name))
            {
                all.push(Self { interface: name.to_owned(), index, mac, own: own.into(), subnet });
            }
        }
        all
    }

    /// The segment on which a machine can have this address.
    pub fn of(address: Ipv4Addr) -> Option<Self> {
        Self::all(|subnet| subnet.first < address && address < subnet.last).into_iter().next()
    }

    /// Opens a packet socket for the frames of one type, on the current tokio runtime. They bypass the host's firewall.
    pub fn open(&self, ethertype: u16) -> io::Result<Broadcasts> {
        let to = arp::broadcast(self.index, ethertype)?;
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
        bind(socket.as_raw_fd(), &to)?;
        Ok(Broadcasts { socket: UdpSocket::from_std(socket.into())?, to })
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AddressRange { first, last } = self.subnet;
        write!(f, "{first}/{}", (first.to_bits() ^ last.to_bits()).leading_zeros())
    }
}

/// A packet socket on one segment.
#[derive(Debug)]
pub struct Broadcasts {
    socket: UdpSocket,
    to: LinkAddr,
}

impl Broadcasts {
    /// Broadcasts a frame. A failure counts as its loss.
    pub fn send(&self, payload: &[u8]) {
        if let Err(error) = sendto(self.socket.as_raw_fd(), payload, &self.to, MsgFlags::empty()) {
            tracing::debug!(%error, "cannot broadcast on the LAN");
        }
    }

    /// Waits for the next frame that `parse` accepts.
    pub async fn receive<T>(&self, parse: impl Fn(&[u8]) -> Option<T>) -> T {
        let mut frame = [0; 256];
        loop {
            // The socket reports one error whenever its interface goes down.
            if let Some(parsed) = self.socket.recv(&mut frame).await.ok().and_then(|length| parse(&frame[..length])) {
                return parsed;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_an_address_two_addresses_or_a_network() {
        let range = |text: &str| text.parse::<AddressRange>();
        assert_eq!(range("192.168.1.48/29").unwrap(), range("192.168.1.48-192.168.1.55").unwrap());
        assert_eq!(range("192.168.1.50/32").unwrap(), range("192.168.1.50").unwrap());
        for bad in ["", "192.168.1.50/24", "192.168.1.0/33", "0.0.0.0/0", "192.168.1.9-192.168.1.8", "fd00::/64"] {
            assert_eq!(range(bad), Err(()), "{bad}");
        }
    }
}
