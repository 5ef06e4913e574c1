//! Brings up a container after a takeover or a `PassOn` record, and passes a container on to another holder after a reboot.
//!
//! Invariant: an attempt is reported as failed only if the container certainly does not run here. `recovering/ID` in the run
//! directory exists from before its processes may start until that is known.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use godwit_file::WriteOptions;
use godwit_ledger::failover::{Input, RecoveryOrder, RecoveryResult};
use godwit_protocol::bounded::Text;
use godwit_protocol::record::recovery::RecoveryOutcome;
use godwit_protocol::{ContainerId, RecordId};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::{FailoverHost, Protector};
use crate::clock::now;
use crate::daemon::admission::Way;
use crate::daemon::handoff::Known;
use crate::daemon::loop_core::{LoopCore, Step};
use crate::error::chain;
use crate::runtime::migration::saved::Unpacked;
use crate::runtime::{Error, ErrorKind, Spec, State};
use crate::storage::layout::{ACTIVATED, HOMES, STANDBY};
use crate::storage::markers::Markers;

/// Directory of markers for recovery attempts whose processes may be running. A restart's marker contains its reason.
const RECOVERING: &str = "recovering";

const ONLY_FILES: &str = "its checkpoint has only its files";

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
    godwit_file::write(path, content, WriteOptions::DURABLE.mode(0o600))
}

/// Saves a new container's specification at its home site, so that `godwit abandon --restart` can recreate it.
pub(in crate::daemon) fn remember_home(data: &Path, spec: &Spec) {
    let (container, json) = (spec.deploy.container, spec.to_json().map_err(io::Error::other));
    if let Err(error) =
        json.and_then(|json| write_private(&data.join(HOMES).join(container.to_string()), json.as_bytes()))
    {
        warn!(%container, %error, "cannot keep a specification: the container cannot be started anew if its site is lost");
    }
}

pub(in crate::daemon) fn forget_home(data: &Path, container: ContainerId) {
    let _ = fs::remove_file(data.join(HOMES).join(container.to_string()));
}

