//! Routes packets for the mesh's containers.
//!
//! Every site has the mesh's whole range on its bridge, so a container finds the same gateway and neighbours wherever it runs. A
//! container on another site has a more specific host route. While a container is frozen, its packets are held (`packet_buffer`).
//! A blackhole route lies behind that route, so that no sender gets an answer if this process dies: a reset or a host-unreachable
//! could close the connections that must survive.
//!
//! Packets for other sites go through the [`tunnel`], and so do the replies to connections that came through it (`reply_routing`).
//!
//! Frames between containers on one bridge would bypass these routes. The bridge therefore passes them up to this host, which routes
//! them, so that neighbours do not reach a container that is frozen or waits for its restore either.
//!
//! The bridge answers ARP requests for containers on other sites. When a container leaves, a gratuitous ARP updates its neighbours'
//! caches; otherwise their connections would stall for up to a minute.
//!
//! Outgoing flows are masqueraded (`masquerade`), and keep the address of the site at which they began (`outbound`).

mod arp;
pub mod bridge_ports;
mod cluster;
pub mod conntrack;
pub mod dependent;
pub mod detour;
mod error;
mod fin_rst_filter;
pub mod firewall;
pub mod host_firewall;
pub mod interface;
pub mod internal;
pub mod iptables;
pub mod ipv6;
pub mod isolation;
pub mod lan;
pub mod link_local;
mod masquerade;
pub mod mute;
pub mod netlink;
pub mod nft;
pub mod outbound;
pub mod outgoing;
pub mod packet_buffer;
mod port;
pub mod ports;
mod range;
pub mod relay;
mod reply_routing;
pub mod reservation;
pub mod resolver;
mod returned;
pub mod setup;
pub mod shared_namespace;
pub mod syn_hold;
pub mod sysctl;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod time_wait;
pub mod tunnel;
pub mod unanswered;
pub mod upkeep;
pub mod veth;
pub mod watchers;
pub mod zone;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

pub use error::Error;
pub use firewall::Firewall;
use godwit_protocol::Address;
pub use interface::{BRIDGE, is_neighbour, mac};
use netlink::{METRIC_DEVICE, METRIC_PERSISTENT, host_route, remove, replace};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};
use outgoing::OutgoingHold;
use packet_buffer::PacketBuffer;
pub use packet_buffer::PacketSink;
pub use port::{Port, Protocol};
pub use range::Range;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder, packet_route};
use serde::{Deserialize, Serialize};
pub use setup::enable_forwarding;
use tokio::sync::Mutex;
use tunnel::Tunnel;

/// The UDP port at the gateway's address from which a container learns its site.
pub const NOTICE_PORT: u16 = 4153;

/// The ports at the gateway's address that the host's firewall opens for containers.
const GATEWAY_PORTS: [(&str, u16); 3] = [("udp", godwit_dns::PORT), ("tcp", godwit_dns::PORT), ("udp", NOTICE_PORT)];

/// Where packets for an address go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NextHop {
    /// To the bridge: it runs here.
    Here,
    /// To another site, inside the mesh's connections.
    Tunnel,
    /// Nowhere, without an answer: they wait for another way.
    Nowhere,
}

/// The kernel's routes for the mesh's addresses.
#[derive(Clone, Debug)]
pub struct Routes {
    handle: Handle,
    range: Range,
    firewall: Firewall,
    /// The index of the tunnel's device, if there is one.
    tunnel: Option<u32>,
    buffer: Arc<Mutex<BufferState>>,
    /// None until a container arrives.
    outgoing: Arc<Mutex<Option<OutgoingHold>>>,
    /// For [announcements](arp::announce), if there can be any. To close such a socket takes milliseconds.
    announcer: Arc<nix::Result<OwnedFd>>,
}

/// Where packets wait. One way at a time is set, and its packets given back, before the next.
#[derive(Debug)]
enum BufferState {
    /// None had to.
    NotYet,
    Here(PacketBuffer),
    /// They cannot: they are dropped.
    Refused,
}

