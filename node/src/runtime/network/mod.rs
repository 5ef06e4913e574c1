//! Where this site sends packets for the mesh's containers.
//!
//! Every site has the mesh's whole range on its own bridge, so a container finds the same gateway and the same neighbours
//! wherever it runs. A container that runs elsewhere has a host route of its own, which is more specific. While a container
//! runs nowhere its packets wait (`hold.rs`); behind that route lies another, a black hole, so that nobody is answered if
//! this process dies. An answer, a reset or a host-unreachable, could end the connections that are to survive.
//!
//! A site on a network of this one's is the next hop to its containers. Packets for those of any other go through a
//! [tunnel](tunnel), and replies to whoever came through it go [back](reply_routing) through it.
//!
//! Frames between containers on one bridge would not pass these routes. So the bridge hands those for the mesh's containers to
//! this host, which routes them like all others: a container that stands still, or waits to be restored in a network that is
//! there already, is not reached by its neighbours either.
//!
//! Containers on one bridge ask for each other by ARP; for one that runs elsewhere the bridge answers in its place. Those
//! who asked before it left are told so: their connections would stall until they asked again, a minute perhaps.
//!
//! Connections from containers to the outside are masqueraded as the site's own; connections that outsiders opened never
//! are. A connection that arrives with its container begins in the middle: only what looks like a beginning (a SYN, a
//! datagram to a well-known port) is masqueraded, or a reply would come from an address its client never spoke to.

pub(super) mod conntrack;
pub(super) mod fin_rst_filter;
pub(super) mod iptables;
pub(super) mod ipv6;
pub(super) mod netlink;
pub(super) mod packet_buffer;
pub(super) mod port_forward;
pub(super) mod reply_routing;
pub(super) mod syn_hold;
pub mod tunnel;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use godwit_deadline::scaled;
use godwit_protocol::{Address, MeshId};
use nix::ifaddrs::InterfaceAddress;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, SockaddrStorage, sendto, socket,
};
use rtnetlink::packet_route::address::AddressScope;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute};
use rtnetlink::{Handle, RouteMessageBuilder, packet_route};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::Port;
use super::error::ErrorKind;
use packet_buffer::Hold;
use port_forward::Doors;
use tunnel::Tunnel;

#[doc(hidden)]
pub use crate::compat::network::*;

/// The bridge on every site.
pub const BRIDGE: &str = "godwit0";

/// Marks routes as ours (any number the kernel and the usual routing daemons do not use), so that no others are touched.
pub(super) const OURS: RouteProtocol = RouteProtocol::Other(0x67);

/// The metric of a route that lasts.
pub(super) const LASTING: u32 = 100;

/// The metric of a route into a device that goes with this process: it goes before the other.
pub(super) const PASSING: u32 = 50;

/// The firewall waits for its lock; longer than this and something is stuck.
pub(super) const FIREWALL_DEADLINE: Duration = Duration::from_secs(15);

/// The mesh's range of container addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// Its first address.
    pub network: Ipv4Addr,
    /// The length of its prefix.
    pub prefix: u8,
    /// The network of their IPv6 addresses, whose prefix has 64 bits.
    pub six: Ipv6Addr,
}

/// Where packets for an address go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NextHop {
    /// To the bridge: it runs here.
    Here,
    /// To another site, which is on a network of this one's.
    Via(Ipv4Addr),
    /// To another site, inside the mesh's connections.
    Tunnel,
    /// Nowhere, without an answer: they wait for another way.
    Nowhere,
}

impl Range {
    /// The range of a mesh. Its IPv6 network is a local one (RFC 4193), of a number that the mesh's own draws.
    #[must_use]
    pub fn of(mesh: &MeshId, network: Ipv4Addr, prefix: u8) -> Self {
        let [a, b, c, d, e, ..] = mesh.0;
        let six = Ipv6Addr::from([0xfd, a, b, c, d, e, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
        Self { network, prefix, six }
    }

    /// A container's IPv6 address. It ends in the other one, which is drawn from its id: so it is as unique, and written down
    /// nowhere.
    #[must_use]
    pub fn six(&self, address: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from_bits(self.six.to_bits() | u128::from(address.to_bits()))
    }

    /// The IPv4 address of whoever has this one in the mesh, if it can be a container's.
    #[must_use]
    pub fn four(&self, address: IpAddr) -> Option<Ipv4Addr> {
        let four = match address {
            IpAddr::V4(four) => four,
            IpAddr::V6(six) => Ipv4Addr::from_bits(u32::try_from(six.to_bits() ^ self.six.to_bits()).ok()?),
        };
        self.admits(four).then_some(four)
    }

    /// The address of every site's bridge: the first after the network's own.
    #[must_use]
    pub fn gateway(&self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network.to_bits().saturating_add(1))
    }

    /// Whether a container may have the address.
    #[must_use]
    pub fn admits(&self, address: Ipv4Addr) -> bool {
        let size = 1_u64 << (32 - u32::from(self.prefix.min(32)));
        let offset = u64::from(address.to_bits()).checked_sub(u64::from(self.network.to_bits()));
        offset.is_some_and(|offset| (2..size - 1).contains(&offset))
    }

    /// Whether the address is in the range, be it a container's, every bridge's or nobody's.
    #[must_use]
    pub fn holds(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(four) => (four.to_bits() ^ self.network.to_bits()) & self.mask() == 0,
            IpAddr::V6(six) => (six.to_bits() ^ self.six.to_bits()) >> 64 == 0,
        }
    }

    fn mask(&self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix.min(32))).unwrap_or(0)
    }
}

