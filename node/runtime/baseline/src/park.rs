//! Parks a thread: saves its registers and signal mask, and sends it into a system call that never returns.
//!
//! A parked thread needs no tracer and no freezer. CRIU dumps and restores it like any other, and whoever dies meanwhile, it runs no
//! instruction of its program.

use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use crate::filter::{self, halves};
use crate::inject::{Call, Context, SYSCALL, find_gate};
use crate::tracee::{CODE_64, Registers, Tracee, from_words, to_words};

/// The results by which the kernel restarts a call: unless a handler runs, and through restart_syscall(2).
const ERESTARTNOHAND: u64 = 514_u64.wrapping_neg();
const ERESTART_RESTARTBLOCK: u64 = 516_u64.wrapping_neg();

/// The reason why a thread cannot be parked, as a predicate of its process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("is a 32-bit program, which cannot move with a baseline")]
    Program32,
    #[error("has a seccomp filter that forbids pause, ppoll and futex, one of which a baseline needs for a move")]
    Filtered,
    #[error("does not stop")]
    Running,
    #[error("cannot be parked: {0}")]
    Failed(#[from] Errno),
}

/// The saved state of a parked thread. It is a part of checkpoints.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Parked {
    /// In the order of `user_regs_struct`.
    registers: [u64; 27],
    mask: u64,
    pub gate: u64,
}

impl Parked {
    /// The state of a paused thread, and the context that parks it. `known_gate` caches its process's gate.
    pub fn plan(thread: Tracee, known_gate: &mut u64) -> Result<(Self, Context), Obstacle> {
        let context @ Context { registers, mask } = Context::of(thread)?;
        if registers.cs != CODE_64 {
            return Err(Obstacle::Program32);
        }
        let own = registers.rip.wrapping_sub(2);
        // A thread that waits in a call is behind a gate, and the vDSO has no call that waits.
        let is_waiting = registers.orig_rax != u64::MAX && matches!(registers.rax.wrapping_neg(), 4 | 512..=516);
        let gate = if is_waiting && thread.has_code(own, SYSCALL) { own } else { find_gate(thread, known_gate)? };
        let parked = Self { registers: to_words(repeat_sleep(registers)), mask, gate };
        Ok((parked, context.calling(endless_call(thread, gate)?, gate)))
    }

    pub const fn context(&self) -> Context {
        Context { registers: from_words(self.registers), mask: self.mask }
    }
}

/// A call that the thread's seccomp filters allow, and that does not return while all signals are blocked.
fn endless_call(thread: Tracee, gate: u64) -> Result<Call, Obstacle> {
    let (filters, word) = (thread.seccomp_filters()?, gate & !7);
    let [[code, _]] = thread.read_words(word)?.map(halves);
    let wait = (libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG).unsigned_abs().into();
    let calls = [
        Call(libc::SYS_pause, [0; 4]),
        Call(libc::SYS_ppoll, [0; 4]),
        Call(libc::SYS_futex, [word, wait, code.into(), 0]),
    ];
    let is_allowed = |call: &Call| filters.iter().all(|one| filter::allows(one, *call, gate + 2));
    calls.into_iter().find(is_allowed).ok_or(Obstacle::Filtered)
}

/// Has an interrupted sleep(3) repeated, as Godwit's CRIU does for other containers. The kernel's own note of the remaining time does
/// not survive a dump, but it has written that time over the request.
fn repeat_sleep(at: Registers) -> Registers {
    // After an earlier stop, only its arguments identify the call.
    let is = |call: i64, fits: bool| match at.orig_rax.cast_signed() {
        libc::SYS_restart_syscall => fits,
        number => number == call,
    };
    let is_pointer = |value: u64| (1 << 32..1 << 56).contains(&value);
    let has_clock = at.rdi < 4096 && halves(at.rsi)[0] == 0 && is_pointer(at.rdx);
    let call = match at.rax {
        ERESTART_RESTARTBLOCK if at.rdi == at.rsi && is(libc::SYS_nanosleep, is_pointer(at.rdi)) => libc::SYS_nanosleep,
        ERESTART_RESTARTBLOCK if at.rdx == at.r10 && is(libc::SYS_clock_nanosleep, has_clock) => {
            libc::SYS_clock_nanosleep
        }
        _ => return at,
    };
    Registers { orig_rax: call.unsigned_abs(), rax: ERESTARTNOHAND, ..at }
}
