//! Mounts an incoming container's volumes and tmpfs file systems on the host, until CRIU has bound them into the
//! container.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, mknod};

use crate::external::{ContainerView, Tmpfs, folder};

/// The limit on entries copied from one of the holder's tmpfs mounts; `/dev` has about twenty.
const ENTRIES_MAX: usize = 4_096;

/// The limit on directory nesting in a copied tmpfs, deeper than any `/dev`.
const DEPTH_MAX: usize = 8;

/// The mount for this path cannot be prepared.
#[derive(Debug, thiserror::Error)]
#[error("prepare {0}")]
pub struct Error(PathBuf, #[source] io::Error);

/// The host mounts prepared for a restore, which are unmounted on drop.
#[derive(Debug, Default)]
pub struct Mounts(Vec<PathBuf>);

impl Mounts {
    /// Mounts each tmpfs and the volumes' directory under `below`. Each tmpfs gets a copy of the holder's entries: devices,
    /// links, directories and empty files.
    ///
    /// # Errors
    /// [`Error`] if a mount or copy fails; nothing stays mounted.
    pub fn make(all: &[Tmpfs], volumes: Option<&Path>, below: &Path, holder: i32) -> Result<Self, Error> {
        let mut mounts = Self::default();
        for tmpfs in all {
            mounts.add(tmpfs, below, holder).map_err(|error| Error(tmpfs.mount_point.clone(), error))?;
        }
        if let Some(volumes) = volumes {
            mounts.share(volumes, below).map_err(|error| Error(volumes.to_owned(), error))?;
        }
        Ok(mounts)
    }

    /// Binds the volumes' directory as one shared mount. CRIU restores volumes as slaves of the mount that they are bound from,
    /// with one master if they had one at the source. It fails if that mount is private, as the host's may be, or lacks a volume.
    fn share(&mut self, volumes: &Path, below: &Path) -> io::Result<()> {
        let dir = folder(below, volumes);
        fs::create_dir_all(&dir)?;
        mount(Some(volumes), &dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
        // The copy starts as a peer of the original: unmounting it would unmount other containers' volumes there too.
        mount(None::<&str>, &dir, None::<&str>, MsFlags::MS_SLAVE | MsFlags::MS_REC, None::<&str>)?;
        self.0.push(dir.clone());
        Ok(mount(None::<&str>, &dir, None::<&str>, MsFlags::MS_SHARED, None::<&str>)?)
    }

    fn add(&mut self, tmpfs: &Tmpfs, below: &Path, holder: i32) -> io::Result<()> {
        let dir = folder(below, &tmpfs.mount_point);
        fs::create_dir_all(&dir)?;
        let flags = MsFlags::MS_NOSUID;
        let given = ContainerView::by(holder).map_err(io::Error::other)?.mounts;
        let name = given.into_iter().rfind(|one| one.mount_point == tmpfs.mount_point).and_then(|one| one.mount_source);
        mount(name.as_deref(), &dir, Some("tmpfs"), flags, Some(tmpfs.data.as_str()))?;
        self.0.push(dir.clone());
        let inside = tmpfs.mount_point.strip_prefix("/").unwrap_or(&tmpfs.mount_point);
        let from = Path::new("/proc").join(holder.to_string()).join("root").join(inside);
        let device = fs::metadata(&from)?.dev();
        copy(&from, &dir, device, &mut 0, 0)?;
        if tmpfs.read_only {
            mount(None::<&str>, &dir, None::<&str>, flags | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, None::<&str>)?;
        }
        Ok(())
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        for dir in self.0.iter().rev() {
            // The container has its own bind mounts of these file systems, so unmounting here does not affect it.
            if umount2(dir, MntFlags::MNT_DETACH).is_ok() {
                let _ = fs::remove_dir(dir);
            }
        }
    }
}

/// Copies a directory tree without file contents, and without descending into file systems other than `device`.
fn copy(from: &Path, to: &Path, device: u64, entries: &mut usize, depth: usize) -> io::Result<()> {
    if depth > DEPTH_MAX {
        return Err(io::Error::other(format!("directories are nested more than {DEPTH_MAX} deep")));
    }
    for entry in fs::read_dir(from)? {
        *entries += 1;
        if *entries > ENTRIES_MAX {
            return Err(io::Error::other(format!("it has more than {ENTRIES_MAX} entries")));
        }
        let entry = entry?;
        let (name, known): (OsString, _) = (entry.file_name(), entry.metadata()?);
        let (from, to) = (entry.path(), to.join(name));
        let mode = Mode::from_bits_truncate(known.mode() & 0o7777);
        match known.file_type() {
            kind if kind.is_symlink() => symlink(fs::read_link(&from)?, &to)?,
            kind if kind.is_dir() => fs::create_dir(&to)?,
            kind if kind.is_char_device() => mknod(&to, SFlag::S_IFCHR, mode, known.rdev())?,
            kind if kind.is_block_device() => mknod(&to, SFlag::S_IFBLK, mode, known.rdev())?,
            kind if kind.is_fifo() => mknod(&to, SFlag::S_IFIFO, mode, 0)?,
            // An empty file suffices as the mount point for a bind mount.
            _ => drop(fs::File::create_new(&to)?),
        }
        if known.is_symlink() {
            lchown(&to, Some(known.uid()), Some(known.gid()))?;
            continue;
        }
        chown(&to, Some(known.uid()), Some(known.gid()))?;
        // Set the mode explicitly, because the umask applied at creation.
        fs::set_permissions(&to, fs::Permissions::from_mode(known.mode() & 0o7777))?;
        if known.is_dir() && known.dev() == device {
            copy(&from, &to, device, entries, depth + 1)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    /// Needs root. Runs in its own mount namespace, where mounts are shared as under systemd.
    #[test]
    fn an_arrival_leaves_the_volumes_of_other_containers_mounted() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().to_owned();
        std::thread::spawn(move || {
            let propagate = |at: &Path, flags| mount(None::<&str>, at, None::<&str>, flags, None::<&str>).unwrap();
            let tmpfs = |at: &Path| mount(Some("tmpfs"), at, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
            unshare(CloneFlags::CLONE_NEWNS).unwrap();
            propagate(Path::new("/"), MsFlags::MS_PRIVATE | MsFlags::MS_REC);
            tmpfs(&root);
            propagate(&root, MsFlags::MS_SHARED);
            let other = root.join("volumes/other/_data");
            fs::create_dir_all(&other).unwrap();
            tmpfs(&other);
            fs::write(other.join("file"), "").unwrap();

            drop(Mounts::make(&[], Some(&root.join("volumes")), &root.join("handoff"), 0).unwrap());
            assert!(other.join("file").exists());
            assert_eq!(fs::read_dir(root.join("handoff")).unwrap().count(), 0, "the copy is gone");
        })
        .join()
        .unwrap();
    }
}