impl BufferState {
    /// Where they can wait, if they can.
    async fn open(&mut self, handle: &Handle, range: Range) -> Option<&PacketBuffer> {
        if matches!(self, Self::NotYet) {
            *self = match open_packet_buffer(handle, range).await {
                Ok(hold) => Self::Here(hold),
                Err(error) => {
                    tracing::warn!(%error, "cannot create the packet buffer: packets for frozen containers are dropped");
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
    /// [`Error::Network`] if it cannot.
    pub fn open(range: Range) -> Result<Self, Error> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(|e| Error::Network(format!("open a netlink socket: {e}")))?;
        tokio::spawn(connection);
        let buffer = Arc::new(Mutex::new(BufferState::NotYet));
        let announcer = Arc::new(socket(AddressFamily::Packet, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None));
        Ok(Self {
            handle,
            range,
            firewall: Firewall::new(range),
            tunnel: None,
            buffer,
            outgoing: Arc::default(),
            announcer,
        })
    }

    /// Shares the site's firewall, in place of a handle of its own. Precedes all other calls.
    #[must_use]
    pub fn with_firewall(self, firewall: &Firewall) -> Self {
        Self { firewall: firewall.clone(), ..self }
    }

    pub const fn firewall(&self) -> &Firewall {
        &self.firewall
    }

    /// Has packets for other sites go through the tunnel. If there can be none, they are dropped.
    pub async fn with_tunnel(mut self, tunnel: &Tunnel) -> Self {
        match self.open_tunnel(tunnel).await {
            Ok(device) => self.tunnel = Some(device),
            Err(error) => {
                tracing::warn!(%error, "cannot open the tunnel: containers at other sites are unreachable")
            }
        }
        self
    }

    async fn open_tunnel(&self, tunnel: &Tunnel) -> Result<u32, Error> {
        let device = tunnel.open().map_err(|e| Error::Network(format!("create {}: {e}", tunnel::DEVICE)))?;
        accept_any_source(&self.handle, self.range, tunnel::DEVICE, device).await?;
        self.firewall.set_tunnel(&self.handle, device).await?;
        Ok(device)
    }

    /// Deletes the conntrack entries that an arriving container's earlier stay has left.
    pub async fn forget_stale(&self, address: Address) {
        let six = ipv6::is_enabled().then(|| self.range.to_ipv6(address.0).into());
        conntrack::forget_stale([address.0.into()].into_iter().chain(six).collect()).await;
    }

    /// Holds SYNs for an address, until its next hop is set to anything but [`NextHop::Nowhere`]. Other packets pass. Without this,
    /// a busy server has open handshakes at the freeze.
    pub async fn hold_syns(&self, address: Address) {
        let kept = async {
            syn_hold::prepare(&self.firewall, address.0).await?;
            let mut buffer = self.buffer.lock().await;
            let Some(hold) = buffer.open(&self.handle, self.range).await else { return Ok(()) };
            let device =
                hold.index().map_err(|error| Error::Network(format!("find {}: {error}", packet_buffer::DEVICE)))?;
            hold.hold(address.0);
            syn_hold::hold(&self.handle, self.range, device, address.0).await
        };
        if let Err(error) = kept.await {
            tracing::warn!(%address, %error, "cannot hold SYNs: connections that are opened during the freeze may be lost");
        }
    }

    /// Sends copies of a frozen container's held packets ahead to its target.
    pub async fn send_ahead(&self, address: Address, sink: PacketSink) {
        if let BufferState::Here(hold) = &*self.buffer.lock().await {
            hold.send_ahead(address.0, sink);
        }
    }

    /// Holds what an arriving container sends, until its next hop is [`NextHop::Here`].
    pub async fn hold_outgoing(&self, address: Address) {
        let mut outgoing = self.outgoing.lock().await;
        let held = async {
            let hold = match &mut *outgoing {
                Some(hold) => hold,
                none => none.insert(OutgoingHold::open(&self.handle, &self.firewall).await?),
            };
            hold.hold(address.0).await
        };
        if let Err(error) = held.await {
            tracing::warn!(%address, %error, "cannot hold a restored container's packets: its peers may get a retransmission early");
        }
    }

    /// Drops what an arriving container has sent so far.
    pub async fn drop_outgoing(&self, address: Address) {
        self.outgoing.lock().await.iter().for_each(|hold| hold.forget(address.0));
    }

    /// Reinjects what a container has sent before it ran here. `nft` runs outside the downtime, and before the next hold.
    async fn release_outgoing(&self, address: Address) {
        let mut outgoing = Arc::clone(&self.outgoing).lock_owned().await;
        let Some(hold) = &mut *outgoing else { return };
        if hold.release(address.0).await {
            tokio::spawn(async move {
                if let Some(hold) = &*outgoing {
                    warn_if_failed(address, hold.end(address.0).await);
                }
            });
        }
    }

    /// Sends packets for an address that way from now on, first those that have waited for it.
    ///
    /// # Errors
    /// [`Error::Route`] for an address outside the range, or without the permission.
    pub async fn set(&self, address: Address, next_hop: NextHop) -> Result<(), Error> {
        self.set_by(address, move || next_hop).await
    }

    /// As [`Self::set`]. Which way is asked when all earlier ones are set: what it depends on may change until then.
    pub async fn set_by(&self, address: Address, next_hop: impl FnOnce() -> NextHop) -> Result<(), Error> {
        let failed = |reason: String| Error::Route { address, reason };
        if !self.range.admits(address.0) {
            return Err(failed(format!("not a container address in {}", self.range)));
        }
        let mut buffer = self.buffer.lock().await;
        let next_hop = next_hop();
        let passing = match (next_hop, self.tunnel) {
            (NextHop::Nowhere, _) => self.wait(&mut buffer, address).await,
            (NextHop::Tunnel, Some(device)) => {
                self.replace(host_route(address, METRIC_DEVICE).output_interface(device)).await
            }
            _ => Ok(()),
        };
        // The blackhole comes after the route in front of it, and goes before it, so that it drops no packet meanwhile.
        let lasting = match next_hop {
            NextHop::Here => self.remove(host_route(address, METRIC_PERSISTENT)).await,
            _ => self.replace(host_route(address, METRIC_PERSISTENT).kind(RouteType::BlackHole)).await,
        };
        passing.and(lasting).map_err(|error| failed(error.to_string()))?;
        if next_hop == NextHop::Here || (next_hop, self.tunnel) == (NextHop::Tunnel, None) {
            self.remove(host_route(address, METRIC_DEVICE)).await.map_err(|error| failed(error.to_string()))?;
        }
        if let Err(error) = self.set_ipv6_route(address, next_hop, &buffer).await {
            tracing::warn!(%address, %error, "cannot set the container's IPv6 route");
        }
        if let Err(error) = self.route_lan_address(&buffer, address, next_hop).await {
            if next_hop == NextHop::Nowhere {
                return Err(error);
            }
            tracing::warn!(%address, %error, "cannot route the container's LAN address yet");
        }
        match next_hop {
            NextHop::Here => self.release_outgoing(address).await,
            NextHop::Tunnel => self.drop_outgoing(address).await,
            NextHop::Nowhere => {}
        }
        if let BufferState::Here(hold) = &*buffer
            && next_hop != NextHop::Nowhere
        {
            if next_hop != NextHop::Here {
                hold.drop_sent(address.0);
            }
            let (packets, dropped) = hold.release(address.0).await;
            // Meanwhile the buffer passes SYNs on at once.
            warn_if_failed(address, syn_hold::release(&self.handle, self.range, address.0).await);
            tracing::debug!(%address, packets, dropped, "network.released");
        }
        tracing::debug!(%address, ?next_hop, "network.route");
        if next_hop == NextHop::Tunnel {
            self.answer_for(address);
        }
        Ok(())
    }

    /// Has the containers on the bridge send their packets for an address to this host.
    pub fn answer_for(&self, address: Address) {
        if let Err(error) = arp::announce(&self.announcer, address.0) {
            // Without a container on the bridge there is nobody to tell, and the bridge is down.
            tracing::debug!(%address, %error, "network.announce");
        }
    }

    /// The addresses whose held packets ask for an answer, once there is a further one, or after `most`.
    pub async fn awaited(&self, most: std::time::Duration) -> std::collections::BTreeSet<Address> {
        let look = async || match &*self.buffer.lock().await {
            BufferState::Here(hold) => hold.awaited(),
            _ => Default::default(),
        };
        drop(tokio::time::timeout(most, look().await.1.notified()).await);
        look().await.0.into_iter().map(Address).collect()
    }

    /// Sends packets for its IPv6 address that way.
    async fn set_ipv6_route(&self, address: Address, next_hop: NextHop, buffer: &BufferState) -> io::Result<()> {
        if !ipv6::is_enabled() {
            return Ok(());
        }
        let device = match (next_hop, buffer) {
            (NextHop::Nowhere, BufferState::Here(hold)) => Some(hold.index()?),
            (NextHop::Tunnel, _) => self.tunnel,
            _ => None,
        };
        let led = ipv6::set_route(&self.handle, self.range.to_ipv6(address.0), next_hop == NextHop::Here, device).await;
        led.map_err(io::Error::other)
    }

    /// Lets packets for an address wait, if they can.
    async fn wait(&self, buffer: &mut BufferState, address: Address) -> Result<(), rtnetlink::Error> {
        let Some(hold) = buffer.open(&self.handle, self.range).await else { return Ok(()) };
        hold.hold(address.0);
        match hold.index() {
            Ok(index) => self.replace(host_route(address, METRIC_DEVICE).output_interface(index)).await,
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
    /// [`Error::Network`].
    pub async fn all(&self) -> Result<Vec<(Address, NextHop)>, Error> {
        let routes = netlink::own_routes(&self.handle, packet_route::AddressFamily::Inet).await;
        let routes = routes.map_err(netlink::failed("list routes"))?;
        let mut next_hops: BTreeMap<Address, NextHop> = BTreeMap::new();
        for route in routes {
            match parse_host_route(&route, self.range, self.tunnel) {
                Some((address, NextHop::Tunnel)) => drop(next_hops.insert(address, NextHop::Tunnel)),
                // Behind the way into the tunnel lies another.
                Some((address, next_hop)) => drop(next_hops.entry(address).or_insert(next_hop)),
                None => {}
            }
        }
        Ok(next_hops.into_iter().collect())
    }
}

/// A failed change of the firewall is logged, and does not fail the operation.
fn warn_if_failed(address: Address, done: Result<(), Error>) {
    if let Err(error) = done {
        tracing::warn!(%address, %error, "cannot update the container's firewall rules");
    }
}

/// The device where packets wait, with what it takes that they are let through when they come out of it again.
async fn open_packet_buffer(handle: &Handle, range: Range) -> io::Result<PacketBuffer> {
    let hold = PacketBuffer::open()?;
    accept_any_source(handle, range, packet_buffer::DEVICE, hold.index()?).await.map_err(io::Error::other)?;
    Ok(hold)
}

fn parse_host_route(route: &RouteMessage, range: Range, tunnel: Option<u32>) -> Option<(Address, NextHop)> {
    let header = &route.header;
    if (header.destination_prefix_length, header.table) != (32, RouteHeader::RT_TABLE_MAIN) {
        return None;
    }
    let (mut to, mut next_hop, mut device, mut passing) = (None, NextHop::Nowhere, None, false);
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => to = Some(*address),
            RouteAttribute::Oif(index) => device = Some(*index),
            RouteAttribute::Priority(METRIC_DEVICE) => passing = true,
            _ => {}
        }
    }
    if passing {
        next_hop = NextHop::Tunnel;
        tunnel.filter(|tunnel| device == Some(*tunnel))?;
    }
    let to = to.filter(|to| range.admits(*to))?;
    Some((Address(to), next_hop))
}

/// Lets a TUN device pass packets from any source, whatever udev does to it afterwards.
///
/// For each new device udev applies systemd's default, the loose reverse path filter. On a device without an address that
/// acts as the strict one, so the device gets the gateway's address, which this host has anyway.
async fn accept_any_source(handle: &Handle, range: Range, name: &str, index: u32) -> Result<(), Error> {
    sysctl::set(&format!("net/ipv4/conf/{name}/rp_filter"), "0")?;
    // A packet that this site has sent can come back, from the buffer or from another site's.
    sysctl::set(&format!("net/ipv4/conf/{name}/accept_local"), "1")?;
    let set = netlink::set_host_address(handle, index, range.gateway()).await;
    set.map_err(netlink::failed(format!("give {name} an address")))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;
    use crate::testing::{Namespace, RANGE, become_site, connect, ip};

    #[tokio::test]
    async fn an_address_outside_the_range_gets_no_route() {
        let routes = Routes::open(RANGE).unwrap();
        let refused = routes.set(Address(Ipv4Addr::new(8, 8, 8, 8)), NextHop::Nowhere).await;
        assert!(matches!(refused, Err(Error::Route { .. })), "{refused:?}");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn the_direct_routes_of_an_earlier_release_give_way_to_the_tunnel() {
        std::thread::spawn(|| {
            become_site();
            ip("link add c0 type veth peer name c1");
            ip("link set c0 up");
            ip("link set c1 up");
            ip("addr add 192.0.2.1/24 dev c0");
            ip("route add 10.50.0.2 via 192.0.2.2 metric 100 proto 103");
            ip("route add blackhole 10.50.0.2 table 103 metric 100 proto 103");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                routes.set(Address(Ipv4Addr::new(10, 50, 0, 2)), NextHop::Tunnel).await.expect("routed");
                let listed =
                    std::process::Command::new("ip").args(["route", "show", "table", "all", "10.50.0.2"]).output();
                let listed = String::from_utf8(listed.expect("iproute2 is there").stdout).expect("text");
                assert!(!listed.contains("via") && !listed.contains("table 103"), "{listed}");
                assert!(listed.contains(tunnel::DEVICE) && listed.contains("blackhole"), "{listed}");
            });
        })
        .join()
        .expect("as promised");
    }

    /// As root: in a network namespace of its own.
    #[test]
    fn a_packet_has_a_route_at_each_step_of_a_change_of_route() {
        std::thread::spawn(|| {
            become_site();
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                let address = Address(Ipv4Addr::new(10, 50, 0, 2));
                let mut changes = std::pin::pin!(async {
                    for next_hop in [NextHop::Nowhere, NextHop::Tunnel, NextHop::Here, NextHop::Tunnel] {
                        routes.set(address, next_hop).await.expect("routed");
                    }
                });
                let mut devices = Vec::new();
                // Each netlink request takes one poll.
                let watched = std::future::poll_fn(|context| {
                    let found = std::process::Command::new("ip").args(["route", "get", "10.50.0.2"]).output();
                    let found = String::from_utf8(found.expect("iproute2 is there").stdout).expect("text");
                    devices.push(found.split(' ').skip_while(|it| *it != "dev").nth(1).map(str::to_owned));
                    changes.as_mut().poll(context)
                });
                watched.await;
                devices.dedup();
                let expected = [BRIDGE, packet_buffer::DEVICE, tunnel::DEVICE, BRIDGE, tunnel::DEVICE];
                assert_eq!(devices, expected.map(|name| Some(name.to_owned())));
            });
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
            sysctl::set("net/ipv6/conf/all/disable_ipv6", "1").expect("it is this namespace's own");
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                let address = Address(Ipv4Addr::new(10, 50, 0, 2));
                routes.set(address, NextHop::Tunnel).await.expect("routed");
                assert_eq!(routes.all().await.expect("listed"), [(address, NextHop::Tunnel)]);
                routes.hold_syns(address).await;
                nft::run(&["list", "chain", "ip", syn_hold::SECTION, "hold-syns"], "").await.expect("they wait");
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
                    sysctl::set(&format!("net/ipv4/conf/{device}/rp_filter"), "2").expect("it is this namespace's own");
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
                arp::announce(&routes.announcer, Ipv4Addr::new(10, 50, 0, 2)).expect("said");
                assert_eq!(sockets(), before);
            });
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
                assert_eq!(hear().expect("the container is running"), 0);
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
                    assert_eq!(hear().expect("the container is running"), round * 101 + 101);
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
