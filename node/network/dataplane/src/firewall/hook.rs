//! The headers of all base chains in the host's namespace, in the order in which a packet meets them.
//!
//! Other programs' chains lie between: conntrack at -200, wg-quick's and Tailscale's marks at `mangle`, Docker's and kube-proxy's
//! NAT at `dstnat` and `srcnat`, iptables at `filter`, and firewalld at `filter + 10`.

// The family `bridge`.

/// Ties a port to its container's addresses, before [`BRIDGE_FRAMES`] rewrites the frame.
pub const BRIDGE_SOURCES: &str = "type filter hook prerouting priority dstnat - 10;";
pub const BRIDGE_FRAMES: &str = "type filter hook prerouting priority dstnat;";
pub const BRIDGE_INPUT: &str = "type filter hook input priority filter;";
pub const BRIDGE_FORWARD: &str = "type filter hook forward priority filter;";
pub const BRIDGE_OUTPUT: &str = "type filter hook output priority filter;";

// Before routing.

/// Before conntrack, and before other programs overwrite the packet's mark.
pub const UNTRACKED: &str = "type filter hook prerouting priority raw;";
/// After the filter of FIN and RST, which is at [`UNTRACKED`].
pub const HOLD_OUTGOING: &str = "type filter hook prerouting priority raw + 1;";
pub const MUTE: &str = "type filter hook prerouting priority raw + 2;";
/// After conntrack, and before DNAT.
pub const PAST_THE_HOST: &str = "type filter hook prerouting priority dstnat - 10;";
/// The first NAT chain that translates a connection decides. So a detour overrides a port.
pub const DETOURS: &str = "type nat hook prerouting priority dstnat - 6;";
/// Before Docker's, which has the same ports while a container of 0.4.0 runs.
pub const PORTS: &str = "type nat hook prerouting priority dstnat - 5;";
pub const DNS_FALLBACK: &str = "type nat hook prerouting priority dstnat - 1;";
/// After DNAT, so that the destination is final.
pub const MARK_REPLIES: &str = "type filter hook prerouting priority dstnat + 10;";
/// After [`MARK_REPLIES`], which clears the marks.
pub const HOLD_SYNS: &str = "type filter hook prerouting priority dstnat + 11;";
/// After [`MARK_REPLIES`], which it overrides.
pub const RELAY_REPLIES: &str = "type filter hook prerouting priority dstnat + 12;";
pub const REFUSE_UNROUTED: &str = "type filter hook prerouting priority filter;";

// To the host.

pub const ACCESS_INPUT: &str = "type filter hook input priority filter - 20;";
pub const ISOLATION_INPUT: &str = "type filter hook input priority filter - 10;";
/// After conntrack has undone the DNAT of a reply, at 100.
pub const AFTER_NAT_INPUT: &str = "type filter hook input priority 200;";

// Through the host.

pub const CLAMP_MSS: &str = "type filter hook forward priority mangle;";
pub const ACCESS_FORWARD: &str = "type filter hook forward priority filter - 20;";
pub const ISOLATION_FORWARD: &str = "type filter hook forward priority filter - 10;";
pub const BEFORE_IPTABLES_FORWARD: &str = "type filter hook forward priority filter - 5;";
pub const BEFORE_FIREWALLD_FORWARD: &str = "type filter hook forward priority filter + 9;";

// From the host.

pub const UNTRACKED_OUTPUT: &str = "type filter hook output priority raw;";
pub const MARK_RESETS: &str = "type route hook output priority mangle;";
pub const DETOURS_OUTPUT: &str = "type nat hook output priority -106;";
pub const PORTS_OUTPUT: &str = "type nat hook output priority -105;";
pub const RELAY_OUTPUT: &str = "type filter hook output priority filter;";
/// After DNAT. The kernel looks up the route again when a chain of this type has changed the mark.
pub const HOLD_OWN_SYNS: &str = "type route hook output priority -89;";
pub const UNMARK_OWN_SYNS: &str = "type filter hook output priority -88;";

// After routing.

pub const BEFORE_SOURCE_NAT: &str = "type filter hook postrouting priority filter;";
pub const PORT_SOURCES: &str = "type nat hook postrouting priority srcnat - 5;";
/// Before the masquerading of kube-proxy and the CNI.
pub const CLUSTER_SOURCES: &str = "type nat hook postrouting priority srcnat - 3;";
pub const LAN_SOURCES: &str = "type nat hook postrouting priority srcnat - 3;";
/// After iptables, so that an operator's own source NAT there decides.
pub const MASQUERADE: &str = "type nat hook postrouting priority srcnat + 1;";
pub const AFTER_SOURCE_NAT: &str = "type filter hook postrouting priority srcnat + 5;";
