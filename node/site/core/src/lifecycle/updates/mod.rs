//! Updates and restarts a local container.
//!
//! ```text
//! ledger Begin ─► journal ─► stop ─► install ─► start ─► trial ─┬─► pass ─────────────────► ledger Keep ─────┬─► close
//!                                   a failure or a crash ───────┴─► stop ─► undo ─► start ─► ledger RollBack ─┘
//! ```
//!
//! A new image may migrate the data in its volumes, which the old one then cannot read. Such a revision passes before its start, so
//! that it outlasts a failure and a crash. Only a refused start and `godwit rollback` take that back.
//!
//! The second half is in [`conclusion`]. It needs only the journal and the ledger, so it also runs after a crash.
//!
//! Invariant: during [`Activity::Update`], only the update's task starts or stops the container.

pub mod attributes;
mod conclusion;
mod monitor;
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
use godwit_containers::traits::StateOps;
use godwit_containers::{Spec, State};
use godwit_ledger::pending::renamed_volume;
use godwit_os::deadline::scaled;
use godwit_protocol::actor::Actor;
use godwit_protocol::record::revision::{Revision, RevisionChange};
use godwit_protocol::{Address, ContainerId, ImageId, Signed};
use tokio_util::sync::CancellationToken;
use tracing::info;
pub use trial::Failure;
use trial::TIMEOUT;

use crate::activity::{Activity, Claim, Request};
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
pub struct Updates(BTreeMap<ContainerId, Signals>);

#[derive(Clone, Default)]
struct Signals {
    cancelled_by: Option<Actor>,
    /// Whether the cancellation asks for the old revision.
    rolls_back: bool,
    cancel: CancellationToken,
    done: CancellationToken,
}

/// A revision that this site has admitted, and whose image it has.
pub struct AdmittedRevision {
    pub spec: Spec,
    pub admitted: Admitted,
    pub signed: Signed<Revision>,
    pub trial: TrialOptions,
    /// Whether a new process gets the old one's writable layer.
    pub keeps_layer: bool,
}

