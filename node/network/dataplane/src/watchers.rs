//! Finds out who waits on each socket, by the system calls in which the threads are blocked.
//!
//! A server that has finished an answer waits for the next request. One that has sent only a part waits for something else.

use std::collections::BTreeMap;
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

/// Who waits for data on a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watcher {
    Nobody,
    /// An event loop, which also waits while it owes an answer, or a thread of which nothing is known.
    Unclear,
    /// A thread that waits on no other socket.
    OwnThread,
}

/// The watcher of each socket of these processes, by its inode.
pub fn of_sockets(processes: impl Iterator<Item = Process>) -> BTreeMap<u64, Watcher> {
    let mut watchers = BTreeMap::new();
    let mut note = |inodes: &[u64], watcher: Watcher| {
        for inode in inodes {
            let known = watchers.entry(*inode).or_insert(watcher);
            *known = watcher.max(*known);
        }
    };
    let inode = |target: &FDTarget| if let FDTarget::Socket(inode) = target { Some(*inode) } else { None };
    for process in processes {
        let files: BTreeMap<_, _> =
            process.fd().into_iter().flatten().flatten().map(|one| (one.fd, one.target)).collect();
        let is_set = |fd: &i32| matches!(files.get(fd), Some(FDTarget::AnonInode(kind)) if kind.contains("eventpoll"));
        let mut at_least = Watcher::Nobody;
        for thread in process.tasks().into_iter().flatten().flatten() {
            let Some(awaited) = awaited_by(thread.tid).filter(|awaited| !awaited.iter().any(is_set)) else {
                at_least = Watcher::Unclear;
                continue;
            };
            let sockets = Vec::from_iter(awaited.iter().filter_map(|fd| inode(files.get(fd)?)));
            note(&sockets, if sockets.len() == 1 { Watcher::OwnThread } else { Watcher::Unclear });
        }
        note(&Vec::from_iter(files.values().filter_map(inode)), at_least);
    }
    watchers
}

/// The descriptors on which a thread waits. None if it runs, or is in another call such as `poll`.
fn awaited_by(thread: i32) -> Option<Vec<i32>> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{thread}/{file}")).ok();
    let call = read("syscall")?;
    let mut words = call.split_whitespace();
    let number: libc::c_long = words.next()?.parse().ok()?;
    let fd = i32::from_str_radix(words.next()?.trim_start_matches("0x"), 16).ok();
    if READS.contains(&number) {
        Some(vec![fd?])
    } else if EPOLL_WAITS.contains(&number) {
        let member = |line: &str| line.strip_prefix("tfd:")?.split_whitespace().next()?.parse::<i32>().ok();
        Some(read(&format!("fdinfo/{}", fd?))?.lines().filter_map(member).collect())
    } else {
        WITHOUT_DESCRIPTOR.contains(&number).then(Vec::new)
    }
}
