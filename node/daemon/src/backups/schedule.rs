//! Takes the backups that are due at this site, deletes those beyond `keep`, and publishes each container's status.
//!
//! Invariant: needs only this site's own ledger and book, so it goes on while the site is cut off.
//! Invariant: a schedule deletes only backups that the same container's schedule took, and only after a newer one is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::BackupRecord;
use godwit_api::view::{BackupStatus, BackupStore, BackupView};
use godwit_ledger::state::State;
use godwit_options::BackupSchedule;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis, Time};

use super::catalog::forget;
use super::create::{WITHOUT_LAYER, WITHOUT_MEMORY};
use super::restic::{Cause, Restic};
use super::{Backups, Writer};
use crate::activity::Request;
use crate::keeper::{Backoffs, Next, Retry, Tasks, changes};
use crate::states::States;

const TICK: Duration = Duration::from_secs(1);

/// The longest wait for the first backup, in which a new container can set itself up.
const FIRST: Millis = Millis(60_000);

/// The longest pause after a failure, and the pause after a conflict with a handoff or an update.
const RETRY: Millis = Millis(300_000);
const BUSY: Duration = Duration::from_secs(3);

/// A backup is overdue this long after two intervals.
const SLACK: Millis = Millis(600_000);

/// The time for which a failure is shown that no schedule will repair.
const FAILURE_SHOWN: Millis = Millis(86_400_000);

/// The shortest time between two prunes of a store by one site. A prune locks all other sites out.
const PRUNE_EVERY: Duration = Duration::from_secs(3600);

/// Whether a backup is due for a schedule that this site has known since `since`. A time far ahead came from a wrong clock.
fn is_due(every: Millis, last: Option<Time>, since: Time, now: Time) -> bool {
    last.map_or(now.since(since) >= every.min(FIRST), |last| now.0.abs_diff(last.0) >= every.0)
}

/// The keeper's memory of the scheduled containers.
struct Schedules {
    /// The time since which this site has known each schedule.
    known_since: BTreeMap<ContainerId, Time>,
    /// The attempts. One that fails returns its pause.
    tasks: Tasks<ContainerId, Option<Retry>>,
    backoffs: Backoffs<ContainerId>,
    /// The schedule and the store of each last attempt. A change of either ends the pause after a failure.
    tried: BTreeMap<ContainerId, (BackupSchedule, Option<BackupStore>)>,
}

impl Backups {
    /// Whether a container is of this site's operator. Another operator's store of the same name is another store.
    pub(super) fn is_operators(&self, state: &State, container: &ContainerId) -> bool {
        let has_no_operator = self.context.own_operator().is_none();
        state.home(container).is_none_or(|home| {
            self.context.has_operator_of(&home) || has_no_operator && home.mandate.is_none() && home.tenant.is_none()
        })
    }

    pub fn schedule_of(&self, state: &State, container: &ContainerId) -> Option<BackupSchedule> {
        state.container_attributes(container).get().filter(|_| self.is_operators(state, container))
    }

    pub(super) fn follow_schedules(self: Arc<Self>, states: States) {
        let keeper = self.context.keepers.define("backup-schedules", "follow the schedules of backups").paced(TICK);
        let keeper = keeper.woken_by(changes(&self.context.ledger)).woken_by(changes(&self.changed.subscribe()));
        let (known_since, backoffs, tried) = Default::default();
        let memory = Schedules { known_since, tasks: keeper.tasks(), backoffs, tried };
        keeper.spawn((self, memory, states), |(this, memory, states)| {
            Box::pin(std::future::ready(Ok(this.check_schedules(memory, states))))
        });
    }

    fn check_schedules(self: &Arc<Self>, memory: &mut Schedules, states: &States) -> Next {
        for (id, failure) in memory.tasks.take_finished() {
            if let Some(retry) = failure {
                memory.backoffs.fail(id, retry, Instant::now());
            }
        }
        memory.tried.retain(|id, _| memory.known_since.contains_key(id));
        memory.backoffs.retain(|id| memory.tried.contains_key(id));
        let (state, records) = (self.context.ledger.borrow().clone(), self.book.lock().records.clone());
        let (before, mut statuses, mut local) = (std::mem::take(&mut memory.known_since), BTreeMap::new(), Vec::new());
        // A site without stores looks only at its own containers, so that a large mesh pays nothing for the feature.
        let containers: Vec<_> = if self.book.lock().stores.is_empty() {
            state.containers_of(&self.context.me).collect()
        } else {
            state.containers().collect()
        };
        for (id, known) in containers {
            let (schedule, record) = (self.schedule_of(&state, id), records.get(id));
            if schedule.is_none() && record.is_none() {
                continue;
            }
            let BackupRecord { last, scheduled, failure, changed } = record.cloned().unwrap_or_default();
            let mut failure = failure.filter(|_| schedule.is_some() || now().since(changed) < FAILURE_SHOWN);
            if let Some(schedule) = &schedule {
                let since = *memory.known_since.entry(*id).or_insert(before.get(id).copied().unwrap_or_else(now));
                if known.owner == self.context.me && is_due(schedule.every_ms, scheduled, since, now()) {
                    self.start_attempt(memory, *id, schedule);
                }
                let is_overdue =
                    now().since(scheduled.unwrap_or(since)) > schedule.every_ms.plus(schedule.every_ms).plus(SLACK);
                let overdue = || {
                    (
                        "its scheduled backup is overdue".to_owned(),
                        Some("`godwit backup create` shows what holds it up".to_owned()),
                    )
                };
                let apart =
                    self.check_shares_with(&known.owner).err().filter(|_| self.context.own_operator().is_some());
                let is_heard = self.shares_with(&known.owner);
                failure = apart.map(|it| (it.error, it.remedy)).or(failure).or((is_overdue && is_heard).then(overdue));
            }
            if known.owner == self.context.me {
                local.push((*id, last.map(|last| now().since(last)), failure.is_some()));
            }
            let (problem, remedy) = failure.unzip();
            statuses.insert(*id, BackupStatus { schedule, last_ms: last, problem, remedy: remedy.flatten() });
        }
        self.context.metrics.backups.set(&local);
        let next = Next::poll_if(!statuses.is_empty(), TICK);
        states.set_backups(statuses);
        next
    }

