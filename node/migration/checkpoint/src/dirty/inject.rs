//! Injects system calls by ptrace, so that a thread of another process creates a userfaultfd for the tracker. The
//! thread is stopped for about 0.1 ms.
//!
//! ```text
//! SEIZE, INTERRUPT        stops the thread, possibly inside a system call
//! userfaultfd             at an existing `syscall` instruction (vdso): no byte of the process changes
//! pidfd_getfd             duplicates the descriptor into this process
//! close                   closes it in the tracee
//! INTERRUPT, CONT         a second PTRACE_EVENT_STOP: only here, not after a call, does the kernel restart the
//!                         interrupted call from the saved registers
//! registers, signal mask, DETACH
//! ```
//!
//! Invariant: the thread resumes unchanged after any failure. A dedicated tracer thread does the work, because its exit
//! detaches every tracee, even one that did not stop in time. Once the registers are changed, that thread waits as long
//! as it takes to restore them, even if its caller has timed out.
//!
//! Limits: a call that any stop interrupts (`epoll_wait` and others, signal(7)) returns `EINTR`, as after SIGSTOP and
//! SIGCONT; a thread in such a call is used only if there is no other. If this process is killed during the 0.1 ms, the
//! thread keeps the injected registers and crashes.

use std::collections::BTreeMap;
use std::io::IoSliceMut;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use libc::{c_int, c_long, c_uint, c_void};
use nix::errno::Errno;
use nix::sys::uio::{RemoteIoVec, process_vm_readv};
use nix::unistd::Pid;

use super::arch::{ALIGNMENT, NOT_RESTARTED, Registers, SYSCALL};
use super::target::{Target, status_line};
use super::{Error, Refusal};
use crate::supervisor::Supervisor;

/// The most threads to try. A thread in uninterruptible sleep does not stop, but another may; if several do not, the whole
/// process is probably stuck.
const THREADS_TRIED: usize = 8;

/// Retries for a thread that stopped inside a restartable sequence. Such sequences are only a few instructions long.
const SEQUENCE_RETRIES: usize = 20;

/// Bytes of code to search for a `syscall` instruction if the vdso has none. The C library comes early in the search.
const CODE_SEARCHED: u64 = 64 << 20;

/// The link of a userfaultfd in `/proc/PID/fd`.
const USERFAULTFD: &str = "anon_inode:[userfaultfd]";

/// How long the tracer busy-polls for a thread's stop before it starts to sleep between polls.
const YIELDING: Duration = Duration::from_micros(300);

pub(super) struct Injected {
    pub uffd: OwnedFd,
    /// How long the thread was stopped, from `PTRACE_INTERRUPT` to the detach.
    pub stopped: Duration,
}

/// Creates a userfaultfd in the target, and moves it to this process. `timeout` bounds the wait for a thread to stop. `others`
/// are our userfaultfds for the target's relatives. If one of those forked during its own injection, the target has inherited a
/// copy, which is closed too.
pub(super) fn userfaultfd(target: &Arc<Target>, others: &[RawFd], timeout: Duration) -> Result<Injected, Error> {
    let pid = target.pid;
    let _loan = borrow_if_traced(target)?;
    let instruction = find_instruction(target)?;
    let inherited = if others.is_empty() { Vec::new() } else { inherited(target, others)? };
    let threads = threads_by_readiness(target)?;
    let slice = timeout / u32::try_from(threads.len().max(1)).expect("few threads are tried");
    let mut retries = SEQUENCE_RETRIES;
    let mut threads = threads.into_iter().peekable();
    while let Some(&thread) = threads.peek() {
        match attempt(target, thread, instruction, inherited.clone(), slice) {
            Err(Error::Unresponsive { .. }) => drop(threads.next()),
            Err(Error::InSequence { .. }) if retries > 0 => retries -= 1,
            other => return other,
        }
    }
    if target.is_gone() { Err(Error::Gone { pid }) } else { Err(Error::Unresponsive { pid, patience: timeout }) }
}

/// Finds the target's copies of the userfaultfds `others`. Returns pairs of its descriptor and ours.
fn inherited(target: &Target, others: &[RawFd]) -> Result<Vec<(RawFd, RawFd)>, Error> {
    let mut pairs = Vec::new();
    for fd in target.descriptors(USERFAULTFD)? {
        pairs.extend(others.iter().filter(|&&other| target.shares_file(fd, other)).map(|&other| (fd, other)));
    }
    Ok(pairs)
}

