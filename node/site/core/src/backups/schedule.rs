//! Takes the backups that are due at this site, and publishes each container's status.
//!
//! Invariant: needs only this site's own ledger and book, so it goes on while the site is cut off.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::BackupStatus;
use godwit_ledger::state::State;
use godwit_options::BackupSchedule;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Epoch, Millis, OperatorId, SiteId, Time};

use super::create::Occasion;
use super::restic::Restic;
use super::{Backups, Setback, Stopped, catalog, noted, status};
use crate::activity::Request;
use crate::keeper::{Backoffs, Next, Retry, Tasks, changes};
use crate::metrics::backups::BackupTrouble;
use crate::states::States;

const TICK: Duration = Duration::from_secs(1);

/// The shortest interval of a tenant's schedule. A site writes one backup at a time to a store that all tenants share.
const TENANTS_EVERY_MIN: Millis = Millis(300_000);

/// The longest pause after a failure, and the first pause after a conflict.
const RETRY: Duration = Duration::from_secs(300);
const BUSY: Duration = Duration::from_secs(3);

/// The bounds of the first pause after a full store, and the longest pause. Only a whole local copy shows whether it is still full.
const FULL_FIRST: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));
const FULL_LONGEST: Duration = Duration::from_secs(86_400);

fn retry(setback: Setback, every: Millis) -> Retry {
    let every = Duration::from_millis(every.0);
    match setback {
        Setback::Busy => Retry::between(BUSY, every.min(RETRY)),
        Setback::Full => Retry::between(every.clamp(FULL_FIRST.0, FULL_FIRST.1), FULL_LONGEST),
        Setback::Memory | Setback::Other => Retry::every(every.min(RETRY)),
    }
}

/// Lengthens a tenant's interval instead of refusing it, so that a recorded schedule stays valid.
fn paced(mut schedule: BackupSchedule, is_tenants: bool) -> BackupSchedule {
    if is_tenants {
        schedule.every_ms = schedule.every_ms.max(TENANTS_EVERY_MIN);
    }
    schedule
}

/// Whether the ledger shows that one of an operator's sites has registered a container without a home. It keeps no author, so the
/// container must never have moved, or the mesh must have no other operator.
fn is_registered_by(state: &State, operator: OperatorId, container: &ContainerId) -> bool {
    let is_own = |site: &SiteId| state.operator_of(site) == Some(operator);
    !state.records_operators()
        || state.container(container).is_some_and(|known| known.epoch == Epoch(1) && is_own(&known.owner))
        || state.members().all(|member| is_own(&member.site))
}

/// The circumstances of an attempt. A change of any ends the pause after a failure.
#[derive(PartialEq, Eq)]
struct Attempt {
    schedule: BackupSchedule,
    /// The times of the last `store add`, of the container's last backup, and of the last `backup rm` at this site.
    added: Option<Time>,
    last: Option<Time>,
    removed: Option<Instant>,
}

/// The keeper's memory of the scheduled containers.
struct Schedules {
    /// The store of each schedule, and the time since which this site has known that.
    known_since: BTreeMap<ContainerId, (String, Time)>,
    tasks: Tasks<ContainerId, Option<Setback>>,
    backoffs: Backoffs<ContainerId>,
    /// Each last attempt, with the last failure in those circumstances.
    tried: BTreeMap<ContainerId, (Attempt, Option<Setback>)>,
}

