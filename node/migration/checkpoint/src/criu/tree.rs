//! A frozen process tree, held by pidfds: lists, signals and awaits its processes.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Instant;

use procfs::process::{Process, StatFlags};
use procfs::{ProcError, ProcResult};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::Error;
use super::socket::readable;
use crate::dirty::target::status_line;

/// Limit on the processes in a tree, because each costs a pidfd.
const TASKS_MAX: usize = 4096;

/// A process tree with a pidfd for each process, so that a signal never reaches another process that reuses a pid.
///
/// The list is complete only if the processes are frozen, as in a held dump or restore.
#[derive(Debug)]
pub struct Tree {
    root: u32,
    /// The processes: the root first, and parents before their children.
    tasks: Vec<Task>,
}

#[derive(Debug)]
struct Task {
    pid: u32,
    process: OwnedFd,
}

impl Tree {
    /// Opens the process `root` and all its descendants.
    ///
    /// # Errors
    /// [`Error::Tree`] if `root` does not exist, or the tree has more than 4096 processes.
    pub fn of(root: u32) -> Result<Self, Error> {
        let process = pidfd(root).map_err(|error| problem(root, error))?;
        let mut tree = Self { root, tasks: vec![Task { pid: root, process }] };
        tree.collect()?;
        Ok(tree)
    }

    /// As [`of`](Self::of), for a pid that was recorded before a restart. Its [start time](Self::started)
    /// guards against pid reuse.
    ///
    /// # Errors
    /// [`Error::Tree`] if the recorded process has exited.
    pub fn again(root: u32, started: u64) -> Result<Self, Error> {
        let tree = Self::of(root)?;
        // The start time is read after the pidfd was opened, so a match proves that the pidfd refers to the recorded process.
        if tree.started()? == started { Ok(tree) } else { Err(problem(root, "the pid belongs to another process")) }
    }

    /// The root's start time, in clock ticks since boot (`starttime` in proc_pid_stat(5)).
    ///
    /// # Errors
    /// [`Error::Tree`] if the root has exited.
    pub fn started(&self) -> Result<u64, Error> {
        let stat = number(self.root).and_then(|pid| Process::new(pid)?.stat());
        stat.map(|stat| stat.starttime).map_err(|error| problem(self.root, error))
    }

    /// Opens the descendants of `root`, without `root` itself.
    pub(super) fn below(root: u32) -> Result<Self, Error> {
        let mut tree = Self { root, tasks: Vec::new() };
        tree.children_of(root)?;
        tree.collect()?;
        Ok(tree)
    }

    fn collect(&mut self) -> Result<(), Error> {
        let mut next = 0;
        while let Some(task) = self.tasks.get(next) {
            self.children_of(task.pid)?;
            next += 1;
        }
        Ok(())
    }

    fn children_of(&mut self, pid: u32) -> Result<(), Error> {
        // A process that has exited meanwhile has no children.
        let Ok(threads) = number(pid).and_then(|pid| Process::new(pid)?.tasks()) else { return Ok(()) };
        for child in threads.flatten().filter_map(|thread| thread.children().ok()).flatten() {
            if self.tasks.len() == TASKS_MAX {
                return Err(problem(self.root, format!("it has more than {TASKS_MAX} processes")));
            }
            match pidfd(child) {
                Ok(process) => self.tasks.push(Task { pid: child, process }),
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                Err(error) => return Err(problem(self.root, error)),
            }
        }
        Ok(())
    }

