//! Synchronises a container's tmpfs mounts, `/dev/shm` among them, as further trees after its volumes.
//!
//! The source [announces](announce) them beside the specification, and the target follows the large ones. The checkpoint has the
//! last changes of those, and the whole of the others. A write through a shared mapping changes no time on tmpfs, so the last scan
//! hashes all content again.
//!
//! Invariant: the checkpoint alone decides what a mount holds. One that it does not list is emptied, and left to CRIU.

use std::cmp::Reverse;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use godwit_layer::{ChunkCache, Form, Limits, Receiver, Scanner};
use godwit_oci::synced::{PreparedTmpfs, SyncedTmpfs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::allocator::Allocator;
use super::{FinalSync, Incoming, Settling, SyncRoot};
use crate::ErrorKind;
use crate::disk::{list_dir, read_at_most, write_json};
use crate::migration::process::by_descriptor;

/// Beside the specification a list of [`Announced`], and in the checkpoint one of mount points.
const LIST: &str = "tmpfs.json";

/// Bytes of a list: far more than the paths of 65 mounts.
const LIST_MAX: u64 = 1 << 20;

/// A mount of up to this many bytes is sent during the freeze: 1 ms at 1 Gbit/s.
const SMALL: u64 = 128 << 10;

/// Laying out a name takes as long as sending this many bytes.
const NAME_BYTES: u64 = 4096;

/// The most mounts of a container that are followed: all handoffs between two sites share a limit on streams.
const FOLLOWED_MAX: usize = 4;

/// A mount of the running container.
#[derive(Serialize, Deserialize)]
struct Announced {
    mount_point: PathBuf,
    /// The number by which a stream selects it.
    tree: usize,
    bytes: u64,
    names: u64,
}

impl Announced {
    fn weight(&self) -> u64 {
        self.bytes.saturating_add(self.names.saturating_mul(NAME_BYTES))
    }
}

/// Describes the mounts of a container that has `trees` other trees.
pub fn announce(mounts: &[SyncedTmpfs], trees: usize, dir: &Path) -> Result<(), ErrorKind> {
    let describe = |(mount, tree): (&SyncedTmpfs, usize)| {
        let measured = rustix::fs::fstatvfs(open(mount)?).map_err(io::Error::from);
        let size = measured.map_err(ErrorKind::io("measure", mount.mount_point()))?;
        // A tmpfs without a limit does not report its use.
        let bytes = if size.f_blocks == 0 { u64::MAX } else { (size.f_blocks - size.f_bfree) * size.f_frsize };
        Ok(Announced { mount_point: mount.mount_point().to_owned(), tree, bytes, names: size.f_files - size.f_ffree })
    };
    write_json(&dir.join(LIST), &mounts.iter().zip(trees..).map(describe).collect::<Result<Vec<_>, ErrorKind>>()?)
}

fn open(mount: &SyncedTmpfs) -> Result<OwnedFd, ErrorKind> {
    mount.open().map_err(ErrorKind::io("open the container's", mount.mount_point()))
}

pub(super) fn scanner(mount: &SyncedTmpfs) -> Result<Scanner, ErrorKind> {
    let root = File::from(open(mount)?);
    Ok(Scanner::open(by_descriptor(&root).as_ref(), Form::Plain, Limits::default())?.shown_as(mount.mount_point()))
}

/// Writes the last changes of a frozen container's mounts into its checkpoint.
pub fn collect(mounts: Vec<FinalSync>, dir: &Path) -> Result<(), ErrorKind> {
    if mounts.is_empty() {
        return Ok(());
    }
    write_json(&dir.join(LIST), &mounts.iter().map(FinalSync::path).collect::<Vec<_>>())?;
    mounts.into_iter().enumerate().try_for_each(|(index, mount)| mount.collect(&changes_of(dir, index)))
}

/// The mounts of one start at the target. They end with its runtime, and outlive the site's process.
pub struct IncomingTmpfs {
    prepared: Vec<PreparedTmpfs>,
    followed: Vec<(PathBuf, Incoming)>,
    allocator: Arc<Allocator>,
}

impl IncomingTmpfs {
    /// Finds the mounts of the runtime that waits in the directory `handoff`.
    pub fn open(handoff: &Path, holder: u32) -> Result<Self, ErrorKind> {
        let prepared = PreparedTmpfs::read(handoff).map_err(ErrorKind::io("list the tmpfs mounts in", handoff))?;
        Ok(Self { prepared, followed: Vec::new(), allocator: Arc::new(Allocator::beside(holder)) })
    }

    /// Follows the largest of the mounts that are announced in `dir`, at the Unix socket `source`.
    pub fn follow(
        &mut self,
        dir: &Path,
        source: &Path,
        warm: Option<&Arc<ChunkCache>>,
    ) -> Result<Vec<Settling>, ErrorKind> {
        let mut announced: Vec<Announced> = read_list(dir)?;
        announced.iter().try_for_each(|mount| self.dir_of(&mount.mount_point).map(drop))?;
        if let Some(mount) = announced.iter().find(|mount| mount.bytes > 0) {
            self.allocator.start().map_err(ErrorKind::io("start the allocator for", &mount.mount_point))?;
        }
        announced.sort_by_key(|mount| Reverse(mount.weight()));
        for mount in announced.into_iter().filter(|mount| mount.weight() > SMALL).take(FOLLOWED_MAX) {
            // One receiver could put a symbolic link in the place of another's file.
            if self.followed.iter().any(|(at, _)| *at == mount.mount_point) {
                return Err(ErrorKind::Files(format!("{} is announced twice", mount.mount_point.display())));
            }
            let mut receiver = self.receiver(&mount.mount_point)?;
            if let Some(warm) = warm {
                receiver.reuse(Arc::clone(warm));
            }
            let root = SyncRoot { path: self.dir_of(&mount.mount_point)?.to_owned(), form: Form::Plain };
            self.followed.push((mount.mount_point, Incoming::of_plain(mount.tree, root, receiver, source)?));
        }
        Ok(self.followed.iter_mut().map(|(_, incoming)| incoming.settling()).collect())
    }

    /// The bytes that have come.
    pub fn bytes(&self) -> u64 {
        self.followed.iter().map(|(_, incoming)| incoming.bytes()).sum()
    }

    /// Stops following the source, and returns the mounts' directories on this host.
    pub fn into_dirs(self) -> Vec<PathBuf> {
        self.prepared.iter().filter_map(PreparedTmpfs::dir).map(Path::to_owned).collect()
    }

    /// Makes the mounts what the checkpoint in `dir` says.
    pub fn apply(mut self, dir: &Path) -> Result<(), ErrorKind> {
        let listed: Vec<PathBuf> = read_list(dir)?;
        let mut followed: Vec<_> = self.followed.drain(..).map(|(at, incoming)| (at, incoming.stop())).collect();
        for (index, mount_point) in listed.iter().enumerate() {
            let known = followed.iter_mut().find(|(at, _)| at == mount_point).and_then(|(_, known)| known.pop());
            let (mut receiver, path) = (known.map_or_else(|| self.receiver(mount_point), Ok)?, changes_of(dir, index));
            receiver.apply(File::open(&path).map_err(ErrorKind::io("open", &path))?)?;
        }
        // A source that has restarted since its announcement may have forgotten the terms.
        let unlisted = self.prepared.iter().filter(|mount| listed.iter().all(|at| at != mount.mount_point()));
        unlisted.filter_map(PreparedTmpfs::dir).try_for_each(empty)
    }

    /// Its bounds are the kernel's: the size of the mount, and the container's memory limit.
    fn receiver(&self, mount_point: &Path) -> Result<Receiver, ErrorKind> {
        let mut receiver = Receiver::open(self.dir_of(mount_point)?, Form::Plain, Limits::default())?;
        receiver.allocate_by(self.allocator.clone());
        Ok(receiver)
    }

    fn dir_of(&self, mount_point: &Path) -> Result<&Path, ErrorKind> {
        let prepared = self.prepared.iter().find(|mount| mount.mount_point() == mount_point);
        let missing = || format!("godwit-runtime has prepared no tmpfs for {}", mount_point.display());
        prepared.and_then(PreparedTmpfs::dir).ok_or_else(|| ErrorKind::Files(missing()))
    }
}

fn empty(dir: &Path) -> Result<(), ErrorKind> {
    list_dir(dir)?.iter().try_for_each(|path| {
        let removed = std::fs::remove_file(path).or_else(|_| godwit_os::disk::remove_tree(path));
        removed.map_err(ErrorKind::io("remove", path))
    })
}

/// Empty if the source leaves all mounts to CRIU.
fn read_list<T: DeserializeOwned>(dir: &Path) -> Result<Vec<T>, ErrorKind> {
    let path = dir.join(LIST);
    match read_at_most(&path, LIST_MAX).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(ErrorKind::io("read", &path)),
    }
}

fn changes_of(dir: &Path, index: usize) -> PathBuf {
    dir.join(format!("tmpfs-{index}"))
}
