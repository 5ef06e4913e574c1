//! The overlay: tunnels packets that the kernel cannot route to another site through the mesh's connections.
//!
//! ```text
//! kernel ─► tunnel ─► carry ══ a member's stream ══► serve ─► tunnel ─► kernel ─► container
//! ```
//!
//! A packet for a container goes to the site that owns it. Any other packet from the kernel is a container's reply to a
//! client that reached it through another site, the client's gateway. The reply goes to that gateway, which has a route
//! to the client. Addresses are not translated, so client and container see the same packets as without a tunnel. If
//! the client has sent nothing since the container arrived, the reply goes to the container's previous site, which has
//! seen all of its connections.
//!
//! A packet for a vehicle's mesh address goes to the [`Gateway`], which knows where the vehicle is attached.
//!
//! Invariant: through this site a member can send only packets to or from a container of the mesh, and none to this
//! site's own address in the containers' range.
//! Invariant: a reply leaves outside the tunnel only for a network that routes to the range through this site. Any other client may
//! have reached its gateway through a VPN.
//! Invariant: a packet whose source is a container or a vehicle is accepted only from a site at which that sender has been, or
//! from a former site of the destination container, which forwards packets. Both sites of an early handoff count.
//!
//! Non-goal: guaranteeing that only a client's gateway receives the replies to it. A client may change its gateway at
//! any time, and a member that spoofs its packets looks the same until the client sends again.

mod attempts;
mod carry;
mod notice;
mod return_paths;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Instant;

use godwit_config::Config;
use godwit_containers::Range;
use godwit_dataplane::firewall::IpNet;
use godwit_dataplane::outbound::{Echo, Flow};
use godwit_dataplane::tunnel::Tunnel;
use godwit_protocol::{Address, SiteId};
use parking_lot::{Mutex, MutexGuard};
use return_paths::ReturnPaths;
use tokio::sync::Notify;

/// The number of former sites that are remembered for each container.
const FORMER_MAX: usize = 4;

/// A container's clients are looked for in this many listings after their last sign: a packet may come while one is under way.
const LISTINGS: u8 = 2;

/// A handle to the overlay's forwarding tables. Clones share them.
#[derive(Clone)]
pub struct Packets {
    places: Arc<Mutex<Places>>,
    /// Tests have none.
    tunnel: Option<Tunnel>,
}

impl fmt::Debug for Packets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packets").field("places", &self.places).finish_non_exhaustive()
    }
}

impl Packets {
    /// Forwarding tables without containers. The return paths are those that the last process has left in the run directory.
    #[must_use]
    pub fn new(me: SiteId, range: Range, tunnel: &Tunnel, config: &Config) -> Self {
        let return_paths = ReturnPaths::open(config.run_dir.join(return_paths::FILE));
        let places = Places { return_paths, routed: config.routed_networks.clone(), ..Places::new(me, range) };
        Self { places: Arc::new(Mutex::new(places)), tunnel: Some(tunnel.clone()) }
    }

    /// Records the site at which a container runs or is arriving.
    pub fn container_at(&self, address: Address, site: SiteId) {
        self.places().container_at(address.0, site);
    }

    pub(crate) fn begin_attempt(&self, address: Address, source: SiteId, winner: SiteId) {
        self.places().begin_attempt(address.0, source, winner);
    }

    /// Delivers the packets that came ahead of a container, if it is here now.
    pub(crate) fn end_attempt(&self, address: Address) {
        let ahead = self.places().end_attempt(address.0);
        if let Some(tunnel) = self.tunnel.clone().filter(|_| !ahead.is_empty()) {
            tokio::spawn(async move { tunnel.arrive(ahead).await });
        }
    }

    pub(crate) fn is_for_container(&self, packet: &[u8]) -> bool {
        Header::of(packet).is_some_and(|header| self.places().container(header.to).is_some())
    }

    /// Forgets the container with this address.
    pub fn gone(&self, address: Address) {
        self.places().containers.remove(&address.0);
    }

    /// Replaces a site's id in the forwarding tables, after a key rotation.
    pub fn renamed(&self, old: SiteId, new: SiteId) {
        self.places().renamed(old, new);
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock()
    }
}

#[cfg(test)]
impl Packets {
    /// Forwarding tables without a tunnel or an endpoint, for tests.
    pub fn idle(me: SiteId, range: Range) -> Self {
        Self { places: Arc::new(Mutex::new(Places::new(me, range))), tunnel: None }
    }

    /// The container's previous site, which gets its replies on connections without a known return path.
    pub fn asked(&self, address: Address) -> Option<SiteId> {
        self.places().containers.get(&address.0)?.before
    }
}

/// The forwarding decision for a packet that was read from the tunnel device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Onward {
    To(SiteId),
    /// A reply without a known return path, for a client of a routed network. It goes to the container's previous site if that is
    /// connected, and otherwise directly to this address.
    Ask(Option<SiteId>, IpAddr),
    Nowhere,
}

