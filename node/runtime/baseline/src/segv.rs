//! Keeps a process's action for SIGSEGV.
//!
//! CPUID faults by that signal. If the thread blocks or ignores it, the kernel resets the whole process's action before any tracer
//! hears of it (`force_sig_info_to_task` in Linux' `kernel/signal.c`). So the supervisor watches what the process sets, and installs it
//! again. The signal stays unblocked, because nothing tells which thread had blocked it.

use libc::SIGSEGV;
use nix::Result;
use serde::{Deserialize, Serialize};

use crate::filter::halves;
use crate::inject::{Call, Context, Injection};
use crate::status::Status;
use crate::stops::{Pause, Stops};
use crate::tracee::{Registers, Tracee};

const IGNORE: u64 = libc::SIG_IGN as u64;

/// The kernel's `struct sigaction`: the handler, the flags, the restorer and the mask.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Action([u64; 4]);

impl Action {
    pub const fn is_default(self) -> bool {
        self.0[0] == 0
    }

    pub const fn after_exec(self) -> Self {
        Self([if self.0[0] == IGNORE { IGNORE } else { 0 }, 0, 0, 0])
    }

    pub fn after_delivery(self) -> Self {
        if halves(self.0[1])[0].cast_signed() & libc::SA_RESETHAND == 0 { self } else { self.after_exec() }
    }

    /// Whether the kernel has reset this action of a thread's process.
    pub fn was_reset(self, thread: Tracee) -> Result<bool> {
        Ok(!self.is_default() && Status::of(thread)?.has_default_action(SIGSEGV))
    }

    /// Installs this action again, through a stopped thread.
    pub fn install(self, thread: Tracee, gate: u64, stops: &mut Stops) -> Result<Pause> {
        let context = Context::of(thread)?;
        // The call borrows the words below the stack pointer, or those above it if the stack has not grown that far.
        let address = context.registers.rsp.wrapping_sub(size_of::<Self>() as u64);
        let (address, former) = match thread.read_words::<4>(address) {
            Ok(former) => (address, former),
            Err(_) => (context.registers.rsp, thread.read_words(context.registers.rsp)?),
        };
        thread.write_words(address, self.0)?;
        let call = Call(libc::SYS_rt_sigaction, [SIGSEGV.unsigned_abs().into(), address, 0, 8]);
        let pause = Injection { thread, gate, call, context }.run(stops)?;
        thread.write_words(address, former).map(|()| pause)
    }

    /// Runs the system call at which a seccomp filter has stopped a thread, and notes the action that it sets.
    pub fn follow_call(&mut self, thread: Tracee, stops: &mut Stops) -> Result<Pause> {
        let at = thread.registers()?;
        if (at.orig_rax.cast_signed(), halves(at.rdi)[0].cast_signed()) != (libc::SYS_rt_sigaction, SIGSEGV) {
            // A filter of the container's own has asked for a tracer. Without one, the call fails.
            let rax = i64::from(-libc::ENOSYS).cast_unsigned();
            thread.set_registers(Registers { orig_rax: u64::MAX, rax, ..at })?;
            return stops.pause_after(thread, 0);
        }
        let (new, pause) = (thread.read_words(at.rsi), stops.pause_after(thread, 0)?);
        if thread.registers()?.rax == 0 {
            if at.rdx != 0 && !self.is_default() {
                // Another thread may just have faulted, so that the kernel has reported a reset action.
                let _ = thread.write_words(at.rdx, [self.0[0]]);
            }
            *self = new.map_or(*self, Self);
        }
        Ok(pause)
    }
}
