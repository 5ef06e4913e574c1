//! Plays the peer of a socket in this thread's network namespace: forges its packets, and captures the answers.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, LinkAddr, MsgFlags, SockaddrIn6, recvfrom, sendmsg};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, SendFlags, SocketFlags, SocketType, eth, ipproto, sendto, socket_with};

use super::repair::set_number;
use crate::criu::tcp::SHIELD_MARK;

pub const FIN: u8 = 1;
pub const SYN: u8 = 2;
pub const RST: u8 = 4;
pub const ACK: u8 = 16;

pub const TCP: u8 = 6;
pub const UDP: u8 = 17;
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;

/// The TTL of forged packets, which passes any `IP_MINTTL`.
pub const TTL: u8 = 255;

/// Marks forged segments in the urgent pointer, which has no meaning without the URG flag.
const FORGED: [u8; 2] = *b"gw";

/// The kernel answers within the call that sends, unless it is busy or has to resolve a neighbour.
pub const ANSWER: Duration = Duration::from_millis(200);

/// The ends of a connection, as packets name them: not mapped, and without scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    pub local: SocketAddr,
    pub peer: SocketAddr,
}

impl Flow {
    pub fn new(local: SocketAddr, peer: SocketAddr) -> Self {
        let [local, peer] = [local, peer].map(|end| SocketAddr::new(end.ip().to_canonical(), end.port()));
        Self { local, peer }
    }

    pub fn reversed(self) -> Self {
        Self { local: self.peer, peer: self.local }
    }

    pub fn family(self) -> AddressFamily {
        if self.local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
    }
}

/// A TCP segment.
#[derive(Clone, Copy, Default)]
pub struct Segment<'a> {
    pub seq: u32,
    pub ack: u32,
    pub flags: u8,
    pub window: u16,
    pub options: &'a [u8],
    pub data: &'a [u8],
}

impl Segment<'_> {
    pub fn reset(seq: u32) -> Self {
        Self { seq, flags: RST, ..Self::default() }
    }

    /// The sender's clock. Linux puts that option first.
    pub fn timestamp(&self) -> Option<u32> {
        self.options.starts_with(&[1, 1, 8, 10]).then(|| u32::from_be_bytes(field(self.options, 4)))
    }
}

/// A socket's answer to a segment outside its window.
#[derive(Clone, Copy)]
pub struct Position {
    /// `SND.NXT`, or the end of the peer's window if that has shrunk.
    pub seq: u32,
    pub rcv_nxt: u32,
    pub timestamp: Option<u32>,
}

/// Raw sockets in one network namespace.
pub struct Wire {
    own: BTreeSet<IpAddr>,
    /// Opened on demand, because a packet socket takes milliseconds to close.
    tap: OnceCell<OwnedFd>,
}

impl Wire {
    pub fn open() -> io::Result<Self> {
        let own = nix::ifaddrs::getifaddrs()?.filter_map(|one| {
            let address = one.address?;
            address.as_sockaddr_in().map(|it| it.ip().into()).or(address.as_sockaddr_in6().map(|it| it.ip().into()))
        });
        Ok(Self { own: own.collect(), tap: OnceCell::new() })
    }

    pub fn is_own(&self, end: SocketAddr) -> bool {
        end.ip().is_loopback() || self.own.contains(&end.ip())
    }

    /// Sends a segment from the flow's peer.
    pub fn send(&self, flow: Flow, segment: Segment<'_>) -> io::Result<()> {
        let words = u8::try_from(5 + segment.options.len() / 4).expect("options have at most 40 bytes");
        let parts: [&[u8]; 9] = [
            &ports(flow.reversed()),
            &segment.seq.to_be_bytes(),
            &segment.ack.to_be_bytes(),
            &[words << 4, segment.flags],
            &segment.window.to_be_bytes(),
            &[0, 0],
            &FORGED,
            segment.options,
            segment.data,
        ];
        self.deliver(flow, TCP, parts.concat(), 16)
    }

    /// Reports by ICMP that the flow's packet with this sequence number could not reach its destination.
    pub fn unreachable(&self, flow: Flow, protocol: u8, seq: u32, code: u8) -> io::Result<()> {
        self.report(flow, protocol, seq, [if flow.local.is_ipv4() { 3 } else { 1 }, code, 0, 0, 0, 0, 0, 0])
    }

    /// Reports by ICMP that a datagram was too big. It names an MTU that lowers no path's.
    pub fn too_big(&self, flow: Flow) -> io::Result<()> {
        let (kind, code) = if flow.local.is_ipv4() { (3, 4) } else { (2, 0) };
        self.report(flow, UDP, 0, [kind, code, 0, 0, 0, 0, 255, 255])
    }

