//! The relay's process: it follows the daemon's messages, and keeps a listener for each port. One thread serves all.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use super::ways::Mesh;
use super::{Listener, Servers, Wanted, tcp, udp};
use crate::Protocol;

/// The pause after a failed `accept`, as for lack of descriptors.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Where one port leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub mesh: Arc<Mesh>,
    pub servers: Servers,
}

impl Target {
    /// The server for a port's `turn`-th client.
    pub fn choose(&self, turn: usize) -> Option<SocketAddrV4> {
        let chosen = &self.servers.chosen;
        chosen.get(turn.checked_rem(chosen.len())?).copied()
    }
}

/// Resolves when a server has lost its port.
pub(super) async fn dismissed(mut target: watch::Receiver<Target>, server: SocketAddrV4) {
    drop(target.wait_for(|target| !target.servers.kept.contains(&server)).await);
}

struct Port {
    target: watch::Sender<Target>,
    /// The task that owns the socket. A port without one refuses new clients.
    listening: Option<JoinHandle<()>>,
}

struct Ports {
    open: BTreeMap<Listener, Port>,
    connections: Arc<Semaphore>,
    flows: Arc<Semaphore>,
}

/// Relays until the daemon wants no port.
///
/// # Errors
/// If the runtime cannot start, or `control` is no socket.
pub fn run(control: std::os::unix::net::UnixListener) -> io::Result<()> {
    control.set_nonblocking(true)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let control = UnixListener::from_std(control)?;
        let [connections, flows] = [tcp::CONNECTIONS_MAX, udp::FLOWS_MAX].map(|most| Arc::new(Semaphore::new(most)));
        Ports { open: BTreeMap::new(), connections, flows }.obey(control).await;
        Ok(())
    })
}

async fn request(mut daemon: UnixStream) -> Option<(UnixStream, Vec<u8>)> {
    let mut bytes = Vec::new();
    daemon.read_to_end(&mut bytes).await.ok()?;
    (!bytes.is_empty()).then_some((daemon, bytes))
}

impl Ports {
    /// The daemon also keeps a silent connection, by whose end it learns of this process's.
    async fn obey(mut self, control: UnixListener) {
        let mut requests = FuturesUnordered::new();
        let (mut daemon, wanted) = loop {
            let (mut daemon, bytes) = tokio::select! {
                accepted = control.accept() => {
                    match accepted {
                        Ok((daemon, _)) => requests.push(request(daemon)),
                        Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                    }
                    continue;
                }
                Some(read) = requests.next() => match read {
                    Some(read) => read,
                    None => continue,
                },
            };
            match serde_json::from_slice::<Wanted>(&bytes) {
                // The daemon was killed in the middle of its message.
                Err(error) if error.is_eof() => {}
                Ok(wanted) if !wanted.ports.is_empty() && !self.makes_way_for(&wanted.release) => {
                    let problems = self.set(wanted).await;
                    drop(daemon.write_all(&serde_json::to_vec(&problems).unwrap_or_default()).await);
                }
                last => break (daemon, last.ok()),
            }
        };
        self.set(Wanted::default()).await;
        drop(control);
        if wanted.is_some_and(|wanted| wanted.ports.is_empty()) {
            drop(daemon.write_all(b"[]").await);
        }
    }

    /// Whether to leave the ports to another release's relay, which costs no TCP connection now.
    fn makes_way_for(&self, release: &str) -> bool {
        release != env!("CARGO_PKG_VERSION") && self.connections.available_permits() == tcp::CONNECTIONS_MAX
    }

    /// Returns the ports that cannot be bound. Closed ports are free by then.
    async fn set(&mut self, Wanted { mesh, ports, .. }: Wanted) -> Vec<String> {
        let wanted: BTreeMap<_, _> = ports.into_iter().collect();
        for (listener, port) in &mut self.open {
            if !wanted.get(listener).is_some_and(|servers| needs_socket(*listener, servers))
                && let Some(task) = port.listening.take()
            {
                task.abort();
                drop(task.await);
            }
        }
        self.open.retain(|listener, _| wanted.contains_key(listener));
        let Some(mesh) = mesh.map(Arc::new) else { return Vec::new() };
        let mut problems = Vec::new();
        for (listener, servers) in wanted {
            let Listener { protocol, at } = listener;
            if let Err(error) = self.open_port(listener, Target { mesh: Arc::clone(&mesh), servers }) {
                problems.push(format!("port {at}/{protocol} does not answer over IPv6: {error}"));
            }
        }
        problems
    }

    fn open_port(&mut self, listener: Listener, target: Target) -> io::Result<()> {
        let is_needed = needs_socket(listener, &target.servers);
        let closed = || Port { target: watch::Sender::new(target.clone()), listening: None };
        let port = self.open.entry(listener).or_insert_with(closed);
        port.target.send_if_modified(|old| std::mem::replace(old, target.clone()) != target);
        if is_needed && port.listening.is_none() {
            let (socket, target) = (bind(listener)?, port.target.subscribe());
            port.listening = Some(match listener.protocol {
                Protocol::Tcp => tokio::spawn(tcp::serve(tcp::listen(socket)?, target, Arc::clone(&self.connections))),
                Protocol::Udp => tokio::spawn(udp::serve(udp::listen(socket)?, target, Arc::clone(&self.flows))),
            });
        }
        Ok(())
    }
}

/// UDP flows share their port's socket, and TCP connections do not.
fn needs_socket(listener: Listener, servers: &Servers) -> bool {
    listener.protocol == Protocol::Udp || !servers.chosen.is_empty()
}

fn bind(Listener { protocol, at }: Listener) -> io::Result<Socket> {
    let is_tcp = protocol == Protocol::Tcp;
    let socket = Socket::new(Domain::IPV6, if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    socket.set_only_v6(true)?;
    socket.set_nonblocking(true)?;
    // For UDP the option would let other programs share the port.
    socket.set_reuse_address(is_tcp)?;
    // After a boot the host may get the port's address only later.
    socket.set_freebind_v6(true)?;
    socket.bind(&at.into())?;
    Ok(socket)
}
