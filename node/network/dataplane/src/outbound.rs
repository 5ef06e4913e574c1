//! Keeps the addresses of a container's flows with the outside when it moves.
//!
//! The site at which a flow began has masqueraded it, so its packets must go on leaving there. A TCP segment shows that its
//! connection is older than the move, but a datagram does not. So the source lists the UDP and ICMP echo flows, and the target
//! creates a conntrack entry for each, without NAT and with the mark that leads into the tunnel.
//!
//! Such an entry is a lease, which the first site renews for as long as it has the translation. The daemon deletes one that has run
//! out, and the flow then begins anew at the container's present site.
//!
//! The UDP flows that clients have begun are listed too, or the container's next datagram would be masqueraded as a new flow. Their
//! entries are no leases: they last for as long as either end sends. All calls block.

use std::collections::HashSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use netlink_packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL, Nla};
use netlink_packet_netfilter::conntrack::{
    ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Protocol, Status, Tuple,
};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterProtoFamily};
use serde::{Deserialize, Serialize};

use super::conntrack::{Filter, TIME_WAIT, connect, each_entry, is_closed, is_unanswered_syn, request_in};
use super::reply_routing::MARK;
use super::{Range, netlink};

/// The longest interval between two renewals of a lease.
pub const RENEWAL: Duration = Duration::from_secs(5);

/// A lease outlasts a restart of either site's daemon. A flow whose first site is lost is interrupted for this long.
const LEASE_MAX_S: u8 = 30;

/// The daemon keeps a lease this much longer than its translation lasts, because a packet may prolong that before the next renewal.
const LEASE_MARGIN_S: u8 = 8;

/// The most flows of one container that a move carries, of its own and of its clients'. Each adds some microseconds to the downtime.
pub const FLOWS_MAX: usize = 4096;

/// The bit of a connection's mark that identifies a lease.
const LEASED: u32 = 0x1000_0000;

/// An attribute of `linux/netfilter/nfnetlink_conntrack.h`.
const MARK_MASK: u16 = 21;

/// One version of ICMP's echo.
#[derive(Clone, Copy)]
pub struct Echo {
    /// The types of a request and of its reply.
    pub types: [u8; 2],
    /// The attribute of the identifier in a conntrack tuple. Those of the type and the code follow it.
    id: u16,
}

impl Echo {
    /// `None` for a protocol other than ICMP (RFC 792) and ICMPv6 (RFC 4443).
    pub fn of(protocol: u8) -> Option<Self> {
        match Protocol::from(protocol) {
            Protocol::Icmp => Some(Self { types: [8, 0], id: 4 }),
            Protocol::Ipv6Icmp => Some(Self { types: [128, 129], id: 7 }),
            _ => None,
        }
    }
}

/// A flow between a container and its peer, as the container sees it. For ICMP, both ports are the echo's identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Flow {
    pub protocol: u8,
    pub container: SocketAddr,
    pub peer: SocketAddr,
}

/// A flow, and for how long its packets are to go through another site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub flow: Flow,
    pub seconds: u8,
}

/// The conntrack entry of an open flow.
struct Entry {
    /// The flow, if a container has begun it.
    begun: Option<Flow>,
    /// The flow, if a container answers it.
    answered: Option<Flow>,
    status: Status,
    mark: u32,
    /// The time until it expires, and the margin of a lease.
    seconds: u8,
}

impl Entry {
    fn is_masqueraded(&self) -> bool {
        self.status.contains(Status::SrcNat) && !self.status.contains(Status::DstNat)
    }

    const fn is_leased(&self) -> bool {
        self.mark & LEASED != 0
    }

    fn lease(&self, flow: Option<Flow>) -> Option<Lease> {
        Some(Lease { flow: flow?, seconds: self.seconds })
    }

    /// The flow of a client outside the mesh's range.
    fn served(&self, range: Range) -> Option<Flow> {
        self.answered.filter(|flow| range.to_ipv4(flow.container.ip()).is_some() && flow.has_peer_outside(range))
    }
}

