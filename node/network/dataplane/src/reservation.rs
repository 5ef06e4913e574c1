//! Reserves a port of this site by binding it.
//!
//! Invariant: a reservation receives nothing, so clients are refused, and a [forward](super::port_forward) of the port still works.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use godwit_options::NetworkOptions;
use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, bind, connect, listen, setsockopt, socket, sockopt,
};

use crate::{Error, Port, Protocol};

/// A port on which nothing else can listen until this is dropped.
#[derive(Debug)]
pub struct PortReservation {
    pub port: Port,
    _sockets: Vec<OwnedFd>,
}

impl PortReservation {
    /// Binds the port at the addresses that `network` limits it to, or else at all.
    ///
    /// # Errors
    /// [`Error::PortTaken`], or [`Error::Network`] if there is no socket for it.
    pub fn new(port: Port, network: &NetworkOptions) -> Result<Self, Error> {
        let failed = |errno| match errno {
            Errno::EADDRINUSE => Error::PortTaken(port.site),
            errno => Error::Network(format!("reserve port {}: {errno}", port.site)),
        };
        // Docker publishes a port on IPv4 and IPv6, and fails if either is taken.
        let all = vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let addresses: Vec<IpAddr> = port.socket_addresses(network).into_iter().collect::<Option<_>>().unwrap_or(all);
        let sockets = addresses.into_iter().filter_map(|at| match hold((at, port.site).into(), port.protocol) {
            // The site may have no IPv6.
            Err(errno) if at.is_ipv6() && errno != Errno::EADDRINUSE => None,
            held => Some(held.map_err(failed)),
        });
        Ok(Self { port, _sockets: sockets.collect::<Result<_, _>>()? })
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
        PortReservation::new(Port { site: 8080, container: 80, protocol }, &NetworkOptions::default())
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