/// A container's current and former sites.
#[derive(Clone, Copy, Debug)]
struct Place {
    at: SiteId,
    /// The site from which the container last moved to this site.
    before: Option<SiteId>,
    /// The sites that the container has left, the newest first.
    former: [Option<SiteId>; FORMER_MAX],
    /// The number of further listings in which this site looks for the container's clients. Each of their packets resets it.
    listings: u8,
}

/// The forwarding tables: the location of each container, and the return path of each tunnelled connection.
#[derive(Debug)]
struct Places {
    me: SiteId,
    range: Range,
    /// The networks that route to the range through this site.
    routed: Vec<IpNet>,
    /// The containers' locations, by IPv4 address.
    containers: HashMap<Ipv4Addr, Place>,
    /// The containers' attempts that are early, or that this site has won.
    attempts: HashMap<Ipv4Addr, attempts::Attempt>,
    /// Return paths: the site for a container's reply, by the reply's header.
    return_paths: ReturnPaths,
    /// The last datagram that left in fragments, and its return path. Only its first fragment had the ports of its flow.
    fragmented: Option<(Datagram, SiteId)>,
    /// The containers at other sites that have flows which this site masquerades.
    masqueraded: HashSet<Ipv4Addr>,
    /// Signals that a container has left this site, or has moved on with flows that pass this site.
    moved: Arc<Notify>,
    /// Signals that a container is being restored here.
    arriving: Arc<Notify>,
    /// The end of each lease that this site has.
    leases: HashMap<Flow, Instant>,
}

impl Places {
    fn new(me: SiteId, range: Range) -> Self {
        let (routed, containers, attempts, return_paths, masqueraded, moved, arriving, leases) = Default::default();
        Self {
            me,
            range,
            routed,
            containers,
            attempts,
            return_paths,
            fragmented: None,
            masqueraded,
            moved,
            arriving,
            leases,
        }
    }

    fn container(&self, address: IpAddr) -> Option<&Place> {
        self.containers.get(&self.range.to_ipv4(address)?)
    }

    fn container_at(&mut self, address: Ipv4Addr, site: SiteId) {
        let place = self.containers.entry(address).or_insert(Place {
            at: site,
            before: None,
            former: [None; FORMER_MAX],
            listings: LISTINGS,
        });
        if place.at != site && !place.former.contains(&Some(place.at)) {
            place.former.rotate_right(1);
            place.former[0] = Some(place.at);
        }
        if site == self.me && place.at != site {
            place.before = Some(place.at);
            self.arriving.notify_one();
        } else if place.at != site && (place.at == self.me || place.listings > 0 || self.masqueraded.contains(&address))
        {
            place.listings = LISTINGS;
            self.moved.notify_one();
        }
        place.at = site;
    }

    fn renamed(&mut self, old: SiteId, new: SiteId) {
        let places = self.containers.values_mut().flat_map(|place| {
            [Some(&mut place.at), place.before.as_mut()].into_iter().chain(place.former.iter_mut().map(Option::as_mut))
        });
        places.flatten().filter(|site| **site == old).for_each(|site| *site = new);
        self.return_paths.rename(old, new);
    }

    fn onward(&mut self, packet: &[u8]) -> Onward {
        let Some(header) = Header::of(packet) else { return Onward::Nowhere };
        if let Some(place) = self.range.to_ipv4(header.to).and_then(|address| self.containers.get_mut(&address)) {
            if place.at != self.me {
                if !self.range.holds(header.from) {
                    place.listings = LISTINGS;
                }
                return Onward::To(place.at);
            }
            // The packet entered the tunnel before the container arrived. Its source sends it ahead again.
            let arrival = self.attempt(header.to).filter(|attempt| attempt.winner == self.me);
            return arrival.map_or(Onward::Nowhere, |attempt| Onward::To(attempt.source));
        }
        let datagram = Datagram::of_fragment(header, packet);
        let of_first =
            self.fragmented.filter(|(last, _)| header.ports == [0; 2] && Some(*last) == datagram).map(|(_, site)| site);
        let of_error = || self.return_paths.get(&header.quoted(packet)?.answer());
        if let Some(site) = of_first.or_else(|| self.return_paths.get(&header)).or_else(of_error) {
            self.fragmented = datagram.map(|datagram| (datagram, site)).or(self.fragmented);
            return Onward::To(site);
        }
        match self.container(header.from) {
            Some(place) if place.at == self.me && self.routed.iter().any(|network| network.contains(&header.to)) => {
                Onward::Ask(place.before, header.to)
            }
            // The site that the container came from has seen the connection, also if the container has moved on from here.
            Some(Place { before: Some(site), .. }) => Onward::To(*site),
            _ => Onward::Nowhere,
        }
    }

    /// Whether `site` may send a packet with this source address. The caller checks vehicles' addresses separately.
    fn may_send(&self, header: Header, site: SiteId) -> bool {
        let has_left = |address| self.container(address).is_some_and(|place| place.former.contains(&Some(site)));
        let is_nobodys = self.range.to_ipv4(header.from).is_none_or(|from| !self.range.admits(from));
        is_nobodys
            || self.container(header.from).is_some_and(|place| place.at == site)
            || has_left(header.from)
            || has_left(header.to)
            || self.attempt(header.from).is_some_and(|attempt| attempt.winner == site)
            || self.attempt(header.to).is_some_and(|attempt| attempt.source == site)
    }

