//! Keeps the source port of packets that come back through the tunnel after this site has translated them.
//!
//! When a container returns, its last site sends on what it has held. Conntrack takes such a packet for a second connection, whose
//! replies would collide with the first one's. So NAT gives it another source port, and the container answers with a reset.
//!
//! A segment from the middle of a connection simply gets its port back. A SYN or a datagram may really begin a second connection,
//! from the same port through another site. So the site notes those that it sends into the tunnel, and does not track them again.

use super::firewall::{Family, Table, hook};
use super::tunnel;

/// Longer than most freezes, and than the pauses between a SYN's first five retransmissions.
const NOTED_S: u32 = 30;

/// Enough for 4,000 new connections a second. A further one is reset if its container returns during its handshake.
const NOTED_MAX: usize = 1 << 17;

/// The table of one address family.
pub(crate) fn table(Family { ip, address, range }: &Family) -> Table {
    let (tunnel, key) = (tunnel::DEVICE, format!("{ip} daddr . meta l4proto . th dport . {ip} saddr . th sport"));
    let [syns, datagrams] = ["tcp flags & syn != 0", "meta l4proto udp"].map(|packets| {
        format!("oifname {tunnel} {packets} ct status & (snat | dnat) != 0 update @sent {{ {key} timeout {NOTED_S}s }}")
    });
    let body = format!(
        "set sent {{ type {address} . inet_proto . inet_service . {address} . inet_service; \
         flags dynamic, timeout; size {NOTED_MAX}; }}\n\
         chain untrack {{\n{}\niifname != {tunnel} accept\ntcp flags & syn == 0 accept\n{key} @sent notrack\n}}\n\
         chain keep-ports {{\n{}\n{ip} daddr != {range} accept\n{syns}\n{datagrams}\n\
         ct state new iifname {tunnel} ct status snat tcp flags & syn == 0 tcp sport set ct original proto-src\n}}\n",
        hook::UNTRACKED,
        hook::AFTER_SOURCE_NAT
    );
    Table::new(format!("{ip} godwit-returned"), body)
        .optional("busy connections are reset when their container returns")
}
