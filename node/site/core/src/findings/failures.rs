//! The findings about containers that do not run.

use std::collections::BTreeMap;

use godwit_api::caller::Caller;
use godwit_api::view::{Problem, ProblemSeverity, ProblemView};
use godwit_containers::State;
use godwit_protocol::ContainerId;

use super::common;
use crate::context::SiteContext;
use crate::lifecycle::jobs::is_job;
use crate::snapshot::{Snapshot, abridged_failures};
use crate::states::StateTable;

impl Snapshot {
    /// Returns problems for the operator's containers, at any site, that should run and do not. Past failures, stopped containers
    /// and those of tenants and other operators are notes, or any guest could make its site unhealthy.
    pub fn judge_failures(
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
    pub fn is_operators(&self, id: &ContainerId) -> bool {
        self.home(id).is_none_or(|home| home.tenant.is_none() && !self.is_foreign(&home))
    }
}
