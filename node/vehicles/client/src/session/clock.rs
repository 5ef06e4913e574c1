//! Keeps the mesh's time for the messages that the client signs: the system clock, unless the serving site shows that it is wrong.

use std::time::{Duration, Instant};

use godwit_protocol::{Millis, Time};

use crate::store;

/// The difference that is left alone, beyond half the round trip. Sites judge a report's age in seconds.
const TOLERANCE: Duration = Duration::from_millis(125);

/// An answer with a longer round trip is discarded.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// The mesh's time at an instant; `None` while the system clock is used.
#[derive(Default)]
pub struct Clock(Option<(Time, Instant)>);

fn millis(span: Duration) -> Millis {
    Millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

impl Clock {
    pub fn now(&self) -> Time {
        self.0.map_or_else(store::now, |(time, at)| time.after(millis(at.elapsed())))
    }

    /// The time of an earlier instant, by what is known now.
    pub fn at(&self, instant: Instant) -> Time {
        Time(self.now().0.saturating_sub(millis(instant.elapsed()).0))
    }

    /// Takes the time in a site's answer that has just arrived.
    pub fn heard(&mut self, time: Time, round_trip: Duration) {
        let theirs = time.after(millis(round_trip / 2));
        let differs = |ours: Time| ours.0.abs_diff(theirs.0) > millis(TOLERANCE + round_trip / 2).0;
        if round_trip <= ROUND_TRIP_MAX && differs(self.now()) {
            self.0 = differs(store::now()).then(|| (theirs, Instant::now()));
        }
    }
}
