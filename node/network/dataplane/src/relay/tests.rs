//! A client with only IPv6, a site whose relay is a thread, and a container. As root: in network namespaces of their own.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};

use godwit_protocol::{Address, ContainerId};
use socket2::{Domain, SockRef, Socket, Type};

use super::*;
use crate::firewall::Firewall;
use crate::testing::{Namespace, RANGE, become_site, in_namespace_of, inside, ip, join, neighbour, runtime};
use crate::tunnel::{Exit, Tunnel};
use crate::{BRIDGE, NextHop, Routes, sysctl};

const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);
const SITE: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 7);
const CLIENT: &str = "2001:db8::2";
const STAND_IN: &str = "fd00:67:0:1::c612:7";

/// The site's port 8080, for the client and for the host's own programs.
const OUTSIDE: &str = "[2001:db8::1]:8080";
const LOOPBACK: &str = "[::1]:8080";

/// Only a failing test waits for this long.
const PATIENCE: Option<Duration> = Some(Duration::from_secs(30));

fn start(control: UnixListener) -> io::Result<()> {
    std::thread::Builder::new().spawn(move || run(control)).map(drop)
}

fn table(ports: &[u16]) -> PortTable {
    let server = Server { container: ContainerId([1; 16]), address: Address(CONTAINER), port: 80 };
    let row = |protocol, port| Row { protocol, port, addresses: Vec::new(), pool: server.into() };
    let rows = ports.iter().flat_map(|port| [row(Protocol::Tcp, *port), row(Protocol::Udp, *port)]).collect();
    PortTable { rows, site: SITE, ..PortTable::default() }
}

/// Connects a namespace to this thread's bridge as the container.
fn plug(container: &Namespace) {
    ip(&format!("link add k0 type veth peer name eth0 netns {}", container.thread));
    ip(&format!("link set k0 master {BRIDGE} up"));
    // Neighbour discovery for another's packets needs a link-local address, and the bridge's own is still tentative.
    ip(&format!("addr add fe80::1/64 dev {BRIDGE} nodad"));
    for line in [
        "link set eth0 up",
        "addr add 10.50.0.2/16 dev eth0",
        "addr add fd00:67::a32:2/64 dev eth0 nodad",
        "route add default via 10.50.0.1",
        "-6 route add default via fd00:67::a32:1",
    ] {
        in_namespace_of(container, line);
    }
}

struct Scene {
    client: Namespace,
    container: Namespace,
    routes: Routes,
    tunnel: Tunnel,
    leaving: Option<Exit>,
    run_dir: tempfile::TempDir,
    runtime: tokio::runtime::Runtime,
}

fn scene(test: fn(Scene)) {
    let run = move || {
        become_site();
        ip("link set lo up");
        let (client, _) = neighbour("c0", "2001:db8::2/64", "2001:db8::1");
        ip("addr add 2001:db8::1/64 dev c0 nodad");
        let (container, ..) = Namespace::with_socket();
        plug(&container);
        let (run_dir, runtime, (tunnel, leaving)) = (tempfile::tempdir().unwrap(), runtime(), Tunnel::new());
        let routes = runtime.block_on(async { Routes::open(RANGE).unwrap().with_tunnel(&tunnel).await });
        let scene = Scene { client, container, routes, tunnel, leaving: Some(leaving), run_dir, runtime };
        scene.set(&table(&[8080]));
        test(scene);
    };
    std::thread::spawn(run).join().unwrap();
}

impl Scene {
    /// As a new daemon, which then ends.
    fn set(&self, table: &PortTable) -> Vec<String> {
        let firewall = Firewall::new(RANGE).with_relay(self.run_dir.path(), start);
        self.runtime.block_on(firewall.set_ports(table.clone())).unwrap();
        firewall.relay().unwrap().problems()
    }

