//! The runtime's part of a Pod's lifecycle: defers cold starts until the init containers have run, and runs probes and hooks.
//!
//! Invariant: in a Pod with init containers only [`PodOps::start_in_turn`] starts a process. Any other start, such as a
//! deployment's, a takeover's or a reboot's, leaves its container stopped and waiting. A restore is no start.

mod request;
mod run;
mod store;

use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use godwit_dataplane::BRIDGE;
use godwit_kube::Template;
use godwit_kube::lifecycle::{ContainerLifecycle, Handler};
use godwit_options::clock::now;
use godwit_options::{Role, RunOptions};
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use request::PodEndpoint;
pub use run::{MemberRun, PodProgress, PodRun, RunExit, RunStage, RunStop, RunWarning, StopStep};
pub use store::PodRuns;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::Containers;
use crate::blocking::{QUICK, SLOW, within};
use crate::engine::Container;
use crate::exec::{ExecSession, ExecSpec, head_of};
use crate::{Answer, ErrorKind, LogStream, Logs, State};

/// The longest time by which a `preStop` hook delays a stateless move or `godwit stop`.
const BRIEF_HOOK: Duration = Duration::from_secs(10);

/// The result of a probe's test or of a hook, with the reason of a failure.
pub type Verdict = Result<(), String>;

/// The operations by which the daemon runs a Pod's members.
pub trait PodOps: Send + Sync {
    /// Starts a stopped member, unless it has started or ended since the caller has `seen` it.
    fn start_in_turn(&self, container: ContainerId, seen: PodRun) -> Answer<'_, ()>;

    /// Runs a probe's test or a hook. An error, as for a container that is frozen, says nothing about its health.
    fn run_handler(&self, container: ContainerId, handler: Handler, limit: Duration) -> Answer<'_, Verdict>;

    /// Sends a running member its stop signal, or SIGKILL.
    fn signal_member(&self, container: ContainerId, kills: bool) -> Answer<'_, ()>;

    /// A member's output, with each line's time and a space before it.
    fn timed_logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream>;
}

/// The probes and hooks of a Pod's member; none for any other container.
pub fn lifecycle_of(options: &RunOptions) -> Result<Option<ContainerLifecycle>, ErrorKind> {
    let pod = options.pod.as_ref().filter(|_| options.pod_member.is_some());
    let read = pod.map(|pod| Template::parse(&pod.template)?.lifecycle());
    read.transpose().map_err(|why| godwit_kube::Error::Refused(why).into())
}

impl PodOps for Containers {
    fn start_in_turn(&self, container: ContainerId, seen: PodRun) -> Answer<'_, ()> {
        let start = async move {
            let found = self.expect(container).await?;
            let is_due = self.pod_runs().get(container).is_some_and(|one| one.run.continues(&seen));
            match found.state {
                _ if self.is_frozen(container) => Err(ErrorKind::Frozen),
                State::Ended { .. } if is_due => {
                    self.start_now(container, &found).await?;
                    self.mark_running(&found.spec()?).await
                }
                _ => Err(ErrorKind::StillRunning),
            }
        };
        Box::pin(within("start", Some(container), SLOW, start))
    }

    fn run_handler(&self, container: ContainerId, handler: Handler, limit: Duration) -> Answer<'_, Verdict> {
        Box::pin(within("probe", Some(container), SLOW + limit, self.handle(container, handler, scaled(limit))))
    }

    fn signal_member(&self, container: ContainerId, kills: bool) -> Answer<'_, ()> {
        let signal = async move {
            self.unpause(container).await?;
            self.engine.signal(&self.expect_awake(container).await?, kills).await
        };
        Box::pin(within("stop", Some(container), QUICK, signal))
    }

    fn timed_logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream> {
        Box::pin(within("read the logs of", Some(container), QUICK, self.log_stream(container, logs, true)))
    }
}

