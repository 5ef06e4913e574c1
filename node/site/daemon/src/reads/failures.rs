//! The findings of `godwit health` about containers that do not run, and what keeps a site from ending its turn to reboot.

use std::collections::BTreeMap;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::view::{ContainerState, EndCause, Health, Problem, ProblemSeverity, ProblemView};
use godwit_containers::State;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis};

use super::Reads;
use super::health::common;
use crate::context::SiteContext;
use crate::lifecycle::jobs::is_job;
use crate::snapshot::{Snapshot, abridged_failures};
use crate::states::StateTable;

/// A reason not to go on with a round of reboots.
pub(crate) struct Fault {
    /// The container that fails. Its `text` changes with each of its restarts.
    pub container: Option<ContainerId>,
    pub text: String,
}

impl Reads {
    /// The site's problems, the operator's services that fail or have crashed `within` that time, and the local ones that are not
    /// ready. A job's failed run and a proposal say nothing about a reboot.
    pub(crate) async fn faults(&self, within: Millis) -> Result<Vec<Fault>, ApiProblem> {
        let (health, snapshot, _) = self.examine().await?;
        let table = self.parts.states.table();
        let is_service = |id: &ContainerId| snapshot.is_operators(id) && !is_job(&snapshot.state, id);
        let has_just_crashed = |id: &ContainerId| {
            snapshot.state.container(id).and_then(|known| table.ending(id, known)).is_some_and(|ending| {
                ending.cause != EndCause::Interrupted && ending.at.is_some_and(|at| now().since(at) < within)
            })
        };
        let failing = snapshot.all_failures(&Caller::local(), &table).into_iter().filter(|one| {
            one.container
                .is_some_and(|id| is_service(&id) && (one.severity == ProblemSeverity::Error || has_just_crashed(&id)))
        });
        let starting = snapshot.state.containers_of(&snapshot.me).filter(|(id, known)| {
            is_service(id)
                && table.state(id, known, true).0 == ContainerState::Running
                && !table.is_asleep(known)
                && table.supervision(id, known).0 == Some(Health::Starting)
        });
        let starting =
            starting.map(|(_, known)| format!("{} has not passed its health check yet", known.register.name));
        let others = health.problems.into_iter().map(|one| one.problem).chain(starting);
        let failing = failing.map(|one| Fault { container: one.container, text: one.problem });
        Ok(failing.chain(others.map(|text| Fault { container: None, text })).collect())
    }
}

impl Snapshot {
    /// Returns problems for the operator's containers, at any site, that should run and do not. Past failures, stopped containers
    /// and those of tenants and other operators are notes, or any guest could make its site unhealthy.
    pub(super) fn judge_failures(
        &self,
        context: &SiteContext,
        table: &StateTable,
        states: &BTreeMap<ContainerId, State>,
    ) -> (Vec<Problem>, Vec<Problem>) {
        let failures = self.all_failures(&Caller::local(), table);
        let is_stopped = |(id, state): &(&ContainerId, &State)| {
            let has_failed = failures.iter().any(|one| one.container == Some(**id));
            // A job or a Pod's member has done its work, or waits for its turn.
            let is_expected = || {
                (is_job(&self.state, id) || context.runtime.pod_runs().get(**id).is_some())
                    && !context.stopped().has(id)
            };
            let is_explained = has_failed || context.ended().has(id) || self.standing.has_accepted_ban();
            matches!(state, State::Ended { .. }) && self.is_at_rest(id) && !is_explained && !is_expected()
        };
        let stopped: Vec<_> = states.iter().filter(is_stopped).map(|(id, _)| self.history.container(id)).collect();
        let (problems, notes): (Vec<_>, Vec<_>) = failures.into_iter().partition(|one| {
            one.severity == ProblemSeverity::Error && one.container.is_some_and(|id| self.is_operators(&id))
        });
        let listed = |failures: Vec<ProblemView>| {
            abridged_failures(failures).into_iter().map(|one| Problem { problem: one.problem, remedy: one.remedy })
        };
        let stopped = common("stopped", &stopped, "to start them with fresh processes: godwit start");
        (listed(problems).collect(), listed(notes).chain(stopped).collect())
    }

    /// Whether a container is this site's operator's, and no tenant's.
    pub(super) fn is_operators(&self, id: &ContainerId) -> bool {
        self.home(id).is_none_or(|home| home.tenant.is_none() && !self.is_foreign(&home))
    }
}
