//! The holder's client: starts or reconnects to a holder, and sends it requests.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, Shutdown, SockFlag, SockType, UnixAddr, connect, shutdown, socket};

use super::super::{Criu, Dump, Error};
use super::wire::{self, Call, DumpCall, Operation, Phase, Reply};
use crate::criu::socket::{hear, say};

/// Extra wait for a reply after the deadline, in which the holder can kill a hung CRIU.
const GRACE: Duration = Duration::from_secs(5);

/// Interval between attempts to connect to a holder that is starting.
const RETRY: Duration = Duration::from_micros(200);

/// The state of a holder's dump.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// No dump is held yet.
    Idle,
    /// The tasks are frozen.
    Held {
        /// The frozen processes, the root of the tree first.
        pids: Vec<u32>,
        /// Whether CRIU is still running. If not, only SIGSTOP keeps the tasks frozen.
        criu_lives: bool,
    },
    /// A commit has killed the tasks, but some are blocked in the kernel: commit again.
    Killed {
        /// The killed processes.
        pids: Vec<u32>,
    },
    /// The tasks were killed and have exited.
    Committed,
    /// The dump was aborted, and the tasks have resumed.
    Aborted,
}

/// A connection to a holder. Dropping it does not affect the holder. After [`Error::HolderSilent`] the connection is unusable:
/// [connect](Self::connect) again.
#[derive(Debug)]
pub struct Holder {
    socket: OwnedFd,
    path: PathBuf,
    /// The holder's process, if this process started it and so must reap it.
    child: Option<OwnedChild>,
}

/// A holder that is our child. On drop it keeps running, and a background thread reaps it when it exits.
#[derive(Debug)]
struct OwnedChild(Option<Child>);

impl OwnedChild {
    fn wait(mut self) {
        if let Some(mut child) = self.0.take() {
            let _ = child.wait();
        }
    }
}

impl Drop for OwnedChild {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            // If the thread cannot be spawned, the only cost is one zombie.
            let _ = std::thread::Builder::new().name("holder".into()).spawn(move || child.wait());
        }
    }
}

impl Holder {
    /// Starts a holder, and has it start CRIU. `command` must call [`run`](super::run) with the same socket path. The holder may
    /// outlive this process, so its output must not go to a pipe that this process reads.
    ///
    /// # Errors
    /// If the command cannot be started or does not listen in time, if CRIU cannot be started, or if another
    /// holder listens on the socket.
    pub fn start(mut command: Command, socket: &Path, criu: &Criu, deadline: Instant) -> Result<Self, Error> {
        if Self::connect(socket).is_ok() {
            return Err(Error::Listen { socket: socket.into(), source: io::ErrorKind::AddrInUse.into() });
        }
        // A separate process group shields the holder from a terminal's signals, such as SIGINT.
        command.process_group(0).stdin(Stdio::null());
        let program = PathBuf::from(command.get_program());
        let mut child = command.spawn().map_err(|source| Error::Start { program, source })?;
        let prepared = wire::Program::try_from(criu).and_then(|program| {
            let mut holder = Self::connect_by(socket, deadline)?;
            holder.call(Operation::Prepare(program), deadline)?;
            Ok(holder)
        });
        match prepared {
            Ok(holder) => Ok(Self { child: Some(OwnedChild(Some(child))), ..holder }),
            Err(error) => {
                let _ = child.kill();
                let _ = child.wait();
                Err(error)
            }
        }
    }

