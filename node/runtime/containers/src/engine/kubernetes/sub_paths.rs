//! Resolves the part of a volume that a container mounts, and pins it by a bind mount in `run/pod-parts/ID/N` until it runs.
//!
//! Invariant: runc and CRIU get no path that leads through a volume. Another member, or the source of a move, could replace a
//! directory on it with a link to the host.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rustix::fs::{FileType, Mode, OFlags, ResolveFlags, fchmod, fstat, mkdirat, open, openat, openat2, stat};
use rustix::io::Errno;

use crate::disk::list_dir;

const DIRECTORY: &str = "pod-parts";

/// The kernel gives up a confined look-up through `..` if anything is renamed meanwhile.
const LOOKUPS_MAX: usize = 16;

const OPEN_DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// The directory of one container's bind mounts.
pub(super) struct PinnedParts(PathBuf);

impl PinnedParts {
    pub fn of(run: &Path, id: &str) -> Self {
        Self(run.join(DIRECTORY).join(id))
    }

    pub fn all(run: &Path) -> impl Iterator<Item = Self> {
        list_dir(&run.join(DIRECTORY)).into_iter().flatten().map(Self)
    }

    /// Binds a part of a volume, and returns the mount point.
    pub fn pin(&self, number: usize, volume: &Path, sub_path: &str) -> io::Result<PathBuf> {
        let (part, at) = (open_part(volume, sub_path)?, self.0.join(number.to_string()));
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        match FileType::from_raw_mode(fstat(&part)?.st_mode) {
            FileType::Directory => fs::create_dir(&at)?,
            FileType::RegularFile => drop(File::create_new(&at)?),
            _ => return Err(io::Error::other(format!("the subPath {sub_path} is neither a directory nor a file"))),
        }
        let source = format!("/proc/self/fd/{}", part.as_raw_fd());
        mount(Some(source.as_str()), &at, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
        Ok(at)
    }

    /// Checks that a pinned part is still the one at its path.
    pub fn check(&self, number: usize, volume: &Path, sub_path: &str) -> io::Result<()> {
        let (pinned, present) = (stat(self.0.join(number.to_string()))?, fstat(open_part(volume, sub_path)?)?);
        if (pinned.st_dev, pinned.st_ino) != (present.st_dev, present.st_ino) {
            return Err(io::Error::other(format!(
                "the subPath {sub_path} was replaced during the move; move it again"
            )));
        }
        Ok(())
    }

    pub fn remove(&self) {
        list_dir(&self.0).into_iter().flatten().for_each(|at| remove_mount(&at));
        let _ = fs::remove_dir(&self.0);
    }
}

/// Unmounts, and removes the mount point. It never deletes what is mounted.
pub(super) fn remove_mount(at: &Path) {
    // Each step fails if its object is absent.
    let _ = umount2(at, MntFlags::MNT_DETACH);
    let _ = fs::remove_file(at).or_else(|_| fs::remove_dir(at));
}

/// Opens a path that stays inside a volume. Missing directories are made with the mode of the volume's root, as by the kubelet.
fn open_part(volume: &Path, sub_path: &str) -> io::Result<OwnedFd> {
    let root = open(volume, OPEN_DIRECTORY, Mode::empty())?;
    let (mut part, mut path) = (root.try_clone()?, PathBuf::new());
    let mode = Mode::from_raw_mode(fstat(&root)?.st_mode);
    for name in Path::new(sub_path) {
        path.push(name);
        match mkdirat(&part, name, mode) {
            Ok(()) => fchmod(openat(&part, name, OPEN_DIRECTORY, Mode::empty())?, mode)?,
            Err(Errno::EXIST) => {}
            Err(errno) => return Err(errno.into()),
        }
        let confined = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let look_up = |_| openat2(&root, &path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), confined);
        part = match (0..LOOKUPS_MAX).map(look_up).find(|found| !matches!(found, Err(Errno::AGAIN))) {
            Some(Err(Errno::XDEV)) => {
                return Err(io::Error::other(format!("the subPath {sub_path} leads out of its volume")));
            }
            found => found.unwrap_or(Err(Errno::AGAIN))?,
        };
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_pinned_file_that_has_got_another_name_is_noticed() {
        let top = tempfile::tempdir().unwrap();
        let (volume, parts) = (top.path(), PinnedParts::of(top.path(), "a"));
        fs::write(volume.join("state"), "old").unwrap();
        parts.pin(0, volume, "state").unwrap();
        let before = parts.check(0, volume, "state");
        fs::rename(volume.join("state"), volume.join("backup"))
            .and_then(|()| fs::write(volume.join("state"), "new"))
            .unwrap();
        let after = parts.check(0, volume, "state");
        parts.remove();
        assert!(before.is_ok() && after.unwrap_err().to_string().contains("was replaced"));
    }

    #[test]
    fn a_part_is_created_with_the_volumes_mode_and_never_lies_outside() {
        let top = tempfile::tempdir().unwrap();
        let volume = top.path().join("volume");
        fs::create_dir(&volume)
            .and_then(|()| fs::set_permissions(&volume, fs::Permissions::from_mode(0o2777)))
            .unwrap();
        open_part(&volume, "a/b").unwrap();
        for (link, target) in [("inside", Path::new("a/b")), ("up", Path::new("..")), ("absolute", top.path())] {
            symlink(target, volume.join(link)).unwrap();
        }
        open_part(&volume, "inside/c").unwrap();
        assert_eq!(fs::metadata(volume.join("a/b/c")).unwrap().permissions().mode() & 0o7777, 0o2777);
        for path in ["up", "up/new", "absolute/new"] {
            assert!(open_part(&volume, path).unwrap_err().to_string().contains("leads out"), "{path}");
        }
        assert!(open_part(&volume.join("up"), "").is_err() && !top.path().join("new").exists());
    }
}
