//! Puts idle containers to sleep, and wakes sleepers for their packets, their clients and their schedules.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_access::gateway::Gateway;
use godwit_api::error::{ApiProblem, Kind};
use godwit_containers::containers::{Sleep, SleepOps};
use godwit_ledger::state::State;
use godwit_options::SleepAfter;
use godwit_options::clock::now;
use godwit_protocol::sleep::Phase;
use godwit_protocol::{ContainerId, SiteId};
use tokio::sync::{Semaphore, watch};
use tracing::warn;

use super::work::CpuUse;
use crate::activity::{Activity, Request};
use crate::keeper::{Backoffs, Next, Outcome, Retry, Tasks, changes};
use crate::lifecycle::Lifecycle;
use crate::lifecycle::jobs::is_job;
use crate::problem::engine;

const TICK: Duration = Duration::from_secs(1);
/// The interval at which a sleeper's clients are looked for.
const TICK_WITH_CLIENTS: Duration = Duration::from_millis(100);
/// The longest interval between two counts of a container's packets.
const COUNT_MAX: Duration = Duration::from_secs(15);
/// The time for which a sleeper waits for its offer to the site of its client, and for the attachment that follows a client's packet.
const FOLLOWING: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(300));
/// The pause after a failure to wake, and after a failure to sleep, which may have frozen the container.
const WAKE_RETRY: Retry = Retry::every(Duration::from_secs(3));
const SLEEP_RETRY: Retry = Retry::every(Duration::from_secs(60));
/// The pause after a failure to resume a checkpoint. Each attempt reads all its pages, and only a busy machine recovers by itself.
const STUCK_RETRY: Retry = Retry::between(Duration::from_secs(10), Duration::from_secs(600));

/// What the keeper knows of one sleep.
struct Watch {
    /// The site at which its client was attached when a command put it to sleep. That attachment does not wake it.
    ignored: Option<SiteId>,
    wanted: Option<Instant>,
}

/// What the keeper knows of a group that may fall asleep.
struct Idleness {
    since: Instant,
    packets: Vec<Option<u64>>,
    counted: Instant,
    /// The CPU use of each running member.
    cpu: BTreeMap<ContainerId, CpuUse>,
    /// The member that keeps the group awake although its time without a packet has passed, and that member's work.
    work: Option<(ContainerId, String)>,
}

/// A keeper's memory. `K` names a sleep or a group, and each task returns whether it has failed.
struct Memory<K, V> {
    known: BTreeMap<K, V>,
    tasks: Tasks<K, bool>,
    backoffs: Backoffs<K>,
}

impl<K, V> Memory<K, V> {
    fn new(tasks: Tasks<K, bool>) -> Self {
        Self { known: BTreeMap::new(), tasks, backoffs: Backoffs::default() }
    }
}

impl Lifecycle {
    /// Starts the keepers that wake sleepers, keep them ready, and put idle containers to sleep.
    pub fn keep_sleepers(&self, gateway: &Gateway) {
        self.keep_sleepers_ready();
        let first = (self.clone(), self.context.sleepers().watch(), false);
        let events = futures::stream::unfold(first, |(this, mut phases, was_connected)| async move {
            let is_connected = this.await_sleep_event(&mut phases, was_connected).await;
            Some(((), (this, phases, is_connected)))
        });
        let keeper = self.context.keepers.define("waking", "watch the sleepers' packets").woken_by(events);
        let state = (self.clone(), gateway.clone(), Memory::new(keeper.tasks()));
        keeper
            .retrying(Retry::every(TICK))
            .spawn(state, |(this, gateway, memory)| Box::pin(this.wake_wanted(gateway, memory)));

        let keeper = self
            .context
            .keepers
            .define("idleness", "put idle containers to sleep")
            .not_while(&self.context.ledger, crate::gate::is_shut);
        let state = (self.clone(), gateway.clone(), Memory::new(keeper.tasks()), Arc::new(Semaphore::new(1)));
        keeper
            .woken_by(changes(&self.context.ledger))
            .paced(TICK)
            .spawn(state, |(this, gateway, memory, turns)| Box::pin(this.put_idle_to_sleep(gateway, memory, turns)));
    }

