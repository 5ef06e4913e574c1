//! Asks the kernel about a task, by calls that neither nix nor rustix has.
#![allow(unsafe_code)]

use nix::errno::Errno;

/// `KCMP_VM` of `linux/kcmp.h`.
const KCMP_VM: libc::c_int = 1;

/// The ptrace request that reads a tracee's seccomp filter (`linux/ptrace.h`).
const PTRACE_SECCOMP_GET_FILTER: libc::c_uint = 0x420c;

/// Size of the longest filter: `BPF_MAXINSNS` instructions of 8 bytes.
const PROGRAM_MAX: usize = 4096 * 8;

/// Whether two tasks have one address space, as after vfork(2).
#[must_use]
pub fn shares_memory(one: i32, other: i32) -> bool {
    // SAFETY: with `KCMP_VM`, the call takes no pointers.
    unsafe { libc::syscall(libc::SYS_kcmp, one, other, KCMP_VM, 0_usize, 0_usize) == 0 }
}

/// The seccomp filters of a task, each as an array of `struct sock_filter`.
///
/// # Errors
/// Unless the task is a stopped tracee of the calling thread.
pub fn seccomp_filters(task: i32) -> Result<Vec<Vec<u8>>, Errno> {
    let (mut filters, mut program) = (Vec::new(), [0_u8; PROGRAM_MAX]);
    loop {
        // SAFETY: the kernel writes one filter to the buffer, which has room for the longest.
        let length = unsafe { libc::ptrace(PTRACE_SECCOMP_GET_FILTER, task, filters.len(), program.as_mut_ptr()) };
        match Errno::result(length) {
            Ok(length) => filters.push(program[..usize::try_from(length).unwrap_or(0) * 8].to_vec()),
            Err(Errno::ENOENT) => return Ok(filters),
            Err(errno) => return Err(errno),
        }
    }
}
