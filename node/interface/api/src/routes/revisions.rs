//! The routes that update, roll back and restart a container, and list its revisions.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::Millis;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, DEPLOY_WAIT, container_named};
use crate::body::{Body, LargeBody, PathParam};
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::operation::{Local, Operation, Target};
use crate::tenancy::Tenancy;
use crate::view::{JobView, Revise, Revised, RevisionView, Rollback};

/// The longest trial. The container cannot move meanwhile, and gets no checkpoints.
const TRIAL_MAX: Millis = Millis(3_600_000);

/// An hour each for the image, the trial, and the stops of both revisions.
const UPDATE_WAIT: Duration = Duration::from_secs(3 * 3600);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(revisions, revise)).routes(routes!(roll_back)).routes(routes!(restart))
}

/// List a container's last revisions, the oldest first.
#[utoipa::path(get, path = "/v1/containers/{container}/revisions", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = Vec<RevisionView>), (status = "default", body = ApiProblem)))]
async fn revisions(State(api): State<Api>, PathParam(name): PathParam) -> Answer<Vec<RevisionView>> {
    let container = api.container(&name).await?;
    api.site.containers.revisions(container).await.map(Json)
}

/// Update a container in place.
///
/// The answer comes once the new revision has passed its trial or was rolled back. The update goes on without the client.
#[utoipa::path(post, path = "/v1/containers/{container}/revisions", params(("container" = String, Path, description = "Container name, id or unique id prefix.")), request_body = Revise,
    responses((status = OK, body = Revised), (status = "default", body = ApiProblem)))]
async fn revise(
    State(api): State<Api>,
    tenancy: Tenancy,
    PathParam(name): PathParam,
    visit: Visit,
    LargeBody(request): LargeBody<Revise>,
) -> Answer<Revised> {
    if request.dry_run {
        visit.describe("dry run");
    }
    check_timeout(&request)?;
    let container = api.container(&name).await?;
    let update = Operation::Update(Box::new(request), Local::new(tenancy));
    api.site.command(UPDATE_WAIT, Target::Container(container), update).await.map(Json)
}

/// Return to an earlier revision, as a new one; or cancel the update that is under way.
#[utoipa::path(post, path = "/v1/containers/{container}/rollback", params(("container" = String, Path, description = "Container name, id or unique id prefix.")), request_body = Rollback,
    responses((status = OK, body = Revised), (status = "default", body = ApiProblem)))]
async fn roll_back(
    State(api): State<Api>,
    tenancy: Tenancy,
    PathParam(name): PathParam,
    Body(request): Body<Rollback>,
) -> Answer<Revised> {
    let view = container_named(&name, &api.containers().await?)?;
    let has_waiting_update = view.schedule.is_some() && {
        let job: JobView = api.site.command(DEPLOY_WAIT, Target::Container(view.container), Operation::Runs).await?;
        !job.waiting_changes.is_empty()
    };
    let (wait, operation) = if (view.updating || has_waiting_update) && request.to.is_none() {
        (DEPLOY_WAIT, Operation::CancelUpdate)
    } else {
        (UPDATE_WAIT, Operation::RollBack(request, Local::new(tenancy)))
    };
    api.site.command(wait, Target::Container(view.container), operation).await.map(Json)
}

/// Stop a container if it runs, and start it again with its files.
#[utoipa::path(post, path = "/v1/containers/{container}/restart", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn restart(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    api.site.command::<()>(DEPLOY_WAIT, Target::Container(container), Operation::Restart).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn check_timeout(request: &Revise) -> Result<(), ApiProblem> {
    if request.timeout_ms.is_some_and(|timeout| !(Millis(1000)..=TRIAL_MAX).contains(&timeout)) {
        return Err(ApiProblem::new(Kind::Invalid, "the timeout must be from a second to an hour"));
    }
    Ok(())
}
