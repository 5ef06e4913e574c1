//! A container's log in Docker's framing: each line after eight bytes that give its stream and its length.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use jiff::Timestamp;
use tokio_stream::wrappers::ReceiverStream;

use super::catalog::{Entry, Holder};
use super::{Parameters, until};
use crate::error::{ApiProblem, Kind};
use crate::view::{LogItem, LogLine, Stream};

/// The numbers of the streams. Docker's clients report a frame of the last as the error of the request.
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const FAILURE: u8 = 3;

/// The lines that a request wants.
struct Selection {
    stdout: bool,
    stderr: bool,
    shows_times: bool,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
}

pub(super) async fn respond(holder: &Holder, entry: &Entry, query: &Parameters) -> Result<Response, ApiProblem> {
    let wanted = Selection {
        stdout: query.flag("stdout"),
        stderr: query.flag("stderr"),
        shows_times: query.flag("timestamps"),
        since: query.time("since")?,
        until: query.time("until")?,
    };
    if !wanted.stdout && !wanted.stderr {
        return Err(ApiProblem::new(Kind::Invalid, "Bad parameters: you must choose at least one stream"));
    }
    let follows = query.flag("follow") && wanted.until.is_none_or(|end| end > Timestamp::now());
    let (tail, end) = (query.get("tail").and_then(|lines| lines.parse().ok()), wanted.until.filter(|_| follows));
    let lines =
        holder.acting(|site| site.containers.logs(entry.view.container, tail, follows, wanted.needs_times())).await?;
    let frames = ReceiverStream::new(lines).filter_map(move |item| std::future::ready(wanted.frame(item)));
    let body = Body::from_stream(frames.map(Ok::<_, Infallible>).take_until(until(end)));
    Ok(([(CONTENT_TYPE, "application/vnd.docker.multiplexed-stream")], body).into_response())
}

impl Selection {
    const fn needs_times(&self) -> bool {
        self.shows_times || self.since.is_some() || self.until.is_some()
    }

    fn frame(&self, item: LogItem) -> Option<Vec<u8>> {
        let (number, line) = match item {
            LogItem::Cut(problem) => return Some(frame(FAILURE, &problem.error)),
            LogItem::Line(LogLine { stream: Stream::Stdout, line }) => (self.stdout.then_some(STDOUT)?, line),
            LogItem::Line(LogLine { stream: Stream::Stderr, line }) => (self.stderr.then_some(STDERR)?, line),
        };
        if !self.needs_times() {
            return Some(frame(number, &line));
        }
        // The further parts of a very long line have no time.
        let timed = line.split_once(' ').and_then(|(time, text)| Some((time.parse::<Timestamp>().ok()?, text)));
        let (time, text) = timed.unwrap_or((Timestamp::now(), &line));
        let is_wanted = self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until);
        is_wanted.then(|| frame(number, &if self.shows_times { format!("{time:.9} {text}") } else { text.to_owned() }))
    }
}

fn frame(stream: u8, line: &str) -> Vec<u8> {
    let length = u32::try_from(line.len() + 1).unwrap_or(u32::MAX).to_be_bytes();
    [&[stream, 0, 0, 0], &length[..], line.as_bytes(), b"\n"].concat()
}
