//! Answers `kubectl logs` with a container's log from the site that has it. A followed log continues across moves.

use std::io;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use godwit_api::view::{ContainerView, LogItem};
use godwit_api::{ApiProblem, SiteHandle};
use godwit_kube::LogFilter;
use tokio::sync::mpsc;

use super::{ANSWER, Parameters, invalid};

/// Streams the log, and drops `held` at its end. It has the container's earlier runs, so `previous` changes nothing.
pub(super) async fn answer(
    site: &SiteHandle,
    view: &ContainerView,
    parameters: &Parameters,
    held: impl Send + 'static,
) -> Result<Response, ApiProblem> {
    let (seconds, time) = (parameters.all("sinceSeconds").next(), parameters.all("sinceTime").next());
    let filter = LogFilter::new(seconds, time, parameters.is_set("timestamps")).map_err(invalid)?;
    let tail = parameters.number("tailLines")?.map(|lines| u32::try_from(lines).unwrap_or(u32::MAX));
    let bytes_max = parameters.number("limitBytes")?.unwrap_or(usize::MAX);
    let (container, follow) = (view.container, parameters.is_set("follow"));
    let lines = site.containers.logs(container, tail, follow, true).within(ANSWER).await?;
    let body = text(lines, filter, bytes_max).inspect(move |_| {
        let _held = &held;
    });
    Ok(([(CONTENT_TYPE, "text/plain")], Body::from_stream(body)).into_response())
}

/// The first bytes of a log. The API server hides a broken stream, so a log that was cut says so in its last line.
fn text(
    lines: mpsc::Receiver<LogItem>,
    filter: LogFilter,
    bytes_max: usize,
) -> impl Stream<Item = io::Result<Vec<u8>>> {
    stream::unfold((lines, filter, bytes_max), |(mut lines, mut filter, left)| async move {
        if left == 0 {
            return None;
        }
        let line = match lines.recv().await? {
            LogItem::Line(line) => filter.apply(&line.line).map(|text| format!("{text}\n")).unwrap_or_default(),
            LogItem::Cut(problem) => format!("godwit: the log is incomplete: {problem}\n"),
        };
        let mut bytes = line.into_bytes();
        bytes.truncate(left);
        let left = left - bytes.len();
        Some((Ok(bytes), (lines, filter, left)))
    })
}
