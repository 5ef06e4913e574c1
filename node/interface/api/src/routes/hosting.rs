//! The routes of `godwit hosting`.

use axum::Json;
use axum::extract::State;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, STOP_WAIT};
use crate::body::Body;
use crate::error::ApiProblem;
use crate::guard::Visit;
use crate::view::{HostingChange, HostingView};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(hosting, change_hosting))
}

/// List the other operators, and the agreements on hosting with them.
#[utoipa::path(get, path = "/v1/hosting",
    responses((status = OK, body = HostingView), (status = "default", body = ApiProblem)))]
async fn hosting(State(api): State<Api>) -> Answer<HostingView> {
    api.site.mesh.hosting().await.map(Json)
}

/// Make, change or end an agreement for all of this operator's sites. The site needs the operator key.
#[utoipa::path(post, path = "/v1/hosting", request_body = HostingChange,
    responses((status = OK, body = HostingView), (status = "default", body = ApiProblem)))]
async fn change_hosting(
    State(api): State<Api>,
    visit: Visit,
    Body(change): Body<HostingChange>,
) -> Answer<HostingView> {
    visit.describe(&change.operator);
    api.site.mesh.change_hosting(change).within(STOP_WAIT).await.map(Json)
}