    /// The container's socket at port 80 of `::`, of `0.0.0.0`, or of both.
    fn bind(&self, families: &'static str, kind: Type) -> Socket {
        let bound = inside(&self.container, move || {
            let at: SocketAddr = if families == "4" { "0.0.0.0:80" } else { "[::]:80" }.parse().unwrap();
            let socket = Socket::new(Domain::for_address(at), kind, None)?;
            if at.is_ipv6() {
                socket.set_only_v6(families == "6")?;
            }
            socket.set_reuse_address(true)?;
            socket.set_read_timeout(PATIENCE)?;
            socket.bind(&at.into()).map(|()| socket)
        });
        bound.join().unwrap().unwrap()
    }

    fn listen(&self, families: &'static str) -> TcpListener {
        let socket = self.bind(families, Type::STREAM);
        socket.listen(8).unwrap();
        socket.into()
    }

    /// Runs where a client of this address is.
    fn at_client<T: Send + 'static>(&self, to: &'static str, run: fn(&'static str) -> T) -> T {
        if to == LOOPBACK { run(to) } else { inside(&self.client, move || run(to)).join().unwrap() }
    }

    /// The client's and the server's end of a connection.
    fn connect(&self, to: &'static str, server: &TcpListener) -> [TcpStream; 2] {
        let ends = [self.at_client(to, TcpStream::connect).unwrap(), server.accept().unwrap().0];
        ends.iter().for_each(|end| end.set_read_timeout(PATIENCE).unwrap());
        ends
    }

    /// Returns the address under which the server sees a new client, who gets its answer.
    fn ask(&self, to: &'static str, server: &UdpSocket) -> String {
        let client = self.at_client(to, |_| UdpSocket::bind("[::]:0")).unwrap();
        client.set_read_timeout(PATIENCE).unwrap();
        client.connect(to).and_then(|()| client.send(&[1; 3000])).unwrap();
        let (length, seen) = server.recv_from(&mut [0; 4000]).expect("the request arrives");
        server.send_to(&[2; 2000], seen).unwrap();
        assert_eq!([length, client.recv(&mut [0; 4000]).expect("the answer arrives")], [3000, 2000]);
        seen.ip().to_canonical().to_string()
    }
}

fn assert_passes(mut from: &TcpStream, mut to: &TcpStream) {
    from.write_all(b"x").unwrap();
    to.read_exact(&mut [0]).expect("the byte arrives");
}

