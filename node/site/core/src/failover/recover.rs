//! Brings up a container after a takeover or a `PassOn` record, and passes a container on to another holder after a reboot.
//!
//! Invariant: an attempt is reported as failed only if the container certainly does not run here. `recovering/ID` in the run
//! directory exists from before its processes may start until that is known.
//! Invariant: all members of a group come back from the same copy.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use godwit_api::text_causes::{PROCESSES_GONE, is_restart_in_place};
use godwit_config::storage::layout::{ACTIVATED, STANDBY};
use godwit_config::storage::markers::Markers;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::ProtectionOps;
use godwit_containers::traits::{LifecycleOps, MigrationOps, StateOps};
use godwit_containers::{Error, ErrorKind, Spec, State};
use godwit_ledger::failover::{Input, RecoveryOrder, RecoveryResult, yields_after_reboot};
use godwit_options::JobSchedule;
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_os::file::WriteOptions;
use godwit_protocol::bounded::Text;
use godwit_protocol::record::recovery::RecoveryOutcome;
use godwit_protocol::{Address, ContainerId, RecordId};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::readiness::LACKS_MEMBER;
use super::revisions::restoration;
use super::status::unwelcome_standbys;
use super::{FailoverHost, Protector, home_spec, standby};
use crate::activity::{Activity, Request, StartCause};
use crate::admission::Way;
use crate::handoff::Arrival;
use crate::loop_core::{LoopCore, Step};

/// Directory of markers for recovery attempts whose processes may be running. A restart's marker contains its reason.
const RECOVERING: &str = "recovering";

/// The time from a failed start in which a device, a share or a port that a container needs may yet appear.
const RETRYING: Duration = Duration::from_secs(30);

const ONLY_FILES: &str = "its checkpoint has only its files";
const SYNCED_SINCE: &str = "its copy has only files, and no acknowledged write is lost";

/// The reason why a recovery attempt failed, and whether the container may be running nonetheless.
struct Setback {
    reason: String,
    may_run: bool,
}

impl Setback {
    fn certain(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), may_run: false }
    }

    fn unclear(reason: impl ToString) -> Self {
        Self { reason: reason.to_string(), may_run: true }
    }
}

impl From<Error> for Setback {
    fn from(error: Error) -> Self {
        Self { reason: error.cause.to_string(), may_run: error.cause.is_unclear() }
    }
}

/// Constraints on a recovery: whether the container must stay stopped, and whether it may restart without its memory.
#[derive(Clone, Copy)]
struct Allowed {
    is_stopped: bool,
    may_restart: bool,
}

/// Replaces a file atomically and syncs it. Missing parent directories are created with mode 0700.
pub(super) fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory))?;
    godwit_os::file::write(path, content, WriteOptions::DURABLE.mode(0o600))
}

impl FailoverHost {
    pub(super) fn recover(&self, core: &mut LoopCore, order: RecoveryOrder) {
        let (container, protector) = (order.container, Arc::clone(&self.protector));
        let (arrivals, stopped) = (core.arrivals(&container), core.context.stopped());
        let copy = core.failover.copy(&container).filter(|_| !order.is_own_copy);
        let (state, (taken, term)) = (core.ledger.state(), copy.map(|copy| (copy.body.taken, copy.body.term)).unzip());
        let (fault, members) = (self.faults.get(&container).cloned(), members_of(&arrivals));
        let revisions =
            members.iter().filter_map(|id| restoration(state, *id, state.revision_of_copy(id, term))).collect();
        // A job between two runs has exited too. Its copy says whether an operator has stopped it.
        let services =
            Vec::from_iter(members.iter().copied().filter(|id| !state.container_attributes(id).has::<JobSchedule>()));
        core.tasks.start_other(container, async move {
            let allowed = Allowed { is_stopped: order.is_stopped, may_restart: order.may_restart };
            let up = async {
                if order.is_stopped {
                    services.iter().try_for_each(|member| stopped.set(member)).map_err(Setback::unclear)?;
                }
                match order {
                    RecoveryOrder { has_fence: false, is_own_copy, .. } => Err(Setback {
                        reason: fault.unwrap_or_else(|| "it cannot be fenced".to_owned()),
                        may_run: is_own_copy || protector.recovering().has(&container),
                    }),
                    RecoveryOrder { is_own_copy: true, .. } => {
                        protector.continue_own(container, arrivals, allowed).await
                    }
                    _ if taken.is_none() => Err(Setback::certain("this site has no complete checkpoint of it")),
                    _ => {
                        let arrivals = protector.restore_revisions(container, arrivals, revisions).await;
                        protector.restore_checkpoint(container, arrivals.map_err(Setback::unclear)?, allowed).await
                    }
                }
            };
            let up = up.await;
            protector.event_loop.tell(move |failover, core| {
                failover.note_attempt(
                    core,
                    container,
                    up.as_ref().map(ToString::to_string).map_err(|its| its.reason.clone()),
                );
                members[1..].iter().for_each(|follower| discard_if_removed(core, *follower));
                if members.len() == 1 && up.as_ref().is_ok_and(|outcome| *outcome != RecoveryOutcome::Stopped) {
                    core.context.stopped().clear(&container);
                }
                let result = match up {
                    Ok(outcome) => RecoveryResult::Up(outcome, taken),
                    Err(Setback { may_run: true, .. }) => RecoveryResult::Unclear,
                    Err(Setback { reason, .. }) => RecoveryResult::Failed(Text::clipped(&reason)),
                };
                core.enqueue_failover(Input::Attempted(order, result));
            });
        });
    }

