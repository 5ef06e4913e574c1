//! Keeps this site's report of container states current.
//!
//! The load monitor lists the running containers each second anyway. The engine is asked about a container only if that list
//! contradicts the last answer, and now and then about one that does not run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::text_causes::LOST_IN_MOVE;
use godwit_containers::State;
use godwit_containers::traits::{ExitDetails, ExitOrigin, LifecycleOps, StateOps};
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::{ContainerId, Epoch, site};

use super::{Lifecycle, LifecycleHost};
use crate::activity::{Activity, Request};
use crate::failover::ProtectionReport;
use crate::loop_core::LoopCore;
use crate::problem::in_time;
use crate::states::report::{Condition, ENTRIES_MAX, Entry, Fault, Report};

/// The interval at which a container that does not run is inspected again. It may have been removed from the engine.
const RECHECK: Duration = Duration::from_secs(10);

/// An engine that has not listed its containers for this long counts as absent.
const SILENCE: Duration = Duration::from_secs(7);

/// The engine's answers about this site's containers.
#[derive(Default)]
pub struct Observations {
    /// Each container that this site owned at the last measurement.
    owned: BTreeMap<ContainerId, Option<Observation>>,
    /// The containers whose periodic inspection is under way.
    inspecting: BTreeSet<ContainerId>,
    measured: Option<Instant>,
    /// Whether each container has been inspected since the site started.
    is_ready: bool,
}

struct Observation {
    epoch: Epoch,
    /// The container's state; `None` if the engine did not answer.
    state: Option<State>,
    /// Whether the container was certainly this site's, and had no open offer, when the engine was asked.
    was_at_rest: bool,
    exit: ExitDetails,
    asked: Instant,
}

impl Observations {
    pub fn exit_origin(&self, container: &ContainerId) -> Option<ExitOrigin> {
        Some(self.owned.get(container)?.as_ref()?.exit.origin)
    }

    pub fn has_ended(&self, container: &ContainerId) -> bool {
        matches!(self.owned.get(container), Some(Some(Observation { state: Some(State::Ended { .. }), .. })))
    }

    /// Whether the engine last showed a container as running, or has not been asked about it yet.
    pub fn may_run(&self, container: &ContainerId) -> bool {
        self.owned.get(container).and_then(Option::as_ref).is_none_or(|seen| seen.state == Some(State::Running))
    }

    /// Each container's last observed state, with its epoch at that time.
    pub fn states(&self) -> Vec<(ContainerId, Epoch, State)> {
        self.owned.iter().filter_map(|(id, seen)| Some((*id, seen.as_ref()?.epoch, seen.as_ref()?.state?))).collect()
    }
}

impl Observation {
    fn holds(&self, epoch: Epoch, is_measured: bool) -> bool {
        self.epoch == epoch
            && match self.state {
                Some(State::Running) => is_measured,
                Some(State::Ended { .. }) => !is_measured && self.asked.elapsed() < RECHECK,
                Some(_) => !is_measured && self.was_at_rest && self.asked.elapsed() < RECHECK,
                None => false,
            }
    }
}

impl Lifecycle {
    /// Returns a future that queries the engine for a container's state, and resolves once the event loop has recorded it.
    pub fn inspection(&self, core: &LoopCore, container: ContainerId) -> impl Future<Output = ()> + use<> {
        let epoch = core.ledger.state().container(&container).map_or(Epoch(0), |known| known.epoch);
        let was_at_rest = core.site.is_awake() && core.allows(&container, Request::Access);
        let (runtime, event_loop) = (Arc::clone(&core.context.runtime), self.event_loop.clone());
        async move {
            let asked = Instant::now();
            let inspect = async move {
                let state = runtime.state(container).await.ok();
                match state {
                    // An exit is judged once, so without its details it counts as no answer.
                    Some(State::Ended { .. }) => {
                        runtime.exit_details(container).await.map(|exit| (state, exit)).unwrap_or_default()
                    }
                    _ => (state, ExitDetails::default()),
                }
            };
            let (state, exit) = in_time(inspect).await.unwrap_or_default();
            let observation = Observation { epoch, state, was_at_rest, exit, asked };
            drop(event_loop.ask(move |host, core| host.record(core, container, observation)).await);
        }
    }
}

impl LifecycleHost {
    /// Inspects the containers whose last observation the new measurement contradicts.
    pub fn observe(&mut self, core: &mut LoopCore) {
        self.follow_endings(core);
        let mut before = std::mem::take(&mut self.observed.owned);
        let mut doubtful = Vec::new();
        for (id, known) in core.ledger.state().containers_of(&core.context.me) {
            let observation = before.remove(id).flatten();
            let current = observation.as_ref().filter(|it| !self.endings.is_outdated(id, it.asked));
            let runs = core.load.containers.contains_key(id) || core.context.sleepers().has_processes(id);
            let holds = current.is_some_and(|it| it.holds(known.epoch, runs));
            doubtful.extend((!holds && !core.load.engine_absent && !core.site.is_frozen(id)).then_some(*id));
            self.observed.owned.insert(*id, observation);
            self.judge(core, *id);
        }
        self.observed.measured = Some(Instant::now());
        for container in doubtful {
            if self.observed.inspecting.insert(container) {
                let (inspection, event_loop) =
                    (self.handle.inspection(core, container), self.handle.event_loop.clone());
                tokio::spawn(async move {
                    inspection.await;
                    event_loop.tell(move |host, _| {
                        host.observed.inspecting.remove(&container);
                        host.observed.is_ready |= host.observed.inspecting.is_empty();
                    });
                });
            }
        }
        self.observed.is_ready |= self.observed.inspecting.is_empty();
        self.end_orphaned_trials(core);
        self.supervise(core);
    }

