//! The client of a container's baseline supervisor, and the files that the supervisor keeps. The crate `godwit-baseline` is the server.
//!
//! A thread can have only one tracer. So CRIU and the dirty tracker borrow the threads: the supervisor parks them in a system call
//! that never returns, and detaches. It takes them back when the borrower's connection closes, for whatever reason.
//!
//! Invariant: a supervisor outlives upgrades of Godwit, so its requests and files may only grow.

use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use godwit_os::deadline::scaled;
use procfs::process::Process;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::criu::Tree;

/// The supervisor's process name, and the `argv[0]` under which `godwit-runtime` is one.
pub const NAME: &str = "godwit-baseline";

/// The supervisor's socket, in its directory.
pub const SOCKET: &str = "socket";
/// The site's instructions.
pub const PLAN: &str = "plan.json";
/// The file that is bound over the container's `/proc/cpuinfo`.
pub const CPUINFO: &str = "cpuinfo";
/// A file that the supervisor keeps locked, and removes when the container has ended.
pub const ALIVE: &str = "alive";
/// A file that exists once a 32-bit program has run, which sees the host's processor.
pub const EXPOSED: &str = "exposed";
/// The pid and the start time of the root of the last loan.
pub const LENT: &str = "lent.json";

/// The file beside CRIU's images with the real registers of the parked threads.
const IMAGE: &str = "godwit-supervisor.json";

/// The largest such file: a thread takes about 400 bytes.
const IMAGE_MAX: u64 = 32 << 20;

/// The longest wait for the supervisor, which answers within milliseconds.
const ANSWERING: Duration = Duration::from_secs(8);

/// An instruction of a seccomp filter: its code, both jumps, and its operand.
pub type Instruction = (u16, u8, u8, u32);

/// A request, as one line of JSON. The reply is a `Result` whose error is a sentence.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Does nothing. The reply shows that the supervisor has started.
    Ping,
    /// Traces a process with one thread, and all that it starts. The reply is the seccomp filter that the process must install.
    Enlist { pid: u32 },
    /// Parks a process, alone or with its descendants, until the connection closes. The reply is their saved state.
    Lend { pid: u32, with_descendants: bool },
    /// Takes restored processes, whose root comes first, when the connection closes. `state` is a reply to [`Self::Lend`].
    Adopt { pids: Vec<u32>, state: String },
}

/// A connection to a supervisor. Dropping it ends its loan, and waits until the supervisor has resumed the threads.
#[derive(Debug)]
pub struct Supervisor(UnixStream);

impl Supervisor {
    /// Connects to the supervisor with this directory.
    ///
    /// # Errors
    /// If it has exited.
    pub fn at(directory: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(directory.join(SOCKET))?;
        stream.set_read_timeout(Some(scaled(ANSWERING)))?;
        stream.set_write_timeout(Some(scaled(ANSWERING)))?;
        Ok(Self(stream))
    }

    /// Borrows one process from its tracer. `None` if that tracer is no supervisor, or cannot park it.
    pub(crate) fn borrow_process(tracer: i32, pid: i32) -> Option<Self> {
        if !is_supervisor(tracer) {
            return None;
        }
        let supervisor = Self::at(format!("/proc/{tracer}/cwd").as_ref()).ok()?;
        supervisor.ask::<String>(&Request::Lend { pid: pid.unsigned_abs(), with_descendants: false }).ok()?;
        Some(supervisor)
    }

    /// Borrows a process tree for a dump, and adds its saved state to the images.
    ///
    /// # Errors
    /// If a thread cannot be parked, or the state cannot be written.
    pub fn borrow_tree(&self, pid: u32, images: &Path) -> io::Result<()> {
        fs::write(images.join(IMAGE), self.ask::<String>(&Request::Lend { pid, with_descendants: true })?)
    }

    /// Gives the supervisor the processes that were restored from these images. They count as lent to the caller.
    ///
    /// # Errors
    /// If the images do not have the state of these threads under this supervisor's baseline.
    pub fn adopt(&self, tree: &Tree, images: &Path) -> io::Result<()> {
        let mut state = String::new();
        File::open(images.join(IMAGE))?.take(IMAGE_MAX).read_to_string(&mut state)?;
        self.ask(&Request::Adopt { pids: tree.pids().collect(), state })
    }

    /// Waits until the supervisor has started.
    ///
    /// # Errors
    /// If it has failed to.
    pub fn ping(&self) -> io::Result<()> {
        self.ask(&Request::Ping)
    }

    /// Puts the programs that this process executes under the baseline. It must have one thread, and `CAP_SYS_ADMIN`.
    ///
    /// # Errors
    /// If the supervisor cannot trace it, or the kernel refuses the filter.
    pub fn enlist_self(self) -> io::Result<()> {
        let filter: Vec<Instruction> = self.ask(&Request::Enlist { pid: std::process::id() })?;
        let mut code: Vec<_> = filter.iter().map(|&(code, jt, jf, k)| libc::sock_filter { code, jt, jf, k }).collect();
        let program =
            libc::sock_fprog { len: code.len().try_into().map_err(io::Error::other)?, filter: code.as_mut_ptr() };
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW);
        // SAFETY: the kernel only reads `program` and its instructions, which outlive the call.
        let installed = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
        if installed == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Ends the loan without waiting.
    pub fn give_back(&self) {
        drop(self.0.shutdown(Shutdown::Write));
    }

    fn ask<T: DeserializeOwned>(&self, request: &Request) -> io::Result<T> {
        let mut line = serde_json::to_string(request)? + "\n";
        (&self.0).write_all(line.as_bytes())?;
        line.clear();
        match BufReader::new(&self.0).read_line(&mut line) {
            Ok(1..) => serde_json::from_str::<Result<T, String>>(&line)?.map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // The drop must not wait a second time.
                drop(self.0.shutdown(Shutdown::Both));
                Err(io::Error::other("the supervisor does not answer"))
            }
            Ok(0) | Err(_) => Err(io::Error::other("the supervisor has died")),
        }
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.give_back();
        drop(io::copy(&mut self.0, &mut io::sink()));
    }
}

/// Whether a process is a supervisor. One in a container can take the name too, so it must be in this process's PID namespace.
#[must_use]
pub fn is_supervisor(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim_end() == NAME)
        && fs::read_link(format!("/proc/{pid}/ns/pid")).ok() == fs::read_link("/proc/self/ns/pid").ok()
}

/// Whether the supervisor with this directory has died before its container had ended.
#[must_use]
pub fn has_died(directory: &Path) -> bool {
    let alive = directory.join(ALIVE);
    let is_unlocked = |file: File| !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    // A supervisor that ends in order removes the file first.
    File::open(&alive).is_ok_and(is_unlocked) && alive.exists()
}

/// Kills the processes that a dead supervisor had lent, which would stay parked for ever. The kernel has killed all others. While a
/// dump holds them, by ptrace or by SIGSTOP, they are spared: a target may still need their memory.
pub fn end_orphans(directory: &Path) {
    let orphans = || {
        let (pid, started): (u32, u64) = serde_json::from_slice(&fs::read(directory.join(LENT)).ok()?).ok()?;
        let (tree, status) = (Tree::again(pid, started).ok()?, Process::new(pid.cast_signed()).ok()?.status().ok()?);
        (status.tracerpid == 0 && status.state.starts_with('S')).then_some(tree)
    };
    has_died(directory).then(orphans).flatten().iter().for_each(Tree::kill);
}