impl std::fmt::Display for Range {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

/// Whether this machine is on a network with the address, so that it can be a next hop.
#[must_use]
pub fn is_neighbour(address: Ipv4Addr) -> bool {
    !interfaces_to(address).is_empty()
}

/// The names of the interfaces by which this machine is on a network with the address. Tunnels such as WireGuard's, on
/// which nobody asks by ARP, know no next hops: they choose who gets a packet by its own destination.
fn interfaces_to(address: Ipv4Addr) -> Vec<String> {
    let Ok(interfaces) = nix::ifaddrs::getifaddrs() else { return Vec::new() };
    let on = |interface: &InterfaceAddress| {
        let of = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip().to_bits());
        let (own, mask) = (of(interface.address)?, of(interface.netmask)?);
        Some(own & mask == address.to_bits() & mask && !interface.flags.contains(InterfaceFlags::IFF_NOARP))
    };
    interfaces.filter(|interface| on(interface) == Some(true)).map(|interface| interface.interface_name).collect()
}

/// Clients on the network that this site shares with another would be told to send there themselves, and go on with it
/// when that site is down. An interface tells them unless its own setting and that of all forbid it.
fn keep_clients(site: Ipv4Addr) {
    for interface in interfaces_to(site) {
        // An address can have a label: its interface's name with something behind.
        let interface = interface.split(':').next().unwrap_or_default();
        if let Err(error) = setting(&format!("net/ipv4/conf/{interface}/send_redirects"), "0") {
            tracing::debug!(%error, "network.redirects");
        }
    }
}

