//! The bits of a packet's mark. Those of a connection's mark are apart from them, because wg-quick copies that to UDP packets.
//!
//! No bit is free on every host: Cilium keeps a Pod's identity in the upper 16, Calico's eBPF programs use `0x1ff00000`, and
//! Tailscale `0x00ff0000`. So Godwit clears the bits of [`ROUTING`] on packets to the mesh's range before it sets them, and each
//! policy rule matches an address of the mesh too.

/// The bridge has checked that the source address is that of the frame's port. It is read before conntrack.
pub const CHECKED: u32 = 0x0400_0000;

/// iptables is to accept this packet of a [LAN address](crate::lan).
pub const LAN: u32 = 0x2000_0000;

/// The packet is a container's reply to the [relay](crate::relay). It is of IPv6, which has no LAN addresses.
pub const RELAYED: u32 = LAN;

/// The packet is a container's reply that returns through the tunnel.
pub const REPLY: u32 = 0x4000_0000;

/// The packet is a SYN that waits in the packet buffer.
pub const HELD_SYN: u32 = 0x8000_0000;

/// The bits that a rule outside Godwit's own tables may read.
pub const ROUTING: u32 = LAN | REPLY | HELD_SYN;

/// The bits by which Cilium says what the upper ones mean. They are zero unless the mark is Cilium's.
pub const CILIUM: u32 = 0x0f00;
