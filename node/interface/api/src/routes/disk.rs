//! The routes for any site's disk use, and for the data that it has set aside.

use axum::Json;
use axum::extract::{Request, State};
use axum::response::Response;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::remote::{first_line, session};
use super::{Answer, Api, DEPLOY_WAIT};
use crate::body::{Params, PathParam};
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::operation::{Operation, SetAsideAction, Target};
use crate::view::{DiskView, ExecOutput, FileAction, RemovedSetAside, SetAsideList};

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::new().routes(routes!(disk_use)).routes(routes!(list_set_aside));
    router.routes(routes!(remove_set_aside)).routes(routes!(set_aside_files))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct OfSite {
    /// The site's name or id prefix; this site if absent.
    site: Option<String>,
}

impl OfSite {
    async fn target(&self, api: &Api) -> Result<Target, ApiProblem> {
        match &self.site {
            Some(site) => api.site_named(site).await.map(Target::Site),
            None => Ok(Target::ThisSite),
        }
    }
}

/// Measure what takes the disk of any site that obeys this site's operator.
#[utoipa::path(get, path = "/v1/disk", params(OfSite),
    responses((status = OK, body = DiskView), (status = "default", body = ApiProblem)))]
async fn disk_use(State(api): State<Api>, Params(at): Params<OfSite>) -> Answer<DiskView> {
    let target = at.target(&api).await?;
    api.site.command(DEPLOY_WAIT, target, Operation::DiskUse).await.map(Json)
}

/// List the data that a site has set aside, and the record of what was removed.
///
/// An admin of the site's operator gets all. Other users get the evicted files of the containers from which they may copy.
#[utoipa::path(get, path = "/v1/set-aside", params(OfSite),
    responses((status = OK, body = SetAsideList), (status = "default", body = ApiProblem)))]
async fn list_set_aside(State(api): State<Api>, Params(at): Params<OfSite>) -> Answer<SetAsideList> {
    let target = at.target(&api).await?;
    api.site.command(DEPLOY_WAIT, target, Operation::SetAside(SetAsideAction::List)).await.map(Json)
}

/// Delete an item of set-aside data.
#[utoipa::path(delete, path = "/v1/set-aside/{item}", params(("item" = String, Path, description = "The item's id."), OfSite),
    responses((status = OK, body = RemovedSetAside), (status = "default", body = ApiProblem)))]
async fn remove_set_aside(
    State(api): State<Api>,
    PathParam(item): PathParam,
    Params(at): Params<OfSite>,
) -> Answer<RemovedSetAside> {
    let target = at.target(&api).await?;
    api.site.command(DEPLOY_WAIT, target, Operation::SetAside(SetAsideAction::Remove { item })).await.map(Json)
}

/// Copy files out of an item of set-aside data.
///
/// Request and response are streamed as in an exec session. The only action is `read`.
#[utoipa::path(post, path = "/v1/set-aside/{item}/files", params(("item" = String, Path, description = "The item's id."), OfSite),
    request_body(content = FileAction, content_type = "application/x-ndjson"),
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn set_aside_files(
    State(api): State<Api>,
    visit: Visit,
    PathParam(item): PathParam,
    Params(at): Params<OfSite>,
    request: Request,
) -> Result<Response, ApiProblem> {
    let target = at.target(&api).await?;
    let (FileAction::Read { path }, lines) = first_line::<FileAction>(request).await? else {
        return Err(ApiProblem::new(Kind::Invalid, "set-aside data can only be read").remedy("use the action `read`"));
    };
    visit.describe(&format!("read {path}"));
    let operation = Operation::SetAside(SetAsideAction::Read { item, path });
    session(&api, lines, |input| api.site.containers.session(target, operation, input)).await
}