fn assert_is_reset(mut end: &TcpStream) {
    assert_eq!(end.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_server_is_reached_on_whatever_it_listens_and_sees_its_client_if_that_is_ipv6() {
    scene(|scene| {
        let site = SITE.to_string();
        // The first packets on a new link may be lost for longer than the relay waits for one way.
        drop(scene.connect(OUTSIDE, &scene.listen("6")));
        for (port, (families, outside, loopback)) in
            (1..).zip([("4", &*site, &*site), ("6", CLIENT, STAND_IN), ("46", CLIENT, &*site)])
        {
            // A new port has forgotten what the last server refused.
            scene.set(&table(&[port]));
            scene.set(&table(&[8080]));
            let (listener, datagrams) = (scene.listen(families), scene.bind(families, Type::DGRAM).into());
            for (to, seen) in [(OUTSIDE, outside), (LOOPBACK, loopback)] {
                let [client, server] = scene.connect(to, &listener);
                assert_eq!(server.peer_addr().unwrap().ip().to_canonical().to_string(), seen, "{families} {to}");
                assert_passes(&client, &server);
                assert_passes(&server, &client);
                // More clients than the container's kernel would refuse in a row.
                (0..20).for_each(|_| assert_eq!(scene.ask(to, &datagrams), seen, "{families} {to}"));
            }
        }
    });
}

#[test]
fn a_container_without_ipv6_is_reached() {
    scene(|scene| {
        let off = inside(&scene.container, || sysctl::set("net/ipv6/conf/all/disable_ipv6", "1"));
        off.join().unwrap().unwrap();
        let [client, server] = scene.connect(OUTSIDE, &scene.listen("4"));
        assert_passes(&client, &server);
        assert_eq!(scene.ask(OUTSIDE, &scene.bind("4", Type::DGRAM).into()), SITE.to_string());
    });
}

#[test]
fn half_closes_and_resets_pass_in_both_directions() {
    scene(|scene| {
        // Without a server, the reset may come before `connect` returns.
        let unserved = TcpStream::connect(LOOPBACK).and_then(|mut client| client.read(&mut [0]));
        assert_eq!(unserved.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
        let listener = scene.listen("4");
        for first in 0..2 {
            let ends = scene.connect(OUTSIDE, &listener);
            let (mut closing, mut other) = (&ends[first], &ends[1 - first]);
            closing.shutdown(Shutdown::Write).unwrap();
            assert_eq!(other.read(&mut [0]).unwrap(), 0);
            let (sent, mut got) = (Vec::from_iter((0..=250).cycle().take(4 << 20)), Vec::new());
            std::thread::scope(|threads| {
                threads.spawn(|| other.write_all(&sent).and_then(|()| other.shutdown(Shutdown::Write)).unwrap());
                closing.read_to_end(&mut got).unwrap();
            });
            assert!(got == sent);

            let mut ends = Vec::from(scene.connect(OUTSIDE, &listener));
            assert_passes(&ends[1], &ends[0]);
            SockRef::from(&ends.remove(first)).set_linger(Some(Duration::ZERO)).unwrap();
            assert_is_reset(&ends[0]);
        }
    });
}

#[test]
fn a_connection_outlasts_the_daemon_and_ends_with_its_port() {
    scene(|scene| {
        let listener = scene.listen("4");
        let [client, server] = scene.connect(LOOPBACK, &listener);
        let taken = TcpListener::bind("[::1]:8081").unwrap();
        let problems = scene.set(&table(&[8080, 8081]));
        assert!(matches!(&problems[..], [only] if only.contains("[::]:8081/tcp")), "{problems:?}");
        let beside_docker = PortTable { engine_bound: [(Protocol::Tcp, 8081)].into(), ..table(&[8080, 8081]) };
        assert!(scene.set(&beside_docker).is_empty());
        drop(taken);
        assert!(scene.set(&table(&[8080, 8081])).is_empty());
        assert_passes(&client, &server);

        scene.set(&PortTable { refused: [CONTAINER].into(), ..table(&[8081]) });
        assert_is_reset(&client);
        UdpSocket::bind(LOOPBACK).expect("the port is free");
        assert!(TcpStream::connect("[::1]:8081").is_err(), "a stopped container's port refuses");

        scene.runtime.block_on(stop(scene.run_dir.path())).unwrap();
        UdpSocket::bind("[::1]:8081").expect("the relay has ended");
    });
}

#[test]
fn connections_follow_their_container_to_a_site_that_only_the_tunnel_reaches() {
    scene(|mut scene| {
        let mut connections = Vec::new();
        for families in ["4", "6"] {
            let listener = scene.listen(families);
            connections.extend([OUTSIDE, LOOPBACK].map(|to| scene.connect(to, &listener)));
        }
        assert!(crate::ports::flows::has_clients(RANGE, Address(CONTAINER)).unwrap());
        let dependent = scene.runtime.block_on(crate::dependent::connections(RANGE)).unwrap();
        assert_eq!(dependent[&Address(CONTAINER)], 4, "a drain counts them");
        ip("link del k0");
        scene.runtime.block_on(scene.routes.set(Address(CONTAINER), NextHop::Tunnel)).unwrap();
        let (second, from_second) = Tunnel::new();
        scene.runtime.spawn(join(from_second, scene.tunnel.clone()));
        let (from_first, container) = (scene.leaving.take().unwrap(), &scene.container);
        let next_site = || {
            become_site();
            plug(container);
            let runtime = runtime();
            let routes = runtime.block_on(async { Routes::open(RANGE).unwrap().with_tunnel(&second).await });
            runtime.spawn(join(from_first, second));
            (routes, runtime)
        };
        let _next = std::thread::scope(|threads| threads.spawn(next_site).join().unwrap());
        for [client, server] in &connections {
            assert_passes(server, client);
            assert_passes(client, server);
        }
        assert_eq!(scene.ask(OUTSIDE, &scene.bind("4", Type::DGRAM).into()), SITE.to_string());
    });
}
