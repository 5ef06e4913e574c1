//! Lists and deletes the kernel's tracked connections by netlink. Ubuntu's kernels have no `/proc/net/nf_conntrack`.

use std::io;
use std::net::{IpAddr, SocketAddrV4};
use std::time::Duration;

use netlink_packet_core::{DefaultNla, Emitable, NLA_F_NESTED};
use netlink_packet_netfilter::conntrack::{
    self, ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Status, Tuple,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily, NetfilterSubsystem,
};
use nix::libc::NETLINK_NETFILTER;
use rtnetlink::sys::{Socket, SocketAddr};

use super::{netlink, reply_routing};
use crate::Protocol;

/// The default of `nf_conntrack_tcp_timeout_time_wait`.
pub(super) const TIME_WAIT: Duration = Duration::from_secs(120);

/// From `linux/netfilter/nfnetlink_conntrack.h`. A direction has the same number as a tuple and as a member of a filter.
const GET: u8 = 1;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const FILTER: u16 = 25;
/// The flag of a filter for a tuple's source address.
const FILTER_SOURCE: u32 = 1;

/// `TCP_CONNTRACK_TIME_WAIT` and `TCP_CONNTRACK_CLOSE`.
const CLOSED_STATES: [u8; 2] = [7, 8];
/// `TCP_CONNTRACK_SYN_SENT`.
const SYN_SENT: u8 = 1;

/// A conntrack entry of TCP or UDP over IPv4, with the source and destination of each direction.
pub(super) struct Flow {
    pub protocol: Protocol,
    pub original: [SocketAddrV4; 2],
    pub reply: [SocketAddrV4; 2],
    /// Whether its entry outlives that of a connection in TIME-WAIT.
    pub lasts: bool,
}

/// Fails if the kernel does not list its entries. Blocks.
pub fn check_listing() -> io::Result<()> {
    each_flow(|_, _| ())
}

/// Passes each flow of this thread's network namespace, with its attributes. Blocks.
pub(super) fn each_flow(mut each: impl FnMut(Flow, Vec<ConntrackAttribute>)) -> io::Result<()> {
    each_entry(Filter::Attributes(NetfilterProtoFamily::IPv4, Vec::new()), |attributes| {
        if let Some(flow) = flow(&attributes) {
            each(flow, attributes);
        }
    })
}

/// A selection of entries. An old kernel ignores it, and every kernel walks its whole table for it.
pub(super) enum Filter {
    Attributes(NetfilterProtoFamily, Vec<ConntrackAttribute>),
    /// The flows that this IPv4 address has begun.
    Source(IpAddr),
    /// The flows that this IPv4 address answers, after any translation.
    Server(IpAddr),
}

/// Passes the attributes of each entry, whatever its protocol. Blocks.
pub(super) fn each_entry(filter: Filter, mut each: impl FnMut(Vec<ConntrackAttribute>)) -> io::Result<()> {
    let listing = match filter {
        Filter::Attributes(family, attributes) => request_in(family, ConntrackMessage::Get(attributes)),
        Filter::Source(address) => request(by_source(ORIGINAL, address)),
        Filter::Server(address) => request(by_source(REPLY, address)),
    };
    netlink::dump(&connect()?, listing, |answer| {
        if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(attributes)) = answer.inner {
            each(attributes);
        }
    })
}

/// Deletes some flows, each as soon as it is listed: a new connection may take its place. Blocks.
pub(super) fn delete(which: impl Fn(&Flow) -> bool) -> io::Result<()> {
    let (kernel, mut sent) = (connect()?, Ok(()));
    each_flow(|flow, mut attributes| {
        if sent.is_ok() && which(&flow) {
            attributes.retain(|one| matches!(one, ConntrackAttribute::CtaTupleOrig(_)));
            // The answers are not read: the only error is that a flow has ended meanwhile.
            sent = netlink::send(&kernel, request(ConntrackMessage::Delete(attributes)), 0);
        }
    })?;
    sent
}

/// Deletes the TCP entries that an arriving container's earlier stay has left, by its IPv4 and IPv6 addresses. The entries of the open
/// connections that enter or leave the mesh at this site stay, since all their packets have passed here meanwhile.
///
/// The others have missed what happened at other sites: a connection that came through the tunnel has gone on, and the ports of a
/// closed one or of an unanswered SYN may be in use again. Conntrack would call their segments invalid, which many firewalls drop.
/// They are not deleted when the container leaves, because this site relays its replies until the new site knows a shorter way.
pub(super) async fn forget_stale(addresses: Vec<IpAddr>) {
    let forget = move || addresses.into_iter().try_for_each(delete_stale);
    if let Err(error) = tokio::task::spawn_blocking(forget).await.unwrap_or_else(|error| Err(error.into())) {
        tracing::warn!(%error, "cannot delete conntrack entries: a connection that reuses a port may be reset");
    }
}

