//! The exchange by which two members compare their system clocks.
//!
//! ```text
//! asker                              server
//!   |-- its system clock: u64 ms ---->|   three times; the shortest round trip counts
//!   |<- its system clock: u64 ms -----|
//! ```
//!
//! The exchange does not count as a use of the connection, so it keeps none open in a large mesh.

use std::io;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use godwit_protocol::{SiteId, Time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::{Endpoint, OpenError, PeerStream, Protocol, greet};

/// Round trips on one stream. One of them may wait behind other traffic.
const ROUNDS: usize = 3;

/// The longest that all rounds take.
const DEADLINE: Duration = Duration::from_secs(5);

/// Later times are refused, so that sums and differences of times cannot overflow. This is after the year 10,000.
const TIME_MAX: u64 = 1 << 48;

/// A member's system clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockAnswer {
    /// The time that it showed at some moment of the round trip.
    pub time: Time,
    /// The duration of the round trip.
    pub round_trip: Duration,
    /// The end of the round trip.
    pub received: Instant,
}

impl Endpoint {
    /// Answers members with the clock `system`, and passes each asker's clock to `heard`.
    ///
    /// # Panics
    /// If it was called before.
    pub fn serve_clock(&self, system: fn() -> Time, heard: impl Fn(SiteId, Time) + Clone + Send + 'static) {
        self.serve(Protocol::Clock, move |site, mut stream| {
            let heard = heard.clone();
            let answer = async move {
                greet(&mut stream).await?;
                for _ in 0..ROUNDS {
                    let theirs = receive(&mut stream).await?;
                    send(&mut stream, system()).await?;
                    heard(site, theirs);
                }
                // The asker ends the stream. An earlier end could discard the last answer.
                stream.read_u8().await
            };
            // The asker repeats an exchange that has failed.
            async move { drop(timeout(scaled(DEADLINE), answer).await) }
        });
    }

    /// Tells a member the clock `system`, and asks for its own. In a large mesh a member that is not connected is dialled.
    ///
    /// # Errors
    /// As for [`Endpoint::open`]; [`OpenError::Io`] also if the exchange fails or takes too long.
    pub async fn ask_clock(&self, site: SiteId, system: fn() -> Time) -> Result<ClockAnswer, OpenError> {
        let (inner, protocol) = (&self.0, Protocol::Clock);
        let mut control = inner.control.clone();
        let mut stream = match inner.peers.peer(&site).filter(|peer| inner.peers.is_connected(peer)) {
            Some(peer) => crate::stream::open(&mut control, &inner.mesh, site, peer, protocol).await?,
            None => self.open(site, protocol).await?,
        };
        let answer = timeout(scaled(DEADLINE), best_answer(&mut stream, system)).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        answer.map_err(|source| OpenError::Io { site, protocol, source })
    }
}

async fn best_answer(stream: &mut PeerStream, system: fn() -> Time) -> io::Result<ClockAnswer> {
    let mut best = exchange(stream, system).await?;
    for _ in 1..ROUNDS {
        let next = exchange(stream, system).await?;
        if next.round_trip < best.round_trip {
            best = next;
        }
    }
    Ok(best)
}

async fn exchange(stream: &mut PeerStream, system: fn() -> Time) -> io::Result<ClockAnswer> {
    let sent = Instant::now();
    send(stream, system()).await?;
    let time = receive(stream).await?;
    let received = Instant::now();
    Ok(ClockAnswer { time, round_trip: received - sent, received })
}

async fn send(stream: &mut PeerStream, time: Time) -> io::Result<()> {
    stream.write_u64(time.0).await?;
    stream.flush().await
}

async fn receive(stream: &mut PeerStream) -> io::Result<Time> {
    let ms = stream.read_u64().await?;
    if ms > TIME_MAX { Err(io::ErrorKind::InvalidData.into()) } else { Ok(Time(ms)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{QUIC, TCP, pair, site, soon};

    #[tokio::test]
    async fn both_ends_learn_the_other_clock() {
        for transport in [TCP, QUIC] {
            let (a, b) = pair(transport).await;
            let (tell, mut heard) = tokio::sync::mpsc::unbounded_channel();
            b.net.serve_clock(|| Time(2_000), move |from, time| tell.send((from, time)).unwrap());
            assert_eq!(soon(a.net.ask_clock(site(2), || Time(1_000))).await.unwrap().time, Time(2_000));
            assert_eq!(soon(heard.recv()).await, Some((site(1), Time(1_000))));
        }
    }

    #[tokio::test]
    async fn an_older_release_and_an_absurd_clock_give_no_answer() {
        let (a, b) = pair(TCP).await;
        assert!(matches!(soon(a.net.ask_clock(site(2), || Time(1))).await, Err(OpenError::Unsupported { .. })));
        b.net.serve_clock(|| Time(u64::MAX), |_, _| {});
        assert!(matches!(soon(a.net.ask_clock(site(2), || Time(1))).await, Err(OpenError::Io { .. })));
    }
}
