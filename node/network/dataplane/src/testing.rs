//! Helpers for network tests, which run in network namespaces of their own and need root.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use super::tunnel::{Exit, Tunnel};
use super::{BRIDGE, Range, ipv6, sysctl};

pub const RANGE: Range =
    Range { network: Ipv4Addr::new(10, 50, 0, 0), prefix: 16, six: Ipv6Addr::new(0xfd00, 0x67, 0, 0, 0, 0, 0, 0) };

/// A network namespace of its own, for as long as this is there.
pub struct Namespace {
    pub thread: i32,
    _stays: mpsc::Sender<()>,
}

impl Namespace {
    /// And a socket in it, once it has an address.
    pub fn with_socket() -> (Self, mpsc::Receiver<UdpSocket>, mpsc::Sender<SocketAddr>) {
        let (stays, goes) = mpsc::channel::<()>();
        let (tell, told) = mpsc::channel();
        let (bind, bound) = mpsc::channel::<SocketAddr>();
        let (give, given) = mpsc::channel();
        thread::spawn(move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
            tell.send(nix::unistd::gettid().as_raw()).expect("awaited");
            while let Ok(address) = bound.recv() {
                give.send(UdpSocket::bind(address).expect("it has the address")).expect("awaited");
            }
            // Ends when the sender does.
            let _ = goes.recv();
        });
        (Self { thread: told.recv().expect("it starts"), _stays: stays }, given, bind)
    }
}

/// In this thread's network namespace.
pub fn ip(line: &str) {
    let ran = Command::new("ip").args(line.split_whitespace()).output().expect("iproute2 is there");
    assert!(ran.status.success(), "ip {line}: {}", String::from_utf8_lossy(&ran.stderr));
}

pub fn in_namespace_of(namespace: &Namespace, line: &str) {
    let run = format!("-t {} -n ip {line}", namespace.thread);
    let ran = Command::new("nsenter").args(run.split_whitespace()).output().expect("util-linux is there");
    assert!(ran.status.success(), "nsenter {run}: {}", String::from_utf8_lossy(&ran.stderr));
}

/// What happens in another network namespace.
pub fn inside<T: Send + 'static>(
    namespace: &Namespace,
    run: impl FnOnce() -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    let network = File::open(format!("/proc/{}/ns/net", namespace.thread)).expect("it lives");
    thread::spawn(move || {
        nix::sched::setns(network, nix::sched::CloneFlags::CLONE_NEWNET).expect("root may enter it");
        run()
    })
}

/// Makes this thread a site, with nothing but a bridge for containers.
pub fn become_site() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("root may make a network namespace");
    // Before there are devices, which take the defaults.
    for (name, value) in [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/default/rp_filter", "0")] {
        sysctl::set(&format!("net/ipv4/{name}"), value).expect("it is this namespace's own");
    }
    ip(&format!("link add {BRIDGE} type bridge"));
    ip(&format!("link set {BRIDGE} address 02:00:00:00:00:01 up"));
    ip(&format!("addr add 10.50.0.1/16 dev {BRIDGE}"));
    ip(&format!("addr add {}/64 dev {BRIDGE} nodad", RANGE.to_ipv6(RANGE.gateway())));
    ipv6::forward().and_then(|()| ipv6::open()).expect("it is this namespace's own");
}

/// Makes this thread's network namespace a site: a client at 192.0.2.2 on one side, a container at 10.50.0.2 on its bridge.
pub fn connect(client: &Namespace, container: &Namespace) {
    ip(&format!("link add c0 type veth peer name c1 netns {}", client.thread));
    ip(&format!("link add k0 type veth peer name k1 netns {}", container.thread));
    ip(&format!("link add {BRIDGE} type bridge"));
    ip(&format!("link set k0 master {BRIDGE} up"));
    ip(&format!("link set {BRIDGE} up"));
    ip("link set c0 up");
    ip("addr add 192.0.2.1/24 dev c0");
    ip(&format!("addr add 10.50.0.1/16 dev {BRIDGE}"));
    for (namespace, device, address, gateway) in
        [(client, "c1", "192.0.2.2/24", "192.0.2.1"), (container, "k1", "10.50.0.2/16", "10.50.0.1")]
    {
        in_namespace_of(namespace, &format!("link set {device} up"));
        in_namespace_of(namespace, &format!("addr add {address} dev {device}"));
        in_namespace_of(namespace, &format!("route add default via {gateway}"));
    }
    for (name, value) in [("ip_forward", "1"), ("conf/all/rp_filter", "0"), ("conf/c0/rp_filter", "0")] {
        sysctl::set(&format!("net/ipv4/{name}"), value).expect("it is this namespace's own");
    }
}

/// Somebody with a veth pair to this thread's network namespace, or on its bridge, whose gateway is `gateway`.
pub fn neighbour(cable: &str, address: &str, gateway: &str) -> (Namespace, UdpSocket) {
    let (namespace, sockets, binds) = Namespace::with_socket();
    ip(&format!("link add {cable} type veth peer name eth0 netns {}", namespace.thread));
    ip(&format!("link set {cable} up"));
    in_namespace_of(&namespace, "link set eth0 up");
    // Over IPv6 an address is looked into for a second before it may be used.
    let (family, at_once) = if address.contains(':') { ("-6", "nodad") } else { ("-4", "") };
    in_namespace_of(&namespace, &format!("{family} addr add {address} dev eth0 {at_once}"));
    in_namespace_of(&namespace, &format!("{family} route add default via {gateway}"));
    let own: IpAddr = address.split('/').next().and_then(|own| own.parse().ok()).expect("an address");
    binds.send(SocketAddr::from((own, 7777))).expect("it listens");
    let socket = sockets.recv().expect("bound");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("set");
    (namespace, socket)
}

/// A runtime whose tasks go on while this thread waits for a socket.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime")
}

/// Puts into a tunnel what comes out of another.
pub async fn join(mut leaving: Exit, tunnel: Tunnel) {
    while let Some(packet) = leaving.recv().await {
        tunnel.arrive([packet]).await;
    }
}
