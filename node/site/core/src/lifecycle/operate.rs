//! Starts, stops and removes a local container at an operator's request.

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_config::storage::layout::ENGINE;
use godwit_containers::State;
use godwit_containers::containers::job::StopCause;
use godwit_containers::containers::keep_unnamed_volumes;
use godwit_containers::traits::StateOps;
use godwit_daemon_routing::tenants;
use godwit_protocol::profile::Instance;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{ContainerId, Message};
use tracing::warn;

use super::Lifecycle;
use crate::activity::{Activity, Claim, Request};
use crate::lifecycle::jobs::is_job;
use crate::lifecycle::updates::attributes::SubstituteFor;
use crate::loop_core::{Completion, LoopCore};
use crate::problem::{engine, unsaved};

impl Lifecycle {
    pub async fn start(&self, container: ContainerId) -> Result<(), ApiProblem> {
        if self.context.sleepers().has_processes(&container) {
            return self.wake(container).await;
        }
        if self.context.disk.resume_if_paused(container).await? {
            return Ok(());
        }
        self.claim_then(container, Request::Start, |host, core, claim| host.handle.begin_start(core, claim))
            .await?
            .wait()
            .await
    }

    pub async fn stop(&self, container: ContainerId) -> Result<(), ApiProblem> {
        self.stop_for(container, StopCause::Operator).await
    }

    /// Stops a container until its next start. The cause decides whether a job repeats its run then.
    pub async fn stop_for(&self, container: ContainerId, cause: StopCause) -> Result<(), ApiProblem> {
        // Only an operator's stop gives up the memory of a sleeper that cannot be resumed.
        if !matches!(cause, StopCause::Operator)
            && self.context.sleepers().is_asleep(&container)
            && let Err(problem) = self.wake_here(container).await
            && self.context.sleepers().stuck(&container).is_some()
        {
            return Err(problem);
        }
        self.context.sleepers().dismiss_loss(container);
        self.claim_then(container, Request::Stop, move |host, core, claim| {
            Ok(host.handle.begin_stop(core, claim, cause))
        })
        .await?
        .wait()
        .await
    }

    /// Retires a container and removes it from the engine. Without `force` it must be stopped.
    pub async fn remove(&self, container: ContainerId, force: bool) -> Result<(), ApiProblem> {
        let request = if force { Request::ForceRemove } else { Request::Remove };
        self.claim_then(container, request, move |host, core, claim| host.handle.begin_removal(core, claim, force))
            .await?
            .wait()
            .await
    }

    fn begin_start(&self, core: &mut LoopCore, claim: Claim) -> Result<Completion<()>, ApiProblem> {
        let container = claim.container;
        self.check_not_done(container)?;
        self.context.disk.allow_start(&container)?;
        if is_job(core.ledger.state(), &container) && self.context.stopped().has(&container) {
            return Ok(core.in_turn(claim, self.clone().resume_schedule(container)));
        }
        self.context.stopped().clear(&container);
        let (starting, ended) = (self.starting(core, claim.clone()), self.context.ended());
        // A start that fails does not end the retries after a reboot.
        Ok(core.in_turn(claim, async move { starting.await.map(|()| ended.clear(&container)).map_err(engine) }))
    }

