//! Reserves a port of this site by binding it over IPv4. The relay binds it over IPv6.
//!
//! Invariant: a reservation receives nothing, so the clients that the [port table](super::ports) does not lead on are refused.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, connect, listen, setsockopt, socket, sockopt,
};

use crate::{Error, Port, Protocol};

/// A port on which nothing else can listen until this is dropped.
#[derive(Debug)]
pub struct PortReservation {
    addresses: Vec<IpAddr>,
    _sockets: Vec<OwnedFd>,
}

impl PortReservation {
    /// Binds the port at the IPv4 addresses among these, or at all if there are no addresses.
    ///
    /// # Errors
    /// [`Error::PortTaken`], [`Error::Unsupported`] for an address that the site lacks, or [`Error::Network`].
    pub fn new(port: Port, addresses: &[IpAddr]) -> Result<Self, Error> {
        let all = [IpAddr::from(Ipv4Addr::UNSPECIFIED)];
        let four = (if addresses.is_empty() { &all[..] } else { addresses }).iter().filter(|at| at.is_ipv4());
        let sockets = four.map(|&at| {
            // No socket can have port 53 at all addresses, because the site's DNS server has the gateway's.
            let at = if at.is_unspecified() && port.site == godwit_dns::PORT { Ipv4Addr::LOCALHOST.into() } else { at };
            hold((at, port.site).into(), port.protocol).map_err(|errno| failed(port, at, errno))
        });
        Ok(Self { addresses: addresses.to_vec(), _sockets: sockets.collect::<Result<_, _>>()? })
    }

    /// Whether it was made for these addresses.
    pub fn is_at(&self, addresses: &[IpAddr]) -> bool {
        self.addresses == addresses
    }
}

/// Refuses an address that the site lacks. It may lack loopback's IPv6 address, with all of IPv6.
pub fn check_addresses(port: Port, addresses: &[IpAddr]) -> Result<(), Error> {
    let mut named = addresses.iter().filter(|at| !at.is_loopback() && !at.is_unspecified());
    named.try_for_each(|&at| {
        bound((at, 0).into(), SockType::Datagram, false).map(drop).map_err(|errno| failed(port, at, errno))
    })
}

/// Refuses a port that a program has at the IPv6 addresses among these, or at any if there are no addresses.
pub fn check_ipv6(port: Port, addresses: &[IpAddr]) -> Result<(), Error> {
    let all = [IpAddr::from(if port.site == godwit_dns::PORT { Ipv6Addr::LOCALHOST } else { Ipv6Addr::UNSPECIFIED })];
    let mut six = (if addresses.is_empty() { &all[..] } else { addresses }).iter().filter(|at| at.is_ipv6());
    let is_taken = six.any(|&at| matches!(hold((at, port.site).into(), port.protocol), Err(Errno::EADDRINUSE)));
    if is_taken { Err(Error::PortTaken(port.site)) } else { Ok(()) }
}

fn failed(Port { site, .. }: Port, address: IpAddr, errno: Errno) -> Error {
    match errno {
        Errno::EADDRINUSE => Error::PortTaken(site),
        Errno::EADDRNOTAVAIL => Error::Unsupported(format!(
            "the site has no address {address} for port {site}; name one of its own, or none"
        )),
        errno => Error::Network(format!("reserve port {site}: {errno}")),
    }
}

fn hold(address: SocketAddr, protocol: Protocol) -> nix::Result<OwnedFd> {
    if protocol == Protocol::Udp {
        let socket = bound(address, SockType::Datagram, false)?;
        // Connected to itself, which the wildcard address stands for, it matches no client's datagram.
        return match connect(socket.as_raw_fd(), &SockaddrStorage::from(address)) {
            Ok(()) | Err(Errno::ENETUNREACH | Errno::EADDRNOTAVAIL) => Ok(socket),
            Err(errno) => Err(errno),
        };
    }
    match bound(address, SockType::Stream, false) {
        // Closed connections of an earlier server may linger on the port. They keep no listener away, and all else does.
        Err(Errno::EADDRINUSE) => {
            listen(&bound(address, SockType::Stream, true)?, Backlog::new(0)?)?;
            let socket = bound(address, SockType::Stream, true)?;
            setsockopt(&socket, sockopt::ReuseAddr, &false).map(|()| socket)
        }
        socket => socket,
    }
}

fn bound(address: SocketAddr, kind: SockType, reuses: bool) -> nix::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let socket = socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    setsockopt(&socket, sockopt::ReuseAddr, &reuses)?;
    bind(socket.as_raw_fd(), &SockaddrStorage::from(address)).map(|()| socket)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;
    use crate::testing::ip;

    const ANY: (Ipv4Addr, u16) = (Ipv4Addr::UNSPECIFIED, 8080);
    const LOCAL: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 8080);

    /// As root: in a network namespace of its own.
    fn apart(test: fn()) {
        let run = move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            ip("link set lo up");
            test();
        };
        std::thread::spawn(run).join().expect("as promised");
    }

    fn reserve(protocol: Protocol) -> Result<PortReservation, Error> {
        PortReservation::new(Port { site: 8080, container: 80, protocol }, &[])
    }

    #[test]
    fn a_reserved_tcp_port_admits_no_server_and_no_client_also_beside_closed_connections() {
        apart(|| {
            for has_served in [false, true] {
                if has_served {
                    let server = TcpListener::bind(ANY).unwrap();
                    assert!(matches!(reserve(Protocol::Tcp), Err(Error::PortTaken(8080))));
                    let mut client = TcpStream::connect(LOCAL).unwrap();
                    // The side that closes first lingers.
                    drop(server.accept().unwrap());
                    assert_eq!(client.read(&mut [0]).unwrap(), 0);
                }
                let _reserved = reserve(Protocol::Tcp).unwrap();
                assert!(TcpListener::bind(ANY).is_err() && TcpStream::connect(LOCAL).is_err());
                assert!(matches!(reserve(Protocol::Tcp), Err(Error::PortTaken(8080))));
            }
        });
    }

    #[test]
    fn a_port_is_reserved_only_at_its_addresses_and_only_at_those_of_the_site() {
        apart(|| {
            let port = Port { site: 8080, container: 80, protocol: Protocol::Tcp };
            let _reserved = PortReservation::new(port, &[LOCAL.0.into(), Ipv6Addr::LOCALHOST.into()]).unwrap();
            assert!(TcpListener::bind(LOCAL).is_err() && TcpListener::bind("127.0.0.2:8080").is_ok());
            assert!(matches!(check_addresses(port, &[[192, 0, 2, 1].into()]), Err(Error::Unsupported(_))));
            check_ipv6(port, &[]).unwrap();
            // The machine may have no IPv6.
            if let Ok(_server) = TcpListener::bind("[::1]:8080") {
                assert!(matches!(check_ipv6(port, &[]), Err(Error::PortTaken(8080))));
                check_ipv6(port, &[LOCAL.0.into()]).unwrap();
            }
        });
    }

    #[test]
    fn a_reserved_udp_port_admits_no_server_and_takes_no_datagram() {
        apart(|| {
            let _reserved = reserve(Protocol::Udp).unwrap();
            assert!(UdpSocket::bind(ANY).is_err());
            let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            client.set_read_timeout(Some(std::time::Duration::from_secs(20))).unwrap();
            client.connect(LOCAL).and_then(|()| client.send(&[1])).unwrap();
            assert_eq!(client.recv(&mut [0]).unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
        });
    }
}
