//! Axum extractors that reject with an [`ApiProblem`], so that every error response has the same shape.

use std::time::Duration;

use axum::extract::rejection::{JsonRejection, PathRejection, QueryRejection};
use axum::extract::{FromRequest, FromRequestParts, Json, Path, Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use godwit_os::deadline::scaled;
use serde::de::DeserializeOwned;

use super::error::{ApiProblem, Kind};

/// The largest body that is read. A membership change of 31 approvals has some 60 KB as JSON.
pub const BODY_MAX: usize = 128 * 1024;

/// The largest deployment, whose files are in Base64.
pub const LARGE_BODY_MAX: usize = 1024 * 1024;

/// How long a body may take to arrive.
const BODY_WAIT: Duration = Duration::from_secs(10);

/// A JSON body.
pub struct Body<T>(pub T);

/// A JSON body of up to [`LARGE_BODY_MAX`] bytes.
pub struct LargeBody<T>(pub T);

/// Parameters after the `?`.
pub struct Params<T>(pub T);

/// The variable part of the path.
pub struct PathParam(pub String);

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for Body<T> {
    type Rejection = ApiProblem;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiProblem> {
        match tokio::time::timeout(scaled(BODY_WAIT), Json::from_request(request, state)).await {
            Ok(Ok(Json(body))) => Ok(Self(body)),
            Ok(Err(refused)) => Err(refused_body(&refused)),
            Err(_) => Err(ApiProblem::new(
                Kind::Timeout,
                format!("the body took longer than {} s", scaled(BODY_WAIT).as_secs()),
            )),
        }
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequest<S> for LargeBody<T> {
    type Rejection = ApiProblem;

    async fn from_request(mut request: Request, state: &S) -> Result<Self, ApiProblem> {
        axum::extract::DefaultBodyLimit::max(LARGE_BODY_MAX).apply(&mut request);
        Body::from_request(request, state).await.map(|Body(body)| Self(body)).map_err(|problem| match problem.kind {
            Kind::TooLarge => {
                ApiProblem::new(Kind::TooLarge, format!("the body is larger than {LARGE_BODY_MAX} bytes"))
            }
            _ => problem,
        })
    }
}

fn refused_body(refused: &JsonRejection) -> ApiProblem {
    match refused.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            ApiProblem::new(Kind::TooLarge, format!("the body is larger than {BODY_MAX} bytes"))
        }
        StatusCode::UNSUPPORTED_MEDIA_TYPE => ApiProblem::new(Kind::MediaType, "the body is not declared as JSON")
            .remedy("send the header `content-type: application/json`"),
        _ => ApiProblem::new(Kind::Invalid, refused.body_text()).remedy("GET /v1/openapi.json describes every body"),
    }
}

impl<S: Send + Sync, T: DeserializeOwned> FromRequestParts<S> for Params<T> {
    type Rejection = ApiProblem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiProblem> {
        let refused = |refused: QueryRejection| ApiProblem::new(Kind::Invalid, refused.body_text());
        Query::from_request_parts(parts, state).await.map(|Query(params)| Self(params)).map_err(refused)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for PathParam {
    type Rejection = ApiProblem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiProblem> {
        let refused = |refused: PathRejection| ApiProblem::new(Kind::Invalid, refused.body_text());
        Path::from_request_parts(parts, state).await.map(|Path(name)| Self(name)).map_err(refused)
    }
}
