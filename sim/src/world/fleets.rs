//! Fleets, in the runs of the [`FLEET_SEEDS`](crate::plan::FLEET_SEEDS): the sites' identities, and the supply of specifications.
//!
//! The checker knows from the plan which sites are excluded, and does not ask the ledger.

mod budget;
mod checks;
mod jobs;
mod operator;

use std::collections::BTreeMap;

use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::fleet::{FleetChange, SlotBid};
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::{ContainerId, FleetId, Hash, Millis, PerMille, Signed, SiteId, Verified};

use super::World;
use super::found::key;
use crate::check::Violation;
use crate::marks::Mark;

/// The label that all fleets require.
const LABEL: &str = "role=shop";

/// The facts about fleets that no site's ledger has.
#[derive(Debug, Default)]
pub(super) struct Fleets {
    /// By the specification's digest.
    health: BTreeMap<Hash, Health>,
    /// The containers that have ever been members, and their fleets.
    members: BTreeMap<ContainerId, FleetId>,
}

/// The sites at which a revision passes its trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    Everywhere,
    AtEvenSites,
    Nowhere,
}

/// A site's relation to the fleets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// It has the label, and commands for their operator.
    Allowed,
    /// It has the label, and commands for another operator.
    Foreign,
    /// It has their operator, but neither the label nor the right to command.
    Unlabelled,
}

impl World {
    fn standing(&self, at: usize) -> Standing {
        match (self.plan.seed / 6 + at as u64) % self.hosts.len() as u64 {
            0 => Standing::Foreign,
            1 if self.plan.seed % 2 == 1 => Standing::Unlabelled,
            _ => Standing::Allowed,
        }
    }

    fn is_healthy(&self, at: usize, fleet: &Fleet, revision: u32) -> bool {
        let health = fleet.revision(revision).map(|its| self.fleets.health[&its.release.digest]);
        health == Some(Health::Everywhere) || health == Some(Health::AtEvenSites) && at.is_multiple_of(2)
    }

    /// An awake site's own copy of the ledger.
    fn own_state(&self, at: usize) -> Option<&State> {
        Some(self.hosts[at].process.as_ref().filter(|its| its.brain.is_awake())?.replica.state())
    }

    /// Runs each second: a site counts the others' silence, ends the copies that were taken from it, and declares its operator.
    pub(super) fn tend_fleets(&mut self, at: usize) -> Result<(), Violation> {
        let Some(state) = self.own_state(at).filter(|_| self.plan.has_fleets()) else { return Ok(()) };
        let (host, hears_quorum) = (&self.hosts[at], self.hears_quorum(at));
        let longer =
            |site| (site, host.fleets.memory.silence.get(&site).copied().unwrap_or_default().plus(Millis(1_000)));
        let silent = state.members().map(|member| member.site).filter(|site| hears_quorum && !self.hears(at, site));
        let (silence, is_declared) = (silent.map(longer).collect(), state.operator_of(&host.id).is_some());
        let host = &mut self.hosts[at];
        host.fleets.memory.silence = silence;
        host.fleets.stopped.retain(|id| host.engine.copies.contains_key(id));
        self.end_leftovers(at)?;
        if is_declared { self.ask_although_excluded(at) } else { self.declare_standing(at) }
    }

    fn declare_standing(&mut self, at: usize) -> Result<(), Violation> {
        let (site, standing) = (self.hosts[at].id, self.standing(at));
        let (operator, commands) =
            (key(b"operator", usize::from(standing == Standing::Foreign)), standing != Standing::Unlabelled);
        let mandate = Signed::sign(&self.mesh, &operator, Mandate { site, commands }).ok().map(Verified::into_signed);
        let labels = List::first(LABEL.parse().ok().filter(|_| commands));
        self.write(at, TrustChange::Declare(Declaration { mandate, labels, ..Declaration::default() }).into())
    }

    /// An excluded site asks for specifications and for slots.
    fn ask_although_excluded(&mut self, at: usize) -> Result<(), Violation> {
        if self.standing(at) == Standing::Allowed || self.now >= self.until || !self.dice.chance(3_000) {
            return Ok(());
        }
        let Some(state) = self.own_state(at).cloned() else { return Ok(()) };
        for fleet in state.fleets() {
            let target = fleet.rollout.target;
            self.fetch_specification(at, &state, fleet, target)?;
            let slot = fleet.vacancy().or_else(|| fleet.slot_of(&state, &self.hosts[at].id));
            let change = match slot.filter(|_| self.dice.chance(5_000)) {
                Some(slot) => FleetChange::Claim(slot, target),
                None => FleetChange::Bid(SlotBid { room: u16::MAX, network: Hash::ZERO, load: PerMille(0) }),
            };
            self.write(at, change.of(fleet.id))?;
        }
        Ok(())
    }

    /// Asks the sites that should have a revision, each of which decides by its own ledger. Returns whether the site has it then.
    fn fetch_specification(&mut self, at: usize, state: &State, fleet: &Fleet, number: u32) -> Result<bool, Violation> {
        let Some(revision) = fleet.revision(number) else { return Ok(false) };
        let has_it = |world: &Self, at: usize| world.hosts[at].fleets.specifications.contains(&revision.release.digest);
        let running = fleet.members.keys().filter(|id| state.fleet_revision(id) == Some(number));
        let owners = running.filter_map(|id| Some(state.container(id)?.owner));
        for site in owners.chain(revision.keepers.iter().copied()).chain([revision.home.site]) {
            let is_useful =
                |server: &usize| !has_it(self, at) && has_it(self, *server) && self.links.carries(at, *server);
            let Some(server) = self.place(&site).filter(is_useful) else { continue };
            let Some(theirs) = self.hosts[server].process.as_ref().map(|its| its.replica.state()) else { continue };
            let known = theirs.fleet(&fleet.id).filter(|its| its.revision(number).is_some());
            if !known.is_some_and(|its| theirs.may_read_fleet(&self.hosts[at].id, its)) {
                self.mark(Mark::SpecificationRefused);
            } else if self.standing(at) == Standing::Allowed {
                self.mark(Mark::SpecificationServed);
                self.hosts[at].fleets.specifications.insert(revision.release.digest);
            } else {
                return Err(Violation(format!(
                    "site {server} serves the specification of {} to the excluded site {at}",
                    fleet.name
                )));
            }
        }
        Ok(has_it(self, at))
    }

    fn is_excluded(&self, site: &SiteId) -> bool {
        self.host_of(site).is_none_or(|at| self.standing(at) != Standing::Allowed)
    }

    /// As [`Self::place`], also for a key that its site has yet to take up.
    fn host_of(&self, site: &SiteId) -> Option<usize> {
        self.place(site).or_else(|| self.hosts.iter().position(|host| host.is_known_as(*site)))
    }

    /// No site hands a member, which has its specification's values, to an excluded site.
    pub(super) fn check_member_served(&self, at: usize, id: &ContainerId, to: &SiteId) -> Result<(), Violation> {
        if self.fleets.members.contains_key(id) && self.is_excluded(to) {
            return Err(Violation(format!("site {at} serves the member {id:?} to the excluded site {to:?}")));
        }
        Ok(())
    }
}
