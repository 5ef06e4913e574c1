//! Renders the nftables rules of a [`PortTable`]. They keep no state: conntrack alone knows the connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::{PortTable, Row, SECTION, Server, private_bridges, released};
use crate::detour::{spread, through_port};
use crate::firewall::{Family, Table, hook, mark};
use crate::nft::set;
use crate::{BRIDGE, Protocol, Range, reply_routing};

/// Lets a program of the host keep its clients if it has bound a port while the daemon was down, or has port 53 at one address.
const LISTENERS_FIRST: &str = "socket wildcard { 0, 1 } accept\n";

/// A port of the site at one address, or at all.
type Place = (Option<Ipv4Addr>, Protocol, u16);

impl PortTable {
    pub(crate) fn render(&self, range: Range, lan_bridges: &BTreeSet<String>) -> Table {
        let body = |listeners_first| self.ports(range, lan_bridges, listeners_first);
        // Not every kernel looks up sockets for its firewall (NFT_SOCKET).
        Table::new(format!("ip {SECTION}"), body(LISTENERS_FIRST)).or(body("")).replacing(released::is_table)
    }

    /// The servers that get each place's new connections. Without any, the port's reservation refuses the clients.
    ///
    /// A stopped container keeps its UDP ports, because a flow that has begun without DNAT would never get any.
    fn places(&self) -> BTreeMap<Place, Vec<&Server>> {
        let mut places = BTreeMap::new();
        for row @ Row { protocol, port, pool, .. } in &self.rows {
            let answers = |server: &&Server| *protocol == Protocol::Udp || !self.refused.contains(&server.address.0);
            for at in row.ipv4_addresses() {
                places.entry((at, *protocol, *port)).or_insert_with(|| pool.chosen.iter().filter(answers).collect());
            }
        }
        places
    }

    fn ports(&self, range: Range, lan_bridges: &BTreeSet<String>, listeners_first: &str) -> String {
        let places = self.places();
        if places.is_empty() {
            return String::new();
        }
        let on_loopback = places.keys().filter(|(_, protocol, port)| !self.proxied.contains(&(*protocol, *port)));
        [translation(range, &places, listeners_first), self.sources(range, lan_bridges), loopback(range, on_loopback)]
            .concat()
    }

    /// The address under which containers see this site. A machine on its own may have none yet.
    pub(crate) fn source(&self, range: Range) -> Ipv4Addr {
        if self.site.is_loopback() || self.site.is_unspecified() { range.gateway() } else { self.site }
    }

    /// The rules that give this site's address to the clients whose replies would otherwise stay at the container's site.
    fn sources(&self, range: Range, lan_bridges: &BTreeSet<String>) -> String {
        let source = self.source(range);
        let clients = [format!("ip saddr {range}"), "ip saddr @sites".to_owned(), "fib saddr type local".to_owned()]
            .into_iter()
            .chain([private_bridges::clients(lan_bridges)])
            .map(|client| format!("{} ip daddr {range} {client} snat to {source}\n", through_port()));
        let sites = set("set", "sites", "ipv4_addr", self.sites.iter().filter(|site| site.is_ipv4()));
        format!("{sites}chain sources {{\n{}\n{}}}\n", hook::PORT_SOURCES, String::from_iter(clients))
    }

    /// The rules that refuse a stopped container's clients. The reset for one that has come through the tunnel returns there.
    pub(crate) fn refusals(&self, range: Range, family @ Family { ip, address, .. }: &Family) -> Table {
        let in_family =
            |four: &Ipv4Addr| if family.is_ipv6() { range.to_ipv6(*four).into() } else { IpAddr::V4(*four) };
        let to_stopped = format!("oifname {BRIDGE} {ip} daddr @stopped");
        let body = format!(
            "{}chain refuse {{\n{}\n\
             {to_stopped} tcp flags & (syn | ack) == syn reject with tcp reset\n\
             {to_stopped} meta l4proto udp ct state new reject\n}}\n\
             chain resets {{\n{}\n\
             {ip} saddr @stopped tcp flags & rst != 0 ct status & confirmed == 0 ct mark & {} != 0 \
             meta mark set meta mark | {}\n}}\n",
            set("set", "stopped", address, self.refused.iter().map(in_family)),
            hook::BEFORE_IPTABLES_FORWARD,
            hook::MARK_RESETS,
            reply_routing::MARK,
            mark::REPLY,
        );
        Table::new(format!("{ip} godwit-stopped"), if self.refused.is_empty() { String::new() } else { body })
            .optional("clients that come through other sites wait in vain for a stopped container")
    }
}

