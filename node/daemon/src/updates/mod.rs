//! Updates and restarts a local container.
//!
//! ```text
//! ledger Begin ─► journal ─► stop ─► install ─► start ─► trial ─┬─► pass ─────────────────► ledger Keep ─────┬─► close
//!                                   a failure or a crash ───────┴─► stop ─► undo ─► start ─► ledger RollBack ─┘
//! ```
//!
//! The second half is in [`conclusion`]. It needs only the journal and the ledger, so it also runs after a crash.
//!
//! Invariant: while [`LifecycleHost::is_updating`], only the update's task starts or stops the container.

pub mod attributes;
mod conclusion;
pub mod revise;
mod trial;

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_api::acting;
use godwit_api::caller::{Caller, UserRole};
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::TrialOptions;
use godwit_config::storage::layout::ENGINE;
use godwit_containers::admission::Admitted;
use godwit_containers::containers::{UpdateIntent, UpdateJournal, UpdateOps, UpdateStep};
use godwit_containers::{Spec, State};
use godwit_deadline::scaled;
use godwit_ledger::pending::renamed_volume;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::revision::{Revision, RevisionChange};
use godwit_protocol::{Address, ContainerId, Signed};
use tokio_util::sync::CancellationToken;
use tracing::info;
pub(crate) use trial::Failure;

use crate::admission::{Principal, Way};
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::{Completion, LoopCore};
use crate::problem::engine;

/// The longest wait for the rollback of a cancelled update. It is below the API's deadline for a removal.
const CANCEL_WAIT: Duration = Duration::from_secs(45);

/// The attempts to give a container another address, over about a minute, in which an engine may still be starting.
const READDRESS_ATTEMPTS: u32 = 12;

/// The containers whose update or restart has a task.
#[derive(Default)]
pub(crate) struct Updates(BTreeMap<ContainerId, Signals>);

#[derive(Clone, Default)]
struct Signals {
    cancelled_by: Option<Actor>,
    cancel: CancellationToken,
    done: CancellationToken,
}

/// A revision that this site has admitted, and whose image it has.
pub(crate) struct AdmittedRevision {
    pub spec: Spec,
    pub admitted: Admitted,
    pub signed: Signed<Revision>,
    pub trial: TrialOptions,
}

impl LifecycleHost {
    pub(crate) fn is_updating(&self, core: &LoopCore, container: &ContainerId) -> bool {
        self.updates.0.contains_key(container) || core.ledger.state().trial(container).is_some()
    }

    pub(crate) fn check_not_updating(&self, core: &LoopCore, container: &ContainerId) -> Result<(), ApiProblem> {
        if !self.is_updating(core, container) {
            return Ok(());
        }
        let name = core.history.container(container);
        Err(ApiProblem::new(Kind::Conflict, format!("{name} is being updated or restarted"))
            .remedy(format!("wait for that; while `godwit ps` shows an update, `godwit rollback {name}` cancels it")))
    }

    /// Concludes the updates and restarts that an earlier process has left in the journal.
    pub(crate) fn resume_updates(&mut self, core: &LoopCore) {
        self.adopt_updates(UpdateJournal::all(&core.context.config.data_dir.join(ENGINE)));
    }

    /// Concludes the trials without a task. A `Begin` may be committed after its task has ended or crashed.
    pub(crate) fn end_orphaned_trials(&mut self, core: &LoopCore) {
        if core.site.is_awake() {
            self.adopt_updates(core.ledger.state().trials().into_iter().filter(|id| core.owns(id)).collect());
        }
    }

    fn adopt_updates(&mut self, mut containers: Vec<ContainerId>) {
        containers.retain(|container| !self.updates.0.contains_key(container));
        for container in containers {
            let this = self.handle.clone();
            self.spawn_update(container, move |_| async move {
                this.conclude(container, &mut Failure::new("its site was interrupted during the update")).await
            });
        }
    }

