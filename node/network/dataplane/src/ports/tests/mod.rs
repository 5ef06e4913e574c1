//! Connections through ports, in plain network namespaces. As root.

mod mesh;
mod moves;

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use godwit_protocol::{Address, ContainerId};
use mesh::{Mesh, Place, SERVER, neighbour};

use super::{Pool, PortTable, Row, Server, released};
use crate::testing::{RANGE, become_site, ip, runtime};
use crate::{Firewall, Port, Protocol, nft};

/// Only a failing test waits for this long.
const PATIENCE: Duration = Duration::from_secs(30);

fn server(address: Ipv4Addr) -> Server {
    Server { container: ContainerId([address.octets()[3]; 16]), address: Address(address), port: 80 }
}

/// The rows of a port of the server, over TCP and UDP.
fn rows(port: u16, addresses: &[&str]) -> Vec<Row> {
    let addresses = Vec::from_iter(addresses.iter().map(|address| address.parse().unwrap()));
    let row = |protocol| Row { protocol, port, addresses: addresses.clone(), pool: server(SERVER).into() };
    vec![row(Protocol::Tcp), row(Protocol::Udp)]
}

fn listen(mesh: &Mesh, place: Place) -> TcpListener {
    mesh.at(place, || TcpListener::bind("[::]:80")).unwrap()
}

