//! Walks and removes trees without recursion, relative to descriptors, so that neither the stack nor `PATH_MAX` limits their depth.

use std::ffi::{CStr, CString};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, fstat, openat, statat, unlinkat};
use rustix::io::Errno;

/// The levels whose directories stay open. The walk returns to deeper ones through `..`.
const OPEN_LEVELS: usize = 32;

/// An entry below the root.
pub struct TreeEntry<'a> {
    parent: &'a OwnedFd,
    name: &'a CStr,
    pub stat: &'a Stat,
}

impl TreeEntry<'_> {
    pub fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Opens a file or directory of a tree that nothing else changes.
    pub fn open(&self, access: OFlags) -> io::Result<File> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(openat(self.parent, self.name, flags, Mode::empty())?.into())
    }
}

/// A directory between the root and the walk's position.
struct Level {
    name: CString,
    stat: Stat,
    directory: Option<OwnedFd>,
    /// The subdirectories that are still to be walked.
    pending: Vec<CString>,
}

type Visitor<'a> = dyn FnMut(&TreeEntry) -> io::Result<()> + 'a;

/// Visits all entries below `root`, each directory after its content. Entries that move or vanish meanwhile may be missed.
pub fn walk(root: &Path, visit: &mut Visitor) -> io::Result<()> {
    let mut levels = vec![Level::read(open_directory(CWD, root)?, CString::default(), visit)?];
    while let Some(mut level) = levels.pop() {
        let Some(directory) = level.directory.take() else { continue };
        if let Some(name) = level.pending.pop() {
            let child = match open_directory(&directory, &name) {
                Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => None,
                opened => Some(Level::read(opened?, name, visit)?),
            };
            level.directory = (child.is_none() || levels.len() < OPEN_LEVELS).then_some(directory);
            levels.push(level);
            levels.extend(child);
        } else if let Some(parent) = levels.last_mut().and_then(|parent| parent.reopen(&directory)) {
            visit(&TreeEntry { parent, name: &level.name, stat: &level.stat })?;
        }
    }
    Ok(())
}

impl Level {
    /// Visits a directory's files, and notes its subdirectories.
    fn read(directory: OwnedFd, name: CString, visit: &mut Visitor) -> io::Result<Self> {
        let mut pending = Vec::new();
        for entry in Dir::new(directory.try_clone()?)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            match statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                Err(Errno::NOENT) => {}
                Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Directory => {
                    pending.push(name.to_owned())
                }
                stat => visit(&TreeEntry { parent: &directory, name, stat: &stat? })?,
            }
        }
        Ok(Self { name, stat: fstat(&directory)?, directory: Some(directory), pending })
    }

    /// This level's directory; none if it was closed, and `child` has been moved out of it.
    fn reopen(&mut self, child: &OwnedFd) -> Option<&OwnedFd> {
        if self.directory.is_none() {
            let is_same = |found: Stat| (found.st_dev, found.st_ino) == (self.stat.st_dev, self.stat.st_ino);
            self.directory = open_directory(child, c"..").ok().filter(|above| fstat(above).is_ok_and(is_same));
        }
        self.directory.as_ref()
    }
}

fn open_directory(parent: impl AsFd, name: impl rustix::path::Arg) -> Result<OwnedFd, Errno> {
    openat(parent, name, OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Visits the name and size of each regular file of a tree, and the seconds and nanoseconds of its modification time.
///
/// # Errors
/// If a directory cannot be read.
pub fn each_file(root: &Path, mut visit: impl FnMut(&[u8], i64, (i128, i128))) -> io::Result<()> {
    walk(root, &mut |entry @ TreeEntry { stat, .. }| {
        if entry.kind() == FileType::RegularFile {
            visit(entry.name.to_bytes(), stat.st_size, (stat.st_mtime.into(), stat.st_mtime_nsec.into()));
        }
        Ok(())
    })
}

/// Removes a directory with its content, as [`fs::remove_dir_all`] does, which overflows the stack on a deep tree.
///
/// # Errors
/// Those of the file system; `NotFound` if the directory is absent.
pub fn remove_tree(root: impl AsRef<Path>) -> io::Result<()> {
    let root = root.as_ref();
    if fs::symlink_metadata(root)?.is_symlink() {
        return fs::remove_file(root);
    }
    walk(root, &mut |entry| {
        let flags = if entry.kind() == FileType::Directory { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match unlinkat(entry.parent, entry.name, flags) {
            Err(Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    })?;
    fs::remove_dir(root)
}
