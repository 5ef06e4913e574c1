//! A congestion controller for QUIC that reads congestion from delay, so that random loss does not slow a transfer.
//!
//! The window grows while acknowledgements return nearly as fast as on the empty path. When a whole round trip has met a longer
//! queue, it shrinks to what the path delivers plus that queue. So votes and tunnelled packets wait for at most half a round trip
//! behind a transfer. Only heavy loss counts as congestion: a policer or a short buffer shows no delay.
//!
//! quinn's own BBR never lowers its estimate of the bandwidth, and its pacer ignores that estimate, so it fills every buffer.
//!
//! Invariant: reads no clock.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory};
use quinn_proto::RttEstimator;

/// The first and smallest window, in bytes: 16 packets, of which enough arrive to reveal a loss without a timeout.
const WINDOW_MIN: u64 = 16 * 1200;
/// The largest window: 1 Gbit/s at a round trip of 130 ms.
const WINDOW_MAX: u64 = 16 << 20;
/// The least queueing delay that is allowed. A busy host delays its packets by several milliseconds.
const QUEUE_MIN: Duration = Duration::from_millis(15);
/// A round that loses more than one byte in this many has overrun a buffer.
const HEAVY_LOSS: u64 = 8;
/// The fewest lost bytes that count as heavy loss. A few packets of a small window are lost by chance.
const HEAVY_LOSS_MIN: u64 = 5 * 1200;
/// The rounds after heavy loss in which the window grows slowly.
const CAUTIOUS_ROUNDS: u32 = 32;
/// The age at which the empty path's round trip is measured anew, since the route may have changed.
const BASE_AGE: Duration = Duration::from_secs(10);

/// Makes a [`DelayBased`] controller for each connection.
pub(super) struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, _: u16) -> Box<dyn Controller> {
        Box::new(DelayBased::new(now))
    }
}

#[derive(Clone)]
pub(crate) struct DelayBased {
    window: u64,
    /// The allowed queue, as a multiple of a connection's.
    queues: u32,
    /// The round trip of the empty path, and when it was last seen.
    base: (Duration, Instant),
    round: Round,
    /// The rounds for which the window still grows slowly.
    cautious: u32,
    /// Whether this round sends little, so that the queue empties and the base can be measured.
    is_draining: bool,
    /// Whether the last round did so. Its packets are acknowledged in this one.
    has_drained: bool,
}

/// The acknowledgements from one instant until that of the first packet that was sent after it.
#[derive(Clone)]
struct Round {
    began: Instant,
    acked: u64,
    lost: u64,
    /// The shortest round trip. Unlike the mean it ignores jitter.
    least: Duration,
    /// Whether a router has marked a packet by ECN.
    is_marked: bool,
}

impl Round {
    const fn new(began: Instant) -> Self {
        Self { began, acked: 0, lost: 0, least: Duration::MAX, is_marked: false }
    }
}

impl DelayBased {
    const fn new(now: Instant) -> Self {
        let (base, round) = ((Duration::MAX, now), Round::new(now));
        Self { window: WINDOW_MIN, queues: 1, base, round, cautious: 0, is_draining: false, has_drained: false }
    }

    /// A controller for one stream of a connection. It allows twice the connection's queue, or a transfer would starve that stream.
    pub const fn stacked(now: Instant) -> Self {
        Self { queues: 2, ..Self::new(now) }
    }

    fn allowed_queue(&self) -> Duration {
        QUEUE_MIN.max(self.base.0 / 2).saturating_mul(self.queues)
    }

    pub fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool) {
        let round_trip = now.saturating_duration_since(sent);
        if round_trip <= self.base.0 {
            self.base = (round_trip, now);
        }
        self.round.acked += bytes;
        self.round.least = self.round.least.min(round_trip);
        let (queue, allowed) = (round_trip - self.base.0, self.allowed_queue());
        if !is_app_limited && !self.is_draining && !self.has_drained && queue < allowed {
            let growth = match self.cautious {
                0 if queue < allowed / 4 => bytes,
                0 => bytes / 8,
                _ => bytes / 16,
            };
            self.window = WINDOW_MAX.min(self.window + growth);
        }
        if sent > self.round.began {
            self.end_round(now);
        }
    }

    fn end_round(&mut self, now: Instant) {
        let Round { began, acked, lost, least, is_marked } = std::mem::replace(&mut self.round, Round::new(now));
        let (is_busy, allowed) = (acked >= WINDOW_MIN, self.base.0 + self.allowed_queue());
        self.cautious = self.cautious.saturating_sub(1);
        if is_marked || lost >= HEAVY_LOSS_MIN && lost * HEAVY_LOSS > acked + lost {
            self.shrink_to((self.window - self.window / 16).min(self.window * acked / (acked + lost).max(1)));
            self.cautious = CAUTIOUS_ROUNDS;
        } else if is_busy && least > allowed && !self.has_drained {
            let delivered = u128::from(acked) * allowed.as_nanos() / (now - began).as_nanos().max(1);
            self.shrink_to(u64::try_from(delivered).unwrap_or(u64::MAX));
        }
        let is_old = now.saturating_duration_since(self.base.1) > BASE_AGE;
        if is_old && (self.has_drained || !is_busy) {
            self.base = (least, now);
        }
        (self.is_draining, self.has_drained) =
            (is_old && is_busy && !self.is_draining && !self.has_drained, self.is_draining);
    }

    fn shrink_to(&mut self, window: u64) {
        self.window = window.clamp(self.window / 2, self.window).max(WINDOW_MIN);
    }
}

impl Controller for DelayBased {
    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, is_app_limited: bool, _: &RttEstimator) {
        self.acknowledged(now, sent, bytes, is_app_limited);
    }

    fn on_congestion_event(&mut self, _: Instant, _: Instant, is_persistent: bool, lost_bytes: u64) {
        self.round.lost += lost_bytes;
        self.round.is_marked |= lost_bytes == 0;
        if is_persistent {
            self.window = WINDOW_MIN;
        }
    }

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        if self.is_draining { (self.window / 3).max(WINDOW_MIN / 2) } else { self.window }
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        WINDOW_MIN
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests;
