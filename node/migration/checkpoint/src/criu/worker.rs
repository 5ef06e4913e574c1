//! One `criu swrk` process: starts it, exchanges RPC messages with it, and ends it.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use nix::sys::socket::{Shutdown, shutdown};
use rustix::process::{Pid, Signal, kill_process_group};

use super::rpc::{CGROUPS_IGNORE, InheritFd, Kind, NETWORK_LOCK_SKIP, Options, Request, Response};
use super::socket::{Answer, any_readable, hear, pair, readable, say};
use super::tree::{Tree, pidfd};
use super::{Criu, Error, log};

/// Time for CRIU to exit after its socket is closed, which it notices at its next notification. A healthy CRIU needs tens of
/// milliseconds. After this time it is killed, which breaks the connections of a dumped process.
const GRACE: Duration = Duration::from_secs(2);

/// Time for CRIU to exit after SIGKILL. If it takes longer, it is blocked in the kernel.
const KILLED: Duration = Duration::from_secs(2);

/// CRIU's log level: errors only, because a full log costs milliseconds.
const LOG_LEVEL: i32 = 1;

/// A descriptor that stands for an external resource of the restored tasks, such as a network namespace or a pipe.
#[derive(Debug)]
pub struct Inherit {
    /// The resource's name in the images, such as `pipe:[4711]`, or the key that the dump gave it.
    pub key: String,
    /// The descriptor that replaces the resource on this host.
    pub fd: OwnedFd,
}

/// A `criu swrk` process, which serves one request. Dropping this ends the process.
#[derive(Debug)]
pub struct Worker {
    child: Child,
    /// Our end of the RPC socket; `None` once it is closed.
    socket: Option<OwnedFd>,
    process: OwnedFd,
    inherit: Vec<Inherit>,
    log: PathBuf,
    /// CRIU's exit status, once it is reaped.
    over: Option<ExitStatus>,
    spared: bool,
    pub(super) mount_context: Option<String>,
}

/// The open images and work directories of a request. CRIU reopens both through `/proc` before it does anything else.
#[derive(Debug)]
pub(super) struct Directories {
    images: File,
    work: File,
}

impl Directories {
    pub(super) fn open(images: &Path, work: &Path) -> Result<Self, Error> {
        let open = |dir: &Path| {
            let file = File::open(dir).and_then(|file| match file.metadata()?.is_dir() {
                true => Ok(file),
                false => Err(io::ErrorKind::NotADirectory.into()),
            });
            file.map_err(|source| Error::Folder { folder: dir.into(), source })
        };
        Ok(Self { images: open(images)?, work: open(work)? })
    }

    /// The options that a dump and its restore share.
    pub(super) fn options(&self, log_file: &str, lazy: bool, external: &[String]) -> Options {
        Options {
            images_dir_fd: self.images.as_raw_fd(),
            work_dir_fd: Some(self.work.as_raw_fd()),
            log_file: Some(log_file.into()),
            log_level: Some(LOG_LEVEL),
            notify_scripts: Some(true),
            lazy_pages: Some(lazy),
            tcp_established: Some(true),
            link_remap: Some(true),
            file_locks: Some(true),
            ext_unix_sk: Some(true),
            external: external.to_vec(),
            manage_cgroups_mode: Some(CGROUPS_IGNORE),
            network_lock: Some(NETWORK_LOCK_SKIP),
            ..Options::default()
        }
    }
}

impl Worker {
    pub(super) fn start(criu: &Criu, inherit: Vec<Inherit>) -> Result<Self, Error> {
        Self::start_with(criu, inherit, &[], [])
    }

