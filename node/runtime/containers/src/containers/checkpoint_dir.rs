//! The checkpoint directory of a frozen container: everything that is transferred besides its memory.
//!
//! ```text
//! images/        CRIU's images
//! ahead          which pre-copied pages are still valid, if there was a pre-copy
//! along          prefetched pages: those that are likely to be touched first
//! connections    TCP connections without a descriptor, and pending errors
//! carried.json   the kernel state that CRIU loses
//! flows.json     the UDP and ICMP flows with the outside, if there are any
//! flows6.json    those over IPv6, which 0.4.0 cannot read
//! files-0        the last changes of the writable layer
//! files-N        the last changes of the Nth volume
//! tmpfs.json     the mount points of the tmpfs mounts that are not in the images
//! tmpfs-N        the last changes of the Nth of them
//! log            the log lines that the target does not have yet
//! exited.json    the exit code of a container that did not run
//! frozen.json    written last: marks the directory as complete
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use godwit_checkpoint::inventory::Carried;
use godwit_checkpoint::pages::{MemoryStore, ServiceError, Store, prefetch, shared};
use godwit_checkpoint::precopy;
use godwit_dataplane::outbound::Lease;
use godwit_protocol::ContainerId;
use serde::{Deserialize, Serialize};

use super::spec_dir::Stdio;
use crate::disk::{read_at_most, write_json, write_json_synced};
use crate::engine::Container;
use crate::logs::Follower;
use crate::logs::transfer::{self, Replay};
use crate::migration::file_sync::{self, FinalSync, Incoming, Syncing};
use crate::{ErrorKind, Frozen};

/// CRIU's images.
pub(super) const IMAGES: &str = "images";
const PRECOPY_SUMMARY: &str = "ahead";
/// Pages that go along.
const PREFETCH: &str = "along";
const CARRIED: &str = "carried.json";
/// Of IPv4 and of IPv6.
const FLOWS: [&str; 2] = ["flows.json", "flows6.json"];
const EXITED: &str = "exited.json";
pub(super) const LOG: &str = "log";
const COMPLETE: &str = "frozen.json";

/// Bytes of what a source says as JSON: paths, of which `spec.json` may have as many.
pub(super) const JSON_MAX: u64 = 4 << 20;
/// Bytes of which pages came ahead, as [`precopy::Final`] has them; those that come along are fewer.
const PAGES_MAX: u64 = 16 << 20;

/// The content of `frozen.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CheckpointInfo {
    pub container: ContainerId,
    /// Where its volumes are mounted, in their order.
    pub volumes: Vec<String>,
    /// Its standard streams at the source, as CRIU names them; none in a move of files.
    pub stdio: Option<Stdio>,
    /// How it went.
    pub frozen: Frozen,
}

impl CheckpointInfo {
    /// Completes a directory.
    pub fn write(&self, dir: &Path) -> Result<(), ErrorKind> {
        write_json_synced(&dir.join(COMPLETE), self)
    }

    /// Refuses a container whose volumes have other mount points.
    pub fn check_volumes(&self, volumes: &[(String, PathBuf)]) -> Result<(), ErrorKind> {
        if volumes.iter().map(|(at, _)| at).eq(&self.volumes) {
            return Ok(());
        }
        Err(ErrorKind::Unsupported(format!(
            "the checkpoint has the volumes [{}], but the container here has different ones",
            self.volumes.join(", ")
        )))
    }

    /// Of a complete directory of this container.
    pub fn read(dir: &Path, container: ContainerId) -> Result<Self, ErrorKind> {
        let json = read_at_most(&dir.join(COMPLETE), JSON_MAX).map_err(|_| ErrorKind::Incomplete(dir.to_owned()))?;
        let mark: Option<Self> = serde_json::from_slice(&json).ok();
        mark.filter(|mark| mark.container == container).ok_or_else(|| ErrorKind::Incomplete(dir.to_owned()))
    }
}

