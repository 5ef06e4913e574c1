//! Three sites with the product's rules and routes on one LAN, and containers on their bridges.
//!
//! A container moves with its veth, and so keeps its sockets. [`Overlay`] stands in for the daemons between the tunnels.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixListener;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use godwit_protocol::Address;
use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use crate::firewall::Access;
use crate::ports::{PortTable, Row, flows};
use crate::testing::{Namespace, RANGE, ip, runtime};
use crate::tunnel::Tunnel;
use crate::{BRIDGE, Firewall, NextHop, Routes, mac, nft, outbound, relay, veth};

/// The container that moves. It begins at the first site.
pub const SERVER: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);

/// The bridge with a site's address, and its port on the LAN.
const UPLINK: &str = "br-lan";
const UPLINK_PORT: &str = "lan0";

/// Where a program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A machine with 192.0.2.9, 2001:db8::9 and 198.51.100.7. The third site has that last address too.
    Lan,
    /// The host of a site, with 192.0.2.1 and 2001:db8::1 for the first.
    Host(usize),
    /// The container that stays at a site, with 10.50.0.10 at the first.
    Neighbour(usize),
    /// A container of the first site's Docker, which masquerades its network.
    Docker,
    Server,
}

pub struct Mesh {
    lan: Namespace,
    docker: Namespace,
    server: Namespace,
    sites: Vec<Site>,
    overlay: Arc<Mutex<Overlay>>,
}

struct Site {
    host: Namespace,
    neighbour: Namespace,
    routes: Routes,
    rows: Mutex<Vec<Row>>,
    runtime: Runtime,
    _run_dir: tempfile::TempDir,
}

impl Mesh {
    pub fn new() -> Self {
        let (lan, server) = (namespace(), namespace());
        within(&lan, || {
            ip("link add lan type bridge");
            ip("link set lan address 02:00:00:00:00:09 up");
            ip("addr add 192.0.2.9/24 dev lan");
            ip("addr add 2001:db8::9/64 dev lan nodad");
            ip("addr add 198.51.100.7/32 dev lo");
        });
        let (tunnels, exits): (Vec<_>, Vec<_>) = (0..3).map(|_| Tunnel::new()).unzip();
        let sites = Vec::from_iter(tunnels.iter().enumerate().map(|(number, tunnel)| Site::new(number, &lan, tunnel)));
        within(&sites[2].host, || ip("addr add 198.51.100.7/32 dev lo"));
        plug(&sites[0].host, &server, "server", SERVER);

        let owners = HashMap::from_iter((0..3).map(|number| (neighbour(number), number)).chain([(SERVER, 0)]));
        let overlay = Arc::new(Mutex::new(Overlay { owners: owners.clone(), ..Overlay::default() }));
        for (number, (site, mut exit)) in sites.iter().zip(exits).enumerate() {
            for (address, _) in owners.iter().filter(|(_, owner)| **owner != number) {
                site.route(*address, NextHop::Tunnel);
            }
            let (overlay, tunnels) = (Arc::clone(&overlay), tunnels.clone());
            site.runtime.spawn(async move {
                while let Some(packet) = exit.recv().await {
                    let next = overlay.lock().next_site(number, &packet);
                    if let Some(next) = next {
                        tunnels[next].arrive([packet]).await;
                    }
                }
            });
        }
        Self { lan, docker: docker_container(&sites[0]), server, sites, overlay }
    }

    pub fn at<T: Send>(&self, place: Place, run: impl FnOnce() -> T + Send) -> T {
        let namespace = match place {
            Place::Lan => &self.lan,
            Place::Host(number) => &self.sites[number].host,
            Place::Neighbour(number) => &self.sites[number].neighbour,
            Place::Docker => &self.docker,
            Place::Server => &self.server,
        };
        within(namespace, run)
    }

    /// Gives a site these rows, as its book of ports does.
    pub fn publish(&self, number: usize, rows: &[Row], refused: &[Ipv4Addr]) {
        let (site, refused) = (&self.sites[number], BTreeSet::from_iter(refused.iter().copied()));
        let sites = (0..3).map(|number| host(number).into()).collect();
        let table = PortTable { rows: rows.to_vec(), site: host(number), sites, refused, ..PortTable::default() };
        within(&site.host, || {
            site.runtime.block_on(site.routes.firewall().set_ports(table)).unwrap();
            let before = std::mem::replace(&mut *site.rows.lock(), rows.to_vec());
            flows::end_outdated(&before, rows).unwrap();
        });
    }

