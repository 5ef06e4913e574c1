//! The nftables chains that keep the containers of internal networks from all that is outside the mesh, their host included.
//!
//! A published port stays open. After a move neither its DNAT nor the beginning of its connections is known at the container's
//! site, so the rules go by the port's number in the container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::NOTICE_PORT;
use super::firewall::hook;
use super::interface::BRIDGE;
use super::nft::set;
use super::range::Range;
use crate::Protocol;

/// The ports in a container that it publishes.
pub type ServedPorts = Vec<(Protocol, u16)>;

/// Fails a program's attempt at once, as Docker's missing route does. Not every kernel has it (`NFT_REJECT_INET`).
pub(super) const REJECT: &str = "meta l4proto tcp reject with tcp reset\nreject with icmpx admin-prohibited";

/// The sets and chains for an `inet` table.
pub(super) fn chains(
    range: Range,
    containers: &BTreeMap<Ipv4Addr, ServedPorts>,
    lan_addresses: BTreeSet<Ipv4Addr>,
) -> String {
    if containers.is_empty() {
        return String::new();
    }
    let served = |own: &dyn Fn(Ipv4Addr) -> IpAddr| -> BTreeSet<String> {
        let of = |address: IpAddr, (protocol, port): &(Protocol, u16)| format!("{address} . {protocol} . {port}");
        containers.iter().flat_map(|(four, ports)| Vec::from_iter(ports.iter().map(|it| of(own(*four), it)))).collect()
    };
    let sets = [
        set("set", "internal4", "ipv4_addr", containers.keys()),
        set("set", "internal6", "ipv6_addr", containers.keys().map(|address| range.to_ipv6(*address))),
        set("set", "lan-addresses", "ipv4_addr", lan_addresses),
        set("set", "served", "ipv4_addr . inet_proto . inet_service", served(&IpAddr::V4)),
        set("set", "served6", "ipv6_addr . inet_proto . inet_service", served(&|four| range.to_ipv6(four).into())),
    ]
    .concat();
    let (six, gateway, dns) = (format!("{}/64", range.six), range.gateway(), godwit_dns::PORT);
    let (by_port, forward, input) = (super::detour::through_port(), hook::ISOLATION_FORWARD, hook::ISOLATION_INPUT);
    let from_ports = [("ip", "served"), ("ip6", "served6")].map(|(ip, served)| {
        let from_port = format!("{ip} saddr . meta l4proto . th sport @{served}");
        format!("{from_port} meta l4proto udp accept\n{from_port} tcp flags & (syn | ack) != syn accept")
    });
    let replies = format!("ct direction reply accept\n{}", from_ports.join("\n"));
    // With `br_netfilter`, multicast between the bridge's ports passes the hook `forward`.
    format!(
        "{sets}chain refuse {{\n{REJECT}\n}}\n\
         chain leaving {{\n{replies}\n{by_port} goto refuse\nip daddr @lan-addresses goto refuse\n\
         ip daddr {range} accept\nip6 daddr {six} accept\noifname {BRIDGE} accept\ngoto refuse\n}}\n\
         chain entering {{\n{by_port} accept\nct state related accept\niifname {BRIDGE} accept\n\
         ip daddr . meta l4proto . th dport @served accept\nip6 daddr . meta l4proto . th dport @served6 accept\ndrop\n}}\n\
         chain to-host {{\n{replies}\nmeta l4proto ipv6-icmp accept\n\
         ip daddr {gateway} meta l4proto {{ tcp, udp }} th dport {dns} accept\nip daddr {gateway} udp dport {NOTICE_PORT} accept\ngoto refuse\n}}\n\
         chain internal-forward {{\n{forward}\n\
         ip saddr @internal4 goto leaving\nip6 saddr @internal6 goto leaving\n\
         ip daddr @internal4 ip saddr != {range} goto entering\nip6 daddr @internal6 ip6 saddr != {six} goto entering\n}}\n\
         chain internal-input {{\n{input}\n\
         ip saddr @internal4 goto to-host\nip6 saddr @internal6 goto to-host\n}}\n"
    )
}
