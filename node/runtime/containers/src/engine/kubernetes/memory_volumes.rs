//! Keeps a tmpfs in `run/pod-memory/` for each `emptyDir` in memory. It travels as a volume, in the place of
//! the store's directory.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use tokio::sync::Mutex;

use super::Kubernetes;
use super::sub_paths::remove_mount;
use crate::ErrorKind;
use crate::blocking::on_thread;
use crate::disk::{arrival_tmpfs_options, list_dir};
use crate::engine::Container;

const DIRECTORY: &str = "pod-memory";

/// Held from listing the containers until the mounts agree with them.
static CHANGING: Mutex<()> = Mutex::const_new(());

struct MemoryVolume {
    /// Its place among the container's volumes.
    index: usize,
    path: PathBuf,
    size_bytes: u64,
    group: Option<u32>,
}

impl MemoryVolume {
    fn all_of(run: &Path, found: &Container) -> Vec<Self> {
        let Ok(deploy) = found.spec().map(|spec| spec.deploy) else { return Vec::new() };
        let pod = deploy.group_key().unwrap_or_else(|| deploy.container.to_string());
        let in_memory = |(index, (at, _)): (usize, &(String, PathBuf))| {
            let (volumes, name) = (deploy.options.pod_volumes()?, deploy.options.empty_dir_at(at)?);
            let path = run.join(DIRECTORY).join(format!("{pod}-{name}"));
            Some(Self { index, path, size_bytes: *volumes.in_memory.get(name)?, group: volumes.fs_group })
        };
        found.volumes.iter().enumerate().filter_map(in_memory).collect()
    }

    /// Mounts it, unless it is mounted.
    fn open(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        if fs::metadata(&self.path)?.dev() != fs::metadata(self.path.join(".."))?.dev() {
            return Ok(());
        }
        let access = self.group.map_or_else(|| "mode=1777".to_owned(), |group| format!("mode=3777,gid={group}"));
        self.mount(MsFlags::empty(), &format!("{access},{}", arrival_tmpfs_options(self.size_bytes)))
    }

    fn mount(&self, flags: MsFlags, options: &str) -> io::Result<()> {
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        Ok(mount(Some("tmpfs"), &self.path, Some("tmpfs"), flags, Some(options))?)
    }
}

pub(super) fn remove_all_but(run: &Path, wanted: &BTreeSet<&PathBuf>) {
    let present = list_dir(&run.join(DIRECTORY)).into_iter().flatten();
    present.filter(|path| !wanted.contains(path)).for_each(|path| remove_mount(&path));
}

impl Kubernetes {
    /// A container of the store, with the paths of its volumes in memory.
    pub(super) fn with_memory_volumes(&self, mut found: Container) -> Container {
        for volume in MemoryVolume::all_of(&self.store.config.run, &found) {
            found.volumes[volume.index].1 = volume.path;
        }
        found
    }

    /// Mounts the volumes of all containers, and unmounts the others.
    pub(super) async fn reconcile_memory_volumes(&self) -> Result<(), ErrorKind> {
        let turn = CHANGING.lock().await;
        let (all, run) = (self.store.all().await?, self.store.config.run.clone());
        on_thread(move || {
            let _turn = turn;
            let wanted: Vec<_> = all.iter().flat_map(|found| MemoryVolume::all_of(&run, found)).collect();
            remove_all_but(&run, &wanted.iter().map(|volume| &volume.path).collect());
            wanted.iter().try_for_each(|volume| volume.open().map_err(ErrorKind::io("mount", &volume.path)))
        })
        .await
    }

    /// Takes the room for file sync from the volumes of a container that runs.
    pub(super) fn limit_memory_volumes(&self, found: &Container) {
        for volume in MemoryVolume::all_of(&self.store.config.run, found) {
            if let Err(error) = volume.mount(MsFlags::MS_REMOUNT, &format!("size={}", volume.size_bytes)) {
                tracing::warn!(container = found.id, %error, "cannot give an emptyDir in memory its size");
            }
        }
    }
}
