//! Deletes the backups that the schedules of this site's containers no longer keep, and prunes their stores.
//!
//! Invariant: a schedule deletes only backups that the same container's schedule took, and only after a newer one is complete.
//! Invariant: it never deletes the one that it took last, whatever the clocks said, nor one that a restore has pinned.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_options::BackupSchedule;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Time};

use super::catalog::forget;
use super::download::PIN;
use super::restic::Restic;
use super::{Backups, Setback, Stopped, noted};
use crate::keeper::{Backoffs, Next, Retry, Tasks, changes};

const TICK: Duration = Duration::from_secs(1);

const RETRY: Retry = Retry::between(Duration::from_secs(3), Duration::from_secs(300));

/// The shortest time between two prunes of a store by one site. A prune locks all other sites out.
const PRUNE_EVERY: Duration = Duration::from_secs(3600);

/// A store that stays locked is reported after this time, or after three of a schedule's intervals.
const LOCKED_MAX: Duration = Duration::from_secs(3600);

/// The schedules of this site's containers on one store, each with the id of the backup that it took last.
type Users = BTreeMap<ContainerId, (BackupSchedule, String)>;

/// The keeper's memory of one store.
#[derive(Clone, Default)]
struct StoreRetention {
    /// The schedules of the last complete pass, and its time if it has left pinned backups or unused data.
    done: Users,
    postponed: Option<Instant>,
    owes_prune: bool,
    pruned: Option<Instant>,
    failing_since: Option<Instant>,
}

/// The indexes of the backups to delete, among those with these times and digests of their data, the newest first.
/// A backup with the data of its successor takes no place from an older one, but keeps its own: it may have other settings, or
/// be the last of its month.
fn expired(schedule: &BackupSchedule, backups: &[(Time, Option<&str>)]) -> Vec<usize> {
    let kept_among = |indexes: Vec<usize>| {
        let expired = schedule.expired(&Vec::from_iter(indexes.iter().map(|at| backups[*at].0)));
        indexes.into_iter().enumerate().filter(move |(place, _)| !expired.contains(place)).map(|(_, at)| at)
    };
    let is_distinct = |at: &usize| *at == 0 || backups[*at].1.is_none() || backups[*at].1 != backups[at - 1].1;
    let all = 0..backups.len();
    let kept: Vec<_> =
        kept_among(all.clone().collect()).chain(kept_among(all.clone().filter(is_distinct).collect())).collect();
    all.filter(|at| !kept.contains(at)).collect()
}

impl Backups {
    pub(super) fn keep_retention(self: Arc<Self>) {
        let keeper = self.context.keepers.define("backup-retention", "delete expired backups").paced(TICK);
        let keeper = keeper.woken_by(changes(&self.context.ledger)).woken_by(changes(&self.changed.subscribe()));
        let memory = (self, BTreeMap::new(), keeper.tasks(), Backoffs::default());
        keeper.spawn(memory, |(this, stores, tasks, backoffs)| {
            Box::pin(std::future::ready(Ok(this.start_passes(stores, tasks, backoffs))))
        });
    }

    fn start_passes(
        self: &Arc<Self>,
        stores: &mut BTreeMap<String, StoreRetention>,
        tasks: &mut Tasks<String, StoreRetention>,
        backoffs: &mut Backoffs<String>,
    ) -> Next {
        for (name, its) in tasks.take_finished() {
            if its.failing_since.is_some() {
                backoffs.fail(name.clone(), RETRY, Instant::now());
            } else {
                backoffs.reset(&name);
            }
            stores.insert(name, its);
        }
        let names: BTreeSet<_> = self.stores().into_iter().map(|store| store.name).collect();
        stores.retain(|name, _| names.contains(name));
        backoffs.retain(|name| names.contains(name));
        for name in names {
            let (users, its) = (self.users_of(&name), stores.entry(name.clone()).or_default());
            let is_due = users.iter().any(|(id, user)| its.done.get(id) != Some(user))
                || its.failing_since.is_some()
                || its.postponed.is_some_and(|at| at.elapsed() >= PRUNE_EVERY);
            if is_due && !backoffs.is_paused(&name, Instant::now()) {
                tasks.start(name.clone(), Arc::clone(self).retention_pass(name, its.clone()));
            }
        }
        Next::poll_if(stores.values().any(|its| its.failing_since.or(its.postponed).is_some()), TICK)
    }

