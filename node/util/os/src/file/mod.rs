//! Writes a file atomically: into a temporary file in the same directory, which is then renamed. All calls block.
//!
//! Invariant: a reader sees the old content or the new one, never a part.
//!
//! The temporary file of `NAME` is `.NAME.new`. An error removes it. A crash leaves it until the next write of `NAME`, so code
//! that lists a directory must skip names that it does not know.

mod watermark;

use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub use watermark::Watermark;

/// The durability and the permissions of a write.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    is_durable: bool,
    is_concurrent: bool,
    mode: u32,
}

impl WriteOptions {
    /// Syncs nothing: after a loss of power the file may be old, empty or missing. For tmpfs, and for writes that add to a
    /// container's downtime.
    pub const ATOMIC: Self = Self { is_durable: false, is_concurrent: false, mode: 0o666 };

    /// Syncs the file before the rename and its directory after it: the new content survives a loss of power.
    pub const DURABLE: Self = Self { is_durable: true, ..Self::ATOMIC };

    /// Creates the file with these permissions, less the umask, before its first byte is written. The default is 0666.
    #[must_use]
    pub const fn mode(self, mode: u32) -> Self {
        Self { mode, ..self }
    }

    /// Allows several writers of one path at a time, by giving each temporary file a random name. No later write removes
    /// such a file after a crash.
    #[must_use]
    pub const fn concurrent(self) -> Self {
        Self { is_concurrent: true, ..self }
    }
}

/// Creates or replaces a file atomically.
///
/// # Errors
/// Those of the file system. The old file is still in place, unless only the sync of the directory has failed.
pub fn write(path: &Path, content: impl AsRef<[u8]>, options: WriteOptions) -> io::Result<()> {
    let pending = PendingFile::create(path, options)?;
    pending.file().write_all(content.as_ref())?;
    pending.commit()?;
    Ok(())
}

/// Removes a file if it exists, so that a loss of power does not bring it back.
///
/// # Errors
/// Those of the file system.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory_of(path))?.sync_all(),
    }
}

/// The steps of [`write()`], for content that is streamed or that takes effect later. Dropping it keeps the old file.
#[derive(Debug)]
pub struct PendingFile {
    file: File,
    temporary: TemporaryPath,
    path: PathBuf,
    is_durable: bool,
}

/// A failure of [`PendingFile::commit`].
#[derive(Debug, thiserror::Error)]
#[error("replace a file")]
pub struct CommitError {
    /// The new file is in place, but a loss of power may bring the old one back.
    pub is_renamed: bool,
    /// The error of the file system.
    pub source: io::Error,
}

impl From<CommitError> for io::Error {
    fn from(error: CommitError) -> Self {
        error.source
    }
}

impl PendingFile {
    /// Creates the empty temporary file for `path`.
    ///
    /// # Errors
    /// Those of the file system, and [`io::ErrorKind::IsADirectory`] for a path without a file name.
    pub fn create(path: &Path, options: WriteOptions) -> io::Result<Self> {
        let temporary = temporary_path(path, options)?;
        let create = || File::options().read(true).write(true).create_new(true).mode(options.mode).open(&temporary);
        let file = match create() {
            // A leftover is not reused: it may have wider permissions, or be a link.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::remove_file(&temporary).and_then(|()| create())
            }
            created => created,
        }?;
        let temporary = TemporaryPath { path: temporary, is_renamed: false };
        Ok(Self { file, temporary, path: path.to_owned(), is_durable: options.is_durable })
    }

    /// The temporary file, open for reading and writing.
    #[must_use]
    pub const fn file(&self) -> &File {
        &self.file
    }

    /// Renames the file into place, and returns it still open.
    ///
    /// # Errors
    /// [`CommitError`] says whether the old file is still in place.
    pub fn commit(mut self) -> Result<File, CommitError> {
        match self.rename() {
            Ok(()) => Ok(self.file),
            Err(source) => Err(CommitError { is_renamed: self.temporary.is_renamed, source }),
        }
    }

    fn rename(&mut self) -> io::Result<()> {
        if self.is_durable {
            self.file.sync_all()?;
        }
        fs::rename(&self.temporary.path, &self.path)?;
        self.temporary.is_renamed = true;
        if self.is_durable {
            File::open(directory_of(&self.path))?.sync_all()?;
        }
        Ok(())
    }
}

/// Removes a temporary file that was not renamed.
#[derive(Debug)]
struct TemporaryPath {
    path: PathBuf,
    is_renamed: bool,
}

