//! The routes that copy files into and out of containers and volumes. Their streams are those of an exec session.

use axum::Json;
use axum::extract::{Request, State};
use axum::response::Response;
use godwit_protocol::SiteId;
use godwit_protocol::bounded::Text;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::remote::{first_line, session};
use super::{Answer, Api, STOP_WAIT};
use crate::application::CopyTarget;
use crate::body::{LargeBody, Params, PathParam};
use crate::caller::Caller;
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::tenancy::Tenancy;
use crate::view::{Deploy, ExecOutput, FileAction};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(container_files)).routes(routes!(volume_files)).routes(routes!(first_site))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct VolumePlace {
    /// The tenant; the caller's if absent.
    tenant: Option<String>,
    /// The site that keeps the volume while no container uses it; this one if absent.
    site: Option<String>,
}

/// Copy files into or out of a container.
///
/// Request and response are streamed as in an exec session. A handoff of the container ends the copy with an error.
#[utoipa::path(post, path = "/v1/containers/{container}/files", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    request_body(content = FileAction, content_type = "application/x-ndjson"),
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn container_files(
    State(api): State<Api>,
    visit: Visit,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, ApiProblem> {
    let target = CopyTarget::Container(api.container(&name).await?);
    copy(api, &visit, target, request).await
}

/// Copy files into or out of a named volume.
///
/// Request and response are streamed as in an exec session.
#[utoipa::path(post, path = "/v1/volumes/{volume}/files", params(("volume" = String, Path, description = "The volume's name."), VolumePlace),
    request_body(content = FileAction, content_type = "application/x-ndjson"),
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn volume_files(
    State(api): State<Api>,
    (caller, visit): (Caller, Visit),
    PathParam(name): PathParam,
    Params(place): Params<VolumePlace>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let tenant = caller.tenant_for(place.tenant.as_deref())?.map(|tenant| Text::clipped(&tenant));
    let site = match &place.site {
        Some(site) => Some(api.site_named(site).await?),
        None => None,
    };
    copy(api, &visit, CopyTarget::Volume { name, tenant, site }, request).await
}

async fn copy(api: Api, visit: &Visit, target: CopyTarget, request: Request) -> Result<Response, ApiProblem> {
    let (action, lines) = first_line::<FileAction>(request).await?;
    visit.describe(&match &action {
        FileAction::Read { path } => format!("read {path}"),
        FileAction::Write { path, .. } => format!("write {path}"),
        FileAction::Compare => "compare".to_owned(),
        FileAction::Fill => "fill".to_owned(),
        FileAction::Import { .. } => "import".to_owned(),
    });
    session(&api, lines, |input| api.site.containers.copy(target, action, input)).await
}

/// Get the id of the site at which a deployment would start, so that its volumes can be filled there.
#[utoipa::path(post, path = "/v1/deployments/site", request_body = Deploy,
    responses((status = OK, body = String, content_type = "application/json"), (status = "default", body = ApiProblem)))]
async fn first_site(
    State(api): State<Api>,
    tenancy: Tenancy,
    LargeBody(mut deploy): LargeBody<Deploy>,
) -> Answer<SiteId> {
    tenancy.confine(&mut deploy).await?;
    api.site.containers.first_site(deploy).within(STOP_WAIT).await.map(Json)
}
