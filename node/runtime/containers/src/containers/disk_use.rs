//! Locates the files of each container for measuring, puts them under project quotas, and removes images.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use godwit_copy::FileRoot;
use godwit_os::disk::{DiskUsage, Project, measure_deleted, measure_tree};
use godwit_protocol::{ContainerId, ImageId};

use super::Containers;
use crate::blocking::{QUICK, SLOW, on_thread, within};
use crate::engine::etc;
use crate::migration::process::Init;
use crate::{Answer, ErrorKind, State};

/// The operations behind disk limits and copies of files.
pub trait DiskOps {
    /// The files of all containers, running or not.
    fn container_files(&self) -> Answer<'_, Vec<ContainerFiles>>;

    /// The root directory for a path of a container or of one of its named volumes, and the path from there.
    fn file_root(
        &self,
        container: ContainerId,
        volume: Option<String>,
        path: PathBuf,
    ) -> Answer<'_, (FileRoot, PathBuf)>;

    /// Pauses a running container until [`Self::resume_with_room`], or until it is stopped.
    fn pause_for_room(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Undoes [`Self::pause_for_room`], and returns whether the container was paused by that.
    fn resume_with_room(&self, container: ContainerId) -> Answer<'_, bool>;

    /// The disk space of an image in bytes, with the layers that it shares.
    fn image_disk_size(&self, image: ImageId) -> Answer<'_, u64>;

    /// See [`Engine::remove_image`].
    fn remove_image(&self, image: ImageId, name: Option<String>) -> Answer<'_, ()>;
}

pub type ProjectOf = dyn Fn(&ContainerId) -> Option<Project> + Send + Sync;

/// The site's function that gives a new container its project. Clones share it.
#[derive(Clone, Default)]
pub struct ProjectLookup(pub Arc<OnceLock<Box<ProjectOf>>>);

impl std::fmt::Debug for ProjectLookup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ProjectLookup")
    }
}

/// The places in which a container takes disk space.
#[derive(Clone, Debug)]
pub struct ContainerFiles {
    pub container: ContainerId,
    pub name: String,
    pub image: ImageId,
    /// Its first process, while it runs.
    pub init: Option<Init>,
    /// Whether it sleeps, is frozen in a handoff, or has yet to run here. Stopping it would then end no growth.
    pub stands_still: bool,
    /// Whether it is paused until the disk has room.
    pub lacks_room: bool,
    /// Its writable layer, which containerd's store shows only while it is mounted.
    pub upper: Option<PathBuf>,
    pub volumes: Vec<PathBuf>,
    log: PathBuf,
    /// The site's directory of its files. With Docker its `/etc/hosts` is there, and otherwise beside the log.
    files: PathBuf,
    /// The directory of its checkpoint, if it sleeps.
    checkpoint: Option<PathBuf>,
}

impl ContainerFiles {
    pub fn trees(&self) -> impl Iterator<Item = &PathBuf> {
        self.upper.iter().chain(&self.volumes).chain(&self.checkpoint)
    }

    /// Frees the blocks that it has allocated and not written. It must not run meanwhile. Blocks.
    pub fn release_preallocated(&self) {
        let bound = etc::NAMES.map(|name| [self.log.with_file_name(name), self.files.join(name)]);
        self.trees().chain(bound.iter().flatten()).for_each(|path| drop(godwit_os::disk::release_preallocated(path)));
    }

    /// Measures its layer, volumes and deleted files. Blocks.
    pub fn measure_data(&self, processes: &ProcessTable) -> DiskUsage {
        let pids = self.init.and_then(|init| processes.0.get(&pid_namespace(init.pid)?));
        self.trees().map(|tree| measure_tree(tree)).sum::<DiskUsage>()
            + measure_deleted(pids.into_iter().flatten().copied())
    }

    /// Measures its logs and the files beside them, and those such as its `/etc/hosts` to which it can write. Blocks.
    pub fn measure_logs(&self) -> DiskUsage {
        let entries = self.log.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
        let bound = etc::NAMES.map(|name| self.files.join(name).symlink_metadata());
        let files = entries.map(|entry| entry.metadata()).chain(bound).flatten().filter(fs::Metadata::is_file);
        DiskUsage::of_bytes(files.map(|file| file.blocks() * 512 / file.nlink().max(1)).sum())
    }
}

