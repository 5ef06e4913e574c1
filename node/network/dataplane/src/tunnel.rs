//! A TUN device for packets to and from other sites.
//!
//! Packets for containers at other sites are routed into this device, and
//! the daemon carries them over the mesh's connections. It writes packets from other sites into the device, and the kernel forwards
//! them like any others.
//!
//! Packets get no extra header, and a stream carries any length, so containers keep the bridge's MTU.
//!
//! Most of the cost is the kernel's work for each packet. With segmentation offload it reads and writes many packets of a connection
//! as one; they are split for the transfer.
//!
//! Invariant: this module never blocks on its consumer. Packets that the daemon does not take at once are dropped.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::{fmt, io};

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, socket};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tun_rs::{AsyncDevice, DeviceBuilder, ExpandBuffer, GROTable, IDEAL_BATCH_SIZE, VIRTIO_NET_HDR_LEN};

/// The device.
pub const DEVICE: &str = "godwit-tunnel";

/// As on the containers' bridge: who sends larger packets is told so, as by any router.
const MTU: u16 = 1500;

/// The longest packet there is (RFC 791, section 3.1).
const PACKET_MAX: usize = u16::MAX as usize;

/// Packets on their way to whoever carries them: what the device itself keeps for us.
const LEAVING_MAX: usize = 1024;

/// The tunnel as the kernel's routes know it. Clones are the same one.
#[derive(Clone)]
pub struct Tunnel(Arc<Inner>);

struct Inner {
    /// None before there is a network that it belongs to.
    device: Mutex<Option<(Arc<AsyncDevice>, JoinHandle<()>)>>,
    leaving: mpsc::Sender<Vec<u8>>,
}

impl Tunnel {
    /// A tunnel whose device is still to be made, and the packets that the kernel will send into it.
    #[must_use]
    pub fn new() -> (Self, mpsc::Receiver<Vec<u8>>) {
        let (leaving, carried) = mpsc::channel(LEAVING_MAX);
        (Self(Arc::new(Inner { device: Mutex::default(), leaving })), carried)
    }

    /// Makes the device, on the current tokio runtime, unless it is there; its index.
    ///
    /// # Errors
    /// Without `/dev/net/tun`, the permission, or if another process has the device.
    pub fn open(&self) -> io::Result<u32> {
        let mut device = self.device();
        if let Some((device, _)) = &*device {
            return device.if_index();
        }
        let made = Arc::new(DeviceBuilder::new().name(DEVICE).mtu(MTU).offload(true).build_async()?);
        let index = made.if_index()?;
        let reader = tokio::spawn(read(Arc::clone(&made), self.0.leaving.clone()));
        *device = Some((made, reader));
        Ok(index)
    }

    /// Where packets that come from another site enter.
    #[must_use]
    pub fn entrance(&self) -> Entrance {
        Entrance { tunnel: self.clone(), joined: GROTable::default() }
    }

    /// Sends a whole IP packet as if it were for `to`, without the tunnel.
    ///
    /// # Errors
    /// What the system says.
    pub fn pass_by(packet: &[u8], to: IpAddr) -> io::Result<()> {
        let family = if to.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let raw = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::Raw)?;
        sendto(raw.as_raw_fd(), packet, &SockaddrStorage::from(SocketAddr::from((to, 0))), MsgFlags::MSG_DONTWAIT)?;
        Ok(())
    }

    fn device(&self) -> MutexGuard<'_, Option<(Arc<AsyncDevice>, JoinHandle<()>)>> {
        self.0.device.lock()
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").field("open", &self.device().is_some()).finish()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if let Some((_, reader)) = self.device.get_mut() {
            reader.abort();
        }
    }
}

/// Gives the kernel packets of other sites. Each peer has its own.
pub struct Entrance {
    tunnel: Tunnel,
    joined: GROTable,
}

impl Entrance {
    /// Those that have come together; without a device there are no containers here either.
    pub async fn arrive<'a>(&mut self, packets: impl IntoIterator<Item = &'a [u8]>) {
        let device = self.tunnel.device().as_ref().map(|(device, _)| Arc::clone(device));
        let Some(device) = device else { return };
        let mut packets: Vec<_> = packets.into_iter().map(Joined::new).collect();
        if let Err(error) = device.send_multiple(&mut self.joined, &mut packets, VIRTIO_NET_HDR_LEN).await {
            tracing::debug!(%error, "cannot inject packets from another site");
        }
    }
}

