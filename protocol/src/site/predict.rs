//! Predicts the downtime and duration of a migration for a bid, learning from earlier migrations to this site.
//!
//! Predictions are rough. To judge one, compare the bid in the ledger with the measured spans of its `Done`.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::{Site, Target};
use crate::container::{Mode, Profile};
use crate::id::OfferId;
use crate::record::bid::Reason;
use crate::record::done::Done;
use crate::record::offer::Offer;
use crate::units::{Bytes, Millis, Time};

/// Engines take about this long to stop a stateless container and start another.
const RESTART_MS: u64 = 1_000;

/// The approximate time to create a container without its processes, excluding transfers.
const PREPARE_MS: u64 = 500;

/// The downtime assumed before any measurement: dump, commit and restore, excluding the transfer of memory.
const STANDSTILL_MS: u64 = 80;

/// The rate at which a restore puts pre-copied memory in place, in bytes per ms.
const PLACED_PER_MS: u64 = 1_000_000;

/// One in this many pre-copied pages is assumed to be dirty at the freeze.
const CHANGED: u64 = 32;

/// The link rate assumed before any measurement: 1 Gbit/s, in bytes per ms.
const LINK_PER_MS: u64 = 110_000;

/// The first kernel with the `PAGEMAP_SCAN` ioctl.
const PAGEMAP_SCAN: (u16, u16) = (6, 7);

/// The rate at which CRIU scans pages, in bytes per ms: 1 GiB in 150 ms.
const SCANNED_PER_MS: u64 = (1 << 30) / 150;

/// The number of recent migrations in a median, which follows a change after half as many.
const REMEMBERED: usize = 9;

/// The age at which a measurement expires. Otherwise a site that declines because of one slow migration would never
/// measure again.
const FRESH: Millis = Millis(600_000);

/// The smallest transfer that measures the link's rate. Smaller ones are dominated by the engine and by latency.
const MEASURABLE: Bytes = Bytes(16 << 20);

/// Measurements of recent migrations to this site.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// Transfer rates, in bytes per ms.
    rates: Recent,
    /// Downtimes of post-copy and hybrid migrations, in ms.
    still: Recent,
}

/// The last measurements of a kind and when they were taken, the newest last.
#[derive(Clone, Debug, Default)]
struct Recent(VecDeque<(Time, u64)>);

impl Recent {
    fn push(&mut self, now: Time, measured: u64) {
        if self.0.len() == REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back((now, measured));
    }

    fn median(&self, now: Time) -> Option<u64> {
        let fresh = self.0.iter().filter(|(at, _)| now.since(*at) <= FRESH);
        let mut sorted: Vec<u64> = fresh.map(|(_, measured)| *measured).collect();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied()
    }
}

/// A bidder's prediction for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Forecast {
    /// The predicted downtime.
    pub downtime_ms: Millis,
    /// The predicted time from the award until the target has all pages.
    pub total_ms: Millis,
}

impl Pace {
    /// Records the measurements of a migration to this site. Skips spans of zero, which a restart of the target leaves.
    fn learn(&mut self, now: Time, mode: Mode, done: &Done) {
        let spans = &done.spans;
        let still = spans.standstill();
        if mode.uses_postcopy() && still > Millis(0) {
            self.still.push(now, still.0);
        }
        let moving = [spans.prepare_ms, spans.send_ms, spans.pull_ms, spans.fill_ms];
        let took = moving.into_iter().fold(Millis(0), Millis::plus).0.saturating_sub(PREPARE_MS);
        if done.bytes >= MEASURABLE && took > 0 {
            self.rates.push(now, done.bytes.0 / took);
        }
    }

    /// Predicts a migration in this mode that transfers `size` bytes, of which at most `memory` are memory.
    pub(super) fn forecast(&self, now: Time, mode: Mode, size: Bytes, memory: Bytes) -> Forecast {
        let link = self.rates.median(now).unwrap_or(LINK_PER_MS).max(1);
        let still = self.still.median(now).unwrap_or(STANDSTILL_MS);
        let (size, memory) = (size.0, size.0.min(memory.0));
        let standstill = match mode {
            Mode::Restart => RESTART_MS,
            Mode::PostCopy | Mode::Hybrid => still,
            Mode::StopAndCopy => still.saturating_add(memory / link),
            Mode::PreCopy => still.saturating_add(memory / PLACED_PER_MS).saturating_add(memory / CHANGED / link),
        };
        let beside = match mode {
            Mode::Restart => 0,
            Mode::StopAndCopy => (size - memory) / link,
            Mode::PreCopy | Mode::PostCopy | Mode::Hybrid => size / link,
        };
        let total = PREPARE_MS.saturating_add(standstill).saturating_add(beside);
        Forecast { downtime_ms: Millis(standstill), total_ms: Millis(total) }
    }

    /// As [`Pace::forecast`], plus the [`page_scan`] time of the source's kernel, as far as measured downtimes do not include it.
    pub(super) fn forecast_offer(&self, now: Time, mode: Mode, offer: &Offer) -> Forecast {
        let usual = self.forecast(now, mode, offer.size, offer.memory);
        let measured = self.still.median(now).unwrap_or(0).saturating_sub(STANDSTILL_MS);
        let scan = page_scan(mode, offer.needs.kernel, offer.size.min(offer.memory));
        let more = Millis(scan.0.saturating_sub(measured));
        Forecast { downtime_ms: usual.downtime_ms.plus(more), total_ms: usual.total_ms.plus(more) }
    }

