//! Finds and kills the processes of an exec session. runc makes the command a session leader, so they are the members of its
//! session and their descendants. All calls block.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, thread};

use nix::sys::signal::Signal;
use procfs::process::{Process, Stat, all_processes};

use super::{NAMESPACE, PID};

/// Rounds of killing, for processes that fork meanwhile or are slow to exit.
const ROUNDS_MAX: usize = 100;

const BETWEEN_ROUNDS: Duration = Duration::from_millis(10);

/// The processes of one session.
#[derive(Clone, Debug)]
pub(super) struct Processes {
    leader: i32,
    /// The namespace that identifies the container.
    namespace: PathBuf,
}

impl Processes {
    /// Reads a session's directory; none if its command never started.
    pub fn of(directory: &Path) -> Option<Self> {
        let leader = fs::read_to_string(directory.join(PID)).ok()?.trim().parse().ok()?;
        Some(Self { leader, namespace: fs::read_link(directory.join(NAMESPACE)).ok()? })
    }

    /// The session of a running leader.
    pub fn led_by(leader: i32) -> Option<Self> {
        Some(Self { leader, namespace: namespace_of(leader).ok()? })
    }

    pub fn leader_runs(&self) -> bool {
        self.is_inside(self.leader) && Process::new(self.leader).and_then(|it| it.stat()).is_ok_and(|it| runs(&it))
    }

    /// The processes that have not exited.
    pub fn list(&self) -> BTreeSet<i32> {
        let all: Vec<Stat> = all_processes().into_iter().flatten().flatten().flat_map(|it| it.stat()).collect();
        // The true leader's parent is outside the container. Otherwise the container's own process has reused its id.
        if all.iter().any(|stat| stat.pid == self.leader && self.is_inside(stat.ppid)) {
            return BTreeSet::new();
        }
        let members = all.iter().filter(|stat| stat.session == self.leader && self.is_inside(stat.pid));
        let mut found: BTreeSet<i32> = members.map(|stat| stat.pid).collect();
        loop {
            let is_new_child = |stat: &&Stat| found.contains(&stat.ppid) && !found.contains(&stat.pid);
            let children: Vec<i32> = all.iter().filter(is_new_child).map(|stat| stat.pid).collect();
            if children.is_empty() {
                return all
                    .iter()
                    .filter(|stat| found.contains(&stat.pid) && runs(stat))
                    .map(|stat| stat.pid)
                    .collect();
            }
            found.extend(children);
        }
    }

    /// Kills them, and waits up to a second until they have exited.
    pub fn kill(&self) {
        for _ in 0..ROUNDS_MAX {
            let left = self.list();
            if left.is_empty() {
                return;
            }
            left.into_iter().for_each(|pid| super::signal(pid, Signal::SIGKILL));
            thread::sleep(BETWEEN_ROUNDS);
        }
    }

    fn is_inside(&self, pid: i32) -> bool {
        namespace_of(pid).is_ok_and(|namespace| namespace == self.namespace)
    }
}

/// The name of a process's PID namespace, or of its mount namespace if it shares the host's processes.
pub(super) fn namespace_of(pid: i32) -> io::Result<PathBuf> {
    let its = fs::read_link(format!("/proc/{pid}/ns/pid"))?;
    if its == fs::read_link("/proc/self/ns/pid")? { fs::read_link(format!("/proc/{pid}/ns/mnt")) } else { Ok(its) }
}

/// A process whose main thread has exited looks like a zombie while its other threads run.
fn runs(stat: &Stat) -> bool {
    !['Z', 'X'].contains(&stat.state) || stat.num_threads > 1
}
