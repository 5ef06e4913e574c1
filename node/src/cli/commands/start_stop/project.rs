//! Starts, stops or restarts the services of a project, stage by stage.
//!
//! Invariant: the failure of one service keeps no other from its change.

use futures::future::join_all;
use godwit_api::error::Code;
use godwit_api::view::{ContainerView, JobView};
use godwit_project::client::ApiClient;
use godwit_project::compose::Condition;
use godwit_project::project::containers::{AT_ONCE, specs_of};
use godwit_project::terminal::error::{ApiError, CliError};
use godwit_project::terminal::output::Out;

use super::readiness::await_goal;
use super::services::{Service, Unit, stages};
use super::{Verb, change_container, change_fleet, watch};
use crate::cli::container_text::done;
use crate::cli::fleet_changes::WaitArgs;
use crate::cli::several::Failures;
use crate::cli::subjects::Parts;

pub(super) async fn change(
    api: &ApiClient,
    verb: Verb,
    project: &Parts,
    failures: &mut Failures,
    wait: WaitArgs,
    out: Out,
) -> Result<(), CliError> {
    failures.name_each();
    let stages = stages(services(api, verb, project, failures).await?, verb);
    for some in stages.iter().flat_map(|stage| stage.chunks(AT_ONCE)) {
        let changes = some.iter().map(|service| change_service(api, verb, service, goal(service, &stages), wait, out));
        for (service, answer) in some.iter().zip(join_all(changes).await) {
            if let Some(made) = failures.check(service.name, answer)? {
                done(out, service.name, made.map_or("unchanged", Verb::participle))?;
            }
        }
    }
    Ok(())
}

/// Reads the labels of a project's containers. Only a stop goes on without them, since a start could repeat a one-shot service.
async fn services<'a>(
    api: &ApiClient,
    verb: Verb,
    project: &'a Parts,
    failures: &mut Failures,
) -> Result<Vec<Service<'a>>, CliError> {
    let mut services = Vec::from_iter(project.fleets.iter().map(Service::of_fleet));
    let singles: Vec<&'a ContainerView> = project.containers.iter().filter(|one| one.fleet.is_none()).collect();
    let mut specs = specs_of(api, singles.clone()).await;
    for view in singles {
        let options = specs.remove(&view.container).expect("each has an answer").map(|spec| spec.options);
        let options =
            if verb == Verb::Stop { Some(options.unwrap_or_default()) } else { failures.check(&view.name, options)? };
        services.extend(options.map(|options| Service::of_container(view, &options, &project.containers)));
    }
    Ok(services)
}

/// The state that a service must reach before the next stage starts.
fn goal(service: &Service<'_>, stages: &[Vec<Service<'_>>]) -> Option<Condition> {
    let is_awaited = stages.iter().flatten().any(|other| other.dependencies.get(service.name) == Some(&true));
    service
        .is_one_shot
        .then_some(Condition::Completed)
        .or((is_awaited && service.has_health_check).then_some(Condition::Healthy))
}

/// Returns the change that was made; none if the service needed none.
async fn change_service(
    api: &ApiClient,
    verb: Verb,
    service: &Service<'_>,
    goal: Option<Condition>,
    wait: WaitArgs,
    out: Out,
) -> Result<Option<Verb>, ApiError> {
    let Some(verb) = service.verb(verb) else { return Ok(None) };
    let view = match service.unit {
        Unit::Fleet(fleet) => return change_fleet(api, verb, fleet, false, wait, out).await.map(|()| Some(verb)),
        Unit::Container(view) => view,
    };
    // This site may not have heard of a recent start or stop, so the container's own site decides whether it needs a start.
    let id = view.container.to_string();
    if verb == Verb::Start && view.schedule.is_some() {
        let job: JobView = api.get(&["v1", "containers", &id, "runs"], &[]).await?;
        // The start of a job that is on its schedule would be a run.
        if job.next_ms.is_some() {
            return Ok(None);
        }
    }
    // The wait for a goal also shows a failure, and a job only returns to its schedule.
    let wait = WaitArgs { no_wait: wait.no_wait || goal.is_some() || view.schedule.is_some() };
    let made = match change_container(api, verb, &id, &view.name, wait, out).await {
        Ok(Some(started)) => watch(api, &started).await.map(|()| Some(verb))?,
        Ok(None) => Some(verb),
        Err(error) if verb == Verb::Start && is_running_already(&error) => None,
        Err(error) => return Err(error),
    };
    if let Some(goal) = goal.filter(|_| verb != Verb::Stop) {
        await_goal(api, view, goal, out).await?;
    }
    Ok(made)
}

fn is_running_already(error: &ApiError) -> bool {
    matches!(error, ApiError::Refused(problem) if problem.code == Some(Code::StillRunning))
}