fn delete_stale(address: IpAddr) -> io::Result<()> {
    let (family, listings) = if address.is_ipv4() {
        (NetfilterProtoFamily::IPv4, vec![by_source(ORIGINAL, address), by_source(REPLY, address)])
    } else {
        // Many kernels invert a filter by an IPv6 address.
        (NetfilterProtoFamily::IPv6, vec![ConntrackMessage::Get(Vec::new()).into()])
    };
    let message = |message: NetfilterMessageInner| NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message);
    let (lister, kernel, mut sent) = (connect()?, connect()?, Ok(()));
    for listing in listings {
        netlink::dump(&lister, message(listing), |answer| {
            if let NetfilterMessageInner::Conntrack(ConntrackMessage::New(mut attributes)) = answer.inner
                && sent.is_ok()
                && is_stale_of(address, &attributes)
            {
                attributes.retain(|one| matches!(one, ConntrackAttribute::CtaTupleOrig(_)));
                sent = netlink::send(&kernel, message(ConntrackMessage::Delete(attributes).into()), 0);
            }
        })?;
    }
    sent
}

/// The request for the entries with this source in one direction. Before 5.8, Linux answers with all entries.
///
/// The library's attributes cannot carry the flag that the kernel demands of a filter.
fn by_source(direction: u16, address: IpAddr) -> NetfilterMessageInner {
    fn nested(kind: u16, member: &impl Emitable) -> DefaultNla {
        let mut bytes = vec![0; member.buffer_len()];
        member.emit(&mut bytes);
        DefaultNla::new(kind | NLA_F_NESTED, bytes)
    }
    let attributes = vec![
        nested(direction, &Tuple::Ip(vec![IPTuple::SourceAddress(address)])),
        nested(FILTER, &DefaultNla::new(direction, FILTER_SOURCE.to_ne_bytes().into())),
    ];
    NetfilterMessageInner::Other { subsys: NetfilterSubsystem::Conntrack, message_type: GET, attributes }
}

/// Whether an entry is of this address's TCP connection that is closed or has only passed through, or of its unanswered SYN.
fn is_stale_of(address: IpAddr, attributes: &[ConntrackAttribute]) -> bool {
    let is_source = |part: &Tuple| matches!(part, Tuple::Ip(ends) if ends.contains(&IPTuple::SourceAddress(address)));
    let is_its = |attribute: &ConntrackAttribute| matches!(attribute, ConntrackAttribute::CtaTupleOrig(it) | ConntrackAttribute::CtaTupleReply(it) if it.iter().any(is_source));
    let has_begun = |attribute: &ConntrackAttribute| matches!(attribute, ConntrackAttribute::CtaTupleOrig(it) if it.iter().any(is_source));
    attributes.iter().any(is_its) && (attributes.iter().any(is_closed) || has_passed_through(attributes))
        || attributes.iter().any(has_begun) && attributes.iter().any(is_unanswered_syn)
}

/// Whether an entry is of a TCP connection that enters the mesh at another site, and that this site does not translate.
fn has_passed_through(attributes: &[ConntrackAttribute]) -> bool {
    let (mut is_tcp, mut is_marked, mut is_translated) = (false, false, false);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaProtoInfo(parts) => {
                is_tcp = parts.iter().any(|part| matches!(part, ProtoInfo::TCP(_)))
            }
            ConntrackAttribute::CtaMark(mark) => is_marked = mark & reply_routing::MARK != 0,
            ConntrackAttribute::CtaStatus(its) => {
                is_translated = its.contains(Status::SrcNat) || its.contains(Status::DstNat)
            }
            _ => {}
        }
    }
    is_tcp && is_marked && !is_translated
}

pub(super) fn is_unanswered_syn(attribute: &ConntrackAttribute) -> bool {
    let is_sent =
        |part: &ProtoInfo| matches!(part, ProtoInfo::TCP(fields) if fields.contains(&ProtoInfoTCP::State(SYN_SENT)));
    matches!(attribute, ConntrackAttribute::CtaProtoInfo(parts) if parts.iter().any(is_sent))
}

pub(super) fn is_closed(attribute: &ConntrackAttribute) -> bool {
    matches!(attribute, ConntrackAttribute::CtaProtoInfo(parts) if parts.iter().any(has_closed_state))
}

pub(super) fn connect() -> io::Result<Socket> {
    let kernel = Socket::new(NETLINK_NETFILTER)?;
    kernel.bind_auto()?;
    kernel.connect(&SocketAddr::new(0, 0))?;
    Ok(kernel)
}

pub(super) fn request(message: impl Into<NetfilterMessageInner>) -> NetfilterMessage {
    request_in(NetfilterProtoFamily::IPv4, message)
}

pub(super) fn request_in(family: NetfilterProtoFamily, message: impl Into<NetfilterMessageInner>) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message)
}