impl FailoverHost {
    pub(super) fn recover(&self, core: &mut LoopCore, order: RecoveryOrder) {
        let (container, protector) = (order.container, Arc::clone(&self.protector));
        let (known, stopped) = (core.known(&container, true), core.context.stopped());
        let taken = core.failover.copy(&container).filter(|_| !order.is_own_copy).map(|copy| copy.body.taken);
        let fault = self.faults.get(&container).cloned();
        core.tasks.start_other(container, async move {
            let allowed = Allowed { is_stopped: order.is_stopped, may_restart: order.may_restart };
            let up = async {
                if order.is_stopped {
                    stopped.set(&container).map_err(Setback::unclear)?;
                }
                match order {
                    RecoveryOrder { has_fence: false, is_own_copy, .. } => Err(Setback {
                        reason: fault.unwrap_or_else(|| "it cannot be fenced".to_owned()),
                        may_run: is_own_copy || protector.recovering().has(&container),
                    }),
                    RecoveryOrder { is_own_copy: true, .. } => protector.continue_own(container, known, allowed).await,
                    _ if taken.is_none() => Err(Setback::certain("this site has no complete checkpoint of it")),
                    _ => protector.restore_checkpoint(container, known, allowed).await,
                }
            };
            let up = up.await;
            protector.event_loop.tell(move |failover, core| {
                failover.note_attempt(
                    core,
                    container,
                    up.as_ref().map(ToString::to_string).map_err(|its| its.reason.clone()),
                );
                if up.as_ref().is_ok_and(|outcome| *outcome != RecoveryOutcome::Stopped) {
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

    /// Brings a container up after an `abandon`, or after a takeover under rules 2. Neither has a recovery in the ledger.
    pub(super) fn activate(&self, core: &mut LoopCore, container: ContainerId, record: RecordId) {
        let (protector, known) = (Arc::clone(&self.protector), core.known(&container, true));
        let is_abandoned = core.ledger.state().was_abandoned(&container);
        core.tasks.start_other(container, async move {
            let up = if is_abandoned {
                protector.start_anew(container, known).await.map(|()| "started anew from its image".to_owned())
            } else {
                let allowed = Allowed { is_stopped: false, may_restart: true };
                protector.restore_checkpoint(container, known, allowed).await.map(|outcome| outcome.to_string())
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
                core.context.ended().clear(&container);
            }
            Err(why) => warn!(%container, %name, why, "cannot bring up a container of a lost site"),
        }
        self.attempted.insert(container);
        self.note_fault(container, up.err());
        core.queue.push_front(Step::Recovered(container));
        if core.ledger.state().container(&container).is_none() {
            // The container was removed from the mesh during the attempt.
            let runtime = Arc::clone(&core.context.runtime);
            core.tasks.start_other(container, async move { drop(runtime.discard(container, true).await) });
        }
    }
}

impl Protector {
    /// Passes a container that a reboot has killed on to another holder. Sends true on `tell` only if the container
    /// turns out to be running; otherwise the ledger decides where it continues.
    pub(in crate::daemon) fn pass_on_after_reboot(
        &self,
        core: &mut LoopCore,
        container: ContainerId,
        tell: oneshot::Sender<bool>,
    ) {
        let (runtime, event_loop) = (Arc::clone(&self.context.runtime), self.event_loop.clone());
        // Runs in the container's task queue, so that no start is in progress and every later start sees the decision.
        core.tasks.start_other(container, async move {
            let state = runtime.state(container).await;
            if matches!(state, Ok(State::Ended { .. } | State::Absent)) {
                let decide = move |failover: &mut FailoverHost, core: &mut LoopCore| {
                    let are_copies_stale = failover.freshness.is_stale(&container);
                    if core.context.ended().has(&container) && !core.context.stopped().has(&container) {
                        core.enqueue_failover(Input::Rebooted { container, are_copies_stale });
                    }
                };
                drop(event_loop.ask(decide).await);
            }
            let _ = tell.send(matches!(state, Ok(State::Running)));
        });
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

    /// Thaws a container that is found running, and returns the outcome: an earlier attempt brought it up, or it never exited.
    async fn let_run(&self, container: ContainerId) -> Result<RecoveryOutcome, Setback> {
        self.context.runtime.thaw(container).await.map_err(|error| Setback::unclear(error.cause))?;
        let reason = self.recovering().note(&container).filter(|reason| !reason.is_empty());
        Ok(reason.map_or(RecoveryOutcome::Resumed, |reason| RecoveryOutcome::Restarted(Text::clipped(&reason))))
    }

    /// Recovers a container from the copy that this site ran before. Its fence is open, so it may be running already.
    async fn continue_own(
        &self,
        container: ContainerId,
        known: Known,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        const GONE: &str = "its processes have ended with their site, and no checkpoint could be resumed";
        let runtime = &self.context.runtime;
        isolate(&known).await.map_err(|setback| Setback::unclear(setback.reason))?;
        match runtime.state(container).await.map_err(|error| Setback::unclear(error.cause))? {
            State::Running => return self.let_run(container).await,
            State::Ended { .. } => {}
            State::Prepared | State::Absent => {
                runtime.discard(container, true).await.map_err(|error| Setback::unclear(error.cause))?;
                return Err(Setback::certain("this site no longer has the container"));
            }
        }
        // A handoff may have frozen the container, or stopped it if it is stateless.
        match runtime.thaw(container).await {
            Ok(_) => return Ok(RecoveryOutcome::Resumed),
            Err(Error { cause: ErrorKind::AlreadyRan { .. }, .. }) => {}
            Err(error) => return Err(Setback::unclear(error.cause)),
        }
        if allowed.is_stopped {
            return Ok(RecoveryOutcome::Stopped);
        }
        if !allowed.may_restart {
            return Err(Setback::certain("its processes have ended"));
        }
        self.begin_attempt(container, Some(GONE))?;
        match runtime.start(container).await {
            Ok(()) => Ok(RecoveryOutcome::Restarted(Text::clipped(GONE))),
            // A start can fail after its processes have begun.
            Err(error) => match runtime.state(container).await {
                Ok(State::Ended { .. } | State::Absent) => Err(error.into()),
                _ => Err(Setback::unclear(error.cause)),
            },
        }
    }

    async fn restore_checkpoint(
        &self,
        container: ContainerId,
        known: Known,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        let markers = self.recovering();
        let unless_begun = |reason: String| Setback { reason, may_run: markers.has(&container) };
        isolate(&known).await.map_err(|setback| unless_begun(setback.reason))?;
        let state =
            self.context.runtime.state(container).await.map_err(|error| unless_begun(error.cause.to_string()))?;
        if state == State::Running {
            return self.let_run(container).await;
        }
        let (_turn, store) = (self.stores.seize(container).await, self.path(STANDBY, container));
        let up = async {
            let unpacked = spawn_blocking(move || Unpacked::open(&store)).await.map_err(Setback::certain)?;
            let checkpoint = Arc::new(unpacked.map_err(Setback::certain)?);
            check(&known, container, &checkpoint.spec)?;
            let admitted = known.admit(&Way::Takeover(container), &checkpoint.spec).map_err(Setback::certain)?;
            if !checkpoint.has_memory() && !allowed.may_restart {
                return Err(Setback::certain(ONLY_FILES));
            }
            self.make_ready(container, &checkpoint).await.map_err(Setback::certain)?;
            Ok((checkpoint, admitted))
        };
        let (checkpoint, _admitted) = up.await.map_err(|setback: Setback| unless_begun(setback.reason))?;
        if matches!(state, State::Ended { .. }) {
            // Set the exited container's files aside, because they are newer than the checkpoint's.
            self.evict(container).await.map_err(|error| Setback::certain(error.cause))?;
        }
        let up = self.start_from(checkpoint, &known, allowed).await;
        if up.as_ref().is_err_and(|setback| !setback.may_run) {
            // The attempt may have failed after its processes started, so remove the container before clearing the marker.
            self.context
                .runtime
                .discard(container, true)
                .await
                .map_err(|error| unless_begun(error.cause.to_string()))?;
            markers.clear(&container);
        }
        up
    }

    async fn start_from(
        &self,
        checkpoint: Arc<Unpacked>,
        known: &Known,
        allowed: Allowed,
    ) -> Result<RecoveryOutcome, Setback> {
        let container = checkpoint.spec.deploy.container;
        if allowed.is_stopped {
            self.runtime.recover_stopped(checkpoint).await.map_err(|error| Setback::certain(error.cause))?;
            return Ok(RecoveryOutcome::Stopped);
        }
        let recover = |with_memory| self.runtime.recover(Arc::clone(&checkpoint), known.address, with_memory);
        let mut reason = ONLY_FILES.to_owned();
        if checkpoint.has_memory() {
            self.begin_attempt(container, None)?;
            match recover(true).await {
                Ok(()) => return Ok(RecoveryOutcome::Resumed),
                Err(error) if error.cause.is_unclear() => return Err(error.into()),
                Err(error) => reason = format!("its checkpoint cannot be resumed: {}", error.cause),
            }
        }
        if !allowed.may_restart {
            return Err(Setback::certain(reason));
        }
        self.begin_attempt(container, Some(&reason))?;
        recover(false).await?;
        Ok(RecoveryOutcome::Restarted(Text::clipped(&reason)))
    }

    async fn start_anew(&self, container: ContainerId, known: Known) -> Result<(), Setback> {
        isolate(&known).await?;
        let json = fs::read_to_string(self.path(HOMES, container));
        let json = json.map_err(|error| Setback::certain(format!("its home has no specification of it: {error}")))?;
        let (runtime, spec) = (&self.context.runtime, Spec::from_json(&json).map_err(Setback::certain)?);
        check(&known, container, &spec)?;
        if runtime.state(container).await? != State::Running {
            let _admitted = known.admit(&Way::Restart(container), &spec).map_err(Setback::certain)?;
            runtime.discard(container, true).await?;
            runtime.deploy_image(spec.deploy, spec.image.id).await?;
        }
        Ok(())
    }
}

async fn isolate(known: &Known) -> Result<(), Setback> {
    let Some(isolation) = &known.isolation else { return Ok(()) };
    isolation.enforce().await.map_err(|error| Setback::certain(chain(&error)))
}

fn check(known: &Known, container: ContainerId, spec: &Spec) -> Result<(), Setback> {
    match known.mismatch(spec) {
        Some(what) => Err(Setback::certain(format!("the {what} in its specification differs from the ledger's"))),
        None if spec.deploy.container != container => Err(Setback::certain("the specification is another container's")),
        None => Ok(()),
    }
}