    /// Brings a container up after an `abandon`, or after a takeover for which the ledger opens no recovery.
    pub(super) fn activate(&self, core: &mut LoopCore, container: ContainerId, record: RecordId) {
        let (protector, arrivals) = (Arc::clone(&self.protector), core.arrivals(&container));
        let is_abandoned = core.ledger.state().was_abandoned(&container);
        core.tasks.start_other(container, async move {
            let up = if is_abandoned {
                protector.start_anew(container, arrivals).await.map(|()| "started anew from its image".to_owned())
            } else {
                let allowed = Allowed { is_stopped: false, may_restart: true };
                protector.restore_checkpoint(container, arrivals, allowed).await.map(|outcome| outcome.to_string())
            };
            let up = up.map_err(|setback| setback.reason).and_then(|how| {
                let noted = write_private(&protector.path(ACTIVATED, container), record.to_string().as_bytes());
                noted.map(|()| how).map_err(|error| format!("cannot note the takeover: {error}"))
            });
            protector.event_loop.tell(move |failover, core| {
                let (step, detail) = up.clone().map_or_else(|why| ("failed", why), |how| ("recovered", how));
                core.history.takeover_step(record, step, now(), core.context.me, detail);
                failover.activated.extend(up.is_ok().then_some(container));
                core.enqueue_failover(Input::Activated(container, record, up.is_ok()));
                failover.note_attempt(core, container, up);
            });
        });
    }

    fn note_attempt(&mut self, core: &mut LoopCore, container: ContainerId, up: Result<String, String>) {
        let name = core.history.container(&container);
        match &up {
            Ok(how) => {
                info!(%container, %name, how, "brought up a container of a lost site");
                core.ledger.state().group_members(&container).iter().for_each(|id| core.context.ended().clear(id));
            }
            Err(why) => warn!(%container, %name, why, "cannot bring up a container of a lost site"),
        }
        self.attempted.insert(container);
        self.note_fault(container, up.err());
        core.queue.push_front(Step::Recovered(container));
        discard_if_removed(core, container);
    }
}

/// Ends a container that was removed from the mesh during an attempt to bring it up.
fn discard_if_removed(core: &mut LoopCore, container: ContainerId) {
    if core.ledger.state().container(&container).is_none() {
        let runtime = Arc::clone(&core.context.runtime);
        core.tasks.start_other(container, async move { drop(runtime.discard(container, true).await) });
    }
}

fn members_of(arrivals: &[Arrival]) -> Vec<ContainerId> {
    arrivals.iter().map(|arrival| arrival.container).collect()
}

impl Protector {
    /// Passes a container that a reboot has killed on, with its group: to this site if its files here are the newest, and otherwise
    /// to another holder. Sends true on `tell` only if the container turns out to be running.
    pub(crate) fn pass_on_after_reboot(
        self: &Arc<Self>,
        core: &mut LoopCore,
        container: ContainerId,
        tell: oneshot::Sender<bool>,
    ) {
        let (this, members) = (Arc::clone(self), core.ledger.state().group_members(&container));
        // Any other container is passed on because it has failed to start here.
        let is_untried = yields_after_reboot(core.ledger.state(), &core.ledger.state().leader(&container));
        // Runs in the container's task queue, so that no start is in progress and every later start sees the decision.
        core.queue_for(container, async move {
            let Ok(states) = this.states(&members).await else { return tell.send(false).unwrap_or_default() };
            if states.iter().all(|state| matches!(state, State::Ended { .. } | State::Absent)) {
                let leader = members[0];
                let may_start = is_untried && !states.contains(&State::Absent);
                let compared = if may_start { this.are_copies_stale(&members).await } else { Ok(false) };
                let Ok(are_copies_stale) = compared else { return tell.send(false).unwrap_or_default() };
                let decide = move |_: &mut FailoverHost, core: &mut LoopCore| {
                    if core.has(&container, Activity::Revival) {
                        core.enqueue_failover(Input::Rebooted { container: leader, are_copies_stale });
                    }
                };
                drop(this.event_loop.ask(decide).await);
            }
            let _ = tell.send(members.iter().zip(states).any(|member| member == (&container, State::Running)));
        });
    }

