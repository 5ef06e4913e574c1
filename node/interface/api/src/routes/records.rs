//! The routes that search the ledger and check proofs.

use std::time::Duration;

use axum::Json;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use godwit_ledger::light::bundle::MAX_BUNDLE;
use godwit_os::deadline::scaled;
use http_body_util::LengthLimitError;
use tokio::sync::Semaphore;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api};
use crate::body::Params;
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::users::Users;
use crate::view::{ProofCheck, RecordPage, RecordQuery};

/// Proofs in memory at a time: each may have 4 MiB.
static CHECKING: Semaphore = Semaphore::const_new(crate::shares::PROOFS.size);

/// How long a proof may take to arrive, with the wait for its turn.
const PROOF_WAIT: Duration = Duration::from_secs(30);

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(search_records)).routes(routes!(check_proof))
}

/// Search the ledger's records, newest first.
#[utoipa::path(get, path = "/v1/records", params(RecordQuery),
    responses((status = OK, body = RecordPage), (status = "default", body = ApiProblem)))]
async fn search_records(
    State(api): State<Api>,
    caller: Caller,
    users: Result<Users, ApiProblem>,
    Params(filter): Params<RecordQuery>,
) -> Answer<RecordPage> {
    let filter = users.iter().fold(filter, |filter, users| users.with_hashes(&caller, filter));
    api.site.reads.search(caller, filter).await.map(Json)
}

/// Check a proof file against this site's mesh. An invalid proof also gets status 200.
#[utoipa::path(post, path = "/v1/proofs/check", request_body(content = Vec<u8>, content_type = "application/octet-stream"),
    responses((status = OK, body = ProofCheck), (status = "default", body = ApiProblem)))]
async fn check_proof(State(api): State<Api>, caller: Caller, body: Body) -> Answer<ProofCheck> {
    let received = async { (CHECKING.acquire().await, to_bytes(body, MAX_BUNDLE).await) };
    let Ok((_turn, bytes)) = tokio::time::timeout(scaled(PROOF_WAIT), received).await else {
        return Err(ApiProblem::new(Kind::Timeout, "the proof did not arrive in time").remedy("send it again"));
    };
    let bytes = bytes.map_err(|error| match error.into_inner() {
        cause if cause.is::<LengthLimitError>() => {
            ApiProblem::new(Kind::TooLarge, format!("a site checks no proof of more than {MAX_BUNDLE} bytes"))
                .remedy("`godwit verify` checks a larger one")
        }
        cause => ApiProblem::new(Kind::Invalid, format!("cannot read the proof: {cause}")).remedy("send it again"),
    })?;
    api.site.reads.check_proof(caller, bytes).await.map(Json)
}
