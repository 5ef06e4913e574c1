//! Exec sessions for browsers, which cannot stream a request: one response carries the output, and further requests the input.
//!
//! These are ordinary requests, so the guard's roles, session header, shares and revocation hold for them. A WebSocket would
//! escape the last three.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use godwit_os::deadline::scaled;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::remote::session;
use super::{ANSWER_WAIT, Api};
use crate::body::{Body, PathParam};
use crate::caller::Caller;
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::operation::{Operation, Target};
use crate::view::{Exec, ExecInput, ExecOutput};

/// The response header with a terminal's id.
const ID_HEADER: &str = "x-godwit-terminal";

pub(super) fn described() -> OpenApiRouter<Api> {
    OpenApiRouter::new().routes(routes!(open_terminal)).routes(routes!(terminal_input))
}

/// The inputs of the open terminals. The limits on exec sessions bound their number.
#[derive(Clone, Default)]
pub(super) struct Terminals(Arc<Mutex<HashMap<TerminalKey, mpsc::Sender<Vec<ExecInput>>>>>);

/// A terminal's id with the user and the credential that opened it. No other finds it.
#[derive(PartialEq, Eq, Hash)]
struct TerminalKey {
    id: String,
    user: String,
    credential: Option<String>,
}

impl Terminals {
    fn add(&self, key: TerminalKey, input: mpsc::Sender<Vec<ExecInput>>) {
        let mut open = self.0.lock();
        open.retain(|_, input| !input.is_closed());
        open.insert(key, input);
    }

    fn input(&self, key: &TerminalKey) -> Option<mpsc::Sender<Vec<ExecInput>>> {
        self.0.lock().get(key).cloned()
    }
}

/// Run a command in a container, with its input in separate requests.
///
/// The response is streamed, one JSON object per line. Its header `x-godwit-terminal` has the id for
/// `POST /v1/terminals/{terminal}`. Closing the connection kills the command, and so does a handoff of the container.
#[utoipa::path(post, path = "/v1/containers/{container}/terminal", params(("container" = String, Path, description = "Container name, id or unique id prefix.")), request_body = Exec,
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn open_terminal(
    State(api): State<Api>,
    Extension(terminals): Extension<Terminals>,
    caller: Caller,
    visit: Visit,
    PathParam(name): PathParam,
    Body(exec): Body<Box<Exec>>,
) -> Result<Response, ApiProblem> {
    exec.check()?;
    // Arguments may hold secrets.
    visit.describe(exec.command.first().map_or("", String::as_str));
    let target = Target::Container(api.container(&name).await?);
    let (sender, batches) = mpsc::channel::<Vec<ExecInput>>(1);
    // These values always serialize.
    let line = |input: ExecInput| Ok(serde_json::to_string(&input).unwrap_or_default());
    let lines = ReceiverStream::new(batches).flat_map(futures::stream::iter).map(line).boxed();
    let output =
        session(&api, lines, |input| api.site.containers.session(target, Operation::Exec(exec), input)).await?;
    let id = format!("{:032x}", rand::random::<u128>());
    terminals.add(TerminalKey { id: id.clone(), user: caller.name, credential: visit.credential_key() }, sender);
    // Without the second header, nginx as a reverse proxy holds the output back.
    Ok(([(ID_HEADER, id.as_str()), ("x-accel-buffering", "no")], output).into_response())
}

/// Send input to a terminal that the same session or token has opened. Await each answer before the next request.
#[utoipa::path(post, path = "/v1/terminals/{terminal}", params(("terminal" = String, Path, description = "The value of the header `x-godwit-terminal`.")), request_body = Vec<ExecInput>,
    responses((status = NO_CONTENT), (status = "default", body = ApiProblem)))]
async fn terminal_input(
    Extension(terminals): Extension<Terminals>,
    caller: Caller,
    visit: Visit,
    PathParam(id): PathParam,
    Body(batch): Body<Vec<ExecInput>>,
) -> Result<StatusCode, ApiProblem> {
    let ended = || ApiProblem::new(Kind::NotFound, "the terminal has ended, or is not yours").remedy("open a new one");
    let key = TerminalKey { id, user: caller.name, credential: visit.credential_key() };
    let input = terminals.input(&key).ok_or_else(ended)?;
    let sent = timeout(scaled(ANSWER_WAIT), input.send(batch)).await.map_err(|_| {
        ApiProblem::new(Kind::Timeout, "the command does not read its input, and got none of this request's")
            .remedy("send it again, or close the terminal")
    })?;
    sent.map(|()| StatusCode::NO_CONTENT).map_err(|_| ended())
}