/// The MAC address that goes with a container's address: the same on every site, so that neighbours need not ask again. It is
/// the one that older engines give by themselves.
#[must_use]
pub fn mac(address: Address) -> String {
    let [a, b, c, d] = address.0.octets();
    format!("02:42:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// The kernel's routes for the mesh's addresses.
#[derive(Clone, Debug)]
pub struct Routes {
    handle: Handle,
    range: Range,
    /// The index of the tunnel's device, if there is one.
    tunnel: Option<u32>,
    doors: Doors,
    waiting: Arc<Mutex<Waiting>>,
    /// For [announcements](announce), if there can be any. To close such a socket takes milliseconds.
    announcer: Arc<nix::Result<OwnedFd>>,
}

/// Where packets wait. One way at a time is set, and its packets given back, before the next.
#[derive(Debug)]
enum Waiting {
    /// None had to.
    NotYet,
    Here(Hold),
    /// They cannot: they are dropped.
    Refused,
}

impl Waiting {
    /// Where they can wait, if they can.
    async fn open(&mut self, handle: &Handle, range: Range) -> Option<&Hold> {
        if matches!(self, Self::NotYet) {
            *self = match open_hold(handle, range).await {
                Ok(hold) => Self::Here(hold),
                Err(error) => {
                    tracing::warn!(%error, "packets for containers that move cannot wait here and are dropped");
                    Self::Refused
                }
            };
        }
        if let Self::Here(hold) = self { Some(hold) } else { None }
    }
}

impl Routes {
    /// Talks to the kernel from here on, on the current tokio runtime.
    ///
    /// # Errors
    /// [`ErrorKind::Network`] if it cannot.
    pub fn open(range: Range) -> Result<Self, ErrorKind> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(|e| ErrorKind::Network(format!("open a netlink socket: {e}")))?;
        tokio::spawn(connection);
        let waiting = Arc::new(Mutex::new(Waiting::NotYet));
        let announcer = Arc::new(socket(AddressFamily::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None));
        Ok(Self { handle, range, tunnel: None, doors: Doors::default(), waiting, announcer })
    }

    /// Has packets for sites that are no next hops go through the tunnel. If there can be none, they are dropped.
    pub async fn with_tunnel(mut self, tunnel: &Tunnel) -> Self {
        match self.open_tunnel(tunnel).await {
            Ok((device, doors)) => (self.tunnel, self.doors) = (Some(device), doors),
            Err(error) => tracing::warn!(%error, "containers at sites on other networks cannot be reached from here"),
        }
        self
    }

    async fn open_tunnel(&self, tunnel: &Tunnel) -> Result<(u32, Doors), ErrorKind> {
        let device = tunnel.open().map_err(|e| ErrorKind::Network(format!("make {}: {e}", tunnel::DEVICE)))?;
        accept_any_source(&self.handle, self.range, tunnel::DEVICE, device).await?;
        reply_routing::open(&self.handle, self.range, device).await?;
        Ok((device, Doors::find().await?))
    }

    /// Published ports of a container that leaves lead to it from now on, wherever it is.
    pub(super) async fn keep_open(&self, address: Address, ports: &[Port]) {
        // Without a tunnel replies would not find the way back.
        if self.tunnel.is_some() {
            tell(address, self.doors.open(address, ports).await);
        }
    }

    /// The engine has forgotten these ports of a container that has left: whoever wants them may have them.
    pub(super) async fn give_way(&self, address: Address, ports: &[Port]) {
        if self.tunnel.is_some() {
            tell(address, self.doors.give_way(address, ports).await);
        }
    }

    /// A container here has these ports: they lead to no other any more.
    pub(super) async fn has_ports(&self, ports: &[Port]) {
        if let Err(error) = self.doors.close_ports(ports).await {
            tracing::warn!(%error, "ports still lead to containers that have left, too");
        }
    }

    /// From now on who begins a connection to an address waits, for two seconds or until another way is set. Whatever else
    /// comes for it goes on. Without this, connections that are being made when it is stopped are lost.
    pub(super) async fn keep_new(&self, address: Address) {
        let addresses = [address.0.into(), self.range.six(address.0).into()];
        let kept = async {
            let mut waiting = self.waiting.lock().await;
            let Some(hold) = waiting.open(&self.handle, self.range).await else { return Ok(()) };
            let device =
                hold.index().map_err(|error| ErrorKind::Network(format!("find {}: {error}", packet_buffer::DEVICE)))?;
            hold.hold(address.0);
            syn_hold::wait(&self.handle, device, addresses).await
        };
        if let Err(error) = kept.await {
            tracing::warn!(%address, %error, "connections that begin now are lost");
        }
    }

    /// Sends packets for an address that way from now on, first those that have waited for it.
    ///
    /// # Errors
    /// [`ErrorKind::Route`] for an address outside the range, a site that is not on a network of this one's, or without the
    /// permission.
    pub async fn set(&self, address: Address, way: NextHop) -> Result<(), ErrorKind> {
        self.set_by(address, move || way).await
    }

    /// As [`Self::set`]. Which way is asked when all earlier ones are set: what it depends on may change until then.
    pub(super) async fn set_by(&self, address: Address, way: impl FnOnce() -> NextHop) -> Result<(), ErrorKind> {
        let failed = |reason: String| ErrorKind::Route { address, reason };
        if !self.range.admits(address.0) {
            return Err(failed(format!("not an address for containers in {}", self.range)));
        }
        let mut waiting = self.waiting.lock().await;
        let way = way();
        let set = match way {
            NextHop::Here => self.remove(route(address, LASTING)).await,
            NextHop::Via(site) => {
                keep_clients(site);
                self.replace(route(address, LASTING).gateway(site)).await
            }
            NextHop::Nowhere | NextHop::Tunnel => {
                self.replace(route(address, LASTING).kind(RouteType::BlackHole)).await
            }
        };
        set.map_err(|error| failed(error.to_string()))?;
        let passing = match (way, self.tunnel) {
            (NextHop::Nowhere, _) => self.wait(&mut waiting, address).await,
            (NextHop::Tunnel, Some(device)) => self.replace(route(address, PASSING).output_interface(device)).await,
            _ => self.remove(route(address, PASSING)).await,
        };
        passing.map_err(|error| failed(error.to_string()))?;
        if let Some(device) = self.tunnel {
            let is_away = matches!(way, NextHop::Via(_) | NextHop::Tunnel);
            let led = reply_routing::lead(&self.handle, address, is_away.then_some(device)).await;
            led.map_err(|error| failed(error.to_string()))?;
        }
        if let Err(error) = self.lead_six(address, way, &waiting).await {
            tracing::warn!(%address, %error, "its IPv6 address leads nowhere");
        }
        if let Waiting::Here(hold) = &*waiting
            && way != NextHop::Nowhere
        {
            let (packets, dropped) = hold.release(address.0).await;
            tracing::debug!(%address, packets, dropped, "network.released");
        }
        tracing::debug!(%address, ?way, "network.route");
        if way == NextHop::Here {
            tell(address, self.doors.close(address).await);
        }
        if let NextHop::Via(_) | NextHop::Tunnel = way
            && let Err(error) = announce(&self.announcer, address.0)
        {
            // Without a container on the bridge there is nobody to tell, and the bridge is down.
            tracing::debug!(%address, %error, "network.announce");
        }
        Ok(())
    }

    /// Sends packets for its IPv6 address that way. Next hops are known by their IPv4 addresses only: to all other sites they go
    /// through the tunnel.
    async fn lead_six(&self, address: Address, way: NextHop, waiting: &Waiting) -> io::Result<()> {
        if !ipv6::is_here() {
            return Ok(());
        }
        let device = match (way, waiting) {
            (NextHop::Nowhere, Waiting::Here(hold)) => Some(hold.index()?),
            (NextHop::Via(_) | NextHop::Tunnel, _) => self.tunnel,
            _ => None,
        };
        let led = ipv6::lead(&self.handle, self.range.six(address.0), way == NextHop::Here, device).await;
        led.map_err(io::Error::other)
    }

    /// Lets packets for an address wait, if they can.
    async fn wait(&self, waiting: &mut Waiting, address: Address) -> Result<(), rtnetlink::Error> {
        let Some(hold) = waiting.open(&self.handle, self.range).await else { return Ok(()) };
        hold.hold(address.0);
        match hold.index() {
            Ok(index) => self.replace(route(address, PASSING).output_interface(index)).await,
            Err(error) => {
                tracing::warn!(%error, "packets for {address} are dropped");
                Ok(())
            }
        }
    }

    async fn replace(&self, route: RouteMessageBuilder<Ipv4Addr>) -> Result<(), rtnetlink::Error> {
        replace(&self.handle, route).await
    }

    async fn remove(&self, route: RouteMessageBuilder<Ipv4Addr>) -> Result<(), rtnetlink::Error> {
        remove(&self.handle, route).await
    }

    /// All ways that this site has set, also before a restart.
    ///
    /// # Errors
    /// [`ErrorKind::Network`].
    pub async fn all(&self) -> Result<Vec<(Address, NextHop)>, ErrorKind> {
        let mut query = RouteMessage::default();
        query.header.address_family = packet_route::AddressFamily::Inet;
        let routes: Vec<RouteMessage> = self
            .handle
            .route()
            .get(query)
            .execute()
            .try_collect()
            .await
            .map_err(|e| ErrorKind::Network(format!("list routes: {e}")))?;
        let mut ways: BTreeMap<Address, NextHop> = BTreeMap::new();
        for route in routes {
            match ours(&route, self.range, self.tunnel) {
                Some((address, NextHop::Tunnel)) => drop(ways.insert(address, NextHop::Tunnel)),
                // Behind the way into the tunnel lies another.
                Some((address, way)) => drop(ways.entry(address).or_insert(way)),
                None => {}
            }
        }
        Ok(ways.into_iter().collect())
    }
}

/// Ports are worth a word, but no failure of what they are about.
fn tell(address: Address, done: Result<(), ErrorKind>) {
    if let Err(error) = done {
        tracing::warn!(%address, %error, "published ports do not lead where the container is");
    }
}

pub(super) async fn replace<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    handle.route().add(route.build()).replace().execute().await
}

/// Nothing to do if there is none.
pub(super) async fn remove<T>(handle: &Handle, route: RouteMessageBuilder<T>) -> Result<(), rtnetlink::Error> {
    let route = route.kind(RouteType::Unspec).scope(RouteScope::NoWhere).build();
    match handle.route().del(route).execute().await {
        Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::ESRCH => Ok(()),
        other => other,
    }
}

