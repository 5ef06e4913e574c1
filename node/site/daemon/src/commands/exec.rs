//! Both sides of an exec session.
//!
//! A process that was started from outside cannot migrate, so a handoff takes precedence: no session starts while its container
//! has an open offer, and the running ones are ended once the offer has a winner, before anything is copied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target, unexpected};
use godwit_api::view::{Base64, Exec, ExecInput, ExecOutput};
use godwit_containers::ErrorKind;
use godwit_containers::exec::{ExecSession, ExecSpec, Terminal};
use godwit_containers::traits::ContainerRuntime;
use godwit_daemon_core::activity::{Claim, Request};
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::problem::{engine, privileged, stopping};
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::remote::{QUEUE_MAX, Session};
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::Commands;

/// The maximum number of exec sessions per container. Each is a runc process of some megabytes.
const SESSIONS_MAX: u32 = 16;

/// How long a handoff waits for the end of the sessions. After that its preflight check refuses the container.
const ENDING: Duration = Duration::from_secs(10);

/// Ctrl-D, with which a terminal signals the end of the input.
const END_OF_FILE: u8 = 4;

/// The exec sessions in this site's containers.
#[derive(Default)]
pub(crate) struct ExecSessions(BTreeMap<ContainerId, (Arc<Semaphore>, CancellationToken)>);

/// An exec session's slot and cancellation token, held until the session's processes are gone.
pub(super) struct Ticket {
    _claim: Claim,
    _permit: OwnedSemaphorePermit,
    pub handoff: CancellationToken,
}

impl ExecSessions {
    fn admit(&mut self, core: &LoopCore, claim: Claim) -> Result<Ticket, ApiProblem> {
        let container = claim.container;
        // A handoff that has begun since the claim would not end this session.
        core.check(&container, Request::Access)?;
        self.0.retain(|_, (permits, _)| Arc::strong_count(permits) > 1);
        let fresh = || (Arc::new(Semaphore::new(SESSIONS_MAX as usize)), CancellationToken::new());
        let (permits, handoff) = self.0.entry(container).or_insert_with(fresh);
        let permit = Arc::clone(permits).try_acquire_owned().map_err(|_| {
            ApiProblem::new(Kind::Conflict, format!("the container has {SESSIONS_MAX} exec sessions"))
                .remedy("end one of them")
        })?;
        Ok(Ticket { _claim: claim, _permit: permit, handoff: handoff.clone() })
    }

    /// Ends a container's exec sessions, and blocks its task queue until they are gone, for at most [`ENDING`].
    pub fn end(&mut self, core: &mut LoopCore, container: ContainerId) {
        let Some((permits, handoff)) = self.0.remove(&container) else { return };
        handoff.cancel();
        core.queue_for(container, async move {
            drop(tokio::time::timeout(scaled(ENDING), permits.acquire_many(SESSIONS_MAX)).await);
        });
    }
}

impl Commands {
    /// The caller's side: starts an operation that has the frames of an exec session, and returns its output.
    pub(crate) async fn session(
        &self,
        target: Target,
        caller: Caller,
        operation: Operation,
        input: mpsc::Receiver<ExecInput>,
    ) -> Result<mpsc::Receiver<ExecOutput>, ApiProblem> {
        // The owner may grant more than this site does, and the container could bring the session's changes here.
        let admission = self.context.admission();
        if let Target::Container(container) = target
            && admission.is_admins(&container)
        {
            admission.check(&Way::Exec(Principal::Local(caller.clone())), &container).map_err(privileged)?;
        }
        let (session, first) = self.remote.start(target, &caller, operation).await?;
        if first != Frame::Started {
            return Err(unexpected());
        }
        let ((output, receiver), remote) = (mpsc::channel(QUEUE_MAX), Arc::clone(&self.remote));
        tokio::spawn(async move {
            tokio::select! {
                () = output.closed() => {}
                () = pass_input(input, session.input.clone()) => {}
                last = pass_output(&remote, session, &output) => drop(output.send(last).await),
            }
        });
        Ok(receiver)
    }

    pub(super) async fn ticket(&self, claim: Claim) -> Result<Ticket, ApiProblem> {
        self.event_loop.ask(move |sessions, core| sessions.admit(core, claim)).await?
    }