/// Borrows the target from its baseline supervisor, if it has one. Refuses a target with any other tracer.
fn borrow_if_traced(target: &Target) -> Result<Option<Supervisor>, Error> {
    let (pid, status) = (target.pid, target.read_text("status")?);
    let tracer = status_line(&status, "TracerPid:").and_then(|line| line.parse().ok()).unwrap_or(0);
    if tracer == 0 {
        return Ok(None);
    }
    match Supervisor::borrow_process(tracer, pid) {
        Some(loan) => Ok(Some(loan)),
        None if target.is_gone() => Err(Error::Gone { pid }),
        None => Err(Error::Refused { pid, refusal: Refusal::Traced(tracer) }),
    }
}

/// The threads to try, best first: those in uninterruptible sleep come last, after those whose system call would fail with
/// `EINTR`. Among equals the main thread comes first, because `pidfd_getfd` uses its descriptor table.
fn threads_by_readiness(target: &Target) -> Result<Vec<i32>, Error> {
    let mut threads = Vec::new();
    for thread in target.threads()?.into_iter().take(THREADS_TRIED) {
        match target.thread_status(thread, "State:") {
            Ok(Some(state)) if !state.starts_with(['Z', 'X']) => {
                threads.push((state.starts_with('D'), is_cut_short(target, thread), thread));
            }
            Ok(_) | Err(Error::Gone { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    threads.sort_unstable();
    Ok(threads.into_iter().map(|(_, _, thread)| thread).collect())
}

/// Whether a stop would fail the thread's current system call with `EINTR`. Its `syscall` file begins with the call's number.
fn is_cut_short(target: &Target, thread: i32) -> bool {
    let text = target.read_text(&format!("task/{thread}/syscall")).unwrap_or_default();
    let number = text.split(|&byte| byte == b' ').next().and_then(|number| str::from_utf8(number).ok()?.parse().ok());
    number.is_some_and(|number| NOT_RESTARTED.contains(&number))
}

/// Tries the injection on one thread, from a dedicated tracer thread.
fn attempt(
    target: &Arc<Target>,
    thread: i32,
    instruction: u64,
    inherited: Vec<(RawFd, RawFd)>,
    timeout: Duration,
) -> Result<Injected, Error> {
    let (send, receive) = sync_channel(1);
    let tracer = {
        let target = Arc::clone(target);
        move || {
            let result = trace(&target, thread, instruction, &inherited, timeout);
            // If the caller has timed out, the send fails and the userfaultfd is closed.
            drop(send.send(result));
        }
    };
    let spawned = std::thread::Builder::new().name("godwit-inject".into()).spawn(tracer);
    let handle = spawned.map_err(|error| Error::io("start the tracer thread for", target.pid, error))?;
    // The tracer enforces `timeout` itself until it changes the registers. The rest takes microseconds, unless
    // the whole process is frozen meanwhile.
    match receive.recv_timeout(timeout * 2) {
        Ok(result) => {
            // Only the tracer's exit detaches a thread that did not stop, so join it before another thread is tried.
            handle.join().expect("the tracer's thread does not panic");
            result
        }
        Err(RecvTimeoutError::Timeout) => Err(Error::Unresponsive { pid: target.pid, patience: timeout }),
        Err(RecvTimeoutError::Disconnected) => panic!("the tracer's thread sends before it ends"),
    }
}

fn trace(
    target: &Target,
    thread: i32,
    instruction: u64,
    inherited: &[(RawFd, RawFd)],
    timeout: Duration,
) -> Result<Injected, Error> {
    let mut seized = Seized::stop(target, thread, Instant::now() + timeout)?;
    let begun = seized.since;
    seized.borrow(instruction)?;
    for &(fd, other) in inherited {
        // Check again with the thread stopped: the descriptor number may have been reused.
        if target.shares_file(fd, other) {
            let closed = seized.call(libc::SYS_close, fd.unsigned_abs().into())?;
            tracing::debug!(pid = target.pid, fd, ?closed, "closed an inherited userfaultfd");
        }
    }
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK | UFFD_USER_MODE_ONLY;
    let remote = seized.call(libc::SYS_userfaultfd, flags.unsigned_abs().into())?.map_err(|errno| match errno {
        Errno::ENOSYS => Refusal::NoUserfaultfd,
        errno => Refusal::Userfaultfd(errno),
    });
    let uffd = match remote {
        Ok(remote) => {
            let taken = target.take_descriptor(i32::try_from(remote).expect("a descriptor is an int"));
            let closed = seized.call(libc::SYS_close, remote.unsigned_abs())?;
            closed.map_err(|errno| Error::os("close a userfaultfd in", target.pid, errno))?;
            taken
                .map_err(|errno| Error::os("pidfd_getfd of", target.pid, errno))
                .and_then(|fd| check_kind(fd, target.pid))
        }
        Err(refusal) => Err(Error::Refused { pid: target.pid, refusal }),
    };
    seized.give_back()?;
    seized.detach();
    Ok(Injected { uffd: uffd?, stopped: begun.elapsed() })
}

/// Stops all threads of the target while `look` is run.
pub(super) fn while_stopped<T, F>(target: &Arc<Target>, timeout: Duration, look: F) -> Result<T, Error>
where
    T: Send + 'static,
    F: FnOnce() -> Result<T, Error> + Send + 'static,
{
    let _loan = borrow_if_traced(target)?;
    let (pid, target) = (target.pid, Arc::clone(target));
    let spawned = std::thread::Builder::new().name("godwit-stop".into()).spawn(move || {
        let deadline = Instant::now() + timeout;
        let mut stopped = BTreeMap::new();
        loop {
            // Running threads may spawn more, so repeat until every listed thread is stopped.
            let mut running = target.threads()?;
            running.retain(|thread| !stopped.contains_key(thread) && !has_ended(&target, *thread));
            if running.is_empty() {
                return look();
            }
            for thread in running {
                match Seized::stop(&target, thread, deadline) {
                    Ok(seized) => drop(stopped.insert(thread, seized)),
                    // Only this thread has exited, not the process.
                    Err(Error::Gone { .. }) if !target.is_gone() => {}
                    Err(error) => return Err(error),
                }
            }
        }
    });
    let thread = spawned.map_err(|error| Error::io("start the tracer thread for", pid, error))?;
    thread.join().expect("the tracer's thread does not panic")
}

/// Whether a thread has exited. `/proc` lists such a thread until it is reaped.
fn has_ended(target: &Target, thread: i32) -> bool {
    let state = target.thread_status(thread, "State:");
    !matches!(state, Ok(Some(state)) if !state.starts_with(['Z', 'X']))
}

/// Checks that `fd` is a userfaultfd. If the injecting thread has its own descriptor table, `pidfd_getfd` took another file.
fn check_kind(fd: OwnedFd, pid: i32) -> Result<OwnedFd, Error> {
    let link = std::fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd()));
    match link {
        Ok(link) if link.as_os_str() == USERFAULTFD => Ok(fd),
        _ => Err(Error::Refused { pid, refusal: Refusal::OwnDescriptors }),
    }
}

/// The userfaultfd flag to handle only user-mode faults, which needs no privilege (`linux/userfaultfd.h`). Asynchronous write
/// protection still sees kernel-mode writes, because the kernel resolves those faults itself.
const UFFD_USER_MODE_ONLY: c_int = 1;

/// Constants of ptrace(2), from `linux/ptrace.h`.
const PTRACE_O_SUSPEND_SECCOMP: c_int = 1 << 21;
const PTRACE_EVENT_STOP: c_int = 128;
const PTRACE_GET_RSEQ_CONFIGURATION: c_uint = 0x420f;
/// The wait status of a system call stop under `PTRACE_O_TRACESYSGOOD`.
const SYSCALL_STOP: c_int = libc::SIGTRAP | 0x80;
/// The size of the kernel's `sigset_t`.
const SIGSET_BYTES: usize = 8;

/// Why a traced thread stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    /// A `PTRACE_EVENT_STOP`, caused by `PTRACE_INTERRUPT` or by a group stop.
    Asked,
    /// A stop at the entry or the exit of a system call.
    Syscall,
    /// A signal is about to be delivered.
    Signal(c_int),
}

/// A traced thread. Dropping this restores its registers and signal mask, and detaches.
struct Seized<'a> {
    target: &'a Target,
    thread: i32,
    since: Instant,
    instruction: u64,
    borrowed: Option<(Registers, u64)>,
    attached: bool,
}

