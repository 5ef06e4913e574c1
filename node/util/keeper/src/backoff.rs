//! The exponential back-off of keepers and of their keys. It reads no clock.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The bounds of a pause that doubles with each failure in a row.
#[derive(Clone, Copy, Debug)]
pub struct Retry {
    first: Duration,
    longest: Duration,
}

impl Retry {
    /// A pause that begins at one second.
    pub const fn up_to(longest: Duration) -> Self {
        Self { first: Duration::from_secs(1), longest }
    }

    pub const fn between(first: Duration, longest: Duration) -> Self {
        Self { first, longest }
    }

    /// A pause that does not grow, for an attempt that is costly or that has a deadline.
    pub const fn every(pause: Duration) -> Self {
        Self { first: pause, longest: pause }
    }

    /// The pause after this many failures in a row.
    pub(super) fn pause(self, failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(self.longest)
    }
}

/// For each key that has failed: the number of its failures in a row, and the end of its pause.
pub struct Backoffs<K>(BTreeMap<K, (u32, Instant)>);

impl<K> Default for Backoffs<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Backoffs<K> {
    /// Begins a key's next pause, and returns the number of its failures in a row.
    pub fn fail(&mut self, key: K, retry: Retry, now: Instant) -> u32 {
        let failures = self.0.get(&key).map_or(1, |(before, _)| before.saturating_add(1));
        self.0.insert(key, (failures, now + retry.pause(failures)));
        failures
    }

    pub fn is_paused(&self, key: &K, now: Instant) -> bool {
        self.0.get(key).is_some_and(|(_, until)| now < *until)
    }

    /// Ends a key's pause, and forgets its failures.
    pub fn reset(&mut self, key: &K) {
        self.0.remove(key);
    }

    /// Resets the keys for which `keeps` is false.
    pub fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.0.retain(|key, _| keeps(key));
    }
}
