//! Measures the blocks and inodes of trees, and of deleted files that are still open.

use std::collections::HashSet;
use std::fs;
use std::iter::Sum;
use std::ops::{Add, Sub};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{FileType, statfs};

use crate::disk::walk::walk;

/// The bytes for each inode on an ext4 file system with default options.
const BYTES_PER_FILE: u64 = 16 << 10;

/// An amount of disk space and inodes. Its arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Allocated bytes, without holes.
    pub bytes: u64,
    /// Inodes of any kind.
    pub files: u64,
}

impl DiskUsage {
    /// Disk space without inodes.
    #[must_use]
    pub const fn of_bytes(bytes: u64) -> Self {
        Self { bytes, files: 0 }
    }

    /// Disk space with its share of a file system's inodes.
    #[must_use]
    pub const fn allowance(bytes: u64) -> Self {
        Self { bytes, files: bytes / BYTES_PER_FILE }
    }

    /// The bytes of the smallest [allowance](Self::allowance) that covers this amount.
    #[must_use]
    pub fn charge(self) -> u64 {
        self.bytes.max(self.files.saturating_mul(BYTES_PER_FILE))
    }

    const fn of_file(blocks: u64) -> Self {
        Self { bytes: blocks.saturating_mul(512), files: 1 }
    }
}

impl Add for DiskUsage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(other.bytes), files: self.files.saturating_add(other.files) }
    }
}

impl Sub for DiskUsage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_sub(other.bytes), files: self.files.saturating_sub(other.files) }
    }
}

impl Sum for DiskUsage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), Add::add)
    }
}

/// Measures the content of a directory that may be in use, as far as it is readable. Each hard link counts as a file, because
/// it takes time to measure; the blocks count once.
#[must_use]
pub fn measure_tree(root: &Path) -> DiskUsage {
    measure_changed(root, UNIX_EPOCH).0
}

/// As [`measure_tree`], with the bytes of the regular files that have changed in the second of `since`, or later.
#[must_use]
pub fn measure_changed(root: &Path, since: SystemTime) -> (DiskUsage, u64) {
    let since_s = i128::from(since.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
    let (mut sum, mut changed, mut linked) = (DiskUsage::default(), 0_u64, HashSet::new());
    drop(walk(root, &mut |entry| {
        let stat = entry.stat;
        let is_new =
            stat.st_nlink < 2 || entry.kind() == FileType::Directory || linked.insert((stat.st_dev, stat.st_ino));
        let file = DiskUsage::of_file(if is_new { stat.st_blocks.try_into().unwrap_or(0) } else { 0 });
        sum = sum + file;
        if entry.kind() == FileType::RegularFile && i128::from(stat.st_ctime) >= since_s {
            changed = changed.saturating_add(file.bytes);
        }
        Ok(())
    }));
    (sum, changed)
}

/// Measures the deleted files on disk that these processes have open or mapped.
pub fn measure_deleted(pids: impl IntoIterator<Item = u32>) -> DiskUsage {
    let tables = pids.into_iter().flat_map(|pid| ["fd", "map_files"].map(|table| format!("/proc/{pid}/{table}")));
    let links = tables.flat_map(fs::read_dir).flatten().flatten().map(|link| link.path());
    let mut seen = HashSet::new();
    let deleted = links.filter_map(|link| {
        let file =
            fs::metadata(&link).ok().filter(|file| file.nlink() == 0 && seen.insert((file.dev(), file.ino())))?;
        let is_on_disk = statfs(&link).is_ok_and(|system| system.f_type != libc::TMPFS_MAGIC && system.f_blocks > 0);
        is_on_disk.then(|| DiskUsage::of_file(file.blocks()))
    });
    deleted.sum()
}