    /// Waits for a sleep's next phase or for a sleeper's packet. Returns whether the engine is connected.
    async fn await_sleep_event(&self, phases: &mut watch::Receiver<()>, is_connected: bool) -> bool {
        let (sleepers, runtime) = (self.context.sleepers(), &self.context.runtime);
        if sleepers.all().is_empty() {
            drop(phases.changed().await);
        } else if is_connected {
            tokio::select! {
                Ok(_) = runtime.awaited_addresses(TICK) => {}
                _ = phases.changed() => {}
            }
        } else if runtime.awaited_addresses(Duration::ZERO).await.is_ok() {
            // That first call connects to the engine, and so is never cancelled.
            return true;
        } else {
            tokio::time::sleep(TICK).await;
        }
        is_connected
    }

    async fn wake_wanted(&self, gateway: &Gateway, memory: &mut Memory<u64, Watch>) -> Outcome {
        let Memory { known: watches, tasks, backoffs } = memory;
        for (nonce, has_failed) in tasks.take_finished() {
            let sleepers = self.context.sleepers();
            let is_stuck =
                sleepers.all().iter().any(|its| its.nonce == nonce && sleepers.stuck(&its.leader()).is_some());
            let retry = match (has_failed, is_stuck) {
                (true, true) => STUCK_RETRY,
                (true, false) => WAKE_RETRY,
                // A sleep that outlasts a waking without a failure is in a handoff.
                (false, _) => Retry::every(TICK_WITH_CLIENTS),
            };
            backoffs.fail(nonce, retry, Instant::now());
        }
        let is_unused = self.context.sleepers().all().is_empty();
        self.forget_past_troubles();
        if is_unused {
            return Ok(Next::Idle);
        }
        let leaving = self.event_loop.core(|core| core.site.sleepers_to_restart(now())).await?;
        let awaited = self.context.runtime.awaited_addresses(Duration::ZERO).await.map_err(engine)?;
        let (state, sleeps) = (self.context.ledger.borrow().clone(), self.context.sleepers().all());
        watches.retain(|nonce, _| sleeps.iter().any(|its| its.nonce == *nonce));
        backoffs.retain(|nonce| watches.contains_key(nonce));
        let mut has_clients = false;
        for sleep in sleeps {
            let (leader, sites) = (sleep.leader(), presence(&state, gateway, &sleep.leader()));
            let serving = sites.iter().flatten().copied().max_by_key(|site| *site == self.context.me);
            let ignored = serving.filter(|_| sleep.phase == Phase::Falling);
            let watch = watches.entry(sleep.nonce).or_insert(Watch { ignored, wanted: None });
            watch.ignored.take_if(|site| Some(*site) != serving);
            has_clients |= !sites.is_empty();
            let has_packet = sleep.members.iter().any(|member| awaited.contains(&member.address));
            let keeps_order = sleep.ends_at_boot && sleep.phase == Phase::Asleep;
            let members = || sleep.members.iter().map(|member| member.container).collect();
            let is_due = self.is_due(&state, &sleep) && (!keeps_order || self.has_turn_to_wake(members()).await);
            let is_wanted = has_packet || serving != watch.ignored || is_due || leaving.contains(&leader);
            let is_ours = state.container(&leader).is_some_and(|known| known.owner == self.context.me);
            let patience = match serving {
                Some(site) if site != self.context.me && sleep.phase == Phase::Asleep => FOLLOWING.0,
                None if !sites.is_empty() => FOLLOWING.1,
                _ => Duration::ZERO,
            };
            watch.wanted = watch.wanted.or(Some(Instant::now())).filter(|_| is_wanted && is_ours);
            if watch.wanted.is_some_and(|at| at.elapsed() >= patience)
                && !backoffs.is_paused(&sleep.nonce, Instant::now())
            {
                tasks.start(sleep.nonce, self.clone().wake_and_report(leader));
            }
        }
        Ok(Next::After(if has_clients { TICK_WITH_CLIENTS } else { TICK }))
    }