/// A route for all packets, in a table of ours.
pub(super) fn everything(family: packet_route::AddressFamily, table: u32) -> RouteMessageBuilder<IpAddr> {
    let mut route = RouteMessageBuilder::<IpAddr>::new().table_id(table).protocol(OURS);
    route.get_mut().header.address_family = family;
    route
}

/// Packets with this bit in their mark have routes in a table of their own. The rule that says so has the table's number, too.
pub(super) async fn by_mark(
    handle: &Handle,
    family: packet_route::AddressFamily,
    table: u32,
    mark: u32,
) -> Result<(), rtnetlink::Error> {
    let mut rule = handle.rule().add().table_id(table).priority(table).fw_mark(mark).action(RuleAction::ToTable);
    rule.message_mut().header.family = family;
    rule.message_mut().attributes.extend([RuleAttribute::FwMask(mark), RuleAttribute::Protocol(OURS)]);
    match rule.execute().await {
        Err(rtnetlink::Error::NetlinkError(error)) if error.raw_code() == -nix::libc::EEXIST => Ok(()),
        other => other,
    }
}

pub(super) fn route(address: Address, metric: u32) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(address.0, 32).protocol(OURS).priority(metric)
}

/// The device where packets wait, with what it takes that they are let through when they come out of it again.
async fn open_hold(handle: &Handle, range: Range) -> io::Result<Hold> {
    let hold = Hold::open()?;
    // They come from anywhere, this host's own addresses among it.
    accept_any_source(handle, range, packet_buffer::DEVICE, hold.index()?).await.map_err(io::Error::other)?;
    setting(&format!("net/ipv4/conf/{}/accept_local", packet_buffer::DEVICE), "1").map_err(io::Error::other)?;
    Ok(hold)
}

fn ours(route: &RouteMessage, range: Range, tunnel: Option<u32>) -> Option<(Address, NextHop)> {
    let header = &route.header;
    if (header.protocol, header.destination_prefix_length, header.table) != (OURS, 32, RouteHeader::RT_TABLE_MAIN) {
        return None;
    }
    let (mut to, mut way, mut device, mut passing) = (None, NextHop::Nowhere, None, false);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => to = Some(*address),
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => way = NextHop::Via(*address),
            RouteAttribute::Oif(index) => device = Some(*index),
            RouteAttribute::Priority(PASSING) => passing = true,
            _ => {}
        }
    }
    if passing {
        way = NextHop::Tunnel;
        tunnel.filter(|tunnel| device == Some(*tunnel))?;
    }
    let to = to.filter(|to| range.admits(*to))?;
    Some((Address(to), way))
}

/// Tells everybody on the bridge that it answers for the address now: a gratuitous ARP request (RFC 5227, section 3).
fn announce(socket: &nix::Result<OwnedFd>, address: Ipv4Addr) -> io::Result<()> {
    let socket = socket.as_ref().map_err(|errno| *errno)?;
    let index = nix::net::if_::if_nametoindex(BRIDGE)?;
    let own = own_mac()?;
    let small = |constant: i32| u16::try_from(constant).map_err(io::Error::other);
    let to = nix::libc::sockaddr_ll {
        sll_family: small(nix::libc::AF_PACKET)?,
        sll_protocol: small(nix::libc::ETH_P_ARP)?.to_be(),
        sll_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0],
    };
    let size = u32::try_from(size_of_val(&to)).map_err(io::Error::other)?;
    // SAFETY: `to` is a `sockaddr_ll` of that size, which `LinkAddr` copies before this statement ends.
    #[allow(unsafe_code)]
    let to = unsafe { LinkAddr::from_raw((&raw const to).cast(), Some(size)) };
    let to = to.ok_or_else(|| io::Error::other("no link address"))?;
    sendto(socket.as_raw_fd(), &arp_request(own, address), &to, MsgFlags::empty())?;
    Ok(())
}

/// Ethernet and IPv4; who has the address? I have it.
fn arp_request(own: [u8; 6], address: Ipv4Addr) -> [u8; 28] {
    let mut packet = [0; 28];
    packet[..8].copy_from_slice(&[0, 1, 8, 0, 6, 4, 0, 1]);
    packet[8..14].copy_from_slice(&own);
    packet[14..18].copy_from_slice(&address.octets());
    packet[24..].copy_from_slice(&address.octets());
    packet
}

/// The bridge's own address.
fn own_mac() -> io::Result<[u8; 6]> {
    let mut interfaces = nix::ifaddrs::getifaddrs()?.filter(|interface| interface.interface_name == BRIDGE);
    let own = interfaces.find_map(|interface| interface.address?.as_link_addr()?.addr());
    own.ok_or_else(|| io::Error::other("it has none"))
}

/// What the firewall and the kernel must let through; safe to repeat. `chain` is where a site's own rules for what it forwards
/// belong.
///
/// # Errors
/// [`ErrorKind::Network`] says what is refused.
pub(super) async fn open_ways(range: Range, chain: &str) -> Result<(), ErrorKind> {
    enable_forwarding()?;
    own_connections()?;
    // Loose: while routes move, packets come and go on different ways.
    for interface in ["all", BRIDGE] {
        setting(&format!("net/ipv4/conf/{interface}/rp_filter"), "0")?;
    }
    neighbours(range).await?;
    // Not every kernel looks up routes for its firewall (NFT_FIB_INET).
    if let Err(error) = fin_rst_filter::keep().await {
        tracing::warn!(%error, "a copy that is killed before it may run ends the connections of its container");
    }
    ipv6::open()?;
    setting(&format!("net/ipv4/conf/{BRIDGE}/proxy_arp"), "1")?;
    setting(&format!("net/ipv4/neigh/{BRIDGE}/proxy_delay"), "0")?;
    if let Err(error) = untrack_held_packets().await {
        tracing::warn!(%error, "packets that were held during a move pass connection tracking twice");
    }
    iptables::open(range, chain).await
}

