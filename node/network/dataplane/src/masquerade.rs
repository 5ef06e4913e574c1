//! Gives the flows that containers begin with the outside this site's address.
//!
//! Every protocol is translated, between any ports. A flow that has arrived with its container keeps its addresses: TCP shows that by
//! a first segment which is no SYN, and UDP and ICMP have a conntrack entry from [the checkpoint](super::outbound).

use super::firewall::{Family, Table, hook};
use super::interface::BRIDGE;
use super::{packet_buffer, tunnel};

pub(crate) const SECTION: &str = "godwit-outbound";

/// The table of one address family.
///
/// The bridge's MTU may exceed the uplink's, and many networks lose the ICMP message that says so. So a container's SYN announces no
/// larger segments than its route carries.
///
/// Without an IPv6 route, connections are reset. The kernel's own ICMP errors have a limited rate, so some programs would wait.
pub(crate) fn table(family @ Family { ip, range, .. }: &Family) -> Table {
    let (leaves, devices) = (
        format!("{ip} saddr {range} {ip} daddr != {range}"),
        [BRIDGE, tunnel::DEVICE, packet_buffer::DEVICE].join(", "),
    );
    let translate = format!(
        "chain translate {{\n{}\noifname {{ {devices} }} accept\ntcp flags & (syn | ack) != syn accept\n{leaves} masquerade\n}}\n",
        hook::MASQUERADE
    );
    let clamp = format!(
        "chain clamp-mss {{\n{}\n{leaves} tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu\n}}\n",
        hook::CLAMP_MSS
    );
    let (name, body) = (format!("{ip} {SECTION}"), translate + &clamp);
    if !family.is_ipv6() {
        return Table::new(name, body);
    }
    let refuse = format!(
        "chain refuse-unrouted {{\n{}\n\
         iifname {BRIDGE} {leaves} tcp flags & (syn | ack) == syn fib daddr type unreachable reject with tcp reset\n}}\n",
        hook::REFUSE_UNROUTED
    );
    // Older kernels reject nothing before routing.
    Table::new(name, refuse + &body).or(body).optional("containers' IPv6 connections to the outside get no answer")
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
    use std::time::Duration;

    use socket2::{Domain, SockRef, Socket, Type};

    use super::*;
    use crate::firewall::Firewall;
    use crate::testing::{Namespace, RANGE, become_site, inside, ip, neighbour, runtime};

    const SITE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

    /// Makes this thread a site whose uplink has an MTU of 1400. Returns a container, and a machine outside.
    fn site() -> [Namespace; 2] {
        become_site();
        let ((container, _), (outside, _)) =
            (neighbour("k0", "10.50.0.2/16", "10.50.0.1"), neighbour("c0", "192.0.2.2/24", "192.0.2.1"));
        ip(&format!("link set k0 master {BRIDGE}"));
        ip("addr add 192.0.2.1/24 dev c0");
        ip("link set c0 mtu 1400");
        runtime().block_on(Firewall::new(RANGE).open(SECTION, |_| ())).unwrap();
        [container, outside]
    }

    /// The source that a receiver sees of a sender's datagram.
    fn seen_by(receiver: &UdpSocket, sender: &UdpSocket, port: u16) -> SocketAddr {
        receiver.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        sender.send_to(&[0; 8], SocketAddrV4::new(PEER, port)).unwrap();
        receiver.recv_from(&mut [0; 64]).expect("it arrives").1
    }

    /// As root: in network namespaces of its own.
    #[test]
    fn datagrams_between_any_ports_and_other_protocols_leave_with_the_sites_address() {
        /// For experiments (RFC 3692).
        const OTHER_PROTOCOL: i32 = 253;
        std::thread::spawn(|| {
            let [container, outside] = site();
            for (from, to) in [(40_000, 53), (10_000, 40_000), (123, 123), (40_002, 51_820)] {
                let [sender, receiver] = [(&container, from), (&outside, to)].map(|(namespace, port)| {
                    inside(namespace, move || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap()).join().unwrap()
                });
                let seen = seen_by(&receiver, &sender, to);
                assert_eq!(seen.ip(), SITE, "from port {from} to port {to}");
                receiver.send_to(&[1], seen).unwrap();
                sender.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
                sender.recv(&mut [0]).expect("the answer arrives");
            }
            let raw = || UdpSocket::from(Socket::new(Domain::IPV4, Type::RAW, Some(OTHER_PROTOCOL.into())).unwrap());
            let [sender, receiver] = [&container, &outside].map(|namespace| inside(namespace, raw).join().unwrap());
            assert_eq!(seen_by(&receiver, &sender, 0).ip(), SITE);
        })
        .join()
        .unwrap();
    }

    /// As root: in network namespaces of its own.
    #[test]
    fn ipv6_leaves_with_the_sites_address_and_is_refused_where_it_has_no_route() {
        std::thread::spawn(|| {
            become_site();
            let (container, inner) = neighbour("k0", "fd00:67::a32:2/64", "fd00:67::a32:1");
            let (outside, outer) = neighbour("c0", "2001:db8::2/64", "2001:db8::1");
            ip(&format!("link set k0 master {BRIDGE}"));
            ip("addr add 2001:db8::1/64 dev c0 nodad");
            runtime().block_on(Firewall::new(RANGE).open(SECTION, |_| ())).unwrap();
            let connect = |to: &'static str| inside(&container, move || TcpStream::connect(to)).join().unwrap();
            let listener = inside(&outside, || TcpListener::bind("[::]:80").unwrap()).join().unwrap();
            let _client = connect("[2001:db8::2]:80").unwrap();
            inner.send_to(&[1], outer.local_addr().unwrap()).unwrap();
            for seen in [listener.accept().unwrap().1, outer.recv_from(&mut [0]).expect("it arrives").1] {
                assert_eq!(seen.ip().to_string(), "2001:db8::1");
            }
            assert_eq!(connect("[2001:db8:9::2]:80").unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
        })
        .join()
        .unwrap();
    }

    /// As root: in network namespaces of its own.
    #[test]
    fn a_flow_that_began_without_the_rules_is_translated_once_they_are_back() {
        std::thread::spawn(|| {
            let [sender, receiver] = site().map(|namespace| {
                (inside(&namespace, || UdpSocket::bind("0.0.0.0:51820").unwrap()).join().unwrap(), namespace)
            });
            let seen = || seen_by(&receiver.0, &sender.0, 51_820).ip();
            runtime().block_on(crate::nft::apply(&format!("delete table ip {SECTION}\n"))).unwrap();
            assert_ne!(seen(), SITE);
            runtime().block_on(Firewall::new(RANGE).open(SECTION, |_| ())).unwrap();
            crate::outbound::end_untranslated(RANGE).unwrap();
            assert_eq!(seen(), SITE);
        })
        .join()
        .unwrap();
    }

    /// As root: in network namespaces of its own.
    #[test]
    fn a_connection_to_the_outside_has_the_sites_address_and_segments_that_fit_the_uplink() {
        std::thread::spawn(|| {
            let [container, outside] = site();
            let listener = inside(&outside, || TcpListener::bind((PEER, 80)).unwrap()).join().unwrap();
            let _client = inside(&container, || TcpStream::connect((PEER, 80)).unwrap()).join().unwrap();
            let (server, seen) = listener.accept().unwrap();
            assert_eq!(seen.ip(), SITE);
            assert!(SockRef::from(&server).tcp_mss().unwrap() <= 1360);
        })
        .join()
        .unwrap();
    }
}
