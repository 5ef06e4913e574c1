//! Runs `restic check` on each store at an interval, with a random sample of its data.
//!
//! The sites that share a store take turns by their ids, and the first verdict in the book spares the others the work.
//!
//! Invariant: a check locks the store only to confirm a failure.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_api::operation::StoreCheck;
use godwit_api::view::{BackupStore, Problem};
use godwit_options::clock::now;
use godwit_protocol::{Millis, Time};
use tracing::{info, warn};

use super::Backups;
use super::restic::{Cause, Failure, LONG_WAIT, Restic};
use crate::keeper::{Backoffs, Next, Retry, Tasks, changes};
use crate::states::{States, StoreFinding};

const TICK: Duration = Duration::from_secs(5);

/// The longest time until a new store's first check, and until a failed check is repeated.
const FIRST: Millis = Millis(3_600_000);
const AFTER_FAILURE: Millis = Millis(86_400_000);

/// The longest time between the turns of two sites, and the number of turns.
const TURN: Millis = Millis(600_000);
const TURNS: u64 = 24;

/// The pause of a site that has reached no verdict, such as one that has not mounted the store.
const RETRY: Retry = Retry::between(Duration::from_secs(60), Duration::from_secs(86_400));

/// The time of a store's next check. `added` is that of the last `godwit backup store add`, which repeats a failed check.
fn next_check(every: Millis, added: Time, last: Option<&StoreCheck>, now: Time) -> Time {
    // A time far ahead came from a wrong clock.
    let past = |time: Time| if time.since(now) > every.max(FIRST) { Time(0) } else { time };
    match last {
        None => past(added).after(every.min(FIRST)),
        Some(last) if last.failure.is_none() => past(last.checked).after(every),
        Some(last) if added > last.changed => past(added),
        Some(last) => past(last.checked).after(every.min(AFTER_FAILURE)),
    }
}

impl Backups {
    pub(super) fn keep_checked(self: Arc<Self>, states: States) {
        let keeper = self.context.keepers.define("backup-checks", "check the backup stores");
        let keeper = keeper.woken_by(changes(&self.changed.subscribe())).paced(Duration::from_secs(1));
        let memory = (self, keeper.tasks(), Backoffs::default(), states);
        keeper.spawn(memory, |(this, tasks, backoffs, states)| {
            Box::pin(std::future::ready(Ok(this.start_checks(tasks, backoffs, states))))
        });
    }

    fn start_checks(
        self: &Arc<Self>,
        tasks: &mut Tasks<String, Result<(), ApiProblem>>,
        backoffs: &mut Backoffs<String>,
        states: &States,
    ) -> Next {
        for (store, ended) in tasks.take_finished() {
            if let Err(problem) = ended {
                warn!(store, %problem, "cannot check a store");
                backoffs.fail(store, RETRY, Instant::now());
            } else {
                backoffs.reset(&store);
            }
        }
        let (stores, mut metrics) = (self.book.lock().stores.clone(), Vec::new());
        let mut findings = self.mount_findings.lock().clone();
        for (name, (added, store)) in stores {
            let Some(store) = store else { continue };
            let (last, mut is_overdue) = (self.book.lock().checks.get(&name).cloned(), false);
            if let Some(every) = self.context.config.backup_check_every {
                let (due, turn) = (next_check(every, added, last.as_ref(), now()), every.min(TURN).0);
                let rank = || self.peers().iter().filter(|site| **site < self.context.me).count() as u64 % TURNS;
                if now() >= due && now().since(due).0 >= turn * rank() && !backoffs.is_paused(&name, Instant::now()) {
                    tasks.start(name.clone(), Arc::clone(self).check_store(store));
                }
                is_overdue = now().since(due).0 > turn * TURNS;
            }
            let finding = self.finding_on(&name, last.as_ref(), is_overdue);
            metrics.push((name, last.map(|last| now().since(last.checked)), finding.is_some()));
            findings.extend(finding);
        }
        self.context.metrics.backups.set_checks(&metrics);
        states.set_store_findings(findings);
        Next::poll_if(!metrics.is_empty(), TICK)
    }

    fn finding_on(&self, store: &str, last: Option<&StoreCheck>, is_overdue: bool) -> Option<StoreFinding> {
        let (problem, remedy, is_own) = match last {
            Some(StoreCheck { site, failure: Some(failure), .. }) => (
                format!("the store `{store}` has failed its check at {}: {failure}", self.context.name_of(site)),
                "take backups into another store, and see `restic check --read-data`. After a repair, repeat \
                 `godwit backup store add` for a new check",
                *site == self.context.me,
            ),
            _ if is_overdue => (
                format!("the check of the store `{store}` is overdue"),
                "`godwit backup list` shows whether this site reaches it, and the site's log has the reason",
                false,
            ),
            _ => return None,
        };
        Some(StoreFinding { problem: Problem { problem, remedy: Some(remedy.to_owned()) }, is_own })
    }

    /// Checks a store, and enters the verdict in the book. Fails if there is none.
    async fn check_store(self: Arc<Self>, store: BackupStore) -> Result<(), ApiProblem> {
        let restic = Restic::new(&self, &store)?;
        let sample = format!("--read-data-subset={}M", self.context.config.backup_check_mb);
        // restic refuses to take a sample of an empty repository.
        let has_data = !restic.read(&["list", "snapshots"]).await?.trim().is_empty();
        let arguments = [&["check", "--quiet"][..], has_data.then_some(sample.as_str()).as_slice()].concat();
        let failure = match find_damage(&restic, &arguments).await {
            Some(failure) if !is_verdict(&failure) => return Err(failure.into()),
            failure => failure.map(|failure| failure.detail),
        };
        info!(store = store.name, failure, "checked a store");
        self.change(|book| book.set_check(&store.name, self.context.me, failure, now())).await
    }
}

const fn is_verdict(failure: &Failure) -> bool {
    !matches!(failure.cause, Cause::Unreachable | Cause::Locked | Cause::Full)
}

/// Checks without a lock. A prune or a backup meanwhile can look like damage, so a failure is confirmed with the lock.
async fn find_damage(restic: &Restic<'_>, arguments: &[&str]) -> Option<Failure> {
    let first = restic.read(arguments).await.err()?;
    if !is_verdict(&first) {
        return Some(first);
    }
    let second = restic.locking(arguments, LONG_WAIT).await.err()?;
    Some(if second.lacks_lock && !matches!(second.cause, Cause::Locked | Cause::Unreachable) { first } else { second })
}

#[cfg(test)]
mod tests {
    use godwit_protocol::SiteId;

    use super::*;

    #[test]
    fn a_check_is_due_sooner_for_a_new_store_after_a_failure_and_after_a_repair() {
        let hours = |count: u64| Time(count * 3_600_000);
        let check = |at, has_failed: bool| {
            let failure = has_failed.then(String::new);
            Some(StoreCheck { changed: hours(at), checked: hours(at), site: SiteId([1; 32]), failure })
        };
        for (added, last, expected) in [
            (990, None, 991),
            (995, check(990, false), 1090),
            (0, check(990, true), 1014),
            (995, check(990, true), 995),
            (0, check(9000, false), 100),
        ] {
            assert_eq!(next_check(Millis(hours(100).0), hours(added), last.as_ref(), hours(1000)), hours(expected));
        }
    }
}
