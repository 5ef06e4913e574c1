//! The routes that put a container to sleep, and wake it.

use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Api, DEPLOY_WAIT};
use crate::body::PathParam;
use crate::error::ApiProblem;
use crate::operation::{Operation, Target};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(sleep)).routes(routes!(wake))
}

/// Put a container to sleep with its group: it becomes a checkpoint on its site's disk, and a packet wakes it.
#[utoipa::path(post, path = "/v1/containers/{container}/sleep", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn sleep(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    api.site.command::<()>(DEPLOY_WAIT, Target::Container(container), Operation::Sleep).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Wake a sleeping container with its group. One that is awake stays as it is.
#[utoipa::path(post, path = "/v1/containers/{container}/wake", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn wake(State(api): State<Api>, PathParam(name): PathParam) -> Result<StatusCode, ApiProblem> {
    let container = api.container(&name).await?;
    api.site.command::<()>(DEPLOY_WAIT, Target::Container(container), Operation::Wake).await?;
    Ok(StatusCode::NO_CONTENT)
}
