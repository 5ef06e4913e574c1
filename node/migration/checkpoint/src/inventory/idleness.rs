//! Tells from the kernel's counters that a process tree has only waited since its dump, without stopping it again.
//!
//! A dump interrupts each thread's wait. So an idle thread runs once after it, until it waits again, and the kernel counts one
//! voluntary context switch. Whatever wakes it later adds another. In that one run it may handle `EINTR` or a due timer. It does the
//! same after a restore from the dump, and nobody can tell the two apart if it has exchanged no packet and changed no file.
//!
//! The caller compares the files outside of tmpfs mounts.
//!
//! Invariant: whatever cannot be read counts as a change.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use procfs::process::Process;

use super::losses::tmpfs;
use super::threads;
use crate::criu::Tree;
use crate::dirty::target::status_line;

/// The CPU time that a process may take to return to its waits, in ticks of 10 ms. Its two parts are rounded apart.
const TICKS_MAX: u64 = 2;

/// A container with more entries in its tmpfs mounts is never idle, since each check reads them all.
const TMPFS_ENTRIES_MAX: usize = 4096;

/// The state that others can change without waking a thread: the TCP and UDP counters of the network namespace, and the tmpfs mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Surroundings {
    packets: Vec<String>,
    /// A hash of the inode numbers, sizes and change times.
    tmpfs: u64,
}

impl Surroundings {
    /// Those of the container whose first process is `root`.
    #[must_use]
    pub fn of(root: u32) -> Option<Self> {
        let (mounts, mut hasher) = (Process::new(root.cast_signed()).ok()?.mountinfo().ok()?, DefaultHasher::new());
        let mut room = TMPFS_ENTRIES_MAX;
        for mount in mounts.0.iter().filter(|mount| tmpfs::is_own(mount)) {
            let top = Path::new(&format!("/proc/{root}/root")).join(mount.mount_point.strip_prefix("/").ok()?);
            hash_entries(top, &mut room, &mut hasher)?;
        }
        let read = |file: &str| fs::read_to_string(format!("/proc/{root}/net/{file}"));
        // A kernel without IPv6 lacks the second file.
        let counters = read("snmp").ok()? + &read("snmp6").unwrap_or_default();
        Some(Self { packets: transport_counters(&counters), tmpfs: hasher.finish() })
    }
}

/// Hashes the entries of the file system at `top`, and takes their number from `room`. None if one is unreadable, or they do not fit.
fn hash_entries(top: PathBuf, room: &mut usize, hasher: &mut DefaultHasher) -> Option<()> {
    let device = fs::symlink_metadata(&top).ok()?.dev();
    let mut paths = vec![top];
    while let Some(path) = paths.pop() {
        let file = fs::symlink_metadata(&path).ok()?;
        if file.dev() != device {
            continue;
        }
        (file.ino(), file.len(), file.ctime(), file.ctime_nsec()).hash(hasher);
        if file.is_dir() {
            for entry in fs::read_dir(path).ok()? {
                *room = room.checked_sub(1)?;
                paths.push(entry.ok()?.path());
            }
        }
    }
    Some(())
}

/// The counters of TCP, and those of the datagrams that were read or sent. An interface also counts the multicast of its link, which
/// each checkpoint at the site causes.
fn transport_counters(snmp: &str) -> Vec<String> {
    let of_line = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        ["Tcp:" | "Udp6InDatagrams" | "Udp6OutDatagrams", ..] => Some(line.to_owned()),
        ["Udp:", read, _, _, sent, ..] => Some(format!("{read} {sent}")),
        _ => None,
    };
    snmp.lines().filter_map(of_line).collect()
}

/// The counters of a tree at its dump.
#[derive(Debug)]
pub struct Idleness {
    root: u32,
    surroundings: Surroundings,
    counters: Counters,
}

impl Idleness {
    /// Reads the counters of frozen tasks. `surroundings` must be from before the freeze.
    #[must_use]
    pub fn begin(tree: &Tree, surroundings: Surroundings) -> Option<Self> {
        Some(Self { root: tree.pids().next()?, surroundings, counters: Counters::of(tree)? })
    }

