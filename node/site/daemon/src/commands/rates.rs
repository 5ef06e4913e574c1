//! Derives the rates of moves from the requests for their progress, so that a move which nobody watches costs nothing.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use godwit_protocol::OfferId;

/// The rate is that of this last stretch. A longer average would remember a cut, or the data that a retry has reused.
const WINDOW: Duration = Duration::from_secs(3);

/// The shortest stretch that gives a rate.
const SHORTEST: Duration = Duration::from_secs(1);

/// The shortest time between two kept samples, which bounds their number.
const SPACING: Duration = Duration::from_millis(250);

/// The age at which a sample is dropped although no newer one begins the window.
const EXPIRY: Duration = Duration::from_secs(10);

/// The bytes that each move had sent at its last requests, oldest first.
#[derive(Default)]
pub struct Rates(BTreeMap<OfferId, VecDeque<(Instant, u64)>>);

impl Rates {
    /// Notes the bytes that a move has sent, and returns its rate in bytes a second.
    pub fn sample(&mut self, offer: OfferId, now: Instant, done: u64) -> Option<u64> {
        self.0.retain(|_, samples| samples.back().is_some_and(|(at, _)| now - *at < EXPIRY));
        let samples = self.0.entry(offer).or_default();
        // The count begins anew with post-copy and with another attempt.
        samples.retain(|(_, before)| *before <= done);
        if samples.back().is_none_or(|(at, _)| now - *at >= SPACING) {
            samples.push_back((now, done));
        }
        while samples.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            samples.pop_front();
        }
        let (at, before) = *samples.front().filter(|(at, _)| now - *at >= SHORTEST)?;
        (u128::from(done - before) * 1_000 / (now - at).as_millis()).try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_forgets_reused_data_a_cut_and_an_earlier_attempt() {
        let (mut rates, began) = (Rates::default(), Instant::now());
        let mut rate = |(second, done)| rates.sample(OfferId([1; 32]), began + Duration::from_secs(second), done);
        let done = [0, 20, 22, 24, 26, 26, 26, 26, 28, 30, 32, 1_u64];
        let shown: Vec<_> = (0..).zip(done).map(&mut rate).collect();
        assert_eq!([0, 4, 7, 10, 11].map(|second| shown[second]), [None, Some(2), Some(0), Some(2), None]);
        assert_eq!(rate((60, 100)), None);
    }
}