impl<'a> Seized<'a> {
    fn stop(target: &'a Target, thread: i32, deadline: Instant) -> Result<Self, Error> {
        let mut seized =
            Self { target, thread, since: Instant::now(), instruction: 0, borrowed: None, attached: false };
        seized.seize()?;
        seized.since = Instant::now();
        seized.request(libc::PTRACE_INTERRUPT, 0, 0, "PTRACE_INTERRUPT of")?;
        loop {
            match seized.poll(libc::WNOHANG)? {
                Some(Stop::Asked) => return Ok(seized),
                // This signal came before the interrupt: deliver it, and the requested stop follows.
                Some(Stop::Signal(signal)) => seized.resume(libc::PTRACE_CONT, signal)?,
                Some(Stop::Syscall) => seized.resume(libc::PTRACE_CONT, 0)?,
                None if Instant::now() > deadline => {
                    let timeout = deadline.saturating_duration_since(seized.since);
                    return Err(Error::Unresponsive { pid: target.pid, patience: timeout });
                }
                // A running thread stops within microseconds, less than the shortest sleep takes.
                None if seized.since.elapsed() < YIELDING => std::thread::yield_now(),
                None => std::thread::sleep(Duration::from_millis(1)),
            }
        }
    }

    /// Attaches by `PTRACE_SEIZE`. A seccomp filter may deny `userfaultfd` or kill the process for it, so the filter is
    /// suspended, as CRIU does. If that fails, the process is refused.
    fn seize(&mut self) -> Result<(), Error> {
        let pid = self.target.pid;
        let mode = self.target.thread_status(self.thread, "Seccomp:")?;
        let filtered = mode.is_some_and(|mode| mode != "0");
        let options = libc::PTRACE_O_TRACESYSGOOD | if filtered { PTRACE_O_SUSPEND_SECCOMP } else { 0 };
        let seize = |options: c_int| ptrace(libc::PTRACE_SEIZE, self.thread, 0, options.unsigned_abs() as usize);
        match seize(options) {
            Ok(_) => self.attached = true,
            Err(Errno::ESRCH) => return Err(Error::Unresponsive { pid, patience: Duration::ZERO }),
            Err(errno) if filtered && seize(libc::PTRACE_O_TRACESYSGOOD).is_ok() => {
                self.attached = true;
                return Err(Error::Refused { pid, refusal: Refusal::Seccomp(errno) });
            }
            Err(errno) => return Err(Error::Refused { pid, refusal: Refusal::Ptrace(errno) }),
        }
        Ok(())
    }

