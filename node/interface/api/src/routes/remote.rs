//! The routes for a container's use, and for exec sessions.
//!
//! An exec session needs no protocol upgrade: HTTP/1.1 streams the request's body and the response's at the same time.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use godwit_os::deadline::scaled;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{ANSWER_WAIT, Answer, Api, STOP_WAIT};
use crate::body::{BODY_MAX, PathParam};
use crate::error::{ApiProblem, Kind};
use crate::guard::Visit;
use crate::operation::{Operation, Target};
use crate::pending::Pending;
use crate::view::{Exec, ExecInput, ExecOutput, JobView, StatsView, TransferView};

/// Lines of an exec session that wait in each direction.
const LINES_MAX: usize = 8;

/// A line this often finds a client that has gone.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// How long a client may go on sending after the session's last line. Closing at once could reset the connection before the
/// client has read that line.
const LINGER: Duration = Duration::from_secs(2);

type Lines = BoxStream<'static, Result<String, LinesCodecError>>;

#[derive(OpenApi)]
#[openapi(components(schemas(ExecInput)))]
struct Schemas;

pub(super) fn described() -> OpenApiRouter<Api> {
    let router = OpenApiRouter::with_openapi(Schemas::openapi());
    router.routes(routes!(stats)).routes(routes!(transfer)).routes(routes!(job_runs)).routes(routes!(exec))
}

/// Get a container's current CPU and memory use.
#[utoipa::path(get, path = "/v1/containers/{container}/stats", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = StatsView), (status = "default", body = ApiProblem)))]
async fn stats(State(api): State<Api>, PathParam(name): PathParam) -> Answer<StatsView> {
    let container = api.container(&name).await?;
    api.site.containers.stats(container).await.map(Json)
}

/// Get the progress of a container's move, from its owner. The answer is `null` if it does not move.
#[utoipa::path(get, path = "/v1/containers/{container}/transfer", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = Option<TransferView>), (status = "default", body = ApiProblem)))]
async fn transfer(State(api): State<Api>, PathParam(name): PathParam) -> Answer<Option<TransferView>> {
    let container = api.container(&name).await?;
    api.site.command(ANSWER_WAIT, Target::Container(container), Operation::Transfer).await.map(Json)
}

/// Get a job's schedule and its last runs, from its owner.
#[utoipa::path(get, path = "/v1/containers/{container}/runs", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    responses((status = OK, body = JobView), (status = "default", body = ApiProblem)))]
async fn job_runs(State(api): State<Api>, PathParam(name): PathParam) -> Answer<JobView> {
    let container = api.container(&name).await?;
    api.site.command(ANSWER_WAIT, Target::Container(container), Operation::Runs).await.map(Json)
}

/// Run a command in a container.
///
/// Request and response are streamed at the same time, one JSON object per line. The request's first line is an `Exec`, and each
/// further one an `ExecInput`. Closing the connection kills the command, and so does a handoff of the container.
#[utoipa::path(post, path = "/v1/containers/{container}/exec", params(("container" = String, Path, description = "Container name, id or unique id prefix.")),
    request_body(content = Exec, content_type = "application/x-ndjson"),
    responses((status = OK, body = ExecOutput, content_type = "application/x-ndjson"), (status = "default", body = ApiProblem)))]
async fn exec(
    State(api): State<Api>,
    visit: Visit,
    PathParam(name): PathParam,
    request: Request,
) -> Result<Response, ApiProblem> {
    let (exec, lines) = first_line::<Box<Exec>>(request).await?;
    exec.check()?;
    // Arguments may hold secrets.
    visit.describe(exec.command.first().map_or("", String::as_str));
    let target = Target::Container(api.container(&name).await?);
    session(&api, lines, |input| api.site.containers.session(target, Operation::Exec(exec), input)).await
}

/// The first line of a session's request, and the further ones.
pub(super) async fn first_line<T: DeserializeOwned>(request: Request) -> Result<(T, Lines), ApiProblem> {
    let reader = StreamReader::new(request.into_body().into_data_stream().map_err(io::Error::other));
    let mut lines: Lines = FramedRead::new(reader, LinesCodec::new_with_max_length(BODY_MAX)).boxed();
    let first = timeout(scaled(ANSWER_WAIT), lines.next()).await.ok().flatten();
    Ok((parse(first.ok_or_else(|| invalid("the request has no first line".to_owned()))?)?, lines))
}

/// Starts a session with these lines as its input, and streams its output.
pub(super) async fn session(
    api: &Api,
    lines: Lines,
    start: impl FnOnce(mpsc::Receiver<ExecInput>) -> Pending<mpsc::Receiver<ExecOutput>>,
) -> Result<Response, ApiProblem> {
    let (sender, input) = mpsc::channel(LINES_MAX);
    let output = start(input).within(STOP_WAIT).await?;
    let (response, items) = mpsc::channel(LINES_MAX);
    tokio::spawn(relay(lines, sender, output, response, api.stopping.clone()));
    let line = |item: ExecOutput| Ok::<_, Infallible>(item.to_line());
    let body = axum::body::Body::from_stream(ReceiverStream::new(items).map(line));
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// Relays both directions of a session until it ends.
async fn relay(
    mut lines: Lines,
    input: mpsc::Sender<ExecInput>,
    output: mpsc::Receiver<ExecOutput>,
    response: mpsc::Sender<ExecOutput>,
    stopping: CancellationToken,
) {
    let problem = tokio::select! {
        () = response.closed() => return,
        () = write_output(output, &response) => None,
        Err(problem) = read_input(&mut lines, &input) => Some(problem),
        () = stopping.cancelled() => Some(ApiProblem::new(Kind::Unavailable, "the site is stopping")),
    };
    if let Some(problem) = problem {
        drop(response.send(ExecOutput::Error { problem }).await);
    }
    drop(timeout(LINGER, async { while let Some(Ok(_)) = lines.next().await {} }).await);
}

async fn read_input(lines: &mut Lines, input: &mpsc::Sender<ExecInput>) -> Result<(), ApiProblem> {
    while let Some(line) = lines.next().await {
        // The output says why a session takes no more input.
        drop(input.send(parse(line)?).await);
    }
    drop(input.send(ExecInput::Eof).await);
    Ok(())
}

async fn write_output(mut output: mpsc::Receiver<ExecOutput>, response: &mpsc::Sender<ExecOutput>) {
    while let Some(item) = timeout(KEEP_ALIVE, output.recv()).await.unwrap_or(Some(ExecOutput::KeepAlive)) {
        drop(response.send(item).await);
    }
}

fn parse<T: DeserializeOwned>(line: Result<String, LinesCodecError>) -> Result<T, ApiProblem> {
    match line {
        Ok(line) => serde_json::from_str(&line).map_err(|error| invalid(format!("a line of the request: {error}"))),
        Err(LinesCodecError::MaxLineLengthExceeded) => {
            Err(ApiProblem::new(Kind::TooLarge, format!("a line of the request is larger than {BODY_MAX} bytes")))
        }
        Err(LinesCodecError::Io(error)) => Err(invalid(format!("read the request: {error}"))),
    }
}

fn invalid(error: String) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, error).remedy("GET /v1/openapi.json describes every body")
}
