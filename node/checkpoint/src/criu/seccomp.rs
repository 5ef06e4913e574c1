//! Puts the target's seccomp filters below those in the images.
//!
//! A source may name a filter that allows everything, and honest hosts have different ones. The kernel applies the strictest
//! verdict of all filters of a task, so a task that also has the target's may call no more than a fresh one.

use std::fs;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::protobuf::{MAGIC, damaged, held, map, number, push, record, repeated, rewrite, value, with_number};

const IMAGE: &str = "seccomp.img";

/// Fields of `seccomp.proto` and `core.proto`.
const FILTERS: usize = 1;
const PROGRAM: usize = 1;
const PREVIOUS: usize = 2;
const THREAD_CORE: usize = 5;
const FILTER: usize = 12;

/// `linux/ptrace.h`.
const PTRACE_SECCOMP_GET_FILTER: libc::c_uint = 0x420c;

/// `BPF_MAXINSNS` instructions of 8 bytes.
const PROGRAM_MAX: usize = 4096 * 8;

/// The filters of a process, which is stopped for a moment.
pub(super) fn filters_of(pid: u32) -> Result<Vec<Vec<u8>>, Errno> {
    let pid = Pid::from_raw(pid.cast_signed());
    ptrace::seize(pid, ptrace::Options::empty())?;
    let read = || {
        ptrace::interrupt(pid)?;
        waitpid(pid, Some(WaitPidFlag::__WALL))?;
        let mut filters = Vec::new();
        loop {
            let mut program = vec![0_u8; PROGRAM_MAX];
            // SAFETY: the kernel writes one filter to the buffer, which has room for the longest.
            let length =
                unsafe { libc::ptrace(PTRACE_SECCOMP_GET_FILTER, pid.as_raw(), filters.len(), program.as_mut_ptr()) };
            match Errno::result(length) {
                Ok(length) => program.truncate(usize::try_from(length).unwrap_or(0) * 8),
                Err(Errno::ENOENT) => return Ok(filters),
                Err(errno) => return Err(errno),
            }
            filters.push(program);
        }
    };
    let filters = read();
    ptrace::detach(pid, None).and(filters)
}

/// Adds each of these filters below all tasks' chains in the images, unless every chain has it.
pub(super) fn require(images: &Path, filters: &[Vec<u8>]) -> io::Result<()> {
    if filters.is_empty() || !images.join(IMAGE).exists() {
        return Ok(());
    }
    let mut leaves = Vec::new();
    for image in fs::read_dir(images)? {
        let image = image?;
        if image.file_name().as_encoded_bytes().starts_with(b"core-") {
            let core = fs::read(image.path())?;
            let thread = held(record(&core, MAGIC).ok_or_else(damaged)?, THREAD_CORE);
            leaves.extend(thread.map(|thread| number(&thread, FILTER).unwrap_or(0)));
        }
    }
    leaves.sort_unstable();
    leaves.dedup();
    let add_all = |entry: &[u8]| filters.iter().try_fold(entry.to_vec(), |entry, one| with_root(&entry, &leaves, one));
    rewrite(&images.join(IMAGE), add_all)
}

fn with_root(entry: &[u8], leaves: &[usize], program: &[u8]) -> Option<Vec<u8>> {
    let filters = repeated(entry, FILTERS);
    let has_program = |leaf: &usize| {
        let chain = std::iter::successors(filters.get(*leaf), |filter| filters.get(number(filter, PREVIOUS)?));
        chain.take(filters.len()).any(|filter| value(filter, PROGRAM) == Some(program))
    };
    if leaves.iter().all(has_program) {
        return Some(entry.to_vec());
    }
    let below = |filter: &[u8]| match number(filter, PREVIOUS) {
        Some(_) => Some(filter.to_vec()),
        None => with_number(filter, PREVIOUS, filters.len()),
    };
    let (mut entry, mut root) = (map(entry, FILTERS, below)?, Vec::new());
    push(&mut root, PROGRAM, program)?;
    push(&mut entry, FILTERS, &root)?;
    Some(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_gets_the_targets_filter_once() {
        let (mut lax, mut entry) = (Vec::new(), Vec::new());
        push(&mut lax, PROGRAM, b"allow all");
        push(&mut entry, FILTERS, &lax);
        let confined = with_root(&entry, &[0], b"strict").unwrap();
        let filters = repeated(&confined, FILTERS);
        assert_eq!((number(filters[0], PREVIOUS), value(filters[1], PROGRAM)), (Some(1), Some(&b"strict"[..])));
        assert_eq!(with_root(&confined, &[0], b"strict").unwrap(), confined);
        assert_eq!(with_root(&confined, &[0], b"allow all").unwrap(), confined);
        // The task's chain begins below the filter.
        assert_eq!(repeated(&with_root(&confined, &[1], b"allow all").unwrap(), FILTERS).len(), 3);
    }
}
