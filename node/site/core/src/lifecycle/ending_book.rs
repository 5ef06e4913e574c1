//! Remembers the last ending of each local container, also across a restart of the daemon, and counts failures in a row.

use std::collections::BTreeMap;

use godwit_api::view::EndCause;
use godwit_config::storage::markers::Markers;
use godwit_os::file::WriteOptions;
use godwit_protocol::{ContainerId, Epoch, Millis, Time};
use serde::{Deserialize, Serialize};

use crate::states::ending::Ending;

/// A run of this length ends a row of failures, and a crash loop.
const STEADY: Millis = Millis(60_000);

/// A run that succeeds sooner counts towards a crash loop: its program has probably put itself into the background.
const BRIEF: Millis = Millis(10_000);

/// The failures in a row that make a crash loop.
const LOOP_FAILURES: u32 = 3;

/// A failure is reported for this long after the container has started again.
const SHOWN: Millis = Millis(3_600_000);

/// The endings, each with a copy in a file.
pub(super) struct EndingBook {
    files: Markers,
    last: BTreeMap<ContainerId, StoredEnding>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct StoredEnding {
    ending: Ending,
    revision: u32,
    /// The start of the next run; none while the container is down.
    started: Option<Time>,
}

impl EndingBook {
    pub fn open(files: Markers) -> Self {
        let mut last = BTreeMap::new();
        for container in files.all() {
            match files.note(&container).and_then(|json| serde_json::from_str::<StoredEnding>(&json).ok()) {
                Some(stored) => last.extend([(container, stored)]),
                None => files.clear(&container),
            }
        }
        Self { files, last }
    }

    /// The cause of a container's last ending, unless it has run since.
    pub fn cause(&self, container: &ContainerId) -> Option<EndCause> {
        self.last.get(container).filter(|last| last.started.is_none()).map(|last| last.ending.cause)
    }

    /// The exit code of a container's last ending.
    pub fn code(&self, container: &ContainerId) -> Option<i64> {
        self.last.get(container)?.ending.code
    }

    /// The exit code of a container that has ended by itself at this epoch, unless it has run since.
    pub fn own_exit(&self, container: &ContainerId, epoch: Epoch) -> Option<i64> {
        let Ending { epoch: its, code, .. } = self.last.get(container)?.ending;
        let is_own = matches!(self.cause(container)?, EndCause::Completed | EndCause::Crashed | EndCause::OutOfMemory);
        code.filter(|_| is_own && its == epoch)
    }

    pub fn ended(&mut self, container: ContainerId, ending: Ending, revision: u32, now: Time) {
        let last = self.last.get(&container);
        let ran = last.and_then(|last| last.started).map_or(Millis(0), |started| now.since(started));
        let before = last.filter(|_| ran < STEADY).map_or(0, |last| last.ending.failures);
        let failures = match ending.cause {
            EndCause::Crashed | EndCause::OutOfMemory | EndCause::StartFailed => before.saturating_add(1),
            EndCause::Completed if last.is_some() && ran < BRIEF => before.saturating_add(1),
            _ => 0,
        };
        let ending = Ending { at: Some(now), failures, ..ending };
        self.store(container, StoredEnding { ending, revision, started: None });
    }

    pub fn started(&mut self, container: ContainerId, now: Time) {
        if let Some(&last) = self.last.get(&container) {
            self.store(container, StoredEnding { started: last.started.or(Some(now)), ..last });
        }
    }

    /// Clears a container's count. The cause stays if it has not run since, because its exit would be judged again.
    pub fn clear(&mut self, container: ContainerId) {
        match self.last.get(&container).copied() {
            Some(last) if last.started.is_none() => {
                self.store(container, StoredEnding { ending: Ending { failures: 0, ..last.ending }, ..last });
            }
            Some(_) => self.forget(&container),
            None => {}
        }
    }

    /// Forgets old endings and those of containers that have left, and clears the counts of revised ones. `owned` gives the
    /// epoch and the revision of a local container.
    pub fn follow(&mut self, now: Time, owned: impl Fn(&ContainerId) -> Option<(Epoch, u32)>) {
        for (container, last) in self.last.clone() {
            let is_old = last.started.is_some_and(|started| now.since(started) > SHOWN);
            match owned(&container).filter(|(epoch, _)| *epoch == last.ending.epoch && !is_old) {
                Some((_, revision)) if revision == last.revision => {}
                Some((_, revision)) => {
                    self.store(container, StoredEnding { revision, ..last });
                    self.clear(container);
                }
                None => self.forget(&container),
            }
        }
    }