    fn report(&self, flow: Flow, protocol: u8, seq: u32, header: [u8; 8]) -> io::Result<()> {
        let quoted = packet(flow, protocol, &[&ports(flow)[..], &seq.to_be_bytes(), &[0; 12]].concat());
        self.deliver(flow, if flow.local.is_ipv4() { ICMP } else { ICMPV6 }, [&header, &quoted[..]].concat(), 2)
    }

    fn deliver(&self, flow: Flow, protocol: u8, mut payload: Vec<u8>, checksum_at: usize) -> io::Result<()> {
        if !self.is_own(flow.local) || flow.local.is_ipv4() != flow.peer.is_ipv4() {
            return Err(Errno::EADDRNOTAVAIL.into());
        }
        let pseudo_header = [&addresses(flow)[..], &[0, protocol], &length(payload.len())].concat();
        let sum = checksum(if protocol == ICMP { &[] } else { &pseudo_header }, &payload);
        payload[checksum_at..][..2].copy_from_slice(&sum);
        if let (SocketAddr::V6(from), SocketAddr::V6(to)) = (scoped(flow.peer)?, scoped(flow.local)?) {
            return send_ipv6(from, to, protocol, &payload);
        }
        let raw = raw_socket(flow.family(), ipproto::RAW)?;
        let to = SocketAddr::new(flow.local.ip(), 0);
        Ok(sendto(raw, &packet(flow.reversed(), protocol, &payload), SendFlags::empty(), &to).map(drop)?)
    }

    /// Asks sockets for their sequence numbers, and changes nothing. Omits those that do not answer.
    ///
    /// Of three probes, at most one is inside the window. Two equal answers rule out a window probe of the socket's own. Probes
    /// carry a byte, which exempts the answers from the rate limit.
    pub fn probe(&self, flows: impl Iterator<Item = (Flow, u8)>) -> io::Result<BTreeMap<Flow, Position>> {
        let (mut open, mut found) = (BTreeMap::new(), BTreeMap::new());
        self.capture(Duration::ZERO, |_, _| Ok(Progress::None))?;
        for (flow, flags) in flows {
            for seq in [0, u32::MAX / 3, u32::MAX / 3 * 2] {
                self.send(flow, Segment { seq, flags, data: &[0], ..Segment::default() })?;
            }
            open.insert(flow, None);
        }
        if open.is_empty() {
            return Ok(found);
        }
        self.capture(ANSWER, |flow, answer| {
            let (is_bare, numbers) = (answer.flags == ACK && answer.data.is_empty(), (answer.seq, answer.ack));
            if is_bare && open.get_mut(&flow).is_some_and(|last| last.replace(numbers) == Some(numbers)) {
                open.remove(&flow);
                found.insert(flow, Position { seq: answer.seq, rcv_nxt: answer.ack, timestamp: answer.timestamp() });
            }
            Ok(if open.is_empty() { Progress::Done } else { Progress::None })
        })?;
        Ok(found)
    }

    /// Passes the segments that sockets send to `each`, until it is done, or has made no progress for `timeout` and none is left.
    pub fn capture(
        &self,
        timeout: Duration,
        mut each: impl FnMut(Flow, Segment<'_>) -> io::Result<Progress>,
    ) -> io::Result<()> {
        // Segmentation offload comes after the capture, and BIG TCP allows 512 KiB.
        let (tap, mut buffer, mut since) = (self.tap()?, vec![0; 1 << 19], Instant::now());
        loop {
            rustix::io::ioctl_fionbio(tap, since.elapsed() >= scaled(timeout))?;
            let (length, link) = match recvfrom::<LinkAddr>(tap.as_raw_fd(), &mut buffer) {
                Err(Errno::EAGAIN) if since.elapsed() >= scaled(timeout) => return Ok(()),
                Err(Errno::EAGAIN | Errno::EINTR) => continue,
                received => received?,
            };
            let is_outgoing = link.is_some_and(|link| link.pkttype() == libc::PACKET_OUTGOING);
            let Some((flow, segment)) = parse(&buffer[..length]).filter(|_| is_outgoing) else { continue };
            match each(flow, segment)? {
                Progress::None => {}
                Progress::Some => since = Instant::now(),
                Progress::Done => return Ok(()),
            }
        }
    }

    fn tap(&self) -> io::Result<&OwnedFd> {
        if let Some(tap) = self.tap.get() {
            return Ok(tap);
        }
        let tap = socket_with(AddressFamily::PACKET, SocketType::DGRAM, SocketFlags::CLOEXEC, Some(eth::ALL))?;
        set_number(&tap, libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, 256 << 20)?;
        set_socket_timeout(&tap, Timeout::Recv, Some(Duration::from_millis(10)))?;
        Ok(self.tap.get_or_init(|| tap))
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        if let Some(tap) = self.tap.take() {
            let _ = std::thread::Builder::new().spawn(move || drop(tap));
        }
    }
}

/// The effect of a captured segment.
pub enum Progress {
    None,
    Some,
    Done,
}

fn raw_socket(family: AddressFamily, protocol: Protocol) -> io::Result<OwnedFd> {
    let raw = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(protocol))?;
    set_number(&raw, libc::SOL_SOCKET, libc::SO_MARK, SHIELD_MARK).map(|()| raw)
}

