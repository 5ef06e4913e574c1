//! Routes replies back through the tunnel if their connection came through it, by a conntrack mark.
//!
//! A client may reach a container through another site: its gateway, or the site whose published port it uses. Its packets arrive
//! through the [tunnel](super::tunnel), and the replies must return there, because only that site may have a route to the client or
//! be able to undo its NAT. The mark is in the kernel, so it survives while this process is down; replies are then dropped, and
//! retransmitted.
//!
//! If a migrated container sends first on an existing connection, only its previous site knows the route, so the packets go there
//! until the peer has sent one to this site. If one of them comes back, the container has returned to the site that knows the route.
//!
//! Invariant: the tunnel admits new connections only to containers.

use super::firewall::{Family, Table, hook, mark};
use super::interface::BRIDGE;
use super::{outgoing, packet_buffer, tunnel};

pub(crate) const SECTION: &str = "godwit-replies";

/// The bit of a connection's mark which says that its replies take the tunnel.
pub(super) const MARK: u32 = 0x0100_0000;

/// Tailscale's bits of a packet's mark, and their value for what it forwards from the tailnet and then masquerades.
const TAILSCALE: (u32, u32) = (0x00ff_0000, 0x0004_0000);

/// The table of one address family. It takes the place of the tables in which 0.4.0 had the rules of several modules.
///
/// A client in a tailnet keeps its address. As the gateway, it would be another machine at the container's next site.
pub(crate) fn table(family: &Family) -> Table {
    let (Family { ip, range, .. }, (bits, forwarded)) = (family, TAILSCALE);
    let body = format!(
        "{}chain keep-tailnet-sources {{\n{}\n\
         {ip} daddr {range} meta mark & {bits} == {forwarded} iifname \"tailscale*\" meta mark set meta mark & {}\n}}\n",
        marking(family),
        hook::BEFORE_SOURCE_NAT,
        !bits
    );
    Table::new(format!("{ip} {SECTION}"), body)
        .replacing(|former| ["ip godwit0", "ip6 godwit0", "inet godwit0"].contains(&former))
}

/// In their order: a connection that came through the tunnel is marked; one that has found another way is no more; one that a
/// container goes on with before anybody else has spoken is, but for a reset; what is marked goes through the tunnel.
///
/// A stale entry with the same ports makes a handshake invalid, and invalid segments have no mark. The set `astray` stands in for it.
///
/// A flow keeps the state `new` until its peer answers, which may be never. Only a flow's first packet has an unconfirmed entry.
///
/// A packet from the tunnel gets the mark of its reply, because a reverse path filter looks up that reply's route with it.
fn marking(Family { ip, address, range }: &Family) -> String {
    let (tunnel, hold, out) = (tunnel::DEVICE, packet_buffer::DEVICE, outgoing::DEVICE);
    let (header, foreign) = (hook::MARK_REPLIES, !mark::ROUTING);
    let mark = format!("meta mark set meta mark | {}", mark::REPLY);
    format!(
        "set astray {{ type {address} . inet_service . {address} . inet_service; flags dynamic, timeout; size 16384; }}\n\
         chain mark-replies {{\n{header}\n\
         {ip} daddr {range} meta mark set meta mark & {foreign}\n\
         iifname {tunnel} {ip} saddr != {range} {ip} daddr {range} {mark}\n\
         iifname {tunnel} {ip} saddr != {range} ct mark set ct mark | {MARK}\n\
         iifname {tunnel} {ip} saddr != {range} ct state invalid tcp flags & (syn | ack) == syn \
         update @astray {{ {ip} daddr . tcp dport . {ip} saddr . tcp sport timeout 10s }}\n\
         ct state invalid {ip} saddr . tcp sport . {ip} daddr . tcp dport @astray {mark}\n\
         iifname != {{ {tunnel}, {hold}, {out}, {BRIDGE} }} {ip} daddr {range} ct mark & {MARK} != 0 ct mark set ct mark ^ {MARK}\n\
         iifname {{ {BRIDGE}, {out} }} {ip} saddr {range} {ip} daddr != {range} ct state new tcp flags & (syn | rst) == 0 \
         ct mark set ct mark | {MARK}\n\
         iifname {tunnel} {ip} daddr != {range} ct state new meta l4proto tcp ct mark & {MARK} != 0 fib saddr oifname {BRIDGE} \
         ct mark set ct mark ^ {MARK}\n\
         {ip} daddr != {range} ct mark & {MARK} != 0 {mark}\n\
         iifname {tunnel} {ip} daddr != {range} ct state new ct status & confirmed == 0 meta l4proto != tcp drop\n\
         iifname {tunnel} {ip} daddr != {range} ct state new tcp flags & (syn | ack) == syn drop\n\
         }}\n"
    )
}
