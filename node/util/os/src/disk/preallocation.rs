//! Frees blocks that `fallocate` has taken and that were never written. They read as zeros before and after.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{FallocateFlags, FileType, OFlags, SeekFrom, fallocate, seek};
use rustix::io::Errno;

use crate::disk::walk::walk;

/// Files with fewer blocks of 512 bytes are not worth opening.
const BLOCKS_MIN: i64 = 128;

/// Frees the unwritten blocks of a file or of a tree's files, and keeps their content, size and modification time. Nothing may write to
/// the tree meanwhile.
///
/// # Errors
/// Those of listing the tree. A file that cannot be changed keeps its blocks.
pub fn release_preallocated(root: &Path) -> io::Result<()> {
    if root.symlink_metadata()?.is_file() {
        return punch_holes(&File::options().write(true).open(root)?);
    }
    walk(root, &mut |entry| {
        if entry.kind() == FileType::RegularFile && entry.stat.st_blocks >= BLOCKS_MIN {
            drop(entry.open(OFlags::WRONLY).and_then(|file| punch_holes(&file)));
        }
        Ok(())
    })
}

fn punch_holes(file: &File) -> io::Result<()> {
    let before = file.metadata()?;
    // Any change would remove the file's capabilities.
    if rustix::fs::fgetxattr(file, "security.capability", &mut [0_u8; 64][..]).is_ok() {
        return Ok(());
    }
    // This frees the blocks beyond the end.
    file.set_len(before.len())?;
    let mut data = 0;
    while data < before.len() {
        let hole = seek(file, SeekFrom::Hole(data))?;
        data = match seek(file, SeekFrom::Data(hole)) {
            Err(Errno::NXIO) => before.len(),
            found => found?,
        };
        if hole < data {
            fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, hole, data - hole)?;
        }
    }
    file.set_modified(before.modified()?)
}
