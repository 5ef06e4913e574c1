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

/// Whether a stopped thread has SVE state beyond its FPSIMD registers, which a system call would discard. Other processors have no
/// such register set.
pub(super) fn has_sve_state(thread: i32) -> bool {
    const NT_ARM_SVE: usize = 0x405;
    let mut set = vec![0_u8; SVE_HEADER + 32 * 256 + 17 * 32];
    let mut buffer = libc::iovec { iov_base: set.as_mut_ptr().cast(), iov_len: set.len() };
    // SAFETY: the kernel writes at most `iov_len` bytes to `set`, and their count to `iov_len`.
    let is_read = unsafe { libc::ptrace(libc::PTRACE_GETREGSET, thread, NT_ARM_SVE, &raw mut buffer) } == 0;
    is_read && exceeds_fpsimd(&set)
}

/// The size of `user_sve_header`, after which come 32 vectors and 17 predicates (Linux, `arch/arm64/include/uapi/asm/ptrace.h`).
const SVE_HEADER: usize = 16;

fn exceeds_fpsimd(set: &[u8]) -> bool {
    let (length, is_sve) = (usize::from(u16::from_le_bytes([set[8], set[9]])), set[12] & 1 == 1);
    let mut bytes = set[SVE_HEADER..].iter().take(32 * length + 17 * length / 8).enumerate();
    is_sve && bytes.any(|(at, byte)| *byte != 0 && (at >= 32 * length || at % length >= 16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_upper_parts_of_vectors_and_the_predicates_exceed_fpsimd() {
        for (at, is_sve, expected) in
            [(15, 1, false), (16, 1, true), (32, 1, false), (1024, 1, true), (1092, 1, false), (16, 0, false)]
        {
            let mut set = [0; 1200];
            (set[8], set[12], set[SVE_HEADER + at]) = (32, is_sve, 1);
            assert_eq!(exceeds_fpsimd(&set), expected, "{at}");
        }
    }
}
