//! Predicts the failures of CRIU: threads and descriptors that it cannot dump, and trees that it cannot fork again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::{AsFd, BorrowedFd};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use procfs::process::Process;
use rustix::net::{AddressFamily, sockopt};

use super::descriptors::{self, Descriptor};
use super::{Obstacle, limits, sockets, threads, unix_backlog};
use crate::criu::Tree;
use crate::dirty::target::status_line;

/// No more are named, because each backlog that stands still costs a wait.
const DESCRIPTORS_MAX: usize = 4;

#[derive(Clone, Copy)]
struct Lineage {
    parent: u32,
    session: u32,
}

/// The state on which a dump or restore would fail. Each may pass, as when a program starts or exits.
#[must_use]
pub fn failures(tree: &Tree) -> Vec<Obstacle> {
    let mut seen = BTreeSet::new();
    let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    let distinct = open.filter(|one| !one.is_socket() || seen.insert(one.target.clone()));
    let found = distinct.filter_map(|descriptor| in_descriptor(&descriptor)).take(DESCRIPTORS_MAX);
    found.chain(in_processes(tree)).chain(limits::failures(tree)).map(Obstacle::passing).collect()
}

fn in_descriptor(descriptor: &Descriptor<'_>) -> Option<Obstacle> {
    let has_flag = |flag| descriptors::flags(&descriptor.info()).is_some_and(|flags| flags & flag != 0);
    let has = |object, remedy| Obstacle::of(descriptor.pid, object, remedy);
    if descriptor.is_pipe() {
        return has_flag(libc::O_DIRECT).then(|| has("has a pipe in packet mode", "have it use a SOCK_SEQPACKET pair"));
    }
    if descriptor.target == "anon_inode:[pidfd]" {
        // `PIDFD_THREAD` has the value of `O_EXCL`.
        return has_flag(libc::O_EXCL).then(|| has("has a pidfd of a single thread", "have it close the descriptor"));
    }
    let (socket, mut cork) = (descriptor.is_socket().then(|| descriptor.duplicate())?.ok()?, [0; 4]);
    if sockets::get(socket.as_fd(), libc::IPPROTO_UDP, libc::UDP_CORK, &mut cork).is_ok() && cork != [0; 4] {
        return Some(has("has a corked UDP socket", "have it clear UDP_CORK"));
    }
    if sockopt::socket_domain(&socket) == Ok(AddressFamily::NETLINK) && is_readable(socket.as_fd()) {
        return Some(has("has a netlink socket with unread messages", "have it read them, or close the socket"));
    }
    unix_backlog::obstacle(descriptor)
}

fn is_readable(socket: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::new(socket, PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
}

fn in_processes(tree: &Tree) -> Vec<Obstacle> {
    let (mut found, mut lineages) = (Vec::new(), BTreeMap::new());
    for pid in tree.pids() {
        let Ok(stat) = Process::new(pid.cast_signed()).and_then(|process| process.stat()) else { continue };
        let parent = stat.ppid.unsigned_abs();
        lineages.insert(pid, Lineage { parent, session: stat.session.unsigned_abs() });
        if stat.state == 'Z' && stat.num_threads > 1 {
            found.push(Obstacle::of(pid, "runs on without its main thread", "have that thread wait for the others"));
        }
        // A child that does not sleep is about to start its program, and the freeze waits for that.
        if stat.state == 'S' && crate::task::shares_memory(pid.cast_signed(), parent.cast_signed()) {
            let object = "shares its address space with its parent, as after vfork(2)";
            found.push(Obstacle::of(pid, object, "wait until it starts its program or exits"));
        }
        found.extend(threads(pid).find_map(|tid| in_thread(tree, pid, tid)));
    }
    found.extend(stray(tree.pids().next().unwrap_or(0), &lineages).map(|pid| {
        let object = "is in a session that it cannot inherit from its present ancestors";
        Obstacle::of(pid, object, "have it call setsid(2), or end it")
    }));
    found
}

fn in_thread(tree: &Tree, pid: u32, tid: u32) -> Option<Obstacle> {
    let status = fs::read(format!("/proc/{tid}/status")).ok()?;
    let tracer: u32 = status_line(&status, "TracerPid:")?.parse().ok()?;
    // A tracer outside the container may be Godwit, or CRIU during a checkpoint.
    if tracer != 0 && tree.pids().flat_map(threads).any(|thread| thread == tracer) {
        return Some(Obstacle::of(pid, "is traced by ptrace(2)", "detach the debugger"));
    }
    let signals = |key| u64::from_str_radix(&status_line(&status, key)?, 16).ok();
    let held = (signals("SigPnd:")? | signals("ShdPnd:")?) & signals("SigBlk:")?;
    (held & (1 << (libc::SIGTRAP - 1)) != 0)
        .then(|| Obstacle::of(pid, "has a pending SIGTRAP", "have it unblock the signal"))
}

/// The first process whose session CRIU cannot restore (`prepare_pstree_ids` in `criu/pstree.c`).
///
/// CRIU restores any session of the root's children. Every other process leads its session or inherits it, possibly through
/// ancestors that fork before their own setsid(2). Each of those can be born in only one session.
fn stray(root: u32, lineages: &BTreeMap<u32, Lineage>) -> Option<u32> {
    let mut born_in = BTreeMap::new();
    let mut inherits = |Lineage { mut parent, session }| {
        // Bounded, because processes that are read one after the other need not form a tree.
        for _ in 0..lineages.len() {
            let Some(ancestor) = lineages.get(&parent).filter(|ancestor| ancestor.session != session) else { break };
            if parent == root || ancestor.session != parent || *born_in.entry(parent).or_insert(session) != session {
                return false;
            }
            parent = ancestor.parent;
        }
        true
    };
    lineages.iter().find_map(|(&pid, &own)| (own.session != pid && own.parent != root && !inherits(own)).then_some(pid))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each process below the root is its pid, its parent and its session.
    fn stray_among(processes: &[(u32, u32, u32)]) -> Option<u32> {
        let all = processes.iter().chain(&[(1, 0, 1)]);
        stray(1, &all.map(|&(pid, parent, session)| (pid, Lineage { parent, session })).collect())
    }

    #[test]
    fn a_session_is_refused_only_if_no_order_of_forks_restores_it() {
        assert_eq!(stray_among(&[(3, 1, 2), (4, 3, 2)]), None, "a daemon that has forked twice");
        assert_eq!(stray_among(&[(2, 1, 2), (3, 2, 1), (4, 2, 2)]), None, "children from before and after setsid");
        assert_eq!(stray_among(&[(2, 1, 1), (4, 2, 3)]), Some(4), "a daemon below a subreaper");
        assert_eq!(stray_among(&[(2, 1, 2), (3, 2, 3), (4, 3, 2), (5, 3, 1)]), Some(5), "a parent born twice");
    }
}
