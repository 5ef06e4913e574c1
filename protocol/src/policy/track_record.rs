//! A site's track record: a discount that the ledger derives from the handoffs which the site has won.
//!
//! The discount is a moving average over those handoffs. One that the site did not deliver counts fully, and one that took
//! far longer than its bid said counts up to half. The discount halves with block time, so that a site can win again.

use serde::{Deserialize, Serialize};

use crate::record::bid::Bid;
use crate::units::{Millis, PerMille, Time};

/// The time in which a discount halves.
pub const HALF_LIFE: Millis = Millis(1_800_000);

/// The sample of a handoff that its winner did not deliver.
pub const UNDELIVERED: PerMille = PerMille(1_000);

/// A new sample makes up one part in this many.
const SMOOTHING: u32 = 4;

/// A measurement may be twice the prediction plus these margins. A bid can only estimate the transfer of an image.
const DOWNTIME_MARGIN: Millis = Millis(200);
const TOTAL_MARGIN: Millis = Millis(10_000);

/// A site's discount at one block time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackRecord {
    discount: PerMille,
    at: Time,
}

impl TrackRecord {
    /// The discount at a later block time. It falls linearly within each half-life.
    #[must_use]
    pub fn discount(&self, now: Time) -> PerMille {
        let age = now.since(self.at).0;
        let halved = u64::from(self.discount.0) >> (age / HALF_LIFE.0).min(16);
        PerMille::of(halved - halved * (age % HALF_LIFE.0) / (2 * HALF_LIFE.0), 1_000)
    }

    /// The record after one more handoff.
    #[must_use]
    pub fn after(&self, now: Time, sample: PerMille) -> Self {
        let sum = u32::from(self.discount(now).0) * (SMOOTHING - 1) + u32::from(sample.0);
        Self { discount: PerMille::of((sum / SMOOTHING).into(), 1_000), at: now }
    }
}

/// The sample of a completed handoff. `total` is none for an offer ahead of time, which waits for its client.
#[must_use]
pub fn overrun(bid: &Bid, downtime: Millis, total: Option<Millis>) -> PerMille {
    let excess = |measured: Millis, predicted: Millis, margin: Millis| {
        let over = measured.minus(predicted.plus(predicted).plus(margin));
        if over.0 == 0 { 0 } else { PerMille::of(over.0, measured.0).0 / 2 }
    };
    let late = total.map_or(0, |total| excess(total, bid.total_ms, TOTAL_MARGIN));
    PerMille(excess(downtime, bid.downtime_ms, DOWNTIME_MARGIN).max(late))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::OfferId;

    #[test]
    fn failures_raise_the_discount_and_deliveries_and_time_lower_it() {
        let once = TrackRecord::default().after(Time(0), UNDELIVERED);
        let twice = once.after(Time(0), UNDELIVERED);
        assert_eq!([once, twice, twice.after(Time(0), PerMille(0))].map(|it| it.discount(Time(0)).0), [250, 437, 327]);
        let later = [HALF_LIFE.0 / 2, HALF_LIFE.0, 2 * HALF_LIFE.0, u64::MAX].map(|ms| once.discount(Time(ms)).0);
        assert_eq!(later, [188, 125, 62, 0]);
    }

    #[test]
    fn only_a_handoff_far_beyond_its_bid_counts() {
        let (downtime_ms, total_ms) = (Millis(100), Millis(5_000));
        let bid = Bid { offer: OfferId([0; 32]), same_network: true, load: PerMille(0), downtime_ms, total_ms };
        let sample = |downtime, total: Option<u64>| overrun(&bid, Millis(downtime), total.map(Millis)).0;
        assert_eq!([sample(0, Some(0)), sample(400, Some(20_000)), sample(400, None)], [0; 3]);
        assert_eq!([sample(800, None), sample(0, Some(40_000)), sample(u64::MAX, None)], [250, 250, 499]);
    }
}