    /// Whether a sleep ends without a packet: after a boot, for a job's time, or because a step of it was interrupted.
    fn is_due(&self, state: &State, sleep: &Sleep) -> bool {
        let has_run_due = |id: ContainerId| {
            is_job(state, &id)
                && self.context.allows_at(state, &id, Request::AutoStart)
                && self.job_logs().get(id).is_some_and(|log| log.is_due(now()))
        };
        let has_task = |activity| sleep.members.iter().any(|its| self.context.claims.has(&its.container, activity));
        match sleep.phase {
            Phase::Asleep => sleep.ends_at_boot || sleep.members.iter().any(|member| has_run_due(member.container)),
            Phase::Falling => !has_task(Activity::FallingAsleep),
            Phase::Waking => !has_task(Activity::Command),
        }
    }

    async fn wake_and_report(self, leader: ContainerId) -> bool {
        let woken = self.wake(leader).await;
        // A conflict is its handoff.
        let failure =
            woken.err().filter(|problem| problem.kind != Kind::Conflict || self.context.allows(&leader, Request::Wake));
        self.note_trouble(leader, "does not wake", failure)
    }

    async fn put_idle_to_sleep(
        &self,
        gateway: &Gateway,
        memory: &mut Memory<ContainerId, Idleness>,
        turns: &Arc<Semaphore>,
    ) -> Outcome {
        let Memory { known: groups, tasks, backoffs } = memory;
        for (leader, has_failed) in tasks.take_finished() {
            groups.remove(&leader);
            if has_failed {
                backoffs.fail(leader, SLEEP_RETRY, Instant::now());
            }
        }
        self.forget_past_troubles();
        let state = self.context.ledger.borrow().clone();
        let mut spans = self.idle_spans(&state);
        let used: Vec<_> = self.context.claims.take_used().iter().map(|id| state.leader(id)).collect();
        let next = Next::poll_if(!spans.is_empty(), TICK);
        tasks.retain(|leader| spans.contains_key(leader));
        spans.retain(|leader, _| !self.context.sleepers().is_asleep(leader));
        groups.retain(|leader, _| spans.contains_key(leader));
        backoffs.retain(|leader| spans.contains_key(leader));
        for (leader, span) in spans {
            let now = Instant::now();
            let group = groups.entry(leader).or_insert(Idleness {
                since: now,
                packets: Vec::new(),
                counted: now,
                cpu: BTreeMap::new(),
                work: None,
            });
            let has_tried = tasks.is_busy(&leader) || backoffs.is_paused(&leader, now);
            let is_busy = has_tried || used.contains(&leader) || !self.context.allows(&leader, Request::IdleSleep);
            if is_busy || presence(&state, gateway, &leader).iter().any(Option::is_some) {
                (group.since, group.work) = (now, None);
            } else if self.is_idle(&state, leader, group, span).await {
                tasks.start(leader, self.clone().sleep_and_report(leader, group.packets.clone(), Arc::clone(turns)));
            }
        }
        let at_work = groups.values().filter_map(|group| group.work.as_ref());
        *self.context.awake_because.lock() =
            at_work.flat_map(|(worker, work)| explain(&state, *worker, work)).collect();
        Ok(next)
    }

    /// The longest `--sleep-after` in each local group that has one.
    fn idle_spans(&self, state: &State) -> BTreeMap<ContainerId, Duration> {
        let mut spans = BTreeMap::<_, Duration>::new();
        for (id, _) in state.containers_of(&self.context.me) {
            if let Some(span) = state.container_attributes(id).get().and_then(SleepAfter::span) {
                let longest = spans.entry(state.leader(id)).or_default();
                *longest = Duration::from_millis(span.0).max(*longest);
            }
        }
        spans
    }

