//! The routes by which `godwit operator` tells a site of its new keys, and revokes a mandate.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use godwit_protocol::Signed;
use godwit_protocol::record::trust::Revocation;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, STOP_WAIT};
use crate::body::Body;
use crate::error::ApiProblem;
use crate::view::Appended;

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(reload_operator)).routes(routes!(revoke_mandate))
}

/// Read the operator's files again. If they have changed, the site's process restarts; containers keep running.
#[utoipa::path(post, path = "/v1/operator/reload", responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn reload_operator(State(api): State<Api>) -> Result<StatusCode, ApiProblem> {
    api.site.mesh.reload_operator().within(STOP_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}

/// Append the operator's signed revocation of a site's mandate.
#[utoipa::path(post, path = "/v1/operator/revocations", request_body = Object,
    responses((status = OK, body = Appended), (status = "default", body = ApiProblem)))]
async fn revoke_mandate(State(api): State<Api>, Body(revocation): Body<Signed<Revocation>>) -> Answer<Appended> {
    api.site.mesh.revoke_mandate(revocation).within(STOP_WAIT).await.map(|record| Json(Appended { record }))
}
