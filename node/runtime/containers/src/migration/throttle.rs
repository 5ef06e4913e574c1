//! Lowers a container's CPU quota for the last rounds of its pre-copy, and puts it back.
//!
//! Invariant: the container's own quota is in its work directory before it is changed, so that a restarted site puts it back too.

use std::path::PathBuf;
use std::{fs, io};

use godwit_protocol::MilliCpu;
use serde::{Deserialize, Serialize};

use super::work_dir::WorkDir;
use crate::ErrorKind;
use crate::disk::{read_json, write_json};
use crate::monitor::cgroup::CpuQuota;

const RECORD: &str = "throttled.json";

/// The least quota that the kernel takes.
const QUOTA_MIN_US: u64 = 1000;

/// A cgroup's file with its quota, and its content without throttling.
#[derive(Serialize, Deserialize)]
struct OwnQuota {
    file: PathBuf,
    content: String,
}

/// Limits the container with these cgroups, unless its own limit is lower.
pub fn lower(work_dir: &WorkDir, cgroups: &[PathBuf], limit: MilliCpu) -> Result<(), ErrorKind> {
    let file = CpuQuota::find(cgroups).ok_or_else(|| ErrorKind::Unsupported("its cgroup has no CPU quota".into()))?;
    let present = CpuQuota::read(&file).map_err(|error| ErrorKind::io("read", &file)(io::Error::other(error)))?;
    let quota_us = (present.period_us * u64::from(limit.0) / 1000).max(QUOTA_MIN_US);
    if present.quota_us.is_some_and(|own| own <= quota_us) {
        return Ok(());
    }
    let record = work_dir.root().join(RECORD);
    if !record.exists() {
        work_dir.make()?;
        let content = fs::read_to_string(&file).map_err(ErrorKind::io("read", &file))?;
        write_json(&record, &OwnQuota { file: file.clone(), content })?;
    }
    fs::write(&file, quota_us.to_string()).map_err(ErrorKind::io("write", &file))
}

pub fn is_lowered(work_dir: &WorkDir) -> bool {
    work_dir.root().join(RECORD).exists()
}

/// The limit that [`lower`] has set, until [`lift`].
pub fn limit(work_dir: &WorkDir) -> Option<MilliCpu> {
    let OwnQuota { file, .. } = read_json(&work_dir.root().join(RECORD)).ok()??;
    CpuQuota::read(&file).ok()?.limit()
}

/// Gives a container its own quota again, if [`lower`] has changed it.
pub fn lift(work_dir: &WorkDir) -> Result<(), ErrorKind> {
    let record = work_dir.root().join(RECORD);
    let Some(OwnQuota { file, content }) = read_json(&record)? else { return Ok(()) };
    match fs::write(&file, content) {
        // The cgroup ends with its container.
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ErrorKind::io("write", &file)(error)),
        _ => fs::remove_file(&record).map_err(ErrorKind::io("remove", &record)),
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::ContainerId;

    use super::*;

    const MAX: &str = "cpu.max";
    const QUOTA: &str = "cpu.cfs_quota_us";

    #[test]
    fn a_quota_only_falls_and_returns_to_the_containers_own_in_both_versions_of_cgroups() {
        for (name, own) in [(MAX, "25000 100000\n"), (QUOTA, "25000\n"), (MAX, "max 100000\n"), (QUOTA, "-1\n")] {
            let directory = tempfile::tempdir().unwrap();
            let (cgroups, file) = ([directory.path().to_owned()], directory.path().join(name));
            fs::write(&file, own)
                .and_then(|()| fs::write(directory.path().join("cpu.cfs_period_us"), "100000\n"))
                .unwrap();
            let work_dir = WorkDir::of(directory.path(), ContainerId([1; 16]));
            let lowered = |limit| {
                lower(&work_dir, &cgroups, MilliCpu(limit)).unwrap();
                fs::read_to_string(&file).unwrap()
            };
            if own.starts_with("25000") {
                assert_eq!(lowered(500), own);
            }
            assert_eq!([lowered(125), lowered(5)], ["12500", "1000"]);
            // The kernel keeps the period in the file of cgroups v2.
            fs::write(&file, if name == MAX { "3000 100000\n" } else { "3000\n" }).unwrap();
            assert_eq!(limit(&work_dir), Some(MilliCpu(30)));
            lift(&work_dir).and_then(|()| lift(&work_dir)).unwrap();
            assert_eq!(limit(&work_dir), None);
            assert_eq!(fs::read_to_string(&file).unwrap(), own);
        }
    }
}
