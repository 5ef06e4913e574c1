//! One `criu swrk` process: starts it, exchanges RPC messages with it, and ends it.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use godwit_deadline::scaled;
use nix::sys::socket::{Shutdown, shutdown};
use rustix::process::{Pid, Signal, kill_process_group};

use super::rpc::{CGROUPS_IGNORE, InheritFd, Kind, NETWORK_LOCK_SKIP, Options, Request, Response};
use super::socket::{Answer, any_readable, hear, pair, readable, say};
use super::tree::{Tree, pidfd};
use super::{Criu, Error, log};

/// Without its socket, CRIU notices at its next notification and then ends in order. A healthy one needs some tens of
/// milliseconds for that; what takes longer is killed, which breaks the connections of a dumped process.
const GRACE: Duration = Duration::from_secs(2);

/// How long a killed process may take to be gone: longer means that it hangs in the kernel.
const KILLED: Duration = Duration::from_secs(2);

/// Errors only: a log of everything costs milliseconds.
const LOG_LEVEL: i32 = 1;

/// A descriptor that stands for an external resource of the restored tasks, such as a network namespace or a pipe.
#[derive(Debug)]
pub struct Inherit {
    /// Its name in the images, such as `pipe:[4711]`, or the one given to it when it was dumped.
    pub key: String,
    /// What it is here.
    pub fd: OwnedFd,
}

/// A CRIU that waits for its one request. Dropping it ends it.
#[derive(Debug)]
pub struct Worker {
    child: Child,
    /// `None` once it was hung up.
    socket: Option<OwnedFd>,
    process: OwnedFd,
    inherit: Vec<Inherit>,
    log: PathBuf,
    /// Once CRIU's end was waited for.
    over: Option<ExitStatus>,
    spared: bool,
    pub(super) mount_context: Option<String>,
}

/// What one request needs from the file system: CRIU opens both through `/proc`, before it does anything else.
#[derive(Debug)]
pub(super) struct Directories {
    images: File,
    work: File,
}

impl Directories {
    pub(super) fn open(images: &Path, work: &Path) -> Result<Self, Error> {
        let open = |folder: &Path| {
            let file = File::open(folder).and_then(|file| match file.metadata()?.is_dir() {
                true => Ok(file),
                false => Err(io::ErrorKind::NotADirectory.into()),
            });
            file.map_err(|source| Error::Folder { folder: folder.into(), source })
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

    /// With descriptors that it is to have under the same numbers, and in this environment.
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
        // What an administrator has set for other uses of CRIU must not change what is dumped.
        command.arg("--no-default-config").env_remove("CRIU_CONFIG_FILE");
        command.envs(criu.own_plugins().map(|plugins| ("CRIU_LIBS_DIR", plugins)));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).envs(environment);
        let mut kept: Vec<RawFd> = inherit.iter().map(|inherit| inherit.fd.as_raw_fd()).collect();
        kept.push(theirs.as_raw_fd());
        kept.extend(descriptors);
        // SAFETY: between fork and exec the closure makes system calls only, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                namespaces.iter().try_for_each(|namespace| enter(namespace.as_raw_fd()))?;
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

    /// CRIU's process. What is restored inherits its cgroups.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// As CRIU names them: it has them under the same numbers.
    pub(super) fn inherited(&self) -> Vec<InheritFd> {
        self.inherit.iter().map(|it| InheritFd { key: it.key.clone(), fd: it.fd.as_raw_fd() }).collect()
    }

    /// From now on a failure is explained by this log. An earlier one of the same name is forgotten.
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

    /// Lets CRIU go on, or tells it to undo everything.
    pub(super) fn acknowledge(&mut self, action: &'static str, success: bool) -> Result<(), Error> {
        self.send(action, &Request { kind: Kind::Notify.into(), notify_success: Some(success), ..Request::default() })
    }

    /// What CRIU says next.
    pub(super) fn answer(&mut self, action: &'static str, deadline: Instant) -> Result<Answer, Error> {
        self.answer_unless(None, action, deadline)
    }

    /// As [`answer`](Self::answer), unless there is something to read from another before.
    fn answer_unless(
        &mut self,
        other: Option<BorrowedFd<'_>>,
        action: &'static str,
        deadline: Instant,
    ) -> Result<Answer, Error> {
        let gone = || Error::Gone { action, reason: log::reason(&self.log, None) };
        let Some(socket) = &self.socket else { return Err(gone()) };
        // If CRIU is killed, what it has begun to restore still has its socket, and waits for it without end.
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

    /// Answers success until CRIU has come to `point`, or to its successful end if that is none, unless there is something to read
    /// from another before. The pid that CRIU names there, if any.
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

    /// Why CRIU failed, by its log and its answer.
    pub(super) fn refused(&self, action: &'static str, response: &Response) -> Error {
        Error::Refused { action, reason: log::reason(&self.log, response.cr_errmsg.as_deref()) }
    }

    /// Whether CRIU still lives.
    pub(super) fn lives(&self) -> bool {
        self.over.is_none() && !readable(&self.process, Some(Instant::now())).unwrap_or(false)
    }

    /// Whether CRIU was killed, by us or by anyone, or has crashed: then it has tidied up nothing.
    pub(super) fn was_killed(&self) -> bool {
        self.over.is_some_and(|status| status.signal().is_some())
    }

    /// Waits until CRIU has ended by itself; false at the deadline.
    pub(super) fn wait(&mut self, deadline: Instant) -> bool {
        if self.over.is_none() && readable(&self.process, Some(deadline)).unwrap_or(false) {
            if !self.spared {
                self.kill_group();
            }
            self.over = self.child.wait().ok();
        }
        self.over.is_some()
    }

    /// From now on CRIU is not killed: the tasks that it has restored run, or are about to, and are its children still.
    pub(super) fn spare(&mut self) {
        self.spared = true;
    }

    /// Has CRIU undo what it did, by hanging up; kills it with its helpers if it does not.
    pub(super) fn end(&mut self) {
        self.hang_up();
        match self.wait(Instant::now() + scaled(GRACE)) {
            true => {}
            false if self.spared => tracing::error!(criu.pid = self.child.id(), "CRIU did not exit after a restore"),
            false => self.kill(),
        }
    }

    /// Kills CRIU and what descends from it: helpers of a dump, unfinished tasks of a restore.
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

    /// Kills the helpers of a CRIU that has ended and was not yet waited for: until then its number is no one else's. Those that
    /// it leaves when somebody kills it stay, stopped, for good.
    fn kill_group(&self) {
        if let Some(group) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw) {
            // That there is nobody left is the rule.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    fn hang_up(&mut self) {
        if let Some(socket) = self.socket.take() {
            // Shut down, since a copy of it may live in a child that someone has just forked.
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

fn keep_over_exec(fd: RawFd) -> io::Result<()> {
    // SAFETY: F_SETFD changes a flag of a descriptor and touches no memory.
    match unsafe { libc::fcntl(fd, libc::F_SETFD, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
