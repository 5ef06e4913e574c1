//! The routes of `godwit reboot`.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, STOP_WAIT};
use crate::body::Body;
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::view::{Reboot, RebootRound};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(reboots, reboot, cancel_reboots))
}

/// Show the present or last round of reboots.
#[utoipa::path(get, path = "/v1/reboots",
    responses((status = OK, body = RebootRound), (status = "default", body = ApiProblem)))]
async fn reboots(State(api): State<Api>) -> Answer<RebootRound> {
    api.site.reads.reboots().await.map(Json)
}

/// Have sites drain and reboot, one at a time. The answer comes once the ledger has the request.
#[utoipa::path(post, path = "/v1/reboots", request_body = Reboot,
    responses((status = OK, body = RebootRound), (status = "default", body = ApiProblem)))]
async fn reboot(State(api): State<Api>, visit: Visit, Body(wanted): Body<Reboot>) -> Answer<RebootRound> {
    visit.describe(wanted.site.as_deref().unwrap_or(if wanted.all { "all sites" } else { "this site" }));
    let named = match &wanted.site {
        Some(_) if wanted.all => return Err(ApiProblem::new(Kind::Invalid, "give either `site` or `all`")),
        Some(name) => Some(api.site_named(name).await?),
        None => None,
    };
    api.site.mesh.reboot(named, wanted).within(STOP_WAIT).await.map(Json)
}

/// Cancel the reboots that have not begun, and stop waiting for a site that is overdue.
#[utoipa::path(delete, path = "/v1/reboots", responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn cancel_reboots(State(api): State<Api>) -> Result<StatusCode, ApiProblem> {
    api.site.mesh.cancel_reboots().within(STOP_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}
