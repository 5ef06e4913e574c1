//! Starts, stops and removes a local container at an operator's request.

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_containers::containers::pod::{PodOps, PodRun};
use godwit_containers::{Error, State};
use godwit_options::clock::now;
use godwit_protocol::record::register::Retire;
use godwit_protocol::sleep::Phase;
use godwit_protocol::{ContainerId, Message, Millis};
use tracing::warn;

use super::Lifecycle;
use crate::jobs::is_job;
use crate::loop_core::{Completion, LoopCore, Step, TICK};
use crate::problem::{engine, unsaved};
use crate::routing::tenants;

/// The longest wait for the withdrawal of an offer ahead of time, which takes a block or two. It is below the API's deadline.
const WITHDRAWAL_WAIT: Millis = Millis(5_000);

impl Lifecycle {
    pub async fn start(&self, container: ContainerId) -> Result<(), ApiProblem> {
        if self.context.sleepers().has_processes(&container) {
            return self.wake(container).await;
        }
        let _awake = self.keep_awake(container).await?;
        let begun = self.event_loop.ask(move |host, core| {
            host.check_not_updating(core, &container).and_then(|()| host.handle.begin_start(core, container))
        });
        begun.await??.wait().await
    }

    pub async fn stop(&self, container: ContainerId) -> Result<(), ApiProblem> {
        // A sleeper may have data in its memory that it saves when it gets its stop signal.
        let is_alone = self.context.sleepers().of(&container).is_some_and(|its| its.members.len() == 1);
        self.context.sleepers().dismiss_loss(container);
        let _awake = self.wake_to_end(container, is_alone).await?;
        if self.is_updating(container).await {
            // With the marker the old revision comes back stopped.
            self.context.stopped().set(&container).map_err(unsaved)?;
            self.cancel_update(container).await?;
        }
        self.after_withdrawal(container, move |this, core| this.begin_stop(core, container)).await?.wait().await
    }

    /// Retires a container and removes it from the engine. Without `force` it must be stopped.
    pub async fn remove(&self, container: ContainerId, force: bool) -> Result<(), ApiProblem> {
        if force {
            self.cancel_update(container).await?;
        }
        // The other members of a group keep their memory.
        let sleeps_alone = self
            .context
            .sleepers()
            .of(&container)
            .is_some_and(|its| its.members.len() == 1 && its.phase == Phase::Asleep);
        let _awake = if sleeps_alone { self.use_group(container) } else { self.wake_to_end(container, force).await? };
        // Another member's rollback may need the volumes that this one would leave.
        let checked = self.event_loop.ask(move |host, core| {
            core.ledger.state().group_members(&container).iter().try_for_each(|id| host.check_not_updating(core, id))
        });
        checked.await??;
        self.after_withdrawal(container, move |this, core| this.begin_removal(core, container, force))
            .await?
            .wait()
            .await
    }