/// Exempts packets that come out of the hold device from connection tracking, which they passed on their way in.
pub(super) fn notrack_rules() -> String {
    let chain = format!("inet {BRIDGE} held");
    format!(
        "add table inet {BRIDGE}; add chain {chain} {{ type filter hook prerouting priority raw; }}; flush chain {chain}; \
         add rule {chain} iifname {} notrack",
        packet_buffer::DEVICE
    )
}

/// Kernels lack one or the other: NVIDIA's for Jetson has no `raw` table for iptables.
async fn untrack_held_packets() -> Result<(), ErrorKind> {
    match nft(&format!("{}\n", notrack_rules())).await {
        Err(_) => iptables::untrack_held_packets().await,
        done => done,
    }
}

/// Switches on forwarding of IPv4 and IPv6. Docker with its nftables backend leaves that to the host, and without it neither
/// creates the mesh's network nor restores it after a reboot.
pub(crate) fn enable_forwarding() -> Result<(), ErrorKind> {
    setting("net/ipv4/ip_forward", "1")?;
    ipv6::forward()
}

/// Lets a TUN device pass packets from any source, whatever udev does to it afterwards.
///
/// For each new device udev applies systemd's default, the loose reverse path filter. On a device without an address that
/// acts as the strict one, so the device gets the gateway's address, which this host has anyway.
async fn accept_any_source(handle: &Handle, range: Range, name: &str, index: u32) -> Result<(), ErrorKind> {
    setting(&format!("net/ipv4/conf/{name}/rp_filter"), "0")?;
    let mut address = handle.address().add(index, range.gateway().into(), 32).replace();
    // With this scope it is never chosen as a source address.
    address.message_mut().header.scope = AddressScope::Host;
    address.execute().await.map_err(|error| ErrorKind::Network(format!("give {name} an address: {error}")))
}

/// Frames that containers send each other go through this host.
async fn neighbours(range: Range) -> Result<(), ErrorKind> {
    let own = own_mac().map_err(|error| ErrorKind::Network(format!("find out the address of {BRIDGE}: {error}")))?;
    // Nobody wants to be told of a shorter way.
    for interface in ["all", BRIDGE] {
        setting(&format!("net/ipv4/conf/{interface}/send_redirects"), "0")?;
    }
    match nft(&frames(range, own, &format!("ibrname != {BRIDGE}"))).await {
        // Not every kernel tells bridges apart (NFT_BRIDGE_META). Uplinks and virtual machines are no containers.
        Err(_) => nft(&frames(range, own, "iifkind != veth")).await,
        done => done,
    }
}

/// Has the firewall take rules, all or none.
pub(super) async fn nft(rules: &str) -> Result<(), ErrorKind> {
    nft_says(&["-f", "-"], rules).await.map(drop)
}

