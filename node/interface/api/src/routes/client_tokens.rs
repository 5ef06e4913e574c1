//! The routes for the tokens by which clients enrol themselves.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Answer, Api};
use crate::body::{Body, PathParam};
use crate::error::ApiProblem;
use crate::view::{ClientTokenView, NewClientToken};

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(client_tokens, create_client_token)).routes(routes!(revoke_client_token))
}

/// List this site's enrolment tokens, without their secrets.
#[utoipa::path(get, path = "/v1/client-tokens", responses((status = OK, body = Vec<ClientTokenView>), (status = "default", body = ApiProblem)))]
async fn client_tokens(State(api): State<Api>) -> Answer<Vec<ClientTokenView>> {
    api.site.clients.client_tokens().await.map(Json)
}

/// Make a token with which `godwit-client join` enrols a client at this site.
#[utoipa::path(post, path = "/v1/client-tokens", request_body = NewClientToken,
    responses((status = OK, body = ClientTokenView), (status = "default", body = ApiProblem)))]
async fn create_client_token(State(api): State<Api>, Body(wanted): Body<NewClientToken>) -> Answer<ClientTokenView> {
    api.site.clients.create_client_token(wanted).await.map(Json)
}

/// Revoke an enrolment token. The clients that it has enrolled stay.
#[utoipa::path(delete, path = "/v1/client-tokens/{token}", params(("token" = String, Path, description = "The token's id.")),
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn revoke_client_token(State(api): State<Api>, PathParam(id): PathParam) -> Result<StatusCode, ApiProblem> {
    api.site.clients.revoke_client_token(id).await?;
    Ok(StatusCode::NO_CONTENT)
}