/// A packet with room for a header before it, and for more of its connection behind.
struct Joined(Vec<u8>);

impl Joined {
    fn new(packet: &[u8]) -> Self {
        Self([&[0; VIRTIO_NET_HDR_LEN], packet].concat())
    }
}

impl AsRef<[u8]> for Joined {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl AsMut<[u8]> for Joined {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

impl ExpandBuffer for Joined {
    /// As long as a packet can be: it grows when it has to.
    fn buf_capacity(&self) -> usize {
        PACKET_MAX
    }

    fn buf_resize(&mut self, length: usize, value: u8) {
        self.0.resize(length, value);
    }

    fn buf_extend_from_slice(&mut self, more: &[u8]) {
        self.0.extend_from_slice(more);
    }
}

async fn read(device: Arc<AsyncDevice>, leaving: mpsc::Sender<Vec<u8>>) {
    let mut joined = vec![0; VIRTIO_NET_HDR_LEN + PACKET_MAX];
    let mut packets = vec![[0; MTU as usize]; IDEAL_BATCH_SIZE];
    let mut lengths = [0; IDEAL_BATCH_SIZE];
    loop {
        match device.recv_multiple(&mut joined, &mut packets, &mut lengths, 0).await {
            Ok(count) => {
                for (packet, length) in packets.iter().zip(lengths).take(count) {
                    // Whoever carries them is behind, or there is nobody: dropped.
                    drop(leaving.try_send(packet.get(..length).unwrap_or_default().to_vec()));
                }
            }
            Err(error) if error.raw_os_error().is_none() => tracing::debug!(%error, "cannot segment a packet"),
            Err(error) => {
                tracing::error!(%error, "cannot read {DEVICE}: packets for other sites are dropped");
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, UdpSocket};
    use std::time::Duration;

    use godwit_protocol::Address;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use tokio::sync::oneshot;

    use super::*;
    use crate::testing::{RANGE, become_site, ip, join, neighbour, runtime};
    use crate::{BRIDGE, NextHop, Routes, nft};
    use crate::{Port, Protocol};

    /// At the other site, and at this one.
    const CONTAINER: Address = Address(Ipv4Addr::new(10, 50, 0, 2));
    const NEIGHBOUR: Address = Address(Ipv4Addr::new(10, 50, 0, 3));

    /// The other site, until it is told to stop: its container's socket.
    fn far_site(
        own: Tunnel,
        leaving: mpsc::Receiver<Vec<u8>>,
        address: String,
        gateway: String,
    ) -> (UdpSocket, oneshot::Sender<()>) {
        let (stop, stopped) = oneshot::channel();
        let (tell, told) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            become_site();
            let (_container, socket) = neighbour("k0", &address, &gateway);
            ip(&format!("link set k0 master {BRIDGE}"));
            runtime().block_on(async {
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&own).await;
                routes.set(NEIGHBOUR, NextHop::Tunnel).await.expect("routed");
                tokio::spawn(join(leaving, own));
                tell.send(socket).expect("awaited");
                // Ends when the sender does.
                let _ = stopped.await;
            });
        });
        (told.recv().expect("it starts"), stop)
    }

    /// An IPv4 header before a UDP datagram (RFC 791, RFC 768).
    fn datagram(from: Ipv4Addr, to: Ipv4Addr, port: u16) -> Vec<u8> {
        let mut packet = vec![0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0];
        packet.extend([from.octets(), to.octets()].concat());
        let sum: u32 = packet.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
        let sum = !u16::try_from((sum & 0xffff) + (sum >> 16)).expect("few words");
        packet[10..12].copy_from_slice(&sum.to_be_bytes());
        packet.extend([port.to_be_bytes(), port.to_be_bytes(), [0, 9], [0, 0]].concat());
        packet.push(b'!');
        packet
    }

