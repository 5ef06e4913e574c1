//! The state from which all of the site's nftables tables follow.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::access::{self, Access};
use super::table::Table;
use crate::detour::{self, Detour};
use crate::host_firewall::firewalld;
use crate::lan::{self, Segment};
use crate::ports::PortTable;
use crate::{
    Range, cluster, fin_rst_filter, ipv6, masquerade, outgoing, reply_routing, resolver, returned, setup, syn_hold,
    time_wait,
};

/// What the site wants of the firewall. `None` stands for what this process has not learnt yet.
#[derive(Debug)]
pub(crate) struct Wanted {
    range: Range,
    /// The host's address families. Empty until the site sets up its network.
    families: Vec<Family>,
    has_firewalld: bool,
    /// Whether the tunnel's device exists.
    pub(super) has_tunnel: bool,
    pub access: Option<Access>,
    pub ports: Option<PortTable>,
    /// The bridges that lead to a LAN, whose clients keep their addresses.
    pub lan_bridges: BTreeSet<String>,
    /// The MAC address of the bridge.
    pub bridge: Option<[u8; 6]>,
    /// The host's name server, if it has one that containers can reach.
    pub name_server: Option<Option<IpAddr>>,
    /// The arriving containers, whose packets are held. Known once the device for those exists.
    pub arriving: Option<BTreeSet<Ipv4Addr>>,
    pub detours: Option<Vec<Detour>>,
    /// The tables of [isolation](crate::isolation), which are too costly to render for each change of another.
    pub isolation: Option<[Table; 2]>,
    /// The segment of each LAN address that this site forwards, and none for one that it has given up.
    pub lan_addresses: BTreeMap<Ipv4Addr, Option<Segment>>,
}

/// An address family in nft's words.
#[derive(Clone, Debug)]
pub(crate) struct Family {
    /// `ip` or `ip6`.
    pub ip: &'static str,
    /// The type of its addresses.
    pub address: &'static str,
    /// The mesh's range.
    pub range: String,
}

impl Family {
    pub fn both(range: Range) -> [Self; 2] {
        [
            Self { ip: "ip", address: "ipv4_addr", range: range.to_string() },
            Self { ip: "ip6", address: "ipv6_addr", range: format!("{}/64", range.six) },
        ]
    }

    /// Those that this host has.
    pub fn enabled(range: Range) -> Vec<Self> {
        Self::both(range).into_iter().take(if ipv6::is_enabled() { 2 } else { 1 }).collect()
    }

    /// A next hop on a TUN device, where any address will do.
    pub fn next_hop(&self) -> &'static str {
        if self.is_ipv6() { "fe80::1" } else { "169.254.0.1" }
    }

    pub fn is_ipv6(&self) -> bool {
        self.ip == "ip6"
    }
}

impl Wanted {
    pub(super) const fn new(range: Range) -> Self {
        Self {
            range,
            families: Vec::new(),
            has_firewalld: false,
            has_tunnel: false,
            access: None,
            ports: None,
            lan_bridges: BTreeSet::new(),
            bridge: None,
            name_server: None,
            arriving: None,
            detours: None,
            isolation: None,
            lan_addresses: BTreeMap::new(),
        }
    }

    /// Learns what the host has.
    pub(super) fn open(&mut self) {
        (self.families, self.has_firewalld) = (Family::enabled(self.range), firewalld::is_installed());
    }

    /// All tables whose state is known.
    pub(super) fn render(&self) -> Vec<Table> {
        let (range, mut tables) = (self.range, Vec::new());
        for family in &self.families {
            tables.extend([reply_routing::table(range, family), returned::table(family), syn_hold::table(family)]);
            tables.push(masquerade::table(family));
            tables.extend(self.has_tunnel.then(|| reply_routing::past_the_host(family)));
            tables.extend(self.ports.iter().map(|ports| ports.refusals(range, family)));
            tables.extend(self.arriving.iter().map(|arriving| outgoing::table(range, family, arriving)));
        }
        if !self.families.is_empty() {
            tables.extend([setup::held_table(), fin_rst_filter::table(), time_wait::table(range)]);
            tables.push(firewalld::own_table(range, self.has_firewalld));
            tables.extend(
                self.access.iter().flat_map(|its| [access::table(range, its), cluster::table(range, its.node)]),
            );
        }
        tables.extend(self.bridge.map(|own| setup::frames_table(range, own)));
        tables.extend(self.name_server.map(|upstream| resolver::fallback_table(range, upstream)));
        tables.extend(self.ports.iter().map(|ports| ports.render(range, &self.lan_bridges)));
        tables.extend(self.ports.iter().map(|ports| crate::relay::rules::table(range, ports)));
        tables.extend(self.detours.iter().flat_map(|detours| detour::tables(detours)));
        tables.extend(self.isolation.iter().flatten().cloned());
        tables.extend(self.lan_addresses.iter().map(|(address, its)| lan::rules(range, *address, its.as_ref())));
        tables
    }
}
