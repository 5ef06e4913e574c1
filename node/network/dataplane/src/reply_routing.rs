//! Routes replies back through the tunnel if their connection came through it, by a conntrack mark.
//!
//! A client may reach a container through another site: its gateway, or the site whose published port it uses. Its packets arrive
//! through the [tunnel](super::tunnel), and the replies must return there, because only that site may have a route to the client or
//! be able to undo its NAT. The mark is in the kernel, so it survives while this process is down; replies are then dropped, and
//! retransmitted.
//!
//! If a migrated container sends first on an existing connection, only its previous site knows the route, so the packets go there
//! until the peer has sent one to this site. A site that does not know the connection either passes them on, and never lets them
//! leave untranslated. If one of them comes back, the container has returned to the site that knows the route.
//!
//! Invariant: the tunnel admits new connections only to containers.

use super::firewall::{Family, Table, hook, mark};
use super::interface::BRIDGE;
use super::{Range, outgoing, packet_buffer, relay, tunnel};

pub(crate) const SECTION: &str = "godwit-replies";

/// The bit of a connection's mark which says that its replies take the tunnel.
pub(super) const MARK: u32 = 0x0100_0000;

/// The bit of a connection's mark which says that it entered at this site before it came through the tunnel.
const ENTERED_HERE: u32 = 0x0200_0000;

/// The most connections in the set of [`stale_gateway`], and how long each stays there: conntrack's default for an idle connection.
const STALE_MAX: usize = 16_384;
const STALE_TIMEOUT: &str = "5d";

/// Tailscale's bits of a packet's mark, and their value for what it forwards from the tailnet and then masquerades.
const TAILSCALE: (u32, u32) = (0x00ff_0000, 0x0004_0000);

/// The table of one address family. It takes the place of the tables in which 0.4.0 had the rules of several modules.
///
/// A client in a tailnet keeps its address. As the gateway, it would be another machine at the container's next site.
pub(crate) fn table(mesh: Range, family: &Family) -> Table {
    // The tunnel's device accepts the host's own addresses as sources. The gateway's is the source of DNS answers and notices.
    let forged = format!("iifname {} ip saddr {} drop\n", tunnel::DEVICE, mesh.gateway());
    let (Family { ip, range, .. }, (bits, forwarded)) = (family, TAILSCALE);
    let body = format!(
        "{}{}chain keep-tailnet-sources {{\n{}\n\
         {ip} daddr {range} meta mark & {bits} == {forwarded} iifname \"tailscale*\" meta mark set meta mark & {}\n}}\n",
        stale_gateway(family),
        marking(family, if family.is_ipv6() { "" } else { &forged }),
        hook::BEFORE_SOURCE_NAT,
        !bits
    );
    Table::new(format!("{ip} {SECTION}"), body)
        .replacing(|former| ["ip godwit0", "ip6 godwit0", "inet godwit0"].contains(&former))
}

/// Notes the connections that enter at this site although its conntrack entry is stale, so that their replies leave here.
///
/// A client's route can lead through another site for a while, and then return. Conntrack has then missed segments of both sides, and
/// calls all further ones invalid. The chain follows the rules of access, so only a network that may route to the range fills the set.
fn stale_gateway(Family { ip, address, range }: &Family) -> String {
    let devices = [tunnel::DEVICE, packet_buffer::DEVICE, outgoing::DEVICE, BRIDGE].join(", ");
    format!(
        "set enters-here {{ type {address} . inet_service . {address} . inet_service; flags dynamic, timeout; size {STALE_MAX}; }}\n\
         chain note-stale-connections {{\n{}\n\
         ct state invalid iifname != {{ {devices} }} {ip} daddr {range} tcp flags & (fin | rst) == 0 \
         update @enters-here {{ {ip} daddr . tcp dport . {ip} saddr . tcp sport timeout {STALE_TIMEOUT} }}\n}}\n",
        hook::BEFORE_IPTABLES_FORWARD
    )
}

