//! Lists and ends the connections through this site's ports, by their conntrack entries. All calls block.

use std::collections::HashSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

use godwit_protocol::Address;

use super::{Pool, Row, Server};
use crate::conntrack::{self, Flow};
use crate::interface::own_addresses;
use crate::outbound::{self, Ipv6Flow};
use crate::{Protocol, Range};

/// A port of this site at one address or at all, and a server behind it.
type Forward = (Protocol, Option<Ipv4Addr>, u16, SocketAddrV4);

/// The forwards to these servers of the rows' pools.
fn forwards(rows: &[Row], servers: impl Fn(&Pool) -> &Vec<Server>) -> HashSet<Forward> {
    let mut all = HashSet::new();
    for row in rows {
        for at in row.ipv4_addresses() {
            all.extend(servers(&row.pool).iter().map(|server| (row.protocol, at, row.port, server.endpoint())));
        }
    }
    all
}

/// The forwards that can have translated a flow.
fn forwards_of(&Flow { protocol, original: [_, dialled], reply: [server, _], .. }: &Flow) -> Vec<Forward> {
    let addresses = [None, Some(*dialled.ip())].into_iter().filter(|_| dialled.ip() != server.ip());
    addresses.map(|at| (protocol, at, dialled.port(), server)).collect()
}

/// Ends what a change of the rows has outdated, once the new rules are in the kernel: the connections to servers that have lost
/// their port, and the UDP flows that lead past a port's servers. A flow keeps its first NAT decision for as long as its client
/// sends. Conntrack is not asked if the change can have outdated nothing.
pub fn end_outdated(before: &[Row], now: &[Row]) -> io::Result<()> {
    let [had, has] = [before, now].map(|rows| forwards(rows, |pool| &pool.members));
    let [served, serves] = [before, now].map(|rows| forwards(rows, |pool| &pool.serving));
    let closed = &had - &has;
    let changed_udp: HashSet<_> = served
        .symmetric_difference(&serves)
        .filter(|(protocol, ..)| *protocol == Protocol::Udp)
        .map(|(_, at, port, _)| (*at, *port))
        .collect();
    if closed.is_empty() && changed_udp.is_empty() {
        return Ok(());
    }
    let own = own_addresses();
    conntrack::delete(|flow| {
        let (forwards, dialled) = (forwards_of(flow), flow.original[1]);
        let is_among = |set: &HashSet<Forward>| forwards.iter().any(|forward| set.contains(forward));
        let has_changed = flow.protocol == Protocol::Udp
            && (own.contains(dialled.ip()) || dialled.ip().is_loopback())
            && [None, Some(*dialled.ip())].iter().any(|at| changed_udp.contains(&(*at, dialled.port())));
        is_among(&closed) && !is_among(&has) || has_changed && !is_among(&serves)
    })
}

/// Whether clients have open TCP connections to a container of this site.
pub fn has_clients(range: Range, address: Address) -> io::Result<bool> {
    /// The default start of `ip_local_port_range`. After a move the container may have begun the conntrack entry.
    const EPHEMERAL: u16 = 32_768;
    let mut found = false;
    conntrack::each_flow(|Flow { protocol, original: [first, _], reply: [second, _], lasts }, _| {
        let serves = *second.ip() == address.0 || *first.ip() == address.0 && first.port() < EPHEMERAL;
        found |= protocol == Protocol::Tcp && lasts && serves;
    })?;
    let serves = |flow: &Ipv6Flow| {
        flow.is_tcp && flow.container == address.0 && flow.begun_at.is_none_or(|port| port < EPHEMERAL)
    };
    Ok(found || outbound::over_ipv6(range)?.iter().any(serves))
}