    /// The endings to report. `restarts` says whether a container's policy starts it after an exit code.
    pub fn report(&self, now: Time, restarts: impl Fn(&ContainerId, i64) -> bool) -> BTreeMap<ContainerId, Ending> {
        let report = |(container, last): (&ContainerId, &StoredEnding)| {
            let Ending { cause, code, failures, .. } = last.ending;
            let is_held = matches!(cause, EndCause::Stopped | EndCause::DiskFull);
            let restarts = !is_held && restarts(container, code.unwrap_or(1));
            let is_steady = last.started.is_some_and(|started| now.since(started) >= STEADY);
            let is_loop = restarts && failures >= LOOP_FAILURES && !is_steady;
            (*container, Ending { restarts, is_loop, ..last.ending })
        };
        self.last.iter().map(report).collect()
    }

    /// The file is synced, because a boot starts no container that has ended by it.
    fn store(&mut self, container: ContainerId, stored: StoredEnding) {
        if self.last.insert(container, stored) != Some(stored) {
            let path = self.files.0.join(container.to_string());
            let write = |()| godwit_os::file::write(&path, serde_json::to_vec(&stored)?, WriteOptions::DURABLE);
            if let Err(error) = std::fs::create_dir_all(&self.files.0).and_then(write) {
                tracing::warn!(%container, %error, "cannot store why a container has ended");
                // The earlier content could keep a container down that runs.
                self.files.clear(&container);
            }
        }
    }

    fn forget(&mut self, container: &ContainerId) {
        self.last.remove(container);
        self.files.clear(container);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: ContainerId = ContainerId([1; 16]);
    const CRASH: Ending = Ending::new(Epoch(1), EndCause::Crashed, Some(3));

    /// A book that was opened again after three crashes.
    fn looping() -> (tempfile::TempDir, EndingBook) {
        let data = tempfile::tempdir().unwrap();
        let files = Markers(data.path().join("endings"));
        let mut book = EndingBook::open(files.clone());
        for at in [1, 2, 3].map(Time) {
            book.started(WEB, at);
            book.ended(WEB, CRASH, 1, at);
        }
        (data, EndingBook::open(files))
    }

    fn row(book: &EndingBook, now_ms: u64) -> Option<(u32, bool)> {
        book.report(Time(now_ms), |_, _| true).get(&WEB).map(|ending| (ending.failures, ending.is_loop))
    }

    #[test]
    fn a_crash_loop_outlasts_the_daemon_and_ends_with_a_steady_run() {
        let (_data, mut book) = looping();
        assert_eq!(row(&book, 100_000), Some((3, true)), "the back-off is no run");
        assert!(!book.report(Time(4), |_, _| false)[&WEB].is_loop, "nothing restarts it");
        book.started(WEB, Time(100_000));
        assert_eq!([row(&book, 101_000), row(&book, 160_000)], [Some((3, true)), Some((3, false))]);
        book.ended(WEB, CRASH, 1, Time(160_000));
        assert_eq!(row(&book, 160_000), Some((1, false)));
    }

    #[test]
    fn a_new_revision_clears_the_count_and_keeps_the_cause_of_a_container_that_is_down() {
        let (_data, mut book) = looping();
        book.follow(Time(4), |_| Some((Epoch(1), 2)));
        assert_eq!((row(&book, 4), book.cause(&WEB)), (Some((0, false)), Some(EndCause::Crashed)));
        book.started(WEB, Time(5));
        book.follow(Time(6), |_| Some((Epoch(1), 3)));
        assert_eq!(row(&book, 6), None);
    }

    #[test]
    fn a_stop_ends_a_loop_and_a_move_leaves_no_file() {
        let (_data, mut book) = looping();
        book.ended(WEB, Ending { cause: EndCause::Stopped, ..CRASH }, 1, Time(4));
        assert_eq!(row(&book, 4), Some((0, false)));
        book.follow(Time(5), |_| Some((Epoch(3), 1)));
        assert!(row(&book, 5).is_none() && book.files.all().is_empty());
    }
}