    /// Saves the thread's registers and signal mask, and blocks its signals, which stay pending during the injection.
    fn borrow(&mut self, instruction: u64) -> Result<(), Error> {
        let pid = self.target.pid;
        let regs =
            Registers::of(Pid::from_raw(self.thread)).map_err(|errno| self.lost("access the registers of", errno))?;
        regs.check().map_err(|refusal| Error::Refused { pid, refusal })?;
        if self.is_in_sequence(regs.instruction()) || super::arch::has_sve_state(self.thread) {
            return Err(Error::InSequence { pid });
        }
        // The process may have called `execve` since the instruction was found.
        let mut code = [0; SYSCALL.len()];
        if read_exact(pid, instruction, &mut code).is_none() || code != SYSCALL {
            return Err(Error::Replaced { pid });
        }
        let mut mask = 0_u64;
        self.request(
            libc::PTRACE_GETSIGMASK,
            SIGSET_BYTES,
            (&raw mut mask).expose_provenance(),
            "PTRACE_GETSIGMASK of",
        )?;
        self.instruction = instruction;
        self.borrowed = Some((regs, mask));
        self.set_mask(u64::MAX)
    }

    fn set_mask(&self, mask: u64) -> Result<(), Error> {
        self.request(
            libc::PTRACE_SETSIGMASK,
            SIGSET_BYTES,
            (&raw const mask).expose_provenance(),
            "PTRACE_SETSIGMASK of",
        )
        .map(drop)
    }

    /// Whether the thread is inside a restartable sequence (rseq(2)). Running it at another address would make the kernel forget
    /// the sequence without aborting it.
    fn is_in_sequence(&self, instruction: u64) -> bool {
        // `struct ptrace_rseq_configuration`: pointer, size, signature, flags, padding.
        let mut configuration = [0_u64; 3];
        let at = (&raw mut configuration).expose_provenance();
        if ptrace(PTRACE_GET_RSEQ_CONFIGURATION, self.thread, size_of_val(&configuration), at).is_err() {
            return false;
        }
        let word = |at: u64| {
            let mut bytes = [0; 8];
            read_exact(self.target.pid, at, &mut bytes).map(|()| u64::from_ne_bytes(bytes))
        };
        // `struct rseq` has the sequence's address at 8; `struct rseq_cs` its start at 8 and its length at 16.
        let bounds = || {
            let sequence = word(configuration[0].checked_add(8)?)?;
            Some((word(sequence.checked_add(8)?)?, word(sequence.checked_add(16)?)?))
        };
        bounds().is_some_and(|(start, length)| instruction.wrapping_sub(start) < length)
    }

