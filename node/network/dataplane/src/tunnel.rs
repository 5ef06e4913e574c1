//! A TUN device for packets to and from other sites.
//!
//! Packets for containers at other sites are routed into this device, and the daemon carries them over the mesh's connections. It
//! writes packets from other sites into the device, and the kernel forwards them like any others.
//!
//! A stream carries any length, so containers keep the bridge's MTU. Most of the cost is the kernel's work for each packet, so the
//! device has segmentation and checksum offload: up to 64 KiB of a connection pass both sites' kernels as one [`Packet`].
//!
//! The device and its routes outlast the process. It drops packets while no process is attached, and the next one need only attach.
//!
//! Invariant: the device's own queue is the only one here. The kernel drops the packets that do not fit.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Arc, Weak};
use std::{fmt, io};

pub use godwit_packet::Packet;
use godwit_packet::{HEADER_BYTES, IP_BYTES_MAX};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, socket};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tun_rs::{AsyncDevice, DeviceBuilder};

/// The device.
pub const DEVICE: &str = "godwit-tunnel";

/// As on the containers' bridge: who sends larger packets is told so, as by any router.
const MTU: u16 = 1500;

/// The packets that the device keeps until they are read: those that were held for a container come in one burst.
const QUEUE_MAX: u32 = 2048;

/// The tunnel as the kernel's routes know it. Clones are the same one.
#[derive(Clone)]
pub struct Tunnel(Arc<Inner>);

struct Inner {
    /// None before there is a network that it belongs to.
    device: Mutex<Option<Arc<AsyncDevice>>>,
    /// Gives the device to the [`Exit`].
    opened: watch::Sender<Weak<AsyncDevice>>,
}

impl Tunnel {
    /// A tunnel whose device is still to be made, and the packets that the kernel will send into it.
    #[must_use]
    pub fn new() -> (Self, Exit) {
        let (opened, device) = watch::channel(Weak::new());
        let exit = Exit { device, buffer: vec![0; HEADER_BYTES + IP_BYTES_MAX], packets: VecDeque::new() };
        (Self(Arc::new(Inner { device: Mutex::default(), opened })), exit)
    }

    /// Makes the device, on the current tokio runtime, unless it is there; its index.
    ///
    /// # Errors
    /// Without `/dev/net/tun`, the permission, or if another process has the device.
    pub fn open(&self) -> io::Result<u32> {
        let mut device = self.device();
        if let Some(device) = &*device {
            return device.if_index();
        }
        let made = Arc::new(DeviceBuilder::new().name(DEVICE).mtu(MTU).offload(true).build_async()?);
        made.persist()?;
        made.set_tx_queue_len(QUEUE_MAX)?;
        self.0.opened.send_replace(Arc::downgrade(&made));
        device.insert(made).if_index()
    }

    /// Attaches to the device of the previous process, if there is one. Its packets wait from then on.
    pub fn reattach(&self) {
        if nix::net::if_::if_nametoindex(DEVICE).is_ok()
            && let Err(error) = self.open()
        {
            tracing::debug!(%error, "cannot attach to {DEVICE} yet");
        }
    }

    /// Whether a process on this machine is attached to the device.
    #[must_use]
    pub fn is_attached() -> bool {
        let mut interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        interfaces
            .any(|it| it.interface_name == DEVICE && it.flags.contains(nix::net::if_::InterfaceFlags::IFF_RUNNING))
    }

    /// Gives the kernel packets of other sites. Without a device there are no containers here either.
    pub async fn arrive(&self, packets: impl IntoIterator<Item = impl Into<Packet>>) {
        let device = self.device().clone();
        let Some(device) = device else { return };
        let packets: Vec<Packet> = packets.into_iter().map(Into::into).collect();
        for packet in packets {
            if packet.is_udp_batch() && !device.udp_gso() {
                for datagram in packet.segments() {
                    inject(&device, &datagram).await;
                }
            } else {
                inject(&device, &packet).await;
            }
        }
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

    fn device(&self) -> MutexGuard<'_, Option<Arc<AsyncDevice>>> {
        self.0.device.lock()
    }
}

impl fmt::Debug for Tunnel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tunnel").field("open", &self.device().is_some()).finish()
    }
}

async fn inject(device: &AsyncDevice, packet: &Packet) {
    if let Err(error) = device.send(packet.with_header()).await {
        tracing::debug!(%error, "cannot inject a packet from another site");
    }
}

/// The packets that the kernel sends into the tunnel.
pub struct Exit {
    device: watch::Receiver<Weak<AsyncDevice>>,
    buffer: Vec<u8>,
    /// What the last read has left.
    packets: VecDeque<Packet>,
}