/// The open flows that this site masquerades, TCP's too, the longest-lived first.
pub fn masqueraded() -> io::Result<Vec<Lease>> {
    let filter = Filter::Attributes(NetfilterProtoFamily::Unspec, vec![ConntrackAttribute::CtaStatus(Status::SrcNat)]);
    list(filter, |entry| entry.lease(entry.begun).filter(|_| entry.is_masqueraded()))
}

/// The flows whose entries here are leases.
pub fn leased() -> io::Result<Vec<Lease>> {
    let mask = ConntrackAttribute::Other(DefaultNla::new(MARK_MASK, LEASED.to_be_bytes().to_vec()));
    let filter = Filter::Attributes(NetfilterProtoFamily::Unspec, vec![ConntrackAttribute::CtaMark(LEASED), mask]);
    list(filter, |entry| entry.lease(entry.begun).filter(|_| entry.is_leased()))
}

/// The open TCP and UDP flows of the clients that enter the mesh at this site, the longest-lived first.
pub fn entered(range: Range) -> io::Result<Vec<Lease>> {
    let all = Filter::Attributes(NetfilterProtoFamily::Unspec, Vec::new());
    list(all, |entry| entry.lease(entry.served(range)).filter(|_| entry.mark & MARK == 0))
}

/// A container's open flow over IPv6.
pub(crate) struct Ipv6Flow {
    pub container: Ipv4Addr,
    pub is_tcp: bool,
    /// The container's port, if the container has begun the conntrack entry.
    pub begun_at: Option<u16>,
    /// Whether this site masquerades or relays it.
    pub is_translated: bool,
}

/// The containers' open connections and UDP streams over IPv6. A single exchange by UDP, such as a DNS query, is no stream.
pub(crate) fn over_ipv6(range: Range) -> io::Result<Vec<Ipv6Flow>> {
    let container_of = |flow: Flow| Some((range.to_ipv4(flow.container.ip())?, flow));
    let mut found = Vec::new();
    each_open(Filter::Attributes(NetfilterProtoFamily::IPv6, Vec::new()), |entry| {
        let served = entry.answered.and_then(container_of);
        let Some((container, flow)) = served.or(entry.begun.and_then(container_of)) else { return };
        let is_tcp = Protocol::from(flow.protocol) == Protocol::Tcp;
        let lasts = u64::from(entry.seconds) > TIME_WAIT.as_secs() + u64::from(LEASE_MARGIN_S);
        let is_open = if is_tcp { lasts } else { entry.status.contains(Status::Assured) };
        let is_translated = entry.is_masqueraded() || entry.mark & crate::relay::rules::MARK != 0;
        let begun_at = served.is_none().then_some(flow.container.port());
        found.extend(is_open.then_some(Ipv6Flow { container, is_tcp, begun_at, is_translated }));
    })?;
    Ok(found)
}

/// The flows that the target of a container's move must know. Those of its clients come last, and are [reversed](Flow::reversed):
/// a target of 0.4.0 ignores them then.
///
/// Each listing walks the kernel's whole table, so that of IPv6 is made only if the container [`has_ipv6_sockets`].
pub fn of(range: Range, container: Ipv4Addr, with_ipv6: bool) -> io::Result<Vec<Lease>> {
    let own = |lease: &Lease| lease.flow.is_leased_by(range, container);
    let begun =
        |entry: &Entry| entry.lease(entry.begun).filter(own).filter(|_| entry.is_masqueraded() || entry.is_leased());
    let served = |entry: &Entry| {
        entry.lease(entry.served(range)).filter(own).map(|lease| Lease { flow: lease.flow.reversed(), ..lease })
    };
    let mut flows = list(Filter::Source(container.into()), begun)?;
    flows.truncate(FLOWS_MAX);
    flows.extend(list(Filter::Server(container.into()), served)?.into_iter().take(FLOWS_MAX));
    if with_ipv6 {
        // Many kernels invert a filter by an IPv6 address.
        let all = Filter::Attributes(NetfilterProtoFamily::IPv6, Vec::new());
        flows.extend(list(all, |entry| begun(entry).or_else(|| served(entry)))?.into_iter().take(FLOWS_MAX));
    }
    Ok(flows)
}

