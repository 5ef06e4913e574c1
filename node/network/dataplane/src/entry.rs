//! The nftables rules of entry ports: ports of this site that lead to a container wherever it runs.
//!
//! A connection is translated by DNAT, and follows the container's route. The container sees the client's address, unless its
//! replies could then bypass this site: a client that is a site's host or a container gets this site's address as its source.
//!
//! Docker deletes a container's conntrack entries when the container arrives here or leaves. If the server then sends first,
//! `dialled` translates its segment, and the maps of this table do so for connections with a translated source.

use std::collections::{BTreeSet, HashMap};
use std::net::{Ipv4Addr, SocketAddrV4};

use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};

use super::conntrack::{self, Flow};
use super::detour::spread;
use super::interface::own_addresses;
use super::publish::unpublish;
use super::reply_routing::MARK;
use super::{Range, dialled, nft, tunnel};
use crate::{Error, Port, Protocol};

pub const TABLE: &str = "godwit-entries";

/// The most connections with a translated source that are remembered.
const CONNECTIONS_MAX: usize = 1 << 16;

/// The key of such a connection, by a translated segment from its client, by one from the container, and by a conntrack entry
/// that the latter has begun.
const REQUEST: &str = "ip daddr . tcp dport . tcp sport";
const REPLY: &str = "ip saddr . tcp sport . tcp dport";
const TRACKED_REPLY: &str = "ip saddr . tcp sport . ct original proto-dst";

/// The key of a connection to a fleet, by its client's untranslated segment and by its conntrack entry.
const DIALLED: &str = "ip saddr . tcp sport . tcp dport";
const TRACKED: &str = "ct original ip saddr . ct original proto-src . ct original proto-dst";

/// A port of this site that leads to a container at any site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct EntryPort {
    pub container: ContainerId,
    pub address: Address,
    pub port: Port,
}

impl EntryPort {
    fn server(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address.0, self.port.container)
    }

    fn is_dialled_by(&self, flow: &Flow) -> bool {
        (flow.protocol, flow.original[1].port()) == (self.port.protocol, self.port.site)
    }

    /// The client of a flow through this port, as the container sees it. Either side may have begun the conntrack entry.
    fn client_of(&self, flow: &Flow) -> Option<SocketAddrV4> {
        let mut directions = [(flow.original, flow.reply), (flow.reply, flow.original)].into_iter();
        let found = directions.find(|([_, dialled], [server, _])| {
            *server == self.server() && dialled.port() == self.port.site && dialled != server
        });
        found.filter(|_| flow.protocol == self.port.protocol).map(|(_, [_, client])| client)
    }
}

/// The members of a fleet behind one of its entry ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pool {
    /// Those that may have connections.
    pub members: Vec<EntryPort>,
    /// Those that keep their UDP flows.
    pub serving: Vec<EntryPort>,
    /// Those that get new connections.
    pub chosen: Vec<EntryPort>,
}

/// The inputs of the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntryRules {
    pub ports: Vec<EntryPort>,
    /// The ports that stand for a fleet, and have no address of their own.
    pub pools: HashMap<EntryPort, Pool>,
    /// This site's address.
    pub source: Ipv4Addr,
    /// The addresses of all sites.
    pub hosts: BTreeSet<Ipv4Addr>,
}

impl EntryRules {
    /// The ports, with these members in place of each fleet.
    pub fn expanded(&self, members: impl Fn(&Pool) -> &Vec<EntryPort>) -> Vec<EntryPort> {
        self.ports
            .iter()
            .flat_map(|entry| self.pools.get(entry).map_or(vec![*entry], |pool| members(pool).clone()))
            .collect()
    }

