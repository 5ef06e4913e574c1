//! The book in memory: the claims, their sockets, and the engine's containers that publish ports. It renders the port table.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::time::Instant;

use godwit_dataplane::ports::{PortTable, Row};
use godwit_dataplane::reservation::{PortReservation, check_addresses, check_ipv6};
use godwit_protocol::{Address, ContainerId};

use super::claims::{Claim, Claims, Key, key};
use super::ops::{BookedPort, PortConflict, PortOwners, Reason};
use super::sockets::{Sockets, conflict_of};
use crate::{Deploy, Port};

/// A container of the engine that publishes ports, here or at its entry sites.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resident {
    pub address: Address,
    /// Whether it has exited, and no interface answers for its address.
    pub is_stopped: bool,
    /// Whether it is a container of an earlier release that is still on Docker's network, so that Docker binds its ports.
    pub is_engine_bound: bool,
    /// Whether it sleeps, or may. The rules have then led its clients on loopback past Docker's proxy, which a sleep ends.
    pub is_sleeper: bool,
}

pub(super) struct BookState {
    pub owners: Box<dyn PortOwners>,
    pub claims: Claims,
    sockets: Sockets,
    pub residents: BTreeMap<ContainerId, Resident>,
    /// The addresses of the containers that the engine is starting.
    pub starting: Vec<Address>,
    /// The containers whose standby claims were stored, and have not been renewed since.
    pub unconfirmed: HashSet<ContainerId>,
    /// The rows that the kernel has, sorted by port.
    pub applied: Vec<Row>,
    /// The reason why the kernel lacks the latest rows.
    pub failure: Option<String>,
}

impl BookState {
    /// Binds the ports of stored claims.
    pub fn new(owners: Box<dyn PortOwners>, claims: Claims) -> Self {
        let applied = claims.in_force().filter(|claim| claim.leads()).map(|claim| claims.row(claim)).collect();
        let standby = claims.iter().filter(|claim| claim.reason == Reason::Standby);
        let unconfirmed = standby.map(|claim| claim.holder).collect();
        let (sockets, residents, starting, failure) = Default::default();
        let mut this = Self { owners, claims, sockets, residents, starting, unconfirmed, applied, failure };
        this.settle(Instant::now());
        this
    }

    /// Grants the ports that have no holder, and makes the sockets match.
    pub fn settle(&mut self, now: Instant) {
        self.claims.grant(&*self.owners);
        let is_engine_bound = |claim: &Claim| {
            claim.reason == Reason::Here && self.residents.get(&claim.holder).is_some_and(|it| it.is_engine_bound)
        };
        self.sockets.follow(self.claims.in_force().map(|claim| (claim, is_engine_bound(claim))), now);
        // A program that has bound a former port while the daemon was down keeps it.
        let forwards = self.claims.in_force().filter(|claim| claim.reason == Reason::Left).map(Claim::key);
        let lost: HashSet<Key> = forwards.filter(|port| !self.sockets.has(*port)).collect();
        self.claims.close_forwards(&lost);
    }

    /// Records a container of the engine. Its ports wait until [`Self::settle`].
    pub fn add(&mut self, deploy: &Deploy, claims: Vec<Claim>, is_engine_bound: bool) {
        self.claims.replace(|claim| claim.is(deploy.container, Reason::Here), claims);
        self.residents.remove(&deploy.container);
        if !deploy.ports.is_empty() {
            let is_sleeper = deploy.options.host.sleep_after_ms.is_some();
            let resident = Resident { address: deploy.address, is_stopped: false, is_engine_bound, is_sleeper };
            self.residents.insert(deploy.container, resident);
        }
    }

    /// As [`Self::add`], but changes nothing if the container cannot have a port that it did not claim before.
    pub fn add_whole(&mut self, deploy: &Deploy, is_engine_bound: bool) -> Result<(), (Port, PortConflict)> {
        let (container, claims) = (deploy.container, Claim::all_of(deploy, Reason::Here));
        let is_known = |new: &&Claim| {
            let mut known = self.claims.iter().filter(|claim| claim.is(container, Reason::Here));
            known.any(|claim| claim.key() == new.key() && claim.addresses == new.addresses)
        };
        let new: Vec<Claim> = claims.iter().filter(|claim| !is_known(claim)).cloned().collect();
        // Binding is the test for IPv4.
        let refusal = |claim: &Claim| Some((claim.port, self.obstacle(container, claim.port, &claim.addresses)?));
        new.iter().find_map(refusal).map_or(Ok(()), Err)?;
        let before = (self.claims.clone(), self.residents.clone());
        self.add(deploy, claims, is_engine_bound);
        self.settle(Instant::now());
        let Some(refusal) = new.iter().find_map(|claim| Some((claim.port, self.conflict_of(claim)?))) else {
            return Ok(());
        };
        (self.claims, self.residents) = before;
        Err(refusal)
    }

