//! Names the resource limits under which CRIU's parasite cannot run in a process.

use procfs::process::{LimitValue, Process};

use super::{Obstacle, Terms};
use crate::criu::Tree;

/// The parasite's socket and log, `/proc`, and a file there.
const PARASITE_DESCRIPTORS: u64 = 4;

/// The parasite's code and stacks. Its arguments take another 16 bytes for each page of the process.
const PARASITE_BYTES: u64 = 256 << 10;

const CAP_SYS_RESOURCE: u64 = 1 << 24;

/// The processes whose address space is used up, and whose limit CRIU may not lift.
pub(super) fn failures(tree: &Tree) -> impl Iterator<Item = Obstacle> {
    tree.pids().filter_map(|pid| {
        let process = Process::new(pid.cast_signed()).ok()?;
        let limit = process.limits().ok()?.max_address_space;
        if !lacks_addresses(&process, limit.soft_limit) {
            return None;
        }
        let (own, its) = (Process::myself().ok()?.status().ok()?, process.status().ok()?);
        // The rules of prlimit(2).
        let has_our_ids =
            [its.ruid, its.euid, its.suid] == [own.ruid; 3] && [its.rgid, its.egid, its.sgid] == [own.rgid; 3];
        let may_lift =
            own.capeff & CAP_SYS_RESOURCE != 0 || has_our_ids && !lacks_addresses(&process, limit.hard_limit);
        let remedy = "raise that limit, or run godwit with CAP_SYS_RESOURCE";
        (!may_lift).then(|| Obstacle::of(pid, "has reached its RLIMIT_AS", remedy))
    })
}

/// The processes that have reached a limit, if the terms name a CRIU that fails on them.
pub(super) fn failures_under(tree: &Tree, terms: Terms) -> impl Iterator<Item = Obstacle> {
    tree.pids().filter(move |_| !terms.has_lowered_limits()).filter_map(|pid| {
        let process = Process::new(pid.cast_signed()).ok().filter(Process::is_alive)?;
        let limits = process.limits().ok()?;
        let descriptors = u64::try_from(process.fd_count().ok()?).ok()? + PARASITE_DESCRIPTORS;
        let reached = [
            ("RLIMIT_NOFILE", is_below(limits.max_open_files.soft_limit, descriptors)),
            ("RLIMIT_AS", lacks_addresses(&process, limits.max_address_space.soft_limit)),
        ];
        let (name, _) = reached.into_iter().find(|(_, is_reached)| *is_reached)?;
        Some(Obstacle::of(pid, format!("has reached its {name}"), "both sites need Godwit's present CRIU").passing())
    })
}

/// A zombie has no address space, and gets no parasite.
fn lacks_addresses(process: &Process, limit: LimitValue) -> bool {
    let is_short = |size: u64| size > 0 && is_below(limit, size + size / 256 + PARASITE_BYTES);
    matches!(limit, LimitValue::Value(_)) && process.stat().is_ok_and(|stat| is_short(stat.vsize))
}

const fn is_below(limit: LimitValue, needed: u64) -> bool {
    matches!(limit, LimitValue::Value(value) if value < needed)
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_without_spare_descriptors_is_named_only_for_an_unpatched_criu() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "ulimit -n 4; echo; read end"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = shell.spawn().unwrap();
        shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let tree = Tree::of(shell.id()).unwrap();
        let found = [Terms::UNPATCHED, Terms::NEWEST].map(|terms| failures_under(&tree, terms).count());
        shell.wait().unwrap();
        assert_eq!(found, [1, 0]);
    }
}