/// Whether the network namespace of a process has a socket that can have a UDP or ICMP flow over IPv6.
pub fn has_ipv6_sockets(pid: u32) -> bool {
    let lines = |kind| std::fs::read_to_string(format!("/proc/{pid}/net/{kind}")).map_or(0, |it| it.lines().count());
    ["udp6", "icmp6", "raw6"].into_iter().any(|kind| lines(kind) > 1)
}

/// Creates the entries for an arriving container's flows, except for those that began or entered here. The list comes from another
/// site.
pub fn adopt(range: Range, container: Ipv4Addr, leases: &[Lease]) -> io::Result<()> {
    let kernel = connect()?;
    let is_wanted = |flow: Flow| flow.is_leased_by(range, container) && flow.has_peer_outside(range);
    let create = |flow: Flow, timeout: ConntrackAttribute, mark: u32| {
        let entry = vec![flow.original(), flow.reply(), timeout, ConntrackAttribute::CtaMark(mark)];
        // The kernel refuses it if either direction has an entry, such as that of a port here.
        netlink::send(&kernel, flow.request(ConntrackMessage::New(entry)), NLM_F_CREATE | NLM_F_EXCL)
    };
    let mut served = leases.iter().filter(|lease| is_wanted(lease.flow.reversed())).take(FLOWS_MAX);
    served.try_for_each(|lease| create(lease.flow, ConntrackAttribute::CtaTimeout(lease.seconds.into()), MARK))?;

    let begun: Vec<_> = leases.iter().filter(|lease| is_wanted(lease.flow)).take(FLOWS_MAX).collect();
    if begun.is_empty() {
        return Ok(());
    }
    let own: HashSet<_> = masqueraded()?.iter().map(|lease| lease.flow).collect();
    begun.into_iter().filter(|lease| !own.contains(&lease.flow)).try_for_each(|lease| {
        // An earlier stay of the container, or an answer that has overtaken it, may have left an entry.
        netlink::send(&kernel, lease.flow.deletion(), 0)?;
        create(lease.flow, lease.timeout(), MARK | LEASED)
    })
}

/// Prolongs the entries of these flows. One that has expired stays so.
pub fn renew(leases: &[Lease]) -> io::Result<()> {
    let kernel = connect()?;
    leases.iter().try_for_each(|lease| {
        netlink::send(
            &kernel,
            lease.flow.request(ConntrackMessage::New(vec![lease.flow.original(), lease.timeout()])),
            0,
        )
    })
}

/// Deletes the entries of these flows.
pub fn end(flows: &[Flow]) -> io::Result<()> {
    let kernel = connect()?;
    flows.iter().try_for_each(|flow| netlink::send(&kernel, flow.deletion(), 0))
}

/// Ends the unanswered UDP and ICMP flows that have left with a container's own address, because the rules were missing. A flow keeps
/// that decision for as long as the container sends.
pub(crate) fn end_untranslated(range: Range) -> io::Result<()> {
    let is_outbound = |flow: &Flow| {
        flow.needs_lease() && range.to_ipv4(flow.container.ip()).is_some() && flow.has_peer_outside(range)
    };
    let found = list(Filter::Attributes(NetfilterProtoFamily::Unspec, Vec::new()), |entry| {
        let is_settled = entry.status.intersects(Status::SrcNat | Status::DstNat | Status::SeenReply);
        entry.lease(entry.begun.filter(is_outbound)).filter(|_| !is_settled && entry.mark & MARK == 0)
    })?;
    end(&Vec::from_iter(found.iter().map(|lease| lease.flow)))
}

