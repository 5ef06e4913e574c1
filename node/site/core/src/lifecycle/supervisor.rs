//! Restarts this site's containers by their policies, starts their health checks, and notes those that exit right after arriving.
//!
//! The engines' own restart policies stay off, because an engine knows nothing of handoffs.
//!
//! Invariant: a container is restarted only while it is certainly this site's and has no open offer. A handoff that
//! begins later waits for the start, as for any operator command.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use godwit_api::view::Health;
use godwit_containers::State;
use godwit_containers::containers::pod::{PodRun, lifecycle_of};
use godwit_containers::traits::{ExitOrigin, LifecycleOps};
use godwit_options::Restart;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Epoch, OfferId};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::LifecycleHost;
use super::health_check::Checker;
use super::pod::MemberTask;
use crate::activity::{Activity, Claim, Request};
use crate::lifecycle::jobs::is_job;
use crate::loop_core::LoopCore;
use crate::states::report::{EARLY_EXITS_MAX, EarlyExit};

/// The minimum and maximum delay before a restart. The delay doubles with each consecutive short run.
const BACK_OFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));

/// A run shorter than this increases the back-off, and is reported as an early exit if it follows a handoff.
pub(super) const SHORT_RUN: Duration = Duration::from_secs(10);

/// The interval at which an engine is asked again for a container's specification.
const AGAIN: Duration = Duration::from_secs(5);

/// The supervision of all containers of this site.
#[derive(Default)]
pub struct Supervisor {
    watched: BTreeMap<ContainerId, Watch>,
    /// The handoffs by which containers have just arrived.
    arrivals: BTreeMap<ContainerId, (OfferId, Instant)>,
    /// Containers that exited right after a handoff to this site, oldest first.
    pub early_exits: VecDeque<EarlyExit>,
}

struct Watch {
    epoch: Epoch,
    /// The task that reads the container's specification, and then runs its health check and its schedule.
    _task: AbortOnDropHandle<()>,
    policy: Restart,
    health: Option<Health>,
    restarts: u32,
    /// The number of consecutive runs shorter than [`SHORT_RUN`].
    short_runs: u32,
    started: Instant,
    phase: Phase,
    /// For a Pod's member, which its own task restarts: whether the Pod has ended.
    is_pod_over: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    /// The container has exited, and its back-off ends at this time.
    Exited(Instant),
    Restarting,
}

impl Supervisor {
    /// A container's health, and the number of its restarts.
    pub fn status(&self, container: &ContainerId) -> (Option<Health>, u32) {
        self.watched.get(container).map_or((None, 0), |watch| (watch.health, watch.restarts))
    }

    /// Whether a watched container's policy leaves it stopped after this exit code.
    pub fn gives_up(&self, container: &ContainerId, code: i64) -> bool {
        let watch = self.watched.get(container);
        watch.is_some_and(|watch| watch.is_pod_over.unwrap_or(!watch.policy.applies(code, watch.restarts)))
    }

    /// Whether a watched container's policy starts it after this exit code.
    pub fn restarts_after(&self, container: &ContainerId, code: i64) -> bool {
        let watch = self.watched.get(container).filter(|watch| watch.is_pod_over != Some(true));
        watch.is_some_and(|watch| watch.policy.applies(code, watch.restarts))
    }

    pub fn set_policy(&mut self, container: &ContainerId, policy: Restart) {
        self.watched.entry(*container).and_modify(|watch| watch.policy = policy);
    }

    /// Begins a container's health checks anew. A start may follow an exit before the supervisor has seen that.
    pub(super) fn reset_health(&mut self, container: &ContainerId) {
        if let Some(watch) = self.watched.get_mut(container) {
            (watch.started, watch.health) = (Instant::now(), watch.health.map(|_| Health::Starting));
        }
    }

    pub fn arrived(&mut self, container: ContainerId, offer: OfferId) {
        self.arrivals.insert(container, (offer, Instant::now()));
    }
}