/// The directory, empty: without what an earlier attempt has left.
pub(super) fn begin(dir: &Path) -> Result<(), ErrorKind> {
    match godwit_os::disk::remove_tree(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(ErrorKind::io("clear", dir)(error)),
        _ => {}
    }
    let images = dir.join(IMAGES);
    fs::create_dir_all(&images).map_err(ErrorKind::io("create", &images))
}

/// Which pages that were pre-copied are still what they were.
pub(super) fn write_precopy_summary(dir: &Path, told: &precopy::Final) -> Result<(), ErrorKind> {
    let path = dir.join(PRECOPY_SUMMARY);
    fs::write(&path, told.encode()).map_err(ErrorKind::io("write", &path))
}

pub(super) fn write_carried(dir: &Path, carried: &Carried) -> Result<(), ErrorKind> {
    write_json(&dir.join(CARRIED), carried)
}

/// Empty for a stored checkpoint without that file.
pub(super) fn read_carried(dir: &Path) -> Result<Carried, ErrorKind> {
    let path = dir.join(CARRIED);
    let carried: Carried = match read_at_most(&path, PAGES_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Carried::default(),
        read => read.map_err(ErrorKind::io("read", &path))?,
    };
    let skips_timers = cfg!(debug_assertions) && std::env::var_os("TEST_WITHOUT_TIMER_REPAIR").is_some();
    Ok(if skips_timers { carried.without_timers() } else { carried })
}

pub(super) fn write_flows(dir: &Path, flows: &[Lease]) -> Result<(), ErrorKind> {
    let (four, six): (Vec<Lease>, Vec<Lease>) = flows.iter().partition(|lease| lease.flow.container.is_ipv4());
    let mut files = FLOWS.into_iter().zip([four, six]).filter(|(_, flows)| !flows.is_empty());
    files.try_for_each(|(name, flows)| write_json(&dir.join(name), &flows))
}

