//! Runs a process in a container with `runc exec`, which works below both engines.
//!
//! Docker's API can neither signal nor end such a process. Here runc is a child of this process, relays the standard streams,
//! and exits with the process's status. Each session has a directory in `run_dir/exec`, by which the next start of godwit
//! ends the sessions that a crash has left.
//!
//! Invariant: no process of a session outlives it, unless it has detached itself with setsid(2). Such a process becomes a child
//! of the container's first process, and migrates with it.

mod pause;
mod processes;
mod terminal;

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use godwit_os::deadline::scaled;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use oci_spec::runtime::Process as OciProcess;
pub(super) use pause::{Pauses, SessionWatch, Turn};
use processes::Processes;
use tempfile::TempDir;
pub use terminal::Terminal;
use tokio::io::{AsyncReadExt, copy, sink};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::ErrorKind;

/// The directory of all sessions, in `run_dir`.
const SESSIONS: &str = "exec";

/// In a session's directory: the process id of its leader, which runc writes once the command runs.
const PID: &str = "pid";

/// In a session's directory: a symbolic link whose target names the container's PID namespace.
const NAMESPACE: &str = "namespace";

/// The interval at which the start of the command is polled.
const STARTING: Duration = Duration::from_millis(5);

/// The interval at which the leader's exit is polled, and the time that its children then get to detach.
const GRACE: Duration = Duration::from_millis(250);

/// runc reaps a killed leader and exits within milliseconds.
const REAPING: Duration = Duration::from_secs(2);

/// The most bytes of each of a failed check's two outputs in its explanation.
const OUTPUT_MAX: u64 = 300;

/// A command to run in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecSpec {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `NAME=value` each, in addition to the container's environment.
    pub env: Vec<String>,
    /// `USER[:GROUP]`, by name or number; the container's user if absent.
    pub user: Option<String>,
    /// The working directory; the container's if absent.
    pub workdir: Option<String>,
    /// Whether the process gets a standard input.
    pub stdin: bool,
    /// The rows and columns of its terminal, if it gets one.
    pub terminal: Option<(u16, u16)>,
}

/// A running container, as runc knows it.
pub(super) struct RuncContainer {
    /// runc's `--root`.
    pub records: PathBuf,
    pub id: String,
    /// Its first process.
    pub init: u32,
}

/// A command that runs in a container.
#[derive(Debug)]
pub struct ExecSession {
    /// Its standard input, if it has one.
    pub stdin: Option<pipe::Sender>,
    /// Its standard output, or its terminal. A terminal ends with an error.
    pub stdout: pipe::Receiver,
    /// Its standard error, unless it has a terminal.
    pub stderr: Option<pipe::Receiver>,
    /// Its terminal, if it has one.
    pub terminal: Option<Terminal>,
    /// The process itself.
    pub process: ExecProcess,
}

/// The processes of a session. Dropping it kills them.
#[derive(Debug)]
pub struct ExecProcess {
    runc: Child,
    directory: TempDir,
    has_ended: bool,
    /// Delays a dump of the container while the session is young.
    turn: Option<AbortOnDropHandle<()>>,
}

/// Starts `process` in a container, and returns once its program runs.
pub(super) async fn start(
    run: &Path,
    container: &RuncContainer,
    process: &OciProcess,
    spec: &ExecSpec,
    turn: Turn,
) -> Result<ExecSession, ErrorKind> {
    let sessions = run.join(SESSIONS);
    let directory = prepare(&sessions, container, process).map_err(ErrorKind::io("prepare a session in", &sessions))?;
    let failed = |reason: String| ErrorKind::Program { program: "runc", reason };
    let mut session = spawn(directory, container, spec).map_err(|error| failed(error.to_string()))?;
    let ExecProcess { runc, directory, .. } = &mut session.process;
    loop {
        let has_exited = timeout(STARTING, runc.wait()).await.is_ok();
        if directory.path().join(PID).exists() {
            session.process.turn = Some(turn.expire());
            return Ok(session);
        }
        if has_exited {
            return Err(failed(last_error(&directory.path().join("log"))));
        }
    }
}

fn prepare(sessions: &Path, container: &RuncContainer, process: &OciProcess) -> io::Result<TempDir> {
    use std::os::unix::fs::{PermissionsExt, symlink};

    fs::create_dir_all(sessions)?;
    // The environment may hold secrets.
    let directory = tempfile::Builder::new().permissions(fs::Permissions::from_mode(0o700)).tempdir_in(sessions)?;
    symlink(processes::namespace_of(container.init.cast_signed())?, directory.path().join(NAMESPACE))?;
    fs::write(directory.path().join("process.json"), serde_json::to_vec(process)?)?;
    Ok(directory)
}