    /// Starts CRIU with extra environment variables, and extra `descriptors` that it inherits under the same numbers.
    pub(super) fn start_with(
        criu: &Criu,
        inherit: Vec<Inherit>,
        descriptors: &[RawFd],
        environment: impl IntoIterator<Item = (&'static str, String)>,
    ) -> Result<Self, Error> {
        let program = criu.program();
        let namespaces: io::Result<Vec<File>> = criu.namespaces().iter().map(File::open).collect();
        let namespaces = namespaces.map_err(Error::system("open CRIU's namespaces"))?;
        let (ours, theirs) = pair().map_err(Error::system("create a socket for CRIU"))?;
        let mut command = Command::new(program);
        command.arg("swrk").arg(theirs.as_raw_fd().to_string()).process_group(0);
        // Ignore the host's CRIU configuration files, which must not affect the dump.
        command.arg("--no-default-config").env_remove("CRIU_CONFIG_FILE");
        command.args(criu.has_baseline.then_some("--cpu-cap=none"));
        command.envs(criu.own_plugins().map(|plugins| ("CRIU_LIBS_DIR", plugins)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).envs(environment);
        let mut kept: Vec<RawFd> = inherit.iter().map(|inherit| inherit.fd.as_raw_fd()).collect();
        kept.push(theirs.as_raw_fd());
        kept.extend(descriptors);
        let dropped = criu.dropped;
        // SAFETY: between fork and exec the closure makes system calls only, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                namespaces.iter().try_for_each(|namespace| enter(namespace.as_raw_fd()))?;
                (0..u64::BITS).filter(|number| dropped >> number & 1 != 0).try_for_each(drop_capability)?;
                kept.iter().try_for_each(|fd| keep_over_exec(*fd))
            })
        };
        let mut child = command.spawn().map_err(|source| Error::Start { program: program.into(), source })?;
        match pidfd(child.id()) {
            Ok(process) => Ok(Self {
                child,
                socket: Some(ours),
                process,
                inherit,
                log: PathBuf::new(),
                over: None,
                spared: false,
                mount_context: None,
            }),
            Err(source) => {
                let _ = child.kill();
                let _ = child.wait();
                Err(Error::System { action: "open a pidfd of CRIU", source })
            }
        }
    }

    /// The SELinux context for the file systems that a restore mounts, in place of the one they had at the source.
    #[must_use]
    pub fn with_mount_context(mut self, context: Option<String>) -> Self {
        self.mount_context = context;
        self
    }

    /// CRIU's pid. Restored tasks inherit the cgroups of this process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The `inherit_fd` options of a restore. CRIU has inherited the descriptors under the same numbers.
    pub(super) fn inherited(&self) -> Vec<InheritFd> {
        self.inherit.iter().map(|it| InheritFd { key: it.key.clone(), fd: it.fd.as_raw_fd() }).collect()
    }

    /// Sets the log from which later errors take their reason, and deletes any stale file at that path.
    pub(super) fn explain_by(&mut self, log: PathBuf) {
        let _ = std::fs::remove_file(&log);
        self.log = log;
    }

    pub(super) fn send(&mut self, action: &'static str, request: &Request) -> Result<(), Error> {
        let sent = match &self.socket {
            Some(socket) => say(socket.as_fd(), request),
            None => Err(io::ErrorKind::NotConnected.into()),
        };
        sent.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset | io::ErrorKind::NotConnected => {
                Error::Gone { action, reason: log::reason(&self.log, None) }
            }
            _ => Error::System { action: "send a request to CRIU", source: error },
        })
    }

    /// Replies to a notification: success lets CRIU continue, and failure makes it roll back.
    pub(super) fn acknowledge(&mut self, action: &'static str, success: bool) -> Result<(), Error> {
        self.send(action, &Request { kind: Kind::Notify.into(), notify_success: Some(success), ..Request::default() })
    }

    /// Waits for CRIU's next notification or final response.
    pub(super) fn answer(&mut self, action: &'static str, deadline: Instant) -> Result<Answer, Error> {
        self.answer_unless(None, action, deadline)
    }

    /// As [`answer`](Self::answer), but fails with [`Error::CalledOff`] if `other` becomes readable first.
    fn answer_unless(
        &mut self,
        other: Option<BorrowedFd<'_>>,
        action: &'static str,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let gone = || Error::Gone { action, reason: log::reason(&self.log, None) };
        let Some(socket) = &self.socket else { return Err(gone()) };
        // Poll the pidfd too: if CRIU is killed, half-restored tasks keep its end of the socket open indefinitely.
        let speaks: Vec<_> = [socket.as_fd(), self.process.as_fd()].into_iter().chain(other).collect();
        let spoke = any_readable(&speaks, Some(deadline));
        match spoke.and_then(|_| hear::<Response>(socket.as_fd(), Some(Instant::now()))) {
            Ok(Some(response)) => Answer::try_from(response).map_err(|what| Error::Garbled { what }),
            Ok(None) => Err(gone()),
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Err(match (self.lives(), other.is_some_and(says)) {
                    (false, _) => gone(),
                    (true, true) => Error::CalledOff { action },
                    (true, false) => Error::Late { action, reason: log::reason(&self.log, None) },
                })
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Error::Garbled { what: error.to_string() }),
            Err(source) => Err(Error::System { action: "read CRIU's response", source }),
        }
    }

    /// Acknowledges notifications until CRIU reaches `point`, or finishes successfully if that is `None`. Returns the pid in that
    /// notification, if any. Fails with [`Error::CalledOff`] if `unless` becomes readable first.
    pub(super) fn run_to(
        &mut self,
        point: Option<&str>,
        unless: Option<BorrowedFd<'_>>,
        action: &'static str,
        deadline: Instant,
    ) -> Result<Option<i32>, Error> {
        loop {
            match self.answer_unless(unless, action, deadline)? {
                Answer::Notified { script, pid } if point == Some(script.as_str()) => return Ok(pid),
                Answer::Notified { .. } => self.acknowledge(action, true)?,
                Answer::Done(response) if response.success && point.is_none() => return Ok(None),
                Answer::Done(response) => return Err(self.refused(action, &response)),
            }
        }
    }

    /// Builds the error for a failed request from CRIU's log and response.
    pub(super) fn refused(&self, action: &'static str, response: &Response) -> Error {
        Error::Refused { action, reason: log::reason(&self.log, response.cr_errmsg.as_deref()) }
    }

    /// Whether CRIU is still running.
    pub(super) fn lives(&self) -> bool {
        self.over.is_none() && !readable(&self.process, Some(Instant::now())).unwrap_or(false)
    }

    /// Whether CRIU died of a signal, in which case it has cleaned up nothing.
    pub(super) fn was_killed(&self) -> bool {
        self.over.is_some_and(|status| status.signal().is_some())
    }

    /// Waits for CRIU to exit, and reaps it. Returns false at the deadline.
    pub(super) fn wait(&mut self, deadline: Instant) -> bool {
        if self.over.is_none() && readable(&self.process, Some(deadline)).unwrap_or(false) {
            if !self.spared {
                self.kill_group();
            }
            self.over = self.child.wait().ok();
        }
        self.over.is_some()
    }

    /// Keeps cleanup from killing CRIU and its process group: the restored tasks may be running, and are still its children.
    pub(super) fn spare(&mut self) {
        self.spared = true;
    }

    /// Closes the RPC socket, so that CRIU rolls back and exits. Kills it and its helpers after `GRACE`, unless it is spared.
    pub(super) fn end(&mut self) {
        self.end_with(|| {});
    }

    /// As [`end`](Self::end), and calls `before_kill` if CRIU has to be killed.
    pub(super) fn end_with(&mut self, before_kill: impl FnOnce()) {
        self.hang_up();
        match self.wait(Instant::now() + scaled(GRACE)) {
            true => {}
            false if self.spared => tracing::error!(criu.pid = self.child.id(), "CRIU did not exit after a restore"),
            false => {
                // CRIU would otherwise swallow a signal that its tasks are sent, and exit.
                let _ = rustix::process::pidfd_send_signal(&self.process, Signal::STOP);
                before_kill();
                self.kill();
            }
        }
    }

    /// Kills CRIU and its descendants: the helpers of a dump, or the unfinished tasks of a restore.
    pub(super) fn kill(&mut self) {
        if self.over.is_some() {
            return;
        }
        let below = Tree::below(self.child.id());
        let _ = self.child.kill();
        if let Ok(below) = below {
            below.kill();
        }
        if !self.wait(Instant::now() + scaled(KILLED)) {
            tracing::error!(criu.pid = self.child.id(), "CRIU did not exit after SIGKILL: it is blocked in the kernel");
        }
    }

    /// Kills CRIU's process group, because a killed CRIU leaves its helpers stopped forever. Must run before CRIU is reaped,
    /// while the group's id cannot be reused.
    fn kill_group(&self) {
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // Errors are ignored: usually no helper is left in the group.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    fn hang_up(&mut self) {
        if let Some(socket) = self.socket.take() {
            // Closing is not enough: a child that another thread has just forked may hold a copy of the socket.
            let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.end();
    }
}

fn says(other: BorrowedFd<'_>) -> bool {
    readable(other, Some(Instant::now())).unwrap_or(true)
}

fn enter(namespace: RawFd) -> io::Result<()> {
    // SAFETY: setns changes a namespace of the calling thread and touches no memory.
    match unsafe { libc::setns(namespace, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Takes a capability out of the bounding set, so that root lacks it after the next `execve`.
fn drop_capability(number: u32) -> io::Result<()> {
    // SAFETY: PR_CAPBSET_DROP changes the calling thread's credentials and touches no memory.
    match unsafe { libc::prctl(libc::PR_CAPBSET_DROP, libc::c_ulong::from(number)) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

fn keep_over_exec(fd: RawFd) -> io::Result<()> {
    // SAFETY: F_SETFD changes a flag of a descriptor and touches no memory.
    match unsafe { libc::fcntl(fd, libc::F_SETFD, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
