//! Reachability: other sites connect to this one at its own addresses, or through members that relay for it.
//!
//! ```text
//!  hidden site ──reservation──► relay ◄──circuit── other member      then both try to reach each other directly (DCUtR)
//! ```
//!
//! AutoNAT determines whether this site can be dialled, unless its operator has configured the answer. If it can, it
//! relays for members behind NAT. If it cannot, it keeps reservations at two relaying members and gossips their ids.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_protocol::SiteId;
use godwit_protocol::capacity::MAX_RELAYS;
use libp2p::autonat::{self, NatStatus};
use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::identity::site_of;
use super::swarm::Task;

/// How often reservations are looked after.
pub(super) const ATTEND: Duration = Duration::from_secs(2);
/// Others need some time to find out that they can be dialled, and offer to relay only then.
const SETTLING: Duration = Duration::from_secs(6);
/// A relay that refused, or was lost, is not asked again for so long: others may do better.
const REFUSED: Duration = Duration::from_secs(30);
/// The same pause for a site that has no other relay, and is cut off from the hidden sites meanwhile.
const REFUSED_WITHOUT_OTHER: Duration = Duration::from_secs(3);
/// For how long after its start a site dials the relays of its previous process.
const RECALLED: Duration = Duration::from_secs(60);
/// So often in a row nobody relays for a hidden site before its operator is told.
const ALONE: u32 = 15;

/// Longer than any site runs.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// What the operator says of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether others can connect to the site's addresses; `None`: to be found out.
    pub reachable: Option<bool>,
    /// What it gives to members that cannot be reached, as their relay, if it can be reached itself.
    pub relay_mbit: u32,
}

impl Settings {
    /// What it relays at most.
    pub(super) fn relayed_bytes_per_second(self) -> u64 {
        u64::from(self.relay_mbit) * 125_000
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self { reachable: None, relay_mbit: 200 }
    }
}

/// How other sites reach this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    /// Whether at its own addresses; `None` while that is not known.
    pub directly: Option<bool>,
    /// Who relays for it.
    pub relays: Vec<SiteId>,
}

impl Reach {
    /// Through whom others are to connect to it: nobody if they reach it directly.
    #[must_use]
    pub fn hidden_behind(self) -> Vec<SiteId> {
        if self.directly == Some(true) { Vec::new() } else { self.relays }
    }

    /// Whether nobody can connect to it. It still connects to those who can be reached.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.directly == Some(false) && self.relays.is_empty()
    }
}

/// What is wrong when nobody reaches a site.
pub const ALONE_PROBLEM: &str = "no other site can connect to this one, and none relays for it";
/// What to do then.
pub const ALONE_REMEDY: &str = "open the port of `listen`, for UDP and TCP, in this machine's own firewall (firewalld, \
     ufw), and let its router forward it; or make one member of the mesh reachable for all: it relays for the others";

/// Probes say in seconds whether the site can be dialled, and are repeated: routers change.
pub(super) fn probing(settings: Settings) -> autonat::Config {
    autonat::Config {
        boot_delay: if settings.reachable.is_none() { Duration::from_secs(1) } else { NEVER },
        retry_interval: Duration::from_secs(3),
        throttle_server_period: Duration::from_secs(2),
        refresh_interval: Duration::from_secs(15 * 60),
        confidence_max: 1,
        // `swarm/vantage.rs` chooses who probes.
        use_connected: false,
        // Many a mesh lies in private networks altogether.
        only_global_ips: false,
        ..autonat::Config::default()
    }
}

/// The reservations of a hidden site.
#[derive(Debug, Default)]
struct Reservations {
    held: HashMap<ListenerId, Reservation>,
    refused: HashMap<PeerId, Instant>,
}

#[derive(Debug)]
struct Reservation {
    relay: PeerId,
    granted: bool,
}