    async fn is_idle(&self, state: &State, leader: ContainerId, group: &mut Idleness, span: Duration) -> bool {
        let is_time = group.since.elapsed() >= span && group.work.is_none();
        if !(group.packets.is_empty() || is_time || group.counted.elapsed() >= COUNT_MAX.min(span / 8)) {
            return false;
        }
        let (members, packets) = (state.group_members(&leader), self.count_packets(leader).await);
        let running: Vec<_> = members.iter().zip(&packets).filter_map(|(id, count)| count.map(|_| *id)).collect();
        if packets != group.packets || running.is_empty() {
            group.since = Instant::now();
        }
        (group.packets, group.counted, group.work) = (packets, Instant::now(), None);
        group.cpu.retain(|id, _| running.contains(id));
        let is_quiet = group.since.elapsed() >= span;
        for id in running {
            let cpu = group.cpu.entry(id).or_default();
            if let Ok(Some(used)) = self.context.runtime.own_cpu_time(id).await {
                cpu.record(Instant::now(), used, span);
            }
            if is_quiet && group.work.is_none() {
                group.work = self.work_of(state, id, cpu).await.map(|work| (id, work));
            }
        }
        is_quiet && group.work.is_none()
    }

    async fn count_packets(&self, leader: ContainerId) -> Vec<Option<u64>> {
        let (members, runtime) = (self.context.ledger.borrow().group_members(&leader), &self.context.runtime);
        let counts = futures::future::join_all(members.into_iter().map(|id| runtime.received_packets(id))).await;
        counts.into_iter().map(Result::unwrap_or_default).collect()
    }

    /// One group falls asleep at a time, so that each is frozen only for its own writes.
    async fn sleep_and_report(self, leader: ContainerId, packets: Vec<Option<u64>>, turns: Arc<Semaphore>) -> bool {
        let turn = turns.acquire().await;
        if self.count_packets(leader).await != packets {
            return false;
        }
        let begun = self.event_loop.ask(move |host, core| {
            let claim = core.try_claim(&Request::IdleSleep.of(leader)).ok()?;
            Some(host.begin_sleep(core, claim, false))
        });
        let Ok(Some(begun)) = begun.await else { return false };
        let slept = async { begun?.wait().await }.await;
        drop(turn);
        let is_overtaken = !self.context.allows(&leader, Request::IdleSleep);
        self.note_trouble(leader, "does not fall asleep", slept.err().filter(|_| !is_overtaken))
    }

    /// Shows a failure in `godwit health` until the next success. Returns whether there is a failure.
    fn note_trouble(&self, container: ContainerId, what: &str, failure: Option<ApiProblem>) -> bool {
        let Some(problem) = failure else {
            self.context.sleep_troubles.lock().remove(&container);
            return false;
        };
        let trouble = (format!("{what}: {}", problem.error), problem.remedy);
        if self.context.sleep_troubles.lock().insert(container, trouble.clone()).as_ref() != Some(&trouble) {
            warn!(%container, "a container {}", trouble.0);
        }
        true
    }

    /// Forgets the failures of the containers that neither sleep nor have `--sleep-after`.
    fn forget_past_troubles(&self) {
        if !self.context.sleep_troubles.lock().is_empty() {
            let spans = self.idle_spans(&self.context.ledger.borrow());
            let is_concerned = |id: &ContainerId| spans.contains_key(id) || self.context.sleepers().of(id).is_some();
            self.context.sleep_troubles.lock().retain(|id, _| is_concerned(id));
        }
    }
}

/// The reason for each member of a group to stay awake, while one of them has this work.
fn explain(state: &State, worker: ContainerId, work: &str) -> Vec<(ContainerId, String)> {
    let name = state.container(&worker).map(|known| known.register.name.as_str()).unwrap_or_default();
    let reason = |id| (id, if id == worker { format!("it {work}") } else { format!("{name} of its group {work}") });
    state.group_members(&worker).into_iter().map(reason).collect()
}

/// The serving site of each client of a group; none for one that is away.
fn presence(state: &State, gateway: &Gateway, leader: &ContainerId) -> Vec<Option<SiteId>> {
    let members = state.group_members(leader).into_iter().filter_map(|id| state.container(&id));
    members.flat_map(|known| known.register.clients.iter()).map(|client| gateway.presence(client)).collect()
}
