//! Names and addresses of network interfaces: the bridge, containers' MAC addresses, and directly connected networks.

use std::io;
use std::net::Ipv4Addr;

use godwit_protocol::Address;
use nix::ifaddrs::InterfaceAddress;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// The bridge on every site.
pub const BRIDGE: &str = "godwit0";

/// The bridge's own address.
pub(super) fn own_mac() -> io::Result<[u8; 6]> {
    mac_of(BRIDGE)
}

pub(super) fn mac_of(name: &str) -> io::Result<[u8; 6]> {
    let mut interfaces = nix::ifaddrs::getifaddrs()?.filter(|interface| interface.interface_name == name);
    let own = interfaces.find_map(|interface| interface.address?.as_link_addr()?.addr());
    own.ok_or_else(|| io::Error::other(format!("{name} has no MAC address")))
}

/// The MAC address that goes with a container's address: the same on every site, so that neighbours need not ask again. It is
/// the one that older engines give by themselves.
#[must_use]
pub fn mac(address: Address) -> String {
    mac_text(mac_bytes(address))
}

pub(super) fn mac_text(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// [`mac`] as bytes.
pub(crate) fn mac_bytes(address: Address) -> [u8; 6] {
    let [a, b, c, d] = address.0.octets();
    [0x02, 0x42, a, b, c, d]
}

/// The IPv4 addresses of this machine.
pub(super) fn own_addresses() -> Vec<Ipv4Addr> {
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    interfaces.filter_map(|interface| Some(interface.address?.as_sockaddr_in()?.ip())).collect()
}

/// Whether this machine is on a network with the address.
#[must_use]
pub fn is_neighbour(address: Ipv4Addr) -> bool {
    local_networks().iter().any(|network| network.holds(address))
}

#[derive(Debug)]
pub(super) struct LocalNetwork {
    pub interface: String,
    pub own: u32,
    pub mask: u32,
    pub flags: InterfaceFlags,
}

impl LocalNetwork {
    const fn holds(&self, address: Ipv4Addr) -> bool {
        self.own & self.mask == address.to_bits() & self.mask
    }
}

/// The networks that can have next hops. Tunnels such as WireGuard's, on which nobody asks by ARP, have none: they choose who gets a
/// packet by its own destination.
pub(super) fn local_networks() -> Vec<LocalNetwork> {
    let network = |interface: InterfaceAddress| {
        let of = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip().to_bits());
        let (own, mask) = (of(interface.address)?, of(interface.netmask)?);
        let has_arp = !interface.flags.contains(InterfaceFlags::IFF_NOARP);
        has_arp.then_some(LocalNetwork { interface: interface.interface_name, own, mask, flags: interface.flags })
    };
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(network).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::ip;

    #[test]
    fn a_mac_address_is_local_and_tells_containers_apart() {
        assert_eq!(mac(Address(Ipv4Addr::new(10, 50, 0, 10))), "02:42:0a:32:00:0a");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_site_at_the_other_end_of_a_tunnel_is_no_next_hop() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            ip("link add c0 type veth peer name c1");
            ip("addr add 10.8.0.2/24 dev c0");
            let site = Ipv4Addr::new(10, 8, 0, 3);
            assert!(is_neighbour(site));
            // As WireGuard has it.
            ip("link set c0 arp off");
            assert!(!is_neighbour(site));
        })
        .join()
        .expect("as promised");
    }
}