fn spawn(directory: TempDir, container: &RuncContainer, spec: &ExecSpec) -> io::Result<ExecSession> {
    let file = |name| directory.path().join(name);
    // Our OCI runtime becomes runc, with the clocks of a restored container.
    let mut command = Command::new(super::oci_runtime::program().unwrap_or_else(|| "runc".into()));
    command.arg("--root").arg(&container.records).args(["--log-format", "json", "--log"]).arg(file("log"));
    command.args(["exec", "--process"]).arg(file("process.json")).arg("--pid-file").arg(file(PID)).arg(&container.id);
    command.process_group(0).kill_on_drop(true);
    let (stdin, stdout, stderr, master) = match spec.terminal {
        Some(size) => {
            let (master, slave) = terminal::open(size)?;
            command.stdin(slave.try_clone()?).stdout(slave.try_clone()?).stderr(slave);
            let stdin = pipe::Sender::from_owned_fd_unchecked(master.try_clone()?)?;
            (stdin, pipe::Receiver::from_owned_fd_unchecked(master.try_clone()?)?, None, Some(master))
        }
        None => {
            let [(input, stdin), (stdout, output), (stderr, errors)] = [io::pipe()?, io::pipe()?, io::pipe()?];
            command.stdin(if spec.stdin { input.into() } else { Stdio::null() }).stdout(output).stderr(errors);
            let receiver = |end: io::PipeReader| pipe::Receiver::from_owned_fd(OwnedFd::from(end));
            (pipe::Sender::from_owned_fd(OwnedFd::from(stdin))?, receiver(stdout)?, Some(receiver(stderr)?), None)
        }
    };
    let runc = command.spawn()?;
    let terminal = master.zip(runc.id()).map(|(master, runc)| Terminal::new(master, runc));
    let process = ExecProcess { runc, directory, has_ended: false, turn: None };
    Ok(ExecSession { stdin: spec.stdin.then_some(stdin), stdout, stderr, terminal, process })
}

/// Reads a pipe to its end, and returns the beginning.
pub async fn head_of(mut pipe: pipe::Receiver) -> String {
    let mut head = Vec::new();
    drop((&mut pipe).take(OUTPUT_MAX).read_to_end(&mut head).await);
    drop(copy(&mut pipe, &mut sink()).await);
    String::from_utf8_lossy(&head).into_owned()
}

/// The last message of runc's JSON log.
fn last_error(log: &Path) -> String {
    let log = fs::read_to_string(log).unwrap_or_default();
    let message = |line: &str| Some(serde_json::from_str::<serde_json::Value>(line).ok()?["msg"].as_str()?.to_owned());
    log.lines().rev().find_map(message).unwrap_or_else(|| "it exited before the command started".to_owned())
}

impl ExecProcess {
    /// Waits for the command's exit code: 128 + N after signal N. The session's output must be read meanwhile.
    pub async fn wait(&mut self) -> u8 {
        let processes = Processes::of(self.directory.path());
        let status = tokio::select! {
            status = self.runc.wait() => status,
            // runc waits for the end of the output, which a background process may hold open.
            () = end_with_leader(processes.clone()) => self.runc.wait().await,
        };
        end_with_leader(processes).await;
        status.ok().and_then(|status| u8::try_from(status.code()?).ok()).unwrap_or(u8::MAX)
    }

    /// Kills the session's processes, and returns when they are gone.
    pub async fn end(mut self) {
        if let Some(processes) = Processes::of(self.directory.path()) {
            drop(tokio::task::spawn_blocking(move || processes.kill()).await);
        }
        if timeout(scaled(REAPING), self.runc.wait()).await.is_err() {
            drop(self.runc.kill().await);
        }
        drop(self.turn.take());
        self.has_ended = true;
    }
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        if !self.has_ended
            && let Some(processes) = Processes::of(self.directory.path())
        {
            processes.kill();
        }
    }
}

/// Waits for the leader's exit, and kills the processes that it has left.
async fn end_with_leader(processes: Option<Processes>) {
    let Some(processes) = processes else { return };
    while processes.leader_runs() {
        sleep(GRACE).await;
    }
    let end = move || {
        if !processes.list().is_empty() {
            std::thread::sleep(GRACE);
            processes.kill();
        }
    };
    drop(tokio::task::spawn_blocking(end).await);
}

/// Ends the sessions of an earlier process, which would keep their containers from migrating. Blocks.
pub(super) fn end_leftovers(run: &Path) {
    for directory in fs::read_dir(run.join(SESSIONS)).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if let Some(processes) = Processes::of(&directory) {
            processes.kill();
        }
        drop(godwit_os::disk::remove_tree(directory));
    }
}

/// Kills the session of a process that runc has started in a container. Blocks.
pub(super) fn end_session(leader: i32) {
    Processes::led_by(leader).iter().for_each(Processes::kill);
}

/// Sends a signal to a process that may have exited.
fn signal(pid: i32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid), signal);
}
