//! Holds all transfers of a site to one rate in each direction.

use std::io;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

/// One read or write takes at most a fiftieth of a second's bytes, so that the streams take turns.
const TURNS_PER_SECOND: u64 = 50;
/// The most bytes of one read. Its buffer is zeroed first, however few bytes arrive.
const READ_MAX: usize = 64 << 10;
/// The unused time that is saved up. It makes up for timers that fire late.
const BURST: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Direction {
    In,
    Out,
}

/// A site's limit in bytes a second, and for each direction the time until which it is used up.
#[derive(Default)]
pub(super) struct Limit(Mutex<Option<(NonZeroU64, [Instant; 2])>>);

impl Limit {
    pub fn set(&self, bytes_per_second: Option<NonZeroU64>) {
        *self.0.lock() = bytes_per_second.map(|rate| (rate, [Instant::now(); 2]));
    }

    /// The most bytes of one read or write.
    fn turn(&self) -> usize {
        let turn = self.0.lock().and_then(|(rate, _)| usize::try_from(rate.get() / TURNS_PER_SECOND).ok());
        turn.map_or(usize::MAX, |turn| turn.max(1))
    }

    /// Counts bytes, and returns the pause that must follow them.
    fn charge(&self, direction: Direction, bytes: usize) -> Option<Pin<Box<Sleep>>> {
        let mut limit = self.0.lock();
        let (rate, until) = limit.as_mut()?;
        let (now, until) = (Instant::now(), &mut until[direction as usize]);
        let cost = Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / rate.get());
        *until = (*until).max(now.checked_sub(BURST).unwrap_or(now)) + cost;
        (*until > now).then(|| Box::pin(sleep_until(*until)))
    }
}

/// A stream under a [`Limit`].
pub(super) struct Throttled<S> {
    stream: S,
    limit: Arc<Limit>,
    pauses: [Option<Pin<Box<Sleep>>>; 2],
}

impl<S> Throttled<S> {
    pub const fn new(stream: S, limit: Arc<Limit>) -> Self {
        Self { stream, limit, pauses: [None, None] }
    }

    fn poll_turn(&mut self, direction: Direction, cx: &mut Context<'_>) -> Poll<usize> {
        if let Some(pause) = &mut self.pauses[direction as usize] {
            ready!(pause.as_mut().poll(cx));
        }
        Poll::Ready(self.limit.turn())
    }

    fn charge(&mut self, direction: Direction, bytes: usize) {
        self.pauses[direction as usize] = self.limit.charge(direction, bytes);
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Throttled<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let most = ready!(self.poll_turn(Direction::In, cx)).min(into.remaining()).min(READ_MAX);
        let mut part = ReadBuf::new(into.initialize_unfilled_to(most));
        ready!(Pin::new(&mut self.stream).poll_read(cx, &mut part))?;
        let read = part.filled().len();
        into.advance(read);
        self.charge(Direction::In, read);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Throttled<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let most = ready!(self.poll_turn(Direction::Out, cx)).min(bytes.len());
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, &bytes[..most]))?;
        self.charge(Direction::Out, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