    /// The rules that translate a client's first packet, each after `only`. A TCP connection whose conntrack entry Docker has
    /// deleted returns to its member.
    fn forwards(&self, only: &str) -> String {
        let mut rules = vec!["meta l4proto { tcp, udp } dnat ip to meta l4proto . th dport map @ports".to_owned()];
        rules.push(format!("tcp flags & syn == 0 dnat to {DIALLED} map @member-address : {DIALLED} map @member-port"));
        for (Port { site, protocol, .. }, pool) in
            self.ports.iter().filter_map(|it| Some((it.port, self.pools.get(it)?)))
        {
            let servers: Vec<_> =
                pool.chosen.iter().map(|it| format!("{} . {}", it.address, it.port.container)).collect();
            rules.extend(spread(protocol, &servers).map(|to| format!("{protocol} dport {site} dnat ip to {to}")));
        }
        rules.iter().flat_map(|rule| [only, "fib daddr type local ", rule, "\n"]).collect()
    }

    /// Replaces the rules, and keeps the record of connections. Without ports it deletes the table.
    pub async fn install(&self, range: Range) -> Result<(), Error> {
        if self.ports.is_empty() {
            return unpublish(TABLE).await;
        }
        dialled::install(range).await?;
        // A program of the host can bind a port while the daemon is down.
        match nft::apply(&self.script(range, "fib daddr type local socket wildcard { 0, 1 } accept")).await {
            // Not every kernel looks up sockets for its firewall (NFT_SOCKET).
            Err(_) => nft::apply(&self.script(range, "")).await,
            done => done,
        }
    }

    fn script(&self, range: Range, listeners_first: &str) -> String {
        let (source, gateway, tunnel, unmarked) = (self.source, range.gateway(), tunnel::DEVICE, !MARK);
        let [others, own] = ["", "ip saddr != 127.0.0.0/8 "].map(|only| self.forwards(only));
        let to_server = "ct status dnat ip daddr . meta l4proto . th dport @servers";
        // The host's own client keeps its address and port, so the entry may lack the status `dnat`.
        let resumed = format!("ct original ip daddr {source} tcp flags & syn == 0");
        let as_dialled =
            format!("{resumed} snat to {TRACKED_REPLY} map @dialled-address : {TRACKED_REPLY} map @dialled-port");
        // `loopback-*`: as in `publish`. `bounce`: segments that the container's last site has held come back with this site's
        // address, and are left to retransmission. `direct`: `returns` would send the segment to that site.
        format!(
            "{}flush table ip {TABLE}\ntable ip {TABLE} {{\n\
             chain others {{\ntype nat hook prerouting priority dstnat - 5;\n{listeners_first}\n\
             ip daddr {source} tcp flags & syn == 0 dnat to {REPLY} map @client-address : {REPLY} map @client-port\n\
             {others}}}\n\
             chain own {{\ntype nat hook output priority -105;\n\
             {own}}}\n\
             chain sources {{\ntype nat hook postrouting priority srcnat - 5;\n{as_dialled}\n\
             {to_server} ip saddr {range} snat to {source}\n\
             {to_server} ip saddr @hosts snat to {source}\n\
             {to_server} fib saddr type local snat to {source}\n}}\n\
             chain own-replies {{\ntype nat hook input priority 100;\n{as_dialled}\n}}\n\
             chain loopback-requests {{\ntype filter hook output priority raw;\n\
             ip saddr 127.0.0.1 ip daddr 127.0.0.0/8 meta l4proto . th dport @open ip saddr set {gateway}\n}}\n\
             chain loopback-replies {{\ntype filter hook input priority 200;\n\
             ip saddr 127.0.0.0/8 ip daddr {gateway} meta l4proto . th sport @open ip daddr set 127.0.0.1\n}}\n\
             chain record {{\ntype filter hook postrouting priority srcnat + 5;\n\
             {}ip saddr != {source} accept\n{}}}\n\
             chain bounce {{\ntype filter hook prerouting priority raw;\n\
             iifname {tunnel} ip saddr {source} {REQUEST} @translated drop\n}}\n\
             chain ends {{\ntype filter hook prerouting priority mangle;\nip daddr != {source} accept\n{}\n}}\n\
             chain direct {{\ntype filter hook prerouting priority dstnat + 13;\n\
             ct state new {resumed} {TRACKED_REPLY} @translated \
             ct mark set ct mark & {unmarked} meta mark set meta mark & {unmarked}\n}}\n}}\n",
            self.sets(),
            recording_members(),
            recording(),
            dialled::untracked_ends(REPLY, "translated").join("\n"),
        )
    }

