//! Keeps, reuses and evicts the sites' warm copies, and checks them against the ledger.

use std::collections::{BTreeMap, BTreeSet};

use ed25519_dalek::SigningKey;
use godwit_protocol::container::Kind;
use godwit_protocol::handoff::{Action, JournalEntry, Outcome};
use godwit_protocol::policy::Limits;
use godwit_protocol::policy::warm::Purpose;
use godwit_protocol::{Bytes, ContainerId, Event, OfferId, SiteId};

use super::World;
use crate::check::Violation;
use crate::engine::{Asked, Copy};
use crate::host::{CONTAINER_MEMORY, MEMORY};
use crate::marks::Mark;
use crate::warm::LIMITS;

/// The sites that the ledger has entrusted with each container's memory: its owners, and the winners of its attempts.
#[derive(Debug, Default)]
pub(super) struct Entrusted {
    offers: BTreeMap<OfferId, ContainerId>,
    sites: BTreeSet<(ContainerId, usize)>,
}

impl World {
    /// Records the site that a committed event entrusts with a container.
    pub(super) fn entrust(&mut self, event: &Event) {
        let offered = |offer: &OfferId| self.entrusted.offers.get(offer).copied();
        let (container, site) = match event {
            Event::Registered { owner, register } => (Some(register.container), Some(*owner)),
            Event::StandbyAppointed { container, standby } => (Some(*container), Some(*standby)),
            Event::Awarded { offer, award } => (offered(offer), award.winner(1)),
            Event::Passed { offer, winner, .. } => (offered(offer), Some(*winner)),
            Event::Opened { offer, body, .. } => {
                self.entrusted.offers.insert(*offer, body.container);
                return;
            }
            _ => return,
        };
        // The ledger knows a rotated key before its site does.
        let rotates_to = |site: SiteId| {
            let is_next = |key: &SigningKey| SiteId::from(key.verifying_key()) == site;
            self.hosts.iter().position(|host| host.next_key.as_ref().is_some_and(is_next))
        };
        let place = site.and_then(|site| self.place(&site).or_else(|| rotates_to(site)));
        self.entrusted.sites.extend(container.zip(place));
    }

    /// Keeps or reuses a warm copy after a task. `before` is the engine's copy before the task.
    pub(super) fn warm_after(
        &mut self,
        at: usize,
        asked: &Asked,
        before: Option<Copy>,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        let container = asked.task.container;
        let known = self.witness.state().container(&container);
        let is_stateless = known.is_some_and(|known| known.register.profile.kind == Kind::Stateless);
        let host = &mut self.hosts[at];
        if is_stateless || !host.is_up() || asked.life != host.life {
            return Ok(());
        }
        match (asked.task.action, before, outcome) {
            (Action::Release, Some(Copy::Frozen { .. }), Outcome::Settled)
            | (Action::Discard, Some(Copy::Prepared { .. } | Copy::Fetched { .. }), Outcome::Settled) => {
                let now = host.clock(self.now);
                host.engine.warm.keep(now, container, CONTAINER_MEMORY);
                self.evict_warm(at)
            }
            (Action::Prepare { .. }, _, Outcome::Prepared) => {
                if host.engine.warm.take(&container) {
                    self.mark(Mark::WarmReused);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Applies the eviction policy at a site, and checks the copies that remain.
    pub(super) fn evict_warm(&mut self, at: usize) -> Result<(), Violation> {
        let host = &mut self.hosts[at];
        if host.engine.warm.is_empty() {
            return Ok(());
        }
        let (now, me, state) = (host.clock(self.now), host.id, self.witness.state_at(host.disk.height));
        let capacity = host.process.as_ref().and_then(|process| process.brain.capacity(now));
        let memory = capacity.map_or_else(|| host.load().memory, |capacity| capacity.memory);
        let binding = host.binding();
        host.engine.warm.evict(now, &memory, Limits::default().memory, |id| {
            let is_bid = |entry: &JournalEntry| matches!(entry, JournalEntry::Bid { container, .. } if container == id);
            Purpose::of(state.container(id).is_some_and(|known| known.owner != me), binding.iter().any(is_bid))
        });
        self.check_warm(at)
    }

    /// An honest site's warm copies are within its budget, entrusted to it, unexpired, and not retired in its ledger.
    fn check_warm(&self, at: usize) -> Result<(), Violation> {
        let host = &self.hosts[at];
        if host.lies {
            return Ok(());
        }
        let mut total = Bytes(0);
        for (container, bytes, kept) in host.engine.warm.iter() {
            total = total.plus(bytes);
            let fault = if total.0 * 1000 > MEMORY.0 * u64::from(LIMITS.budget.0) {
                "exceeds the budget"
            } else if host.clock(self.now).since(kept) >= LIMITS.ttl {
                "has expired"
            } else if !self.entrusted.sites.contains(&(container, at)) {
                "is at a site that never owned or won it"
            } else if self.witness.state_at(host.disk.height).container(&container).is_none() {
                "outlives its container"
            } else {
                continue;
            };
            return Err(Violation(format!("site {at}: the warm copy of {container:?} {fault}")));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Time;

    use super::*;
    use crate::plan::{Faults, Plan};

    #[test]
    fn the_checker_catches_each_broken_rule_and_eviction_repairs_it() {
        let mut world = World::new(Plan::new(7, Faults::NONE), false);
        let (container, now) = (ContainerId([9; 16]), world.hosts[0].clock(world.now));
        for (kept, bytes, is_entrusted, fault) in [
            (now, MEMORY, false, "exceeds the budget"),
            (Time(now.0 - LIMITS.ttl.0), CONTAINER_MEMORY, false, "has expired"),
            (now, CONTAINER_MEMORY, false, "never owned or won"),
            (now, CONTAINER_MEMORY, true, "outlives its container"),
        ] {
            world.entrusted.sites.extend(is_entrusted.then_some((container, 0)));
            world.hosts[0].engine.warm.keep(kept, container, bytes);
            assert!(world.check_warm(0).is_err_and(|violation| violation.0.contains(fault)), "{fault}");
            assert_eq!(world.evict_warm(0), Ok(()));
        }
    }
}