    pub(super) async fn states(&self, containers: &[ContainerId]) -> Result<Vec<State>, Error> {
        try_join_all(containers.iter().copied().map(|container| self.context.runtime.state(container))).await
    }

    pub(super) fn recovering(&self) -> Markers {
        Markers(self.context.config.run_dir.join(RECOVERING))
    }

    /// Writes the marker that the container's processes may be running. `restart` is the reason if they are started,
    /// not restored.
    fn begin_attempt(&self, container: ContainerId, restart: Option<&str>) -> Result<(), Setback> {
        let markers = self.recovering();
        let noted = markers.set(&container).and_then(|()| markers.annotate(&container, restart.unwrap_or_default()));
        noted.map_err(Setback::certain)
    }

    /// Thaws the members, which a handoff may have frozen, or stopped if they are stateless. Returns whether any runs.
    async fn thaw(&self, members: &[ContainerId]) -> Result<bool, Setback> {
        let mut runs = false;
        for member in members {
            match self.context.runtime.thaw(*member).await.map_err(|error| error.cause) {
                Ok(_) => runs = true,
                Err(ErrorKind::AlreadyRan { .. } | ErrorKind::Absent) => {}
                Err(cause) => return Err(Setback::unclear(cause)),
            }
        }
        Ok(runs)
    }

    /// Thaws members that are found running, and returns the outcome: an earlier attempt brought them up, or they never exited.
    async fn let_run(&self, members: &[ContainerId]) -> Result<RecoveryOutcome, Setback> {
        if !self.thaw(members).await? {
            return Err(Setback::unclear("it has just exited"));
        }
        let reason = self.recovering().note(&members[0]).filter(|reason| !reason.is_empty());
        Ok(reason.map_or(RecoveryOutcome::Resumed, |reason| RecoveryOutcome::Restarted(Text::clipped(&reason))))
    }

    /// Recovers a container from the copy that this site ran before. Its fence is open, so it may be running already.
    async fn continue_own(
        &self,
        container: ContainerId,
        arrivals: Vec<Arrival>,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        let (runtime, members) = (&self.context.runtime, members_of(&arrivals));
        if members.iter().any(|member| self.awaits_undo(*member)) {
            return Err(Setback::unclear("its interrupted update is still being rolled back"));
        }
        self.pass_gate(&arrivals).await.map_err(|setback| Setback::unclear(setback.reason))?;
        let states = self.states(&members).await.map_err(|error| Setback::unclear(error.cause))?;
        for (member, state) in members.iter().zip(&states) {
            if matches!(state, State::Prepared | State::Absent) {
                runtime.discard(*member, true).await.map_err(|error| Setback::unclear(error.cause))?;
            }
        }
        if states.contains(&State::Running) {
            if self.recovering().note(&container).is_some_and(|reason| is_restart_in_place(&reason)) {
                // The earlier attempt may have started only some.
                self.start_own(&members).await?;
            }
            return self.let_run(&members).await;
        }
        if !states.iter().any(|state| matches!(state, State::Ended { .. })) {
            return Err(Setback::certain("this site no longer has the container"));
        }
        if self.thaw(&members).await? {
            return Ok(RecoveryOutcome::Resumed);
        }
        if allowed.is_stopped {
            return Ok(RecoveryOutcome::Stopped);
        }
        if !allowed.may_restart {
            return Err(Setback::certain("its processes have ended"));
        }
        self.begin_attempt(container, Some(PROCESSES_GONE))?;
        let started = self.start_own(&members).await;
        let started =
            started.map_err(|setback| Setback { may_run: setback.may_run || self.retries_start(container), ..setback });
        started.map(|()| RecoveryOutcome::Restarted(Text::clipped(PROCESSES_GONE)))
    }