fn bind(mesh: &Mesh, place: Place, address: &str) -> UdpSocket {
    let socket = mesh.at(place, || UdpSocket::bind(address)).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

/// Whether a port accepts a connection. It must refuse it otherwise.
fn answers(mesh: &Mesh, place: Place, address: &str) -> bool {
    let to: SocketAddr = address.parse().unwrap();
    match mesh.at(place, || TcpStream::connect_timeout(&to, PATIENCE)).map_err(|error| error.kind()) {
        Ok(_) => true,
        Err(ErrorKind::ConnectionRefused) => false,
        Err(kind) => panic!("{address} from {place:?}: {kind}"),
    }
}

#[test]
fn a_port_answers_at_its_addresses_and_no_others_wherever_its_container_runs() {
    let mesh = Mesh::new();
    let (lan, host, container) = (Place::Lan, Place::Host(0), Place::Neighbour(0));
    let _listener = listen(&mesh, Place::Server);
    let all = [rows(8080, &[]), rows(8081, &["127.0.0.1"]), rows(8082, &["192.0.2.1"]), rows(53, &[])].concat();
    let cases = [
        (host, "127.0.0.2:8080", true),
        (container, "10.50.0.1:8080", true),
        (lan, "192.0.2.2:8080", false),
        (host, "127.0.0.1:8081", true),
        (host, "127.0.0.2:8081", false),
        (host, "192.0.2.1:8081", false),
        (lan, "192.0.2.1:8081", false),
        (container, "10.50.0.1:8081", false),
        (lan, "192.0.2.1:8082", true),
        (host, "192.0.2.1:8082", true),
        (host, "127.0.0.1:8082", false),
        (container, "10.50.0.1:8082", false),
        (lan, "192.0.2.1:53", true),
        (host, "127.0.0.1:53", true),
        (host, "127.0.0.53:53", false),
        (host, "10.50.0.1:53", false),
    ];
    for site in [0, 1] {
        if site > 0 {
            mesh.move_to(site, || ());
        }
        mesh.publish(0, &all, &[]);
        for (place, address, is_open) in cases {
            assert_eq!(answers(&mesh, place, address), is_open, "{address} from {place:?}, at site {site}");
        }
        // Only the site of a stopped container knows that it is.
        mesh.publish(site, &all, &[SERVER]);
        for (place, address, _) in cases {
            assert!(!answers(&mesh, place, address), "{address} from {place:?}, stopped at site {site}");
        }
        let over_ipv6 = format!("[{}]:80", RANGE.to_ipv6(SERVER));
        assert!(!answers(&mesh, container, &over_ipv6), "{over_ipv6}, stopped at site {site}");
        mesh.publish(site, &[], &[]);
    }
}

#[test]
fn flows_follow_the_rows_and_connections_keep_their_member() {
    let mesh = Mesh::new();
    let (first, second) = (server(SERVER), server(neighbour(1)));
    let [at_first, at_second] = [Place::Server, Place::Neighbour(1)].map(|place| bind(&mesh, place, "0.0.0.0:80"));
    let (at_host, client) = (bind(&mesh, Place::Host(0), "0.0.0.0:8080"), bind(&mesh, Place::Lan, "0.0.0.0:0"));
    let reaches = |server: &UdpSocket| {
        client.send_to(&[1], "192.0.2.1:8080").unwrap();
        assert_eq!(server.recv_from(&mut [0]).unwrap().1.port(), client.local_addr().unwrap().port());
    };
    let publish = |members: &[Server], chosen: &[Server]| {
        let pool = Pool { members: members.to_vec(), serving: chosen.to_vec(), chosen: chosen.to_vec() };
        let rows = rows(8080, &["192.0.2.1"]).into_iter().map(|row| Row { pool: pool.clone(), ..row });
        mesh.publish(0, &Vec::from_iter(rows), &[]);
    };
    let connections = || mesh.at(Place::Host(0), || runtime().block_on(crate::dependent::connections(RANGE))).unwrap();

    reaches(&at_host);
    drop(at_host);
    publish(&[first], &[first]);
    reaches(&at_first);
    let listeners = [Place::Server, Place::Neighbour(1)].map(|place| listen(&mesh, place));
    let _client = mesh.at(Place::Lan, || TcpStream::connect("192.0.2.1:8080")).unwrap();
    let _served = listeners[0].accept().unwrap();

    publish(&[first, second], &[second]);
    reaches(&at_second);
    assert_eq!(connections().get(&first.address), Some(&1));
    publish(&[second], &[second]);
    assert_eq!(connections().get(&first.address), None);

    publish(&[first, second], &[first, second]);
    let _clients =
        Vec::from_iter((0..64).map(|_| mesh.at(Place::Lan, || TcpStream::connect("192.0.2.1:8080")).unwrap()));
    assert_eq!(connections().len(), 2, "both members have clients");

    mesh.publish(0, &[], &[]);
    reaches(&bind(&mesh, Place::Host(0), "0.0.0.0:8080"));
}

#[test]
fn the_forwards_of_the_last_release_are_read_and_its_tables_replaced() {
    const RELEASED: &str = "table ip godwit-doors {\n\
        chain godwit-10.50.0.3-tcp-8080 { tcp dport 8080 dnat to 10.50.0.3:80; }\n\
        chain godwit-10.50.0.3-udp-53 { ip daddr != 10.50.0.1 udp dport 53 dnat to 10.50.0.3:5353; }\n}\n\
        table ip godwit-entries\ntable ip godwit-runc-0123456789ab\ntable ip godwit-late-0123456789ab\n\
        table ip godwit-sleep-0123456789ab\ntable ip godwit-dns\n";
    let site = || {
        become_site();
        ip("link set lo up");
        runtime().block_on(async {
            nft::apply(RELEASED).await.unwrap();
            let forward =
                |site, container, protocol| (Address([10, 50, 0, 3].into()), Port { site, container, protocol });
            assert_eq!(
                released::forwards().await,
                [forward(8080, 80, Protocol::Tcp), forward(53, 5353, Protocol::Udp)]
            );
            let proxy = TcpListener::bind("0.0.0.0:8080").unwrap();
            let (mut client, (mut accepted, _)) =
                (TcpStream::connect("127.0.0.1:8080").unwrap(), proxy.accept().unwrap());
            let table =
                PortTable { rows: rows(8080, &[]), proxied: [(Protocol::Tcp, 8080)].into(), ..PortTable::default() };
            Firewall::new(RANGE).set_ports(table).await.unwrap();
            accepted.set_read_timeout(Some(PATIENCE)).and_then(|()| client.write_all(&[1])).unwrap();
            accepted.read_exact(&mut [0]).expect("a connection to Docker's proxy goes on");
            let mut tables = nft::tables().await.unwrap();
            tables.retain(|table| table.starts_with("ip "));
            assert_eq!(tables, ["ip godwit-dns", "ip godwit-ports"]);
            assert_eq!(released::forwards().await, []);
        });
    };
    std::thread::spawn(site).join().unwrap();
}