    /// Whether to accept a packet from `site`. For a client's packet to a container, records `site` as the return path.
    fn admit(&mut self, header: Header, site: SiteId) -> bool {
        if self.container(header.to).is_none() {
            // Other addresses in the range would reach this host: the bridge's, which all sites share, and the broadcast address.
            return !self.range.holds(header.to) && self.container(header.from).is_some();
        }
        if self.container(header.from).is_none() {
            let answer = header.answer();
            self.return_paths.insert(answer, site);
            // Add an entry without ports too, for the later fragments of a reply.
            self.return_paths.insert(Header { ports: [0; 2], ..answer }, site);
        }
        true
    }
}

/// The 5-tuple that identifies one direction of a connection (RFC 791, section 3.1; RFC 8200, section 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Header {
    from: IpAddr,
    to: IpAddr,
    protocol: u8,
    /// Source and destination port, or twice the identifier of an ICMP echo; zeros if the packet has no ports.
    ports: [u16; 2],
}

impl Header {
    /// Parses the header of a complete IPv4 or IPv6 packet. Returns `None` for any other bytes.
    fn of(packet: &[u8]) -> Option<Self> {
        Self::read(packet).filter(|(_, length)| *length == packet.len()).map(|(header, _)| header)
    }

    /// Parses the start of a packet, and also returns the packet's length.
    fn read(packet: &[u8]) -> Option<(Self, usize)> {
        let short = |at: usize| Some(u16::from_be_bytes(*packet.get(at..)?.first_chunk()?));
        let four = |at: usize| Some(IpAddr::from(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?)));
        let six = |at: usize| Some(IpAddr::from(Ipv6Addr::from(*packet.get(at..)?.first_chunk::<16>()?)));
        let payload = Self::payload_offset(packet)?;
        // Only the first fragment has ports.
        let (length, from, to, protocol, is_first) = match (packet[0] >> 4, payload) {
            (4, _) => (usize::from(short(2)?), four(12)?, four(16)?, packet[9], short(6)? & 0x1fff == 0),
            (6, 40) => (usize::from(short(4)?) + 40, six(8)?, six(24)?, packet[6], true),
            (6, _) => (usize::from(short(4)?) + 40, six(8)?, six(24)?, packet[40], short(42)? >> 3 == 0),
            _ => return None,
        };
        if !(20..=length).contains(&payload) {
            return None;
        }
        let has_ports = is_first && [TCP, UDP].contains(&protocol) || notice::parse(packet).is_some();
        let is_echo = Echo::of(protocol).zip(packet.get(payload)).is_some_and(|(echo, kind)| echo.types.contains(kind));
        let ports = if has_ports {
            [short(payload)?, short(payload + 2)?]
        } else if is_first && is_echo {
            [short(payload + 4).unwrap_or(0); 2]
        } else {
            [0; 2]
        };
        Some((Self { from, to, protocol, ports }, length))
    }

    /// The length of the IP header, with IPv6's fragment header.
    fn payload_offset(packet: &[u8]) -> Option<usize> {
        Some(match *packet {
            [] => return None,
            [first, ..] if first >> 4 == 4 => usize::from(first & 0xf) * 4,
            [_, _, _, _, _, _, FRAGMENT, ..] if packet.len() >= 48 => 48,
            _ => 40,
        })
    }

    /// The header of the packet that an ICMP error is about.
    fn quoted(self, packet: &[u8]) -> Option<Self> {
        let message = packet.get(Self::payload_offset(packet)?..)?;
        let is_error = matches!((self.protocol, *message.first()?), (ICMP, 3 | 11 | 12) | (ICMPV6, 1..=4));
        Self::read(message.get(8..).filter(|_| is_error)?).map(|(header, _)| header)
    }

    fn answer(self) -> Self {
        let [from, to] = self.ports;
        Self { from: self.to, to: self.from, ports: [to, from], ..self }
    }
}

/// What all fragments of a datagram share: the header without ports, and the identification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Datagram(Header, [u8; 4]);

impl Datagram {
    /// `None` for a packet that is no fragment.
    fn of_fragment(header: Header, packet: &[u8]) -> Option<Self> {
        let identification = match *packet {
            [_, _, _, _, high, low, flags, offset, ..] if header.from.is_ipv4() => {
                ((flags & 0x3f, offset) != (0, 0)).then_some([0, 0, high, low])?
            }
            [_, _, _, _, _, _, FRAGMENT, ..] => *packet.get(44..)?.first_chunk()?,
            _ => return None,
        };
        Some(Self(Header { ports: [0; 2], ..header }, identification))
    }
}

/// The IP protocol numbers of ICMP (RFC 792, RFC 4443), IPv6's fragment header (RFC 8200), TCP (RFC 9293) and UDP (RFC 768).
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;
const FRAGMENT: u8 = 44;
const TCP: u8 = 6;
const UDP: u8 = 17;
