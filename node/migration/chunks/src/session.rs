//! One connection of a pull: requests pieces from a site, then verifies and writes them.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{SinkExt, StreamExt};
use godwit_net::metrics::Channel;
use godwit_net::{OnCut, Protocol, Refusal, framing};
use godwit_os::deadline::scaled;
use godwit_protocol::{SiteId, encode};
use libp2p::bytes::Bytes;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::codec::{FramedRead, FramedWrite, LengthDelimitedCodec};

use super::error::PullError;
use super::stage::StageError;
use super::transfer::{FileIndices, Plan, Transfer};
use super::wire::{ANSWER_MAX, Answer, BadAnswer, ChunkIndex, REQUEST_MAX, Request};

/// A session fails when no answer arrives for this long while requests are outstanding.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// How often a session with room in its window looks for overdue or requeued pieces.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The window and timeout of a session, which depend on the serving site's role.
#[derive(Clone, Copy)]
pub struct Role {
    /// The maximum number of chunks in flight, each counted from its request until it is written.
    window: usize,
    /// Timeout for the answer to the first request.
    open_timeout: Duration,
}

/// A session with the source. Its window of 8 MiB covers a round trip of 60 ms at 1 Gbit/s.
pub const SOURCE: Role = Role { window: 32, open_timeout: SILENCE_MAX };
/// A session that awaits an unpublished checkpoint. The timeout is long because the source answers only after the freeze.
pub const COMING: Role = Role { window: 32, open_timeout: Duration::from_secs(1800) };
/// A session with a helper. The window is 2 MiB, so that a slow helper delays few chunks. The timeout lets the helper export the
/// layers from its engine first.
pub const HELPER: Role = Role { window: 8, open_timeout: Duration::from_secs(120) };

/// One pull stream to the source or a helper.
pub struct Session<'a> {
    transfer: &'a Transfer<'a>,
    site: SiteId,
    requests: FramedWrite<WriteHalf<godwit_net::Transfer>, LengthDelimitedCodec>,
    answers: FramedRead<ReadHalf<godwit_net::Transfer>, LengthDelimitedCodec>,
    window: usize,
    /// Whether the site pushes all chunks without requests; only corrupt ones are then requested.
    unasked: bool,
    /// The deadline for the site's next answer.
    deadline: Instant,
}

/// A session's outstanding requests and running writes.
#[derive(Default)]
struct InFlight {
    asked: HashMap<ChunkIndex, usize>,
    writing: JoinSet<(usize, Result<(), StageError>)>,
}

impl InFlight {
    fn len(&self) -> usize {
        self.asked.len() + self.writing.len()
    }
}

impl<'a> Session<'a> {
    /// Asks a site for its manifest.
    pub async fn open(
        transfer: &'a Transfer<'a>,
        site: SiteId,
        request: &Request,
        Role { window, open_timeout }: Role,
    ) -> Result<(Self, Bytes), PullError> {
        let stream = transfer.endpoint().open_transfer(site, Protocol::Pull, OnCut::End).await?;
        let (read, write) = tokio::io::split(stream);
        let requests = FramedWrite::new(write, framing(REQUEST_MAX));
        let answers = FramedRead::new(read, framing(ANSWER_MAX));
        let (deadline, unasked) = (Instant::now() + scaled(open_timeout), matches!(request, Request::Coming(_)));
        let mut session = Self { transfer, site, requests, answers, window, unasked, deadline };
        session.request(request).await?;
        match session.answer().await? {
            Answer::Manifest(bytes) => Ok((session, bytes)),
            _ => Err(session.misbehaved(None)),
        }
    }

    /// Fetches the pieces that the site has, until the pull is complete through this session or others.
    pub async fn fetch(mut self, plan: &Plan, places: &FileIndices) -> Result<(), PullError> {
        let mut flight = InFlight::default();
        let fetched = self.fill(plan, places, &mut flight).await;
        // However the session ended, requeue its unanswered requests and finish its running writes.
        self.transfer.give_back(std::mem::take(&mut flight.asked).into_values());
        while let Some(written) = flight.writing.join_next().await {
            self.written(plan, written)?;
        }
        fetched
    }