impl LifecycleHost {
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
            let claim = this.context.claims.impose(container, Activity::Update, None);
            self.spawn_update(claim, move |claim, _| async move {
                let mut failure =
                    Failure { is_interruption: true, ..Failure::new("its site was interrupted during the update") };
                this.conclude(&claim, &mut failure).await
            });
        }
    }

    /// Runs an update's task, which outlives its caller, and then returns the container to the supervisor.
    fn spawn_update<T, F>(&mut self, claim: Claim, task: impl FnOnce(Claim, CancellationToken) -> F) -> Completion<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let container = claim.container;
        let Signals { cancel, done, .. } = self.updates.0.entry(container).or_default().clone();
        let (task, event_loop) = (task(claim.clone(), cancel), self.handle.event_loop.clone());
        Completion::spawn(async move {
            let (_done, result) = (done.drop_guard(), task.await);
            let release = event_loop.ask(move |host, core| {
                host.updates.0.remove(&container);
                drop(claim);
                host.endings.reset(container);
                host.handle.inspection(core, container)
            });
            release.await?.await;
            result
        })
    }

    /// Restarts a container with the address and the volumes' names that its pending changes have got, as an update within its revision.
    pub(crate) fn readdress(&mut self, core: &LoopCore, container: ContainerId, address: Address) {
        let Ok(claim) = core.try_claim(&Request::Readdress.of(container)) else { return };
        let (this, number) = (self.handle.clone(), core.ledger.state().revision_of_copy(&container, None));
        self.spawn_update(claim, move |claim, _| async move {
            let (mut why, _awake) = (String::new(), this.claim(container, Request::KeepAwake).await);
            for _ in 0..READDRESS_ATTEMPTS {
                let volumes =
                    move |core: &mut LoopCore| Vec::from_iter(core.ledger.state().volumes_of(&container).cloned());
                let before = this.event_loop.core(volumes).await?;
                let installed = this.install_address(&claim, address, number).await;
                this.conclude(&claim, &mut Failure::default()).await?;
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
}

impl Lifecycle {
    /// Puts a revision on trial. Returns its failure if it was rolled back, or stays without having passed.
    pub async fn revise(&self, revision: AdmittedRevision) -> Result<Option<Failure>, ApiProblem> {
        let (this, container) = (self.clone(), revision.signed.body.container);
        let begun = self.claim_then(container, Request::Update, move |host, core, claim| {
            core.check_may_change(&container)?;
            core.ledger.state().check_revision(&revision.signed.body).map_err(|why| attributes::refused(&why))?;
            if revision.signed.body.restarts {
                core.context.disk.allow_start(&container)?;
            }
            Ok(host.spawn_update(claim, |claim, cancel| this.run_update(claim, revision, cancel)))
        });
        begun.await?.wait().await
    }

    async fn run_update(
        self,
        claim: Claim,
        revision: AdmittedRevision,
        cancel: CancellationToken,
    ) -> Result<Option<Failure>, ApiProblem> {
        let Revision { container, number, restarts, .. } = revision.signed.body;
        if restarts && revision.spec.deploy.options.host.schedule.is_some() {
            let this = self.clone();
            self.take_turn(&claim, move |_, _| async move { this.check_between_runs(container).await }).await?;
        }
        self.event_loop.record_change(RevisionChange::Begin(Box::new(revision.signed.clone())).into()).await?;
        info!(%container, number, "update: the trial has begun");
        if !revision.spec.deploy.options.network.entry_sites.is_empty() {
            // A port that becomes an entry port of this site keeps its connections only if it is one before it ends as a local one.
            let height = self.context.ledger.borrow().height();
            self.context.balancing.await_block(height.0).await;
        }
        let began = std::time::Instant::now();
        let mut tried = self.try_revision(&claim, revision, &cancel).await;
        if let Err(failure) = &mut tried
            && self.protector.event_loop.ask(move |failover, core| failover.has_paused_since(core, began)).await?
        {
            failure.reason += ", while its site had no lease for protected containers";
            failure.lease_lapsed = true;
        }
        let has_failed = tried.is_err();
        let mut failure = tried.err().unwrap_or_else(|| Failure::new("its site has lost the container meanwhile"));
        // The trial decides the outcome, unless somebody has cancelled it.
        let signals = self.event_loop.ask(move |host, _| host.updates.0.get(&container).cloned()).await?;
        let Signals { cancelled_by: by, rolls_back, .. } = signals.unwrap_or_default();
        if failure.stays && rolls_back {
            failure.stays = step(&claim, UpdateStep::Reopen).await.is_err();
        }
        let is_kept = acting::scope(by.filter(|_| has_failed), self.conclude(&claim, &mut failure)).await?;
        failure.stays &= is_kept;
        Ok((!is_kept || failure.stays).then_some(failure))
    }

    async fn try_revision(
        &self,
        claim: &Claim,
        revision: AdmittedRevision,
        cancel: &CancellationToken,
    ) -> Result<(), Failure> {
        let AdmittedRevision { spec, admitted: _admitted, signed, trial, keeps_layer } = revision;
        let (Revision { container, number, restarts, .. }, this) = (signed.body, self.clone());
        let (is_job, image) = (spec.deploy.options.host.schedule.is_some(), spec.image.id);
        let repeats =
            self.event_loop.ask(move |host, _| host.supervisor.restarts_after(&container, 0)).await == Ok(true);
        let install =
            move |_: &LoopCore, claim| async move { this.install(&claim, spec, number, restarts, keeps_layer).await };
        let before = self.take_turn(claim, install).await.map_err(Failure::of("the engine has refused it"))?;
        info!(%container, number, "update: the new revision is installed");

        let was_running = before == State::Running;
        let has_crashed = matches!(before, State::Ended { code } if code != 0 || repeats)
            && self.context.allows(&container, Request::AutoStart);
        if is_job {
            info!(%container, number, "update: the job has no trial, and waits for its next time");
        } else if restarts && (was_running || has_crashed || trial.start) {
            let stays = !trial.roll_back && !trial.job && self.pass_if_migrating(claim, image).await?;
            // After an unclear outcome the new image may run.
            let unclear = |problem| Failure { stays, ..Failure::of("its start is not confirmed")(problem) };
            if let Some(refusal) = self.try_to_start(claim).await.map_err(unclear)? {
                let stays = stays && step(claim, UpdateStep::Reopen).await.is_err();
                return Err(Failure { stays, ..Failure::of("it did not start")(refusal) });
            }
            info!(%container, number, "update: the new revision has started");
            // A migration may outlast the retries of the health check.
            let trial = TrialOptions { timeout: trial.timeout.or(stays.then_some(TIMEOUT)), ..trial };
            let judged = match self.judge(container, trial, was_running, cancel).await {
                Ok(()) => self.monitor_member(container, cancel).await,
                failed => failed,
            };
            if judged.is_ok() || stays && !cancel.is_cancelled() {
                self.context.stopped().clear(&container);
            }
            judged.map_err(|failure| Failure { stays, ..failure })?;
        } else if has_crashed && let Err(problem) = self.start_revision(claim).await {
            info!(%container, %problem, "a container that had crashed does not start with its new limits");
        }
        if !restarts && !is_job && was_running {
            self.monitor_live_change(claim, cancel).await?;
        }
        step(claim, UpdateStep::Pass).await.map_err(Failure::of("its site cannot store it"))?;
        info!(%container, number, "update: the new revision has passed");
        Ok(())
    }

    /// Lets an installed revision pass before its start if it may migrate the data in its volumes. Returns whether it may.
    async fn pass_if_migrating(&self, claim: &Claim, image: ImageId) -> Result<bool, Failure> {
        let passed = async {
            let journal = UpdateJournal::of(&self.context.config.data_dir.join(ENGINE), claim.container);
            let entry = journal.read().map_err(|error| ApiProblem::failed(&error))?;
            if entry.is_some_and(|entry| entry.may_migrate(image)) {
                return step(claim, UpdateStep::Pass).await.map(|()| true);
            }
            Ok::<_, ApiProblem>(false)
        };
        passed.await.map_err(Failure::of("its site cannot store it"))
    }

    /// Gives the engine a new specification, and returns the container's state before that.
    async fn install(
        &self,
        claim: &Claim,
        spec: Spec,
        number: u32,
        restarts: bool,
        keeps_layer: bool,
    ) -> Result<State, ApiProblem> {
        let (container, policy, runtime) = (spec.deploy.container, spec.deploy.options.restart, &self.context.runtime);
        let before = runtime.state(container).await.map_err(engine)?;
        self.open_journal(claim, Some(number), restarts, restarts && before == State::Running).await?;
        if restarts {
            info!(%container, number, "update: stopping the old revision");
            claim.stop().await.map_err(engine)?;
        }
        step(claim, UpdateStep::Install { spec: Box::new(spec), keeps_layer }).await?;
        self.event_loop.tell(move |host, core| {
            if restarts { host.watch_anew(core, container) } else { host.supervisor.set_policy(&container, policy) }
        });
        Ok(before)
    }

    async fn install_address(&self, claim: &Claim, address: Address, number: u32) -> Result<(), ApiProblem> {
        let container = claim.container;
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
            admission.admit(&Way::Update(Principal::Local(Caller { role, ..Caller::local() })), &spec.deploy, None)?;
        let install = move |_: &LoopCore, claim| async move { this.install(&claim, spec, number, true, true).await };
        if self.take_turn(claim, install).await? == State::Running
            && let Err(problem) = self.start_revision(claim).await
        {
            tracing::warn!(%container, %problem, "a container does not start with its new address");
        }
        step(claim, UpdateStep::Pass).await
    }

    /// Stops a container and starts it again. With its journal that is an update which is undone at once.
    pub async fn restart(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let this = self.clone();
        let task = move |claim, _| async move {
            this.open_journal(&claim, None, true, true).await?;
            this.context.stopped().clear(&container);
            let mut failure = Failure::default();
            this.conclude(&claim, &mut failure).await?;
            failure.unrevived.map_or(Ok(()), Err)
        };
        let begun = self.claim_then(container, Request::Update, move |host, core, claim| {
            core.check_spare_replica(&container)?;
            core.context.disk.allow_start(&container).map(|()| host.spawn_update(claim, task))
        });
        begun.await?.wait().await
    }

    /// Has a container's update rolled back, unless it has passed, and waits for its end. A revision that may have migrated its
    /// volumes stays without `rolls_back`.
    pub async fn cancel_update(&self, container: ContainerId, rolls_back: bool) -> Result<(), ApiProblem> {
        let signals = self.event_loop.ask(move |host, _| {
            let signals = host.updates.0.get_mut(&container)?;
            (signals.cancelled_by, signals.rolls_back) = (acting::current(), rolls_back);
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
        claim: &Claim,
        revision: Option<u32>,
        restarts: bool,
        revives: bool,
    ) -> Result<(), ApiProblem> {
        let home = self.context.ledger.borrow().home(&claim.container);
        let scope = self.context.kept_scope(home.as_ref());
        step(claim, UpdateStep::Begin(UpdateIntent { revision, restarts, revives, scope })).await
    }

    async fn start_revision(&self, claim: &Claim) -> Result<(), ApiProblem> {
        self.try_to_start(claim).await?.map_or(Ok(()), Err)
    }

    /// Starts the container, or returns the engine's final refusal.
    async fn try_to_start(&self, claim: &Claim) -> Result<Option<ApiProblem>, ApiProblem> {
        let (this, container) = (self.clone(), claim.container);
        let start = move |core: &LoopCore, claim| {
            let starting = this.starting(core, claim);
            async move { conclusion::refusal_of(starting.await) }
        };
        let refusal = self.take_turn(claim, start).await?;
        if refusal.is_none() {
            self.context.ended().clear(&container);
            self.event_loop.ask(move |host, core| host.watch_anew(core, container)).await?;
        }
        Ok(refusal)
    }

    /// Runs a step of an update in the container's queue, unless a handoff or a takeover has come between.
    async fn take_turn<T, F>(
        &self,
        claim: &Claim,
        work: impl FnOnce(&LoopCore, Claim) -> F + Send + 'static,
    ) -> Result<T, ApiProblem>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiProblem>> + Send + 'static,
    {
        let claim = claim.clone();
        let queued = self.event_loop.core(move |core| {
            let work = core.check(&claim.container, Request::Access).map(|()| work(core, claim.clone()));
            work.map(|work| core.in_turn(claim, work))
        });
        queued.await??.wait().await
    }
}

async fn step(claim: &Claim, step: UpdateStep) -> Result<(), ApiProblem> {
    claim.update_step(step).await.map_err(engine)
}