    /// Connects to a running holder, such as one that was started before the site restarted.
    ///
    /// # Errors
    /// [`Error::HolderSilent`] if no holder listens at `path`.
    pub fn connect(path: &Path) -> Result<Self, Error> {
        let connected = UnixAddr::new(path).and_then(|address| {
            let socket = socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None)?;
            connect(socket.as_raw_fd(), &address)?;
            Ok(socket)
        });
        match connected {
            Ok(socket) => Ok(Self { socket, path: path.into(), child: None }),
            Err(errno) => Err(Error::HolderSilent { socket: path.into(), source: errno.into() }),
        }
    }

    fn connect_by(path: &Path, deadline: Instant) -> Result<Self, Error> {
        let starting = |error: &io::Error| {
            [Errno::ENOENT, Errno::ECONNREFUSED].iter().any(|errno| error.raw_os_error() == Some(*errno as i32))
        };
        loop {
            match Self::connect(path) {
                Err(Error::HolderSilent { source, .. }) if starting(&source) && Instant::now() < deadline => {
                    std::thread::sleep(RETRY);
                }
                other => return other,
            }
        }
    }

    /// Runs the part of the dump that needs no freeze. Call it right before [`hold`](Self::hold).
    ///
    /// # Errors
    /// The errors of [`Dumper::ready`](super::super::Dumper::ready), as text in [`Error::Holder`].
    pub fn ready(&mut self, dump: &Dump, deadline: Instant) -> Result<(), Error> {
        self.call(Operation::Ready(DumpCall::try_from(dump)?), deadline).map(drop)
    }

    /// Freezes the tasks ahead of [`hold`](Self::hold). Until then the status is [`Status::Idle`], and quitting resumes them.
    ///
    /// # Errors
    /// As [`Self::hold`].
    pub fn freeze(&mut self, deadline: Instant) -> Result<(), Error> {
        self.call(Operation::Freeze(()), deadline).map(drop)
    }

    /// Freezes and dumps the tasks, and holds the dump. Returns their pids, the root first.
    ///
    /// # Errors
    /// The errors of [`Ready::hold`](super::super::Ready::hold), as text in [`Error::Holder`]. The tasks keep running.
    pub fn hold(&mut self, deadline: Instant) -> Result<Vec<u32>, Error> {
        self.call(Operation::Hold(()), deadline).map(|reply| reply.pids)
    }

    /// Queries the state of the holder's dump.
    ///
    /// # Errors
    /// [`Error::HolderSilent`].
    pub fn status(&mut self, deadline: Instant) -> Result<Status, Error> {
        let reply = self.call(Operation::Status(()), deadline)?;
        Ok(match reply.phase() {
            Phase::Idle => Status::Idle,
            Phase::Held => Status::Held { pids: reply.pids, criu_lives: reply.criu_lives },
            Phase::Killed => Status::Killed { pids: reply.pids },
            Phase::Committed => Status::Committed,
            Phase::Aborted => Status::Aborted,
        })
    }

    /// Kills the tasks, and waits until they have exited. Idempotent.
    ///
    /// # Errors
    /// The errors of [`Held::commit`](super::super::Held::commit), as text in [`Error::Holder`].
    pub fn commit(&mut self, deadline: Instant) -> Result<(), Error> {
        self.call(Operation::Commit(()), deadline).map(drop)
    }

    /// Aborts the dump, and resumes the tasks. Idempotent.
    ///
    /// # Errors
    /// The errors of [`Held::abort`](super::super::Held::abort), as text in [`Error::Holder`]. The tasks resume even then, unless
    /// a commit has killed them.
    pub fn abort(&mut self, deadline: Instant) -> Result<(), Error> {
        self.call(Operation::Abort(()), deadline).map(drop)
    }

    /// Makes the holder exit.
    ///
    /// # Errors
    /// If the holder still holds a dump. The dump stays held.
    pub fn quit(mut self, deadline: Instant) -> Result<(), Error> {
        self.call(Operation::Quit(()), deadline)?;
        if let Some(child) = self.child.take() {
            child.wait();
        }
        Ok(())
    }

    fn call(&mut self, operation: Operation, deadline: Instant) -> Result<Reply, Error> {
        let within = deadline.saturating_duration_since(Instant::now()).as_millis();
        let call = Call { within_ms: u64::try_from(within).unwrap_or(u64::MAX), operation: Some(operation) };
        let heard = say(self.socket.as_fd(), &call)
            .and_then(|()| hear::<Reply>(self.socket.as_fd(), Some(deadline + scaled(GRACE))))
            .and_then(|reply| reply.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()));
        match heard {
            Ok(reply) if reply.failure.is_empty() => Ok(reply),
            Ok(reply) => Err(Error::Holder { reason: reply.failure }),
            Err(source) => {
                // Shut the connection down, so that a late reply is not mistaken for the reply to the next request.
                let _ = shutdown(self.socket.as_raw_fd(), Shutdown::Both);
                Err(Error::HolderSilent { socket: self.path.clone(), source })
            }
        }
    }
}