impl Reservations {
    /// Which of those who offer to relay are to be asked now.
    fn choose(&mut self, offering: impl Iterator<Item = PeerId>, now: Instant) -> Vec<PeerId> {
        let pause = if self.held.is_empty() { REFUSED_WITHOUT_OTHER } else { REFUSED };
        self.refused.retain(|_, at| now.duration_since(*at) < pause);
        let asked = |relay: &PeerId| self.held.values().any(|held| held.relay == *relay);
        let fresh = offering.filter(|relay| !asked(relay) && !self.refused.contains_key(relay));
        fresh.take(MAX_RELAYS.saturating_sub(self.held.len())).collect()
    }

    fn asked(&mut self, listener: ListenerId, relay: PeerId) {
        self.held.insert(listener, Reservation { relay, granted: false });
    }

    /// A relay has granted or renewed a reservation: which one.
    fn granted(&mut self, relay: &PeerId) -> Option<ListenerId> {
        let (listener, held) = self.held.iter_mut().find(|(_, held)| held.relay == *relay)?;
        held.granted = true;
        Some(*listener)
    }

    /// A reservation was refused, or is lost. False if the listener was none.
    fn ended(&mut self, listener: ListenerId, now: Instant) -> bool {
        let ended = self.held.remove(&listener);
        ended.map(|held| self.refused.insert(held.relay, now)).is_some()
    }

    fn relays(&self) -> impl Iterator<Item = &PeerId> {
        self.held.values().filter(|held| held.granted).map(|held| &held.relay)
    }
}

/// What the swarm's task knows of how the site is reached.
pub(super) struct Reaching {
    settings: Settings,
    started: Instant,
    found: Option<bool>,
    reservations: Reservations,
    /// The relays of the previous process, through which other sites still dial this one.
    pub(super) recalled: Vec<PeerId>,
    alone: u32,
    told: watch::Sender<Reach>,
}

impl Reaching {
    pub(super) fn new(settings: Settings, told: watch::Sender<Reach>) -> Self {
        let started = Instant::now();
        Self {
            settings,
            started,
            found: None,
            reservations: Reservations::default(),
            recalled: Vec::new(),
            alone: 0,
            told,
        }
    }

    /// The members that relay for this site, were asked to, or did before its restart.
    pub(super) fn asked_relays(&self) -> impl Iterator<Item = PeerId> {
        self.reservations.held.values().map(|held| held.relay).chain(self.recalled.iter().copied())
    }

    pub(super) fn directly(&self) -> Option<bool> {
        self.settings.reachable.or(self.found)
    }

    fn is_hidden(&self, now: Instant) -> bool {
        let supposed = now.duration_since(self.started) > SETTLING || !self.recalled.is_empty();
        self.directly().map_or(supposed, |directly| !directly)
    }
}

impl Task {
    /// Relays for others or has others relay, as it is needed now, and tells what has changed.
    pub(super) fn attend(&mut self) {
        let now = Instant::now();
        let relays = self.reach.settings.relay_mbit > 0 && self.reach.directly() == Some(true);
        self.swarm.behaviour_mut().mesh.inner.relay.offer(relays);
        let age = now.duration_since(self.reach.started);
        if age > RECALLED || self.reach.directly() == Some(true) {
            self.reach.recalled.clear();
        }
        if self.reach.is_hidden(now) {
            let offering: HashMap<PeerId, Multiaddr> = self.state.offering().collect();
            // The former relays come first, and get a moment to connect.
            let (mut order, others): (Vec<PeerId>, Vec<PeerId>) =
                offering.keys().copied().partition(|relay| self.reach.recalled.contains(relay));
            if age > SETTLING || order.len() == self.reach.recalled.len() {
                order.extend(others);
            }
            for relay in self.reach.reservations.choose(order.into_iter(), now) {
                self.reserve(relay, offering[&relay].clone());
            }
        }
        self.tell_reach();
    }

    fn reserve(&mut self, relay: PeerId, address: Multiaddr) {
        let Ok(address) = address.with_p2p(relay) else { return };
        match self.swarm.listen_on(address.with(Protocol::P2pCircuit)) {
            Ok(listener) => self.reach.reservations.asked(listener, relay),
            Err(error) => debug!(net.relay = %relay, %error, "cannot request a relay reservation"),
        }
    }