    /// Whether a failed start is tried again here, because passing the container on would give up its newest files.
    pub(crate) fn retries_start(&self, container: ContainerId) -> bool {
        self.failed_starts.lock().entry(container).or_insert_with(Instant::now).elapsed() < RETRYING
    }

    /// Starts the members that a reboot has ended, or else all that no operator has stopped. Once one has started, a group stays here.
    async fn start_own(&self, members: &[ContainerId]) -> Result<(), Setback> {
        let (runtime, mut has_started, mut failure) = (&self.context.runtime, false, None);
        let ended = Vec::from_iter(members.iter().copied().filter(|member| self.context.ended().has(member)));
        for &container in if ended.is_empty() { members } else { &ended[..] } {
            let is_between_runs = self.context.runtime.job_logs().get(container).is_some_and(|log| !log.is_open());
            if is_between_runs || members.len() > 1 && !self.context.allows(&container, Request::AutoStart) {
                continue;
            }
            match runtime.start(container).await {
                Ok(()) | Err(Error { cause: ErrorKind::StillRunning, .. }) => has_started = true,
                // A start can fail after its processes have begun.
                Err(error) => match runtime.state(container).await {
                    Ok(State::Ended { .. } | State::Absent) if !error.cause.is_unclear() => {
                        warn!(%container, %error, "cannot start a container from its own files");
                        failure = Some(error);
                    }
                    _ => return Err(Setback::unclear(error.cause)),
                },
            }
        }
        failure.filter(|_| !has_started).map_or(Ok(()), |error| Err(error.into()))
    }

    async fn restore_checkpoint(
        &self,
        container: ContainerId,
        arrivals: Vec<Arrival>,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        let markers = self.recovering();
        let unless_begun = |reason: String| Setback { reason, may_run: markers.has(&container) };
        self.pass_gate(&arrivals).await.map_err(|setback| unless_begun(setback.reason))?;
        let members = members_of(&arrivals);
        let states = self.states(&members).await.map_err(|error| unless_begun(error.cause.to_string()))?;
        if State::are_up(&states) {
            return self.let_run(&members).await;
        }
        let (_turn, store) = (self.stores.seize(container).await, self.path(STANDBY, container));
        let author = standby::statement(&store).map(|statement| statement.author);
        let up = async {
            let unwelcome = self.event_loop.core(move |core| unwelcome_standbys(core).remove(&container)).await;
            if let Some(why) = unwelcome.map_err(|problem| Setback::certain(problem.error))? {
                return Err(Setback::certain(why));
            }
            let unpacked = spawn_blocking(move || Unpacked::open_group(&store)).await.map_err(Setback::certain)?;
            let checkpoint = unpacked.map_err(Setback::certain)?.with_followers(&members[1..]);
            let checkpoint = Arc::new(checkpoint.ok_or_else(|| Setback::certain(LACKS_MEMBER))?);
            let mut admitted = Vec::new();
            for (arrival, saved) in arrivals.iter().zip(checkpoint.members()) {
                check(arrival, &saved.spec)?;
                let admission = arrival.admit(&Way::Takeover(arrival.container), &saved.spec, author.as_ref());
                admitted.push(admission.map_err(Setback::certain)?);
            }
            let memory = match author.filter(|_| checkpoint.is_resumable()) {
                Some(author) => arrivals[0].admission.check_memory_source(&author, false),
                None if self.has_all_writes(&container) => Err(SYNCED_SINCE.to_owned()),
                None => Err(ONLY_FILES.to_owned()),
            };
            if let (Err(why), false) = (&memory, allowed.may_restart) {
                return Err(Setback::certain(why));
            }
            for saved in checkpoint.members() {
                self.make_ready(container, &saved).await.map_err(Setback::certain)?;
            }
            Ok((checkpoint, memory, admitted))
        };
        let (checkpoint, memory, _admitted) = up.await.map_err(|setback: Setback| unless_begun(setback.reason))?;
        self.evict_newer(&members, &states).await?;
        let up = self.start_from(checkpoint, memory, arrivals[0].expected.address, allowed).await;
        if up.as_ref().is_err_and(|setback| !setback.may_run) {
            // The attempt may have failed after its processes started, so remove the container before clearing the marker.
            for member in members.iter().rev() {
                let discarded = self.context.runtime.discard(*member, true).await;
                discarded.map_err(|error| unless_begun(error.cause.to_string()))?;
            }
            markers.clear(&container);
        }
        up
    }

