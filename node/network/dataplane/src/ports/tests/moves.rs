//! Each way into a port, through each kind of move, with each kind of packet first.

use std::cell::Cell;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, Type};

use super::mesh::{Mesh, Place};
use super::{PATIENCE, bind, listen, rows};

/// The server leaves its first site and returns, returns to the second, moves on to the third, and comes home.
const STAYS: [usize; 5] = [1, 0, 1, 2, 0];

/// The stays before which some connections have been silent through all moves.
const AFTER_SILENCE: [usize; 2] = [3, 4];

/// The move that lasts until the relay has tried all of its ways, and its further duration.
const LONG_MOVE: (usize, Duration) = (2, Duration::from_millis(600));

/// The relay's further ways in one move: two for the client on the LAN, and one for that on loopback. It closes them unused.
const SPARE_DIALS: usize = 3;

/// A client's place and address, the address that it dials, and the one under which the server sees it.
#[derive(Clone, Copy, Debug)]
struct Way(Place, &'static str, &'static str, &'static str);

const WAYS: [Way; 14] = [
    Way(Place::Lan, "0.0.0.0", "192.0.2.1:8080", "192.0.2.9"),
    Way(Place::Lan, "0.0.0.0", "192.0.2.2:8080", "192.0.2.9"),
    Way(Place::Lan, "198.51.100.7", "192.0.2.1:8080", "198.51.100.7"),
    Way(Place::Lan, "::", "[2001:db8::1]:8080", "2001:db8::9"),
    Way(Place::Host(0), "0.0.0.0", "192.0.2.1:8080", "192.0.2.1"),
    Way(Place::Host(0), "0.0.0.0", "127.0.0.1:8080", "192.0.2.1"),
    Way(Place::Host(0), "0.0.0.0", "127.0.0.1:8081", "192.0.2.1"),
    Way(Place::Host(0), "::", "[::1]:8080", "192.0.2.1"),
    Way(Place::Host(1), "0.0.0.0", "192.0.2.1:8080", "192.0.2.1"),
    Way(Place::Neighbour(0), "0.0.0.0", "10.50.0.1:8080", "192.0.2.1"),
    Way(Place::Neighbour(0), "0.0.0.0", "10.50.0.2:80", "10.50.0.10"),
    Way(Place::Neighbour(1), "0.0.0.0", "192.0.2.1:8080", "192.0.2.1"),
    Way(Place::Docker, "0.0.0.0", "192.0.2.1:8080", "192.0.2.1"),
    Way(Place::Server, "0.0.0.0", "192.0.2.1:8080", "192.0.2.1"),
];

/// The first segment of a connection after a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum First {
    Data,
    Fin,
    Reset,
    /// Data from the end that is still open. The other has sent its FIN before the move.
    Answer,
}

/// A connection, of which the end `speaker` sends first after a move.
struct Trial {
    name: String,
    first: First,
    speaker: TcpStream,
    hearer: TcpStream,
}

struct Scene {
    mesh: Mesh,
    listener: TcpListener,
    /// Each client has a port of its own: one port towards two sites is not what these tests are about.
    last_port: Cell<u16>,
}

impl Scene {
    fn new() -> Self {
        let mesh = Mesh::new();
        mesh.publish(0, &[rows(8080, &[]), rows(8081, &["127.0.0.1"])].concat(), &[]);
        mesh.publish(1, &rows(8080, &[]), &[]);
        let listener = listen(&mesh, Place::Server);
        SockRef::from(&listener).set_read_timeout(Some(PATIENCE)).unwrap();
        Self { mesh, listener, last_port: Cell::new(20_000) }
    }