impl Exit {
    /// The next packet, once the tunnel has a device. `None` if it can get none any more.
    pub async fn recv(&mut self) -> Option<Packet> {
        while self.packets.is_empty() {
            let device = self.device.borrow_and_update().upgrade();
            if let Some(device) = device {
                match device.recv(&mut self.buffer).await {
                    Ok(length) => {
                        Packet::read(self.buffer.get(..length).unwrap_or_default(), &mut self.packets);
                        continue;
                    }
                    Err(error) => tracing::error!(%error, "cannot read {DEVICE}: packets for other sites are dropped"),
                }
            }
            self.device.changed().await.ok()?;
        }
        self.packets.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
    use std::time::Duration;

    use godwit_protocol::Address;
    use tokio::sync::oneshot;

    use super::*;
    use crate::testing::{RANGE, become_site, ip, join, neighbour, runtime};
    use crate::{BRIDGE, NextHop, Routes};

    /// At the other site, and at this one.
    const CONTAINER: Address = Address(Ipv4Addr::new(10, 50, 0, 2));
    const NEIGHBOUR: Address = Address(Ipv4Addr::new(10, 50, 0, 3));

    /// The other site, until it is told to stop: its container's socket.
    fn far_site(own: Tunnel, leaving: Exit, address: String, gateway: String) -> (UdpSocket, oneshot::Sender<()>) {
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
                near.arrive(others.iter().map(Vec::as_slice)).await;
                assert_eq!(hear(&client).expect("of a connection that there is").0, b'!');
                bystander.set_read_timeout(Some(Duration::from_millis(100))).expect("set");
                assert!(hear(&bystander).is_err(), "nobody has asked for this");
                // A reply whose flow came through the tunnel may leave directly, and is not masqueraded.
                let to = Ipv4Addr::new(198, 51, 100, 2);
                near.arrive([datagram(to, CONTAINER.0, 7777)]).await;
                while hear(&container).expect("carried").1.ip() != to {}
                Tunnel::pass_by(&datagram(CONTAINER.0, to, 7777), to.into()).expect("sent");
                assert_eq!(hear(&bystander).expect("it goes straight there"), (b'!', (CONTAINER.0, 7777).into()));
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

    /// As root: in a network namespace of its own.
    #[test]
    fn the_next_process_gets_packets_by_the_routes_of_the_last() {
        std::thread::spawn(|| {
            become_site();
            runtime().block_on(async {
                let (tunnel, _leaving) = Tunnel::new();
                tunnel.reattach();
                assert!(!Tunnel::is_attached(), "a site without an engine has no device");
                let routes = Routes::open(RANGE).expect("netlink").with_tunnel(&tunnel).await;
                routes.set(CONTAINER, NextHop::Tunnel).await.expect("routed");
            });
            let client = UdpSocket::bind("10.50.0.1:0").expect("it has the address");
            client.connect((CONTAINER.0, 7777)).expect("a route");
            runtime().block_on(async {
                let (tunnel, mut leaving) = Tunnel::new();
                let carried = async {
                    loop {
                        // A child of another test may have the old descriptor for a moment.
                        tunnel.reattach();
                        client.send(b"again").expect("nobody has answered");
                        let left = tokio::time::timeout(Duration::from_millis(50), leaving.recv()).await;
                        if left.ok().flatten().is_some_and(|packet| packet.ends_with(b"again")) {
                            return;
                        }
                    }
                };
                tokio::time::timeout(Duration::from_secs(10), carried).await.expect("it comes out");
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
                tunnel.arrive([&packet[..]]).await;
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

    /// Two hosts whose addresses are on their tunnels. As root: in network namespaces of their own.
    #[test]
    fn offloaded_packets_pass_whole_or_as_segments_and_their_bytes_arrive() {
        let run = |is_whole: bool, near: &'static str, far: &'static str| {
            let runtime = runtime();
            let _entered = runtime.enter();
            let host = |address: &str| {
                nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
                let (tunnel, exit) = Tunnel::new();
                tunnel.open().expect("a device");
                ip(&format!(
                    "addr add {address}/{} dev {DEVICE}",
                    if address.contains(':') { "64 nodad" } else { "24" }
                ));
                (tunnel, exit)
            };
            let (far_tunnel, from_far) = host(far);
            let listener = TcpListener::bind((far, 80)).expect("it has the address");
            let (near_tunnel, mut from_near) = host(near);
            let (lengths, seen) = std::sync::mpsc::channel();
            runtime.spawn(join(from_far, near_tunnel));
            runtime.spawn(async move {
                while let Some(packet) = from_near.recv().await {
                    let _ = lengths.send(packet.len());
                    far_tunnel.arrive(if is_whole { vec![packet] } else { packet.segments() }).await;
                }
            });
            let sent: Vec<u8> = (0..251).cycle().take(1 << 20).collect();
            let mut client = TcpStream::connect((far, 80)).expect("it connects");
            let server = std::thread::spawn(move || {
                let (mut stream, mut received) = (listener.accept().expect("a client").0, Vec::new());
                stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set");
                stream.read_to_end(&mut received).map(|_| received).expect("it ends")
            });
            client.set_write_timeout(Some(Duration::from_secs(30))).expect("set");
            client.write_all(&sent).expect("sent");
            drop(client);
            assert!(server.join().expect("received") == sent, "{far}");
            assert!(seen.try_iter().any(|length| length > 2 * usize::from(MTU)), "{far}: none was offloaded");
        };
        for is_whole in [true, false] {
            for (near, far) in [("192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2")] {
                std::thread::spawn(move || run(is_whole, near, far)).join().expect("as promised");
            }
        }
    }
}