    /// Ends the claims of a container that the engine no longer has.
    pub fn remove(&mut self, container: ContainerId) {
        self.claims.end(|claim| claim.is(container, Reason::Here));
        self.residents.remove(&container);
    }

    /// Keeps the open ports of a container that runs elsewhere now.
    pub fn note_left(&mut self, container: ContainerId) {
        let open = self.claims.iter().filter(|it| it.is(container, Reason::Here) && self.conflict_of(it).is_none());
        let left: Vec<_> = open.map(|claim| Claim { reason: Reason::Left, ..claim.clone() }).collect();
        let ports: HashSet<Key> = left.iter().map(Claim::key).collect();
        self.claims.replace(|claim| claim.reason == Reason::Left && ports.contains(&claim.key()), left);
    }

    /// Ends what a container's arrival would have fallen back to: the forwards of its ports, and its standby's claims.
    pub fn note_running(&mut self, container: ContainerId) {
        let held = self.claims.iter().filter(|claim| claim.is(container, Reason::Here) && claim.is_granted);
        let ports: HashSet<Key> = held.map(Claim::key).collect();
        self.claims
            .end(|it| it.reason == Reason::Left && ports.contains(&it.key()) || it.is(container, Reason::Standby));
        self.residents.entry(container).and_modify(|resident| resident.is_stopped = false);
    }

    /// What a container's claim waits for.
    pub fn conflict_of(&self, claim: &Claim) -> Option<PortConflict> {
        self.claims.rival(claim.holder, &claim.port, &*self.owners).or_else(|| self.sockets.conflict(claim.key()))
    }

    /// What would keep a container from a port, if it claimed that now.
    pub fn conflict(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict> {
        self.obstacle(container, port, addresses).or_else(|| {
            let tried = if self.sockets.has(key(&port)) { None } else { PortReservation::new(port, addresses).err() };
            tried.map(conflict_of)
        })
    }

    /// As [`Self::conflict`], without trying the port over IPv4.
    fn obstacle(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict> {
        // The relay binds the IPv6 side of each row.
        let is_ours = self.sockets.has(key(&port)) || self.is_applied(key(&port));
        let tried = || {
            check_addresses(port, addresses).and_then(|()| if is_ours { Ok(()) } else { check_ipv6(port, addresses) })
        };
        self.claims.rival(container, &port, &*self.owners).or_else(|| tried().err().map(conflict_of))
    }

    fn is_applied(&self, port: Key) -> bool {
        self.applied.binary_search_by_key(&port, |row| (row.protocol, row.port)).is_ok()
    }

    /// Each container's first claim to each port. A former port is listed only while it is forwarded.
    pub fn lines(&self) -> Vec<BookedPort> {
        let in_force = self.claims.in_force().filter(|claim| claim.reason == Reason::Left);
        let (forwarded, mut listed) = (in_force.map(Claim::key).collect::<HashSet<_>>(), HashSet::new());
        let claims =
            self.claims.iter().filter(|claim| claim.reason != Reason::Left || forwarded.contains(&claim.key()));
        let line = |claim: &Claim| {
            let failure = || self.failure.clone().filter(|_| claim.leads() && !self.is_applied(claim.key()));
            let conflict = if claim.reason == Reason::Left { None } else { self.conflict_of(claim) };
            BookedPort {
                holder: claim.holder,
                port: claim.port,
                addresses: claim.addresses.clone(),
                reason: claim.reason,
                conflict: conflict.or_else(|| failure().map(PortConflict::Failed)),
            }
        };
        claims.filter(|claim| listed.insert((claim.holder, claim.key()))).map(line).collect()
    }

    /// The port table; none until the daemon has given the site's address.
    pub fn table(&self) -> Option<PortTable> {
        // Docker lends a stopped container's port to the host, and binds it at the start, where the relay would be in its way.
        let is_lent = |claim: &Claim| {
            let resident = self.residents.get(&claim.holder).filter(|_| claim.reason == Reason::Here);
            resident.is_some_and(|it| it.is_engine_bound && (it.is_stopped || self.starting.contains(&it.address)))
        };
        let open = self.claims.in_force().filter(|it| it.leads() && self.sockets.has(it.key()) && !is_lent(it));
        let is_proxied = |claim: &&Claim| {
            let resident = self.residents.get(&claim.holder).filter(|_| claim.reason == Reason::Here);
            resident.is_some_and(|it| it.is_engine_bound && !it.is_sleeper)
        };
        Some(PortTable {
            site: self.claims.site?,
            sites: self.claims.sites.clone(),
            rows: open.map(|claim| self.claims.row(claim)).collect(),
            refused: self.residents.values().filter(|it| it.is_stopped).map(|it| it.address.0).collect(),
            engine_bound: self.sockets.engine_bound().collect(),
            proxied: self.claims.in_force().filter(is_proxied).map(Claim::key).collect(),
        })
    }
}
