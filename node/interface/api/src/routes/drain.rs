//! The routes for draining any site.

use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{ANSWER_WAIT, Answer, Api};
use crate::body::{Body, PathParam};
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::operation::{Operation, Target};
use crate::view::{Drain, DrainDeadline, DrainReport, Draining};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(drain_site, drain_report)).routes(routes!(drain_by_deadline))
}

/// Start or stop draining any site that obeys this site's operator. Repeat the request to see which containers remain.
#[utoipa::path(post, path = "/v1/sites/{site}/drain", params(("site" = String, Path, description = "Site name, id or unique id prefix.")), request_body = Drain,
    responses((status = OK, body = Draining), (status = "default", body = ApiProblem)))]
async fn drain_site(
    State(api): State<Api>,
    PathParam(name): PathParam,
    visit: Visit,
    Body(Drain { on }): Body<Drain>,
) -> Answer<Draining> {
    visit.describe(if on { "on" } else { "off" });
    let site = api.site_named(&name).await?;
    let containers = api.site.command(ANSWER_WAIT, Target::Site(site), Operation::Drain { on }).await?;
    Ok(Json(Draining { on, containers }))
}

/// Drain a site within a deadline. A container that cannot move in time is restarted elsewhere, put to sleep or stopped.
#[utoipa::path(post, path = "/v1/sites/{site}/drain-deadline", params(("site" = String, Path, description = "Site name, id or unique id prefix.")), request_body = DrainDeadline,
    responses((status = OK, body = Draining), (status = "default", body = ApiProblem)))]
async fn drain_by_deadline(
    State(api): State<Api>,
    PathParam(name): PathParam,
    visit: Visit,
    Body(deadline): Body<DrainDeadline>,
) -> Answer<Draining> {
    visit.describe(if deadline.comes_back { "the machine comes back" } else { "the machine goes away" });
    let site = api.site_named(&name).await?;
    let containers = api.site.command(ANSWER_WAIT, Target::Site(site), Operation::DrainBy(deadline)).await?;
    Ok(Json(Draining { on: true, containers }))
}

/// Get the connections that still depend on a draining site, and the outcomes of its last drain with a deadline.
#[utoipa::path(get, path = "/v1/sites/{site}/drain", params(("site" = String, Path, description = "Site name, id or unique id prefix.")),
    responses((status = OK, body = DrainReport), (status = "default", body = ApiProblem)))]
async fn drain_report(State(api): State<Api>, PathParam(name): PathParam) -> Answer<DrainReport> {
    let site = api.site_named(&name).await?;
    api.site.command(ANSWER_WAIT, Target::Site(site), Operation::DrainReport).await.map(Json)
}
