//! Puts an empty site to sleep and wakes it, under a policy whose sites sleep.
//!
//! A sleeping site follows the ledger and bids, but ranks behind all edge sites that are awake. It wakes when it wins. If its
//! operator's hook suspends the machine, it falls silent, and a source that needs it asks its own host to wake the peer.
//!
//! Invariant: a validator, a cloud or ephemeral site, and a site with a container or an attached client do not sleep.
//! Invariant: [`Power::Wake`] precedes every task that a sleeping site requests.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::Site;
use crate::effect::{Effect, Power};
use crate::id::SiteId;
use crate::policy::facts::{OfferFacts, SiteClass};
use crate::record::membership::Role;
use crate::record::offer::Offer;
use crate::units::{Address, Millis, Time};

/// The time that a peer gets to resume or boot before it is woken again.
const WAKE_AGAIN: Millis = Millis(60_000);

#[derive(Clone, Debug, Default)]
pub(super) struct PowerState {
    asleep: bool,
    idle_since: Option<Time>,
    last_tick: Time,
    /// When each peer was last woken.
    pub(super) woken: BTreeMap<SiteId, Time>,
    /// The peers to wake at the end of this step.
    due: Vec<SiteId>,
}

impl Site {
    /// Whether this site sleeps.
    #[must_use]
    pub const fn is_asleep(&self) -> bool {
        self.placement.power.asleep
    }

    /// The address in a peer's last gossip, however old.
    #[must_use]
    pub fn last_address(&self, site: &SiteId) -> Option<Address> {
        self.peers.get(site).map(|peer| peer.capacity.address)
    }

    /// Puts this site to sleep once it has been idle for long enough, or wakes it. Runs on every tick.
    pub(super) fn doze(&mut self, now: Time) -> Vec<Effect> {
        // The mesh would remove an ephemeral site whose machine is suspended.
        let (rules, identity) = (self.versions.ledger.rules, self.identities.get(&self.config.me));
        let is_ephemeral = identity.is_some_and(|own| crate::ephemeral::is_marked(rules, &own.labels));
        let may_sleep = self.policy().placement().sleeps()
            && self.members.get(&self.config.me) == Some(&Role::Member)
            && self.placement.config.class == SiteClass::Edge
            && !is_ephemeral
            && self.owned.is_empty()
            && self.standby_for.is_empty()
            && self.sources.is_empty()
            && !self.serves_client(now);
        let power = &mut self.placement.power;
        // A gap between ticks means that the machine was suspended, and that something has resumed it.
        let has_resumed = power.asleep && now.since(power.last_tick) > self.config.stale;
        power.last_tick = now;
        if !may_sleep || has_resumed {
            return self.wake(now);
        }
        let idle = now.since(*power.idle_since.get_or_insert(now));
        if power.asleep || idle < self.placement.strategy.eco.idle || !self.targets.is_empty() {
            return vec![];
        }
        power.asleep = true;
        let mut effects = self.announce(now);
        effects.push(Effect::Power(Power::Sleep));
        effects
    }

    /// Wakes this site if it sleeps, and restarts its idle time.
    pub(super) fn wake(&mut self, now: Time) -> Vec<Effect> {
        self.placement.power.idle_since = None;
        if !core::mem::take(&mut self.placement.power.asleep) {
            return vec![];
        }
        let mut effects = vec![Effect::Power(Power::Wake)];
        effects.extend(self.announce(now));
        effects
    }

    /// Completes the effects of a step: wakes this site before its tasks, and the peers that its offers need.
    pub(super) fn with_power(&mut self, now: Time, mut effects: Vec<Effect>) -> Vec<Effect> {
        if effects.iter().any(|effect| matches!(effect, Effect::Do(_))) {
            effects.splice(0..0, self.wake(now));
        }
        effects.extend(self.placement.power.due.drain(..).map(|site| Effect::Power(Power::WakePeer(site))));
        effects
    }

    /// Wakes one suspended peer for an offer: the predicted or preferred site, or any with room if no other edge site has room.
    pub(super) fn wake_peer_for(&mut self, now: Time, offer: &Offer, facts: &OfferFacts, has_edge: bool) {
        let wanted = offer.approached().or(offer.preferred());
        if wanted.is_none() && (has_edge || offer.why.is_elective()) {
            return;
        }
        let silent = self.peers.iter().filter(|(_, peer)| !peer.is_fresh(now, self.config.stale));
        let sleepers = silent.filter_map(|(site, peer)| self.prospect(site, &peer.capacity)).filter(|peer| {
            peer.traits.asleep
                && self.may_get_unasked(&offer.container)(&peer.site)
                && wanted.is_none_or(|site| site == peer.site)
                && peer.capacity.accepting
                && !self.is_no_gain(offer, &peer.site)
                && self.check_platform(offer, &peer.site, &peer.capacity.platform).is_ok()
                && self.check_room(offer, facts, peer).is_ok()
        });
        let next = sleepers.map(|peer| (self.placement.power.woken.get(&peer.site).copied(), peer.site)).min();
        if let Some((_, site)) = next.filter(|(last, _)| last.is_none_or(|at| now.since(at) >= WAKE_AGAIN)) {
            self.placement.power.woken.insert(site, now);
            self.placement.power.due.push(site);
        }
    }
}
