//! Collects the stops and exits of all traced threads, in their order.
//!
//! Invariant: no wait blocks on one thread alone. A killed leader, and each thread of a killed init, exits only after others are reaped.

use std::collections::VecDeque;

use libc::c_int;
use nix::Result;
use nix::errno::Errno;

use crate::tracee::{Tracee, wait};

/// The reason why a thread has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Exited,
    Forked {
        is_vfork: bool,
    },
    Executed,
    /// A seccomp filter has returned `SECCOMP_RET_TRACE`.
    Filtered,
    /// The entry of a system call.
    Call,
    /// This signal is about to be delivered.
    Signal(c_int),
    Paused(Pause),
}

/// A `PTRACE_EVENT_STOP`: the only stop after which the kernel restarts an interrupted call, and which shows job control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    pub is_group_stop: bool,
}

impl Stop {
    fn of(status: c_int) -> Self {
        match (status >> 16, libc::WSTOPSIG(status)) {
            _ if !libc::WIFSTOPPED(status) => Self::Exited,
            (libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_CLONE, _) => Self::Forked { is_vfork: false },
            (libc::PTRACE_EVENT_VFORK, _) => Self::Forked { is_vfork: true },
            (libc::PTRACE_EVENT_EXEC, _) => Self::Executed,
            (libc::PTRACE_EVENT_SECCOMP, _) => Self::Filtered,
            (libc::PTRACE_EVENT_STOP, signal) => Self::Paused(Pause { is_group_stop: signal != libc::SIGTRAP }),
            (_, signal) if signal == libc::SIGTRAP | 0x80 => Self::Call,
            (_, signal) => Self::Signal(signal),
        }
    }
}

/// The stops that the kernel has reported, and that are not handled yet.
#[derive(Default)]
pub(crate) struct Stops(VecDeque<(Tracee, Stop)>);

impl Stops {
    /// Collects all stops that there are, so that a busy thread cannot starve the others. False if no thread is traced.
    pub fn collect(&mut self) -> bool {
        loop {
            match self.collect_one(None, false) {
                Ok(true) => {}
                last => return last.is_ok(),
            }
        }
    }

    fn collect_one(&mut self, of: Option<Tracee>, blocks: bool) -> Result<bool> {
        let Some((thread, status)) = wait(of, blocks)? else { return Ok(false) };
        self.push(thread, Stop::of(status));
        Ok(true)
    }

    pub fn push(&mut self, thread: Tracee, stop: Stop) {
        if stop == Stop::Executed {
            // The thread has taken the id of its leader, whose stops are void.
            self.0.retain(|(other, _)| *other != thread);
        }
        self.0.push_back((thread, stop));
    }

    pub fn pop(&mut self) -> Option<(Tracee, Stop)> {
        self.0.pop_front()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Waits for one thread's next stop. Fails if it has ended or was replaced, which stays to be handled.
    pub fn next_of(&mut self, thread: Tracee) -> Result<Stop> {
        loop {
            let found = self.0.iter().copied().enumerate().find(|(_, (other, _))| *other == thread);
            match found {
                Some((_, (_, Stop::Exited | Stop::Executed))) => return Err(Errno::ESRCH),
                Some((index, (_, stop))) => {
                    self.0.remove(index);
                    return Ok(stop);
                }
                // A wait for any thread walks over all of them.
                None if self.collect_one(Some(thread), false)? => {}
                None => drop(self.collect_one(None, true)?),
            }
        }
    }

    /// Waits for the pause of a thread that has been interrupted. A signal that comes first is delivered.
    pub fn await_pause(&mut self, thread: Tracee) -> Result<Pause> {
        loop {
            match self.next_of(thread)? {
                Stop::Paused(pause) => return Ok(pause),
                Stop::Signal(signal) => thread.interrupt().and_then(|()| thread.resume(signal))?,
                _ => thread.interrupt().and_then(|()| thread.resume(0))?,
            }
        }
    }

    /// Lets a stopped thread finish its system call or receive a signal, and pauses it before its next instruction.
    pub fn pause_after(&mut self, thread: Tracee, signal: c_int) -> Result<Pause> {
        thread.interrupt()?;
        thread.resume(signal)?;
        self.await_pause(thread)
    }
}
