//! Gives a tree to a group, as Kubernetes does for a Pod's `fsGroup`.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::{FileType, Mode, OFlags};

use crate::disk::walk::walk;

const FILE_BITS: u32 = 0o660;

/// With the setgid bit, so that new entries inherit the group.
const DIRECTORY_BITS: u32 = 0o2770;

/// Lets a group read and write the files and directories of a tree that nothing else changes meanwhile. With `trusts_root`, a tree
/// whose root the group has already is left alone. The root is changed last.
///
/// # Errors
/// Those of the file system.
pub fn give_to_group(root: &Path, group: u32, trusts_root: bool) -> io::Result<()> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let top = File::from(rustix::fs::open(root, flags, Mode::empty())?);
    let found = top.metadata()?;
    if trusts_root && found.gid() == group && found.mode() & DIRECTORY_BITS == DIRECTORY_BITS {
        return Ok(());
    }
    walk(root, &mut |entry| match entry.kind() {
        FileType::Directory => give(&entry.open(OFlags::RDONLY)?, group, DIRECTORY_BITS),
        FileType::RegularFile => give(&entry.open(OFlags::RDONLY)?, group, FILE_BITS),
        _ => Ok(()),
    })?;
    give(&top, group, DIRECTORY_BITS)
}

fn give(file: &File, group: u32, bits: u32) -> io::Result<()> {
    fchown(file, None, Some(group))?;
    file.set_permissions(Permissions::from_mode(file.metadata()?.mode() | bits))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// As root.
    #[test]
    fn the_group_gets_the_tree_and_nothing_behind_its_links() {
        let (root, outside) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let access = |path: &Path| fs::metadata(path).map(|found| (found.gid(), found.mode() & 0o2070)).unwrap();
        let (file, before) = (root.path().join("file"), access(outside.path()));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(outside.path(), root.path().join("link")).unwrap();
        give_to_group(root.path(), 70, true).unwrap();
        assert_eq!([root.path(), &file, outside.path()].map(access), [(70, 0o2070), (70, 0o060), before]);

        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        for (trusts_root, bits) in [(true, 0), (false, 0o060)] {
            give_to_group(root.path(), 70, trusts_root).unwrap();
            assert_eq!(access(&file), (70, bits));
        }
    }
}