impl Watch {
    fn started(&mut self) {
        (self.phase, self.started, self.health) =
            (Phase::Running, Instant::now(), self.health.map(|_| Health::Starting));
    }

    fn exited(&mut self) {
        self.short_runs = if self.started.elapsed() < SHORT_RUN { self.short_runs.saturating_add(1) } else { 0 };
        self.phase = Phase::Exited(Instant::now() + back_off(self.short_runs));
    }
}

pub(super) fn back_off(short_runs: u32) -> Duration {
    short_runs
        .checked_sub(1)
        .map_or(Duration::ZERO, |doublings| (BACK_OFF.0 * (1 << doublings.min(16))).min(BACK_OFF.1))
}

impl LifecycleHost {
    /// Acts on the latest observations of the containers that this site owns.
    pub(super) fn supervise(&mut self, core: &mut LoopCore) {
        let (state, me) = (core.ledger.state(), core.context.me);
        let is_current = |id: &ContainerId, epoch| {
            state.container(id).is_some_and(|known| (known.owner, known.epoch) == (me, epoch))
        };
        self.supervisor.watched.retain(|id, watch| is_current(id, watch.epoch));
        self.supervisor.arrivals.retain(|_, (_, at)| at.elapsed() < SHORT_RUN);
        for (container, epoch, observed) in self.observed.states() {
            if let State::Ended { code } = observed {
                self.note_early_exit(core, container, code);
            }
            if self.supervisor.watched.contains_key(&container) {
                self.apply_policy(core, container, observed);
            } else if core.allows(&container, Request::Access) && observed != State::Absent {
                self.watch(container, epoch);
            }
        }
    }

    fn note_early_exit(&mut self, core: &LoopCore, container: ContainerId, code: i64) {
        let Some((offer, arrived)) = self.supervisor.arrivals.remove(&container) else { return };
        if !core.has(&container, Activity::Stopped)
            && !is_job(core.ledger.state(), &container)
            && !core.has(&container, Activity::Update)
            && self.observed.exit_origin(&container) != Some(ExitOrigin::Elsewhere)
        {
            let after_s = arrived.elapsed().as_secs().saturating_add(1);
            warn!(%container, code, after_s, "a container exited right after it arrived");
            let exits = &mut self.supervisor.early_exits;
            exits.drain(..exits.len().saturating_sub(EARLY_EXITS_MAX - 1));
            exits.push_back(EarlyExit { container, offer, code, at: now(), within_s: after_s });
        }
    }

    /// Reads a container's policy and health check again, and forgets its earlier runs.
    pub fn watch_anew(&mut self, core: &LoopCore, container: ContainerId) {
        self.supervisor.arrivals.remove(&container);
        if let Some(known) = core.ledger.state().container(&container) {
            self.watch(container, known.epoch);
        }
    }

    fn watch(&mut self, container: ContainerId, epoch: Epoch) {
        let (runtime, event_loop) = (self.handle.context.runtime.clone(), self.handle.event_loop.clone());
        let (site, is_pod_over) = (self.handle.clone(), self.handle.pod_runs().get(container).map(|_| false));
        let task = async move {
            let options = loop {
                match runtime.inspect(container).await {
                    Ok(spec) => break spec.deploy.options,
                    Err(_) => tokio::time::sleep(AGAIN).await,
                }
            };
            let lifecycle = lifecycle_of(&options).ok().flatten();
            let check =
                options.health.filter(|check| check.command.as_ref().is_some_and(|command| !command.is_empty()));
            let (policy, health) = (options.restart, check.as_ref().map(|_| Health::Starting));
            let learn = move |host: &mut Self, _: &mut LoopCore| {
                host.supervisor
                    .watched
                    .entry(container)
                    .and_modify(|watch| (watch.policy, watch.health) = (policy, health));
            };
            drop(event_loop.ask(learn).await);
            if let Some(lifecycle) = lifecycle {
                MemberTask { site, container, lifecycle, policy }.run().await;
            } else {
                let checks = check.map(|check| Checker { container, check, runtime, event_loop }.run());
                let runs = options.host.schedule.map(|_| site.run_job(container));
                tokio::join!(OptionFuture::from(checks), OptionFuture::from(runs));
            }
        };
        let (_task, started) = (AbortOnDropHandle::new(tokio::spawn(task)), Instant::now());
        let watch = Watch {
            epoch,
            _task,
            policy: Restart::No,
            health: None,
            restarts: 0,
            short_runs: 0,
            started,
            phase: Phase::Running,
            is_pod_over,
        };
        self.supervisor.watched.insert(container, watch);
    }

