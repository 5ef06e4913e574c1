//! Decides which container has each host port, from the claims to it.
//!
//! A port stays with its holder for as long as that has any firm claim, and then passes to the first container that waits. The claim
//! of a container that has left is not firm: it keeps only other tenants and operators away, so that they do not get its clients.
//! A new deployment of the site's own is exempt even from that, because a guest must not hold a port for ever.
//!
//! Invariant: knows nothing of sockets, disks or clocks.

use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr};

use godwit_dataplane::ports::{Pool, Row, Server};
use godwit_protocol::ContainerId;
use serde::{Deserialize, Serialize};

use super::ops::{PortConflict, PortOwners, Reason, Servers, Substitute, WantedPort, WantedPorts};
use crate::{Deploy, Port, Protocol};

/// A host port, whatever its addresses.
pub(super) type Key = (Protocol, u16);

pub(super) const fn key(port: &Port) -> Key {
    (port.protocol, port.site)
}

/// One reason of one container to have a host port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub holder: ContainerId,
    pub reason: Reason,
    pub port: Port,
    pub addresses: Vec<IpAddr>,
    pub servers: Servers,
    /// Whether its container has the port. For one that has left: whether the port is still forwarded.
    pub is_granted: bool,
}

impl Claim {
    /// The claims to the ports that answer where a container runs.
    pub fn all_of(deploy: &Deploy, reason: Reason) -> Vec<Self> {
        let claim = |port: Port| Self {
            holder: deploy.container,
            reason,
            port,
            addresses: port.limited_to(&deploy.options.network),
            servers: Servers::Container(deploy.address),
            is_granted: false,
        };
        deploy.local_ports().into_iter().map(claim).collect()
    }

    pub const fn key(&self) -> Key {
        key(&self.port)
    }

    pub fn is(&self, holder: ContainerId, reason: Reason) -> bool {
        (self.holder, self.reason) == (holder, reason)
    }

    fn is_firm(&self) -> bool {
        self.reason != Reason::Left
    }

    fn holds(&self) -> bool {
        self.is_firm() && self.is_granted
    }

    /// Whether the port leads to its container.
    pub fn leads(&self) -> bool {
        self.is_granted && self.reason != Reason::Standby
    }
}

/// All that the book stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// Sorted by port, then by reason, then by age.
    list: Vec<Claim>,
    /// Each with whether it gets new connections. It keeps its open ones until it is removed.
    substitutes: Vec<(Substitute, bool)>,
    /// This site's address, once the daemon has given it.
    pub site: Option<Ipv4Addr>,
    pub sites: BTreeSet<IpAddr>,
}

impl Claims {
    pub fn iter(&self) -> impl Iterator<Item = &Claim> {
        self.list.iter()
    }

    /// The part that outlasts a reboot. Forwards end, and the daemon chooses the members of fleets again.
    pub fn after_reboot(&self) -> Self {
        let lasting = |claim: &Claim| Claim {
            is_granted: claim.holds(),
            servers: match claim.servers {
                Servers::Container(address) => Servers::Container(address),
                Servers::Fleet(_) => Servers::Fleet(Pool::default()),
            },
            ..claim.clone()
        };
        Self { list: self.list.iter().map(lasting).collect(), site: self.site, ..Self::default() }
    }

    /// Puts new claims in place of others. A container keeps a port that it has.
    pub fn replace(&mut self, is_replaced: impl Fn(&Claim) -> bool, new: Vec<Claim>) {
        let held: HashSet<_> = self.list.iter().filter(|it| it.holds()).map(|it| (it.holder, it.key())).collect();
        self.list.retain(|claim| !is_replaced(claim));
        for mut claim in new {
            claim.is_granted |= held.contains(&(claim.holder, claim.key()));
            self.list.push(claim);
        }
        self.list.sort_by_key(|claim| (claim.key(), claim.reason));
    }

    /// Removes claims, and says whether there were any.
    pub fn end(&mut self, has_ended: impl Fn(&Claim) -> bool) -> bool {
        let before = self.list.len();
        self.list.retain(|claim| !has_ended(claim));
        self.list.len() < before
    }

