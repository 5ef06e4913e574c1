//! The mesh's range of container addresses, and the mapping between a container's IPv4 and IPv6 address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use godwit_protocol::MeshId;
use serde::{Deserialize, Serialize};

/// The mesh's range of container addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// Its first address.
    pub network: Ipv4Addr,
    /// The length of its prefix.
    pub prefix: u8,
    /// The network of their IPv6 addresses, whose prefix has 64 bits.
    pub six: Ipv6Addr,
}

impl Range {
    /// The range of a mesh. Its IPv6 network is a local one (RFC 4193), of a number that the mesh's own draws.
    #[must_use]
    pub fn of(mesh: &MeshId, network: Ipv4Addr, prefix: u8) -> Self {
        let [a, b, c, d, e, ..] = mesh.0;
        let six = Ipv6Addr::from([0xfd, a, b, c, d, e, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        Self { network, prefix, six }
    }

    /// A container's IPv6 address. It ends in the other one, which is drawn from its id: so it is as unique, and written down
    /// nowhere.
    #[must_use]
    pub fn to_ipv6(&self, address: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.six.to_bits() | u128::from(address.to_bits()))
    }

    /// The IPv4 address of whoever has this one in the mesh, if it can be a container's.
    #[must_use]
    pub fn to_ipv4(&self, address: IpAddr) -> Option<Ipv4Addr> {
        let four = match address {
            IpAddr::V4(four) => four,
            IpAddr::V6(six) => Ipv4Addr::from_bits(u32::try_from(six.to_bits() ^ self.six.to_bits()).ok()?),
        };
        self.admits(four).then_some(four)
    }

    /// The address of every site's bridge: the first after the network's own.
    #[must_use]
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network.to_bits().saturating_add(1))
    }

    /// Whether a container may have the address.
    #[must_use]
    pub fn admits(&self, address: Ipv4Addr) -> bool {
        let size = 1_u64 << (32 - u32::from(self.prefix.min(32)));
        let offset = u64::from(address.to_bits()).checked_sub(u64::from(self.network.to_bits()));
        offset.is_some_and(|offset| (2..size - 1).contains(&offset))
    }

    /// Whether the address is in the range, be it a container's, every bridge's or nobody's.
    #[must_use]
    pub fn holds(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(four) => (four.to_bits() ^ self.network.to_bits()) & self.mask() == 0,
            IpAddr::V6(six) => (six.to_bits() ^ self.six.to_bits()) >> 64 == 0,
        }
    }

    pub(super) fn mask(&self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix.min(32))).unwrap_or(0)
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::RANGE;

    #[test]
    fn the_range_admits_containers_but_no_gateway_and_no_broadcast() {
        assert_eq!(RANGE.gateway(), Ipv4Addr::new(10, 50, 0, 1));
        let admitted = |a, b| RANGE.admits(Ipv4Addr::new(10, 50, a, b));
        assert!(!admitted(0, 0) && !admitted(0, 1) && admitted(0, 2) && admitted(255, 254) && !admitted(255, 255));
        assert!(!RANGE.admits(Ipv4Addr::new(10, 51, 0, 2)) && !RANGE.admits(Ipv4Addr::new(10, 49, 0, 2)));
        let all = Range { network: Ipv4Addr::UNSPECIFIED, prefix: 0, ..RANGE };
        assert!(all.admits(Ipv4Addr::new(255, 255, 255, 254)) && !all.admits(Ipv4Addr::BROADCAST));
    }

    #[test]
    fn the_range_holds_all_its_addresses_and_no_others() {
        let holds = |address: &str| RANGE.holds(address.parse().unwrap());
        assert!(["10.50.0.1", "10.50.255.255", "fd00:67::1"].into_iter().all(holds));
        assert!(!["10.51.0.0", "10.49.255.255", "fd00:67:0:1::", "fe80::1"].into_iter().any(holds));
    }

    #[test]
    fn an_ipv6_address_is_local_and_of_one_container_of_one_mesh() {
        let range = Range::of(&MeshId([0xab; 32]), RANGE.network, RANGE.prefix);
        let (container, six) = (Ipv4Addr::new(10, 50, 0, 2), "fdab:abab:abab::a32:2".parse::<Ipv6Addr>().unwrap());
        assert_eq!(range.to_ipv6(container), six);
        assert!(six.is_unique_local());
        assert_eq!((range.to_ipv4(six.into()), range.to_ipv4(container.into())), (Some(container), Some(container)));
        for other in ["fdab:abab:abab::a32:1", "fdab:abab:abab::1:a32:2", "fdab:abab:abac::a32:2", "10.51.0.2"] {
            assert_eq!(range.to_ipv4(other.parse().unwrap()), None, "{other}");
        }
    }
}