    /// Two sites without any network between them; a client at one, a container at the other. As root: in network namespaces of
    /// their own.
    #[test]
    fn a_client_speaks_to_a_container_at_a_site_that_only_the_tunnel_reaches() {
        std::thread::spawn(|| {
            let ((near, from_near), (far, from_far)) = (Tunnel::new(), Tunnel::new());
            let (container, _stop) = far_site(far, from_near, "10.50.0.2/16".into(), "10.50.0.1".into());
            become_site();
            let (_client, client) = neighbour("c0", "192.0.2.2/24", "192.0.2.1");
            ip("addr add 192.0.2.1/24 dev c0");
            client.connect((CONTAINER.0, 7777)).expect("a route");
            let hear = |socket: &UdpSocket| {
                let mut byte = [0];
                socket.recv_from(&mut byte).map(|(_, from)| (byte[0], from))
            };
            runtime().block_on(async {
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&near).await;
                tokio::spawn(join(from_far, near.clone()));
                // It has left from here, and what has come meanwhile follows it.
                routes.set(CONTAINER, NextHop::Nowhere).await.expect("held");
                client.send(&[1]).expect("sent");
                tokio::time::sleep(Duration::from_millis(100)).await;
                routes.set(CONTAINER, NextHop::Tunnel).await.expect("routed");
                assert_eq!(routes.all().await.expect("listed"), [(CONTAINER, NextHop::Tunnel)]);
                let seen: SocketAddr = "192.0.2.2:7777".parse().expect("an address");
                for number in 1..10 {
                    assert_eq!(hear(&container).expect("carried"), (number, seen));
                    container.send_to(&[number], seen).expect("sent");
                    assert_eq!(hear(&client).expect("carried back").0, number);
                    client.send(&[number + 1]).expect("sent");
                }

                // Nothing begins through another site but what is for a container.
                let (_other, bystander) = neighbour("c1", "198.51.100.2/24", "198.51.100.1");
                ip("addr add 198.51.100.1/24 dev c1");
                let others = [[198, 51, 100, 2], [192, 0, 2, 2]].map(|to| datagram(CONTAINER.0, to.into(), 7777));
                near.entrance().arrive(others.iter().map(Vec::as_slice)).await;
                assert_eq!(hear(&client).expect("of a connection that there is").0, b'!');
                bystander.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
                assert!(hear(&bystander).is_err(), "nobody has asked for this");
                // But for what this site itself lets go.
                let to = Ipv4Addr::new(198, 51, 100, 2);
                Tunnel::pass_by(&datagram(CONTAINER.0, to, 7777), to.into()).expect("sent");
                assert_eq!(hear(&bystander).expect("it goes straight there"), (b'!', (CONTAINER.0, 7777).into()));
            });
        })
        .join()
        .expect("as promised");
    }