    fn record(&mut self, core: &mut LoopCore, container: ContainerId, observation: Observation) {
        let known = self.observed.owned.entry(container).or_default();
        let state = observation.state;
        if known.as_ref().is_none_or(|known| known.asked <= observation.asked)
            && known.replace(observation).is_some_and(|before| before.state != state)
        {
            core.enqueue_failover(godwit_ledger::failover::Input::Outdated(core.ledger.state().leader(&container)));
        }
        let stopped = known.as_ref().filter(|seen| matches!(seen.state, Some(State::Ended { .. })));
        let stopped = stopped.map(|seen| seen.epoch).filter(|_| super::migrate::may_move_stopped(core, &container));
        core.enqueue_site_input(site::Input::Observed(site::Observation::Stopped(container, stopped)));
        core.enqueue_site_input(crate::lifecycle::sleep::observation(core, container));
        self.judge(core, container);
        // At the start all containers are inspected at once, and the next tick publishes them together.
        if state != Some(State::Running) || !self.observed.inspecting.contains(&container) {
            self.publish_states(core);
        }
    }

    /// Passes a container's last observation to the endings, unless it is of an earlier run.
    fn judge(&mut self, core: &LoopCore, container: ContainerId) {
        let Some(Some(seen)) = self.observed.owned.get(&container) else { return };
        let is_current = core.ledger.state().container(&container).is_some_and(|known| known.epoch == seen.epoch);
        match seen.state.filter(|_| is_current && !self.endings.is_outdated(&container, seen.asked)) {
            Some(State::Running) => self.endings.runs(container),
            Some(State::Ended { code }) => self.endings.exited(core, container, code, &seen.exit),
            _ => {}
        }
    }

    /// Forgets the observation of a container that a handoff has just resumed. It then counts as running, so a stopped one is inspected.
    pub fn resumed(&mut self, core: &LoopCore, container: ContainerId) {
        self.observed.owned.insert(container, None);
        if core.has(&container, Activity::Stopped) || core.has(&container, Activity::Asleep) {
            tokio::spawn(self.handle.inspection(core, container));
        }
    }

    /// Updates this site's report of container states, which is sent to other sites if it has changed.
    pub fn report(&mut self, core: &LoopCore, protection: ProtectionReport) {
        self.protection = protection;
        self.publish_states(core);
    }

    /// Updates the containers' part of this site's report.
    pub fn publish_states(&self, core: &LoopCore) {
        if !self.observed.is_ready {
            return;
        }
        let entries: Vec<Entry> =
            self.observed.owned.iter().filter_map(|(id, seen)| self.entry(core, *id, seen.as_ref())).collect();
        let answers =
            !core.load.engine_absent && self.observed.measured.is_some_and(|at| at.elapsed() < scaled(SILENCE));
        let is_complete = answers && entries.len() <= ENTRIES_MAX;
        let early_exits = List::first(self.supervisor.early_exits.iter().copied());
        let ProtectionReport { copies, faults } = self.protection.clone();
        let stops = core.context.disk.stop_reasons().into_iter().filter(|(container, _)| core.owns(container));
        let lost =
            self.observed.owned.keys().filter(|id| self.observed.exit_origin(id) == Some(ExitOrigin::LostInMove));
        let stops = stops.chain(lost.map(|id| (*id, LOST_IN_MOVE.to_owned())));
        let stops = stops.map(|(container, why)| Fault { container, why: Text::clipped(&why) });
        let faults = List::first(faults.iter().cloned().chain(stops));
        core.states.set_own(
            core.context.me,
            Report { is_complete, entries: List::first(entries), early_exits, copies, faults },
            self.reported_endings(core),
        );
    }

    fn entry(&self, core: &LoopCore, container: ContainerId, seen: Option<&Observation>) -> Option<Entry> {
        let known = core.ledger.state().container(&container).filter(|known| known.owner == core.context.me)?;
        let frozen = Condition::Frozen { offer: known.open };
        let (health, restarts) = self.supervisor.status(&container);
        let condition = match seen.filter(|seen| seen.epoch == known.epoch) {
            _ if core.has(&container, Activity::Frozen) || core.has(&container, Activity::Takeover) => frozen,
            Some(Observation { state: Some(State::Ended { code }), .. }) => Condition::Exited { code: *code },
            _ if core.has(&container, Activity::Asleep) => Condition::Asleep,
            Some(Observation { state: Some(State::Running), .. }) | None => {
                (health.is_some() || restarts > 0).then_some(Condition::Running)?
            }
            // A handoff has made this site the owner, and the container is still being restored.
            Some(Observation { state: Some(State::Prepared), .. }) if known.open.is_some() => frozen,
            // The engine has neither revision for a moment.
            Some(_) if core.has(&container, Activity::Update) => Condition::Unknown,
            Some(Observation { state: Some(_), was_at_rest: true, .. }) => Condition::Missing,
            Some(_) => Condition::Unknown,
        };
        Some(Entry {
            container,
            epoch: known.epoch,
            condition,
            health: health.filter(|_| condition == Condition::Running),
            restarts,
        })
    }
}