    fn tell_reach(&mut self) {
        let relays = self.reach.reservations.relays().filter_map(|relay| site_of(relay).ok());
        let mut reach = Reach { directly: self.reach.directly(), relays: relays.collect() };
        reach.relays.sort();
        self.reach.alone = if reach.is_alone() { self.reach.alone.saturating_add(1) } else { 0 };
        if self.reach.alone == ALONE {
            warn!("{ALONE_PROBLEM}: {ALONE_REMEDY}");
        }
        self.reach.told.send_if_modified(|told| {
            let news = *told != reach;
            if news {
                let relays: Vec<String> = reach.relays.iter().map(SiteId::short).collect();
                info!(net.directly = ?reach.directly, net.relays = ?relays, "this site's reachability changed");
                *told = reach;
            }
            news
        });
    }

    /// Where this site listens, it is reached if its operator says so. A relay without such an address is asked in vain.
    pub(super) fn listens(&mut self, address: &Multiaddr) {
        if self.reach.settings.reachable == Some(true) {
            self.swarm.add_external_address(address.clone());
        }
    }

    /// What AutoNAT found.
    pub(super) fn probed(&mut self, event: &autonat::Event) {
        if let autonat::Event::StatusChanged { new, .. } = event {
            self.reach.found = match new {
                NatStatus::Public(_) => Some(true),
                NatStatus::Private => Some(false),
                NatStatus::Unknown => None,
            };
            self.attend();
        }
    }

    /// A member relays for this site. If that is no longer needed it is given up now: while it is being renewed it must not.
    pub(super) fn reserved(&mut self, relay: &PeerId) {
        let listener = self.reach.reservations.granted(relay);
        if self.reach.directly() == Some(true)
            && let Some(listener) = listener
        {
            self.swarm.remove_listener(listener);
        }
        self.tell_reach();
    }

    /// A listener ended; if it was a reservation, another relay takes its place.
    pub(super) fn unreserved(&mut self, listener: ListenerId) -> bool {
        let was = self.reach.reservations.ended(listener, Instant::now());
        if was {
            self.attend();
        }
        was
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_that_is_lost_is_replaced_by_another_one_and_asked_again_later() {
        let (mut reservations, start) = (Reservations::default(), Instant::now());
        let relays = [PeerId::random(), PeerId::random(), PeerId::random()];
        let listeners: Vec<ListenerId> = reservations
            .choose(relays.into_iter(), start)
            .into_iter()
            .map(|relay| {
                let listener = ListenerId::next();
                reservations.asked(listener, relay);
                listener
            })
            .collect();
        assert_eq!(listeners.len(), MAX_RELAYS);
        assert_eq!(reservations.relays().count(), 0, "asked is not granted");
        assert_eq!(reservations.granted(&relays[0]), Some(listeners[0]));
        assert_eq!(reservations.relays().collect::<Vec<_>>(), [&relays[0]]);
        assert!(reservations.choose(relays.into_iter(), start).is_empty());

        assert!(reservations.ended(listeners[0], start));
        assert!(!reservations.ended(listeners[0], start), "it is known no more");
        assert_eq!(reservations.choose(relays.into_iter(), start), [relays[2]]);
        assert!(reservations.choose([relays[0]].into_iter(), start).is_empty());
        assert_eq!(reservations.choose([relays[0]].into_iter(), start + REFUSED), [relays[0]]);
    }

    #[test]
    fn a_site_without_any_relay_soon_asks_a_lost_one_again() {
        let (mut reservations, start) = (Reservations::default(), Instant::now());
        let (relay, listener) = (PeerId::random(), ListenerId::next());
        reservations.asked(listener, relay);
        assert!(reservations.ended(listener, start));
        assert!(reservations.choose([relay].into_iter(), start).is_empty());
        assert_eq!(reservations.choose([relay].into_iter(), start + REFUSED_WITHOUT_OTHER), [relay]);
    }
}