    /// As above, but the client knows of its own site only.
    #[test]
    fn a_published_port_leads_to_a_container_that_has_left_unless_somebody_here_wants_it() {
        std::thread::spawn(|| {
            let ((near, from_near), (far, from_far)) = (Tunnel::new(), Tunnel::new());
            let (container, _stop) = far_site(far, from_near, "10.50.0.2/16".into(), "10.50.0.1".into());
            become_site();
            let client = |cable: &str, network: &str| {
                let own = format!("{network}.1");
                let (stays, client) = neighbour(cable, &format!("{network}.2/24"), &own);
                ip(&format!("addr add {own}/24 dev {cable}"));
                client.connect((own.as_str(), 8080)).expect("a route");
                (stays, client)
            };
            let ((_stays, first), (_too, second)) = (client("c0", "192.0.2"), client("c1", "198.51.100"));
            // Only from the port that it speaks to a connected socket hears anything.
            let answered = |client: &UdpSocket| {
                client.send(&[1]).expect("sent");
                let (_, from) = container.recv_from(&mut [0]).expect("carried");
                assert_eq!(from, client.local_addr().expect("bound"));
                container.send_to(&[2], from).expect("sent");
                assert_eq!(client.recv(&mut [0]).expect("carried back"), 1);
            };
            runtime().block_on(async {
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&near).await;
                tokio::spawn(join(from_far, near.clone()));
                let ports = [Port { site: 8080, container: 7777, protocol: Protocol::Udp }];
                routes.forward_ports(CONTAINER, &ports).await;
                routes.set(CONTAINER, NextHop::Tunnel).await.expect("routed");
                answered(&first);

                let listener = UdpSocket::bind("0.0.0.0:8080").expect("nobody here has it");
                listener.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
                routes.prefer_local_listeners(CONTAINER, &ports).await;
                second.send(&[3]).expect("sent");
                assert_eq!(listener.recv(&mut [0]).expect("it comes first"), 1);
                // Who was there before goes on.
                answered(&first);
                drop(listener);

                // As after a restart.
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&near).await;
                routes.set(CONTAINER, NextHop::Here).await.expect("routed");
                let tables = nft::run(&["list", "chains"], "").await.expect("nftables is there");
                assert!(!tables.contains("8080"), "{tables}");
            });
        })
        .join()
        .expect("as promised");
    }

    /// As above, and both are containers.
    #[test]
    fn containers_at_two_sites_find_each_other_by_their_ipv6_addresses() {
        std::thread::spawn(|| {
            let ((near, from_near), (far, from_far)) = (Tunnel::new(), Tunnel::new());
            let (own, gateway) = (RANGE.to_ipv6(NEIGHBOUR.0), RANGE.to_ipv6(RANGE.gateway()));
            let there = RANGE.to_ipv6(CONTAINER.0);
            let (container, _stop) = far_site(far, from_near, format!("{there}/64"), gateway.to_string());
            become_site();
            let (_neighbour, asking) = neighbour("k0", &format!("{own}/64"), &gateway.to_string());
            ip(&format!("link set k0 master {BRIDGE}"));
            runtime().block_on(async {
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&near).await;
                tokio::spawn(join(from_far, near.clone()));
                // It has left from here, and what has come meanwhile follows it.
                routes.set(CONTAINER, NextHop::Nowhere).await.expect("held");
                asking.connect((there, 7777)).expect("a route");
                asking.send(&[1]).expect("sent");
                tokio::time::sleep(Duration::from_millis(100)).await;
                routes.set(CONTAINER, NextHop::Tunnel).await.expect("routed");
                let mut byte = [0];
                for number in 1..10 {
                    let (_, from) = container.recv_from(&mut byte).expect("carried");
                    assert_eq!((byte, from), ([number], SocketAddr::from((own, 7777))));
                    container.send_to(&[number], from).expect("sent");
                    assert_eq!(asking.recv(&mut byte).map(|_| byte).expect("carried back"), [number]);
                    asking.send(&[number + 1]).expect("sent");
                }
            });
        })
        .join()
        .expect("as promised");
    }

    /// Another site has not heard yet that the container has left. As root: in network namespaces of its own.
    #[test]
    fn what_came_through_the_tunnel_follows_its_container_through_it() {
        std::thread::spawn(|| {
            become_site();
            runtime().block_on(async {
                let (tunnel, mut leaving) = Tunnel::new();
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                routes.set(CONTAINER, NextHop::Tunnel).await.expect("routed");
                let packet = datagram(Ipv4Addr::new(198, 51, 100, 2), CONTAINER.0, 7777);
                tunnel.entrance().arrive([&packet[..]]).await;
                let follows = async {
                    // The kernel sends packets of its own into any device.
                    while let Some(left) = leaving.recv().await {
                        if left.get(12..20) == Some(&packet[12..20]) {
                            return;
                        }
                    }
                };
                tokio::time::timeout(Duration::from_secs(10), follows).await.expect("it comes out again");
            });
        })
        .join()
        .expect("as promised");
    }

    proptest! {
        /// Whoever sends them is a member, and may still be malicious.
        #[test]
        fn any_packets_may_come_together(
            some in vec((any::<bool>(), any::<bool>(), vec(any::<u8>(), 20..100)), 1..8),
        ) {
            let packet = |(six, udp, rest): &(bool, bool, Vec<u8>)| {
                let protocol = if *udp { 17 } else { 6 };
                let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
                let total = u16::try_from(rest.len() + 20).expect("short").to_be_bytes();
                let header = if *six {
                    [&[0x60, 0, 0, 0, length[0], length[1], protocol, 64][..], &[1; 32]].concat()
                } else {
                    [&[0x45, 0, total[0], total[1], 0, 0, 0, 0, 64, protocol, 0, 0][..], &[1; 8]].concat()
                };
                Joined::new(&[&header[..], rest].concat())
            };
            let mut packets: Vec<_> = some.iter().map(packet).collect();
            // What cannot be joined is refused, or goes alone.
            let _ = GROTable::default().apply_gro(&mut packets, VIRTIO_NET_HDR_LEN, true);
        }
    }
}
