//! Measures the rate from each member to this site, from the frames of its transfers that had to wait for the link.
//!
//! Invariant: reads no clock.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use godwit_protocol::SiteId;
use parking_lot::Mutex;

/// A measurement takes this long, which evens out the delays of lost packets, or so many bytes.
const SAMPLE: (Duration, u64) = (Duration::from_secs(2), 64 << 20);
/// A longer gap between two frames is an outage or a pause.
const GAP_MAX: Duration = Duration::from_secs(2);
/// The smallest frame that makes the site's link count as busy, and for how long it does.
const BULK: (usize, Duration) = (16 << 10, Duration::from_millis(500));

#[derive(Default)]
pub(super) struct Meter(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each member the arrival of its last frame, and the time and bytes of the sample that is under way.
    samples: HashMap<SiteId, (Instant, Duration, u64)>,
    rates: HashMap<SiteId, u64>,
    last_bulk: Option<Instant>,
}

impl Meter {
    pub fn sent(&self, bytes: usize, now: Instant) {
        if bytes >= BULK.0 {
            self.0.lock().last_bulk = Some(now);
        }
    }

    pub fn received(&self, from: SiteId, bytes: usize, has_waited: bool, now: Instant) {
        if bytes < BULK.0 {
            return;
        }
        let State { samples, rates, last_bulk } = &mut *self.0.lock();
        *last_bulk = Some(now);
        let (last, took, sum) = samples.entry(from).or_insert((now, Duration::ZERO, 0));
        let gap = now.saturating_duration_since(std::mem::replace(last, now));
        if gap > GAP_MAX {
            (*took, *sum) = (Duration::ZERO, 0);
        } else if has_waited {
            (*took, *sum) = (*took + gap, *sum + bytes as u64);
        }
        if *took >= SAMPLE.0 || *sum >= SAMPLE.1 {
            rates.insert(from, rate(std::mem::take(sum), std::mem::take(took)));
        }
    }

    /// Records the result of a probe.
    pub fn probed(&self, from: SiteId, bytes: u64, took: Duration) {
        self.0.lock().rates.insert(from, rate(bytes, took));
    }

    /// Whether a transfer has just used the site's link, so that a probe would measure too little and slow it down.
    pub fn is_busy(&self, now: Instant) -> bool {
        self.0.lock().last_bulk.is_some_and(|at| now.saturating_duration_since(at) < BULK.1)
    }

    pub fn take_rates(&self) -> HashMap<SiteId, u64> {
        std::mem::take(&mut self.0.lock().rates)
    }
}

fn rate(bytes: u64, took: Duration) -> u64 {
    u64::try_from(u128::from(bytes) * 1_000_000 / took.as_micros().max(1)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::site;

    #[test]
    fn only_frames_that_waited_for_the_link_measure_it() {
        let (meter, mut now) = (Meter::default(), Instant::now());
        let mut receive = |frames, gap_ms, has_waited| {
            for _ in 0..frames {
                now += Duration::from_millis(gap_ms);
                meter.received(site(1), 250_000, has_waited, now);
            }
            meter.take_rates().get(&site(1)).copied()
        };
        assert_eq!(receive(100, 500, false), None, "the sender had little to send");
        assert_eq!([receive(10, 100, true), receive(1, 20_000, true)], [None; 2], "a cut ends the sample");
        assert_eq!(receive(20, 100, true), Some(2_500_000));
    }
}
