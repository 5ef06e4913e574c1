//! Chooses the duration of this site's lease by how long its renewals take, from the moment that one is due until its fence is in
//! force. That covers the round trips to a quorum, and the load of all their machines.
//!
//! A takeover waits for the lease. One that is too short cuts a container off when a renewal is late.

use godwit_protocol::{Millis, Time};

/// The shortest lease, and the steps of longer ones.
const LEAST: u64 = 3_000;
const STEP: u64 = 500;

/// A renewal is due after a third of the lease, and a fence closes up to a second early. So a lease of 1.5 s and six delays outlasts
/// a renewal that takes four times as long as the slowest.
const BASE: u64 = 1_500;
const DELAYS: u64 = 6;

/// The slowest renewal counts for one or two of these periods.
const PERIOD: Millis = Millis(300_000);

/// The renewals after which they have been measured.
const ENOUGH: u32 = 15;

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The end of the last lease that was granted, and when its request was due.
    granted: Option<(Time, Time)>,
    renewals: u32,
    /// The longest delays in this period and in the one before, and when this one began.
    slowest: [Millis; 2],
    since: Time,
}

impl Pace {
    pub fn granted(&mut self, until: Time, due: Time) {
        self.granted = Some((until, due));
        self.renewals = self.renewals.saturating_add(1);
    }

    /// Notes that a container's fence has the lease that ends at `until`.
    pub fn fenced(&mut self, now: Time, until: Time) {
        if now.since(self.since) >= PERIOD {
            (self.slowest, self.since) = ([Millis(0), self.slowest[0]], now);
        }
        // The first renewal installs the fence, and one that a later renewal has overtaken was a third of a lease late.
        match self.granted {
            _ if self.renewals <= 1 => {}
            Some((last, due)) if last == until => self.slowest[0] = self.slowest[0].max(now.since(due)),
            _ => self.slowest[0] = self.slowest[0].max(Millis(LEAST / 3)),
        }
    }

    /// The duration to ask for, up to the mesh's.
    pub fn duration(&self, longest: Millis) -> Millis {
        let needed = BASE + DELAYS.saturating_mul(self.slowest[0].max(self.slowest[1]).0.min(longest.0));
        if self.renewals < ENOUGH { longest } else { Millis(needed.next_multiple_of(STEP).max(LEAST)).min(longest) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_short_while_renewals_are_prompt_and_long_for_minutes_after_a_late_one() {
        let (mut pace, mut now) = (Pace::default(), Time(0));
        let mut renew = |times: u32, delay: u64| {
            for _ in 0..times {
                now = now.after(Millis(1_000));
                pace.granted(now.after(Millis(3_000)), now);
                pace.fenced(now.after(Millis(delay)), now.after(Millis(3_000)));
            }
            pace.duration(Millis(6_000)).0
        };
        let leases = [renew(10, 100), renew(10, 100), renew(1, 400), renew(1, 900), renew(290, 100), renew(310, 100)];
        assert_eq!(leases, [6_000, 3_000, 4_000, 6_000, 6_000, 3_000]);
    }
}