/// Leaves the header to the kernel. After a packet with `IPV6_HDRINCL` the receiving socket keeps a reference to the interface,
/// which then cannot be deleted for as long as an orphan lives.
fn send_ipv6(from: SocketAddrV6, to: SocketAddrV6, protocol: u8, payload: &[u8]) -> io::Result<()> {
    let protocol = if protocol == TCP { ipproto::TCP } else { ipproto::ICMPV6 };
    let raw = raw_socket(AddressFamily::INET6, protocol)?;
    set_number(&raw, libc::IPPROTO_IPV6, libc::IPV6_FREEBIND, 1)?;
    set_number(&raw, libc::IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS, TTL.into())?;
    let source =
        libc::in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: from.ip().octets() }, ipi6_ifindex: from.scope_id() };
    let to = SockaddrIn6::from(SocketAddrV6::new(*to.ip(), 0, 0, to.scope_id()));
    let control = [ControlMessage::Ipv6PacketInfo(&source)];
    Ok(sendmsg(raw.as_raw_fd(), &[io::IoSlice::new(payload)], &control, MsgFlags::empty(), Some(&to)).map(drop)?)
}

/// Gives a link-local address the scope of the container's only link.
pub fn scoped(address: SocketAddr) -> io::Result<SocketAddr> {
    Ok(match address.ip() {
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            SocketAddrV6::new(ip, address.port(), 0, nix::net::if_::if_nametoindex("eth0")?).into()
        }
        _ => address,
    })
}

/// The bytes at an offset, or zeros if they are missing.
pub fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    bytes.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// The sequence space that data takes.
pub fn span(data: &[u8]) -> u32 {
    u32::try_from(data.len()).unwrap_or(u32::MAX)
}

/// A TCP segment that is not forged, with its sender as the flow's local end.
fn parse(packet: &[u8]) -> Option<(Flow, Segment<'_>)> {
    let (header, [from, to]) = match packet.first()? >> 4 {
        4 if packet.get(9) == Some(&TCP) => ((packet[0] & 15) * 4, [12, 16].map(|at| field::<4>(packet, at).into())),
        6 if packet.get(6) == Some(&TCP) => (40, [8, 24].map(|at| field::<16>(packet, at).into())),
        _ => return None,
    };
    let tcp = packet.get(header.into()..).filter(|tcp| field(tcp, 18) != FORGED)?;
    let end = |ip, at| SocketAddr::new(ip, u16::from_be_bytes(field(tcp, at)));
    let ([seq, ack], [words, flags]) = ([4, 8].map(|at| u32::from_be_bytes(field(tcp, at))), field(tcp, 12));
    let (header, data) = tcp.split_at_checked(usize::from(words >> 4) * 4)?;
    let flags = flags & (FIN | SYN | RST | ACK);
    Some((
        Flow::new(end(from, 0), end(to, 2)),
        Segment { seq, ack, flags, window: 0, options: header.get(20..)?, data },
    ))
}

/// An IP packet from the flow's local end. The kernel fills in the checksum of an IPv4 header.
fn packet(flow: Flow, protocol: u8, payload: &[u8]) -> Vec<u8> {
    let start: [&[u8]; 3] = match flow.local {
        SocketAddr::V4(_) => [&[0x45, 0], &length(20 + payload.len()), &[0, 0, 0, 0, TTL, protocol, 0, 0]],
        SocketAddr::V6(_) => [&[0x60, 0, 0, 0], &length(payload.len()), &[protocol, TTL]],
    };
    [&start.concat(), &addresses(flow), payload].concat()
}

fn addresses(flow: Flow) -> Vec<u8> {
    let octets = |end: SocketAddr| match end.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    [flow.local, flow.peer].map(octets).concat()
}

fn ports(flow: Flow) -> Vec<u8> {
    [flow.local, flow.peer].map(|end| end.port().to_be_bytes()).concat()
}

fn length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).expect("forged packets are short").to_be_bytes()
}

/// The Internet checksum (RFC 1071).
fn checksum(pseudo_header: &[u8], payload: &[u8]) -> [u8; 2] {
    let sum = pseudo_header.chunks(2).chain(payload.chunks(2)).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([word[0], word.get(1).copied().unwrap_or(0)]));
        sum + u16::from(carry)
    });
    (!sum).to_be_bytes()
}
