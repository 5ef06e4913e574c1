//! Finds the accepted TCP connections of a container on which the client waits for an answer, by sock_diag(7).
//!
//! Non-goal: knowing a protocol. A message that needs no answer looks like a request.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::{fs, io};

use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED, TCP_LISTEN};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};

use super::netlink;
use super::syn_hold::sockets_of;
use super::watchers::Watcher;

/// A client's message that is older than this is taken to need no answer.
const ANSWER_MAX_MS: u32 = 3_600_000;

/// The first port that Linux gives to an outgoing connection by default.
const EPHEMERAL: u16 = 32_768;

/// A received segment of this size may be a full one, on any usual path.
const FULL_SEGMENT: u32 = 1_200;

/// The fields of a `struct tcp_info` that tell which side has spoken last.
struct Exchange {
    sent_ago_ms: u32,
    received_ago_ms: u32,
    acknowledged_ago_ms: u32,
    largest_received: u32,
    segments_received: u32,
    segments_sent: u32,
}

impl Exchange {
    fn of(socket: &InetResponse) -> Option<Self> {
        let info = socket.nlas.iter().find_map(|nla| if let Nla::TcpInfo(bytes) = nla { Some(bytes) } else { None })?;
        let at = |offset: usize| Some(u32::from_ne_bytes(*info.get(offset..)?.first_chunk()?));
        Some(Self {
            largest_received: at(20)?,
            sent_ago_ms: at(44)?,
            received_ago_ms: at(52)?,
            acknowledged_ago_ms: at(56)?,
            segments_received: at(152)?,
            segments_sent: at(156)?,
        })
    }

    /// The kernel's times are in ticks of up to 10 ms, and on a LAN a request often shares one with the answer before or after it.
    /// Then TCP's ping-pong mode decides: a prompt answer enters it, and a delayed ACK that no answer has carried leaves it.
    /// A duplicate of the request leaves it too, and a waking delivers the client's retransmissions. So a socket's own thread overrules it.
    fn is_unanswered(&self, watcher: Watcher, is_ping_pong: bool) -> bool {
        let has_spoken_last = match self.received_ago_ms.cmp(&self.sent_ago_ms) {
            Ordering::Less => true,
            Ordering::Greater => false,
            Ordering::Equal if watcher == Watcher::OwnThread => false,
            // A request of several segments is acknowledged at once. So only a later ACK from the client proves an answer to it.
            Ordering::Equal => {
                !is_ping_pong || self.largest_received >= FULL_SEGMENT && self.acknowledged_ago_ms == self.sent_ago_ms
            }
        };
        self.segments_received > 0
            && self.received_ago_ms < ANSWER_MAX_MS
            && (watcher == Watcher::Nobody || self.segments_sent == 0 || has_spoken_last)
    }
}

/// The clients outside a process's network namespace that wait for an answer from it.
pub fn waiting_clients(pid: u32, watchers: impl FnOnce() -> BTreeMap<u64, Watcher>) -> io::Result<Vec<SocketAddr>> {
    let (listeners, mut connections): (Vec<_>, Vec<_>) =
        list(pid)?.into_iter().partition(|one| one.header.state == TCP_LISTEN);
    let ports: BTreeSet<u16> = listeners.iter().map(|one| one.header.socket_id.source_port).collect();
    connections.retain(|one| {
        let SocketId { source_port, destination_port, source_address, destination_address, .. } = one.header.socket_id;
        // A server may close its listener while it serves a client.
        (ports.contains(&source_port) || source_port < EPHEMERAL && destination_port >= EPHEMERAL)
            && source_address != destination_address
            && !destination_address.to_canonical().is_loopback()
    });
    if connections.is_empty() {
        return Ok(Vec::new());
    }
    let (ping_pong, watchers) = (in_ping_pong_mode(pid), watchers());
    connections.retain(|one| {
        let watcher = match watchers.get(&u64::from(one.header.inode)) {
            // A FIN counts as one unread byte.
            _ if one.header.recv_queue > 1 => Watcher::Nobody,
            Some(watcher) if one.header.state == TCP_ESTABLISHED => *watcher,
            _ => Watcher::Unclear,
        };
        Exchange::of(one).is_some_and(|its| its.is_unanswered(watcher, ping_pong.contains(&one.header.inode)))
    });
    let ends = connections.into_iter().map(|one| one.header.socket_id);
    Ok(ends.map(|id| SocketAddr::new(id.destination_address.to_canonical(), id.destination_port)).collect())
}

fn list(pid: u32) -> io::Result<Vec<InetResponse>> {
    let (kernel, mut found) = (sockets_of(pid)?, Vec::new());
    for (family, socket_id) in [(AF_INET, SocketId::new_v4()), (AF_INET6, SocketId::new_v6())] {
        let states = StateFlags::LISTEN | StateFlags::ESTABLISHED | StateFlags::CLOSE_WAIT;
        let request =
            InetRequest { family, protocol: IPPROTO_TCP, extensions: ExtensionFlags::INFO, states, socket_id };
        netlink::dump(&kernel, SockDiagMessage::InetRequest(request), |answer| {
            if let SockDiagMessage::InetResponse(socket) = answer {
                found.push(*socket);
            }
        })?;
    }
    Ok(found)
}

/// The inodes of the sockets in ping-pong mode. Only `/proc/net/tcp` shows it, as the lowest bit of its 15th column.
fn in_ping_pong_mode(pid: u32) -> BTreeSet<u32> {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")).unwrap_or_default());
    let inode = |line: &str| {
        let column = |index| line.split_whitespace().nth(index)?.parse::<u32>().ok();
        if column(14)? & 1 == 1 { column(9) } else { None }
    };
    tables.iter().flat_map(|table| table.lines()).filter_map(inode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_told_from_an_answer_also_within_one_tick() {
        for (case, numbers, is_ping_pong, is_unanswered) in [
            ("a silent client", [300, 300, 300, 536, 0, 0], false, false),
            ("a first request", [300, 300, 300, 536, 1, 0], false, true),
            ("a later request", [900, 300, 300, 536, 2, 1], false, true),
            ("a slow answer", [300, 900, 300, 536, 1, 1], false, false),
            ("a prompt answer", [300, 300, 300, 536, 1, 1], true, false),
            ("a prompt request", [300, 300, 300, 536, 2, 1], false, true),
            ("a prompt large request", [300, 300, 300, 1448, 5, 1], true, true),
            ("its prompt answer", [300, 300, 256, 1448, 5, 2], true, false),
            ("an old message", [u32::MAX, ANSWER_MAX_MS, ANSWER_MAX_MS, 536, 2, 1], false, false),
        ] {
            let [sent_ago_ms, received_ago_ms, acknowledged_ago_ms, largest_received, segments_received, segments_sent] =
                numbers;
            let exchange = Exchange {
                sent_ago_ms,
                received_ago_ms,
                acknowledged_ago_ms,
                largest_received,
                segments_received,
                segments_sent,
            };
            assert_eq!(exchange.is_unanswered(Watcher::Unclear, is_ping_pong), is_unanswered, "{case}");
            // A prompt answer has the same numbers once a duplicate of its request has arrived.
            assert!(case != "a prompt request" || !exchange.is_unanswered(Watcher::OwnThread, is_ping_pong));
        }
    }
}
