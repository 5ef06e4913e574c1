//! The routes for a container's specification, and for whether it can move.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::bounded::Text;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, DEPLOY_WAIT, STOP_WAIT};
use crate::body::{LargeBody, Params, PathParam};
use crate::error::ApiProblem;
use crate::operation::{Operation, Target};
use crate::tenancy::Tenancy;
use crate::view::{CheckView, Deploy, SpecView};

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::new().routes(routes!(check_container)).routes(routes!(inspect));
    router.routes(routes!(check_deployment))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct WithInventory {
    /// Also list the container's kernel state.
    #[serde(default)]
    inventory: bool,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct CheckScope {
    /// Neither look for the image nor pull it.
    #[serde(default)]
    skip_image: bool,
}

/// Check whether a container can move now, and predict its downtime.
#[utoipa::path(get, path = "/v1/containers/{container}/check", params(("container" = String, Path, description = "Container name, id or unique id prefix."), WithInventory),
    responses((status = OK, body = CheckView), (status = "default", body = ApiProblem)))]
async fn check_container(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(with): Params<WithInventory>,
) -> Answer<CheckView> {
    let container = api.container(&name).await?;
    let check = Operation::Check { inventory: with.inventory };
    api.site.command(STOP_WAIT, Target::Container(container), check).await.map(Json)
}

/// Get a container's command, environment and options.
#[utoipa::path(get, path = "/v1/containers/{container}/spec", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = SpecView), (status = "default", body = ApiProblem)))]
async fn inspect(State(api): State<Api>, PathParam(name): PathParam) -> Answer<SpecView> {
    let container = api.container(&name).await?;
    let spec: SpecView = api.site.command(STOP_WAIT, Target::Container(container), Operation::Inspect).await?;
    let views = if spec.ports.is_empty() { Vec::new() } else { api.containers().await? };
    let published = views.into_iter().find(|view| view.container == container).map(|view| view.ports);
    Ok(Json(SpecView { published: published.unwrap_or_default(), ..spec }))
}

/// Check a deployment's fields and pull its image, without running it. Its name, volumes and quota are not checked.
#[utoipa::path(post, path = "/v1/deployments/check", request_body = Deploy, params(CheckScope),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn check_deployment(
    State(api): State<Api>,
    tenancy: Tenancy,
    Params(scope): Params<CheckScope>,
    LargeBody(mut deploy): LargeBody<Deploy>,
) -> Result<StatusCode, ApiProblem> {
    tenancy.confine(&mut deploy).await?;
    if scope.skip_image {
        deploy.image = Text::default();
    }
    api.site.containers.check_deployment(deploy).within(DEPLOY_WAIT).await?;
    Ok(StatusCode::NO_CONTENT)
}
