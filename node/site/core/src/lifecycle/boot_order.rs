//! Keeps a project's order after a boot: a service starts or wakes once those in its `depends_on` meet their conditions, at any site.
//!
//! Invariant: the order only delays a service. It does not wait for a dependency that stays down, and every wait is bounded.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use godwit_api::view::{ContainerState, EndCause, Health};
use godwit_containers::containers::UpdateOps;
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_options::{RunOptions, dependencies};
use godwit_protocol::ContainerId;

use super::Lifecycle;
use crate::activity::Activity;
use crate::loop_core::LoopCore;

/// The longest wait for a dependency, which may be a database that replays its log. It also ends a cycle, which the labels from
/// different versions of a file may form.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// The longest wait for a dependency whose site is silent, and so may be booting too.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// A container that another one waits for.
pub(crate) struct Dependency {
    container: ContainerId,
    condition: Condition,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Started,
    Healthy,
    Completed,
}

/// The time since which each container has waited for its dependencies.
#[derive(Default)]
pub(crate) struct BootOrder(BTreeMap<ContainerId, Instant>);

impl BootOrder {
    /// The dependency that a container still waits for, in words that follow "waits for".
    pub fn awaited(&mut self, core: &LoopCore, container: ContainerId, dependencies: &[Dependency]) -> Option<String> {
        let waited = self.0.entry(container).or_insert_with(Instant::now).elapsed();
        let limits = Vec::from_iter(dependencies.iter().filter_map(|one| Some((one, one.wait_limit(core)?))));
        if limits.is_empty() {
            self.0.remove(&container);
        }
        let (dependency, _) = limits.into_iter().find(|(_, limit)| waited < *limit)?;
        let goal = match dependency.condition {
            Condition::Started => "start",
            Condition::Healthy => "be healthy",
            Condition::Completed => "complete",
        };
        Some(format!("{} to {goal}", core.history.container(&dependency.container)))
    }
}

impl Dependency {
    /// How long a dependent service waits for this one as it is now; none if it need not wait.
    fn wait_limit(&self, core: &LoopCore) -> Option<Duration> {
        let (id, states) = (&self.container, core.states.table());
        let known = core.ledger.state().container(id)?;
        let sleepers = core.context.sleepers();
        let wakes = sleepers.of(id).is_some_and(|sleep| sleep.ends_at_boot) && sleepers.stuck(id).is_none();
        if core.owns(id) && (wakes || core.has(id, Activity::Revival)) {
            return Some(WAIT_MAX);
        }
        let is_heard = core.owns(id) || core.site.is_heard(now(), &known.owner);
        let is_pending = match states.state(id, known, is_heard).0 {
            ContainerState::Unknown => return Some(SILENCE_MAX),
            ContainerState::Frozen => true,
            ContainerState::Failed => false,
            ContainerState::Stopped => {
                states.ending(id, known).is_none_or(|ending| ending.restarts || ending.cause == EndCause::Interrupted)
            }
            // A sleeper has no health, and the first packet wakes it.
            _ if states.is_asleep(known) => false,
            _ => match self.condition {
                Condition::Started => false,
                Condition::Healthy => states.supervision(id, known).0 != Some(Health::Healthy),
                Condition::Completed => true,
            },
        };
        is_pending.then_some(WAIT_MAX)
    }
}

impl Lifecycle {
    /// The dependencies of local containers, other than those among themselves.
    pub(crate) async fn dependencies_of(&self, containers: &[ContainerId]) -> Vec<Dependency> {
        let (state, mut found) = (self.context.ledger.borrow().clone(), Vec::new());
        let scope = |id: &ContainerId| State::name_scope(state.home(id).as_ref());
        for dependent in containers {
            let Some(options) = self.options_of(*dependent).await else { continue };
            for (name, must_be_healthy) in dependencies::read(&options) {
                let named = state
                    .containers()
                    .find(|(id, known)| known.register.name.as_str() == name && scope(id) == scope(dependent))
                    .map(|(id, _)| *id);
                let Some(container) = named.filter(|id| !containers.contains(id)) else { continue };
                let condition = match self.options_of(container).await {
                    _ if must_be_healthy => Condition::Healthy,
                    Some(its) if its.labels.contains_key(RunOptions::ONE_SHOT) => Condition::Completed,
                    _ => Condition::Started,
                };
                found.push(Dependency { container, condition });
            }
        }
        found
    }

    /// Whether a group that has slept through a boot need not wait for a dependency.
    pub(crate) async fn has_turn_to_wake(&self, members: Vec<ContainerId>) -> bool {
        let dependencies = self.dependencies_of(&members).await;
        let awaited = self.event_loop.ask(move |host, core| host.boot_order.awaited(core, members[0], &dependencies));
        matches!(awaited.await, Ok(None))
    }

    async fn options_of(&self, container: ContainerId) -> Option<RunOptions> {
        Some(self.context.runtime.stored_spec(container).await.ok()?.deploy.options)
    }
}
