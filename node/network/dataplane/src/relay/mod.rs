//! Answers this site's [ports](crate::ports) over IPv6, by one process that outlives the daemon.
//!
//! DNAT cannot lead an IPv6 client to a server that listens only on IPv4, and no site knows on which addresses a server listens.
//! So the relay accepts each connection, and tries the container's addresses in turn (`ways`). Its own connection follows the
//! container's route like any other, and so survives a move.
//!
//! The daemon sends the whole wanted state over a Unix socket, and the relay answers with the ports that it cannot bind.
//!
//! Invariant: the relay runs only while the site has a port that leads to a container.
//! Invariant: no client appears to a container under an address of loopback or of the mesh's range.

mod process;
pub(crate) mod rules;
mod tcp;
#[cfg(test)]
mod tests;
mod udp;
mod ways;

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV4, SocketAddrV6};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use godwit_os::deadline::scaled;
pub use process::run;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::ports::{PortTable, Row, Server};
use crate::{Protocol, Range, ipv6};

/// The relay's socket in the site's `run_dir`.
const SOCKET: &str = "relay.sock";

/// A relay answers within milliseconds, and a new one within seconds on a busy machine.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The pause before a dead relay is replaced, or a taken port is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// Starts a process that calls [`run`] with this socket.
pub type Start = fn(UnixListener) -> io::Result<()>;

/// The daemon's message to the relay. A relay of an earlier release may read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Wanted {
    /// The daemon's version.
    release: String,
    /// `None` without ports.
    mesh: Option<ways::Mesh>,
    ports: Vec<(Listener, Servers)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Listener {
    protocol: Protocol,
    at: SocketAddrV6,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Servers {
    /// Those that keep their connections.
    kept: Vec<SocketAddrV4>,
    /// Those that get new connections.
    chosen: Vec<SocketAddrV4>,
}

impl Wanted {
    fn of(range: Range, table: &PortTable) -> Self {
        let mut ports = BTreeMap::new();
        for row in table.rows.iter().filter(|row| !table.engine_bound.contains(&(row.protocol, row.port))) {
            let servers = Servers::of(row, table);
            for address in ipv6_addresses(row) {
                let listener = Listener { protocol: row.protocol, at: SocketAddrV6::new(address, row.port, 0, 0) };
                ports.entry(listener).or_insert_with(|| servers.clone());
            }
        }
        ports.retain(|_, servers| !servers.kept.is_empty());
        let sites = table.sites.iter().filter_map(as_ipv6).collect();
        let mesh = ways::Mesh { range, has_ipv6: ipv6::is_enabled(), site: table.source(range), sites };
        let mesh = (!ports.is_empty()).then_some(mesh);
        Self { release: env!("CARGO_PKG_VERSION").to_owned(), mesh, ports: ports.into_iter().collect() }
    }
}

impl Servers {
    fn of(Row { protocol, pool, .. }: &Row, table: &PortTable) -> Self {
        let kept = if *protocol == Protocol::Tcp { &pool.members } else { &pool.serving };
        let chosen = pool.chosen.iter().filter(|server| !table.refused.contains(&server.address.0));
        Self { kept: kept.iter().map(Server::endpoint).collect(), chosen: chosen.map(Server::endpoint).collect() }
    }
}

fn ipv6_addresses(Row { addresses, .. }: &Row) -> Vec<Ipv6Addr> {
    if addresses.is_empty() { vec![Ipv6Addr::UNSPECIFIED] } else { addresses.iter().filter_map(as_ipv6).collect() }
}

const fn as_ipv6(address: &IpAddr) -> Option<Ipv6Addr> {
    if let IpAddr::V6(six) = address { Some(*six) } else { None }
}

/// The daemon's handle to the relay. The process goes on when this is dropped.
#[derive(Debug)]
pub struct Relay {
    shared: Arc<Shared>,
    /// None until the first table.
    keeper: std::sync::OnceLock<AbortOnDropHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    socket: PathBuf,
    range: Range,
    start: Start,
    /// None until the first table. It is locked during each exchange with the relay.
    wanted: Mutex<Option<Wanted>>,
    problems: parking_lot::Mutex<Vec<String>>,
    changed: Notify,
}

impl Relay {
    /// A relay that is running already keeps its ports until the first table is set.
    pub(crate) fn new(run_dir: &Path, range: Range, start: Start) -> Self {
        let (wanted, problems, changed) = Default::default();
        let shared = Shared { socket: run_dir.join(SOCKET), range, start, wanted, problems, changed };
        Self { shared: Arc::new(shared), keeper: std::sync::OnceLock::new() }
    }

    /// Opens these ports over IPv6, and closes all others with their connections. What fails is tried again in the background.
    pub(crate) async fn set(&self, table: &PortTable) {
        let wanted = if has_address() { Wanted::of(self.shared.range, table) } else { Wanted::default() };
        let mut current = self.shared.wanted.lock().await;
        if current.as_ref() != Some(&wanted) {
            // If this call is cancelled, the next one tells the relay again.
            *current = None;
            self.shared.apply(&wanted).await;
            *current = Some(wanted);
            self.keeper.get_or_init(|| AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self.shared).keep())));
            self.shared.changed.notify_one();
        }
    }

    /// The ports that do not answer over IPv6, in words for an operator.
    pub fn problems(&self) -> Vec<String> {
        self.shared.problems.lock().clone()
    }
}

