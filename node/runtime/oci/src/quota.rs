//! Lifts a container's CPU quota during its restore, and raises its limits on processes and memory.
//!
//! CRIU runs in the container's cgroups and uses about 20 ms of CPU time. That is the whole quota of a container
//! limited to 0.2 CPUs in a period of 100 ms, so the kernel would throttle it until the period ends. The holder and CRIU
//! also take about 15 MB of the container's memory, of which runc's sealed copy of itself is the largest part.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::external::ContainerView;

/// The CPU quota file of cgroup v2 and of v1, each with its value for "unlimited".
const LIMITS: [(&str, &str); 2] = [("cpu.max", "max"), ("cpu.cfs_quota_us", "-1")];

/// The tasks that share a container's cgroup during its restore: CRIU, its helpers, and the threads of the holder.
const RESTORE_TASKS: u64 = 64;

/// The files of the memory limit: cgroup v2's, and v1's in the order in which they can rise.
const MEMORY_LIMITS: [&str; 3] = ["memory.max", "memory.memsw.limit_in_bytes", "memory.limit_in_bytes"];

/// The memory of the holder and of CRIU.
const RESTORE_BYTES: u64 = 32 << 20;

/// A lifted limit, which is reinstated on drop.
#[derive(Debug)]
pub struct Lifted {
    path: PathBuf,
    limit: String,
}

impl Lifted {
    /// Lifts a container's quota. `None` if it has no quota or the write fails, which only slows the restore.
    #[must_use]
    pub fn of(container: &ContainerView) -> Option<Self> {
        container.own_cgroups().iter().find_map(|cgroup| Self::at(cgroup))
    }

    /// Lifts the quota of the Kubernetes Pod that contains the container.
    #[must_use]
    pub fn of_pod(container: &ContainerView) -> Option<Self> {
        container.own_cgroups().iter().find_map(|cgroup| Self::above(cgroup))
    }

    /// Makes room for the restore of a container that has as many processes as it may.
    pub(crate) fn of_pids(container: &ContainerView) -> Option<Self> {
        container.own_cgroups().iter().find_map(|cgroup| Self::raised(cgroup.join("pids.max"), RESTORE_TASKS))
    }

    /// Makes room for the restore of a container that uses all its memory. The limits are in the order in which they can fall.
    pub(crate) fn of_memory(container: &ContainerView) -> Vec<Self> {
        let files = container.own_cgroups().into_iter().flat_map(|cgroup| MEMORY_LIMITS.map(|file| cgroup.join(file)));
        let mut raised: Vec<_> = files.filter_map(|path| Self::raised(path, RESTORE_BYTES)).collect();
        raised.reverse();
        raised
    }

    fn raised(path: PathBuf, by: u64) -> Option<Self> {
        // cgroup v1 shows no limit as the largest count of pages, in bytes.
        let limit = fs::read_to_string(&path).ok()?.trim().parse::<u64>().ok().filter(|limit| *limit < 1 << 62)?;
        fs::write(&path, (limit + by).to_string()).ok()?;
        Some(Self { path, limit: limit.to_string() })
    }

    /// The kubelet names a Pod's cgroup `podUID`, or `kubepods-CLASS-podUID.slice` for systemd.
    fn above(cgroup: &Path) -> Option<Self> {
        let name = cgroup.parent()?.file_name()?.to_str()?;
        let is_pod = (name.starts_with("pod") || name.contains("-pod")) && cgroup.to_str()?.contains("/kubepods");
        Self::at(cgroup.parent().filter(|_| is_pod)?)
    }

    fn at(cgroup: &Path) -> Option<Self> {
        LIMITS.into_iter().find_map(|(file, unlimited)| {
            let path = cgroup.join(file);
            let limit = fs::read_to_string(&path).ok()?.trim().to_owned();
            let is_limited = !limit.starts_with(unlimited);
            (is_limited && fs::write(&path, unlimited).is_ok()).then_some(Self { path, limit })
        })
    }
}

impl Drop for Lifted {
    fn drop(&mut self) {
        // The cgroup may be gone after a failed or cancelled restore.
        if let Err(error) = fs::write(&self.path, &self.limit)
            && error.kind() != io::ErrorKind::NotFound
        {
            eprintln!("godwit: restore the container's limit in {}: {error}", self.path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn the_limit_of_a_pod_is_lifted_with_either_cgroup_driver_and_no_other_parents() {
        for (parent, is_pod) in [
            ("kubepods/burstable/pod0a-1b", true),
            ("kubepods.slice/kubepods-pod0a_1b.slice", true),
            ("kubepods/burstable", false),
            ("podman", false),
        ] {
            let root = tempfile::tempdir().expect("a folder");
            let parent = root.path().join(parent);
            fs::create_dir_all(&parent)
                .and_then(|()| fs::write(parent.join("cpu.max"), "20000 100000"))
                .expect("writes");
            assert_eq!(Lifted::above(&parent.join("container")).is_some(), is_pod, "{}", parent.display());
        }
    }

    #[test]
    fn a_limit_holds_again_when_the_restore_is_over_and_none_is_invented() {
        for (file, limit, meanwhile) in [
            ("cpu.max", "20000 100000", "max"),
            ("cpu.max", "max 100000", "max 100000"),
            ("cpu.cfs_quota_us", "20000", "-1"),
            ("cpu.cfs_quota_us", "-1", "-1"),
        ] {
            let cgroup = tempfile::tempdir().expect("a folder");
            let path = cgroup.path().join(file);
            fs::write(&path, format!("{limit}\n")).expect("writes");
            let lifted = Lifted::at(cgroup.path());
            assert_eq!(fs::read_to_string(&path).expect("reads").trim(), meanwhile, "{file}: {limit}");
            drop(lifted);
            assert_eq!(fs::read_to_string(&path).expect("reads").trim(), limit, "{file}: {limit}");
        }
        assert!(Lifted::at(Path::new("/nonexistent")).is_none());
    }
}
