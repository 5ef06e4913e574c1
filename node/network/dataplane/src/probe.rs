//! Finds out whether the network between two neighbouring sites carries packets with containers' addresses.
//!
//! The switches of clouds, and hypervisors' filters, drop a packet whose source or destination is no host's own address. A probe is a
//! UDP datagram between two addresses of the containers' range that no container has, sent to the other site as its next hop. That
//! site answers in the same way, so an answer proves both directions.
//!
//! Probes are read from a packet socket, ahead of the host's firewall and its reverse path filter.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use godwit_os::deadline::scaled;
use nix::libc;
use parking_lot::Mutex;
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::net::UdpSocket;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;

use super::interface::LocalNetworks;
use super::range::Range;
use super::tunnel::Tunnel;

/// The source and destination port of a probe.
pub(super) const PORT: u16 = 4154;

/// The first bytes of its payload: "gwdp".
const MAGIC: u32 = 0x6777_6470;

/// A probe is sent this often, with this pause, before the route counts as filtered.
const TRIES: (u32, Duration) = (8, Duration::from_millis(250));

/// The IPv4 and UDP headers, and after them the magic number, a nonce, and the asker's own address. An answer has zeros for that.
const HEADERS: usize = 28;
const LENGTH: usize = HEADERS + 4 + 16 + 4;

type Nonce = [u8; 16];
type Waiting = Arc<Mutex<HashMap<Nonce, oneshot::Sender<()>>>>;
type Ignored = Arc<Mutex<HashSet<Ipv4Addr>>>;

/// Sends this site's probes, and answers those of others until it is dropped.
#[derive(Debug)]
pub struct RouteProbes {
    range: Range,
    /// The address at which other sites answer.
    own: Ipv4Addr,
    waiting: Waiting,
    ignored: Ignored,
    _listener: AbortOnDropHandle<()>,
}

impl RouteProbes {
    /// Starts to listen, on the current tokio runtime.
    ///
    /// # Errors
    /// Without the permission for a packet socket.
    pub fn start(range: Range, own: Ipv4Addr) -> io::Result<Self> {
        let (socket, waiting, ignored) = (listening_socket(range)?, Waiting::default(), Ignored::default());
        let _listener = tokio::spawn(listen(socket, range, Arc::clone(&waiting), Arc::clone(&ignored)));
        Ok(Self { range, own, waiting, ignored, _listener: AbortOnDropHandle::new(_listener) })
    }

    /// Sets whether the probes of the site at an address go unanswered, so that it sends its packets through the tunnel.
    pub fn ignore(&self, site: Ipv4Addr, is_ignored: bool) {
        let mut ignored = self.ignored.lock();
        let _ = if is_ignored { ignored.insert(site) } else { ignored.remove(&site) };
    }

    /// Whether the site at a neighbouring address answers a probe.
    pub async fn passes(&self, site: Ipv4Addr) -> bool {
        let (nonce, (tell, mut answer)) = (rand::random(), oneshot::channel());
        self.waiting.lock().insert(nonce, tell);
        let mut is_answered = false;
        for _ in 0..TRIES.0 {
            send(self.range, site, nonce, self.own);
            is_answered = tokio::time::timeout(scaled(TRIES.1), &mut answer).await.is_ok();
            if is_answered {
                break;
            }
        }
        self.waiting.lock().remove(&nonce);
        is_answered
    }
}

/// A packet socket that gets only the probes that are sent to this host. Tokio reads it like any datagram socket.
fn listening_socket(range: Range) -> io::Result<UdpSocket> {
    // Classic BPF (Linux, `Documentation/networking/filter.rst`): loads of a byte, a half and a word, a comparison, and the verdict.
    const BYTE: u16 = 0x30;
    const HALF: u16 = 0x28;
    const WORD: u16 = 0x20;
    const EQUALS: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let packet_type = (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE).cast_unsigned();
    // No container can send from the gateway's address.
    let conditions = [
        (HALF, 22, PORT.into()),
        (BYTE, 9, 17),
        (WORD, 12, range.gateway().into()),
        (WORD, 16, range.network.into()),
        (WORD, 28, MAGIC),
        (WORD, packet_type, libc::PACKET_HOST.into()),
    ];
    let mut filter = Vec::new();
    for (load, offset, value) in conditions {
        filter.extend([SockFilter::new(load, 0, 0, offset), SockFilter::new(EQUALS, 1, 0, value)]);
        filter.push(SockFilter::new(RETURN, 0, 0, 0));
    }
    filter.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    let ipv4 = u16::try_from(libc::ETH_P_IP).map_err(io::Error::other)?.to_be();
    let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), Some(i32::from(ipv4).into()))?;
    socket.attach_filter(&filter)?;
    UdpSocket::from_std(socket.into())
}

async fn listen(socket: UdpSocket, range: Range, waiting: Waiting, ignored: Ignored) {
    let (mut packet, mut networks) = ([0; LENGTH], LocalNetworks::default());
    loop {
        match socket.recv(&mut packet).await.ok().and_then(|length| parse(&packet[..length])) {
            Some((nonce, Ipv4Addr::UNSPECIFIED)) => drop(waiting.lock().remove(&nonce).map(|tell| tell.send(()))),
            Some((nonce, asker)) if networks.holds(asker) && !ignored.lock().contains(&asker) => {
                send(range, asker, nonce, Ipv4Addr::UNSPECIFIED);
            }
            _ => {}
        }
    }
}

fn parse(packet: &[u8]) -> Option<(Nonce, Ipv4Addr)> {
    let (nonce, asker) = packet.get(HEADERS..)?.strip_prefix(&MAGIC.to_be_bytes())?.split_first_chunk()?;
    Some((*nonce, Ipv4Addr::from(*asker.first_chunk::<4>()?)))
}

/// The kernel completes the length and the checksum of the IPv4 header. The datagram has no checksum.
fn send(range: Range, next_hop: Ipv4Addr, nonce: Nonce, asker: Ipv4Addr) {
    let head = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0];
    let addresses = [range.gateway(), range.network].map(|address| address.octets());
    let udp = [PORT, PORT, u16::try_from(LENGTH - 20).unwrap_or(0), 0].map(u16::to_be_bytes);
    let packet = [&head, addresses.as_flattened(), udp.as_flattened(), &MAGIC.to_be_bytes(), &nonce, &asker.octets()];
    if let Err(error) = Tunnel::pass_by(&packet.concat(), next_hop.into()) {
        tracing::debug!(%next_hop, %error, "cannot send a probe");
    }
}