    /// Injects one system call. The outer result is that of the injection, and the inner one that of the call.
    fn call(&mut self, number: c_long, argument: u64) -> Result<Result<i64, Errno>, Error> {
        let (regs, _) = self.borrowed.expect("registers are borrowed before they are used");
        let thread = Pid::from_raw(self.thread);
        let calling = regs.calling(self.instruction, number, argument);
        calling.give_to(thread).map_err(|errno| self.lost("access the registers of", errno))?;
        self.run_to(Stop::Syscall, libc::PTRACE_SYSCALL)?;
        self.run_to(Stop::Syscall, libc::PTRACE_SYSCALL)?;
        let after = Registers::of(thread).map_err(|errno| self.lost("access the registers of", errno))?;
        Ok(after.result())
    }

    /// Resumes the thread until it reaches the `wanted` stop. SIGSTOP cannot be blocked: it is forwarded, and
    /// takes effect after the detach.
    fn run_to(&self, wanted: Stop, how: c_uint) -> Result<(), Error> {
        let mut signal = 0;
        loop {
            self.resume(how, signal)?;
            signal = match self.poll(0)? {
                Some(stop) if stop == wanted => return Ok(()),
                Some(Stop::Signal(libc::SIGSTOP)) => libc::SIGSTOP,
                Some(Stop::Signal(signal)) => return Err(Error::Faulted { pid: self.target.pid, signal }),
                Some(Stop::Asked | Stop::Syscall) | None => 0,
            };
        }
    }

