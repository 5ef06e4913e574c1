//! Reads a cgroup's limits and usage, in version 1 (one directory per controller) or version 2 (one directory).

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use godwit_protocol::{Bytes, MilliCpu};
use procfs::process::Process;

use super::{Error, Reading};

/// The file with the CPU quota in cgroups v2, which has the period too, and the two files of v1.
const MAX: &str = "cpu.max";
const QUOTA: &str = "cpu.cfs_quota_us";
const PERIOD: &str = "cpu.cfs_period_us";

/// The entries of `memory.stat` that make up the page cache. In v1 those with the prefix `total_` include the cgroups below.
pub(crate) const PAGE_CACHE: [&str; 2] = ["inactive_file", "active_file"];

/// The CPU time that a cgroup may use in each period.
pub(crate) struct CpuQuota {
    pub quota_us: Option<u64>,
    pub period_us: u64,
}

impl CpuQuota {
    /// The file with the quota among a container's cgroups.
    pub fn find(cgroups: &[PathBuf]) -> Option<PathBuf> {
        cgroups.iter().flat_map(|cgroup| [MAX, QUOTA].map(|name| cgroup.join(name))).find(|file| file.exists())
    }

    pub fn read(file: &Path) -> Result<Self, Error> {
        let mut text = read(file)?;
        if file.ends_with(QUOTA) {
            text += &format!(" {}", read(&file.with_file_name(PERIOD))?);
        }
        // "max" and -1 are no quota.
        let mut figures = text.split_whitespace().map(|figure| figure.parse().ok());
        Ok(Self { quota_us: figures.next().flatten(), period_us: figures.next().flatten().unwrap_or(100_000) })
    }

    pub fn limit(&self) -> Option<MilliCpu> {
        let limit = self.quota_us?.saturating_mul(1000).checked_div(self.period_us)?;
        Some(MilliCpu(u32::try_from(limit).unwrap_or(u32::MAX)))
    }
}

/// Where its figures are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cgroup {
    V1 { memory: PathBuf, cpu: PathBuf, cpuacct: PathBuf },
    V2(PathBuf),
}

impl Cgroup {
    /// The root of this process's cgroup namespace, as it is mounted; `None` where cgroups are not mounted in full.
    pub(super) fn of_namespace() -> Result<Option<Self>, Error> {
        let mounts = Process::myself()
            .and_then(|me| me.mountinfo())
            .map_err(|source| Error::Procfs { what: "/proc/self/mountinfo", source })?;
        let v1 = |controller: &str| {
            let mut all = mounts.iter().filter(|m| m.fs_type == "cgroup" && m.super_options.contains_key(controller));
            all.next().map(|mount| mount.mount_point.clone())
        };
        if let (Some(memory), Some(cpu), Some(cpuacct)) = (v1("memory"), v1("cpu"), v1("cpuacct")) {
            return Ok(Some(Self::V1 { memory, cpu, cpuacct }));
        }
        let v2 = mounts.iter().find(|mount| mount.fs_type == "cgroup2").map(|mount| mount.mount_point.clone());
        // The real root has no figures of its own; on a hybrid machine the controllers are elsewhere.
        Ok(v2.filter(|dir| dir.join("memory.current").exists()).map(Self::V2))
    }

    /// The cgroup of these directories.
    pub(crate) fn at(dirs: &[PathBuf]) -> Result<Self, Error> {
        let with =
            |file: &'static str| dirs.iter().find(|dir| dir.join(file).exists()).cloned().ok_or(Error::Missing(file));
        if let Ok(dir) = with("memory.current") {
            return Ok(Self::V2(dir));
        }
        Ok(Self::V1 { memory: with("memory.usage_in_bytes")?, cpu: with(QUOTA)?, cpuacct: with("cpuacct.usage")? })
    }

    /// Whether its memory or its processor time has a limit.
    pub(super) fn is_limited(&self) -> bool {
        self.memory_limit().is_ok_and(|limit| limit.is_some()) || self.cpu_limit().is_ok_and(|limit| limit.is_some())
    }

    /// Limits, where there are some, and use; `host` fills in for absent limits.
    pub(super) fn read(&self, host: &Reading) -> Result<Reading, Error> {
        Ok(Reading {
            cpu_total: self.cpu_limit()?.map_or(host.cpu_total, |limit| limit.min(host.cpu_total)),
            cpu_time: self.cpu_time()?,
            memory_total: self.memory_limit()?.map_or(host.memory_total, |limit| limit.min(host.memory_total)),
            memory_used: self.memory_used()?,
        })
    }

    fn memory_limit(&self) -> Result<Option<Bytes>, Error> {
        match self {
            // Includes the limits of the cgroups above.
            Self::V1 { memory, .. } => {
                let limit: u64 = entry(&memory.join("memory.stat"), "hierarchical_memory_limit")?;
                // "No limit" is the largest count of pages, in bytes.
                Ok((limit < 1 << 62).then_some(Bytes(limit)))
            }
            Self::V2(dir) => {
                let path = dir.join("memory.max");
                let text = read(&path)?;
                if text.trim() == "max" { Ok(None) } else { figure(&path, text.trim()).map(|limit| Some(Bytes(limit))) }
            }
        }
    }