/// What `select` makes of the entries of open flows, the longest-lived first.
fn list(filter: Filter, select: impl Fn(&Entry) -> Option<Lease>) -> io::Result<Vec<Lease>> {
    let mut found = Vec::new();
    each_open(filter, |entry| found.extend(select(entry)))?;
    found.sort_by_key(|lease| std::cmp::Reverse(lease.seconds));
    Ok(found)
}

/// An unanswered SYN is no flow yet: a container repeats it at its next site, which masquerades it anew.
fn each_open(filter: Filter, mut each: impl FnMut(&Entry)) -> io::Result<()> {
    each_entry(filter, |attributes| {
        let mut entry = Entry { begun: None, answered: None, status: Status::empty(), mark: 0, seconds: 0 };
        for attribute in attributes {
            match attribute {
                _ if is_unanswered_syn(&attribute) || is_closed(&attribute) => return,
                ConntrackAttribute::CtaTupleOrig(tuple) => entry.begun = Flow::parse(&tuple),
                ConntrackAttribute::CtaTupleReply(tuple) => entry.answered = Flow::parse(&tuple),
                ConntrackAttribute::CtaTimeout(left_s) => {
                    entry.seconds = u8::try_from(left_s).unwrap_or(u8::MAX).saturating_add(LEASE_MARGIN_S);
                }
                ConntrackAttribute::CtaStatus(status) => entry.status = status,
                ConntrackAttribute::CtaMark(mark) => entry.mark = mark,
                _ => {}
            }
        }
        each(&entry);
    })
}

impl Lease {
    /// Its seconds, within the bounds of a lease.
    pub fn term_s(self) -> u8 {
        self.seconds.clamp(LEASE_MARGIN_S, LEASE_MAX_S)
    }

    /// The entry expires no later than its translation, without which the first site drops the flow. A packet prolongs both.
    fn timeout(self) -> ConntrackAttribute {
        ConntrackAttribute::CtaTimeout(self.seconds.saturating_sub(LEASE_MARGIN_S).min(LEASE_MAX_S).into())
    }
}

impl Flow {
    /// Whether its protocol is UDP or ICMP.
    pub fn needs_lease(self) -> bool {
        Protocol::from(self.protocol) == Protocol::Udp || Echo::of(self.protocol).is_some()
    }

    fn is_leased_by(self, range: Range, container: Ipv4Addr) -> bool {
        range.to_ipv4(self.container.ip()) == Some(container) && self.needs_lease()
    }

    fn has_peer_outside(self, range: Range) -> bool {
        self.peer.is_ipv4() == self.container.is_ipv4() && !range.holds(self.peer.ip())
    }

    /// The flow with its ends exchanged. That of a client is then in the direction in which it began.
    const fn reversed(self) -> Self {
        Self { container: self.peer, peer: self.container, ..self }
    }

    fn parse(tuple: &[Tuple]) -> Option<Self> {
        let [Tuple::Ip(addresses), Tuple::Proto(fields), ..] = tuple else { return None };
        let [IPTuple::SourceAddress(from), IPTuple::DestinationAddress(to)] = addresses[..] else {
            return None;
        };
        let [ProtoTuple::Protocol(protocol), fields @ ..] = &fields[..] else { return None };
        let (source, destination) = match fields {
            [ProtoTuple::SourcePort(source), ProtoTuple::DestinationPort(destination)] => (*source, *destination),
            [id, kind, _] => {
                let echo = Echo::of((*protocol).into())?;
                if (id.kind(), id.value_len()) != (echo.id, 2) || *kind != icmp_field(echo.id + 1, &echo.types[..1]) {
                    return None;
                }
                let mut bytes = [0; 2];
                id.emit_value(&mut bytes);
                (u16::from_be_bytes(bytes), u16::from_be_bytes(bytes))
            }
            _ => return None,
        };
        let (container, peer) = (SocketAddr::new(from, source), SocketAddr::new(to, destination));
        Some(Self { protocol: (*protocol).into(), container, peer })
    }

