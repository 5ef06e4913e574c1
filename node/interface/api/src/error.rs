//! The body of the API's error responses, and its mapping to HTTP statuses.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use godwit_options::Refusal;
use godwit_options::error::chain;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of an error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[error("{error}")]
#[schema(as = Fault)]
#[serde(from = "crate::text_causes::ReceivedProblem")]
pub struct ApiProblem {
    /// The class of the error, which determines the HTTP status.
    pub kind: Kind,
    /// The cause within that class, if a caller can act on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
    /// The error and its causes, in one line. Its words may change in any release, so branch on `kind` and `code`.
    pub error: String,
    /// What the caller can do about it, if anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// The cause of an error. A code keeps its meaning. A later release may add codes, so treat an unknown one as none.
///
/// - `site-unreachable`: this site cannot reach the site that the request is for, and has sent it nothing.
/// - `needs-new-container`: an update cannot make this change; remove the container, and deploy it again.
/// - `still-running`: the container runs, so it need not be started, and must be stopped for this request.
/// - `pull-failed`: the site could not pull the image from its registry.
/// - `already-member`: the site that asks to join is a member of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
#[schema(as = FaultCode)]
pub enum Code {
    /// The request's site cannot be reached.
    SiteUnreachable,
    /// An update cannot make the change.
    NeedsNewContainer,
    /// The container runs.
    StillRunning,
    /// The pull of an image has failed.
    PullFailed,
    /// The applicant is a member.
    AlreadyMember,
}

/// The refusal of a command that the addressee cannot decode. Every release has these words.
pub const UNKNOWN_COMMAND: &str = "this release does not know the command, or one of its options";

/// The class of an error.
///
/// - `invalid` (400): the request is malformed.
/// - `unauthorized` (401): the token, session or password is missing or wrong.
/// - `forbidden` (403): the caller's role or tenant does not permit the request.
/// - `not-found` (404): no such route or object.
/// - `method` (405): the route does not support the method.
/// - `conflict` (409): the current state forbids the request, or a name is ambiguous.
/// - `too-large` (413): the body exceeds the limit.
/// - `media-type` (415): the body is not declared as JSON.
/// - `too-many` (429): there were too many attempts.
/// - `failed` (500): the operation failed at the site.
/// - `unavailable` (503): the site is starting, stopping or overloaded.
/// - `timeout` (504): the request timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The request makes no sense.
    Invalid,
    /// The token is missing or wrong.
    Unauthorized,
    /// There is nothing of that name.
    NotFound,
    /// The route exists, the method does not.
    Method,
    /// The state of the container, offer or mesh forbids it now.
    Conflict,
    /// The body is larger than the API reads.
    TooLarge,
    /// The body is not JSON.
    MediaType,
    /// The site failed at it.
    Failed,
    /// The site is starting, stopping or overloaded.
    Unavailable,
    /// The site did not answer in time.
    Timeout,
    /// The caller may not do that.
    Forbidden,
    /// There were too many attempts.
    TooMany,
}

impl Kind {
    /// The HTTP status that carries it.
    #[must_use]
    pub fn status(self) -> StatusCode {
        match self {
            Self::Invalid => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Method => StatusCode::METHOD_NOT_ALLOWED,
            Self::Conflict => StatusCode::CONFLICT,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::MediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Timeout => StatusCode::GATEWAY_TIMEOUT,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::TooMany => StatusCode::TOO_MANY_REQUESTS,
        }
    }
}

impl From<Refusal> for ApiProblem {
    fn from(refusal: Refusal) -> Self {
        Self::new(Kind::Forbidden, refusal.problem).remedy(refusal.remedy)
    }
}

impl ApiProblem {
    /// A failure without a remedy.
    pub fn new(kind: Kind, error: impl Into<String>) -> Self {
        Self { kind, code: None, error: error.into(), remedy: None }
    }

    /// A failure of the site itself: the error and all its causes in one line.
    #[must_use]
    pub fn failed(error: &dyn std::error::Error) -> Self {
        Self::new(Kind::Failed, chain(error))
    }

    /// With the cause on which a caller can act.
    #[must_use]
    pub fn code(mut self, code: Code) -> Self {
        self.code = Some(code);
        self
    }

    /// With what to do about it.
    #[must_use]
    pub fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }
}

impl IntoResponse for ApiProblem {
    fn into_response(self) -> Response {
        (self.kind.status(), Json(self)).into_response()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("restore container")]
    struct Outer(#[source] std::io::Error);

    #[test]
    fn a_failure_keeps_its_causes() {
        let problem = ApiProblem::failed(&Outer(std::io::Error::other("no space left")));
        assert_eq!(problem.error, "restore container: no space left");
        assert_eq!(problem.kind.status(), StatusCode::INTERNAL_SERVER_ERROR);
    }

    #[test]
    fn no_remedy_leaves_no_trace_in_the_answer() {
        let text = serde_json::to_string(&ApiProblem::new(Kind::NotFound, "no such container")).unwrap();
        assert_eq!(text, r#"{"kind":"not-found","error":"no such container"}"#);
    }
}