/// What the firewall answers.
pub(super) async fn nft_says(arguments: &[&str], input: &str) -> Result<String, ErrorKind> {
    let mut command = Command::new("nft");
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let run = async {
        let mut nft = command.spawn()?;
        if let Some(mut stdin) = nft.stdin.take() {
            stdin.write_all(input.as_bytes()).await?;
        }
        nft.wait_with_output().await
    };
    let ran = tokio::time::timeout(scaled(FIREWALL_DEADLINE), run)
        .await
        .map_err(|_| ErrorKind::Deadline(scaled(FIREWALL_DEADLINE)))?;
    let output = ran.map_err(|error| ErrorKind::Network(format!("run nft: {error}; install nftables")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(ErrorKind::Network(format!("nft: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// In place of an earlier one: the containers' [addresses](mac) become the bridge's own. Only they themselves can say, over IPv6,
/// that they are still there. What comes from `elsewhere` is left alone: this host's routers may be on another bridge.
///
/// A container that claimed its neighbour's address would get what is for that one. So whatever it says by ARP (RFC
/// 826) or neighbour discovery (RFC 4861, section 4), the MAC address that goes with the claimed one is put in: an
/// honest one has said the same. It has no other option to send, and is no router. `meta` sees through an empty VLAN
/// tag, as the host does.
fn frames(range: Range, own: [u8; 6], elsewhere: &str) -> String {
    let own = own.map(|byte| format!("{byte:02x}")).join(":");
    let mask = range.mask();
    let [a, b, c, d] = mask.to_be_bytes();
    let first = mac(Address(Ipv4Addr::from_bits(range.network.to_bits() & mask)));
    let containers = format!("ether daddr & ff:ff:{a:02x}:{b:02x}:{c:02x}:{d:02x} == {first}");
    let (six, becomes) = (range.six, format!("meta pkttype set host ether daddr set {own}"));
    let six_network = six.to_bits() >> 64;
    format!(
        "table bridge {BRIDGE}\ndelete table bridge {BRIDGE}\ntable bridge {BRIDGE} {{\n\
         chain frames {{\ntype filter hook prerouting priority dstnat; policy accept;\n\
         meta {elsewhere} accept\n\
         meta protocol arp arp saddr ip {range} @nh,64,16 set 0x0242 @nh,80,32 set @nh,112,32\n\
         meta protocol ip6 icmpv6 type {{ nd-router-solicit, nd-router-advert, nd-redirect }} drop\n\
         ip6 length > 32 icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} drop\n\
         ip6 saddr {six}/64 icmpv6 type nd-neighbor-solicit @th,208,16 set 0x0242 @th,224,32 set @nh,160,32\n\
         meta protocol ip6 icmpv6 type nd-neighbor-advert @th,64,64 {six_network:#x} \
         @th,208,16 set 0x0242 @th,224,32 set @th,160,32\n\
         {containers} ether type ip {becomes}\n\
         icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept\n\
         {containers} ip6 daddr {six}/64 {becomes}\n}}\n}}\n"
    )
}

/// Containers that are made from now on have a table of connections of their own, as large as a machine with 8 GB has one. What
/// looks for all connections of a container, as a move does several times, looks into every bucket: with the table of the host,
/// which is theirs otherwise, 10 ms each on a large one.
fn own_connections() -> Result<(), ErrorKind> {
    let name = "net/ipv4/tcp_child_ehash_entries";
    let found = std::fs::read_to_string(Path::new("/proc/sys").join(name)).unwrap_or_default();
    // Kernels before 6.1 have no such parameter, and an operator may have chosen.
    if found.trim() == "0" { setting(name, "65536") } else { Ok(()) }
}

/// Sets a kernel parameter unless it is set; in a container they may be read-only and yet right.
pub(super) fn setting(name: &str, value: &str) -> Result<(), ErrorKind> {
    let path = Path::new("/proc/sys").join(name);
    if std::fs::read_to_string(&path).is_ok_and(|found| found.trim() == value) {
        return Ok(());
    }
    std::fs::write(&path, value).map_err(|e| ErrorKind::Network(format!("set {name} to {value}: {e}")))
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, UdpSocket};

    use tun_rs::{DeviceBuilder, Layer};

    use super::iptables::{DOCKER_CHAIN, chain_beside_docker, masquerade, run as iptables};
    use super::*;
    use crate::runtime::testing::{Namespace, RANGE, become_site, connect, in_namespace_of, inside, ip};

    #[test]
    fn the_range_admits_containers_but_no_gateway_and_no_broadcast() {
        assert_eq!(RANGE.gateway(), Ipv4Addr::new(10, 50, 0, 1));
        let admitted = |a, b| RANGE.admits(Ipv4Addr::new(10, 50, a, b));
        assert!(!admitted(0, 0) && !admitted(0, 1) && admitted(0, 2) && admitted(255, 254) && !admitted(255, 255));
        assert!(!RANGE.admits(Ipv4Addr::new(10, 51, 0, 2)) && !RANGE.admits(Ipv4Addr::new(10, 49, 0, 2)));
        let all = Range { network: Ipv4Addr::UNSPECIFIED, prefix: 0, ..RANGE };
        assert!(all.admits(Ipv4Addr::new(255, 255, 255, 254)) && !all.admits(Ipv4Addr::BROADCAST));
    }

    #[test]
    fn the_range_holds_all_its_addresses_and_no_others() {
        let holds = |address: &str| RANGE.holds(address.parse().unwrap());
        assert!(["10.50.0.1", "10.50.255.255", "fd00:67::1"].into_iter().all(holds));
        assert!(!["10.51.0.0", "10.49.255.255", "fd00:67:0:1::", "fe80::1"].into_iter().any(holds));
    }

    #[test]
    fn an_ipv6_address_is_local_and_of_one_container_of_one_mesh() {
        let range = Range::of(&MeshId([0xab; 32]), RANGE.network, RANGE.prefix);
        let (container, six) = (Ipv4Addr::new(10, 50, 0, 2), "fdab:abab:abab::a32:2".parse::<Ipv6Addr>().unwrap());
        assert_eq!(range.six(container), six);
        assert!(six.is_unique_local());
        assert_eq!((range.four(six.into()), range.four(container.into())), (Some(container), Some(container)));
        for other in ["fdab:abab:abab::a32:1", "fdab:abab:abab::1:a32:2", "fdab:abab:abac::a32:2", "10.51.0.2"] {
            assert_eq!(range.four(other.parse().unwrap()), None, "{other}");
        }
    }

    #[test]
    fn a_mac_address_is_local_and_tells_containers_apart() {
        assert_eq!(mac(Address(Ipv4Addr::new(10, 50, 0, 10))), "02:42:0a:32:00:0a");
    }

    #[test]
    fn an_announcement_asks_for_the_address_it_has() {
        let own = [2, 0x42, 10, 50, 0, 1];
        let packet = arp_request(own, Ipv4Addr::new(10, 50, 0, 10));
        let expected = [
            &[0, 1, 8, 0, 6, 4, 0, 1][..],
            &[2, 0x42, 10, 50, 0, 1, 10, 50, 0, 10],
            &[0, 0, 0, 0, 0, 0, 10, 50, 0, 10],
        ];
        assert_eq!(packet.as_slice(), expected.concat());
    }

    #[tokio::test]
    async fn an_address_outside_the_range_gets_no_route() {
        let routes = Routes::open(RANGE).unwrap();
        let refused = routes.set(Address(Ipv4Addr::new(8, 8, 8, 8)), NextHop::Nowhere).await;
        assert!(matches!(refused, Err(ErrorKind::Route { .. })), "{refused:?}");
    }

    #[test]
    fn frames_for_all_containers_of_the_range_and_no_others_are_this_hosts() {
        let rules = frames(RANGE, [2, 0, 0, 0, 0, 1], "iifkind != veth");
        assert!(rules.contains("ether daddr & ff:ff:ff:ff:00:00 == 02:42:0a:32:00:00 ether type ip"), "{rules}");
        assert!(rules.contains("ether daddr set 02:00:00:00:00:01"), "{rules}");
        let odd = Range { network: Ipv4Addr::new(10, 50, 16, 0), prefix: 20, ..RANGE };
        let rules = frames(odd, [2, 0, 0, 0, 0, 1], "iifkind != veth");
        assert!(rules.contains("& ff:ff:ff:ff:f0:00 == 02:42:0a:32:10:00 "), "{rules}");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_host_hears_its_routers_on_another_bridge_than_the_containers() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(neighbours(RANGE)).expect("nftables is there");
            let cable = DeviceBuilder::new().name("u0").layer(Layer::L2).build_sync().expect("root may make a device");
            ip("link add uplink type bridge");
            ip("link set u0 master uplink up");
            ip("link set uplink up");

            // A router says to all that it is one (RFC 4861, section 4.2).
            let mut frame = vec![0x33, 0x33, 0, 0, 0, 1, 2, 0, 0, 0, 0, 9, 0x86, 0xdd, 0x60, 0, 0, 0, 0, 16, 58, 255];
            for address in ["fe80::9", "ff02::1"] {
                frame.extend(address.parse::<Ipv6Addr>().expect("an address").octets());
            }
            frame.extend([134, 0, 0x35, 0x1f, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0]);
            // The bridge takes a while to come up.
            let is_heard = (0..500).any(|_| {
                cable.send(&frame).expect("sent");
                std::thread::sleep(Duration::from_millis(20));
                let routes = std::fs::read_to_string("/proc/thread-self/net/ipv6_route").expect("Linux");
                routes.contains("fe800000000000000000000000000009")
            });
            assert!(is_heard);
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn nobody_is_told_to_do_without_this_site_on_the_way_to_its_neighbours() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            ip("link add c0 type veth peer name c1");
            ip("link set c0 up");
            ip("link set c1 up");
            ip("addr add 192.0.2.1/24 dev c0 label c0:site");
            let redirects = "net/ipv4/conf/c0/send_redirects";
            setting(redirects, "1").expect("it is this namespace's own");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                let way = NextHop::Via(Ipv4Addr::new(192, 0, 2, 2));
                routes.set(Address(Ipv4Addr::new(10, 50, 0, 2)), way).await.expect("routed");
            });
            let found = std::fs::read_to_string(Path::new("/proc/sys").join(redirects)).expect("it is there");
            assert_eq!(found.trim(), "0");
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_site_at_the_other_end_of_a_tunnel_is_no_next_hop() {
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            ip("link add c0 type veth peer name c1");
            ip("addr add 10.8.0.2/24 dev c0");
            let site = Ipv4Addr::new(10, 8, 0, 3);
            assert!(is_neighbour(site));
            // As WireGuard has it.
            ip("link set c0 arp off");
            assert!(!is_neighbour(site));
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn where_ipv6_is_switched_off_the_tunnel_and_those_who_wait_do_without_it() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            setting("net/ipv6/conf/all/disable_ipv6", "1").expect("it is this namespace's own");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                let address = Address(Ipv4Addr::new(10, 50, 0, 2));
                routes.set(address, NextHop::Tunnel).await.expect("routed");
                assert_eq!(routes.all().await.expect("listed"), [(address, NextHop::Tunnel)]);
                routes.keep_new(address).await;
                nft_says(&["list", "chain", "ip", BRIDGE, "knock"], "").await.expect("they wait");
            });
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn packets_for_containers_pass_whether_or_not_docker_keeps_a_firewall() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let open = async || {
                    let chain = chain_beside_docker().await.expect("iptables is there");
                    open_ways(RANGE, chain).await.expect("it takes the rules");
                    let rules = iptables("iptables", &["-S", chain]).await.expect("iptables is there");
                    assert!(String::from_utf8_lossy(&rules.stdout).contains("-d 10.50.0.0/16 -j ACCEPT"), "{rules:?}");
                    chain
                };
                assert_eq!(open().await, "FORWARD");
                for docker in [&["-N", DOCKER_CHAIN][..], &["-I", "FORWARD", "-j", DOCKER_CHAIN]] {
                    assert!(iptables("iptables", docker).await.expect("iptables is there").status.success());
                }
                assert_eq!(open().await, DOCKER_CHAIN);
            });
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn the_tun_devices_pass_packets_after_udev_has_switched_the_reverse_path_filter_on() {
        std::thread::spawn(|| {
            become_site();
            ip("route add default via 10.50.0.9");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                routes.set(Address(Ipv4Addr::new(10, 50, 0, 2)), NextHop::Nowhere).await.expect("held");
                for device in [tunnel::DEVICE, packet_buffer::DEVICE] {
                    setting(&format!("net/ipv4/conf/{device}/rp_filter"), "2").expect("it is this namespace's own");
                    ip(&format!("route get 10.50.0.3 from 198.51.100.7 iif {device}"));
                }
            });
        })
        .join()
        .expect("as promised");
    }

    /// To close one takes milliseconds, and the next route waits. As root: in a network namespace of its own.
    #[test]
    fn routes_are_announced_by_a_socket_that_stays() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let sockets = || {
                let listed = std::fs::read_to_string("/proc/thread-self/net/packet").expect("Linux");
                let inode = |line: &str| line.split_whitespace().last().map(str::to_owned);
                listed.lines().skip(1).filter_map(inode).collect::<Vec<_>>()
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                let before = sockets();
                assert_eq!(before.len(), 1);
                announce(&routes.announcer, Ipv4Addr::new(10, 50, 0, 2)).expect("said");
                assert_eq!(sockets(), before);
            });
        })
        .join()
        .expect("as promised");
    }

    /// Somebody outside, a site between, a container on the site's bridge. As root: in network namespaces of its own.
    #[test]
    fn who_is_asked_by_a_container_sees_its_site_and_who_is_answered_sees_the_container() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let (outside, outside_sockets, outside_binds) = Namespace::with_socket();
            let (container, container_sockets, container_binds) = Namespace::with_socket();
            connect(&outside, &container);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(masquerade(RANGE)).expect("iptables is there");
            let (site, own) = (Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(10, 50, 0, 2));
            // DNS; servers in the container, and their clients, one of them behind a router that translates addresses.
            for (from, to, seen) in [(40_000, 53, site), (5683, 50_000, own), (40_001, 5000, own)] {
                container_binds.send(SocketAddr::from((own, from))).expect("it listens");
                outside_binds.send(SocketAddr::from(([192, 0, 2, 2], to))).expect("it listens");
                let (container, outside) =
                    (container_sockets.recv().expect("bound"), outside_sockets.recv().expect("bound"));
                outside.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
                container.send_to(&[1], outside.local_addr().expect("bound")).expect("sent");
                let (_, sender) = outside.recv_from(&mut [0]).expect("it arrives");
                assert_eq!(sender.ip(), IpAddr::from(seen), "from port {from} to port {to}");
            }
        })
        .join()
        .expect("as promised");
    }

    /// A container on its bridge.
    fn plug(number: u8) -> Namespace {
        let (namespace, ..) = Namespace::with_socket();
        let address = Ipv4Addr::new(10, 50, 0, number);
        ip(&format!("link add k{number} type veth peer name c{number} netns {}", namespace.thread));
        ip(&format!("link set k{number} master {BRIDGE} up"));
        in_namespace_of(&namespace, &format!("link set c{number} address {} up", mac(Address(address))));
        in_namespace_of(&namespace, &format!("addr add {address}/16 dev c{number}"));
        in_namespace_of(&namespace, &format!("addr add {}/64 dev c{number} nodad", RANGE.six(address)));
        namespace
    }

    /// A container's socket.
    fn listen(container: &Namespace, address: IpAddr) -> UdpSocket {
        let bound = inside(container, move || UdpSocket::bind((address, 7777)).expect("it has the address"));
        let socket = bound.join().expect("bound");
        socket.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
        socket
    }

    /// Two containers on a site's bridge. As root: in network namespaces of its own.
    #[test]
    fn what_a_neighbour_sends_waits_while_a_container_stands_still() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let (first, second) = (plug(2), plug(3));
            let neighbour = listen(&first, [10, 50, 0, 2].into());
            let container = listen(&second, [10, 50, 0, 3].into());
            neighbour.connect("10.50.0.3:7777").expect("a route");
            let hear = || {
                let mut byte = [0];
                container.recv(&mut byte).map(|_| byte[0])
            };
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                for _ in 0..2 {
                    neighbours(RANGE).await.expect("nftables is there");
                }
                let address = Address(Ipv4Addr::new(10, 50, 0, 3));
                neighbour.send(&[1]).expect("sent");
                assert_eq!(hear().expect("it runs"), 1);
                routes.set(address, NextHop::Nowhere).await.expect("held");
                neighbour.send(&[2]).expect("sent");
                tokio::time::sleep(Duration::from_millis(100)).await;
                container.set_nonblocking(true).expect("set");
                assert!(hear().is_err(), "it stands still");
                container.set_nonblocking(false).expect("set");
                routes.set(address, NextHop::Here).await.expect("released");
                assert_eq!(hear().expect("it was held"), 2);
                assert_eq!(neighbour.take_error().expect("asked").map(|error| error.to_string()), None);
            });
        })
        .join()
        .expect("as promised");
    }

    /// As above, but one gives itself the other's addresses.
    #[test]
    fn a_container_that_claims_its_neighbours_address_does_not_get_its_packets() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            become_site();
            let (thief, owner) = (plug(2), plug(3));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(neighbours(RANGE)).expect("nftables is there");
            let (site, own) = (RANGE.gateway(), Ipv4Addr::new(10, 50, 0, 3));
            let four = (IpAddr::from(site), IpAddr::from(own), "16");
            let six = (IpAddr::from(RANGE.six(site)), IpAddr::from(RANGE.six(own)), "64 nodad");
            for (site, own, prefix) in [four, six] {
                let sender = UdpSocket::bind((site, 7777)).expect("it has the address");
                let container = listen(&owner, own);
                let reach = || {
                    sender.send_to(&[1], (own, 7777)).expect("sent");
                    container.recv(&mut [0]).expect("nobody else gets it");
                };
                reach();
                in_namespace_of(&thief, &format!("addr add {own}/{prefix} dev c2"));
                listen(&thief, own).send_to(&[2], (site, 7777)).expect("sent");
                // The site has its time to believe it.
                std::thread::sleep(Duration::from_millis(100));
                reach();
            }
        })
        .join()
        .expect("as promised");
    }

    /// A client, a site between, a container on the site's bridge. As root: in network namespaces of its own.
    #[test]
    fn what_comes_while_a_container_stands_still_arrives_when_it_goes_on_and_nobody_is_answered() {
        // This thread becomes the site.
        std::thread::spawn(|| {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            let (client, client_sockets, client_binds) = Namespace::with_socket();
            let (container, container_sockets, container_binds) = Namespace::with_socket();
            connect(&client, &container);

            let to: SocketAddr = "10.50.0.2:7777".parse().expect("an address");
            container_binds.send(to).expect("it listens");
            client_binds.send("192.0.2.2:0".parse().expect("an address")).expect("it listens");
            let (client, container) = (client_sockets.recv().expect("bound"), container_sockets.recv().expect("bound"));
            client.connect(to).expect("a route");
            container.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
            let hear = || {
                let mut bytes = [0; 8];
                container.recv(&mut bytes).map(|_| u64::from_be_bytes(bytes))
            };
            let mut said = 0_u64;
            let mut say = |many: u64| {
                for _ in 0..many {
                    client.send(&said.to_be_bytes()).expect("nobody has answered");
                    said += 1;
                }
            };

            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let routes = Routes::open(RANGE).expect("netlink");
                let address = Address(Ipv4Addr::new(10, 50, 0, 2));
                say(1);
                assert_eq!(hear().expect("it runs"), 0);
                for round in 0..2 {
                    routes.set(address, NextHop::Nowhere).await.expect("held");
                    say(100);
                    // The reader and the kernel have their time; more than the ones that came must not be needed.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    container.set_nonblocking(true).expect("set");
                    assert!(hear().is_err(), "it stands still");
                    container.set_nonblocking(false).expect("set");
                    assert_eq!(routes.all().await.expect("listed"), [(address, NextHop::Nowhere)]);
                    routes.set(address, NextHop::Here).await.expect("released");
                    for number in 0..100 {
                        assert_eq!(hear().expect("it was held"), round * 101 + 1 + number);
                    }
                    say(1);
                    assert_eq!(hear().expect("it runs"), round * 101 + 101);
                    assert_eq!(routes.all().await.expect("listed"), []);
                }
                // The process dies while packets wait: they vanish, and nobody is told that the container is away.
                routes.set(address, NextHop::Nowhere).await.expect("held");
                drop(routes);
                tokio::time::sleep(Duration::from_millis(100)).await;
                say(10);
                tokio::time::sleep(Duration::from_millis(100)).await;
                say(1);
                assert_eq!(client.take_error().expect("asked").map(|error| error.to_string()), None);
                container.set_nonblocking(true).expect("set");
                assert!(hear().is_err());
            });
        })
        .join()
        .expect("as promised");
    }
}