    /// The owner's side: runs a session, and returns its last frame.
    pub(super) async fn run_exec(
        &self,
        container: ContainerId,
        exec: Exec,
        inputs: mpsc::Receiver<ExecInput>,
        out: &mpsc::Sender<Frame>,
    ) -> Result<Frame, ApiProblem> {
        exec.check()?;
        let spec = ExecSpec {
            command: exec.command.into_inner(),
            env: exec.env.into_inner(),
            user: exec.user.map(|user| user.to_string()),
            workdir: exec.workdir.map(|path| path.to_string()),
            stdin: exec.stdin,
            terminal: exec.terminal.map(|size| (size.rows, size.columns)),
        };
        let ticket = self.ticket(self.lifecycle.claim(container, Request::Exec).await?).await?;
        // Spawn a task, because a session that is cancelled while it starts must still find and kill its process.
        let session = run(self.context.runtime.clone(), container, spec, ticket, inputs, out.clone());
        tokio::spawn(session).await.map_err(|_| stopping())?.map(Frame::Exec)
    }
}

/// Forwards the caller's input to the session. Never returns, because the session outlives its input.
async fn pass_input(mut from: mpsc::Receiver<ExecInput>, to: mpsc::Sender<ExecInput>) {
    while let Some(input) = from.recv().await {
        drop(to.send(input).await);
    }
    std::future::pending().await
}

/// Forwards a session's output to the caller, and returns the final item: the exit code or an error.
async fn pass_output(
    remote: &godwit_daemon_core::remote::Remote,
    mut session: Session,
    output: &mpsc::Sender<ExecOutput>,
) -> ExecOutput {
    loop {
        match session.next().await {
            Ok(Frame::Exec(last @ (ExecOutput::Exit { .. } | ExecOutput::Error { .. }))) => return last,
            // The session has changed the ledger, and ends once this site sees that.
            Ok(answer @ Frame::Answer { .. }) => drop(remote.answer_in::<()>(answer).await),
            Ok(Frame::Exec(item)) => drop(output.send(item).await),
            Ok(_) => return ExecOutput::Error { problem: unexpected() },
            Err(problem) => return ExecOutput::Error { problem },
        }
    }
}

async fn run(
    runtime: Arc<dyn ContainerRuntime>,
    container: ContainerId,
    spec: ExecSpec,
    ticket: Ticket,
    inputs: mpsc::Receiver<ExecInput>,
    out: mpsc::Sender<Frame>,
) -> Result<ExecOutput, ApiProblem> {
    let started = runtime.exec(container, spec).await.map_err(|error| match error.cause {
        ErrorKind::NotRunning => engine(error).remedy("`godwit start` starts a stopped container"),
        ErrorKind::Program { .. } => {
            engine(error).remedy("check that the container has the program, the user and the directory")
        }
        _ => engine(error),
    });
    let ExecSession { stdin, stdout, stderr, terminal, mut process } = started?;
    drop(out.send(Frame::Started).await);
    let exited = async {
        let stdout = copy(Some(stdout), |data| ExecOutput::Stdout { data }, &out);
        let stderr = copy(stderr, |data| ExecOutput::Stderr { data }, &out);
        tokio::join!(process.wait(), stdout, stderr).0
    };
    let last = tokio::select! {
        code = exited => ExecOutput::Exit { code },
        () = ticket.handoff.cancelled() => {
            let problem = ApiProblem::new(Kind::Conflict, "the command was killed, because the container is migrating");
            ExecOutput::Error { problem: problem.remedy("run it again when `godwit ps` shows the container as running") }
        }
        () = feed(inputs, stdin, terminal) => ExecOutput::Error { problem: stopping() },
        () = out.closed() => ExecOutput::Error { problem: stopping() },
    };
    process.end().await;
    drop(ticket);
    Ok(last)
}

async fn copy(from: Option<pipe::Receiver>, item: fn(Base64) -> ExecOutput, out: &mpsc::Sender<Frame>) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; Base64::CHUNK];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        drop(out.send(Frame::Exec(item(Base64(buffer[..length].to_vec())))).await);
    }
}

/// Passes stdin data and terminal resizes to the command, until the caller disconnects.
async fn feed(mut inputs: mpsc::Receiver<ExecInput>, mut stdin: Option<pipe::Sender>, terminal: Option<Terminal>) {
    while let Some(input) = inputs.recv().await {
        match (input, &mut stdin, &terminal) {
            // Ignore write errors: the command may have closed its stdin.
            (ExecInput::Stdin { data }, Some(stdin), _) => drop(stdin.write_all(&data.0).await),
            (ExecInput::Eof, _, _) => {
                if let Some(mut stdin) = stdin.take().filter(|_| terminal.is_some()) {
                    drop(stdin.write_all(&[END_OF_FILE]).await);
                }
            }
            (ExecInput::Resize { size }, _, Some(terminal)) => terminal.resize(size.rows, size.columns),
            _ => {}
        }
    }
}
