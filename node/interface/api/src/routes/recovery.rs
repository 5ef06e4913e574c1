//! The routes of `godwit recover`. They are for the machine's root alone, because no quorum checks what they do.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api, STOP_WAIT};
use crate::body::Body;
use crate::error::ApiProblem;
use crate::view::{AcceptRecovery, Recover, RecoveryView};

/// The site listens for 15 s after its start, and then takes three rounds of requests and two waits for blocks.
const RECOVERY_WAIT: Duration = Duration::from_secs(90);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(recover, cancel_recovery)).routes(routes!(accept_recovery))
}

/// Continue the ledger without validators that are lost for good.
#[utoipa::path(post, path = "/v1/recovery", request_body = Recover,
    responses((status = OK, body = RecoveryView), (status = "default", body = ApiProblem)))]
async fn recover(State(api): State<Api>, Body(recover): Body<Recover>) -> Answer<RecoveryView> {
    api.site.membership.recover(recover).within(RECOVERY_WAIT).await.map(Json)
}

/// Have this site take part in a recovery that another site leads, or follow it.
#[utoipa::path(post, path = "/v1/recovery/accept", request_body = AcceptRecovery,
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn accept_recovery(State(api): State<Api>, Body(accept): Body<AcceptRecovery>) -> Result<StatusCode, ApiProblem> {
    api.site.membership.accept_recovery(accept.hash).await.map(|()| StatusCode::NO_CONTENT)
}

/// End this site's part in an unfinished recovery. Its process restarts; containers keep running.
#[utoipa::path(delete, path = "/v1/recovery", responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn cancel_recovery(State(api): State<Api>) -> Result<StatusCode, ApiProblem> {
    api.site.membership.cancel_recovery().within(STOP_WAIT).await.map(|()| StatusCode::NO_CONTENT)
}