pub(super) fn read_flows(dir: &Path) -> Result<Option<Vec<Lease>>, ErrorKind> {
    let mut flows = Vec::new();
    for path in FLOWS.map(|name| dir.join(name)) {
        match read_at_most(&path, JSON_MAX).and_then(|json| Ok(serde_json::from_slice::<Vec<Lease>>(&json)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            read => flows.extend(read.map_err(ErrorKind::io("read", &path))?),
        }
    }
    Ok((!flows.is_empty()).then_some(flows))
}

/// Pages that are likely to be touched first.
pub(super) fn write_prefetch(dir: &Path, pages: &[u8]) -> Result<(), ErrorKind> {
    let path = dir.join(PREFETCH);
    fs::write(&path, pages).map_err(ErrorKind::io("write", &path))
}

/// The pages that are here before they are asked for: those that came along, and those that came ahead.
pub(super) fn local_pages(dir: &Path, ahead: Option<precopy::Receiver>) -> Result<Box<dyn Store>, ErrorKind> {
    let ahead = valid_precopied_pages(dir, ahead);
    let path = dir.join(PREFETCH);
    match read_at_most(&path, PAGES_MAX) {
        Ok(pages) => Ok(prefetch::unpack(&pages, ahead)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ahead),
        Err(error) => Err(ErrorKind::io("read", &path)(error)),
    }
}

/// Of those that were received ahead, the ones that are what the frozen container has; none if that cannot be told.
fn valid_precopied_pages(dir: &Path, received: Option<precopy::Receiver>) -> Box<dyn Store> {
    let kept = received.map(|received| {
        let path = dir.join(PRECOPY_SUMMARY);
        let told = read_at_most(&path, PAGES_MAX).map_err(ErrorKind::io("read", &path))?;
        let shared = shared::read(&dir.join(IMAGES)).map_err(ServiceError::Image)?;
        Ok::<_, ErrorKind>(received.finish(&precopy::Final::decode(&told)?, &shared)?)
    });
    match kept {
        Some(Ok(arena)) => Box::new(arena),
        Some(Err(cause)) => {
            tracing::info!(%cause, "discarding the pre-copied pages: they cannot be validated");
            Box::new(MemoryStore::default())
        }
        None => Box::new(MemoryStore::default()),
    }
}

/// Everything but memory into the directory. The container stands.
pub(super) fn collect(trees: Vec<FinalSync>, log: Follower, dir: &Path) -> Result<(), ErrorKind> {
    collect_trees(trees, dir)?;
    transfer::keep(log, &dir.join(LOG))
}

pub(super) fn collect_trees(trees: Vec<FinalSync>, dir: &Path) -> Result<(), ErrorKind> {
    trees.into_iter().enumerate().try_for_each(|(index, tree)| tree.collect(&changes_of(dir, index)))
}

pub(super) fn write_exit_code(dir: &Path, code: i64) -> Result<(), ErrorKind> {
    write_json(&dir.join(EXITED), &code)
}

pub(super) fn read_exit_code(dir: &Path) -> Option<i64> {
    serde_json::from_slice(&read_at_most(&dir.join(EXITED), 32).ok()?).ok()
}

/// The directory's changes and the rest of the log into a prepared container. What was before that came ahead. The container may run
/// when its files are on disk.
pub(super) fn apply(
    dir: &Path,
    mark: &CheckpointInfo,
    container: &Container,
    ahead: Option<Incoming>,
    replay: &mut Replay,
) -> Result<Syncing, ErrorKind> {
    mark.check_volumes(&container.volumes)?;
    let syncing = file_sync::apply(ahead, &container.trees()?, container.merged()?, |index| changes_of(dir, index))?;
    replay.rest(&dir.join(LOG))?;
    Ok(syncing)
}

pub(super) fn changes_of(dir: &Path, index: usize) -> PathBuf {
    dir.join(format!("files-{index}"))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use godwit_protocol::Millis;

    use super::*;

    fn mark() -> CheckpointInfo {
        let frozen = Frozen { stop_ms: Millis(1), copy_ms: Millis(2) };
        CheckpointInfo { container: ContainerId([1; 16]), volumes: vec!["/data".into()], stdio: None, frozen }
    }

    #[test]
    fn a_mark_is_read_back_for_its_own_container_alone() {
        let dir = tempfile::tempdir().unwrap();
        assert!(matches!(CheckpointInfo::read(dir.path(), mark().container), Err(ErrorKind::Incomplete(_))));
        mark().write(dir.path()).unwrap();
        assert_eq!(CheckpointInfo::read(dir.path(), mark().container).unwrap(), mark());
        assert!(matches!(CheckpointInfo::read(dir.path(), ContainerId([2; 16])), Err(ErrorKind::Incomplete(_))));
    }

    #[test]
    fn what_is_longer_than_any_source_makes_it_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        mark().write(dir.path()).unwrap();
        let mut file = File::options().append(true).open(dir.path().join(COMPLETE)).unwrap();
        file.write_all(&vec![b' '; 4 << 20]).unwrap();
        assert!(matches!(CheckpointInfo::read(dir.path(), mark().container), Err(ErrorKind::Incomplete(_))));
        File::create(dir.path().join(PREFETCH)).unwrap().set_len(PAGES_MAX + 1).unwrap();
        assert!(matches!(local_pages(dir.path(), None), Err(ErrorKind::Io { .. })));
    }

    #[test]
    fn a_new_attempt_begins_without_what_the_last_one_left() {
        let dir = tempfile::tempdir().unwrap();
        let frozen = dir.path().join("frozen");
        for _ in 0..2 {
            begin(&frozen).unwrap();
            let names: Vec<_> = fs::read_dir(&frozen).unwrap().map(|entry| entry.unwrap().file_name()).collect();
            assert_eq!(names, [IMAGES]);
            fs::write(frozen.join(IMAGES).join("old"), "").unwrap();
            mark().write(&frozen).unwrap();
        }
    }
}
