//! Bounds the downtime of a handoff whose target has restarted, and has measured only since then.
//!
//! The `Yield` has no time, and the target may never have got it. But the target renews its `Ready` every few seconds until the
//! `Yield` comes, and then submits its `Receipt`. So the target's longest silence in the ledger begins shortly before the freeze.

use godwit_protocol::record::done::Spans;
use godwit_protocol::{Millis, Time};

/// Whether a target has lost its measurements in a restart. Every preparation takes time.
pub(super) fn has_restarted(spans: &Spans) -> bool {
    spans.prepare_ms == Millis(0) && spans.total_ms > Millis(0)
}

/// The longest gap between the records of a handoff's target.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    awarded: Time,
    last_record: Time,
    began: Time,
    length: Millis,
}

impl Silence {
    pub const fn since(awarded: Time) -> Self {
        Self { awarded, last_record: awarded, began: awarded, length: Millis(0) }
    }

    /// Notes the target's first `Ready`. The container has run at its source until then.
    pub const fn prepared(&mut self, at: Time) {
        *self = Self { awarded: self.awarded, ..Self::since(at) };
    }

    pub fn heard(&mut self, at: Time) {
        if at.since(self.last_record) > self.length {
            (self.began, self.length) = (self.last_record, at.since(self.last_record));
        }
        self.last_record = at;
    }

    /// The spans of a `Done` that was committed at `closed`. The time that a restarted target has missed counts as `send`.
    pub fn complete(mut self, spans: Spans, closed: Time) -> Spans {
        if !has_restarted(&spans) {
            return spans;
        }
        let resumed = Time(closed.0.saturating_sub(spans.fill_ms.0));
        self.heard(resumed);
        let missed = resumed.since(self.began).minus(spans.standstill());
        Spans { send_ms: spans.send_ms.plus(missed), total_ms: closed.since(self.awarded).max(spans.total_ms), ..spans }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_downtime_of_a_restarted_target_counts_from_its_last_record_before_the_crash() {
        let [switch_ms, fill_ms, total_ms] = [1_100, 900, 2_000].map(Millis);
        let restarted = Spans { switch_ms, fill_ms, total_ms, ..Spans::default() };
        // The last record before the crash is a renewed `Ready`, or the `Receipt`.
        for records in [&[65_000, 70_000, 111_000][..], &[65_000, 70_000]] {
            let mut silence = Silence::since(Time(1_000));
            silence.prepared(Time(60_000));
            records.iter().for_each(|at| silence.heard(Time(*at)));
            let spans = silence.complete(restarted, Time(112_900));
            assert_eq!((spans.standstill(), spans.total_ms), (Millis(42_000), Millis(111_900)));

            let measured = Spans { prepare_ms: Millis(59_000), ..restarted };
            assert_eq!(silence.complete(measured, Time(112_900)), measured);
        }
    }
}