    /// A client's socket. A connection may still be in the making.
    fn dial(&self, Way(place, from, to, _): Way, kind: Type) -> Socket {
        let (from, to): (IpAddr, SocketAddr) = (from.parse().unwrap(), to.parse().unwrap());
        let socket = self.mesh.at(place, || Socket::new(Domain::for_address(to), kind, None)).unwrap();
        self.last_port.set(self.last_port.get() + 1);
        socket
            .bind(&SocketAddr::new(from, self.last_port.get()).into())
            .and_then(|()| socket.set_nonblocking(true))
            .unwrap();
        // A failure shows in the next call.
        drop(socket.connect(&to.into()));
        socket.set_nonblocking(false).and_then(|()| socket.set_read_timeout(Some(PATIENCE))).unwrap();
        socket.set_write_timeout(Some(PATIENCE)).unwrap();
        socket
    }

    /// The client's and the server's end of a new connection.
    fn connect(&self, way: Way) -> [TcpStream; 2] {
        let client = TcpStream::from(self.dial(way, Type::STREAM));
        let (server, seen) = check(&format!("{way:?} connects"), self.listener.accept());
        assert_eq!(seen.ip().to_canonical().to_string(), way.3, "{way:?}");
        check(&format!("{way:?} talks"), pass(&client, &server, 1).and_then(|()| pass(&server, &client, 1)));
        [client, server]
    }

    fn trials(&self) -> Vec<Trial> {
        let mut trials = Vec::new();
        for way in WAYS {
            for first in [First::Data, First::Fin, First::Reset, First::Answer] {
                for side in ["client", "server"] {
                    let [client, server] = self.connect(way);
                    let (speaker, hearer) = if side == "client" { (client, server) } else { (server, client) };
                    let name = format!("{first:?} from the {side} of {way:?}");
                    if first == First::Answer {
                        check(&name, close(&hearer, &speaker));
                    }
                    trials.push(Trial { name, first, speaker, hearer });
                }
            }
        }
        trials
    }
}

impl Trial {
    fn run(self) -> io::Result<()> {
        let Self { first, speaker, mut hearer, .. } = self;
        match first {
            First::Data => pass(&speaker, &hearer, 1).and_then(|()| pass(&hearer, &speaker, 1)),
            First::Fin => {
                close(&speaker, &hearer)?;
                pass(&hearer, &speaker, 1).and_then(|()| close(&hearer, &speaker))
            }
            First::Answer => pass(&speaker, &hearer, 1).and_then(|()| close(&speaker, &hearer)),
            First::Reset => {
                SockRef::from(&speaker).set_linger(Some(Duration::ZERO))?;
                drop(speaker);
                match hearer.read(&mut [0]) {
                    Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
                    other => Err(io::Error::other(format!("{other:?} in place of a reset"))),
                }
            }
        }
    }
}

#[track_caller]
fn check<T>(what: &str, outcome: io::Result<T>) -> T {
    outcome.unwrap_or_else(|error| panic!("{what}: {error}"))
}

fn send(mut from: &TcpStream, bytes: usize) -> io::Result<()> {
    from.write_all(&vec![1; bytes])
}

fn receive(mut at: &TcpStream, bytes: usize) -> io::Result<()> {
    at.read_exact(&mut vec![0; bytes])
}

fn pass(from: &TcpStream, to: &TcpStream, bytes: usize) -> io::Result<()> {
    send(from, bytes).and_then(|()| receive(to, bytes))
}

fn close(from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
    from.shutdown(Shutdown::Write)?;
    if to.read(&mut [0])? == 0 { Ok(()) } else { Err(io::Error::other("data in place of the end")) }
}

#[test]
fn data_fin_and_reset_arrive_from_either_side_after_each_move() {
    let scene = Scene::new();
    let mut silent = AFTER_SILENCE.map(|stay| (stay, scene.trials()));
    for (stay, site) in STAYS.into_iter().enumerate() {
        let mut trials = scene.trials();
        silent.iter_mut().filter(|(until, _)| *until == stay).for_each(|(_, old)| trials.append(old));
        // A delayed ACK would be the first segment otherwise.
        std::thread::sleep(Duration::from_millis(250));
        scene.mesh.move_to(site, || ());
        for trial in trials {
            check(&format!("{} in stay {stay}", trial.name), trial.run());
        }
    }
}