    /// Runs an update's task, which outlives its caller, and then returns the container to the supervisor.
    fn spawn_update<T, F>(&mut self, container: ContainerId, task: impl FnOnce(CancellationToken) -> F) -> Completion<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let Signals { cancel, done, .. } = self.updates.0.entry(container).or_default().clone();
        self.endings.suspend(container);
        let (task, event_loop) = (task(cancel), self.handle.event_loop.clone());
        Completion::spawn(async move {
            let (_done, result) = (done.drop_guard(), task.await);
            let release = event_loop.ask(move |host, core| {
                host.updates.0.remove(&container);
                host.endings.reset(container);
                host.handle.inspection(core, container)
            });
            release.await?.await;
            result
        })
    }

    /// Restarts a container with the address and the volumes' names that its pending changes have got, as an update within its revision.
    pub(crate) fn readdress(&mut self, core: &LoopCore, container: ContainerId, address: Address) {
        if self.is_updating(core, &container) {
            return;
        }
        let (this, number) = (self.handle.clone(), core.ledger.state().revision_of_copy(&container, None));
        self.spawn_update(container, move |_| async move {
            let (mut why, _awake) = (String::new(), this.keep_awake(container).await);
            for _ in 0..READDRESS_ATTEMPTS {
                let volumes =
                    move |core: &mut LoopCore| Vec::from_iter(core.ledger.state().volumes_of(&container).cloned());
                let before = this.event_loop.core(volumes).await?;
                let installed = this.install_address(container, address, number).await;
                this.conclude(container, &mut Failure::default()).await?;
                let Err(problem) = installed else {
                    // A name that was taken meanwhile needs another restart.
                    let note = move |core: &mut LoopCore| {
                        if volumes(core) == before {
                            core.ledger.provisional_mut().restarted(container, address);
                        }
                    };
                    return this.event_loop.core(note).await;
                };
                tracing::warn!(%container, %problem, "cannot restart a container with another address");
                why = format!("its address or a volume's name is taken, and it cannot get another: {}", problem.error);
                tokio::time::sleep(crate::lifecycle::clashes::AGAIN).await;
            }
            this.event_loop.core(move |core| core.ledger.give_up_pending(container, why)).await?
        });
    }

    fn check_may_update(&self, core: &LoopCore, container: &ContainerId) -> Result<(), ApiProblem> {
        core.check_awake()?;
        core.is_ours_and_at_rest(container)?;
        self.check_not_updating(core, container)
    }
}

impl Lifecycle {
    /// Puts a revision on trial. Returns its failure if it was rolled back.
    pub async fn revise(&self, revision: AdmittedRevision) -> Result<Option<Failure>, ApiProblem> {
        let (this, container) = (self.clone(), revision.signed.body.container);
        let _awake = self.keep_awake(container).await?;
        self.after_withdrawal(container, |_, _| Ok(())).await?;
        let begun = self.event_loop.ask(move |host, core| {
            host.check_may_update(core, &container)?;
            core.check_may_change(&container)?;
            core.ledger.state().check_revision(&revision.signed.body).map_err(|why| attributes::refused(&why))?;
            if revision.signed.body.restarts {
                core.context.disk.allow_start(&container)?;
            }
            Ok::<_, ApiProblem>(host.spawn_update(container, |cancel| this.run_update(revision, cancel)))
        });
        begun.await??.wait().await
    }

    async fn run_update(
        self,
        revision: AdmittedRevision,
        cancel: CancellationToken,
    ) -> Result<Option<Failure>, ApiProblem> {
        let Revision { container, number, restarts, .. } = revision.signed.body;
        if restarts && revision.spec.deploy.options.host.schedule.is_some() {
            let this = self.clone();
            self.take_turn(container, move |_| async move { this.check_between_runs(container).await }).await?;
        }
        self.event_loop.record_change(RevisionChange::Begin(Box::new(revision.signed.clone())).into()).await?;
        info!(%container, number, "update: the trial has begun");
        let tried = self.try_revision(revision, &cancel).await;
        let has_failed = tried.is_err();
        let mut failure = tried.err().unwrap_or_else(|| Failure::new("its site has lost the container meanwhile"));
        // The trial decides the outcome, unless somebody has cancelled it.
        let by = self.event_loop.ask(move |host, _| host.updates.0.get(&container)?.cancelled_by.clone()).await?;
        let is_kept = acting::scope(by.filter(|_| has_failed), self.conclude(container, &mut failure)).await?;
        Ok((!is_kept).then_some(failure))
    }

    async fn try_revision(&self, revision: AdmittedRevision, cancel: &CancellationToken) -> Result<(), Failure> {
        let AdmittedRevision { spec, admitted: _admitted, signed, trial } = revision;
        let (Revision { container, number, restarts, .. }, this) = (signed.body, self.clone());
        let is_job = spec.deploy.options.host.schedule.is_some();
        let repeats =
            self.event_loop.ask(move |host, _| host.supervisor.restarts_after(&container, 0)).await == Ok(true);
        let install = move |_: &LoopCore| async move { this.install(spec, number, restarts).await };
        let before = self.take_turn(container, install).await.map_err(Failure::of("the engine has refused it"))?;
        info!(%container, number, "update: the new revision is installed");

        let was_running = before == State::Running;
        let has_crashed =
            matches!(before, State::Ended { code } if code != 0 || repeats) && !self.context.stopped().has(&container);
        if is_job {
            info!(%container, number, "update: the job has no trial, and waits for its next time");
        } else if restarts && (was_running || has_crashed || trial.start) {
            self.start_revision(container).await.map_err(Failure::of("it did not start"))?;
            info!(%container, number, "update: the new revision has started");
            self.judge(container, trial, was_running, cancel).await?;
            self.context.stopped().clear(&container);
        } else if has_crashed && let Err(problem) = self.start_revision(container).await {
            info!(%container, %problem, "a container that had crashed does not start with its new limits");
        }
        self.step(container, UpdateStep::Pass).await.map_err(Failure::of("its site cannot store it"))?;
        info!(%container, number, "update: the new revision has passed");
        Ok(())
    }

