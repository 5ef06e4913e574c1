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

use std::net::IpAddr;

use futures::TryStreamExt;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteType;

use super::interface::BRIDGE;
use super::netlink::{METRIC_DEVICE, METRIC_PERSISTENT, PROTOCOL, add_mark_rule, add_rule, default_route, replace};
use super::range::Range;
use super::{ipv6, nft, outgoing, packet_buffer, syn_hold, tunnel};
use crate::Error;

/// The bit of a packet's and a connection's mark. Others that mark packets (Docker, Kubernetes, Tailscale) use lower ones.
pub(super) const MARK: u32 = 0x0100_0000;

/// Marked packets have routes of their own, in a table of this number; so has the rule that says so.
const TABLE: u32 = 103;

/// Sets all of it, in place of the previous process's; `device` is the tunnel's index.
pub async fn open(handle: &Handle, range: Range, device: u32) -> Result<(), Error> {
    let four = (AddressFamily::Inet, "ip", IpAddr::V4(range.network), range.prefix);
    let six = (AddressFamily::Inet6, "ip6", IpAddr::V6(range.six), 64);
    for (family, name, network, prefix) in [four].into_iter().chain(ipv6::is_enabled().then_some(six)) {
        nft::apply(&rules(name, &format!("{network}/{prefix}"))).await?;
        let failed = |error: rtnetlink::Error| Error::Network(format!("add the routes into the tunnel: {error}"));
        let all = || default_route(family, TABLE);
        let here = all().destination_prefix(network, prefix).map_err(|error| Error::Network(error.to_string()))?;
        // Containers are found as always.
        let routes = [
            here.kind(RouteType::Throw),
            all().priority(METRIC_PERSISTENT).kind(RouteType::BlackHole),
            all().priority(METRIC_DEVICE).output_interface(device),
        ];
        for route in routes {
            replace(handle, route).await.map_err(failed)?;
        }
        add_mark_rule(handle, family, TABLE, MARK).await.map_err(failed)?;
        if family == AddressFamily::Inet6 {
            // firewalld's reverse path filter takes an IPv6 throw route for no route, so this rule leads to the main table first.
            let rule = handle.rule().add().v6().destination_prefix(range.six, prefix).priority(TABLE - 2).fw_mark(MARK);
            add_rule(rule, MARK | syn_hold::MARK).await.map_err(failed)?;
        }
    }
    remove_host_routes(handle).await.map_err(|error| Error::Network(format!("remove old routes: {error}")))
}

/// Deletes the routes for single containers that 0.4.0 had in this table.
async fn remove_host_routes(handle: &Handle) -> Result<(), rtnetlink::Error> {
    let routes: Vec<_> =
        handle.route().get(default_route(AddressFamily::Inet, TABLE).build()).execute().try_collect().await?;
    for route in routes {
        let header = &route.header;
        if (header.protocol, u32::from(header.table), header.destination_prefix_length) == (PROTOCOL, TABLE, 32) {
            handle.route().del(route).execute().await?;
        }
    }
    Ok(())
}

/// In their order: a connection that came through the tunnel is marked; one that has found another way is no more; one that a
/// container goes on with before anybody else has spoken is, but for a reset; what is marked goes through the tunnel.
///
/// A stale entry with the same ports makes a handshake invalid, and invalid segments have no mark. The set `astray` stands in for it.
///
/// A flow keeps the state `new` until its peer answers, which may be never. Only a flow's first packet has an unconfirmed entry.
fn rules(ip: &str, range: &str) -> String {
    let (tunnel, hold, out) = (tunnel::DEVICE, packet_buffer::DEVICE, outgoing::DEVICE);
    let mark = format!("meta mark set meta mark | {MARK}");
    let address = if ip == "ip" { "ipv4_addr" } else { "ipv6_addr" };
    format!(
        "table {ip} {BRIDGE} {{ chain returns {{ type filter hook prerouting priority dstnat + 10; }}\n\
         set astray {{ type {address} . inet_service . {address} . inet_service; flags dynamic, timeout; size 16384; }}; }}\n\
         flush chain {ip} {BRIDGE} returns\n\
         table {ip} {BRIDGE} {{ chain returns {{\n\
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
         }}; }}\n"
    )
}