    /// Brings the thread to a `PTRACE_EVENT_STOP`, and restores its registers and signal mask.
    fn give_back(&mut self) -> Result<(), Error> {
        let Some((regs, mask)) = self.borrowed else { return Ok(()) };
        self.request(libc::PTRACE_INTERRUPT, 0, 0, "PTRACE_INTERRUPT of")?;
        // Suppress any fault signal: the injection caused it, not the program.
        loop {
            match self.run_to(Stop::Asked, libc::PTRACE_CONT) {
                Ok(()) => break,
                Err(Error::Faulted { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        regs.give_to(Pid::from_raw(self.thread)).map_err(|errno| self.lost("access the registers of", errno))?;
        self.set_mask(mask)?;
        self.borrowed = None;
        Ok(())
    }

    fn detach(&mut self) {
        // `PTRACE_DETACH` fails for a thread that did not stop; the tracer thread's exit detaches that one.
        if std::mem::take(&mut self.attached) {
            let detached = ptrace(libc::PTRACE_DETACH, self.thread, 0, 0);
            tracing::trace!(thread = self.thread, ?detached, "detached from a thread");
        }
    }

    fn resume(&self, how: c_uint, signal: c_int) -> Result<(), Error> {
        self.request(how, 0, signal.unsigned_abs() as usize, "resume").map(drop)
    }

    /// Waits for the thread's next stop. With `WNOHANG`, returns `None` if it has not stopped yet.
    fn poll(&self, flags: c_int) -> Result<Option<Stop>, Error> {
        let wait = |flags: c_int| {
            // SAFETY: all zeros is a valid siginfo_t, and the kernel fills in no more than one.
            unsafe {
                let mut info: libc::siginfo_t = std::mem::zeroed();
                let id = self.thread.unsigned_abs();
                let waited = libc::waitid(libc::P_PID, id, &raw mut info, flags | libc::__WALL | libc::WSTOPPED);
                Errno::result(waited).map(|_| (info.si_code, info.si_pid(), info.si_status()))
            }
        };
        // Peek with `WNOWAIT`, so that an exit status is left for the process's parent to reap.
        let (code, pid, status) = loop {
            match wait(flags | libc::WEXITED | libc::WNOWAIT) {
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(self.lost("waitid of", errno)),
                Ok(info) => break info,
            }
        };
        if pid == 0 {
            return Ok(None);
        }
        if !matches!(code, libc::CLD_TRAPPED | libc::CLD_STOPPED) {
            return Err(Error::Gone { pid: self.target.pid });
        }
        wait(libc::WNOHANG).map_err(|errno| self.lost("waitid of", errno))?;
        Ok(Some(match status {
            _ if status >> 8 == PTRACE_EVENT_STOP => Stop::Asked,
            SYSCALL_STOP => Stop::Syscall,
            signal => Stop::Signal(signal),
        }))
    }

    fn request(&self, what: c_uint, address: usize, data: usize, operation: &'static str) -> Result<c_long, Error> {
        ptrace(what, self.thread, address, data).map_err(|errno| self.lost(operation, errno))
    }

    /// Wraps the error of a ptrace or wait call. `ESRCH` becomes [`Error::Gone`]: a stopped tracee vanishes only if it is killed.
    fn lost(&self, operation: &'static str, errno: Errno) -> Error {
        Error::os(operation, self.target.pid, errno)
    }
}

impl Drop for Seized<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.give_back() {
            tracing::debug!(pid = self.target.pid, %error, "cannot restore a thread's registers");
        }
        self.detach();
    }
}

/// Makes one ptrace(2) request. Where the request takes a buffer, the caller must pass the address of a valid one.
fn ptrace(what: c_uint, thread: i32, address: usize, data: usize) -> Result<c_long, Errno> {
    // SAFETY: a request changes the memory of this process only where `address` or `data` is the address of a buffer;
    // each caller passes one of the size that the request documents, alive and exclusive during the call.
    Errno::result(unsafe { libc::ptrace(what, thread, address as *mut c_void, data as *mut c_void) })
}

fn read_exact(pid: i32, base: u64, buffer: &mut [u8]) -> Option<()> {
    let remote = RemoteIoVec { base: usize::try_from(base).ok()?, len: buffer.len() };
    let read = process_vm_readv(Pid::from_raw(pid), &mut [IoSliceMut::new(buffer)], &[remote]).ok()?;
    (read == remote.len).then_some(())
}

/// Finds the address of a system call instruction in the process: in the vdso, or else in its other code.
fn find_instruction(target: &Target) -> Result<u64, Error> {
    let maps = target.read_text("maps")?;
    if maps.is_empty() {
        return Err(Error::Gone { pid: target.pid });
    }
    let mut code: Vec<_> = maps.split(|&byte| byte == b'\n').filter_map(executable).collect();
    code.sort_by_key(|&(vdso, start, _)| (!vdso, start));
    let mut searched = 0;
    for (_, start, end) in code {
        let length = (end - start).min(CODE_SEARCHED - searched);
        let mut bytes = vec![0; usize::try_from(length).expect("at most 64 MiB")];
        if read_exact(target.pid, start, &mut bytes).is_some()
            && let Some(at) = bytes.windows(SYSCALL.len()).step_by(ALIGNMENT).position(|window| window == SYSCALL)
        {
            return Ok(start + (at * ALIGNMENT) as u64);
        }
        searched += length;
    }
    Err(Error::Refused { pid: target.pid, refusal: Refusal::NoInstruction })
}

/// Parses the line of an executable mapping in `maps`: whether it is the vdso, its start, and its end.
fn executable(line: &[u8]) -> Option<(bool, u64, u64)> {
    let mut fields = line.split(|&byte| byte == b' ');
    let (start, end) = str::from_utf8(fields.next()?).ok()?.split_once('-')?;
    let (start, end) = (u64::from_str_radix(start, 16).ok()?, u64::from_str_radix(end, 16).ok()?);
    let readable = fields.next()?.starts_with(b"r-x");
    (readable && start < end).then_some((line.ends_with(b"[vdso]"), start, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_threads_stand_while_it_is_looked_and_go_on_then() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let target = Arc::new(Target::open(i32::try_from(child.id()).unwrap()).unwrap());
        let state = |target: &Target| target.thread_status(target.pid, "State:").unwrap().unwrap();
        let look = {
            let target = Arc::clone(&target);
            move || Ok(state(&target))
        };
        assert_eq!(while_stopped(&target, Duration::from_secs(5), look).unwrap(), "t (tracing stop)");
        while state(&target).starts_with('t') {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let gone = while_stopped(&target, Duration::from_secs(5), || Ok(()));
        assert!(matches!(gone, Err(Error::Gone { .. })), "{gone:?}");
    }
}