    /// Gives the engine a new specification, and returns the container's state before that.
    async fn install(&self, spec: Spec, number: u32, restarts: bool) -> Result<State, ApiProblem> {
        let (container, policy, runtime) = (spec.deploy.container, spec.deploy.options.restart, &self.context.runtime);
        let before = runtime.state(container).await.map_err(engine)?;
        self.open_journal(container, Some(number), restarts, restarts && before == State::Running).await?;
        if restarts {
            info!(%container, number, "update: stopping the old revision");
            runtime.stop(container).await.map_err(engine)?;
        }
        self.step(container, UpdateStep::Install(Box::new(spec))).await?;
        self.event_loop.tell(move |host, core| {
            if restarts { host.watch_anew(core, container) } else { host.supervisor.set_policy(&container, policy) }
        });
        Ok(before)
    }

    async fn install_address(&self, container: ContainerId, address: Address, number: u32) -> Result<(), ApiProblem> {
        let mut spec = self.context.runtime.stored_spec(container).await.map_err(engine)?;
        let (old, state) = (spec.clone(), self.event_loop.core(|core| core.ledger.state().clone()).await?);
        spec.deploy.address = address;
        for name in old.deploy.options.named_volumes.keys() {
            if let Some(new) = state.volumes_of(&container).find(|its| **its == renamed_volume(name, &container)) {
                spec.deploy.options.rename_volume(name, new);
            }
        }
        if spec == old {
            return Ok(());
        }
        // Only this site's own users make pending changes.
        let (admission, this) = (self.context.admission(), self.clone());
        let role = if admission.is_admins(&container) { UserRole::Admin } else { UserRole::Deployer };
        let _admitted =
            admission.admit(&Way::Update(Principal::Local(Caller { role, ..Caller::local() })), &spec.deploy)?;
        let install = move |_: &LoopCore| async move { this.install(spec, number, true).await };
        if self.take_turn(container, install).await? == State::Running
            && let Err(problem) = self.start_revision(container).await
        {
            tracing::warn!(%container, %problem, "a container does not start with its new address");
        }
        self.step(container, UpdateStep::Pass).await
    }

    /// Stops a container and starts it again. With its journal that is an update which is undone at once.
    pub async fn restart(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let _awake = self.keep_awake(container).await?;
        self.after_withdrawal(container, |_, _| Ok(())).await?;
        let this = self.clone();
        let task = async move {
            this.open_journal(container, None, true, true).await?;
            this.context.stopped().clear(&container);
            let mut failure = Failure::default();
            this.conclude(container, &mut failure).await?;
            failure.unrevived.map_or(Ok(()), Err)
        };
        let begun = self.event_loop.ask(move |host, core| {
            host.check_may_update(core, &container)?;
            core.context.disk.allow_start(&container).map(|()| host.spawn_update(container, |_| task))
        });
        begun.await??.wait().await
    }

    pub async fn is_updating(&self, container: ContainerId) -> bool {
        self.event_loop.ask(move |host, core| core.owns(&container) && host.is_updating(core, &container)).await
            == Ok(true)
    }

    /// Has a container's update rolled back, unless it has passed, and waits for its end.
    pub async fn cancel_update(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let signals = self.event_loop.ask(move |host, _| {
            let signals = host.updates.0.get_mut(&container)?;
            signals.cancelled_by = acting::current();
            Some(signals.clone())
        });
        let Some(Signals { cancel, done, .. }) = signals.await? else { return Ok(()) };
        cancel.cancel();
        tokio::time::timeout(scaled(CANCEL_WAIT), done.cancelled()).await.map_err(|_| {
            ApiProblem::new(Kind::Timeout, "the container's update is cancelled, and is still being rolled back")
                .remedy("repeat the command once `godwit ps` no longer shows the update")
        })
    }

    async fn open_journal(
        &self,
        container: ContainerId,
        revision: Option<u32>,
        restarts: bool,
        revives: bool,
    ) -> Result<(), ApiProblem> {
        let home = self.context.ledger.borrow().home(&container);
        let scope = self.context.kept_scope(home.as_ref());
        self.step(container, UpdateStep::Begin(UpdateIntent { revision, restarts, revives, scope })).await
    }

    async fn step(&self, container: ContainerId, step: UpdateStep) -> Result<(), ApiProblem> {
        self.context.runtime.update_step(container, step).await.map_err(engine)
    }

    async fn start_revision(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let this = self.clone();
        let start = move |core: &LoopCore| {
            let starting = this.starting(core, container);
            async move { starting.await.map_err(engine) }
        };
        self.take_turn(container, start).await?;
        self.context.ended().clear(&container);
        self.event_loop.ask(move |host, core| host.watch_anew(core, container)).await
    }

    /// Runs work in the queue of a container that is this site's and at rest.
    async fn take_turn<T, F>(
        &self,
        container: ContainerId,
        work: impl FnOnce(&LoopCore) -> F + Send + 'static,
    ) -> Result<T, ApiProblem>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let queued = self.event_loop.core(move |core| {
            let work = core.is_ours_and_at_rest(&container).map(|()| work(core));
            work.map(|work| core.in_turn(container, work))
        });
        queued.await??.wait().await
    }
}