    async fn fill(&mut self, plan: &Plan, places: &FileIndices, flight: &mut InFlight) -> Result<(), PullError> {
        if self.unasked {
            while let Some((piece, place)) = self.transfer.next(plan, places, |_| false) {
                flight.asked.insert(place, piece);
            }
        }
        loop {
            while flight.len() < self.window
                && let Some((piece, place)) =
                    self.transfer.next(plan, places, |piece| flight.asked.values().any(|owed| *owed == piece))
            {
                if flight.asked.is_empty() {
                    self.deadline = Instant::now() + scaled(SILENCE_MAX);
                }
                flight.asked.insert(place, piece);
                self.request(&Request::Chunk(place)).await?;
            }
            if self.transfer.is_complete() {
                return Ok(());
            }
            let hears = !flight.asked.is_empty() && flight.writing.len() < self.window;
            tokio::select! {
                Some(written) = flight.writing.join_next() => self.written(plan, written)?,
                answer = self.answer(), if hears => match answer? {
                    Answer::Chunk(place, bytes) => match flight.asked.remove(&place) {
                        Some(piece) => self.arrived(plan, piece, bytes, flight),
                        // The pushed chunk duplicates another, or is already on disk.
                        None if self.unasked => {}
                        None => return Err(self.misbehaved(None)),
                    }
                    _ => return Err(self.misbehaved(None)),
                },
                () = sleep(LOOK_AGAIN), if flight.len() < self.window => {}
            }
        }
    }

    /// Verifies and writes a received chunk on a blocking thread.
    fn arrived(&self, plan: &Plan, piece: usize, bytes: Bytes, flight: &mut InFlight) {
        self.transfer.travelled(bytes.len());
        self.transfer.endpoint().metrics().receive(Channel::Pull, bytes.len());
        let (stage, what) = (Arc::clone(&plan.stage), Arc::clone(&plan.pieces[piece]));
        flight.writing.spawn_blocking(move || (piece, stage.write(&what, &bytes)));
    }

    fn written(
        &self,
        plan: &Plan,
        written: Result<(usize, Result<(), StageError>), JoinError>,
    ) -> Result<(), PullError> {
        match written.map_err(|_| PullError::Interrupted)? {
            (piece, Ok(())) => self.transfer.written(plan, piece),
            (piece, Err(StageError::Corrupt)) => self.transfer.corrupt(self.site, plan, piece)?,
            (_, Err(error)) => return Err(error.into()),
        }
        Ok(())
    }

    async fn request(&mut self, request: &Request) -> Result<(), PullError> {
        let frame = encode(request).expect("a request is a few bytes");
        let sent = timeout(scaled(SILENCE_MAX), self.requests.send(Bytes::from(frame))).await;
        sent.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|source| self.broken(source))
    }

    /// Receives the next answer. Cancel-safe: a partial frame stays in the decoder.
    async fn answer(&mut self) -> Result<Answer, PullError> {
        let frame = match timeout_at(self.deadline, self.answers.next()).await {
            Ok(Some(frame)) => frame.map_err(|source| self.broken(source))?,
            Ok(None) => return Err(self.broken(io::ErrorKind::UnexpectedEof.into())),
            Err(_) => return Err(self.broken(io::ErrorKind::TimedOut.into())),
        };
        self.deadline = Instant::now() + scaled(SILENCE_MAX);
        match Answer::decode(frame.freeze()) {
            Ok(Answer::Refused(source)) => Err(PullError::Refused { from: self.site, source }),
            Ok(answer) => Ok(answer),
            Err(bad) => Err(self.misbehaved(Some(bad))),
        }
    }

    fn broken(&self, source: io::Error) -> PullError {
        PullError::Broken { from: self.site, source }
    }

    fn misbehaved(&self, source: Option<BadAnswer>) -> PullError {
        self.transfer.endpoint().refusals().refuse(self.site, Refusal::Malformed);
        PullError::Misbehaved { from: self.site, source }
    }
}