/// The windows of the connections move on at each site, so a site's entry from an earlier stay is stale.
#[test]
fn busy_and_new_connections_lose_nothing_that_waits_in_a_move() {
    let scene = Scene::new();
    let busy = WAYS.map(|way| (way, scene.connect(way)));
    let mut spare_dials = 0;
    for (stay, site) in STAYS.into_iter().enumerate() {
        let mut dialling = Vec::new();
        scene.mesh.move_to(site, || {
            // A frozen server dials nobody.
            let ways = WAYS.into_iter().filter(|way| way.0 != Place::Server);
            dialling.extend(ways.map(|way| (way, TcpStream::from(scene.dial(way, Type::STREAM)))));
            busy.iter().for_each(|(_, [client, _])| send(client, 1).unwrap());
            if stay == LONG_MOVE.0 {
                std::thread::sleep(LONG_MOVE.1);
            }
        });
        for (way, client) in &dialling {
            check(&format!("{way:?} connects in move {stay}"), send(client, 1));
        }
        spare_dials += SPARE_DIALS;
        let mut awaited = dialling.len();
        while awaited > 0 {
            let what = format!("a connection from move {stay}");
            let (server, seen) = check(&what, scene.listener.accept());
            if check(&what, (&server).read(&mut [0])) == 1 {
                awaited -= 1;
            } else {
                spare_dials = spare_dials.checked_sub(1).unwrap_or_else(|| panic!("{what} is empty: {seen}"));
            }
        }
        for (way, [client, server]) in &busy {
            let both_ways = |_| pass(client, server, 32 << 10).and_then(|()| pass(server, client, 32 << 10));
            let passed = receive(server, 1).and_then(|()| (0..16).try_for_each(both_ways));
            check(&format!("{way:?} in stay {stay}"), passed);
        }
    }
}

#[test]
fn a_datagram_arrives_from_either_side_after_each_move_and_from_within_it() {
    let scene = Scene::new();
    let server = bind(&scene.mesh, Place::Server, "[::]:80");
    let heard = |what: &str| {
        let mut number = [0];
        let (_, from) = check(what, server.recv_from(&mut number));
        (usize::from(number[0]), from)
    };
    for (stay, site) in STAYS.into_iter().enumerate() {
        // The flows of the clients that send during the move, that send first after it, and that hear first.
        let [early, speaking, hearing] = [(); 3].map(|()| {
            let open = |(number, way): (u8, Way)| {
                let client = UdpSocket::from(scene.dial(way, Type::DGRAM));
                client.send(&[number]).unwrap();
                let (_, seen) = heard(&format!("{way:?} before move {stay}"));
                assert_eq!(seen.ip().to_canonical().to_string(), way.3, "{way:?}");
                (number, way, client, seen)
            };
            Vec::from_iter((0..).zip(WAYS.into_iter().filter(|way| way.0 != Place::Server)).map(open))
        });
        let answer = |(_, way, client, seen): &(u8, Way, UdpSocket, SocketAddr), when: &str| {
            server.send_to(&[0], seen).unwrap();
            check(&format!("{way:?} {when} move {stay}"), client.recv(&mut [0]));
        };
        let ask = |flows: &[(u8, Way, UdpSocket, SocketAddr)]| {
            flows.iter().for_each(|(number, _, client, _)| assert_eq!(client.send(&[*number]).unwrap(), 1));
        };
        let serve = |flows: &[(u8, Way, UdpSocket, SocketAddr)], when: &str| {
            for _ in flows {
                let (number, from) = heard(&format!("a client {when} move {stay}"));
                assert_eq!(from, flows[number].3, "{:?} {when} move {stay}", flows[number].1);
                answer(&flows[number], when);
            }
        };
        scene.mesh.move_to(site, || ask(&early));
        serve(&early, "sends during");
        ask(&speaking);
        serve(&speaking, "sends after");
        hearing.iter().for_each(|flow| answer(flow, "listens after"));
    }
}