    fn request(self, message: ConntrackMessage) -> NetfilterMessage {
        request_in(
            if self.container.is_ipv4() { NetfilterProtoFamily::IPv4 } else { NetfilterProtoFamily::IPv6 },
            message,
        )
    }

    fn deletion(self) -> NetfilterMessage {
        self.request(ConntrackMessage::Delete(vec![self.original()]))
    }

    fn original(self) -> ConntrackAttribute {
        ConntrackAttribute::CtaTupleOrig(tuple(self.protocol, self.container, self.peer, false))
    }

    fn reply(self) -> ConntrackAttribute {
        ConntrackAttribute::CtaTupleReply(tuple(self.protocol, self.peer, self.container, true))
    }
}

fn tuple(protocol: u8, from: SocketAddr, to: SocketAddr, is_reply: bool) -> Vec<Tuple> {
    let mut fields = vec![ProtoTuple::Protocol(protocol.into())];
    if let Some(Echo { types, id }) = Echo::of(protocol) {
        let kind = icmp_field(id + 1, &[types[usize::from(is_reply)]]);
        fields.extend([icmp_field(id, &from.port().to_be_bytes()), kind, icmp_field(id + 2, &[0])]);
    } else {
        fields.extend([ProtoTuple::SourcePort(from.port()), ProtoTuple::DestinationPort(to.port())]);
    }
    let addresses = vec![IPTuple::SourceAddress(from.ip()), IPTuple::DestinationAddress(to.ip())];
    vec![Tuple::Ip(addresses), Tuple::Proto(fields)]
}

