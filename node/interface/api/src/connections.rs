//! Bounds a listener's connections that serve no authenticated request. `shares` bounds the others.
//!
//! Invariant: a listener never stops accepting. When it is full, it closes the oldest connection of the host with the most.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio_util::sync::CancellationToken;

/// Connections of one listener that are idle, in their handshake, or serve an anonymous request.
const ANONYMOUS_MAX: usize = 256;

/// Hosts with up to this many connections rank alike, so that a client with many addresses loses its old connections
/// before a browser or a proxy loses its new ones.
const MODEST: usize = 16;

/// The host that has an address. One host has a whole /64.
pub(super) fn host_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & !u128::from(u64::MAX)).into(),
        address => address,
    }
}

/// The open connections of one listener.
#[derive(Clone)]
pub struct Connections(Arc<Mutex<Table>>);

struct Table {
    capacity: usize,
    next: u64,
    open: HashMap<u64, OpenConnection>,
}

struct OpenConnection {
    /// None on the UNIX socket.
    host: Option<IpAddr>,
    /// The time from which its age counts.
    since: Instant,
    authenticated_requests: usize,
    closing: CancellationToken,
}

/// A handle of one connection, which each of its requests has as an extension.
#[derive(Clone)]
pub struct Connection {
    all: Connections,
    id: u64,
    closing: CancellationToken,
}

/// A request in progress. Dropping it makes its connection an idle one.
pub struct InProgress {
    connection: Connection,
    is_authenticated: bool,
}

impl Connections {
    /// A table that takes at most an eighth of the process's descriptors, so that the ledger can always open its files.
    #[allow(clippy::new_without_default)] // It reads a limit of the process.
    pub fn new() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
        Self::with_capacity(descriptors.map_or(ANONYMOUS_MAX, |limit| ANONYMOUS_MAX.min(limit / 8)))
    }

    fn with_capacity(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Table { capacity, next: 0, open: HashMap::new() })))
    }

    /// Adds a connection, and closes those beyond the capacity.
    pub fn add(&self, from: Option<IpAddr>) -> Connection {
        let (mut table, closing) = (self.0.lock(), CancellationToken::new());
        table.next += 1;
        let (id, host, since) = (table.next, from.map(host_of), Instant::now());
        table.open.retain(|_, one| !one.closing.is_cancelled());
        table.open.insert(id, OpenConnection { host, since, authenticated_requests: 0, closing: closing.clone() });
        while let Some(surplus) = table.surplus().and_then(|id| table.open.remove(&id)) {
            surplus.closing.cancel();
        }
        Connection { all: self.clone(), id, closing }
    }
}

impl Table {
    /// The connection to close, if there are too many.
    fn surplus(&self) -> Option<u64> {
        let anonymous = || self.open.iter().filter(|(_, one)| one.authenticated_requests == 0);
        anonymous().nth(self.capacity)?;
        let mut of_host = HashMap::<_, usize>::new();
        anonymous().for_each(|(_, one)| *of_host.entry(one.host).or_default() += 1);
        anonymous().map(|(id, one)| (Reverse(of_host[&one.host].max(MODEST)), one.since, *id)).min().map(|(.., id)| id)
    }
}

impl Connection {
    /// The token that closes the connection. Its task cancels it too when it ends.
    pub fn closing(&self) -> CancellationToken {
        self.closing.clone()
    }

    /// Begins an authenticated request, during which the connection is not closed for another.
    pub fn authenticated(&self) -> InProgress {
        self.change(|open| open.authenticated_requests += 1);
        InProgress { connection: self.clone(), is_authenticated: true }
    }

    /// Begins an anonymous request, which for `grace` takes precedence over its host's new connections.
    pub fn anonymous(&self, grace: Duration) -> InProgress {
        self.change(|open| open.since = Instant::now() + grace);
        InProgress { connection: self.clone(), is_authenticated: false }
    }

    fn change(&self, change: impl FnOnce(&mut OpenConnection)) {
        self.all.0.lock().open.entry(self.id).and_modify(change);
    }
}

impl Drop for InProgress {
    fn drop(&mut self) {
        self.connection.change(|open| {
            open.authenticated_requests -= usize::from(self.is_authenticated);
            open.since = Instant::now();
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(all: &Connections, count: usize, address: fn(usize) -> String) -> Vec<Connection> {
        (0..count).map(|n| all.add(address(n).parse().ok())).collect()
    }

    fn open(connections: &[Connection]) -> usize {
        connections.iter().filter(|one| !one.closing.is_cancelled()).count()
    }

    #[test]
    fn a_host_displaces_only_its_own_connections() {
        let all = Connections::with_capacity(64);
        let other = add(&all, 20, |_| "192.0.2.1".into());
        let greedy = add(&all, 500, |n| format!("2001:db8::{n}"));
        assert_eq!((open(&other), open(&greedy)), (20, 44));
    }

    #[test]
    fn many_addresses_displace_neither_authenticated_requests_nor_a_proxys_new_connections() {
        let all = Connections::with_capacity(64);
        let streams = add(&all, 40, |_| "192.0.2.1".into());
        let _requests: Vec<_> = streams.iter().map(Connection::authenticated).collect();
        add(&all, 200, |n| format!("198.51.100.{n}"));
        let new = add(&all, 8, |_| "192.0.2.1".into());
        assert_eq!((open(&streams), open(&new)), (40, 8));
    }

    #[test]
    fn requests_in_their_grace_yield_only_to_other_hosts() {
        let all = Connections::with_capacity(64);
        let busy = add(&all, 64, |_| "192.0.2.1".into());
        let _requests: Vec<_> = busy.iter().map(|one| one.anonymous(Duration::from_secs(3600))).collect();
        let (own, other) = (add(&all, 5, |_| "192.0.2.1".into()), add(&all, 5, |_| "192.0.2.2".into()));
        assert_eq!((open(&busy), open(&own), open(&other)), (59, 0, 5));
    }
}