/// Ends the relay of a site whose daemon is not running, if there is one.
pub async fn stop(run_dir: &Path) -> io::Result<()> {
    let socket = run_dir.join(SOCKET);
    if let Ok(relay) = UnixStream::connect(&socket).await {
        exchange(relay, &Wanted::default()).await?;
    }
    drop(std::fs::remove_file(socket));
    Ok(())
}

impl Shared {
    /// Replaces a relay that has died, and tries failed ports again.
    async fn keep(self: Arc<Self>) {
        loop {
            let has_ports = self.wanted.lock().await.as_ref().is_some_and(|wanted| !wanted.ports.is_empty());
            let is_well = self.problems.lock().is_empty();
            let trouble = async {
                if is_well && let Ok(mut relay) = UnixStream::connect(&self.socket).await {
                    // The relay sends nothing unasked.
                    drop(relay.read_u8().await);
                }
                sleep(RETRY).await;
            };
            tokio::select! {
                () = self.changed.notified() => continue,
                () = trouble, if has_ports || !is_well => {}
            }
            let wanted = self.wanted.lock().await;
            if let Some(wanted) = &*wanted {
                self.apply(wanted).await;
            }
        }
    }

    async fn apply(&self, wanted: &Wanted) {
        // A relay ends without an answer to make way for that of another release.
        let told = match self.tell(wanted).await {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => self.tell(wanted).await,
            told => told,
        };
        let problems =
            told.unwrap_or_else(|error| vec![format!("no port answers over IPv6: the relay fails: {error}")]);
        let before = std::mem::replace(&mut *self.problems.lock(), problems.clone());
        problems.iter().filter(|problem| !before.contains(problem)).for_each(|problem| tracing::warn!("{problem}"));
    }

    async fn tell(&self, wanted: &Wanted) -> io::Result<Vec<String>> {
        let relay = match UnixStream::connect(&self.socket).await {
            Ok(relay) => relay,
            Err(error) if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                return Err(error);
            }
            Err(_) if wanted.ports.is_empty() => return Ok(Vec::new()),
            Err(_) => {
                drop(std::fs::remove_file(&self.socket));
                let control = UnixListener::bind(&self.socket)?;
                std::fs::set_permissions(&self.socket, Permissions::from_mode(0o600))?;
                (self.start)(control)?;
                UnixStream::connect(&self.socket).await?
            }
        };
        exchange(relay, wanted).await
    }
}

/// Each side sends JSON, and then closes its direction.
async fn exchange(mut relay: UnixStream, wanted: &Wanted) -> io::Result<Vec<String>> {
    let (request, mut answer) = (serde_json::to_vec(wanted)?, Vec::new());
    let talk = async {
        relay.write_all(&request).await?;
        relay.shutdown().await?;
        relay.read_to_end(&mut answer).await
    };
    timeout(scaled(ANSWER_MAX), talk).await??;
    Ok(serde_json::from_slice(&answer)?)
}

/// Whether the host has any IPv6 address, be it only `::1`.
fn has_address() -> bool {
    std::fs::read("/proc/thread-self/net/if_inet6").is_ok_and(|listing| !listing.is_empty())
}