    fn users_of(&self, store: &str) -> Users {
        let state = self.context.ledger.borrow().clone();
        let users = state.containers_of(&self.context.me).filter_map(|(id, _)| {
            let schedule = self.schedule_of(&state, id).filter(|its| its.store == store)?;
            let (its_store, newest) = self.book.lock().records.get(id)?.newest.clone()?;
            (its_store == store).then_some((*id, (schedule, newest)))
        });
        users.collect()
    }

    /// Makes one attempt for a store, and notes its outcome with each schedule.
    async fn retention_pass(self: Arc<Self>, store: String, mut its: StoreRetention) -> StoreRetention {
        let stopped = self.expire(&store, &mut its).await.err();
        its.failing_since = stopped.as_ref().map(|_| its.failing_since.unwrap_or_else(Instant::now));
        for (container, (schedule, _)) in self.users_of(&store) {
            let allowed = Duration::from_millis(schedule.every_ms.0.saturating_mul(3)).min(LOCKED_MAX);
            let is_recent = its.failing_since.is_some_and(|since| since.elapsed() < allowed);
            if !(is_recent && stopped.as_ref().is_some_and(|it| it.setback == Setback::Busy)) {
                let failure = stopped.as_ref().map(|it| noted(&it.problem));
                self.note(container, |record| record.unpruned = failure).await;
            }
        }
        its
    }

    async fn expire(&self, store: &str, its: &mut StoreRetention) -> Result<(), Stopped> {
        let (mut writer, store) = (self.writer(store).await, self.store(Some(store))?);
        let restic = Restic::new(self, &store)?;
        writer.clean_up(&restic).await?;
        let (mut all, _) = self.snapshots(&store).await?;
        // They would take the places of all later backups.
        all.retain(|one| !one.is_postdated(now()));
        all.sort_by_key(|one| Reverse(one.view.taken_ms));
        // A schedule may have been changed during the listing, to save those very backups.
        let (users, pins, mut ids) = (self.users_of(&store.name), self.book.lock().pins.clone(), Vec::new());
        for (container, (schedule, newest)) in &users {
            let own = Vec::from_iter(all.iter().filter(|one| one.schedule == Some(*container)));
            let backups = Vec::from_iter(own.iter().map(|one| (one.view.taken_ms, one.data_digest.as_deref())));
            let expired = expired(schedule, &backups).into_iter().map(|at| own[at].id.as_str());
            ids.extend(expired.filter(|id| !id.starts_with(newest)));
        }
        let pinned = ids.extract_if(.., |id| pins.get(*id).is_some_and(|at| now().since(*at) < PIN)).count();
        if !ids.is_empty() {
            forget(&restic, &ids, false, Duration::ZERO).await?;
            its.owes_prune = true;
        }
        if its.owes_prune && its.pruned.is_none_or(|at| at.elapsed() >= PRUNE_EVERY) {
            restic.locking(&["prune", "--quiet"], Duration::ZERO).await?;
            (its.owes_prune, its.pruned) = (false, Some(Instant::now()));
        }
        (its.done, its.postponed) = (users, (pinned > 0 || its.owes_prune).then(Instant::now));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_with_unchanged_data_pushes_no_older_one_out() {
        let schedule = BackupSchedule { keep: 2, ..BackupSchedule::default() };
        let check = |data: &[Option<&str>]| expired(&schedule, &Vec::from_iter(data.iter().map(|it| (Time(0), *it))));
        let [bad, good, old] = ["bad", "good", "old"].map(Some);
        assert!(check(&[bad, bad]).is_empty());
        assert_eq!(check(&[bad, bad, bad, good, old]), [2, 4]);
        assert_eq!(check(&[good, good, good]), [2], "the settings before the last change stay");
        assert_eq!(check(&[None, None, None]), [2]);
    }
}