    /// Withdraws the container's offer ahead of time, if it has one, and then runs `act` on the loop. After [`WITHDRAWAL_WAIT`]
    /// it runs `act` anyway, which then reports the open offer. A caller that disconnects does not cancel `act`.
    pub(super) async fn after_withdrawal<T: Send + 'static>(
        &self,
        container: ContainerId,
        act: impl FnOnce(&Self, &mut LoopCore) -> Result<T, ApiProblem> + Copy + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let (until, mut is_first) = (now().after(WITHDRAWAL_WAIT), true);
        let event_loop = self.event_loop.clone();
        let attempts = async move {
            loop {
                let attempt = event_loop.ask(move |host, core| {
                    let container = core.ledger.state().leader(&container);
                    if is_first {
                        let effects = core.site.make_way(now(), &container);
                        core.queue.push_back(Step::Effects(effects));
                    }
                    let is_open = core.ledger.state().container(&container).is_some_and(|known| known.open.is_some());
                    let is_awaited = is_open || !core.is_cut_off();
                    let waits = core.site.is_offered_ahead(now(), &container) && is_awaited && now() < until;
                    (!waits).then(|| act(&host.handle, core))
                });
                if let Some(result) = attempt.await? {
                    return result;
                }
                is_first = false;
                tokio::time::sleep(TICK).await;
            }
        };
        Completion::spawn(attempts).wait().await
    }

    fn begin_start(&self, core: &mut LoopCore, container: ContainerId) -> Result<Completion<()>, ApiProblem> {
        core.check_awake()?;
        core.is_ours_and_at_rest(&container)?;
        self.check_not_done(container)?;
        self.context.disk.allow_start(&container)?;
        if is_job(core.ledger.state(), &container) && self.context.stopped().has(&container) {
            return Ok(core.in_turn(container, self.clone().resume_schedule(container)));
        }
        self.context.stopped().clear(&container);
        let (starting, ended) = (self.starting(core, container), self.context.ended());
        // A start that fails does not end the retries after a reboot.
        Ok(core.in_turn(container, async move { starting.await.map(|()| ended.clear(&container)).map_err(engine) }))
    }

    /// Returns a future that isolates a stopped container's tenant, obtains any lease, starts the container and reports
    /// its state.
    pub(super) fn starting(
        &self,
        core: &LoopCore,
        container: ContainerId,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        self.starting_in_turn(core, container, None)
    }

    /// As [`Self::starting`]. A Pod's member whose turn has come passes its progress, and is not deferred again.
    pub(super) fn starting_in_turn(
        &self,
        core: &LoopCore,
        container: ContainerId,
        turn: Option<PodRun>,
    ) -> impl Future<Output = Result<(), Error>> + use<> {
        let (runtime, isolation) = (Arc::clone(&core.context.runtime), core.isolation_of(&container));
        let (inspection, protector) = (self.inspection(core, container), Arc::clone(&self.protector));
        let (disk, this) = (Arc::clone(&self.context.disk), self.clone());
        async move {
            // The start erases the evidence. After a failure the run counts as interrupted.
            drop(this.close_run(container).await);
            let _start = disk.begin_start(container)?;
            if let Some(isolation) = isolation {
                isolation.enforce().await?;
            }
            protector.lease_for_start(container).await?;
            let started = match turn {
                Some(seen) => disk.runtime().start_in_turn(container, seen).await,
                None => runtime.start(container).await,
            };
            this.note_start(container, &started);
            inspection.await;
            started
        }
    }

    /// Stops a container through its task queue, so that a concurrent handoff cannot resume it elsewhere.
    ///
    /// A container that is arriving bypasses the queue, which is blocked until post-copy completes, possibly forever.
    /// The stop ends the handoff, and the source deletes its copy. So it is refused if the container has already exited
    /// here, as for missing pages, while the source is reachable and could resume it.
    fn begin_stop(&self, core: &mut LoopCore, container: ContainerId) -> Result<Completion<()>, ApiProblem> {
        let state = core.ledger.state();
        let open = state.container(&container).and_then(|known| state.offer(&known.open?));
        let source = open.filter(|auction| auction.receiver() == Some(core.context.me)).map(|auction| auction.source);
        let arrives = source.is_some();
        if !arrives {
            core.is_ours_and_at_rest(&container)?;
        }
        let has_source = source.is_some_and(|source| !core.is_away(&source));
        if let Err(error) = core.context.stopped().set(&container) {
            warn!(%container, %error, "cannot mark the container as stopped: a reboot will start it again");
        }
        let (runtime, marks) = (Arc::clone(&core.context.runtime), core.context.stopped());
        let inspection = self.inspection(core, container);
        let stop = async move {
            if has_source && matches!(runtime.state(container).await, Ok(State::Ended { .. })) {
                let fault = ApiProblem::new(
                    Kind::Conflict,
                    "the container exited here during its handoff; its source has a copy",
                );
                return Err(fault.remedy("`godwit health` shows how to resume it at the source"));
            }
            let stopped = runtime.stop(container).await;
            if stopped.as_ref().is_err_and(|error| !error.cause.is_unclear()) {
                // The container still runs, so it must also be started after a reboot.
                marks.clear(&container);
            }
            inspection.await;
            stopped.map_err(engine)
        };
        Ok(if arrives { Completion::spawn(stop) } else { core.in_turn(container, stop) })
    }

    fn begin_removal(
        &self,
        core: &LoopCore,
        container: ContainerId,
        force: bool,
    ) -> Result<Completion<()>, ApiProblem> {
        core.check_awake()?;
        // A container that fails to come up after a takeover may be removed.
        let is_down = core.is_activating(&container) && !core.site.is_busy(&container);
        if !is_down {
            core.is_ours_and_at_rest(&container)?;
        }
        core.check_may_change(&container)?;
        let state = core.ledger.state();
        state.check_may_leave(&container).map_err(|refusal| super::group::refused(&refusal))?;
        let attributes = state.container_attributes(&container);
        let note = state.container(&container).map(|known| tenants::note(state, known.register.address, attributes));
        let this = self.clone();
        Ok(Completion::spawn(async move {
            let _secured =
                if is_down { Some(this.protector.secure_volumes(container).await.map_err(engine)?) } else { None };
            this.take_down(container, note, force).await
        }))
    }

    async fn take_down(self, container: ContainerId, note: Option<String>, force: bool) -> Result<(), ApiProblem> {
        let (runtime, unsettled) = (&self.context.runtime, self.unsettled());
        let state = runtime.state(container).await.map_err(engine)?;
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
                    runtime.stop(container).await.map_err(engine)?;
                }
            }
            removals.set(&container).map_err(unsaved)?;
            // Retire the container first, so that no handoff can begin while the engine removes it.
            self.event_loop.record_change(Message::Retire(Retire { container })).await?;
            runtime.remove(container).await.map_err(|error| {
                engine(error)
                    .remedy("the container has left the mesh; this site removes it from the engine as soon as it can")
            })
        };
        unsettled.carry_out(container, taken).await
    }
}
