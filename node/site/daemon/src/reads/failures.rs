//! Finds what keeps a site from ending its turn to reboot.

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::view::{ContainerState, EndCause, Health, ProblemSeverity};
use godwit_daemon_core::lifecycle::jobs::is_job;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis};

use super::Reads;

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
