//! Seccomp filters: the one that gives a container its baseline's kernel, and an interpreter for those that a thread has.

use godwit_checkpoint::supervisor::Instruction;
use libc::{SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO, SECCOMP_RET_TRACE};

use crate::inject::{ARCH_SET_CPUID, Call};

/// The highest system call of each kernel that has added one (Linux, `arch/x86/entry/syscalls/syscall_64.tbl`). A newer kernel counts
/// as the last of these. The numbers are the same for 32-bit programs.
#[rustfmt::skip]
const LAST_CALLS: [((u16, u16), u32); 21] = [
    ((0, 0), 435), ((5, 6), 438), ((5, 8), 439), ((5, 10), 440), ((5, 11), 441), ((5, 12), 442), ((5, 13), 446), ((5, 14), 447),
    ((5, 15), 448), ((5, 16), 449), ((5, 17), 450), ((6, 5), 451), ((6, 6), 453), ((6, 7), 456), ((6, 8), 461), ((6, 10), 462),
    ((6, 13), 466), ((6, 15), 467), ((6, 17), 469), ((6, 19), 470), ((7, 0), 471),
];

/// Classic BPF: load a word of the call, mask it, jump if it is equal or greater, and return.
const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const IF_EQUAL: u16 = 0x15;
const IF_GREATER: u16 = 0x25;
const RETURN: u16 = 0x06;

/// The offsets in `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const ARGUMENTS: u32 = 16;

const AUDIT_ARCH_X86_64: u32 = 0xc000_003e;

/// The type of mapping for the vDSO's `getrandom`, since Linux 6.11, and the advice for guard pages, since 6.13. glibc uses both if
/// they work, and an older kernel could not restore them.
const MAP_DROPPABLE: u32 = 8;
const MADV_GUARD_INSTALL: u32 = 102;

/// The filter of a baseline with this kernel. Its verdict on most calls depends on their number alone, so the kernel caches it.
pub(crate) fn of_baseline(kernel: (u16, u16)) -> Vec<Instruction> {
    let fail = |errno: i32| SECCOMP_RET_ERRNO | errno.unsigned_abs();
    let last = LAST_CALLS.iter().rfind(|(since, _)| *since <= kernel).map_or(0, |(_, last)| *last);
    let untraced = libc::CLONE_UNTRACED.unsigned_abs();
    // Each rule has a call, the index of an argument with a mask and a value for it, and the verdict if they match.
    let rules = [
        Some((libc::SYS_rt_sigaction, 0, u32::MAX, libc::SIGSEGV.unsigned_abs(), SECCOMP_RET_TRACE)),
        Some((libc::SYS_arch_prctl, 0, u32::MAX, ARCH_SET_CPUID, fail(libc::ENODEV))),
        Some((libc::SYS_clone, 0, untraced, untraced, fail(libc::EPERM))),
        Some((libc::SYS_pkey_alloc, 0, 0, 0, fail(libc::ENOSPC))),
        (kernel < (6, 11)).then_some((libc::SYS_mmap, 3, 0xf, MAP_DROPPABLE, fail(libc::EINVAL))),
        (kernel < (6, 13)).then_some((libc::SYS_madvise, 2, u32::MAX, MADV_GUARD_INSTALL, fail(libc::EINVAL))),
    ];
    let allow = (RETURN, 0, 0, SECCOMP_RET_ALLOW);
    let mut code = vec![(LOAD, 0, 0, NUMBER), (IF_GREATER, 0, 1, last), (RETURN, 0, 0, fail(libc::ENOSYS))];
    code.extend([(LOAD, 0, 0, ARCHITECTURE), (IF_EQUAL, 1, 0, AUDIT_ARCH_X86_64), allow, (LOAD, 0, 0, NUMBER)]);
    for (call, argument, mask, value, verdict) in rules.into_iter().flatten() {
        code.extend([(IF_EQUAL, 0, 5, halves(call.unsigned_abs())[0]), (LOAD, 0, 0, ARGUMENTS + 8 * argument)]);
        code.extend([(AND, 0, 0, mask), (IF_EQUAL, 0, 1, value), (RETURN, 0, 0, verdict), allow]);
    }
    code.push(allow);
    code
}

