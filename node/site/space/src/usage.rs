//! Measures the parts of a site's disk use.
//!
//! Invariant: every entry of the data directory counts for one part, so whatever grows shows.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use godwit_api::view::DiskSpace;
use godwit_config::storage::layout::{
    BACKUP_CACHE, BACKUP_COPY, DETACHED_LOG, ENGINE, HANDOFFS, IMAGES, LEDGER, REPLACED, RESERVE, STANDBY, UPLOADS,
    USERS, WAL,
};
use godwit_config::storage::rebuild::ASIDE;
use godwit_containers::containers::{ContainerFiles, EVICTED};
use godwit_containers::disk::{free_bytes, total_bytes};
use godwit_os::disk::measure_tree;

use crate::SetAside;
use crate::items::entries;

/// The parts that a site always reports.
const PARTS: [&str; 13] = [
    "ledger",
    "reserve",
    "containers",
    "volumes",
    "sleepers",
    "images",
    "standby",
    "set_aside",
    "caches",
    "transfers",
    "logs",
    "users",
    "other",
];

/// The files that only the engine can locate.
#[derive(Debug, Default)]
pub struct EngineFiles {
    /// Its containers.
    pub containers: Vec<ContainerFiles>,
    /// The size of the images that Godwit has brought into an engine whose store is not in the data directory.
    pub image_bytes: u64,
}

/// The bytes of each part. It walks every tree but the set-aside ones that were measured before.
#[must_use]
pub fn measure(data_dir: &Path, aside: &SetAside, engine: &EngineFiles) -> BTreeMap<String, u64> {
    let mut parts: BTreeMap<_, _> = PARTS.iter().map(|part| ((*part).to_owned(), 0)).collect();
    let mut add = |part: &str, bytes: u64| *parts.entry(part.to_owned()).or_default() += bytes;
    let mut pending: Vec<_> = entries(data_dir).map(|(name, path)| (vec![name], path)).collect();
    while let Some((names, path)) = pending.pop() {
        match place(&names.iter().map(String::as_str).collect::<Vec<_>>()) {
            Place::Part(part) => add(part, size_of(&path)),
            Place::Mixed => pending.extend(entries(&path).map(|(name, path)| ([&names[..], &[name]].concat(), path))),
            Place::CountedApart => {}
        }
    }
    // The members of a group share volumes.
    let trees: BTreeSet<_> = engine.containers.iter().flat_map(|one| one.upper.iter().chain(&one.volumes)).collect();
    add("containers", trees.into_iter().map(|tree| measure_tree(tree).bytes).sum());
    add("logs", engine.containers.iter().map(|one| one.measure_logs().bytes).sum());
    add("images", engine.image_bytes);
    add("set_aside", aside.bytes());
    parts
}

enum Place {
    Part(&'static str),
    /// A directory whose entries belong to several parts.
    Mixed,
    CountedApart,
}

/// Classifies a path in the data directory.
fn place(names: &[&str]) -> Place {
    Place::Part(match names {
        [ENGINE | UPLOADS] | [ENGINE, "runc" | "pods"] => return Place::Mixed,
        // A container's directory has its mounted root, which would count its image again.
        [ASIDE | REPLACED] | [ENGINE, EVICTED] | [ENGINE, _, "containers"] => return Place::CountedApart,
        [LEDGER | WAL] => "ledger",
        [RESERVE] => "reserve",
        [ENGINE, "volumes"] => "volumes",
        [ENGINE, "sleep"] => "sleepers",
        [ENGINE, _, "images" | "layers"] => "images",
        [STANDBY] => "standby",
        [IMAGES | BACKUP_CACHE] => "caches",
        [UPLOADS, name] if name.starts_with(BACKUP_COPY) => "caches",
        [UPLOADS, _] | [HANDOFFS] | [ENGINE, "staged" | "moves"] => "transfers",
        [name] if name.starts_with(DETACHED_LOG) => "logs",
        [USERS] => "users",
        _ => "other",
    })
}

/// The allocated bytes of a file, or of a directory's content.
pub(crate) fn size_of(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(found) if found.is_dir() => measure_tree(path).bytes,
        found => found.map_or(0, |file| file.blocks().saturating_mul(512)),
    }
}

/// The size and the free space of the file system that has a path.
#[must_use]
pub fn space_of(path: &Path) -> Option<DiskSpace> {
    Some(DiskSpace { size_bytes: total_bytes(path)?, free_bytes: free_bytes(path).ok()? })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_file_of_the_data_directory_counts_for_one_part() {
        let data = tempfile::tempdir().unwrap();
        let files = "ledger/1.sst wal godwit.log godwit.log.1 engine/evicted/a/f replaced/1/f aside/1/f unknown/f \
                     engine/new engine/runc/layers/f engine/runc/containers/m/c/rootfs/f engine/volumes/f images/f";
        for file in files.split_whitespace().map(|file| data.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, vec![1; 1 << 20]).unwrap();
        }
        let parts = measure(data.path(), &SetAside::open(data.path()), &EngineFiles::default());
        let used: Vec<_> =
            parts.iter().map(|(part, bytes)| (part.as_str(), bytes >> 20)).filter(|(_, mb)| *mb > 0).collect();
        let expected =
            [("caches", 1), ("images", 1), ("ledger", 2), ("logs", 2), ("other", 2), ("set_aside", 3), ("volumes", 1)];
        assert_eq!((used, parts.len()), (expected.to_vec(), PARTS.len()));
    }
}