fn flow(attributes: &[ConntrackAttribute]) -> Option<Flow> {
    let (mut original, mut reply, mut lasts) = (None, None, false);
    for attribute in attributes {
        match attribute {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = endpoints(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = endpoints(tuple),
            ConntrackAttribute::CtaTimeout(seconds) => lasts = u64::from(*seconds) > TIME_WAIT.as_secs(),
            _ => {}
        }
    }
    let ((protocol, client, dialled), (_, server, answered)) = (original?, reply?);
    Some(Flow { protocol, original: [client, dialled], reply: [server, answered], lasts })
}

pub(super) fn has_closed_state(part: &ProtoInfo) -> bool {
    let is_closed = |field: &ProtoInfoTCP| matches!(field, ProtoInfoTCP::State(state) if CLOSED_STATES.contains(state));
    matches!(part, ProtoInfo::TCP(fields) if fields.iter().any(is_closed))
}

/// Protocol, source and destination of one direction.
fn endpoints(tuple: &[Tuple]) -> Option<(Protocol, SocketAddrV4, SocketAddrV4)> {
    let (mut protocol, mut source, mut destination) = (None, (None, None), (None, None));
    for part in tuple {
        match part {
            Tuple::Ip(addresses) => addresses.iter().for_each(|address| match address {
                IPTuple::SourceAddress(IpAddr::V4(ip)) => source.0 = Some(*ip),
                IPTuple::DestinationAddress(IpAddr::V4(ip)) => destination.0 = Some(*ip),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(conntrack::Protocol::Tcp) => protocol = Some(Protocol::Tcp),
                ProtoTuple::Protocol(conntrack::Protocol::Udp) => protocol = Some(Protocol::Udp),
                ProtoTuple::SourcePort(port) => source.1 = Some(*port),
                ProtoTuple::DestinationPort(port) => destination.1 = Some(*port),
                _ => {}
            }),
            _ => {}
        }
    }
    Some((protocol?, SocketAddrV4::new(source.0?, source.1?), SocketAddrV4::new(destination.0?, destination.1?)))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;
    use crate::nft;
    use crate::testing::ip;

    /// As root: in a network namespace of its own. All clients have the address 127.0.0.1.
    #[test]
    fn only_the_containers_closed_and_passing_connections_are_forgotten() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            ip("link set lo up");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            let publish = "table ip t { chain c { type nat hook output priority -100; tcp dport 8080 dnat to 127.0.0.3:80; }; }\n";
            runtime.block_on(nft::apply(publish)).unwrap();
            let listener = TcpListener::bind("0.0.0.0:80").unwrap();
            let pair = |to: &str, closing_ends: usize| {
                let ends = [TcpStream::connect(to).unwrap(), listener.accept().unwrap().0];
                for end in 0..closing_ends {
                    ends[end].shutdown(Shutdown::Write).unwrap();
                    assert_eq!((&ends[1 - end]).read(&mut [0]).unwrap(), 0);
                }
                ends
            };
            let mark = format!("ct mark set {}", reply_routing::MARK);
            let through_tunnel = format!("table ip t {{ chain d {{ type filter hook output priority -110; ip daddr 127.0.0.6 {mark}; }}; }}\n");
            runtime.block_on(nft::apply(&through_tunnel)).unwrap();
            let _marked = [pair("127.0.0.6:80", 0), pair("127.0.0.6:8080", 0)];
            let _all = [pair("127.0.0.2:8080", 2), pair("127.0.0.4:80", 2), pair("127.0.0.5:8080", 1), pair("127.0.0.3:80", 0)];
            let dialled_after = |container: [u8; 4]| {
                runtime.block_on(forget_stale(vec![container.into()]));
                let mut hosts = Vec::new();
                each_flow(|flow, _| hosts.push(flow.original[1].ip().octets()[3])).unwrap();
                hosts.sort_unstable();
                hosts
            };
            assert_eq!(dialled_after([127, 0, 0, 3]), [3, 4, 5, 6, 6]);
            assert_eq!(dialled_after([127, 0, 0, 1]), [3, 5, 6]);

            runtime.block_on(nft::apply("table ip6 t { chain c { type filter hook output priority 0; ct state new accept; }; }\n")).unwrap();
            let listener = TcpListener::bind("[::1]:81").unwrap();
            let connect = || (TcpStream::connect("[::1]:81").unwrap(), listener.accept().unwrap().0);
            let (_open, (client, mut server)) = (connect(), connect());
            drop(client);
            assert_eq!(server.read(&mut [0]).unwrap(), 0);
            drop(server);
            let entries = || {
                let (header, mut count) = (NetfilterHeader::new(NetfilterProtoFamily::IPv6, 0, 0), 0);
                let all = NetfilterMessage::new(header, ConntrackMessage::Get(Vec::new()));
                netlink::dump(&super::connect().unwrap(), all, |_| count += 1).unwrap();
                count
            };
            assert_eq!(entries(), 2);
            runtime.block_on(forget_stale(vec![std::net::Ipv6Addr::LOCALHOST.into()]));
            assert_eq!(entries(), 1);
        })
        .join()
        .unwrap();
    }
}