/// The low and the high half of a register.
#[expect(clippy::cast_possible_truncation, reason = "both halves are kept")]
pub(crate) const fn halves(value: u64) -> [u32; 2] {
    [value as u32, (value >> 32) as u32]
}

/// Whether a filter lets a call through that returns to this address.
pub(crate) fn allows(filter: &[Instruction], call: Call, address: u64) -> bool {
    let action = verdict(filter, call, address).map(|verdict| verdict & libc::SECCOMP_RET_ACTION_FULL);
    matches!(action, Some(SECCOMP_RET_ALLOW | libc::SECCOMP_RET_LOG))
}

/// Runs a filter (Linux, `Documentation/networking/filter.rst`). `None` if it has an instruction that is not known here.
fn verdict(filter: &[Instruction], Call(number, [a, b, c, d]): Call, address: u64) -> Option<u32> {
    let data = [number.unsigned_abs() | u64::from(AUDIT_ARCH_X86_64) << 32, address, a, b, c, d, 0, 0].map(halves);
    let (mut value, mut index, mut memory, mut next) = (0_u32, 0_u32, [0_u32; 16], 0);
    loop {
        let &(code, if_true, if_false, constant) = filter.get(next)?;
        let (operand, slot) = (if code & 8 == 0 { constant } else { index }, constant as usize);
        let jump = |holds: bool| usize::from(if holds { if_true } else { if_false });
        next += 1;
        match code & !8 {
            0x00 => value = constant,
            0x01 => index = constant,
            LOAD => value = *data.as_flattened().get(slot / 4)?,
            0x60 => value = *memory.get(slot)?,
            0x61 => index = *memory.get(slot)?,
            0x02 => *memory.get_mut(slot)? = value,
            0x03 => *memory.get_mut(slot)? = index,
            0x07 => index = value,
            0x87 => value = index,
            0x04 => value = value.wrapping_add(operand),
            0x14 => value = value.wrapping_sub(operand),
            0x44 => value |= operand,
            AND => value &= operand,
            0x05 => next += slot,
            IF_EQUAL => next += jump(value == operand),
            IF_GREATER => next += jump(value > operand),
            0x35 => next += jump(value >= operand),
            0x45 => next += jump(value & operand != 0),
            RETURN => return Some(constant),
            0x16 => return Some(value),
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_baseline_has_the_calls_of_its_kernel() {
        let (fchmodat2, droppable) = (Call(452, [0; 4]), Call(libc::SYS_mmap, [0, 4096, 3, 0x28]));
        for (kernel, call, expected) in [
            ((6, 1), Call(450, [0; 4]), SECCOMP_RET_ALLOW),
            ((6, 1), fchmodat2, SECCOMP_RET_ERRNO | 38),
            ((6, 1), Call(libc::SYS_clone, [0x80_0011, 0, 0, 0]), SECCOMP_RET_ERRNO | 1),
            ((6, 6), fchmodat2, SECCOMP_RET_ALLOW),
            ((6, 1), droppable, SECCOMP_RET_ERRNO | 22),
            ((6, 12), droppable, SECCOMP_RET_ALLOW),
            ((6, 1), Call(libc::SYS_mmap, [0, 4096, 3, 0x22]), SECCOMP_RET_ALLOW),
            ((6, 1), Call(libc::SYS_rt_sigaction, [11, 0, 0, 8]), SECCOMP_RET_TRACE),
            ((6, 1), Call(libc::SYS_rt_sigaction, [10, 0, 0, 8]), SECCOMP_RET_ALLOW),
        ] {
            assert_eq!(verdict(&of_baseline(kernel), call, 0), Some(expected), "{call:?} on {kernel:?}");
        }
    }
}
