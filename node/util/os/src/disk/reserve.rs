//! Holds blocks and inodes in files of its own, so that no writer can take them, and releases them in slices.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, statfs};

use crate::disk::{DiskUsage, remove_tree};

/// A writer that takes a released slice is stopped before the next one is released.
const SLICES: u64 = 8;

/// The inodes of a slice.
const SLICE_FILES: u64 = 128;

/// The file with a slice's blocks, which is allocated last.
const BLOCKS: &str = "blocks";

/// A reserve of disk space, in a directory with one subdirectory for each slice.
#[derive(Debug)]
pub struct Reserve {
    directory: PathBuf,
    slice_bytes: u64,
    changing: Mutex<()>,
}

impl Reserve {
    /// The reserve of this size in a directory whose parent exists. [`Self::refill`] allocates it.
    #[must_use]
    pub const fn new(directory: PathBuf, bytes: u64) -> Self {
        Self { directory, slice_bytes: bytes / SLICES, changing: Mutex::new(()) }
    }

    /// The bytes that are held now.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.slices().map(|slice| size_of_slice(&slice)).sum()
    }

    /// Whether the file system has less than half a slice free.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        self.slice_bytes > 0
            && self.free().is_ok_and(|free| free.bytes < self.slice_bytes / 2 || free.files < SLICE_FILES / 2)
    }

    /// Gives one slice to the file system. Returns false if none is left.
    pub fn release(&self) -> bool {
        let _turn = self.changing.lock();
        self.slices().any(|slice| {
            // XFS frees the blocks of a deleted file in the background, and ext4 after its next commit.
            drop(File::create(slice.join(BLOCKS)).and_then(|emptied| emptied.sync_all()));
            remove_tree(slice).is_ok()
        })
    }

    /// Allocates the missing slices, as far as two more stay free. A reserve of no bytes is removed.
    ///
    /// # Errors
    /// Those of the file system, which may lack `fallocate`.
    pub fn refill(&self) -> io::Result<()> {
        let _turn = self.changing.lock();
        if self.slice_bytes == 0 && self.directory.exists() {
            return remove_tree(&self.directory);
        }
        for slice in self.slices().filter(|slice| size_of_slice(slice) != self.slice_bytes) {
            let free = self.free()?;
            if free.bytes < 3 * self.slice_bytes || free.files < 3 * SLICE_FILES {
                break;
            }
            fs::create_dir_all(&slice)?;
            (0..SLICE_FILES).try_for_each(|number| fs::write(slice.join(number.to_string()), ""))?;
            fallocate(File::create(slice.join(BLOCKS))?, FallocateFlags::empty(), 0, self.slice_bytes)?;
        }
        Ok(())
    }

    fn slices(&self) -> impl Iterator<Item = PathBuf> {
        (0..SLICES).map(|number| self.directory.join(number.to_string()))
    }

    fn free(&self) -> io::Result<DiskUsage> {
        free_space(self.directory.parent().unwrap_or(&self.directory))
    }
}

fn size_of_slice(slice: &Path) -> u64 {
    fs::metadata(slice.join(BLOCKS)).map_or(0, |file| file.len())
}

/// The space that this process can still take on a file system. For root, also in a container, that includes ext4's reserved blocks.
///
/// # Errors
/// Those of `statfs`.
pub fn free_space(path: &Path) -> io::Result<DiskUsage> {
    let system = statfs(path)?;
    let mut blocks = system.f_bavail;
    if system.f_type == libc::EXT4_SUPER_MAGIC && rustix::process::geteuid().is_root() {
        // ext4 keeps 2 % of the blocks, and at most 4,096, from root too.
        blocks = blocks.max(system.f_bfree.saturating_sub((system.f_blocks / 50).min(4096)));
    }
    // Btrfs has no fixed number of inodes, and reports none.
    let files = if system.f_files == 0 { u64::MAX } else { system.f_ffree };
    Ok(DiskUsage { bytes: blocks.saturating_mul(system.f_bsize.unsigned_abs()), files })
}