/// The processes in each PID namespace but the site's own. Those of `exec` are no descendants of a container's first process.
pub struct ProcessTable(BTreeMap<PathBuf, Vec<u32>>);

impl ProcessTable {
    pub fn read() -> Self {
        let (mut table, own) = (BTreeMap::<_, Vec<_>>::new(), pid_namespace(std::process::id()));
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        for pid in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            if let Some(namespace) = pid_namespace(pid).filter(|namespace| Some(namespace) != own.as_ref()) {
                table.entry(namespace).or_default().push(pid);
            }
        }
        Self(table)
    }
}

fn pid_namespace(pid: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/pid")).ok()
}

impl DiskOps for Containers {
    fn file_root(
        &self,
        container: ContainerId,
        volume: Option<String>,
        path: PathBuf,
    ) -> Answer<'_, (FileRoot, PathBuf)> {
        Box::pin(within("copy files of", Some(container), QUICK, self.open_file_root(container, volume, path)))
    }

    fn container_files(&self) -> Answer<'_, Vec<ContainerFiles>> {
        Box::pin(within("list containers", None, QUICK, self.locate_files()))
    }

    fn pause_for_room(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("pause", Some(container), QUICK, self.begin_pause_for_room(container)))
    }

    fn resume_with_room(&self, container: ContainerId) -> Answer<'_, bool> {
        Box::pin(within("resume", Some(container), QUICK, self.end_pause_for_room(container)))
    }

    fn image_disk_size(&self, image: ImageId) -> Answer<'_, u64> {
        Box::pin(within("measure an image", None, SLOW, self.engine.image_disk_size(image)))
    }

    fn remove_image(&self, image: ImageId, name: Option<String>) -> Answer<'_, ()> {
        Box::pin(within("remove an image", None, SLOW, self.engine.remove_image(image, name)))
    }
}

impl Containers {
    pub(crate) fn with_projects(self, projects: &ProjectLookup) -> Self {
        Self { projects: projects.clone(), ..self }
    }

    async fn locate_files(&self) -> Result<Vec<ContainerFiles>, ErrorKind> {
        let mut all = Vec::new();
        for (container, id) in self.engine.ids(None).await? {
            let found = match self.inspect_or_note(container, &id).await {
                Err(ErrorKind::Absent) => continue,
                found => self.carried(container, found?)?,
            };
            let Ok(spec) = found.spec() else { continue };
            all.push(ContainerFiles {
                container,
                name: spec.deploy.name.to_string(),
                image: spec.image.id,
                init: found.pid.filter(|_| found.state == State::Running).and_then(|pid| Init::of(pid).ok()),
                stands_still: self.sleepers.of(&container).is_some()
                    || found.state == State::Prepared
                    || self.is_frozen(container),
                lacks_room: self.fences.lacks_room(container),
                upper: found.upper(),
                volumes: found.volumes.into_iter().map(|(_, path)| path).collect(),
                log: found.log,
                files: self.config.files_dir(container),
                checkpoint: Some(self.sleepers.checkpoint(container).0).filter(|dir| dir.exists()),
            });
        }
        Ok(all)
    }

    /// Encloses a container that was just created, and removes it if that fails.
    pub(super) async fn enclose_or_remove(
        &self,
        container: ContainerId,
        engine_id: String,
    ) -> Result<String, ErrorKind> {
        match self.enclose(container, &engine_id).await {
            Ok(()) => Ok(engine_id),
            Err(cause) => self.engine.remove(&engine_id).await.and(Err(cause)),
        }
    }

    /// Puts the layer and the volumes of a container that has not started into its project, where the file system allows.
    pub(super) async fn enclose(&self, container: ContainerId, engine_id: &str) -> Result<(), ErrorKind> {
        let Some(project) = self.projects.0.get().and_then(|project_of| project_of(&container)) else { return Ok(()) };
        let found = self.engine.inspect(engine_id).await?;
        on_thread(move || {
            let enclose = |roots: &[&Path]| {
                project.enclose(roots).map(drop).map_err(ErrorKind::io("apply the disk quota to", roots[0]))
            };
            found.upper.iter().try_for_each(|upper| enclose(&[upper, &upper.with_file_name("work")]))?;
            found.volumes.iter().try_for_each(|(_, volume)| enclose(&[volume]))
        })
        .await
    }
}
