//! Starts and stops containers, and loads images.

use std::sync::Arc;

use godwit_protocol::ContainerId;
use tracing::warn;

use super::{engine, unknown};
use crate::api::error::{ApiProblem, Kind};
use crate::api::request::Reply;
use crate::api::view::{ContainerState, ContainerView, ImageView, LoadImage};
use crate::daemon::Host;
use crate::runtime::State;

impl Host {
    /// A container that was just deployed.
    pub(in crate::daemon) fn show(&self, container: &ContainerId) -> Result<ContainerView, ApiProblem> {
        let snapshot = self.snapshot();
        let known = snapshot.state.container(container).ok_or_else(|| unknown(container))?;
        let view = snapshot.container(container, known, &self.states.table());
        Ok(ContainerView { state: ContainerState::Running, exit_code: None, ..view })
    }

    pub(super) fn load_image(&self, load: LoadImage, reply: Reply<ImageView>) {
        let runtime = Arc::clone(&self.context.runtime);
        tokio::spawn(async move {
            let loaded = runtime.add_image(load.archive, load.name.map(|name| name.to_string())).await;
            reply.send(loaded.map(|(image, names)| ImageView { image, names }).map_err(engine));
        });
    }

    pub(super) fn start(&mut self, container: ContainerId, reply: Reply<()>) {
        if let Err(fault) = self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container)) {
            return reply.send(Err(fault));
        }
        self.stopped().clear(&container);
        self.ended().clear(&container);
        let starting = self.starting(container);
        self.tasks.start_other(container, async move { reply.send(starting.await.map_err(engine)) });
    }

    /// In its turn: a handoff that began meanwhile would have it run on elsewhere. One that was taken over is stopped
    /// at once: its turn would come when it has all of its memory, which may be never. Its handoff ends with that, and
    /// its source forgets it. So one that has ended for want of memory is left alone while it can go on there.
    pub(super) fn halt(&mut self, container: ContainerId, reply: Reply<()>) {
        let state = self.ledger.state();
        let open = state.container(&container).and_then(|known| state.offer(&known.open?));
        let source = open.filter(|auction| auction.receiver() == Some(self.me)).map(|auction| auction.source);
        let arrives = source.is_some();
        if !arrives && let Err(fault) = self.is_ours_and_at_rest(&container) {
            return reply.send(Err(fault));
        }
        let has_source = source.is_some_and(|source| !self.is_away(&source));
        if let Err(error) = self.stopped().set(&container) {
            warn!(%container, %error, "cannot mark the container as stopped: a reboot will start it again");
        }
        let (runtime, marks) = (Arc::clone(&self.context.runtime), self.stopped());
        let inspection = self.inspection(container);
        let stop = async move {
            if has_source && matches!(runtime.state(container).await, Ok(State::Ended { .. })) {
                let fault = ApiProblem::new(
                    Kind::Conflict,
                    "the container exited here during its handoff; its source has a copy",
                );
                return reply.send(Err(fault.remedy("`godwit health` shows how to resume it at the source")));
            }
            let stopped = runtime.stop(container).await;
            if stopped.as_ref().is_err_and(|error| !error.cause.is_unclear()) {
                // It runs on, and is to do so after a restart of the machine, too.
                marks.clear(&container);
            }
            inspection.await;
            reply.send(stopped.map_err(engine));
        };
        if arrives {
            tokio::spawn(stop);
        } else {
            self.tasks.start_other(container, stop);
        }
    }
}
