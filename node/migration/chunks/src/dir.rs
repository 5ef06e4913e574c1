//! A directory handle that confines paths: the kernel resolves them beneath it and follows no link (`openat2`, Linux
//! 5.6).

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, OFlag, OpenHow, ResolveFlag, fallocate, openat2};
use nix::sys::stat::{Mode, mkdirat};

/// An open directory.
#[derive(Debug)]
pub struct Dir {
    fd: OwnedFd,
    path: PathBuf,
}

impl Dir {
    /// Opens a directory.
    ///
    /// # Errors
    /// If `path` cannot be opened as a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        let fd = nix::fcntl::open(path, OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
        Ok(Self { fd, path: path.to_owned() })
    }

    /// The path by which the directory was opened, for error messages.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    fn resolve(&self, path: &str, flags: OFlag) -> io::Result<File> {
        let how = OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .mode(if flags.contains(OFlag::O_CREAT) { Mode::S_IRUSR | Mode::S_IWUSR } else { Mode::empty() })
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
        Ok(openat2(self.fd.as_fd(), path, how)?.into())
    }

    /// Opens a file for reading.
    ///
    /// # Errors
    /// If `openat2` fails: `ELOOP` for a link, `EXDEV` for a path that leaves the directory.
    pub fn read(&self, path: &str) -> io::Result<File> {
        self.resolve(path, OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK)
    }

    /// Opens a file for reading and writing, creating it and its parents if needed. Also returns whether the file existed.
    ///
    /// # Errors
    /// As for [`Dir::read`], or if the file or a parent cannot be created.
    pub fn write(&self, path: &str) -> io::Result<(File, bool)> {
        match self.resolve(path, OFlag::O_RDWR | OFlag::O_NOFOLLOW) {
            Ok(file) => return Ok((file, true)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        for (end, _) in path.match_indices('/') {
            match mkdirat(self.fd.as_fd(), &path[..end], Mode::S_IRWXU) {
                Ok(()) | Err(nix::errno::Errno::EEXIST) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let file = self.resolve(path, OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW)?;
        Ok((file, false))
    }

    /// Makes the directory's own entries durable.
    ///
    /// # Errors
    /// If `fsync` fails.
    pub fn sync(&self) -> io::Result<()> {
        nix::unistd::fsync(self.fd.as_fd()).map_err(Into::into)
    }
}

/// Sets a file's size, and reserves its blocks where the file system can, so that a full disk is noticed before the transfer.
///
/// # Errors
/// If `ftruncate` or `fallocate` fails: `ENOSPC` for a full disk.
pub fn allocate(file: &File, size: u64) -> io::Result<()> {
    file.set_len(size)?;
    let Ok(length) = i64::try_from(size) else { return Err(io::ErrorKind::FileTooLarge.into()) };
    if length == 0 {
        return Ok(());
    }
    match fallocate(file.as_fd(), FallocateFlags::empty(), 0, length) {
        // Without `fallocate`, a full disk shows in a later write.
        Ok(()) | Err(nix::errno::Errno::EOPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn no_path_leaves_the_directory() {
        let outside = tempfile::tempdir().unwrap();
        std::fs::write(outside.path().join("secret"), b"secret").unwrap();
        let inside = outside.path().join("inside");
        std::fs::create_dir(&inside).unwrap();
        symlink(outside.path(), inside.join("up")).unwrap();
        symlink(outside.path().join("secret"), inside.join("link")).unwrap();
        let open_dir = Dir::open(&inside).unwrap();
        for path in ["../secret", "up/secret", "link", outside.path().join("secret").to_str().unwrap()] {
            assert!(open_dir.read(path).is_err(), "{path}");
            assert!(open_dir.write(path).is_err(), "{path}");
        }
        assert!(open_dir.write("up/new").is_err());
        assert!(!outside.path().join("new").exists());
    }

    #[test]
    fn a_file_is_made_with_its_directories_once() {
        let dir = tempfile::tempdir().unwrap();
        let open_dir = Dir::open(dir.path()).unwrap();
        assert!(!open_dir.write("a/b/c").unwrap().1);
        assert!(open_dir.write("a/b/c").unwrap().1);
    }
}