/// The rules that choose the packets for the tunnel.
///
/// A connection is marked if it comes through the tunnel, and until it finds another way. The host's and the relay's own connections are not marked
/// by a packet that has [come back](super::returned). A packet from the tunnel gets the mark of its reply, because a reverse path
/// filter looks up that reply's route with it.
///
/// A packet that a returned container's last site has held marks a connection that enters here. That site sends the reply back,
/// which clears the mark again.
///
/// A container's segment belongs to a connection that enters at another site if conntrack has no entry for it, or only a stale one.
/// That holds for a FIN or RST too, which begins no entry. A new RST answers a challenge ACK, in a handshake that has begun here.
///
/// A flow keeps the state `new` until its peer answers, which may be never. Only a flow's first packet has an unconfirmed entry.
fn marking(Family { ip, range, .. }: &Family, forged: &str) -> String {
    let (tunnel, hold, out) = (tunnel::DEVICE, packet_buffer::DEVICE, outgoing::DEVICE);
    let (settled, diverted) = (MARK | relay::rules::MARK, MARK | ENTERED_HERE);
    let (header, foreign, unmarked) = (hook::MARK_REPLIES, !mark::ROUTING, !MARK);
    let (mark, keep) = (format!("meta mark set meta mark | {}", mark::REPLY), format!("ct mark set ct mark | {MARK}"));
    let (from_client, has_returned) =
        (format!("iifname {tunnel} {ip} saddr != {range}"), format!("iifname {tunnel} fib saddr oifname {BRIDGE}"));
    format!(
        "chain unknown-connection {{\n\
         tcp flags & (syn | ack) == syn return\nct state new tcp flags & rst != 0 return\nfib daddr type local return\n\
         ct state invalid {ip} saddr . tcp sport . {ip} daddr . tcp dport @enters-here return\n\
         {has_returned} ct mark set ct mark & {unmarked}\n{has_returned} return\n\
         {mark}\n{keep}\n}}\n\
         chain mark-replies {{\n{header}\n{forged}\
         {ip} daddr {range} meta mark set meta mark & {foreign}\n\
         {from_client} {ip} daddr {range} {mark}\n\
         {from_client} ct status & confirmed == 0 {keep}\n\
         {from_client} ct mark & {settled} == 0 fib saddr type != local ct mark set ct mark | {diverted}\n\
         iifname != {{ {tunnel}, {hold}, {out}, {BRIDGE} }} {ip} daddr {range} ct mark & {MARK} != 0 ct mark set ct mark ^ {MARK}\n\
         {ip} daddr {range} accept\n\
         ct mark & {ENTERED_HERE} != 0 {has_returned} ct mark set ct mark & {unmarked}\n\
         ct state new,invalid meta l4proto tcp iifname {{ {BRIDGE}, {out}, {tunnel} }} {ip} saddr {range} \
         jump unknown-connection\n\
         ct mark & {MARK} != 0 {mark}\n\
         iifname {tunnel} ct state new ct status & confirmed == 0 meta l4proto != tcp drop\n\
         iifname {tunnel} ct state new tcp flags & (syn | ack) == syn drop\n\
         }}\n"
    )
}

/// The table for the connections that enter at another site, although their peer has an address of this host: a container has
/// dialled this site from there, or two sites have the same private address. No policy rule precedes the table `local`, so a copy
/// of each packet goes into the tunnel.
pub(crate) fn past_the_host(family: &Family) -> Table {
    let (Family { ip, range, .. }, tunnel, out) = (family, tunnel::DEVICE, outgoing::DEVICE);
    let divert = format!("fib daddr type local dup to {} device \"{tunnel}\" drop", family.next_hop());
    let from_here = format!("iifname {{ {BRIDGE}, {out} }}");
    let body = format!(
        "chain divert {{\n{}\n{ip} saddr != {range} accept\n{ip} daddr {range} accept\n\
         iifname {{ {BRIDGE}, {out}, {tunnel} }} ct mark & {MARK} != 0 {divert}\n\
         ct state new tcp flags & (syn | rst) == 0 {from_here} {divert}\n\
         ct state invalid tcp flags & syn == 0 {from_here} {divert}\n}}\n",
        hook::PAST_THE_HOST
    );
    Table::new(format!("{ip} godwit-past-host"), body)
        .optional("a container's connections to a site's address end when the container moves to that site")
}
