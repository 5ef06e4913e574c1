//! The first release's names of methods.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

impl crate::Range {
    #[deprecated(note = "renamed to `to_ipv6`")]
    #[must_use]
    pub fn six(&self, address: Ipv4Addr) -> Ipv6Addr {
        self.to_ipv6(address)
    }

    #[deprecated(note = "renamed to `to_ipv4`")]
    #[must_use]
    pub fn four(&self, address: IpAddr) -> Option<Ipv4Addr> {
        self.to_ipv4(address)
    }
}
