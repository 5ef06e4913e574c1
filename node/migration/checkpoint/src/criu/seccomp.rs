//! Gives every thread in the images the target's seccomp filters.
//!
//! A source may name a filter that allows everything, and honest hosts have different ones. The kernel applies the strictest
//! verdict of all filters of a task, so a task that also has the target's may call no more than a fresh one.
//!
//! The kernel compiles each filter for about a millisecond, during the downtime. So a filter replaces its equivalent from the
//! source, and the threads of a process keep identical chains, which CRIU installs once (`try_use_tsync` in `criu/seccomp.c`).

use std::fs;
use std::io;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::protobuf::{MAGIC, damaged, held, number, push, record, repeated, rewrite};
use super::protobuf::{value, with_number, without};

const IMAGE: &str = "seccomp.img";

/// Fields of `seccomp.proto` and `core.proto`.
const FILTERS: usize = 1;
const PROGRAM: usize = 1;
const PREVIOUS: usize = 2;
const FLAGS: usize = 3;
const THREAD_CORE: usize = 5;
const MODE: usize = 11;
const FILTER: usize = 12;

/// `SECCOMP_FILTER_FLAG_TSYNC`: the filter is for all threads of the process.
const TSYNC: usize = 1;

/// `SECCOMP_FILTER_FLAG_TSYNC_ESRCH`. Without it a failed `TSYNC` returns a thread's id, which CRIU takes for success.
const TSYNC_OR_FAIL: usize = TSYNC | 1 << 4;

/// Upper bound in bytes on the prologue of runc's filters, which has one block per architecture, in random order.
const PROLOGUE_MAX: usize = 64 * 8;

/// Reads the seccomp filters of a process by ptrace, which stops it briefly.
pub(super) fn filters_of(pid: u32) -> Result<Vec<Vec<u8>>, Errno> {
    let pid = Pid::from_raw(pid.cast_signed());
    ptrace::seize(pid, ptrace::Options::empty())?;
    let read = || {
        ptrace::interrupt(pid)?;
        waitpid(pid, Some(WaitPidFlag::__WALL))?;
        crate::task::seccomp_filters(pid.as_raw())
    };
    let filters = read();
    ptrace::detach(pid, None).and(filters)
}

/// Puts each of these filters into the chain of every thread in the images.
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
            leaves.extend(thread.as_deref().and_then(leaf_of));
        }
    }
    leaves.sort_unstable();
    leaves.dedup();
    rewrite(&images.join(IMAGE), |entry| with_programs(entry, &leaves, filters))
}

/// The index of the first filter in a thread's chain. `None` only if the seccomp mode is absent, or exactly disabled or strict:
/// CRIU reads only a mode's low 32 bits.
fn leaf_of(thread: &[u8]) -> Option<usize> {
    let has_chain = !matches!(value(thread, MODE), None | Some([0 | 1]));
    has_chain.then(|| number(thread, FILTER).unwrap_or(0))
}

/// Rewrites the record of `seccomp.img`, so that each chain that begins at one of the `leaves` contains all `programs`.
fn with_programs(entry: &[u8], leaves: &[usize], programs: &[Vec<u8>]) -> Option<Vec<u8>> {
    let mut filters: Vec<Vec<u8>> = repeated(entry, FILTERS).into_iter().map(<[u8]>::to_vec).collect();
    for leaf in leaves {
        for program in programs {
            put(&mut filters, *leaf, program, programs)?;
        }
    }
    let mut entry = without(entry, &[FILTERS])?;
    filters.iter().try_for_each(|filter| push(&mut entry, FILTERS, filter))?;
    Some(entry)
}

