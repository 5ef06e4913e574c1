//! The health of members as a site sees it, and the checker of the fleets' budgets.

use godwit_ledger::fleet::{Condition, Fleet};
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::fleet::Rule;
use godwit_protocol::record::fleet::Stage;

use crate::world::World;

impl World {
    /// A member is sick if its revision fails at its site.
    pub(in crate::world) fn member_condition(&self, at: usize, state: &State, id: &ContainerId) -> Condition {
        let is_healthy = || {
            let owner = state.container(id)?.owner;
            let host = self.host_of(&owner).filter(|host| *host == at || self.hears(at, &owner))?;
            Some(self.is_healthy(host, state.fleet_of(id)?, state.fleet_revision(id)?))
        };
        is_healthy().map_or(Condition::Unknown, |is_well| if is_well { Condition::Healthy } else { Condition::Sick })
    }

    /// Runs before each tick of a site, as in the daemon.
    pub(in crate::world) fn hold_back_replicas(&mut self, at: usize) {
        let (host, Some(state)) = (&self.hosts[at], self.own_state(at)) else { return };
        let needed = state.needed_replicas(&host.id, host.clock(self.now), |id| self.member_condition(at, state, id));
        if let Some(process) = &mut self.hosts[at].process {
            process.brain.hold_back(needed.into_iter().map(|(id, _)| id).collect());
        }
    }

    /// Whether a site can know that a member's update would stop the last healthy replica, against the fleet's policy.
    pub(super) fn would_stop_last_replica(&self, at: usize, state: &State, fleet: &Fleet, id: &ContainerId) -> bool {
        let (Rule::Replicas(count), policy) = (fleet.terms.rule, fleet.policy()) else { return false };
        let is_healthy = |id: &ContainerId| self.member_condition(at, state, id) == Condition::Healthy;
        !policy.starts_first
            && (1..count).contains(&policy.parallelism)
            && is_healthy(id)
            && !fleet.members.iter().any(|(other, its)| other != id && its.stage == Stage::Serving && is_healthy(other))
    }
}
