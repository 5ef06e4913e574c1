//! Streaming responses: notices as server-sent events, and container logs as JSON lines.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::errors::BroadcastStreamRecvError;
use tokio_stream::wrappers::{BroadcastStream, ReceiverStream};
use tokio_util::sync::CancellationToken;

use super::error::{ApiProblem, Kind};
use super::request::{LOG_LINES_MAX, Notice};
use super::view::{LogItem, OverviewEvent};

/// A comment this often keeps proxies from closing an idle stream, and finds readers that went away.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The notices of a subscription, with a count of those that a slow reader has missed.
pub fn notices(notices: broadcast::Receiver<Notice>) -> impl Stream<Item = Notice> + Unpin {
    BroadcastStream::new(notices)
        .map(|notice| notice.unwrap_or_else(|BroadcastStreamRecvError::Lagged(notices)| Notice::Missed { notices }))
}

/// Notices from now on, until the reader goes or the site stops. A comment comes first: whoever reads it misses nothing
/// that follows.
pub fn events(notices: impl Stream<Item = Notice> + Send + 'static, stopping: CancellationToken) -> Response {
    let begun = stream::once(async { Ok(Event::default().comment("listening")) });
    Sse::new(begun.chain(notices.map(event)).take_until(stopping.cancelled_owned()))
        .keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
        .into_response()
}

#[allow(clippy::needless_pass_by_value)] // the shape that `map` wants
fn event(notice: Notice) -> Result<Event, axum::Error> {
    Event::default().event(notice.kind()).json_data(&notice)
}

/// An overview and its changes, until the reader goes or the site stops.
pub fn overview(
    events: mpsc::Receiver<OverviewEvent>,
    filter: impl Fn(&mut [super::view::OverviewVehicle]) + Send + 'static,
    stopping: CancellationToken,
) -> Response {
    let events = ReceiverStream::new(events).map(move |mut event| {
        let (name, vehicles) = match &mut event {
            OverviewEvent::Overview(whole) => ("overview", &mut whole.vehicles),
            OverviewEvent::Changes(changes) => ("changes", &mut changes.vehicles),
        };
        filter(vehicles);
        Event::default().event(name).json_data(&event)
    });
    Sse::new(events.take_until(stopping.cancelled_owned()))
        .keep_alive(KeepAlive::new().interval(KEEP_ALIVE))
        .into_response()
}

/// Log lines, one JSON object a line, until the container's output ends, the reader goes or the site stops.
pub fn log_lines(lines: mpsc::Receiver<LogItem>, stopping: CancellationToken) -> Response {
    let lines = ReceiverStream::new(lines).take_until(stopping.clone().cancelled_owned());
    let cut = LogItem::Cut(ApiProblem::new(Kind::Unavailable, "the site is stopping: the log may be incomplete"));
    let cut = stream::iter([cut]).filter(move |_| ready(stopping.is_cancelled()));
    ([(CONTENT_TYPE, "application/x-ndjson")], Body::from_stream(json_lines(lines.chain(cut)))).into_response()
}

/// The lines that are ready share a chunk of the response.
fn json_lines(lines: impl Stream<Item = LogItem>) -> impl Stream<Item = Result<Vec<u8>, Infallible>> {
    lines.ready_chunks(LOG_LINES_MAX).map(|lines| {
        let mut json = Vec::new();
        for line in lines {
            // Strings always serialize.
            drop(serde_json::to_writer(&mut json, &line));
            json.push(b'\n');
        }
        Ok(json)
    })
}