    /// Whether the tasks have only waited since then.
    #[must_use]
    pub fn lasts(&self) -> bool {
        let now = Tree::of(self.root).ok().and_then(|tree| Counters::of(&tree));
        now.is_some_and(|now| now.has_waited_since(&self.counters))
            && Surroundings::of(self.root).is_some_and(|now| now == self.surroundings)
    }
}

#[derive(Clone, Debug, Default)]
struct Counters {
    /// The CPU time of each process.
    ticks: BTreeMap<u32, u64>,
    threads: BTreeMap<u32, Thread>,
}

#[derive(Clone, Debug)]
struct Thread {
    /// Whether it sleeps interruptibly, is stopped by a signal, or has exited.
    is_waiting: bool,
    voluntary_switches: u64,
    /// The masks of its own pending signals, and of its process's.
    pending: [String; 2],
}

impl Counters {
    fn of(tree: &Tree) -> Option<Self> {
        let mut counters = Self::default();
        for pid in tree.pids() {
            let stat = Process::new(pid.cast_signed()).ok()?.stat().ok()?;
            counters.ticks.insert(pid, stat.utime + stat.stime);
            for id in threads(pid) {
                let status = fs::read(format!("/proc/{pid}/task/{id}/status")).ok()?;
                let line = |key| status_line(&status, key);
                let thread = Thread {
                    is_waiting: line("State:")?.starts_with(['S', 'T', 'Z']),
                    voluntary_switches: line("voluntary_ctxt_switches:")?.parse().ok()?,
                    pending: [line("SigPnd:")?, line("ShdPnd:")?],
                };
                counters.threads.insert(id, thread);
            }
        }
        Some(counters)
    }

    fn has_waited_since(&self, frozen: &Self) -> bool {
        let has_waited = |(now, then): (&Thread, &Thread)| {
            now.is_waiting && now.voluntary_switches <= then.voluntary_switches + 1 && now.pending == then.pending
        };
        self.threads.keys().eq(frozen.threads.keys())
            && self.threads.values().zip(frozen.threads.values()).all(has_waited)
            && self.ticks.values().zip(frozen.ticks.values()).all(|(now, then)| *now <= then + TICKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_and_datagrams_count_and_the_multicast_of_the_link_does_not() {
        let snmp = "Ip: 2 64 10\nTcp: 1 200 11\nUdp: 12 13 0 14 0 0 0 15\nIcmp6InMsgs\t16\nUdp6OutDatagrams\t17\n";
        let counts = |number: &&str| transport_counters(&snmp.replace(*number, "99")) != transport_counters(snmp);
        let counted = Vec::from_iter(["10", "11", "12", "13", "14", "15", "16", "17"].into_iter().filter(counts));
        assert_eq!(counted, ["11", "12", "14", "17"]);
    }

    #[test]
    fn only_one_short_run_of_each_thread_is_idle() {
        let thread = Thread { is_waiting: false, voluntary_switches: 7, pending: Default::default() };
        let frozen = Counters { ticks: [(1, 50)].into(), threads: [(1, thread.clone())].into() };
        let waiting = Thread { is_waiting: true, voluntary_switches: 8, ..thread };
        let is_idle = |ticks, threads: &[(u32, Thread)]| {
            Counters { ticks: [(1, ticks)].into(), threads: threads.iter().cloned().collect() }
                .has_waited_since(&frozen)
        };
        assert!(is_idle(51, &[(1, waiting.clone())]));
        assert!(!is_idle(60, &[(1, waiting.clone())]), "it has computed");
        assert!(!is_idle(50, &[(1, waiting.clone()), (2, waiting.clone())]), "it has a new thread");
        for other in [
            Thread { voluntary_switches: 9, ..waiting.clone() },
            Thread { is_waiting: false, ..waiting.clone() },
            Thread { pending: [String::new(), "200".to_owned()], ..waiting.clone() },
        ] {
            assert!(!is_idle(50, &[(1, other.clone())]), "{other:?}");
        }
    }

    #[test]
    fn a_file_system_that_is_unreadable_or_too_large_has_no_hash() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir_all(top.path().join("a/b/c")).unwrap();
        let has_hash = |path: &str, mut room: usize| {
            hash_entries(top.path().join(path), &mut room, &mut DefaultHasher::new()).is_some()
        };
        assert_eq!([has_hash("a", 2), has_hash("a", 1), has_hash("absent", 2)], [true, false, false]);
    }
}
