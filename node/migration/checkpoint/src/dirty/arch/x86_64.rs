//! The Linux system call ABI of x86-64: number in `rax`, arguments in `rdi`, `rsi`, `rdx`, result in `rax`. `syscall`
//! clobbers `rcx` and `r11`, which are restored with the other registers.

use nix::errno::Errno;
use nix::sys::ptrace;
use nix::unistd::Pid;

use crate::dirty::Refusal;

/// The instruction `syscall`.
pub(in crate::dirty) const SYSCALL: &[u8] = &[0x0f, 0x05];

/// Instructions start at any address.
pub(in crate::dirty) const ALIGNMENT: usize = 1;

/// The code segment of 64-bit programs (`__USER_CS`).
const CODE_64: u64 = 0x33;

/// All general registers of a stopped thread.
#[derive(Clone, Copy)]
pub(in crate::dirty) struct Registers(libc::user_regs_struct);

impl Registers {
    pub fn of(thread: Pid) -> Result<Self, Errno> {
        ptrace::getregs(thread).map(Self)
    }

    pub fn give_to(&self, thread: Pid) -> Result<(), Errno> {
        ptrace::setregs(thread, self.0)
    }

    /// Refuses a 32-bit program, in which the `syscall` instruction behaves differently.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.0.cs == CODE_64 { Ok(()) } else { Err(Refusal::Program32) }
    }

    pub fn instruction(&self) -> u64 {
        self.0.rip
    }

    /// A copy of the registers, set up to make a system call with the `syscall` at `instruction`. An `orig_rax` of -1 keeps the
    /// kernel from restarting an interrupted call there.
    pub fn calling(&self, instruction: u64, number: libc::c_long, argument: u64) -> Self {
        let mut regs = self.0;
        regs.rip = instruction;
        regs.rax = number.cast_unsigned();
        regs.orig_rax = u64::MAX;
        regs.rdi = argument;
        (regs.rsi, regs.rdx) = (0, 0);
        Self(regs)
    }

    /// The result of a call that has returned.
    pub fn result(&self) -> Result<i64, Errno> {
        super::result(self.0.rax)
    }
}