    /// The commands that declare the sets and maps, and fill those that follow from the ports.
    fn sets(&self) -> String {
        let (key, bounds) = (
            "type ipv4_addr . inet_service . inet_service",
            format!("flags dynamic, timeout; size {CONNECTIONS_MAX};"),
        );
        let mut script = format!("add table ip {TABLE}\n");
        for name in ["translated", "closing"] {
            script += &format!("add set ip {TABLE} {name} {{ {key}; {bounds} }}\n");
        }
        for end in ["client", "dialled", "member"] {
            for (part, value) in [("address", "ipv4_addr"), ("port", "inet_service")] {
                script += &format!("add map ip {TABLE} {end}-{part} {{ {key} : {value}; {bounds} }}\n");
            }
        }
        let [mut ports, mut pooled, mut open, mut servers] = [const { BTreeSet::new() }; 4];
        for entry @ EntryPort { address, port: Port { site, container, protocol }, .. } in &self.ports {
            if self.pools.contains_key(entry) {
                pooled.insert(site.to_string());
            } else {
                ports.insert(format!("{protocol} . {site} : {address} . {container}"));
            }
            open.insert(format!("{protocol} . {site}"));
        }
        for EntryPort { address, port: Port { container, protocol, .. }, .. } in self.expanded(|pool| &pool.members) {
            servers.insert(format!("{address} . {protocol} . {container}"));
        }
        let hosts = self.hosts.iter().chain([&self.source]).map(ToString::to_string).collect();
        for (kind, name, types, elements) in [
            ("map", "ports", "inet_proto . inet_service : ipv4_addr . inet_service", ports),
            ("set", "pooled", "inet_service", pooled),
            ("set", "open", "inet_proto . inet_service", open),
            ("set", "servers", "ipv4_addr . inet_proto . inet_service", servers),
            ("set", "hosts", "ipv4_addr", hosts),
        ] {
            script += &format!("add {kind} ip {TABLE} {name} {{ type {types}; }}\nflush {kind} ip {TABLE} {name}\n");
            if !elements.is_empty() {
                script += &format!("add element ip {TABLE} {name} {{ {} }}\n", Vec::from_iter(elements).join(", "));
            }
        }
        script
    }
}

/// The rules that remember the member of each TCP connection to a fleet. An update keeps an element's value, so that of an ended
/// connection must be gone before its port is used again.
fn recording_members() -> String {
    let rule = |(flags, timeout)| {
        format!(
            "ct status dnat ct direction original tcp flags & ({flags}) != 0 ct original proto-dst @pooled \
             update @member-address {{ {TRACKED} timeout {timeout} : ip daddr }} \
             update @member-port {{ {TRACKED} timeout {timeout} : tcp dport }}\n"
        )
    };
    [("syn | psh", "1d"), ("fin | rst", "1s")].map(rule).concat()
}

/// The rules that remember the client of each TCP connection, and the address that it has dialled.
fn recording() -> String {
    let mut rules = String::new();
    for (direction, status) in [("original", "dnat"), ("reply", "snat")] {
        for (flags, timeout) in [("syn | psh", "1d"), ("fin | rst", "10s")] {
            let key = format!("{REQUEST} timeout {timeout}");
            rules += &format!(
                "ct status {status} ct direction {direction} ip daddr . meta l4proto . th dport @servers \
                 tcp flags & ({flags}) != 0 update @translated {{ {key} }} \
                 update @client-address {{ {key} : ct {direction} ip saddr }} \
                 update @client-port {{ {key} : ct {direction} proto-src }} \
                 update @dialled-address {{ {key} : ct {direction} ip daddr }} \
                 update @dialled-port {{ {key} : ct {direction} proto-dst }}\n"
            );
        }
    }
    rules
}

