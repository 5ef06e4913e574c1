//! Finds the sockets on which no thread waits, by the system calls in which the threads are blocked.
//!
//! A server that has finished an answer waits for the next request. One that has sent only a part waits for something else.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use nix::libc;
use procfs::process::{FDTarget, Process};

/// The calls that wait for time, a lock or a child.
const WITHOUT_DESCRIPTOR: &[libc::c_long] = &[
    libc::SYS_nanosleep,
    libc::SYS_clock_nanosleep,
    libc::SYS_futex,
    libc::SYS_semop,
    libc::SYS_semtimedop,
    libc::SYS_flock,
    libc::SYS_fcntl,
    libc::SYS_wait4,
    libc::SYS_waitid,
];

/// The calls that wait for the descriptor in their first argument.
const READS: &[libc::c_long] =
    &[libc::SYS_read, libc::SYS_readv, libc::SYS_recvfrom, libc::SYS_recvmsg, libc::SYS_accept, libc::SYS_accept4];

/// The calls that wait for the epoll set in their first argument.
const EPOLL_WAITS: &[libc::c_long] = &[
    #[cfg(target_arch = "x86_64")]
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
];

/// The inodes of these processes' sockets on which certainly none of their threads waits.
pub(crate) fn sockets(processes: impl Iterator<Item = Process>) -> BTreeSet<u64> {
    let (mut held, mut watched) = (BTreeSet::new(), BTreeSet::new());
    for process in processes {
        let files: BTreeMap<_, _> =
            process.fd().into_iter().flatten().flatten().map(|one| (one.fd, one.target)).collect();
        let is_set = |fd: &i32| matches!(files.get(fd), Some(FDTarget::AnonInode(kind)) if kind.contains("eventpoll"));
        let awaited = awaited_by(&process).filter(|awaited| !awaited.iter().any(is_set));
        for (fd, target) in &files {
            if let FDTarget::Socket(inode) = target {
                held.insert(*inode);
                watched.extend(awaited.as_ref().is_none_or(|awaited| awaited.contains(fd)).then_some(*inode));
            }
        }
    }
    &held - &watched
}

/// The descriptors on which a process waits. None if a thread runs, or is in another call such as `poll`.
fn awaited_by(process: &Process) -> Option<BTreeSet<i32>> {
    let read = |file: String| fs::read_to_string(format!("/proc/{}/{file}", process.pid)).ok();
    let mut awaited = BTreeSet::new();
    for thread in process.tasks().ok()? {
        let call = read(format!("task/{}/syscall", thread.ok()?.tid))?;
        let mut words = call.split_whitespace();
        let number: libc::c_long = words.next()?.parse().ok()?;
        let fd = i32::from_str_radix(words.next()?.trim_start_matches("0x"), 16).ok();
        if READS.contains(&number) {
            awaited.insert(fd?);
        } else if EPOLL_WAITS.contains(&number) {
            let member = |line: &str| line.strip_prefix("tfd:")?.split_whitespace().next()?.parse::<i32>().ok();
            awaited.extend(read(format!("fdinfo/{}", fd?))?.lines().filter_map(member));
        } else if !WITHOUT_DESCRIPTOR.contains(&number) {
            return None;
        }
    }
    Some(awaited)
}
