//! The routes by which a project comes from a site's Docker: they find its containers and volumes, stop those and copy these.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::StreamExt;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::remote::session;
use super::{Answer, Api, DEPLOY_WAIT, STOP_WAIT};
use crate::body::{Body, Params, PathParam};
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::operation::{Operation, Target};
use crate::view::{DockerContainerView, DockerSwitch, DockerVolumeView, ExecOutput};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new()
        .routes(routes!(docker_volume, copy_docker_volume))
        .routes(routes!(docker_project, switch_docker_project))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AtSite {
    /// The site that is asked; this one if absent.
    site: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct CopyPlace {
    /// The site that gets the copy; this one if absent.
    site: Option<String>,
    /// The volume's name in Docker, if that is another.
    from: Option<String>,
    /// Only check that the copy would be whole, also while containers use the volume.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Extent {
    /// Also list the stopped containers, and those of `docker compose run`.
    #[serde(default)]
    all: bool,
    /// Also look for the files that each container has written outside its mounts.
    #[serde(default)]
    files: bool,
}

/// Get the volume that a site's Docker has under this name.
#[utoipa::path(get, path = "/v1/volumes/{volume}/docker", params(("volume" = String, Path, description = "The volume's name."), AtSite),
    responses((status = OK, body = DockerVolumeView), (status = "default", body = ApiProblem)))]
async fn docker_volume(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(at): Params<AtSite>,
) -> Answer<DockerVolumeView> {
    let target = match &at.site {
        Some(site) => Target::Site(api.site_named(site).await?),
        None => Target::ThisSite,
    };
    api.site.command(STOP_WAIT, target, Operation::DockerVolume(name)).await.map(Json)
}

/// Make a named volume from the one that this site's Docker has under its name.
///
/// The response is streamed as in an exec session. Each item of the standard output is `[DONE, TOTAL]` in bytes, and each of the
/// standard error a path that is left out.
#[utoipa::path(post, path = "/v1/volumes/{volume}/docker", params(("volume" = String, Path, description = "The volume's name."), CopyPlace),
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn copy_docker_volume(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(at): Params<CopyPlace>,
) -> Result<Response, ApiProblem> {
    let site = match &at.site {
        Some(site) => Some(api.site_named(site).await?),
        None => None,
    };
    let source = at.from.unwrap_or_else(|| name.clone());
    session(&api, futures::stream::empty().boxed(), |_| match at.dry_run {
        true => api.site.volumes.check_copy_from_docker(source, site),
        false => api.site.volumes.copy_from_docker(source, name, site),
    })
    .await
}

/// List the containers that this site's Docker runs for the project of Docker Compose with this name.
#[utoipa::path(get, path = "/v1/projects/{project}/docker", params(("project" = String, Path, description = "The project's name."), Extent),
    responses((status = OK, body = Vec<DockerContainerView>), (status = "default", body = ApiProblem)))]
async fn docker_project(
    State(api): State<Api>,
    PathParam(name): PathParam,
    Params(extent): Params<Extent>,
) -> Answer<Vec<DockerContainerView>> {
    let wait = if extent.files { DEPLOY_WAIT } else { STOP_WAIT };
    let mut containers = api.site.containers.docker_project(name, extent.files).within(wait).await?;
    containers.retain(|one| extent.all || one.serves());
    Ok(Json(containers))
}

/// Stop or start containers that this site's Docker has for a project of Docker Compose.
#[utoipa::path(post, path = "/v1/projects/{project}/docker", params(("project" = String, Path, description = "The project's name.")),
    request_body = DockerSwitch, responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn switch_docker_project(
    State(api): State<Api>,
    visit: Visit,
    PathParam(name): PathParam,
    Body(switch): Body<DockerSwitch>,
) -> Result<StatusCode, ApiProblem> {
    visit.describe(&format!("{} {}", if switch.on { "start" } else { "stop" }, switch.containers.join(", ")));
    api.site.containers.switch_docker_project(name, switch).within(DEPLOY_WAIT).await?;
    Ok(StatusCode::NO_CONTENT)
}
