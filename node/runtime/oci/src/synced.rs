//! The tmpfs mounts whose files the sites move themselves, so that CRIU treats them as [external](crate::external).
//!
//! The source reads each through a [`SyncedTmpfs`]. At the target the runtime mounts an empty one, and lists it as a
//! [`PreparedTmpfs`] for the site to fill.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;

use godwit_os::file::WriteOptions;
use nix::sched::{CloneFlags, setns, unshare};
use oci_spec::runtime::Spec;
use rustix::fs::{CWD, fstat, major, minor, statvfs};
use rustix::mount::{MountFlags, OpenTreeFlags, mount_remount, open_tree};
use serde::{Deserialize, Serialize};

use crate::MOUNTS;
use crate::external::{ContainerView, folder, key, volumes};

/// The list of [`PreparedTmpfs`] in the handoff directory.
const PREPARED: &str = "prepared-tmpfs.json";

/// A writable tmpfs that the engine has given a container, other than `/dev`.
#[derive(Clone, Debug)]
pub struct SyncedTmpfs {
    mount_point: PathBuf,
    pid: i32,
    /// As `MAJOR:MINOR`.
    device: String,
}

impl SyncedTmpfs {
    /// Those of a container, in the order of their mount points. Omits one that shares its mount point with another mount.
    #[must_use]
    pub fn all(view: &ContainerView, spec: &Spec) -> Vec<Self> {
        let given = spec.mounts().iter().flatten().filter(|mount| mount.typ().as_deref() == Some("tmpfs"));
        let given: Vec<PathBuf> = given.map(|mount| view.resolve(mount.destination()).into()).collect();
        let writable = view.tmpfs(spec).into_iter().filter(|one| !one.read_only).map(|one| one.mount_point);
        let mut points: Vec<_> = writable.filter(|at| given.contains(at) && at != Path::new("/dev")).collect();
        points.sort();
        let alone = |mount_point: PathBuf| {
            let mut there = view.mounts.iter().filter(|mount| mount.mount_point == mount_point);
            let device = there.next()?.majmin.clone();
            there.next().is_none().then_some(Self { mount_point, pid: view.pid, device })
        };
        points.into_iter().filter_map(alone).collect()
    }

    /// The mount point inside the container.
    #[must_use]
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// The mount in the syntax of `criu dump --external`.
    #[must_use]
    pub fn external(&self) -> String {
        format!("mnt[{}]:{}", self.mount_point.display(), key(&self.mount_point))
    }

    /// Opens a copy of the mount that lacks the mounts inside it, such as volumes and secrets.
    ///
    /// # Errors
    /// If the container is gone, or the mount point leads elsewhere by now.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let namespace = File::open(format!("/proc/{}/ns/mnt", self.pid))?;
        let clone = || -> io::Result<OwnedFd> {
            unshare(CloneFlags::CLONE_FS)?;
            setns(namespace, CloneFlags::CLONE_NEWNS)?;
            Ok(open_tree(CWD, &self.mount_point, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?)
        };
        let cloned = thread::scope(|scope| scope.spawn(clone).join());
        let root = cloned.map_err(|_| io::Error::other("a thread panicked"))??;
        let device = fstat(&root)?.st_dev;
        if format!("{}:{}", major(device), minor(device)) != self.device {
            return Err(io::Error::other("another file system is mounted there"));
        }
        Ok(root)
    }
}

/// A tmpfs on the target's host, which CRIU is going to bind into the container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PreparedTmpfs {
    mount_point: PathBuf,
    dir: PathBuf,
    device: u64,
    blocks: u64,
    inodes: u64,
}

impl PreparedTmpfs {
    /// Lists the prepared mounts for the site, and doubles their limits until [`Self::limit`]: file sync copies from a file
    /// before it removes it.
    pub(crate) fn announce(holder: &ContainerView, spec: &Spec, handoff: &Path) -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for SyncedTmpfs { mount_point, .. } in SyncedTmpfs::all(holder, spec) {
            // Both would have the same directory, in which the site would replace other containers' volumes.
            if volumes(spec).is_some_and(|volumes| volumes == mount_point) {
                return Err(io::Error::other(format!("{} is this host's path of the volumes", mount_point.display())));
            }
            let dir = folder(&handoff.join(MOUNTS), &mount_point);
            let (device, size) = (fs::metadata(&dir)?.dev(), statvfs(&dir)?);
            let prepared = Self { mount_point, dir, device, blocks: size.f_blocks, inodes: size.f_files };
            // Only limits that are too large to matter cannot be doubled.
            let _ = prepared.resize(2);
            all.push(prepared);
        }
        godwit_os::file::write(&handoff.join(PREPARED), serde_json::to_vec(&all)?, WriteOptions::ATOMIC)?;
        Ok(all)
    }

    /// Reinstates the engine's limits. Fails if the files exceed them.
    pub(crate) fn limit(&self) -> io::Result<()> {
        self.resize(1).map_err(|error| io::Error::other(format!("{}: {error}", self.mount_point.display())))
    }

    fn resize(&self, factor: u64) -> rustix::io::Result<()> {
        let [blocks, inodes] = [self.blocks, self.inodes].map(|limit| limit.saturating_mul(factor));
        mount_remount(&self.dir, MountFlags::NOSUID, format!("nr_blocks={blocks},nr_inodes={inodes}"))
    }

    /// Those of a runtime that waits for its images; none of an earlier release's.
    ///
    /// # Errors
    /// If the list cannot be read.
    pub fn read(handoff: &Path) -> io::Result<Vec<Self>> {
        match fs::read(handoff.join(PREPARED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            json => Ok(serde_json::from_slice(&json?)?),
        }
    }

    /// The mount point inside the container.
    #[must_use]
    pub fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    /// The mount point on the host; none if this process does not see the mount there.
    #[must_use]
    pub fn dir(&self) -> Option<&Path> {
        fs::metadata(&self.dir).is_ok_and(|dir| dir.dev() == self.device).then_some(&self.dir)
    }
}
