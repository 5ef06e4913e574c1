//! Stops the containers that the ledger turns out not to allow: those whose pending changes it has refused, those that were started
//! alone and are another site's, and all of a site that has accepted its ban. Nothing of them is deleted.

use std::path::PathBuf;
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_containers::State;
use godwit_containers::traits::StateOps;
use godwit_protocol::ContainerId;
use tracing::warn;

use super::{Lifecycle, LifecycleHost};
use crate::activity::{Activity, Request};
use crate::loop_core::LoopCore;
use crate::problem::{engine, unsaved};
use crate::replica::Outcome;

/// The pause after a failure of the engine.
pub const AGAIN: Duration = Duration::from_secs(5);

impl LifecycleHost {
    /// Sets aside each copy that was started alone, and that the ledger does not give this site after all.
    pub fn judge_started_alone(&mut self, core: &mut LoopCore) {
        let marks = core.context.started_alone();
        for container in marks.all() {
            if core.is_named(&container).is_none() || !core.allows(&container, Request::Reconcile) {
                continue;
            }
            if core.owns(&container) {
                marks.clear(&container);
            } else if self.stopping.insert(container) {
                // In the container's queue, where the release after an old handoff cannot delete its files meanwhile.
                core.queue_for(container, self.handle.clone().end_superseded(container));
            }
        }
    }

    /// Begins the stops and the restarts that conflicts of pending changes call for.
    pub fn resolve_clashes(&mut self, core: &LoopCore) {
        if !core.site.is_awake() {
            return;
        }
        let clashes = core.ledger.provisional().clashes().iter();
        let refused = clashes.filter(|it| matches!(it.outcome, Outcome::Refused(_))).map(|it| it.container);
        let is_banned = core.alone.standing.has_accepted_ban();
        let own = is_banned.then(|| core.ledger.state().containers_of(&core.context.me)).into_iter().flatten();
        let is_up = |id: &ContainerId| core.load.containers.contains_key(id) || !core.context.stopped().has(id);
        for container in refused.chain(own.map(|(id, _)| *id).filter(is_up)) {
            if self.stopping.insert(container) {
                tokio::spawn(self.handle.clone().stop_refused(container, core.owns(&container)));
            }
        }
        if let Some((container, address)) = core.ledger.provisional().changes().restarts().next() {
            self.readdress(core, container, address);
        }
    }
}

impl Lifecycle {
    async fn end_superseded(self, container: ContainerId) {
        let ended = self.protector.set_aside(container).await;
        match &ended {
            Ok(_) => self.context.started_alone().clear(&container),
            Err(error) => warn!(%container, %error, "cannot stop a copy that another has superseded"),
        }
        self.event_loop.tell(move |host, core| {
            host.stopping.remove(&container);
            core.routes.not_coming(container);
            if let Ok(Some(files)) = ended {
                core.context.alert(
                    format!(
                        "{} was started here without a quorum, and is not this site's",
                        core.history.container(&container)
                    ),
                    format!("that copy is stopped, and its files are in {}", files.display()),
                );
            }
        });
    }

    async fn stop_refused(self, container: ContainerId, is_registered: bool) {
        let stopped = self.stop_and_keep(container, is_registered).await;
        if let Err(problem) = &stopped {
            warn!(%container, %problem, "cannot stop a container that must not run here");
            tokio::time::sleep(AGAIN).await;
        }
        self.event_loop.tell(move |host, core| {
            host.stopping.remove(&container);
            if let Ok(files) = stopped {
                core.routes.not_coming(container);
                core.ledger.provisional_mut().stopped(container, files.as_deref());
            }
        });
    }

    /// Stops a container. If the ledger does not have it here, its files are set aside, which frees its ports.
    async fn stop_and_keep(&self, container: ContainerId, is_registered: bool) -> Result<Option<PathBuf>, ApiProblem> {
        let runtime = &self.context.runtime;
        if is_registered {
            self.context.stopped().set(&container).map_err(unsaved)?;
        }
        self.cancel_update(container, false).await?;
        if runtime.state(container).await.map_err(engine)? == State::Running {
            self.context.claims.impose(container, Activity::Upkeep, None).stop().await.map_err(engine)?;
        }
        if is_registered { Ok(None) } else { self.protector.set_aside(container).await.map_err(engine) }
    }
}
