//! The kinds of socket that CRIU can dump only with a kernel module of their own, one of sock_diag(7). TCP's module is a
//! condition for any dump, and CRIU does without that of raw sockets.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

/// A set of those kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SocketKinds(u8);

/// The name of each kind, and its module.
const KINDS: [(&str, &str); 4] =
    [("UNIX", "unix_diag"), ("UDP", "udp_diag"), ("packet", "af_packet_diag"), ("netlink", "netlink_diag")];

impl SocketKinds {
    /// `AF_UNIX`.
    pub const UNIX: Self = Self(1);
    /// UDP.
    pub const UDP: Self = Self(2);
    /// `AF_PACKET`.
    pub const PACKET: Self = Self(4);
    /// `AF_NETLINK`.
    pub const NETLINK: Self = Self(8);

    /// The kinds that are in either set.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The name and the module of the first kind that is in both sets.
    #[must_use]
    pub fn first_common(self, other: Self) -> Option<(&'static str, &'static str)> {
        Self(self.0 & other.0).each().next()
    }

    /// The modules of these kinds.
    #[must_use]
    pub fn modules(self) -> Vec<&'static str> {
        self.each().map(|(_, module)| module).collect()
    }

    fn each(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        (0..).zip(KINDS).filter(move |(bit, _)| self.0 & (1 << bit) != 0).map(|(_, kind)| kind)
    }
}