fn icmp_field(kind: u16, value: &[u8]) -> ProtoTuple {
    ProtoTuple::Other(DefaultNla::new(kind, value.to_vec()))
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, UdpSocket};

    use godwit_protocol::Address;

    use super::*;
    use crate::testing::{Namespace, RANGE, become_site, inside, ip, join, neighbour, runtime};
    use crate::tunnel::Tunnel;
    use crate::{BRIDGE, NextHop, Routes, nft};

    const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);

    /// The container on this thread's bridge, with a socket for the peer outside and a server's.
    fn container() -> (Namespace, UdpSocket, UdpSocket) {
        let (namespace, _) = neighbour("k0", "10.50.0.2/16", "10.50.0.1");
        ip(&format!("link set k0 master {BRIDGE}"));
        let socket = inside(&namespace, || UdpSocket::bind((CONTAINER, 40_000)).unwrap()).join().unwrap();
        socket.connect("192.0.2.2:7777").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let server = inside(&namespace, || UdpSocket::bind((CONTAINER, 5683)).unwrap()).join().unwrap();
        server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        (namespace, socket, server)
    }

    /// Two sites that only the tunnel connects, and a peer at the first. As root: in network namespaces of their own.
    #[test]
    fn a_containers_own_flow_and_a_clients_keep_their_addresses_after_a_move() {
        std::thread::spawn(|| {
            let ((first, from_first), (second, from_second)) = (Tunnel::new(), Tunnel::new());
            become_site();
            let (outside, peer) = neighbour("c0", "192.0.2.2/24", "192.0.2.1");
            ip("addr add 192.0.2.1/24 dev c0");
            let (_before, socket, server) = container();
            let exchange = |socket: &UdpSocket| -> SocketAddr {
                socket.send(&[1]).unwrap();
                let (_, seen) = peer.recv_from(&mut [0]).expect("the request arrives");
                peer.send_to(&[2], seen).unwrap();
                socket.recv(&mut [0]).expect("the answer arrives");
                seen
            };
            runtime().block_on(async {
                let routes = Routes::open(RANGE).unwrap().with_tunnel(&first).await;
                tokio::spawn(join(from_second, first.clone()));
                let seen = exchange(&socket);
                assert_eq!(seen.ip(), IpAddr::from([192, 0, 2, 1]));

                let client = inside(&outside, || UdpSocket::bind("192.0.2.2:50000").unwrap()).join().unwrap();
                client.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                client.connect("192.0.2.1:5683").unwrap();
                let port = "table ip port { chain c { type nat hook prerouting priority dstnat; udp dport 5683 dnat to 10.50.0.2; }; }\n";
                nft::apply(port).await.unwrap();
                client.send(&[3]).unwrap();
                server.recv(&mut [0]).expect("the port leads to the container");
                let entered: Vec<_> = entered(RANGE).unwrap().iter().map(|lease| lease.flow.peer).collect();
                assert_eq!(entered, [client.local_addr().unwrap()]);

                let leases = of(RANGE, CONTAINER, false).unwrap();
                assert_eq!(leases.len(), 2, "{leases:?}");
                // As after a return: the entries of this site stay as they are.
                adopt(RANGE, CONTAINER, &leases).unwrap();
                ip("link del k0");
                routes.set(Address(CONTAINER), NextHop::Tunnel).await.unwrap();
                let ((tell, told), (_stop, stopped)) = (std::sync::mpsc::channel(), std::sync::mpsc::channel::<()>());
                std::thread::spawn(move || {
                    become_site();
                    let (_after, socket, server) = container();
                    runtime().block_on(async {
                        let _routes = Routes::open(RANGE).unwrap().with_tunnel(&second).await;
                        tokio::spawn(join(from_first, second));
                        adopt(RANGE, CONTAINER, &leases).unwrap();
                        tell.send((socket, server)).unwrap();
                        // Ends when the sender does.
                        let _ = stopped.recv();
                    });
                });
                let (moved, server) = told.recv().expect("the second site starts");
                assert_eq!([exchange(&moved), exchange(&moved)], [seen; 2]);
                server.send_to(&[4], client.local_addr().unwrap()).unwrap();
                client.recv(&mut [0]).expect("the server may send first");
                client.send(&[5]).unwrap();
                assert_eq!(server.recv_from(&mut [0]).expect("the client goes on").1, client.local_addr().unwrap());
                assert_eq!(
                    masqueraded().unwrap().len(),
                    1,
                    "the first site has the translation, and so renews the lease"
                );
            });
        })
        .join()
        .unwrap();
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn only_the_containers_own_datagram_flows_to_the_outside_are_adopted() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let flows = [
                (1, "10.50.0.2:7", "192.0.2.2:7"),
                (17, "10.50.0.2:7", "192.0.2.2:9"),
                (58, "[fd00:67::a32:2]:7", "[2001:db8::2]:7"),
                (17, "[fd00:67::a32:2]:7", "[2001:db8::2]:9"),
                (17, "[fd00:67::a32:3]:7", "[2001:db8::2]:9"),
                (17, "[fd00:67::a32:2]:7", "192.0.2.2:9"),
                (6, "10.50.0.2:7", "192.0.2.2:9"),
                (17, "10.50.0.2:7", "10.50.0.3:9"),
                (17, "10.50.0.3:7", "192.0.2.2:9"),
            ]
            .map(|(protocol, from, to)| Flow {
                protocol,
                container: from.parse().unwrap(),
                peer: to.parse().unwrap(),
            });
            let leases = flows.map(|flow| Lease { flow, seconds: 60 });
            adopt(RANGE, Ipv4Addr::new(10, 50, 0, 2), &flows.map(|flow| Lease { flow, seconds: 20 })).unwrap();
            renew(&leases).unwrap();
            let listed: HashSet<_> = leased().unwrap().iter().map(|lease| lease.flow).collect();
            assert_eq!(listed, flows[..4].iter().copied().collect::<HashSet<_>>());
            assert!(leased().unwrap().iter().all(|lease| lease.seconds > 20), "they are renewed");
            renew(&[Lease { flow: flows[0], seconds: LEASE_MARGIN_S }]).unwrap();
            assert_eq!(leased().unwrap().len(), 3, "a lease expires with its translation");
            end(&flows).unwrap();
            assert_eq!(leased().unwrap(), []);
        })
        .join()
        .unwrap();
    }
}
