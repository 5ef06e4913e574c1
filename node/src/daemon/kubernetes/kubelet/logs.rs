//! Answers `kubectl logs` with a container's log from the site that has it. A followed log continues across moves.

use std::io;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt, stream};
use tokio::sync::mpsc;

use super::{ANSWER, Parameters, invalid};
use crate::api::view::{ContainerView, LogItem};
use crate::api::{ApiProblem, ApiRequest, SiteHandle};

/// Streams the log, and drops `held` at its end. It has the container's earlier runs, so `previous` changes nothing.
pub(super) async fn answer(
    site: &SiteHandle,
    view: &ContainerView,
    parameters: &Parameters,
    held: impl Send + 'static,
) -> Result<Response, ApiProblem> {
    let has_start = parameters.all("sinceSeconds").chain(parameters.all("sinceTime")).next().is_some();
    if has_start || parameters.is_set("timestamps") {
        return Err(invalid("the log of a Pod that moves keeps no times")
            .remedy("use --tail in place of --since, --since-time and --timestamps"));
    }
    let tail = parameters.number("tailLines")?.map(|lines| u32::try_from(lines).unwrap_or(u32::MAX));
    let bytes_max = parameters.number("limitBytes")?.unwrap_or(usize::MAX);
    let (container, follow) = (view.container, parameters.is_set("follow"));
    let lines = site.ask(ANSWER, |reply| ApiRequest::Logs { container, tail, follow, reply }).await?;
    let body = text(lines, bytes_max).inspect(move |_| {
        let _held = &held;
    });
    Ok(([(CONTENT_TYPE, "text/plain")], Body::from_stream(body)).into_response())
}

/// The first bytes of a log. The API server hides a broken stream, so a log that was cut says so in its last line.
fn text(lines: mpsc::Receiver<LogItem>, bytes_max: usize) -> impl Stream<Item = io::Result<Vec<u8>>> {
    stream::unfold((lines, bytes_max), |(mut lines, left)| async move {
        if left == 0 {
            return None;
        }
        let line = match lines.recv().await? {
            LogItem::Line(line) => line.line + "\n",
            LogItem::Cut(problem) => format!("godwit: the log is incomplete: {problem}\n"),
        };
        let mut bytes = line.into_bytes();
        bytes.truncate(left);
        let left = left - bytes.len();
        Some((Ok(bytes), (lines, left)))
    })
}
