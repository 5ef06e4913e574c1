//! Compares the tasks of a verified checkpoint with the holder, before they run. It asks the kernel, and so does not depend on
//! the verifier's reading of the images.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use procfs::process::{MountInfo, MountOptFields};

use crate::external::ContainerView;
use crate::foreign::all_mounts;
use crate::verifier::{hard_limits, number_in, restrictions};

/// What a process has, as far as the restored ones must not have more than the holder.
struct Traits {
    /// The cgroups, and the namespaces that CRIU enters.
    places: (String, Vec<Option<PathBuf>>),
    limits: Vec<u64>,
    oom_score_adj: i32,
}

impl Traits {
    fn of(pid: u32) -> io::Result<Self> {
        let namespaces = ["net", "uts", "cgroup"].map(|kind| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok());
        Ok(Self {
            places: (fs::read_to_string(format!("/proc/{pid}/cgroup"))?, namespaces.into()),
            limits: hard_limits(pid)?,
            oom_score_adj: number_in(format!("/proc/{pid}/oom_score_adj"))?,
        })
    }
}

/// The holder's traits and mounts.
pub(crate) struct Likeness {
    holder: Traits,
    filters: u32,
    /// The restricting flags of the top mount at each mount point.
    mounts: BTreeMap<PathBuf, u32>,
    /// The peer groups of the host's mounts that the holder has no part in.
    hosts_groups: BTreeSet<u32>,
}

impl Likeness {
    pub fn of(holder: &ContainerView) -> io::Result<Self> {
        let (pid, host) = (holder.pid.cast_unsigned(), all_mounts(std::process::id())?);
        let granted: BTreeSet<u32> = holder.mounts.iter().flat_map(peer_group).collect();
        Ok(Self {
            holder: Traits::of(pid)?,
            filters: seccomp_filters(format!("/proc/{pid}").into())?,
            mounts: top_flags(&holder.mounts),
            hosts_groups: host.iter().flat_map(peer_group).filter(|group| !granted.contains(group)).collect(),
        })
    }

    /// The error names the first difference.
    pub fn check(&self, tasks: impl Iterator<Item = u32>) -> Result<(), String> {
        // A zombie has no namespaces. The verifier allows one mount namespace.
        let living = tasks.filter(|pid| fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok());
        living.enumerate().try_for_each(|(index, pid)| {
            let mounts = || if index == 0 { self.looser_mount(pid) } else { Ok(None) };
            match self.excess(pid).and_then(|excess| excess.map_or_else(mounts, |its| Ok(Some(its.to_owned())))) {
                Ok(None) => Ok(()),
                Ok(Some(excess)) => Err(format!("process {pid} has {excess}")),
                Err(error) => Err(format!("process {pid} cannot be inspected: {error}")),
            }
        })
    }

    fn excess(&self, pid: u32) -> io::Result<Option<&'static str>> {
        let (its, holder) = (Traits::of(pid)?, &self.holder);
        let mut filters = u32::MAX;
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            filters = filters.min(seccomp_filters(thread?.path())?);
        }
        let excesses = [
            ("other namespaces or cgroups", its.places != holder.places),
            ("a higher resource limit", its.limits.iter().zip(&holder.limits).any(|(its, given)| its > given)),
            ("a lower OOM score", its.oom_score_adj < holder.oom_score_adj),
            ("fewer seccomp filters", filters < self.filters),
        ];
        Ok(excesses.into_iter().find_map(|(what, is_so)| is_so.then_some(what)))
    }

    fn looser_mount(&self, pid: u32) -> io::Result<Option<String>> {
        let mounts = all_mounts(pid)?;
        let is_looser = |(at, flags): &(PathBuf, u32)| self.mounts.get(at).is_some_and(|given| given & !flags != 0);
        let looser = top_flags(&mounts).into_iter().find(is_looser).map(|(at, _)| at);
        let is_peer = |mount: &&MountInfo| peer_group(mount).is_some_and(|group| self.hosts_groups.contains(&group));
        let found = looser.or_else(|| mounts.iter().find(is_peer).map(|mount| mount.mount_point.clone()));
        Ok(found.map(|at| format!("{} mounted with other flags", at.display())))
    }
}

fn top_flags(mounts: &[MountInfo]) -> BTreeMap<PathBuf, u32> {
    let is_covered =
        |mount: &MountInfo| mounts.iter().any(|over| over.pid == mount.mnt_id && over.mount_point == mount.mount_point);
    let top = mounts.iter().filter(|mount| !is_covered(mount));
    top.map(|mount| (mount.mount_point.clone(), restrictions(mount))).collect()
}

fn peer_group(mount: &MountInfo) -> Option<u32> {
    mount
        .opt_fields
        .iter()
        .find_map(|field| if let MountOptFields::Shared(group) = field { Some(*group) } else { None })
}

/// The number of a thread's filters; 0 before Linux 5.9, which does not tell.
fn seccomp_filters(thread: PathBuf) -> io::Result<u32> {
    let status = fs::read(thread.join("status"))?;
    let count = status.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"Seccomp_filters:"));
    Ok(count.and_then(|count| str::from_utf8(count).ok()?.trim().parse().ok()).unwrap_or(0))
}