    /// Checks that the predicted downtime is within the profile's limit.
    ///
    /// # Errors
    /// [`Reason::Downtime`] with the prediction, if it exceeds the limit.
    pub(super) fn allows(&self, now: Time, profile: &Profile, offer: &Offer) -> Result<(), Reason> {
        let Forecast { downtime_ms, .. } = self.forecast_offer(now, profile.mode, offer);
        let limit = profile.max_downtime_ms;
        if limit > Millis(0) && downtime_ms > limit { Err(Reason::Downtime(downtime_ms)) } else { Ok(()) }
    }
}

/// The downtime that a site without measurements predicts for a container with this much memory, over 1 Gbit/s.
#[must_use]
pub fn standstill(mode: Mode, memory: Bytes) -> Millis {
    Pace::default().forecast(Time(0), mode, memory, memory).downtime_ms
}

/// The downtime that a source with this kernel adds. Without `PAGEMAP_SCAN`, CRIU goes through all pages of the frozen container.
#[must_use]
pub fn page_scan(mode: Mode, kernel: (u16, u16), memory: Bytes) -> Millis {
    if mode == Mode::Restart || kernel >= PAGEMAP_SCAN { Millis(0) } else { Millis(memory.0 / SCANNED_PER_MS) }
}

impl Site {
    /// The downtime that this site would predict for a container with this mode and memory, from a source with its own kernel.
    #[must_use]
    pub fn predict_downtime(&self, now: Time, mode: Mode, memory: Bytes) -> Millis {
        let usual = self.pace.forecast(now, mode, memory, memory).downtime_ms;
        usual.plus(page_scan(mode, self.config.platform.kernel, memory))
    }

    /// Learns from a completed migration if this site was its target.
    pub(super) fn measure(&mut self, now: Time, offer: &OfferId, done: &Done) {
        let came = self.targets.get(offer).filter(|target| target.runs()).map(Target::container);
        if let Some(profile) = came.and_then(|container| self.profile(&container)) {
            self.pace.learn(now, profile.mode, done);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Hash;
    use crate::record::done::Spans;

    const NOW: Time = Time(1_000_000);

    fn moved(bytes: u64, fill_ms: u64) -> Done {
        let spans = Spans { prepare_ms: Millis(PREPARE_MS), fill_ms: Millis(fill_ms), ..Spans::default() };
        Done { offer: OfferId([1; 32]), spans, bytes: Bytes(bytes), late_root: Hash::ZERO }
    }

    fn stood(ms: u64) -> Done {
        Done { spans: Spans { switch_ms: Millis(ms), ..Spans::default() }, ..moved(0, 0) }
    }

    fn paced(moves: impl IntoIterator<Item = Done>) -> Pace {
        let mut pace = Pace::default();
        moves.into_iter().for_each(|done| pace.learn(NOW, Mode::Hybrid, &done));
        pace
    }

    #[test]
    fn the_pace_is_the_median_of_the_last_moves_and_small_ones_say_nothing() {
        let rate = |moves: &[Done]| paced(moves.iter().copied()).rates.median(NOW);
        assert_eq!(rate(&[moved(1 << 20, 1), moved(1 << 30, 0)]), None);
        let mut moves = [5, 1_000, 7].map(|rate| moved(rate << 24, 1 << 24)).to_vec();
        assert_eq!(rate(&moves), Some(7));
        moves.extend([moved(3 << 24, 1 << 24); REMEMBERED]);
        assert_eq!(rate(&moves), Some(3));
        assert_eq!(paced(moves).rates.0.len(), REMEMBERED);
    }

    #[test]
    fn a_standstill_is_predicted_from_those_that_were_measured() {
        let memory = Bytes(256 << 20);
        let mut pace = paced([stood(110), stood(0), stood(500), stood(90)]);
        for (mode, took) in [(Mode::StopAndCopy, 9_000), (Mode::Restart, 3_000)] {
            pace.learn(NOW, mode, &stood(took));
        }
        assert_eq!(pace.forecast(NOW, Mode::Hybrid, memory, memory).downtime_ms, Millis(110));
        assert_eq!(standstill(Mode::Hybrid, memory), Millis(STANDSTILL_MS));
        assert!(standstill(Mode::StopAndCopy, memory) > Millis(2_000));
    }

    #[test]
    fn a_slow_arrival_is_forgotten_though_no_other_follows_it() {
        let memory = Bytes(256 << 20);
        let pace = paced([stood(572), moved(1 << 30, 100_000)]);
        let predicted = |now| pace.forecast(now, Mode::StopAndCopy, memory, memory).downtime_ms;
        assert!(predicted(NOW.after(FRESH)) > Millis(20_000));
        assert_eq!(predicted(NOW.after(FRESH).after(Millis(1))), standstill(Mode::StopAndCopy, memory));
    }
}
