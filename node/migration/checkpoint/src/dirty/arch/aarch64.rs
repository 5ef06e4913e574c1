//! The Linux system call ABI of AArch64: number in `x8`, arguments from `x0` on, result in `x0`.
//!
//! Unlike on x86-64, the kernel prepares the restart of an interrupted call before a tracer sees the thread: `pc` is back on
//! the `svc`, `x0` holds the first argument again, and the thread counts as outside any call. So the general registers are
//! all the state there is to save. One case remains. A call that restarts through `restart_syscall` (`nanosleep`, `poll`, a
//! futex with a timeout) is made again with its original arguments, so its timeout starts over once.

use nix::errno::Errno;
use nix::sys::ptrace;
use nix::unistd::Pid;

use crate::dirty::Refusal;

/// The instruction `svc #0`.
pub(in crate::dirty) const SYSCALL: &[u8] = &0xd400_0001_u32.to_le_bytes();

/// Instructions start at multiples of this.
pub(in crate::dirty) const ALIGNMENT: usize = 4;

/// `PSR_BTYPE_MASK`: set between an indirect branch and its target, where branch target identification faults on `svc`.
const BRANCH_TYPE: u64 = 0b11 << 10;

/// All general registers of a stopped thread.
#[derive(Clone, Copy)]
pub(in crate::dirty) struct Registers {
    general: libc::user_regs_struct,
    /// Whether the kernel filled all of `general`. A 32-bit thread has a shorter register set.
    is_complete: bool,
}

impl Registers {
    pub fn of(thread: Pid) -> Result<Self, Errno> {
        let mut general = libc::user_regs_struct { regs: [0; 31], sp: 0, pc: 0, pstate: 0 };
        let mut buffer = libc::iovec { iov_base: (&raw mut general).cast(), iov_len: size_of_val(&general) };
        // SAFETY: the kernel writes at most `iov_len` bytes of plain integers to `general`, and their count to `iov_len`.
        Errno::result(unsafe {
            libc::ptrace(libc::PTRACE_GETREGSET, thread.as_raw(), libc::NT_PRSTATUS as usize, &raw mut buffer)
        })?;
        Ok(Self { general, is_complete: buffer.iov_len == size_of_val(&general) })
    }

    pub fn give_to(&self, thread: Pid) -> Result<(), Errno> {
        ptrace::setregs(thread, self.general)
    }

    /// Refuses a 32-bit program, which has another instruction set.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.is_complete { Ok(()) } else { Err(Refusal::Program32) }
    }

    pub fn instruction(&self) -> u64 {
        self.general.pc
    }

    /// A copy of the registers, set up to make a system call with the `svc` at `instruction`.
    pub fn calling(&self, instruction: u64, number: libc::c_long, argument: u64) -> Self {
        let mut general = self.general;
        general.pc = instruction;
        general.pstate &= !BRANCH_TYPE;
        general.regs[8] = number.cast_unsigned();
        general.regs[..3].copy_from_slice(&[argument, 0, 0]);
        Self { general, ..*self }
    }

    /// The result of a call that has returned.
    pub fn result(&self) -> Result<i64, Errno> {
        super::result(self.general.regs[0])
    }
}
