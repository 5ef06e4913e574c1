//! One site's outages on a time axis in periods, and the rates that are derived from them.

use std::collections::BTreeMap;

use godwit_protocol::{Millis, SiteId, Time};

use crate::log::Log;

/// The window of the moving average, in periods.
pub const WINDOW: f64 = 30.0;

/// The time constants of the decayed failure rates, in periods.
const TIME_CONSTANTS: [f64; 4] = [2.0, 10.0, 40.0, 160.0];

/// A site's decayed failure rates, the fastest to decay first.
pub type Rates = [f64; TIME_CONSTANTS.len()];

/// The least length of an outage, in periods: a minute of a day. Even the shortest one breaks connections.
const SHORTEST: f64 = 1.0 / 1440.0;

/// The outages of one site. Times are periods before the forecast, so they are negative.
#[derive(Clone, Debug)]
pub struct History {
    /// The start of the observation.
    since: f64,
    /// Start and end, in order. Failures that overlap are one outage.
    outages: Vec<(f64, f64)>,
}

impl History {
    /// The histories of the sites that have failed in the last `kept` periods.
    pub fn of_all(log: &Log, now: Time, period: Millis, kept: f64) -> BTreeMap<SiteId, Self> {
        let axis = |time: Time| (-(now.since(time).0 as f64) / period.0 as f64).max(-kept);
        let first = log.failures().first().map_or(log.since(), |failure| failure.start.min(log.since()));
        let mut all = BTreeMap::new();
        for failure in log.failures().iter().filter(|failure| failure.start <= now) {
            let (start, end) = (axis(failure.start), failure.end.map_or(0.0, axis));
            if end <= -kept {
                continue;
            }
            let history = all.entry(failure.site).or_insert_with(|| Self { since: axis(first), outages: Vec::new() });
            match history.outages.last_mut() {
                Some(last) if start <= last.1 => last.1 = last.1.max(end),
                _ => history.outages.push((start, end.max(start))),
            }
        }
        all
    }

    /// The start of the first outage.
    pub fn first(&self) -> f64 {
        self.outages.first().map_or(0.0, |(start, _)| *start)
    }

    /// The number of outages that began after `from` and not after `to`.
    pub fn count(&self, from: f64, to: f64) -> usize {
        self.until(to).len() - self.until(from).len()
    }

    fn until(&self, time: f64) -> &[(f64, f64)] {
        &self.outages[..self.outages.partition_point(|(start, _)| *start <= time)]
    }

    /// The time observed by `at`. It counts as at least a period, or one early failure would forecast hundreds.
    fn observed(&self, at: f64) -> f64 {
        (at - self.since).max(1.0)
    }

    /// Failures a period in the window that ends at `at`.
    pub fn moving_average(&self, at: f64) -> f64 {
        self.count(at - WINDOW, at) as f64 / self.observed(at).min(WINDOW)
    }

    /// Failures a period, weighted by their age at `at`.
    pub fn rates(&self, at: f64) -> Rates {
        TIME_CONSTANTS.map(|constant| {
            let recent = self.until(at).iter().rev().take_while(|(start, _)| at - start < 10.0 * constant);
            let weight: f64 = recent.map(|(start, _)| ((start - at) / constant).exp()).sum();
            weight / (constant * (1.0 - (-self.observed(at) / constant).exp()))
        })
    }

    /// The mean length of an outage in periods, with recent ones weighted more.
    pub fn mean_outage(&self) -> f64 {
        let weighted = self.outages.iter().map(|(start, end)| ((end / WINDOW).exp(), (end - start).max(SHORTEST)));
        let (weights, sum) =
            weighted.fold((0.0, 0.0), |(all, sum), (weight, span)| (all + weight, sum + weight * span));
        sum / weights
    }

    /// The share of the window that a lasting outage has taken; 0 if the site is up.
    pub fn lasting(&self) -> f64 {
        let lasting = self.outages.last().filter(|(_, end)| *end >= 0.0);
        lasting.map_or(0.0, |(start, _)| -start / self.observed(0.0).min(WINDOW))
    }
}