    /// The process ids, as this process sees them; the root first.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.tasks.iter().map(|task| task.pid)
    }

    /// Duplicates the root's pidfd.
    ///
    /// # Errors
    /// If this process has run out of descriptors.
    pub fn root(&self) -> Result<OwnedFd, Error> {
        let root = self.tasks.first().ok_or_else(|| problem(self.root, "it is empty"))?;
        root.process.try_clone().map_err(Error::system("duplicate a pidfd"))
    }

    /// Pairs of each process's pid in CRIU's images, which is its pid in the container, and its pid in [`pids`](Self::pids).
    ///
    /// # Errors
    /// [`Error::Tree`] if a process has exited, which does not happen while the tree is held.
    pub fn image_pids(&self) -> Result<Vec<(u32, u32)>, Error> {
        let named = self.pids().map(|pid| Ok((inner_pid(pid).map_err(|reason| problem(self.root, reason))?, pid)));
        named.collect()
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = (u32, BorrowedFd<'_>)> {
        self.tasks.iter().map(|task| (task.pid, task.process.as_fd()))
    }

    /// Sends SIGSTOP, so that traced tasks run no instruction when their tracer detaches or dies: a task handles pending signals
    /// before it returns to user mode (`get_signal` in Linux' `kernel/signal.c`).
    pub fn stop(&self) {
        self.signal(Signal::STOP, &[]);
    }

    /// Sends SIGCONT, which cancels a pending or delivered SIGSTOP. A program's SIGCONT handler runs.
    pub fn resume(&self) {
        self.resume_except(&[]);
    }

    /// As [`resume`](Self::resume), but leaves these processes stopped.
    pub(super) fn resume_except(&self, stopped: &[u32]) {
        self.signal(Signal::CONT, stopped);
    }

    /// Whether all processes are stopped, or have ended.
    pub(super) fn is_stopped(&self) -> bool {
        let state = |pid| number(pid).and_then(|pid| Process::new(pid)?.stat()).map(|stat| stat.state);
        self.pids().all(|pid| matches!(state(pid), Ok('T' | 't' | 'Z') | Err(_)))
    }

    /// Sends SIGKILL, to the root first: if the root is the init of a PID namespace, the kernel kills the rest with it.
    pub fn kill(&self) {
        self.signal(Signal::KILL, &[]);
    }

    /// Whether a signal has killed the root. Reads `/proc`, because the pidfd reports no exit until the tracer has reaped all
    /// threads of the root and of the other processes in its PID namespace.
    pub(super) fn was_killed(&self) -> bool {
        let Ok(stat) = number(self.root).and_then(|pid| Process::new(pid)?.stat()) else { return true };
        let signal = stat.exit_code.unwrap_or(0) & 0x7f;
        stat.flags & StatFlags::PF_EXITING.bits() != 0 && signal != 0
    }

    /// Waits until all processes have exited.
    ///
    /// # Errors
    /// [`Error::Alive`] at the deadline.
    pub fn wait(&self, deadline: Instant) -> Result<(), Error> {
        let alive = |task: &&Task| !readable(&task.process, Some(deadline)).unwrap_or(false);
        let pids: Vec<i32> = self.tasks.iter().filter(alive).filter_map(|task| i32::try_from(task.pid).ok()).collect();
        if pids.is_empty() { Ok(()) } else { Err(Error::Alive { pids }) }
    }

    fn signal(&self, signal: Signal, except: &[u32]) {
        for task in self.tasks.iter().filter(|task| !except.contains(&task.pid)) {
            match pidfd_send_signal(&task.process, signal) {
                // `ESRCH` means that the process has already exited.
                Ok(()) | Err(Errno::SRCH) => {}
                Err(error) => tracing::error!(task.pid, ?signal, %error, "cannot send a signal"),
            }
        }
    }
}

/// The innermost of the process ids that a process has in its nested namespaces (`NSpid` in proc_pid_status(5)).
pub(crate) fn inner_pid(pid: u32) -> io::Result<u32> {
    let pids = status_line(&std::fs::read(format!("/proc/{pid}/status"))?, "NSpid:");
    Ok(pids.and_then(|pids| pids.split_whitespace().next_back()?.parse().ok()).unwrap_or(pid))
}

fn number(pid: u32) -> ProcResult<i32> {
    i32::try_from(pid).map_err(|error| ProcError::Other(error.to_string()))
}

fn problem(root: u32, reason: impl ToString) -> Error {
    Error::Tree { pid: i32::try_from(root).unwrap_or(0), reason: reason.to_string() }
}

/// Opens a pidfd, which keeps referring to the same process if its pid is reused.
pub(super) fn pidfd(pid: u32) -> io::Result<OwnedFd> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
    Ok(pidfd_open(pid, PidfdFlags::empty())?)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_tree_has_all_descendants_and_dies_whole() {
        let mut root = Command::new("sh").args(["-c", "sh -c 'sleep 60 & wait' & sleep 60"]).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let tree = loop {
            let tree = Tree::of(root.id()).unwrap();
            if tree.pids().count() == 4 {
                break tree;
            }
            assert!(Instant::now() < deadline, "{:?}", tree.pids().collect::<Vec<_>>());
            std::thread::yield_now();
        };
        assert_eq!(tree.pids().next(), Some(root.id()));
        assert!(tree.image_pids().unwrap().iter().all(|(image, pid)| image == pid), "no namespace of its own");
        assert!(matches!(tree.wait(Instant::now()), Err(Error::Alive { pids }) if pids.len() == 4));
        let started = tree.started().unwrap();
        assert!(Tree::again(root.id(), started).is_ok());
        assert!(matches!(Tree::again(root.id(), started + 1), Err(Error::Tree { .. })));
        tree.kill();
        tree.wait(deadline).unwrap();
        root.wait().unwrap();
        assert!(matches!(Tree::of(root.id()), Err(Error::Tree { .. })));
    }

    /// The kernel truncates a process name to 15 bytes, even inside a UTF-8 character.
    #[test]
    fn a_process_whose_name_is_no_text_has_its_number_in_the_images() {
        let names_itself = r"printf 'cut in a lett\303' >/proc/$$/comm; echo; read end";
        let mut shell = Command::new("sh");
        let mut process =
            shell.args(["-c", names_itself]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        process.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let named = inner_pid(process.id());
        process.kill().unwrap();
        process.wait().unwrap();
        assert_eq!(named.unwrap(), process.id());
    }
}
