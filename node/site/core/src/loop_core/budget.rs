//! Applies the budgets of fleets to this site's replicas, by the health that the members' owners report.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ContainerState, Health, Problem};
use godwit_ledger::fleet::{Condition, Shortage};
use godwit_options::JobSchedule;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis};

use super::LoopCore;
use crate::drain_book::{Cause, Plan};

/// The time after a move in which a member without reported health counts as starting. Its new site has yet to begin its checks.
const ARRIVING: Millis = Millis(5_000);

impl LoopCore {
    /// The health of a fleet's member at any site.
    pub fn member_condition(&self, id: &ContainerId) -> Condition {
        let (state, reports) = (self.ledger.state(), self.states.table());
        let Some(known) = state.container(id) else { return Condition::Unknown };
        let is_heard = known.owner == self.context.me
            || self.site.is_heard(now(), &known.owner) && !self.context.net.is_silent(&known.owner);
        let arrived = known.last_done.and_then(|offer| self.history.last_step_at(&offer));
        match (reports.state(id, known, is_heard).0, reports.supervision(id, known).0) {
            (ContainerState::Unknown, _) => Condition::Unknown,
            // A job answers no requests.
            _ if state.container_attributes(id).has::<JobSchedule>() => Condition::Sick,
            // A move with a restart stops its container on the way.
            (ContainerState::Stopped, _) if known.open.is_some() && !self.owns(id) => Condition::Starting,
            (ContainerState::Stopped | ContainerState::Failed, _) | (_, Some(Health::Unhealthy)) => Condition::Sick,
            (seen, _) if reports.is_paused(known, seen) || state.recovery(id).is_some() => Condition::Unknown,
            (_, Some(Health::Healthy)) => Condition::Healthy,
            _ if reports.ending(id, known).is_some_and(|ending| ending.is_loop) => Condition::Sick,
            (_, Some(Health::Starting)) => Condition::Starting,
            _ if arrived.is_some_and(|at| now().0.abs_diff(at.0) < ARRIVING.0) => Condition::Starting,
            _ => Condition::Healthy,
        }
    }

    /// Tells the site's state machine which replicas a drain or a return must not restart now.
    pub fn hold_back_replicas(&mut self) {
        let held = self.held_replicas().into_iter().map(|(id, _)| id).collect();
        self.site.hold_back(held);
    }

    /// Describes the replicas for whose fleets a drain waits.
    pub fn budget_waits(&self) -> Vec<Problem> {
        let state = self.ledger.state();
        let describe = |(id, shortage): (ContainerId, Shortage)| {
            let (name, fleet) = (&state.container(&id)?.register.name, &state.fleet_of(&id)?.name);
            (self.site.is_held_back(&id) && !state.must_stay(&id)).then(|| Problem {
                problem: format!("{name} waits, because its move restarts it, and {shortage}"),
                remedy: Some(format!(
                    "`godwit fleets {fleet}` shows the others, and `godwit migrate --restart {}` moves it now",
                    id.short()
                )),
            })
        };
        self.held_replicas().into_iter().filter_map(describe).collect()
    }

    /// Refuses the restart of a fleet's last healthy replica.
    pub fn check_spare_replica(&self, id: &ContainerId) -> Result<(), ApiProblem> {
        match self.needed_replicas().into_iter().find(|(its, _)| its == id) {
            None | Some((_, Shortage::Parallelism)) => Ok(()),
            Some((_, shortage)) => {
                Err(ApiProblem::new(Kind::Conflict, format!("the fleet cannot spare this replica: {shortage}"))
                    .remedy("`godwit fleets` shows the others; to accept an outage, `stop` and `start` this one"))
            }
        }
    }

    /// Near a deadline no replica is held, because it would be stopped here. `godwit reboot` waits instead.
    fn held_replicas(&self) -> Vec<(ContainerId, Shortage)> {
        let is_urgent = |plan: Plan| plan.cause != Cause::Reboot && now() >= plan.schedule.restarts;
        if self.context.drain.plan().is_some_and(is_urgent) { Vec::new() } else { self.needed_replicas() }
    }

    fn needed_replicas(&self) -> Vec<(ContainerId, Shortage)> {
        self.ledger.state().needed_replicas(&self.context.me, now(), |id| self.member_condition(id))
    }
}
