//! File helpers: JSON files that are replaced atomically, bounded reads, disk usage and `syncfs`. All calls but one block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use godwit_os::file::WriteOptions;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::ErrorKind;

/// More than file sync keeps free on any file system.
const HEADROOM_BYTES: u64 = 128 << 20;

/// The SELinux label that all containers may use.
const SHARED_LABEL: &str = "system_u:object_r:container_file_t:s0";

/// The mount options of a shared tmpfs until a member runs. It has room for file sync, which copies before it removes.
pub(super) fn arrival_tmpfs_options(size_bytes: u64) -> String {
    let label = Path::new("/sys/fs/selinux/enforce").exists().then(|| format!(",context={SHARED_LABEL}"));
    format!("size={}{}", size_bytes.saturating_mul(2).saturating_add(HEADROOM_BYTES), label.unwrap_or_default())
}

/// Replaces a JSON file atomically, without syncing it.
pub(super) fn write_json(path: &Path, value: &impl Serialize) -> Result<(), ErrorKind> {
    write_json_with(path, value, WriteOptions::ATOMIC)
}

/// Replaces a JSON file atomically, and syncs it.
pub(super) fn write_json_synced(path: &Path, value: &impl Serialize) -> Result<(), ErrorKind> {
    write_json_with(path, value, WriteOptions::DURABLE)
}

fn write_json_with(path: &Path, value: &impl Serialize, options: WriteOptions) -> Result<(), ErrorKind> {
    let json = serde_json::to_vec(value).map_err(io::Error::from);
    json.and_then(|json| godwit_os::file::write(path, json, options)).map_err(ErrorKind::io("write", path))
}

/// Reads a JSON file; none if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, ErrorKind> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)).map(Some).map_err(ErrorKind::io("read", path)),
    }
}

/// Reads a file from another site, up to a limit: holes are not transferred, so it may claim any length.
pub(super) fn read_at_most(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

/// Ignores the error of a file that does not exist.
pub(super) fn unless_absent(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

pub(super) fn list_dir(dir: &Path) -> Result<Vec<PathBuf>, ErrorKind> {
    let entries = fs::read_dir(dir).map_err(ErrorKind::io("list", dir))?;
    Ok(entries.flatten().map(|entry| entry.path()).collect())
}

/// Estimates the disk usage of a tree that is in use. Unreadable entries count as zero.
pub(super) fn tree_size(root: &Path) -> u64 {
    godwit_os::disk::measure_tree(root).bytes
}

/// Removes a tree of any depth, on the blocking pool.
pub async fn remove_tree(root: impl Into<PathBuf>) -> io::Result<()> {
    let root = root.into();
    tokio::task::spawn_blocking(move || godwit_os::disk::remove_tree(root)).await?
}

/// Syncs the file systems of these directories.
///
/// # Errors
/// [`ErrorKind::Io`]: something that was written there may be lost.
pub(super) fn sync(dirs: &[PathBuf]) -> Result<(), ErrorKind> {
    let mut synced = BTreeSet::new();
    dirs.iter().try_for_each(|path| {
        let mut sync = || {
            let directory = File::open(path)?;
            if synced.insert(directory.metadata()?.dev()) {
                nix::unistd::syncfs(&directory)?;
            }
            Ok(())
        };
        sync().map_err(ErrorKind::io("sync", path))
    })
}

/// The size of a file system, in bytes.
pub fn total_bytes(path: &Path) -> Option<u64> {
    nix::sys::statvfs::statvfs(path).ok().map(|stat| stat.blocks().saturating_mul(stat.fragment_size()))
}

/// The free space of a file system, in bytes.
pub fn free_bytes(path: &Path) -> Result<u64, ErrorKind> {
    let stat = nix::sys::statvfs::statvfs(path).map_err(|e| ErrorKind::io("read the free space of", path)(e.into()))?;
    Ok(stat.blocks_available().saturating_mul(stat.fragment_size()))
}