    /// Stops a container through its task queue, so that a concurrent handoff cannot resume it elsewhere.
    ///
    /// A container that is arriving bypasses the queue, which is blocked until post-copy completes, possibly forever.
    /// The stop ends the handoff, and the source deletes its copy. So it is refused if the container has already exited
    /// here, as for missing pages, while the source is reachable and could resume it.
    fn begin_stop(&self, core: &mut LoopCore, claim: Claim, cause: StopCause) -> Completion<()> {
        let (state, container, held) = (core.ledger.state(), claim.container, claim.clone());
        let open = state.container(&container).and_then(|known| state.offer(&known.open?));
        let source = open.filter(|auction| auction.receiver() == Some(core.context.me)).map(|auction| auction.source);
        let arrives = source.is_some();
        let has_source = source.is_some_and(|source| !core.is_away(&source));
        if let Err(error) = core.context.stopped().set(&container) {
            warn!(%container, %error, "cannot mark the container as stopped: a reboot will start it again");
        }
        let (runtime, marks) = (Arc::clone(&core.context.runtime), core.context.stopped());
        let (this, inspection) = (self.clone(), self.inspection(core, container));
        let stop = async move {
            if has_source && matches!(runtime.state(container).await, Ok(State::Ended { .. })) {
                let fault = ApiProblem::new(
                    Kind::Conflict,
                    "the container exited here during its handoff; its source has a copy",
                );
                return Err(fault.remedy("`godwit health` shows how to resume it at the source"));
            }
            this.context.note_stop(container, cause).await;
            let stopped = held.stop().await;
            if stopped.as_ref().is_err_and(|error| !error.cause.is_unclear()) {
                // The container still runs, so it must also be started after a reboot.
                marks.clear(&container);
                this.forget_stop(container).await;
            }
            inspection.await;
            stopped.map_err(engine)
        };
        if arrives { Completion::spawn(stop) } else { core.in_turn(claim, stop) }
    }

    fn begin_removal(&self, core: &LoopCore, claim: Claim, force: bool) -> Result<Completion<()>, ApiProblem> {
        let container = claim.container;
        let is_down = core.has(&container, Activity::Takeover);
        core.check_may_change(&container)?;
        let state = core.ledger.state();
        state.check_may_leave(&container).map_err(|refusal| super::group::refused(&refusal))?;
        let attributes = state.container_attributes(&container);
        let note = state.container(&container).map(|known| tenants::note(state, known.register.address, attributes));
        // Requests create a service's containers without bound, and each would leave a copy of its image's volumes.
        // So would each substitute, beside the container that has the real ones.
        let scope = (!attributes.has::<Instance>() && !attributes.has::<SubstituteFor>())
            .then(|| state.first_name_scope(&container));
        let this = self.clone();
        Ok(Completion::spawn(async move {
            let directory = this.context.config.data_dir.join(ENGINE);
            scope.map_or(Ok(()), |scope| keep_unnamed_volumes(&directory, container, scope)).map_err(unsaved)?;
            let _secured =
                if is_down { Some(this.protector.secure_volumes(container).await.map_err(engine)?) } else { None };
            this.take_down(claim, note, force).await
        }))
    }

    async fn take_down(self, claim: Claim, note: Option<String>, force: bool) -> Result<(), ApiProblem> {
        let (container, unsettled) = (claim.container, self.unsettled());
        let state = self.context.runtime.state(container).await.map_err(engine)?;
        if state == State::Running && !force {
            let how = if self.context.sleepers().is_asleep(&container) { "asleep" } else { "running" };
            return Err(ApiProblem::new(Kind::Conflict, format!("the container is {how}"))
                .remedy("`godwit stop` it first, or `godwit rm --force`"));
        }
        let (marks, removals) = (unsettled.marks.clone(), unsettled.removals.clone());
        let taken = async {
            // The container stays isolated until it is gone from the engine. A full disk must not prevent its removal.
            if let Some(Err(error)) = note.map(|note| marks.annotate(&container, &note)) {
                tracing::warn!(%container, %error, "cannot keep a container isolated during its removal: it is stopped first");
                if state == State::Running {
                    claim.stop().await.map_err(engine)?;
                }
            }
            removals.set(&container).map_err(unsaved)?;
            // Retire the container first, so that no handoff can begin while the engine removes it.
            self.event_loop.record_change(Message::Retire(Retire { container })).await?;
            claim.remove().await.map_err(|error| {
                engine(error)
                    .remedy("the container has left the mesh; this site removes it from the engine as soon as it can")
            })
        };
        unsettled.carry_out(&claim, taken).await
    }
}