/// Deletes the conntrack entries of closed ports, and of UDP flows that lead to none of the `open` ones. A flow keeps its first
/// NAT decision for as long as its client sends. Blocks.
pub fn forget_stale_flows(open: &[EntryPort], closed: &[EntryPort]) -> std::io::Result<()> {
    let own = own_addresses();
    conntrack::delete(|flow| {
        let is_misled =
            || open.iter().any(|it| it.is_dialled_by(flow)) && open.iter().all(|it| it.client_of(flow).is_none());
        closed.iter().any(|entry| entry.client_of(flow).is_some())
            || flow.protocol == Protocol::Udp && own.contains(flow.original[1].ip()) && is_misled()
    })
}

/// The open TCP connections through these ports: each one's container, and its client and server as that sees them. Blocks.
pub fn connections(ports: &[EntryPort]) -> std::io::Result<Vec<(ContainerId, [SocketAddrV4; 2])>> {
    let mut found = Vec::new();
    conntrack::each_flow(|flow, _| {
        let through = |entry: &EntryPort| Some((entry.container, [entry.client_of(&flow)?, entry.server()]));
        if flow.protocol == Protocol::Tcp && flow.lasts {
            found.extend(ports.iter().find_map(through));
        }
    })?;
    Ok(found)
}

/// Whether clients have open TCP connections to a container of this site. Blocks.
pub fn has_clients(address: Address) -> std::io::Result<bool> {
    /// The default start of `ip_local_port_range`. After a move the container may have begun the conntrack entry.
    const EPHEMERAL: u16 = 32_768;
    let mut found = false;
    conntrack::each_flow(|Flow { protocol, original: [first, _], reply: [second, _], lasts }, _| {
        let serves = *second.ip() == address.0 || *first.ip() == address.0 && first.port() < EPHEMERAL;
        found |= protocol == Protocol::Tcp && lasts && serves;
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::time::Duration;

    use super::*;
    use crate::BRIDGE;
    use crate::testing::{RANGE, become_site, ip, neighbour, runtime};

    /// A client, a site, and a container on the site's bridge. As root: in network namespaces of their own.
    #[test]
    fn an_entry_port_shows_the_client_to_its_container_and_ends_its_flows_when_it_closes() {
        std::thread::spawn(|| {
            become_site();
            let (_client, client) = neighbour("c0", "192.0.2.2/24", "192.0.2.1");
            ip("addr add 192.0.2.1/24 dev c0");
            let (_container, container) = neighbour("k0", "10.50.0.2/16", "10.50.0.1");
            ip(&format!("link set k0 master {BRIDGE}"));
            let source = Ipv4Addr::new(192, 0, 2, 1);
            let install = |ports| {
                let rules = EntryRules { ports, pools: HashMap::new(), source, hosts: BTreeSet::new() };
                runtime().block_on(rules.install(RANGE)).unwrap();
            };
            let entry = EntryPort {
                container: ContainerId([1; 16]),
                address: Address(Ipv4Addr::new(10, 50, 0, 2)),
                port: Port { site: 8080, container: 7777, protocol: Protocol::Udp },
            };
            install(vec![entry]);
            // A connected socket hears only the port that it has dialled.
            client.connect((source, 8080)).unwrap();
            client.send(&[1]).unwrap();
            let (_, seen) = container.recv_from(&mut [0]).expect("the request arrives");
            assert_eq!(seen, client.local_addr().unwrap());
            container.send_to(&[2], seen).unwrap();
            client.recv(&mut [0]).expect("the answer arrives");

            install(Vec::new());
            forget_stale_flows(&[], &[entry]).unwrap();
            let host = UdpSocket::bind((source, 8080)).unwrap();
            host.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            client.send(&[3]).unwrap();
            host.recv(&mut [0]).expect("the port is the host's again");
        })
        .join()
        .unwrap();
    }
}
