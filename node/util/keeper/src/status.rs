//! Counts a keeper's runs and failures, and reports a keeper that keeps failing. It reads no clock.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{debug, info, warn};

use super::{Failure, Next, Retry};
use crate::metrics::KeeperSeries;

/// A keeper is reported once it has failed this often in a row, and for this long. Events can cause many runs in a moment.
const REPORTED_FROM: (u32, Duration) = (3, Duration::from_secs(15));

/// The reports of the failing keepers. Each keeper owns its report, which therefore ends with the keeper.
#[derive(Clone, Default)]
pub(super) struct Reports(Arc<Mutex<Vec<Weak<Failure>>>>);

impl Reports {
    pub fn all(&self) -> Vec<Failure> {
        let mut all: Vec<_> = self.0.lock().iter().filter_map(Weak::upgrade).map(Arc::unwrap_or_clone).collect();
        all.sort_by(|one, other| one.error.cmp(&other.error));
        all
    }

    /// Lists a report in place of the one in `slot`.
    fn replace(&self, slot: &mut Option<Arc<Failure>>, report: Failure) {
        let mut all = self.0.lock();
        all.push(Arc::downgrade(slot.insert(Arc::new(report))));
        all.retain(|report| report.strong_count() > 0);
    }
}

/// The record of one keeper's runs.
pub(super) struct Status {
    pub name: &'static str,
    pub series: KeeperSeries,
    purpose: String,
    /// The number of failures since the last success, and the time of the first.
    failures: Option<(u32, Instant)>,
    report: Option<Arc<Failure>>,
    reports: Reports,
}

impl Status {
    pub const fn new(name: &'static str, purpose: String, series: KeeperSeries, reports: Reports) -> Self {
        Self { name, series, purpose, failures: None, report: None, reports }
    }

    /// Records a run that has ended at `now`, and returns the time of the next.
    pub fn account(&mut self, outcome: Result<Next, Failure>, retry: Retry, now: Instant) -> Next {
        let next = match outcome {
            Ok(next) => {
                if self.clear() {
                    info!(keeper = self.name, "a keeper works again");
                }
                next
            }
            Err(problem) => Next::After(retry.pause(self.fail(problem, now))),
        };
        self.series.timers.inc_by((next != Next::Idle).into());
        self.series.runs.inc();
        next
    }

    /// Returns the number of failures in a row.
    fn fail(&mut self, Failure { error, remedy }: Failure, now: Instant) -> u32 {
        let (count, since) = self.failures.map_or((1, now), |(count, since)| (count.saturating_add(1), since));
        self.failures = Some((count, since));
        debug!(keeper = self.name, count, %error, "cannot {} yet", self.purpose);
        if count >= REPORTED_FROM.0 && now.duration_since(since) >= REPORTED_FROM.1 {
            let problem = format!("the keeper `{}` keeps failing to {}: {error}", self.name, self.purpose);
            if self.report.is_none() {
                warn!("{problem}");
                self.series.failing.inc();
            }
            let remedy = remedy.or_else(|| Some("correct the cause; the site keeps trying".to_owned()));
            self.reports.replace(&mut self.report, Failure { error: problem, remedy });
        }
        count
    }

    /// Forgets the failures, and returns whether they were reported.
    fn clear(&mut self) -> bool {
        self.failures = None;
        let was_reported = self.report.take().is_some();
        self.series.failing.dec_by(was_reported.into());
        was_reported
    }
}

impl Drop for Status {
    fn drop(&mut self) {
        self.clear();
    }
}