    fn has_all_writes(&self, container: &ContainerId) -> bool {
        self.context.ledger.borrow().in_step(container).is_some_and(|entry| entry.standby == Some(self.context.me))
    }

    /// Sets aside the files of members that have run here, because they are newer than the checkpoint's. Members run only if
    /// an attempt was interrupted between two of them.
    async fn evict_newer(&self, members: &[ContainerId], states: &[State]) -> Result<(), Setback> {
        let has_run = |state: &State| matches!(state, State::Ended { .. } | State::Running);
        if !states.iter().any(has_run) {
            return Ok(());
        }
        // The last member takes the shared volumes with it.
        let mut members: Vec<_> = members.iter().zip(states).rev().collect();
        members.sort_by_key(|(_, state)| has_run(state));
        let may_run = states.contains(&State::Running);
        for (member, _) in members {
            self.evict(*member).await.map_err(|error| Setback { reason: error.cause.to_string(), may_run })?;
        }
        Ok(())
    }

    /// `memory` has the reason why the checkpoint's processes are not to be restored, if there is one.
    async fn start_from(
        &self,
        checkpoint: Arc<Unpacked>,
        memory: Result<(), String>,
        address: Address,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        let container = checkpoint.spec.deploy.container;
        for saved in checkpoint.members() {
            match saved.stays_stopped() || allowed.is_stopped && saved.spec.deploy.options.host.schedule.is_none() {
                true => self.context.stopped().set(&saved.spec.deploy.container).map_err(Setback::certain)?,
                false => self.context.stopped().clear(&saved.spec.deploy.container),
            }
        }
        if allowed.is_stopped {
            self.context.runtime.recover_stopped(checkpoint).await.map_err(|error| Setback::certain(error.cause))?;
            return Ok(RecoveryOutcome::Stopped);
        }
        let recover = |with_memory| self.context.runtime.recover(Arc::clone(&checkpoint), address, with_memory);
        let reason = match memory {
            Ok(()) => {
                self.begin_attempt(container, None)?;
                match recover(true).await {
                    Ok(()) => return Ok(RecoveryOutcome::Resumed),
                    Err(error) if error.cause.is_unclear() => return Err(error.into()),
                    Err(error) => format!("its checkpoint cannot be resumed: {}", error.cause),
                }
            }
            Err(reason) => reason,
        };
        if !allowed.may_restart {
            return Err(Setback::certain(reason));
        }
        self.begin_attempt(container, Some(&reason))?;
        recover(false).await?;
        Ok(RecoveryOutcome::Restarted(Text::clipped(&reason)))
    }

    async fn pass_gate(&self, arrivals: &[Arrival]) -> Result<(), Setback> {
        let opened = self.open_gate(StartCause::Takeover, &members_of(arrivals), arrivals[0].isolation.as_ref()).await;
        opened.map(drop).map_err(|error| Setback::certain(chain(&error)))
    }

    async fn start_anew(&self, container: ContainerId, arrivals: Vec<Arrival>) -> Result<(), Setback> {
        let (runtime, saved) = (&self.context.runtime, home_spec::read(&self.context.config.data_dir, container));
        let (number, spec) =
            saved.map_err(|error| Setback::certain(format!("its home has no specification of it: {error}")))?;
        let revision = Vec::from_iter(restoration(&self.context.ledger.borrow(), container, number));
        let arrivals = self.restore_revisions(container, arrivals, revision).await;
        let arrivals =
            arrivals.map_err(|why| Setback::certain(format!("its home has only revision {number}: {why}")))?;
        let arrival = &arrivals[0];
        self.pass_gate(&arrivals).await?;
        check(arrival, &spec)?;
        if runtime.state(container).await? != State::Running {
            let _admitted = arrival.admit(&Way::Restart(container), &spec, None).map_err(Setback::certain)?;
            self.obtain_exactly(&spec.image).await.map_err(Setback::certain)?;
            runtime.discard(container, true).await?;
            self.context.stopped().clear(&container);
            runtime.deploy_image(spec.deploy, spec.image.id).await?;
        }
        Ok(())
    }
}

fn check(arrival: &Arrival, spec: &Spec) -> Result<(), Setback> {
    match arrival.expected.mismatch(spec) {
        Some(what) => Err(Setback::certain(format!("the {what} in its specification differs from the ledger's"))),
        None if spec.deploy.container != arrival.container => {
            Err(Setback::certain("the specification is another container's"))
        }
        None => Ok(()),
    }
}
