//! A bounded log of the failures of a mesh's sites, as one site has seen them.

use std::collections::BTreeMap;

use godwit_protocol::{SiteId, Time};
use serde::{Deserialize, Serialize};

/// The most failures in a log: a year of a mesh that has ten a day.
pub const MAX_FAILURES: usize = 4096;

/// The way in which a site failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The observer's own process ended without an orderly stop.
    Crash,
    /// The observer's own machine restarted without an orderly stop.
    Reboot,
    /// Its container engine stopped answering.
    Engine,
    /// The observer itself lost most of the mesh.
    Isolated,
    /// It stopped gossiping without notice, while the observer heard most of the mesh.
    Silent,
    /// It won an auction and did not complete the handoff.
    Handoff,
}

impl Kind {
    /// Its name in files and in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Reboot => "reboot",
            Self::Engine => "engine",
            Self::Isolated => "isolated",
            Self::Silent => "silent",
            Self::Handoff => "handoff",
        }
    }
}

/// One failure of one site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The site that failed.
    pub site: SiteId,
    /// How it failed.
    pub kind: Kind,
    /// When the failure began.
    pub start: Time,
    /// When it ended; none while it lasts.
    pub end: Option<Time>,
}

/// Failures in the order of their start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    since: Time,
    failures: Vec<Failure>,
}

impl Log {
    /// An empty log of an observer that watches from this time on.
    #[must_use]
    pub const fn new(since: Time) -> Self {
        Self { since, failures: Vec::new() }
    }

    /// The time at which the observer began to watch.
    #[must_use]
    pub const fn since(&self) -> Time {
        self.since
    }

    /// All failures, the oldest first.
    #[must_use]
    pub fn failures(&self) -> &[Failure] {
        &self.failures
    }

    /// Adds a failure unless the log has it. Returns whether it was new.
    ///
    /// A full log drops the oldest ended failure of the site that has most, so one site cannot displace the others' history.
    pub fn record(&mut self, failure: Failure) -> bool {
        let at = self.failures.partition_point(|known| known.start <= failure.start);
        let mut simultaneous = self.failures[..at].iter().rev().take_while(|known| known.start == failure.start);
        if simultaneous.any(|known| (known.site, known.kind) == (failure.site, failure.kind)) {
            return false;
        }
        self.failures.insert(at, failure);
        if self.failures.len() > MAX_FAILURES {
            self.evict();
        }
        true
    }

    fn evict(&mut self) {
        let mut ended: BTreeMap<SiteId, (usize, usize)> = BTreeMap::new();
        for (index, failure) in self.failures.iter().enumerate().filter(|(_, failure)| failure.end.is_some()) {
            ended.entry(failure.site).or_insert((0, index)).0 += 1;
        }
        let most = ended.into_values().max_by_key(|(count, oldest)| (*count, std::cmp::Reverse(*oldest)));
        self.failures.remove(most.map_or(0, |(_, oldest)| oldest));
    }

    /// Ends a site's lasting failure of this kind. Returns whether there was one.
    pub fn end(&mut self, site: &SiteId, kind: Kind, at: Time) -> bool {
        let lasts = |failure: &&mut Failure| failure.end.is_none() && failure.site == *site && failure.kind == kind;
        let lasting = self.failures.iter_mut().rev().find(lasts);
        lasting.map(|failure| failure.end = Some(at.max(failure.start))).is_some()
    }

    /// Keeps the failures that pass a test. Returns whether any was dropped.
    pub fn retain(&mut self, keep: impl FnMut(&Failure) -> bool) -> bool {
        let before = self.failures.len();
        self.failures.retain(keep);
        self.failures.len() < before
    }

    /// Gives a site's failures to its new key, so that a rotation does not clear its history.
    pub fn rename(&mut self, old: &SiteId, new: SiteId) {
        self.failures.iter_mut().filter(|failure| failure.site == *old).for_each(|failure| failure.site = new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(site: u8, start: u64) -> Failure {
        Failure { site: SiteId([site; 32]), kind: Kind::Silent, start: Time(start), end: Some(Time(start + 1)) }
    }

    #[test]
    fn failures_are_kept_once_and_in_order() {
        let mut log = Log::new(Time(0));
        let added = [(1, 9), (2, 9), (1, 3), (1, 9)].map(|(site, start)| log.record(failure(site, start)));
        assert_eq!(added, [true, true, true, false]);
        assert_eq!(log.failures(), [failure(1, 3), failure(1, 9), failure(2, 9)]);
    }

    #[test]
    fn a_site_that_fills_the_log_displaces_only_its_own_ended_failures() {
        let mut log = Log::new(Time(0));
        let lasting = Failure { end: None, ..failure(2, 1) };
        log.record(failure(1, 0));
        log.record(lasting);
        for start in 2..MAX_FAILURES as u64 + 10 {
            log.record(failure(2, start));
        }
        assert_eq!(log.failures().len(), MAX_FAILURES);
        assert_eq!(log.failures()[..3], [failure(1, 0), lasting, failure(2, 12)]);
    }
}