    /// Moves the server by the steps of a handoff. What `meanwhile` sends waits at the source.
    pub fn move_to(&self, number: usize, meanwhile: impl FnOnce()) {
        let from = self.overlay.lock().owners[&SERVER];
        let (source, target) = (&self.sites[from], &self.sites[number]);
        within(&target.host, || target.runtime.block_on(target.routes.forget_stale(Address(SERVER))));
        source.route(SERVER, NextHop::Nowhere);
        let flows = within(&source.host, || outbound::of(RANGE, SERVER, true)).unwrap();
        meanwhile();
        // A packet that is still on its way after this only takes a shorter one.
        thread::sleep(Duration::from_millis(100));

        target.route(SERVER, NextHop::Nowhere);
        within(&source.host, || ip(&format!("link set server netns {}", target.host.thread)));
        attach(&target.host, &self.server, "server");
        within(&target.host, || outbound::adopt(RANGE, SERVER, &flows)).unwrap();
        let mut overlay = self.overlay.lock();
        overlay.owners.insert(SERVER, number);
        overlay.previous[number] = Some(from);
        drop(overlay);
        target.route(SERVER, NextHop::Here);
        source.route(SERVER, NextHop::Tunnel);
    }
}

impl Site {
    fn new(number: usize, lan: &Namespace, tunnel: &Tunnel) -> Self {
        let (host_namespace, container, run_dir) = (namespace(), namespace(), tempfile::tempdir().unwrap());
        let (routes, runtime) = within(&host_namespace, || {
            add_bridge(UPLINK, UPLINK_PORT, &format!("site{number}"), lan);
            ip(&format!("addr add {}/24 dev {UPLINK}", host(number)));
            ip(&format!("addr add 2001:db8::{}/64 dev {UPLINK} nodad", number + 1));
            ip("route add default via 192.0.2.9");
            let runtime = runtime();
            let routes = runtime.block_on(async {
                let firewall =
                    Firewall::new(RANGE).with_access(Access::default()).with_relay(run_dir.path(), start_relay);
                veth::open(&firewall).await.unwrap();
                Routes::open(RANGE).unwrap().with_firewall(&firewall).with_tunnel(tunnel).await
            });
            (routes, runtime)
        });
        within(lan, || ip(&format!("link set site{number} master lan up")));
        await_link(lan, &format!("site{number}"), "state forwarding");
        await_link(&host_namespace, UPLINK_PORT, "state forwarding");
        await_link(&host_namespace, UPLINK, "state UP");
        plug(&host_namespace, &container, "neighbour", neighbour(number));
        let rows = Mutex::default();
        Self { host: host_namespace, neighbour: container, routes, rows, runtime, _run_dir: run_dir }
    }

    fn route(&self, address: Ipv4Addr, next_hop: NextHop) {
        within(&self.host, || self.runtime.block_on(self.routes.set(Address(address), next_hop))).unwrap();
    }
}

/// Chooses each packet's next site as the daemons do. It has no notices of return paths, so the rules must do without them.
#[derive(Default)]
struct Overlay {
    owners: HashMap<Ipv4Addr, usize>,
    /// The site from which the server last came to each site.
    previous: [Option<usize>; 3],
    /// The site to which a site sends a reply, by the reply's protocol, source and destination.
    return_paths: HashMap<(usize, u8, [SocketAddr; 2]), usize>,
}

impl Overlay {
    fn next_site(&mut self, site: usize, packet: &[u8]) -> Option<usize> {
        let (protocol, [from, to]) = ends(packet)?;
        match [from, to].map(|end| self.owners.get(&RANGE.to_ipv4(end.ip())?).copied()) {
            [None, Some(owner)] if owner != site => {
                self.return_paths.insert((owner, protocol, [to, from]), site);
                Some(owner)
            }
            [_, Some(owner)] => Some(owner),
            [Some(_), None] => self.return_paths.get(&(site, protocol, [from, to])).copied().or(self.previous[site]),
            [None, None] => None,
        }
    }
}