    /// The memory in use without the page cache, which the kernel drops before it kills. The active part is left out too, because
    /// any file that is read twice adds to it, as in a move.
    pub(crate) fn memory_used(&self) -> Result<Bytes, Error> {
        let (dir, usage, prefix) = match self {
            Self::V1 { memory, .. } => (memory, "memory.usage_in_bytes", "total_"),
            Self::V2(dir) => (dir, "memory.current", ""),
        };
        let (usage, path) = (whole(&dir.join(usage))?, dir.join("memory.stat"));
        let stat = read(&path)?;
        let cache = PAGE_CACHE.iter().map(|key| entry_of(&path, &stat, &format!("{prefix}{key}")));
        Ok(Bytes(usage.saturating_sub(cache.sum::<Result<_, _>>()?)))
    }

    fn cpu_limit(&self) -> Result<Option<MilliCpu>, Error> {
        let file = match self {
            Self::V1 { cpu, .. } => cpu.join(QUOTA),
            Self::V2(dir) => dir.join(MAX),
        };
        Ok(CpuQuota::read(&file)?.limit())
    }

    pub(crate) fn cpu_time(&self) -> Result<Duration, Error> {
        match self {
            Self::V1 { cpuacct, .. } => whole(&cpuacct.join("cpuacct.usage")).map(Duration::from_nanos),
            Self::V2(dir) => entry(&dir.join("cpu.stat"), "usage_usec").map(Duration::from_micros),
        }
    }
}

fn read(path: &Path) -> Result<String, Error> {
    std::fs::read_to_string(path).map_err(|source| Error::Cgroup { path: path.to_owned(), source })
}

fn figure<T: FromStr>(path: &Path, text: &str) -> Result<T, Error> {
    text.parse().map_err(|_| Error::Figure { path: path.to_owned(), said: text.chars().take(80).collect() })
}

fn whole(path: &Path) -> Result<u64, Error> {
    figure(path, read(path)?.trim())
}

/// The value of `key` in a file of `key value` lines.
fn entry(path: &Path, key: &str) -> Result<u64, Error> {
    entry_of(path, &read(path)?, key)
}

fn entry_of(path: &Path, text: &str, key: &str) -> Result<u64, Error> {
    let value = text.lines().filter_map(|line| line.split_once(' ')).find(|(name, _)| *name == key);
    let missing = || Error::Cgroup { path: path.to_owned(), source: io::Error::other(format!("`{key}` is missing")) };
    figure(path, value.ok_or_else(missing)?.1.trim())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const HOST: Reading = Reading {
        cpu_total: MilliCpu(8000),
        cpu_time: Duration::from_secs(1000),
        memory_total: Bytes(64 << 30),
        memory_used: Bytes(10 << 30),
    };

    fn dir(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (name, content) in files {
            fs::write(dir.path().join(name), content).unwrap();
        }
        dir
    }

    fn v1(limit: &str, quota: &str) -> tempfile::TempDir {
        dir(&[
            ("memory.usage_in_bytes", "1000000\n"),
            (
                "memory.stat",
                &format!(
                    "cache 5\nhierarchical_memory_limit {limit}\ntotal_inactive_file 100000\ntotal_active_file 200000\n"
                ),
            ),
            ("cpu.cfs_quota_us", quota),
            ("cpu.cfs_period_us", "100000\n"),
            ("cpuacct.usage", "1500000000\n"),
        ])
    }

    fn v2(limit: &str, quota: &str) -> tempfile::TempDir {
        dir(&[
            ("memory.current", "1000000\n"),
            ("memory.max", limit),
            ("memory.stat", "anon 7\ninactive_file 100000\nactive_file 200000\n"),
            ("cpu.max", quota),
            ("cpu.stat", "usage_usec 1500000\nuser_usec 1\n"),
        ])
    }

    #[test]
    fn both_versions_tell_the_same() {
        for dir in [v1("2000000", "150000\n"), v2("2000000\n", "150000 100000\n")] {
            let cgroup = Cgroup::at(&[dir.path().to_owned()]).unwrap();
            assert!(cgroup.is_limited());
            let expected = Reading {
                cpu_total: MilliCpu(1500),
                cpu_time: Duration::from_millis(1500),
                memory_total: Bytes(2_000_000),
                memory_used: Bytes(700_000),
            };
            assert_eq!(cgroup.read(&HOST).unwrap(), expected, "{cgroup:?}");
        }
    }

    #[test]
    fn without_limits_there_is_what_the_machine_has() {
        for dir in [v1("9223372036854771712", "-1\n"), v2("max\n", "max 100000\n")] {
            let cgroup = Cgroup::at(&[dir.path().to_owned()]).unwrap();
            assert!(!cgroup.is_limited(), "{cgroup:?}");
            let reading = cgroup.read(&HOST).unwrap();
            assert_eq!((reading.cpu_total, reading.memory_total), (HOST.cpu_total, HOST.memory_total));
            assert_eq!(reading.memory_used, Bytes(700_000));
        }
    }

    #[test]
    fn a_directory_that_is_no_cgroup_is_refused_by_name() {
        let empty = dir(&[]);
        assert!(matches!(Cgroup::at(&[empty.path().to_owned()]), Err(Error::Missing(_))));
        let odd = v2("much\n", "max 100000\n");
        let cgroup = Cgroup::at(&[odd.path().to_owned()]).unwrap();
        assert!(matches!(cgroup.read(&HOST), Err(Error::Figure { said, .. }) if said == "much"));
    }
}