    /// Starts a backup that is due, unless one is running or the same attempt has just failed.
    fn start_attempt(self: &Arc<Self>, memory: &mut Schedules, id: ContainerId, schedule: &BackupSchedule) {
        let attempt = (schedule.clone(), self.store(Some(&schedule.store)).ok());
        let is_paused = memory.backoffs.is_paused(&id, Instant::now()) && memory.tried.get(&id) == Some(&attempt);
        if !is_paused && !memory.tasks.is_busy(&id) {
            memory.backoffs.reset(&id);
            memory.tried.insert(id, attempt);
            memory.tasks.start(id, Arc::clone(self).run(id, schedule.clone()));
        }
    }

    /// Makes one attempt. After a failure, returns the pause before the next.
    async fn run(self: Arc<Self>, container: ContainerId, schedule: BackupSchedule) -> Option<Retry> {
        let problem = self.attempt(container, &schedule).await.err()?;
        self.record(container, &schedule.store, None, Some(&problem)).await;
        let is_busy = matches!(problem.kind, Kind::Conflict | Kind::Unavailable);
        Some(Retry::every(if is_busy { BUSY } else { Duration::from_millis(schedule.every_ms.min(RETRY).0) }))
    }

    async fn attempt(self: &Arc<Self>, container: ContainerId, schedule: &BackupSchedule) -> Result<(), ApiProblem> {
        let mut writer = self.writer(&schedule.store).await;
        self.event_loop.core(move |core| core.check(&container, Request::BackUp)).await??;
        let store = self.store(Some(&schedule.store))?;
        let (created, lack) = match self.take(container, (&store, &mut writer), schedule.memory, true, &|_, _| ()).await
        {
            Err(problem) if problem.remedy.as_deref() == Some(WITHOUT_MEMORY) => {
                let lack = ApiProblem::new(Kind::Failed, format!("its last backup has only the files: {problem}"))
                    .remedy("see `godwit check`, or run `godwit update` with `--backup-memory=false`");
                (self.take(container, (&store, &mut writer), false, true, &|_, _| ()).await?, Some(lack))
            }
            taken => (taken?, None),
        };
        let partial = created.notes.iter().find(|note| note.ends_with(WITHOUT_LAYER));
        let lack =
            lack.or(partial.map(|note| ApiProblem::new(Kind::Failed, note).remedy("see `godwit doctor` at its site")));
        self.record(container, &store.name, Some(&created.backup), lack.as_ref()).await;
        let expired = self.expire(container, &created.backup, (&store, &mut writer)).await;
        expired
            .map_err(|problem| ApiProblem { error: format!("its old backups cannot be deleted: {problem}"), ..problem })
    }

    /// Deletes a schedule's oldest backups. The one just taken stays, whatever the clocks said.
    async fn expire(
        &self,
        container: ContainerId,
        newest: &BackupView,
        (store, writer): (&BackupStore, &mut Writer),
    ) -> Result<(), ApiProblem> {
        let (mut older, _) = self.snapshots(store).await?;
        // The schedule may have been changed during the upload, to save those very backups.
        let state = self.context.ledger.borrow().clone();
        let Some(schedule) = self.schedule_of(&state, &container).filter(|its| its.store == store.name) else {
            return Ok(());
        };
        older.retain(|one| one.schedule == Some(container) && one.view.backup != newest.backup);
        older.sort_by_key(|one| std::cmp::Reverse(one.view.taken_ms));
        let expired: Vec<_> =
            older.iter().skip(schedule.keep.saturating_sub(1).into()).map(|one| one.id.as_str()).collect();
        if expired.is_empty() {
            return Ok(());
        }
        let prunes = writer.pruned.is_none_or(|at| at.elapsed() >= PRUNE_EVERY);
        match forget(&Restic::new(&self.context, store)?, &expired, prunes).await {
            Ok(()) if prunes => writer.pruned = Some(Instant::now()),
            Err(failure) if failure.cause != Cause::Locked => return Err(failure.into()),
            // Another site is backing up, so the next backup deletes these.
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_by_the_last_one_wherever_that_was_taken() {
        let minutes = |count: u64| Time(count * 60_000);
        for (last, since, expected) in
            [(None, 100, false), (None, 99, true), (Some(41), 0, false), (Some(40), 100, true), (Some(9000), 0, true)]
        {
            assert_eq!(
                is_due(Millis(3_600_000), last.map(minutes), minutes(since), minutes(100)),
                expected,
                "{last:?}"
            );
        }
    }
}