impl Drop for TemporaryPath {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
}

fn temporary_path(path: &Path, options: WriteOptions) -> io::Result<PathBuf> {
    let name = path.file_name().ok_or(io::ErrorKind::IsADirectory)?;
    let mut temporary = OsString::from(".");
    if options.is_concurrent {
        temporary.push(format!("godwit-{:016x}", RandomState::new().hash_one(std::process::id())));
    } else {
        temporary.push(name);
    }
    temporary.push(".new");
    Ok(path.with_file_name(temporary))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    fn names(dir: &Path) -> Vec<OsString> {
        let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    }

    fn pending(path: &Path, content: &str, options: WriteOptions) -> PendingFile {
        let pending = PendingFile::create(path, options).unwrap();
        pending.file().write_all(content.as_bytes()).unwrap();
        pending
    }

    #[test]
    fn a_file_is_created_and_replaced_while_its_reader_keeps_the_old_content() {
        for options in [WriteOptions::ATOMIC, WriteOptions::DURABLE, WriteOptions::DURABLE.concurrent()] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("state");
            write(&path, "the first", options).unwrap();
            let reader = File::open(&path).unwrap();
            write(&path, "second", options).unwrap();
            assert_eq!(io::read_to_string(reader).unwrap(), "the first");
            assert_eq!(fs::read_to_string(&path).unwrap(), "second");
            assert_eq!(names(dir.path()), ["state"]);
        }
    }

    #[test]
    fn only_a_commit_changes_the_file_and_it_stays_open_for_appending() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        fs::write(&path, "old").unwrap();
        drop(pending(&path, "dropped", WriteOptions::DURABLE));
        assert_eq!(names(dir.path()), ["log"]);
        let next = pending(&path, "head", WriteOptions::DURABLE);
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        next.commit().unwrap().write_all(b" tail").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "head tail");
    }

    #[test]
    fn a_key_is_private_from_its_first_byte_whatever_a_crash_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        std::mem::forget(pending(&path, "left by a crash", WriteOptions::ATOMIC));
        assert_eq!(names(dir.path()), [".key.new"]);
        let key = PendingFile::create(&path, WriteOptions::DURABLE.mode(0o600)).unwrap();
        let created = key.file().metadata().unwrap();
        assert_eq!((created.mode() & 0o777, created.len()), (0o600, 0));
        key.commit().unwrap();
        assert_eq!(names(dir.path()), ["key"]);
    }

    #[test]
    fn a_link_with_the_temporary_name_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        symlink("elsewhere", dir.path().join(".state.new")).unwrap();
        write(&dir.path().join("state"), "new", WriteOptions::ATOMIC).unwrap();
        assert_eq!(names(dir.path()), ["state"]);
    }

    #[test]
    fn neither_similar_names_nor_concurrent_writers_share_a_temporary_file() {
        for (other, options) in [("a.toml", WriteOptions::ATOMIC), ("a.json", WriteOptions::ATOMIC.concurrent())] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("a.json");
            let slow = pending(&path, "slow", options);
            write(&dir.path().join(other), "fast", options).unwrap();
            slow.commit().unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), "slow");
        }
    }

    #[test]
    fn a_failure_keeps_its_cause_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("taken")).unwrap();
        let error = pending(&dir.path().join("taken"), "new", WriteOptions::DURABLE).commit().unwrap_err();
        assert_eq!((error.is_renamed, error.source.kind()), (false, io::ErrorKind::IsADirectory));
        for (name, kind) in [("gone/file", io::ErrorKind::NotFound), ("taken/..", io::ErrorKind::IsADirectory)] {
            assert_eq!(write(&dir.path().join(name), "new", WriteOptions::DURABLE).unwrap_err().kind(), kind);
        }
        assert_eq!(names(dir.path()), ["taken"]);
    }

    #[test]
    fn only_a_durable_file_is_synced_and_before_the_rename() {
        for (options, is_synced) in [(WriteOptions::ATOMIC, false), (WriteOptions::DURABLE, true)] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("state");
            let mut next = pending(&path, "new", options);
            // `fsync` fails on a pipe.
            next.file = std::os::fd::OwnedFd::from(io::pipe().unwrap().1).into();
            assert_eq!((next.commit().is_err(), path.exists()), (is_synced, !is_synced));
        }
    }

    #[test]
    fn a_bare_name_is_in_the_working_directory() {
        assert_eq!(directory_of(Path::new("state")), Path::new("."));
        assert_eq!(directory_of(Path::new("data/state")), Path::new("data"));
    }
}