    fn apply_policy(&mut self, core: &mut LoopCore, container: ContainerId, observed: State) {
        let Some(watch) = self.supervisor.watched.get_mut(&container) else { return };
        match (watch.phase, observed) {
            (Phase::Running, State::Ended { .. }) => watch.exited(),
            (Phase::Exited(_), State::Running) => watch.started(),
            _ => {}
        }
        if let (Phase::Exited(due), State::Ended { code }) = (watch.phase, observed)
            && watch.is_pod_over.is_none()
            && due <= Instant::now()
            && watch.policy.applies(code, watch.restarts)
            && let Ok(claim) = core.try_claim(&Request::PolicyStart.of(container))
        {
            self.restart(core, claim, code);
        }
    }

    fn restart(&mut self, core: &mut LoopCore, claim: Claim, code: i64) {
        let container = claim.container;
        self.supervisor.watched.entry(container).and_modify(|watch| watch.phase = Phase::Restarting);
        let (starting, event_loop, name) =
            (self.handle.starting(core, claim), self.handle.event_loop.clone(), core.history.container(&container));
        core.queue_for(container, async move {
            let started = starting.await;
            match &started {
                Ok(()) => info!(%container, %name, code, "restarted a container that had exited"),
                Err(error) => warn!(%container, %name, %error, "cannot restart a container"),
            }
            let count = move |host: &mut Self, core: &mut LoopCore| {
                if let Some(watch) = host.supervisor.watched.get_mut(&container) {
                    watch.restarts += u32::from(started.is_ok());
                    watch.started();
                }
                host.publish_states(core);
            };
            drop(event_loop.ask(count).await);
        });
    }

    /// The start time of a container's current run; `None` if it is stopped, asleep or migrating, and so gets no health check.
    pub(super) fn running_since(&self, core: &LoopCore, container: &ContainerId) -> Option<Instant> {
        let watch = self.supervisor.watched.get(container).filter(|watch| watch.phase == Phase::Running)?;
        core.allows(container, Request::HealthCheck).then_some(watch.started)
    }

    /// Reports the readiness of a Pod's member as its health, and its restarts at all sites.
    pub(super) fn follow_member(&mut self, core: &LoopCore, container: ContainerId, run: &PodRun, is_over: bool) {
        let Some(watch) = self.supervisor.watched.get_mut(&container) else { return };
        let shown = (Some(if run.is_ready { Health::Healthy } else { Health::Starting }), run.restarts, Some(is_over));
        if (watch.health, watch.restarts, watch.is_pod_over) != shown {
            (watch.health, watch.restarts, watch.is_pod_over) = shown;
            self.publish_states(core);
        }
    }

    /// Records the result of a health check, unless the container has restarted since `started`.
    pub(super) fn checked(&mut self, core: &LoopCore, container: ContainerId, started: Instant, health: Health) {
        let watch = self.supervisor.watched.get_mut(&container).filter(|watch| watch.started == started);
        if watch.is_some_and(|watch| watch.health.replace(health) != Some(health)) {
            if health == Health::Unhealthy {
                self.endings.fails_its_check(core, container);
            }
            self.publish_states(core);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_back_off_doubles_up_to_a_minute() {
        assert_eq!([0, 1, 2, 3, 7, u32::MAX].map(|runs| back_off(runs).as_secs()), [0, 1, 2, 4, 60, 60]);
    }
}
