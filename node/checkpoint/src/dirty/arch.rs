//! The processor-specific parts of system call injection: the instruction that enters the kernel, and the registers
//! that hold a call's number, arguments and result. Each architecture is a module with the same items.

#[cfg_attr(target_arch = "x86_64", path = "arch/x86_64.rs")]
#[cfg_attr(target_arch = "aarch64", path = "arch/aarch64.rs")]
mod native;

use nix::errno::Errno;

pub(super) use native::{ALIGNMENT, Registers, SYSCALL};

/// System calls that return `EINTR` after any stop (signal(7)). Programs must expect that, but injection prefers a thread that is
/// in none of them.
pub(super) const NOT_RESTARTED: &[libc::c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_rt_sigtimedwait,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_io_getevents,
];

/// Decodes the register that holds a call's result: the 4,095 highest values are errors.
fn result(register: u64) -> Result<i64, Errno> {
    match register.cast_signed() {
        error @ -4095..0 => Err(Errno::from_raw(i32::try_from(-error).expect("below 4096"))),
        value => Ok(value),
    }
}
