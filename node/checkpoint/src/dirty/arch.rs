//! What system call injection needs to know about the processor: the instruction that enters the kernel, and the registers
//! that hold a call's number, arguments and result. Each architecture is a module with the same items.

#[cfg_attr(target_arch = "x86_64", path = "arch/x86_64.rs")]
#[cfg_attr(target_arch = "aarch64", path = "arch/aarch64.rs")]
mod native;

use nix::errno::Errno;

pub(super) use native::{ALIGNMENT, NOT_RESTARTED, Registers, SYSCALL};

/// Decodes the register that holds a call's result: the 4,095 highest values are errors.
fn result(register: u64) -> Result<i64, Errno> {
    match register.cast_signed() {
        error @ -4095..0 => Err(Errno::from_raw(i32::try_from(-error).expect("below 4096"))),
        value => Ok(value),
    }
}