/// Puts a program into a chain, in place of its equivalent or else as the first to be installed. Replaces no
/// other `required` one.
fn put(filters: &mut Vec<Vec<u8>>, leaf: usize, program: &[u8], required: &[Vec<u8>]) -> Option<()> {
    let chain = std::iter::successors(Some(leaf), |at| number(filters.get(*at)?, PREVIOUS));
    let chain: Vec<(usize, &Vec<u8>)> =
        chain.take(filters.len()).map(|at| Some((at, filters.get(at)?))).collect::<Option<_>>()?;
    let flags = |filter: &[u8]| number(filter, FLAGS).unwrap_or(0);
    // Threads that get their filters by `TSYNC` have no chain of their own, so the new filter needs `TSYNC` too.
    let shared = if chain.iter().any(|(_, filter)| flags(filter) & TSYNC != 0) { TSYNC_OR_FAIL } else { 0 };
    let find = |is: &dyn Fn(&[u8]) -> bool| chain.iter().find(|(_, filter)| value(filter, PROGRAM).is_some_and(is));
    let is_spare = |other: &[u8]| is_equivalent(other, program) && required.iter().all(|one| one != other);
    let (at, filter) = match find(&|other| other == program).or_else(|| find(&is_spare)) {
        Some((at, filter)) => (*at, (*filter).clone()),
        None => {
            filters.push(filters.get(leaf)?.clone());
            (leaf, with_number(&[], PREVIOUS, filters.len() - 1)?)
        }
    };
    let mut filter = with_number(&without(&filter, &[PROGRAM])?, FLAGS, flags(&filter) | shared)?;
    push(&mut filter, PROGRAM, program)?;
    filters[at] = filter;
    Some(())
}

/// Whether runc compiled both BPF programs from one profile. A false positive drops a filter of the source, never the target's.
fn is_equivalent(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.len() >= 2 * PROLOGUE_MAX && one[PROLOGUE_MAX..] == other[PROLOGUE_MAX..]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake BPF program, whose body depends on `profile` and whose start depends on `prologue`.
    fn program(profile: u8, prologue: u8) -> Vec<u8> {
        [vec![prologue; 80], vec![profile; 4000]].concat()
    }

    /// A record of `seccomp.img` with one chain, which begins at filter 0.
    fn entry_of(chain: &[(Vec<u8>, usize)]) -> Vec<u8> {
        let mut entry = Vec::new();
        for (at, (program, flags)) in chain.iter().enumerate() {
            let mut filter = with_number(&[], FLAGS, *flags).unwrap();
            push(&mut filter, PROGRAM, program);
            let filter = if at + 1 < chain.len() { with_number(&filter, PREVIOUS, at + 1).unwrap() } else { filter };
            push(&mut entry, FILTERS, &filter);
        }
        entry
    }

    /// The programs and flags that CRIU installs for a chain, in order.
    fn installed(chain: &[(Vec<u8>, usize)], programs: &[Vec<u8>]) -> Vec<(Vec<u8>, usize)> {
        let entry = with_programs(&entry_of(chain), &[0], programs).unwrap();
        let filters = repeated(&entry, FILTERS);
        let chain = std::iter::successors(filters.first(), |filter| filters.get(number(filter, PREVIOUS)?));
        chain.map(|filter| (value(filter, PROGRAM).unwrap().to_vec(), number(filter, FLAGS).unwrap())).collect()
    }

    #[test]
    fn a_chain_gets_the_targets_filter_once() {
        let (lax, strict) = (b"allow all".to_vec(), [program(1, 1)]);
        let confined = installed(&[(lax.clone(), 0)], &strict);
        assert_eq!(confined, [(program(1, 1), 0), (lax, 0)]);
        assert_eq!(installed(&confined, &strict), confined);
    }

    #[test]
    fn the_targets_filter_reaches_every_thread_that_the_sources_does() {
        let lax = (b"allow all".to_vec(), TSYNC);
        let expected = [(program(1, 1), TSYNC_OR_FAIL), lax.clone()];
        assert_eq!(installed(std::slice::from_ref(&lax), &[program(1, 1)]), expected);
        assert_eq!(installed(&[(program(1, 1), 0), lax], &[program(1, 1)]), expected);
    }

    #[test]
    fn only_a_filter_of_the_same_profile_is_replaced() {
        let (own, engines) = ((program(2, 1), 0), (program(1, 2), 0));
        assert_eq!(installed(&[engines, own.clone()], &[program(1, 1)]), [(program(1, 1), 0), own]);
        assert_eq!(installed(&[(program(1, 3), 0)], &[program(1, 1), program(1, 2)]).len(), 2);
    }

    #[test]
    fn a_thread_cannot_hide_its_chain_behind_an_oversized_mode() {
        let leaf = |mode| leaf_of(&with_number(&with_number(&[], FILTER, 3).unwrap(), MODE, mode).unwrap());
        assert_eq!([0, 1, 2, (1 << 32) + 2].map(leaf), [None, None, Some(3), Some(3)]);
        assert_eq!(leaf_of(&[]), None);
    }

    #[test]
    fn a_chain_that_leads_nowhere_is_refused() {
        assert_eq!(with_programs(&entry_of(&[(program(1, 1), 0)]), &[1], &[program(1, 1)]), None);
    }
}
