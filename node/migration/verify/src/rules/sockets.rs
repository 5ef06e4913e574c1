//! The rules for sockets, which CRIU creates and configures with all capabilities.

use super::BUFFER_MAX;
use super::threads::GROUPS_MAX;
use crate::checkpoint::Checkpoint;
use crate::fresh::{Capability, Fresh};
use crate::refusal::{Refusal, Rule};
use crate::schema::{Ids, InetSocket, NetlinkSocket, PacketSocket, SocketOptions, UnixSocket};

const RULE: Rule = Rule::Sockets;

const INET: u32 = 2;
const INET6: u32 = 10;
const STREAM: u32 = 1;
const DATAGRAM: u32 = 2;
const RAW: u32 = 3;
const SEQPACKET: u32 = 5;
const TCP: u32 = 6;

/// ICMP, UDP, ICMPv6 and UDP-Lite.
const DATAGRAM_PROTOCOLS: [u32; 4] = [1, 17, 58, 136];

/// `NETLINK_ROUTE` and `NETLINK_KOBJECT_UEVENT`, whose groups anyone may join; and `NETLINK_SOCK_DIAG` and `NETLINK_GENERIC`.
const OPEN_NETLINK: [u32; 2] = [0, 15];
const REQUEST_NETLINK: [u32; 2] = [4, 16];

/// The highest priority that needs no capability.
const PRIORITY_MAX: u32 = 6;

/// The bytes of `sun_path`, and of an interface's name with its NUL.
const NAME_MAX: usize = 108;
const INTERFACE_BYTES: usize = 16;

pub(super) fn check(checkpoint: &Checkpoint, fresh: &Fresh, namespaces: &Ids) -> Result<(), Refusal> {
    let check_common = |options: &SocketOptions, namespace: Option<u32>| {
        RULE.require(namespace.is_none() || namespace == namespaces.net_ns, "a socket is in another namespace")?;
        check_options(options, fresh)
    };
    for file in checkpoint.files() {
        file.inet.iter().try_for_each(|its| check_common(&its.options, its.namespace).and(check_inet(its, fresh)))?;
        file.unix.iter().try_for_each(|its| check_common(&its.options, its.namespace).and(check_unix(its)))?;
        file.netlink.iter().try_for_each(|its| check_common(&its.options, its.namespace).and(check_netlink(its)))?;
        file.packet
            .iter()
            .try_for_each(|its| check_common(&its.options, its.namespace).and(check_packet(its, fresh)))?;
    }
    let mut packets = checkpoint.packets.values().flatten();
    let are_whole = checkpoint.streams.values().all(|stream| stream.0.unsent() <= stream.0.queued)
        && packets.all(|packet| packet.0.sender_name().len() <= NAME_MAX);
    Rule::Format.require(are_whole, "the queue of a socket has a wrong length")
}

fn check_options(options: &SocketOptions, fresh: &Fresh) -> Result<(), Refusal> {
    RULE.require(options.mark() == 0, "a socket has a mark")?;
    RULE.require(options.priority() <= PRIORITY_MAX || fresh.has(Capability::NetRaw), "a socket has a high priority")?;
    RULE.require(options.send_buffer.max(options.receive_buffer) <= BUFFER_MAX, "a socket's buffer is too large")?;
    let has_lengths = options.filter.len() <= 4096 && options.device().len() < INTERFACE_BYTES;
    Rule::Format.require(has_lengths, "an option of a socket has a wrong length")
}

fn check_inet(socket: &InetSocket, fresh: &Fresh) -> Result<(), Refusal> {
    let is_allowed = match socket.kind {
        STREAM => socket.protocol == TCP,
        DATAGRAM => DATAGRAM_PROTOCOLS.contains(&socket.protocol),
        RAW => fresh.has(Capability::NetRaw),
        _ => false,
    };
    RULE.require(is_allowed && [INET, INET6].contains(&socket.family), "a socket is not for TCP, UDP or ping")?;
    let words = if socket.family == INET { 1 } else { 4 };
    let filter =
        socket.ip_options.as_ref().and_then(|options| options.raw.as_ref()).map_or(0, |raw| raw.icmp_filter.len());
    let has_lengths = [&socket.address, &socket.peer_address].map(Vec::len) == [words; 2]
        && socket.interface().len() < INTERFACE_BYTES
        && filter <= 8;
    Rule::Format.require(has_lengths, "an address of a socket has a wrong length")
}

/// The rule for paths checks the name.
fn check_unix(socket: &UnixSocket) -> Result<(), Refusal> {
    RULE.require(socket.outside_flags == 0, "a UNIX socket has its peer outside of the container")?;
    let mut peers = socket.peer_credentials.iter().chain(&socket.own_credentials);
    let is_whole = [STREAM, DATAGRAM, SEQPACKET].contains(&socket.kind)
        && socket.name.len() <= NAME_MAX
        && peers.all(|peer| peer.groups.len() <= GROUPS_MAX);
    RULE.require(is_whole, "a UNIX socket is malformed")
}

fn check_netlink(socket: &NetlinkSocket) -> Result<(), Refusal> {
    let has_groups = socket.peer_group != 0 || socket.groups.iter().any(|groups| *groups != 0);
    let is_allowed =
        OPEN_NETLINK.contains(&socket.protocol) || REQUEST_NETLINK.contains(&socket.protocol) && !has_groups;
    RULE.require(is_allowed, "a netlink socket is for more than routes, devices and requests")
}

fn check_packet(socket: &PacketSocket, fresh: &Fresh) -> Result<(), Refusal> {
    RULE.require(fresh.has(Capability::NetRaw), "a packet socket needs NET_RAW")?;
    let mut rings = socket.receive_ring.iter().chain(&socket.send_ring);
    let are_bounded = rings.all(|ring| ring.block_size.saturating_mul(ring.blocks) <= BUFFER_MAX)
        && socket.memberships.iter().all(|membership| membership.address.len() <= 8);
    RULE.require(are_bounded, "a packet socket has too large a ring or address")
}