impl Containers {
    pub(super) const fn pod_runs(&self) -> PodRuns<'_> {
        PodRuns(&self.config)
    }

    /// Has a Pod's member wait for its turn in place of a start. False if the container is to be started at once.
    pub(super) async fn defer_start(&self, container: ContainerId, found: &Container) -> Result<bool, ErrorKind> {
        let runs = self.pod_runs();
        let Some(own) = runs.get(container) else { return Ok(false) };
        let deploy = found.spec()?.deploy;
        let (members, mut is_cold) = (self.members_with(&deploy), true);
        for &member in &members {
            is_cold &= self.find(member).await?.is_none_or(|found| found.state != State::Running);
        }
        let is_ordered =
            deploy.options.pod_member.iter().flat_map(|member| &member.containers).any(|one| one.role != Role::Main);
        let is_done = own.run.stage == RunStage::Done || runs.progress(&members).is_over();
        if is_ordered && is_cold {
            runs.rewind(&members).await?;
        } else if !is_done {
            runs.update(container, |run| run.enter(RunStage::Waiting)).await?;
        }
        if (is_ordered || is_done) && found.state == State::Prepared {
            self.set_stopped_flag(container, 0)?;
        }
        Ok(is_ordered || is_done)
    }

    /// Starts a new container. A Pod's member whose command does not start is deployed all the same, and left waiting: as with a
    /// kubelet, its restart policy decides what follows.
    pub(super) async fn start_new(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        match self.start_fenced(container, found).await {
            Err(ErrorKind::Command(_)) if self.pod_runs().get(container).is_some() => {
                self.set_stopped_flag(container, RunExit::START_ERROR.into())
            }
            started => started,
        }
    }

    /// Notes the start of a Pod's member. After a failure the daemon does, when it sees the member run.
    pub(super) async fn note_member_start(&self, container: ContainerId) {
        if self.pod_runs().get(container).is_some() {
            drop(self.pod_runs().update(container, |run| run.begin(now())).await);
        }
    }

    /// Runs the `preStop` hooks of those containers that are a Pod's running members, before the engine stops them.
    pub(super) async fn run_pre_stop(&self, containers: &[ContainerId]) {
        let run = |container: ContainerId| async move {
            self.pod_runs().get(container).filter(|one| one.run.stop.is_none())?;
            let spec = self.expect(container).await.ok()?.spec().ok()?;
            let lifecycle = lifecycle_of(&spec.deploy.options).ok()??;
            self.handle(container, lifecycle.pre_stop?, lifecycle.grace.min(BRIEF_HOOK)).await.ok()
        };
        join_all(containers.iter().copied().map(run)).await;
    }

    /// A container that runs, and is neither frozen nor paused.
    pub(super) async fn expect_awake(&self, container: ContainerId) -> Result<Container, ErrorKind> {
        let found = self.expect(container).await?;
        match found.state {
            _ if self.is_frozen(container) || self.fences.is_paused(container) => Err(ErrorKind::Frozen),
            State::Running => Ok(found),
            _ => Err(ErrorKind::NotRunning),
        }
    }

    async fn handle(&self, container: ContainerId, handler: Handler, limit: Duration) -> Result<Verdict, ErrorKind> {
        let address = self.expect_awake(container).await?.spec()?.deploy.address.0;
        let pod = PodEndpoint { address, device: BRIDGE };
        let verdict = match handler {
            Handler::Exec(command) => self.run_command(container, command, Vec::new(), limit).await?,
            Handler::Http { port, path, is_tls, headers } => {
                in_time(limit, pod.get(port, &path, is_tls, headers)).await
            }
            Handler::Tcp(port) => in_time(limit, pod.connect(port)).await.map(drop),
            Handler::Grpc(port, service) => in_time(limit, pod.check_grpc(port, &service)).await,
            Handler::Sleep(span) => {
                sleep(span.min(limit)).await;
                Ok(())
            }
        };
        if verdict.is_err() {
            self.expect_awake(container).await?;
            // A checkpoint may have frozen it.
            drop(self.fences.pausing.try_lock().map_err(|_| ErrorKind::Frozen)?);
        }
        Ok(verdict)
    }

    pub(super) async fn run_command(
        &self,
        container: ContainerId,
        command: Vec<String>,
        env: Vec<String>,
        limit: Duration,
    ) -> Result<Verdict, ErrorKind> {
        let spec = ExecSpec { command, env, user: None, workdir: None, stdin: false, terminal: None };
        let turn = self.sessions.turn(container).await;
        let ExecSession { stdout, stderr, mut process, .. } = match self.exec_in(container, spec, turn).await {
            Ok(session) => session,
            Err(ErrorKind::Program { reason, .. }) => return Ok(Err(format!("its command does not start: {reason}"))),
            Err(cause) => return Err(cause),
        };
        let (mut answer, verdict) = oneshot::channel();
        // A task of its own ends the session in order, also if the caller gives up because a handoff begins.
        tokio::spawn(async move {
            let ended = async {
                let errors = OptionFuture::from(stderr.map(head_of));
                match tokio::join!(process.wait(), head_of(stdout), errors) {
                    (0, ..) => Ok(()),
                    (code, output, errors) => Err(format!("exit code {code}. {}{output}", errors.unwrap_or_default())),
                }
            };
            let verdict = tokio::select! {
                verdict = in_time(limit, ended) => verdict,
                () = answer.closed() => Ok(()),
            };
            process.end().await;
            drop(answer.send(verdict));
        });
        verdict.await.map_err(|_| ErrorKind::NotRunning)
    }
}

async fn in_time<T>(limit: Duration, work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(format!("timed out after {} s", limit.as_secs())))
}
