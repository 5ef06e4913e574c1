//! Bounds a transfer's unacknowledged bytes to what its link delivers in a few round trips.
//!
//! More would only wait in buffers: in those of a relay, where votes wait behind them, and before the compressor has learnt how slow
//! the link is.
//!
//! Invariant: reads no clock.

use std::time::{Duration, Instant};

const MIN: usize = 128 << 10;
/// The first window, which takes most checkpoints without a further round trip.
const FIRST: usize = 2 << 20;
/// The largest window: a round trip of 60 ms at 1 Gbit/s.
pub(super) const MAX: usize = 8 << 20;
/// The window holds this many round trips and [`SLACK`]. A packet that is lost twice delays all behind it by three.
const ROUND_TRIPS: u32 = 4;
const SLACK: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    round_trip: Duration,
    /// The start of the present period, and the bytes that were acknowledged in it.
    period: (Instant, usize),
    /// Whether the window was full in that period. Otherwise the period says nothing of the link.
    was_full: bool,
}

impl Window {
    pub const fn new(now: Instant) -> Self {
        Self { bytes: FIRST, round_trip: Duration::MAX, period: (now, 0), was_full: false }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    pub const fn note_full(&mut self) {
        self.was_full = true;
    }

    /// Records the acknowledgement of a frame that was queued at `sent`.
    pub fn acknowledged(&mut self, now: Instant, sent: Instant, bytes: usize) {
        self.round_trip = self.round_trip.min(now.saturating_duration_since(sent));
        if now.saturating_duration_since(self.period.0) > self.round_trip * ROUND_TRIPS + SLACK {
            if std::mem::take(&mut self.was_full) {
                self.bytes = self.period.1.max(self.bytes - self.bytes / 4).clamp(MIN, MAX);
            }
            self.period = (now, 0);
        }
        self.period.1 += bytes;
        self.bytes = self.bytes.max(self.period.1).min(MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_window_follows_the_link_and_an_idle_one_stays() {
        let (mut now, round_trip) = (Instant::now(), Duration::from_millis(50));
        let mut window = Window::new(now);
        let mut after = |bytes_per_ms: usize, is_full| {
            for _ in 0..1000 {
                now += Duration::from_millis(10);
                window.was_full |= is_full;
                window.acknowledged(now, now - round_trip, bytes_per_ms * 10);
            }
            window.bytes()
        };
        assert_eq!(after(10, false), FIRST);
        assert!((1_000_000..1_100_000).contains(&after(2_500, true)));
        assert_eq!([after(125_000, true), after(10, true)], [MAX, MIN]);
    }
}
