//! Project quotas of XFS and ext4, by `quotactl_fd` (Linux 5.14).
//!
//! The kernel lets a file's owner change its project, so a quota contains accidents, and does not replace measuring.

#![allow(unsafe_code)] // Neither rustix nor nix has these three calls.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use rustix::fs::{FileType, OFlags};
use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};

use crate::disk::DiskUsage;
use crate::disk::walk::walk;

const PRJQUOTA: libc::c_int = 2;
const QUOTA_BLOCK: u64 = 1024;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;
const FS_IOC_FSGETXATTR: Opcode = opcode::read::<FsXattr>(b'X', 31);
const FS_IOC_FSSETXATTR: Opcode = opcode::write::<FsXattr>(b'X', 32);

/// `struct fsxattr` of `linux/fs.h`.
#[repr(C)]
struct FsXattr {
    flags: u32,
    extents: [u32; 2],
    project: u32,
    rest: [u32; 3],
}

/// A project with its hard limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Project {
    /// The project's id.
    pub id: u32,
    /// The limits on each file system; none lifts them.
    pub limit: Option<DiskUsage>,
}

impl Project {
    /// Sets the project's limits on the file system of `path`.
    ///
    /// # Errors
    /// If the file system or the kernel has no project quotas.
    pub fn set_limit(self, path: &Path) -> io::Result<()> {
        // To the kernel, zero is no limit.
        let quota = libc::dqblk {
            dqb_bhardlimit: self.limit.map_or(0, |limit| (limit.bytes / QUOTA_BLOCK).max(1)),
            dqb_bsoftlimit: 0,
            dqb_curspace: 0,
            dqb_ihardlimit: self.limit.map_or(0, |limit| limit.files.max(1)),
            dqb_isoftlimit: 0,
            dqb_curinodes: 0,
            dqb_btime: 0,
            dqb_itime: 0,
            dqb_valid: libc::QIF_LIMITS,
        };
        let (file, command) = (File::open(path)?, libc::QCMD(libc::Q_SETQUOTA, PRJQUOTA));
        // SAFETY: `Q_SETQUOTA` reads one `dqblk`, which outlives the call.
        let result =
            unsafe { libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command, self.id, &raw const quota) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Puts trees that are not in use into the project, with all that is created in them later. Trees between which files are
    /// renamed, such as an overlay's upper and work directories, must be given together.
    ///
    /// Returns false, and changes no tree, without project quotas, or if a tree has a symbolic link or a special file: those
    /// cannot change their project, and could then no longer be renamed.
    ///
    /// # Errors
    /// Those of the file system, also if the trees exceed the limit.
    pub fn enclose(self, roots: &[&Path]) -> io::Result<bool> {
        let mut outside = Vec::new();
        for root in roots {
            if self.set_limit(root).is_err() {
                return Ok(false);
            }
            if attributes(&File::open(root)?)?.project != self.id {
                if has_special_files(root)? {
                    return Ok(false);
                }
                outside.push(root);
            }
        }
        for root in outside {
            walk(root, &mut |entry| self.assign(&entry.open(OFlags::RDONLY)?))?;
            self.assign(&File::open(root)?)?;
        }
        Ok(true)
    }

    fn assign(self, file: &File) -> io::Result<()> {
        let (before, inherit) = (attributes(file)?, if file.metadata()?.is_dir() { FS_XFLAG_PROJINHERIT } else { 0 });
        let after = FsXattr { flags: before.flags | inherit, project: self.id, ..before };
        // SAFETY: the request reads one `fsxattr`.
        Ok(unsafe { ioctl(file, Setter::<FS_IOC_FSSETXATTR, FsXattr>::new(after)) }?)
    }
}

fn attributes(file: &File) -> io::Result<FsXattr> {
    // SAFETY: the request fills one `fsxattr`.
    Ok(unsafe { ioctl(file, Getter::<FS_IOC_FSGETXATTR, FsXattr>::new()) }?)
}

fn has_special_files(root: &Path) -> io::Result<bool> {
    let mut found = false;
    walk(root, &mut |entry| {
        found |= !matches!(entry.kind(), FileType::RegularFile | FileType::Directory);
        Ok(())
    })?;
    Ok(found)
}