    pub fn set_wanted(&mut self, WantedPorts { ports, substitutes, source, hosts }: WantedPorts) {
        let claim = |WantedPort { holder, port, addresses, servers }| Claim {
            holder,
            reason: Reason::Wanted,
            port,
            addresses,
            servers,
            is_granted: false,
        };
        self.replace(|claim| claim.reason == Reason::Wanted, ports.into_iter().map(claim).collect());
        self.substitutes.retain(|(known, _)| !substitutes.contains(known));
        self.substitutes.iter_mut().for_each(|(_, is_chosen)| *is_chosen = false);
        self.substitutes.extend(substitutes.into_iter().map(|substitute| (substitute, true)));
        (self.site, self.sites) = (Some(source), hosts);
    }

    /// Stops forwarding these ports for containers that have left. Their claims stay.
    pub fn close_forwards(&mut self, ports: &HashSet<Key>) {
        let closed = self.list.iter_mut().filter(|claim| !claim.is_firm() && ports.contains(&claim.key()));
        closed.for_each(|claim| claim.is_granted = false);
    }

    /// Ends what the ledger no longer has, and gives each port that has no holder to the first container that may have it.
    pub fn grant(&mut self, owners: &dyn PortOwners) {
        self.list.retain(|claim| claim.reason == Reason::Here || owners.is_registered(claim.holder));
        self.substitutes.retain(|(substitute, _)| owners.is_registered(substitute.container));
        for page in self.list.chunk_by_mut(|one, next| one.key() == next.key()) {
            let may_have = |it: &&Claim| it.is_firm() && rival_in(page, it.holder, &it.port, owners).is_none();
            let holder = page.iter().find(|it| it.holds()).or_else(|| page.iter().find(may_have)).map(|it| it.holder);
            for claim in page.iter_mut().filter(|claim| claim.is_firm()) {
                claim.is_granted = Some(claim.holder) == holder;
            }
        }
        // A home or entry port that is withdrawn closes, and does not fall back to a container that has left.
        let wanted = self.list.iter().filter(|claim| claim.reason == Reason::Wanted && claim.is_granted);
        let wanted: HashSet<Key> = wanted.map(Claim::key).collect();
        self.end(|claim| !claim.is_firm() && wanted.contains(&claim.key()));
    }

    /// The claim that keeps a container from a port.
    pub fn rival(&self, taker: ContainerId, port: &Port, owners: &dyn PortOwners) -> Option<PortConflict> {
        let rest = &self.list[self.list.partition_point(|claim| claim.key() < key(port))..];
        rival_in(&rest[..rest.partition_point(|claim| claim.key() == key(port))], taker, port, owners)
    }

    /// For each port that needs a socket, the claim that says at which addresses.
    pub fn in_force(&self) -> impl Iterator<Item = &Claim> {
        let pages = self.list.chunk_by(|one, next| one.key() == next.key());
        pages.filter_map(|page| page.iter().find(|it| it.leads()).or_else(|| page.iter().find(|it| it.is_granted)))
    }

    pub fn row(&self, claim: &Claim) -> Row {
        let server = |container, address| Server { container, address, port: claim.port.container };
        let mut pool = match &claim.servers {
            Servers::Container(address) => Pool::from(server(claim.holder, *address)),
            Servers::Fleet(pool) => pool.clone(),
        };
        for (substitute, is_chosen) in self.substitutes.iter().filter(|(it, _)| it.of == claim.holder) {
            let server = server(substitute.container, substitute.address);
            pool.members.push(server);
            if *is_chosen {
                (pool.serving, pool.chosen) = (vec![server], vec![server]);
            }
        }
        Row { protocol: claim.port.protocol, port: claim.port.site, addresses: claim.addresses.clone(), pool }
    }
}

/// As [`Claims::rival`], among the claims to that port.
fn rival_in(page: &[Claim], taker: ContainerId, port: &Port, owners: &dyn PortOwners) -> Option<PortConflict> {
    let conflict = |claim: &Claim| PortConflict::Container { holder: claim.holder, reason: claim.reason };
    if let Some(held) = page.iter().find(|claim| claim.holds()) {
        return (held.holder != taker).then(|| conflict(held));
    }
    if owners.is_godwits(port) && !owners.owner(taker).is_sites_own {
        return Some(PortConflict::Godwit);
    }
    let former = page.iter().find(|claim| !claim.is_firm() && claim.holder != taker)?;
    let owner = owners.owner(taker);
    let is_exempt = owner.is_sites_own && !owners.is_registered(taker);
    (!is_exempt && !owners.owner(former.holder).zone.has_owner_of(owner.zone)).then(|| conflict(former))
}