/// The rules of DNAT. Port 53 at all addresses leaves out the site's DNS server and the host's, such as systemd-resolved.
///
/// DNAT precedes the kernel's check for martian packets, so `from-outside` must leave out the addresses of loopback.
fn translation(range: Range, places: &BTreeMap<Place, Vec<&Server>>, listeners_first: &str) -> String {
    let (mut at_one, mut at_all) = (Vec::new(), Vec::new());
    let (mut pools_at_one, mut pools_at_all) = (String::new(), String::new());
    for ((at, protocol, port), servers) in places {
        let servers = Vec::from_iter(servers.iter().map(|server| format!("{} . {}", server.address, server.port)));
        let pool = || spread(*protocol, &servers).map(|to| format!("{protocol} dport {port} dnat ip to {to}\n"));
        match (at, &servers[..]) {
            (Some(at), [server]) => at_one.push(format!("{at} . {protocol} . {port} : {server}")),
            (None, [server]) => at_all.push(format!("{protocol} . {port} : {server}")),
            (Some(at), _) => pools_at_one.extend(pool().map(|rule| format!("ip daddr {at} {rule}"))),
            (None, _) => pools_at_all.extend(pool()),
        }
    }
    let to_server = "inet_proto . inet_service : ipv4_addr . inet_service";
    let (gateway, dns) = (range.gateway(), godwit_dns::PORT);
    format!(
        "{}{}chain translate {{\n\
         dnat ip to ip daddr . meta l4proto . th dport map @at-one-address\n{pools_at_one}\
         ip daddr {gateway} th dport {dns} accept\n\
         ip daddr 127.0.0.0/8 ip daddr != 127.0.0.1 th dport {dns} accept\n\
         dnat ip to meta l4proto . th dport map @at-all-addresses\n{pools_at_all}}}\n\
         chain from-outside {{\n{}\n\
         ip daddr 127.0.0.0/8 accept\nfib daddr type != local accept\n{listeners_first}\
         meta l4proto {{ tcp, udp }} goto translate\n}}\n\
         chain from-host {{\n{}\n\
         ip saddr != 127.0.0.0/8 meta l4proto {{ tcp, udp }} fib daddr type local goto translate\n}}\n",
        set("map", "at-one-address", &format!("ipv4_addr . {to_server}"), at_one),
        set("map", "at-all-addresses", to_server, at_all),
        hook::PORTS,
        hook::PORTS_OUTPUT,
    )
}

/// The rules for clients on loopback. A packet with such a source may not leave the host, so the gateway's address replaces it
/// before conntrack, and is taken out of the replies afterwards. The alternative, `route_localnet`, would open the host's loopback
/// to containers.
fn loopback<'a>(range: Range, places: impl Iterator<Item = &'a Place>) -> String {
    let (mut at_one, mut at_all) = (BTreeSet::new(), Vec::new());
    for &(at, protocol, port) in places {
        match at.or((port == godwit_dns::PORT).then_some(Ipv4Addr::LOCALHOST)) {
            Some(at) => at_one.extend(at.is_loopback().then(|| format!("{at} . {protocol} . {port}"))),
            None => at_all.push(format!("{protocol} . {port}")),
        }
    }
    let gateway = range.gateway();
    let rules = |address: &str, port: &str, change: &str| {
        format!(
            "ip {address} 127.0.0.0/8 meta l4proto . th {port} @loopback-all {change} accept\n\
             ip {address} . meta l4proto . th {port} @loopback-one {change}\n"
        )
    };
    format!(
        "{}{}chain loopback-requests {{\n{}\nip saddr != 127.0.0.1 accept\n{}}}\n\
         chain loopback-replies {{\n{}\nip daddr != {gateway} accept\n{}}}\n",
        set("set", "loopback-one", "ipv4_addr . inet_proto . inet_service", at_one),
        set("set", "loopback-all", "inet_proto . inet_service", at_all),
        hook::UNTRACKED_OUTPUT,
        rules("daddr", "dport", &format!("ip saddr set {gateway}")),
        hook::AFTER_NAT_INPUT,
        rules("saddr", "sport", "ip daddr set 127.0.0.1"),
    )
}