/// The protocol, source and destination of a packet without options.
fn ends(packet: &[u8]) -> Option<(u8, [SocketAddr; 2])> {
    let four = |at: usize| Some(IpAddr::from(*packet.get(at..)?.first_chunk::<4>()?));
    let six = |at: usize| Some(IpAddr::from(*packet.get(at..)?.first_chunk::<16>()?));
    let port = |at: usize| Some(u16::from_be_bytes(*packet.get(at..)?.first_chunk()?));
    let (from, to, protocol, ports) =
        if packet.first()? >> 4 == 4 { (four(12)?, four(16)?, 9, 20) } else { (six(8)?, six(24)?, 6, 40) };
    Some((packet[protocol], [SocketAddr::new(from, port(ports)?), SocketAddr::new(to, port(ports + 2)?)]))
}

fn host(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 1 + u8::try_from(number).unwrap())
}

pub fn neighbour(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 50, 0, 10 + u8::try_from(number).unwrap())
}

fn start_relay(control: UnixListener) -> io::Result<()> {
    thread::Builder::new().spawn(move || relay::run(control)).map(drop)
}

/// A new namespace whose addresses are usable at once.
fn namespace() -> Namespace {
    let (namespace, ..) = Namespace::with_socket();
    within(&namespace, || {
        ip("link set lo up");
        crate::sysctl::set("net/ipv6/conf/default/accept_dad", "0").unwrap();
    });
    namespace
}

fn within<T: Send>(namespace: &Namespace, run: impl FnOnce() -> T + Send) -> T {
    let network = File::open(format!("/proc/{}/ns/net", namespace.thread)).unwrap();
    let entered = move || {
        setns(network, CloneFlags::CLONE_NEWNET).unwrap();
        run()
    };
    thread::scope(|scope| scope.spawn(entered).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Gives a site a network with Docker's rules, and returns a container on it.
fn docker_container(site: &Site) -> Namespace {
    const DEVICE: &str = "shop";
    let container = namespace();
    within(&site.host, || {
        add_bridge(DEVICE, "shop0", "eth0", &container);
        ip(&format!("addr add 172.18.0.1/16 dev {DEVICE}"));
        let rules = format!(
            "table ip docker {{\n\
             chain guard {{ type filter hook prerouting priority raw; ip daddr 172.18.0.2 iifname != {DEVICE} drop; }}\n\
             chain leave {{ type nat hook postrouting priority srcnat; ip saddr 172.18.0.0/16 oifname != {DEVICE} masquerade; }}\n}}\n"
        );
        site.runtime.block_on(nft::apply(&rules)).unwrap();
    });
    within(&container, || {
        ["link set eth0 up", "addr add 172.18.0.2/16 dev eth0", "route add default via 172.18.0.1"]
            .into_iter()
            .for_each(ip);
    });
    await_link(&site.host, "shop0", "state forwarding");
    await_link(&site.host, DEVICE, "state UP");
    await_link(&container, "eth0", "state UP");
    container
}

/// Adds a bridge with one port, a veth whose `peer` is in another namespace.
fn add_bridge(name: &str, port: &str, peer: &str, other: &Namespace) {
    ip(&format!("link add {name} up type bridge"));
    ip(&format!("link add {port} up master {name} type veth peer name {peer} netns {}", other.thread));
}

fn plug(host: &Namespace, container: &Namespace, veth: &str, address: Ipv4Addr) {
    within(host, || ip(&format!("link add {veth} type veth peer name eth0 netns {}", container.thread)));
    within(container, || {
        ip(&format!("link set eth0 address {} up", mac(Address(address))));
        ip(&format!("addr add {address}/16 dev eth0"));
        ip(&format!("addr add {}/64 dev eth0 nodad", RANGE.to_ipv6(address)));
        ip(&format!("route add default via {}", RANGE.gateway()));
        ip(&format!("-6 route add default via {}", RANGE.to_ipv6(RANGE.gateway())));
    });
    attach(host, container, veth);
}

fn attach(host: &Namespace, container: &Namespace, veth: &str) {
    within(host, || godwit_oci::endpoint::attach(veth, BRIDGE)).unwrap();
    await_link(host, veth, "state forwarding");
    await_link(container, "eth0", "state UP");
}

/// The kernel takes up to a second to notice a carrier, and drops packets until then.
fn await_link(namespace: &Namespace, name: &str, state: &str) {
    let has_state = |_| {
        let shown = Command::new("ip").args(["-details", "link", "show", name]).output().unwrap();
        thread::sleep(Duration::from_millis(10));
        String::from_utf8_lossy(&shown.stdout).contains(state)
    };
    assert!(within(namespace, || (0..3000).any(has_state)), "{name} has no {state}");
}