impl Schedules {
    /// Begins the pauses of the attempts that have failed. A pause grows only while the kind of failure stays.
    fn take_finished(&mut self) {
        for (id, setback) in self.tasks.take_finished() {
            let Some((attempt, before)) = self.tried.get_mut(&id) else { continue };
            if std::mem::replace(before, setback) != setback {
                self.backoffs.reset(&id);
            }
            if let Some(setback) = setback {
                self.backoffs.fail(id, retry(setback, attempt.schedule.every_ms), Instant::now());
            }
        }
        self.tried.retain(|id, _| self.known_since.contains_key(id));
        self.backoffs.retain(|id| self.tried.contains_key(id));
    }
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
        BackupSchedule::of(state.container_attributes(container)).filter(|_| self.is_operators(state, container))
    }

    /// The schedule that this site follows. Any member can register a container without a home, so that one's counts only if the
    /// operator's sites have registered it, or have a record of its backups. Locks the book.
    pub(super) fn followed_schedule(&self, state: &State, container: &ContainerId) -> Option<BackupSchedule> {
        let (schedule, home) = (self.schedule_of(state, container)?, state.home(container));
        let is_followed = home.is_some()
            || self.context.own_operator().is_none_or(|own| is_registered_by(state, own, container))
            || self.book.lock().records.contains_key(container);
        is_followed.then(|| paced(schedule, home.is_some_and(|home| home.tenant.is_some())))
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
        memory.take_finished();
        let (state, records) = (self.context.ledger.borrow().clone(), self.book.lock().records.clone());
        let (before, mut statuses, mut local) = (std::mem::take(&mut memory.known_since), BTreeMap::new(), Vec::new());
        // A site without stores looks only at its own containers, so that a large mesh pays nothing for the feature.
        let containers: Vec<_> = if self.book.lock().stores.is_empty() {
            state.containers_of(&self.context.me).collect()
        } else {
            state.containers().collect()
        };
        let mut troubles = Vec::new();
        for (id, known) in containers {
            let (schedule, record) = (self.followed_schedule(&state, id), records.get(id));
            if schedule.is_none() && record.is_none() {
                continue;
            }
            let (mut record, is_local) = (record.cloned().unwrap_or_default(), known.owner == self.context.me);
            let mut trouble = status::trouble(None, &record, now());
            if let Some(schedule) = &schedule {
                let since = before.get(id).filter(|(store, _)| *store == schedule.store).map_or_else(now, |it| it.1);
                memory.known_since.insert(*id, (schedule.store.clone(), since));
                record = status::for_store(record, &schedule.store);
                if is_local && schedule.next_due(record.scheduled, since, now()) <= now() {
                    self.start_attempt(memory, *id, schedule, record.last);
                }
                trouble = match self.check_shares_with(&known.owner) {
                    Ok(()) => status::trouble(Some((schedule, since)), &record, now()),
                    Err(_) if self.context.own_operator().is_none() => trouble,
                    Err(apart) => {
                        Some((BackupTrouble::Paused, (format!("its schedule is paused: {apart}"), apart.remedy)))
                    }
                };
                troubles.extend(trouble.as_ref().map(|(kind, _)| *kind));
            }
            if is_local {
                local.push((*id, record.last.map(|last| now().since(last)), trouble.is_some()));
            }
            let (problem, remedy) = trouble.map(|(_, noted)| noted).unzip();
            statuses.insert(*id, BackupStatus { schedule, last_ms: record.last, problem, remedy: remedy.flatten() });
        }
        self.context.metrics.backups.set(&local);
        self.context.metrics.backups.set_troubles(&troubles);
        let next = Next::poll_if(!statuses.is_empty(), TICK);
        states.set_backups(statuses);
        next
    }

    /// Starts a backup that is due, unless one is running or the same attempt has just failed.
    fn start_attempt(
        self: &Arc<Self>,
        memory: &mut Schedules,
        id: ContainerId,
        schedule: &BackupSchedule,
        last: Option<Time>,
    ) {
        if memory.tasks.is_busy(&id) {
            return;
        }
        let added = self.book.lock().stores.get(&schedule.store).map(|(at, _)| *at);
        let attempt = Attempt { schedule: schedule.clone(), added, last, removed: *self.removed.lock() };
        if memory.tried.get(&id).is_none_or(|(before, _)| *before != attempt) {
            memory.backoffs.reset(&id);
            memory.tried.insert(id, (attempt, None));
        }
        if !memory.backoffs.is_paused(&id, Instant::now()) {
            memory.tasks.start(id, Arc::clone(self).run(id, schedule.clone()));
        }
    }

    async fn run(self: Arc<Self>, container: ContainerId, schedule: BackupSchedule) -> Option<Setback> {
        let Stopped { setback, problem } = self.attempt(container, &schedule).await.err()?;
        if setback == Setback::Busy {
            self.note(container, |record| record.delay = Some(noted(&problem))).await;
        } else {
            self.record(container, &schedule.store, None, Some(&problem)).await;
        }
        Some(setback)
    }

    async fn attempt(self: &Arc<Self>, container: ContainerId, schedule: &BackupSchedule) -> Result<(), Stopped> {
        let mut writer = self.writer(&schedule.store).await;
        self.event_loop.core(move |core| core.check(&container, Request::BackUp)).await??;
        let store = self.store(Some(&schedule.store))?;
        // With the lock, the listing also spares the container a copy that the store would not take now.
        let listing = Restic::new(self, &store)?.locking(&catalog::LISTING, Duration::ZERO).await?;
        let own = self.read_listing(&store, &listing)?.0.into_iter().filter(|one| one.schedule == Some(container));
        // After `restic repair index`, a new backup of the same data brings lost parts back.
        let is_sound = self.book.lock().checks.get(&store.name).is_none_or(|check| check.failure.is_none());
        let newest = own.max_by_key(|one| one.view.taken_ms).filter(|_| is_sound);
        let occasion = Occasion::Schedule(newest.as_ref());
        let (created, lack) =
            match self.take(container, (&store, &mut writer), schedule.memory, occasion, &|_, _| ()).await {
                Err(Stopped { setback: Setback::Memory, problem }) => {
                    let lack = ApiProblem::new(Kind::Failed, format!("its last backup has only the files: {problem}"))
                        .remedy("see `godwit check`, or run `godwit update` with `--backup-memory=false`");
                    let (created, gap) =
                        self.take(container, (&store, &mut writer), false, occasion, &|_, _| ()).await?;
                    (created, gap.or(Some(lack)))
                }
                taken => taken?,
            };
        self.record(container, &store.name, Some(&created.backup), lack.as_ref()).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, container, done, key, register, site};
    use godwit_protocol::operator::Mandate;
    use godwit_protocol::record::trust::{Declaration, TrustChange};
    use godwit_protocol::{Message, Signed};

    use super::*;

    #[test]
    fn a_full_store_costs_a_daily_schedule_five_copies_on_the_first_day() {
        let (mut backoffs, began, mut copies) = (Backoffs::default(), Instant::now(), 0);
        for now in (0..24 * 60).map(|minute| began + Duration::from_secs(60 * minute)) {
            if !backoffs.is_paused(&1, now) {
                copies = backoffs.fail(1, retry(Setback::Full, Millis(86_400_000)), now);
            }
        }
        assert_eq!(copies, 5);
    }

    #[test]
    fn a_container_without_a_home_that_a_stranger_registered_is_not_the_operators_even_at_its_site() {
        let mut mesh = Mesh::founded_at(4);
        let offer = mesh.received(1);
        mesh.say(1, done(offer));
        let mandate = Signed::sign(&mesh.state.mesh(), &key(20), Mandate { site: site(1), commands: true }).unwrap();
        let (operator, mandate) = (mandate.author, Some(mandate.into_signed()));
        mesh.say(1, TrustChange::Declare(Declaration { mandate, ..Declaration::default() }).into());
        mesh.say(0, Message::Register(register(2)));
        mesh.say(1, Message::Register(register(3)));
        assert_eq!([1, 2, 3].map(|n| is_registered_by(&mesh.state, operator, &container(n))), [false, false, true]);
    }

    #[test]
    fn only_a_tenants_short_interval_is_lengthened() {
        for (every, is_tenants, followed) in
            [(10_000, true, 300_000), (10_000, false, 10_000), (600_000, true, 600_000)]
        {
            let schedule = BackupSchedule { every_ms: Millis(every), ..BackupSchedule::default() };
            assert_eq!(paced(schedule, is_tenants).every_ms, Millis(followed));
        }
    }
}
