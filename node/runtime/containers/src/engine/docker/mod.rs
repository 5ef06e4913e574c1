//! The Docker engine, driven through its HTTP API.
//!
//! Containers are identified by labels: [`LABEL_MESH`], [`LABEL_CONTAINER`], and [`LABEL_SPEC`], which holds the
//! specification without its secrets. Each container's files and a record of it lie in a shelter beside Docker's own directories,
//! so that it outlasts Docker's prunes.
//!
//! Docker has no API for a container's writable layer and log files, so godwit reads and writes them in Docker's data directory. It
//! must see that directory under the same path, as root. Processes are dumped without Docker. Our OCI runtime restores them, and
//! connects each container to the bridge, so it must be registered with Docker.

mod blobs;
mod composed;
mod create;
pub mod daemon_config;
mod exposure;
mod group;
mod health;
mod host;
mod image;
mod image_copies;
mod inspect;
mod layer;
mod listing;
mod load;
mod login;
mod logs;
mod network;
mod old_network;
mod options;
mod pruned;
mod records;
mod shelter;
mod store;
mod stored_spec;
#[cfg(test)]
mod testing;
mod unfit;
mod update;
mod usage;
mod wait;

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use bollard::query_parameters::{StartContainerOptions, StopContainerOptionsBuilder};
use bollard::{API_DEFAULT_VERSION, Docker};
pub use composed::{ComposedContainer, ComposedMount, ComposedProject, NamedVolume, foreign_log_driver};
pub use create::RUNTIME;
pub use exposure::Exposure;
use futures::stream::BoxStream;
use godwit_dataplane::veth;
use godwit_options::HealthCheck;
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, ContainerId, ImageId};
use listing::Listing;
pub use login::has_login;
use parking_lot::Mutex;
use shelter::Shelter;
pub use shelter::image_copy_bytes;
pub use store::Store;
pub use unfit::Unfit;

use super::{Container, Engine, Starting, UsageCounters};
use crate::blocking::{TRANSFER, on_thread};
use crate::config::Config;
use crate::logs::output::Output;
use crate::logs::{Logged, flush};
use crate::migration::work_dir::WorkDir;
use crate::{ErrorKind, Layered, LogLine, Logs, NamedImage, Spec};

/// The mesh that a container belongs to.
pub const LABEL_MESH: &str = "io.godwit.mesh";
/// The container's id in the mesh.
pub const LABEL_CONTAINER: &str = "io.godwit.container";
/// The container's specification, as JSON, or a redacted copy if it may have secrets.
pub const LABEL_SPEC: &str = "io.godwit.spec";
/// Of a container that was created again after Docker had removed it: its first id, by which its files are found. It is
/// empty otherwise, so that no container inherits one from its image.
const LABEL_KEY: &str = "io.godwit.key";

/// The backend.
#[derive(Clone)]
pub struct DockerRuntime {
    docker: Docker,
    config: Config,
    /// The engine's data directory.
    root: PathBuf,
    store: Store,
    /// See [`Store::root`].
    store_root: PathBuf,
    /// The running containers' cgroups, by the engine's ids.
    cgroups: Arc<Mutex<HashMap<String, usage::ContainerCgroup>>>,
    listing: Arc<Listing>,
    /// When the engine last listed our OCI runtime.
    runtime_seen: Arc<Mutex<Option<Instant>>>,
    shelter: Arc<Shelter>,
    repairs: Arc<pruned::Repairs>,
    copies: Arc<image_copies::ImageCopies>,
    image_configs: Arc<Mutex<HashMap<ImageId, bollard::models::ImageConfig>>>,
}

impl DockerRuntime {
    /// A backend that has not asked the engine anything, and so knows none of its directories.
    fn new(docker: Docker, socket: PathBuf, config: Config) -> Self {
        Self {
            docker,
            config,
            root: PathBuf::new(),
            store: Store::Engine,
            store_root: PathBuf::new(),
            cgroups: Arc::default(),
            listing: Arc::new(Listing::new(socket)),
            runtime_seen: Arc::default(),
            shelter: Arc::default(),
            repairs: Arc::default(),
            copies: Arc::default(),
            image_configs: Arc::default(),
        }
    }

    /// Finds the engine, and makes the mesh's network on this machine.
    ///
    /// # Errors
    /// [`ErrorKind::Unreachable`] without an engine; [`ErrorKind::Network`] if the network cannot be made;
    /// [`ErrorKind::Unsupported`] for an [`Unfit`] Docker, unless it has containers of the mesh, which stay managed.
    pub async fn connect(socket: PathBuf, config: Config) -> Result<Self, ErrorKind> {
        let unreachable = |error| ErrorKind::Unreachable(socket.clone(), error);
        let docker =
            Docker::connect_with_unix(&socket.to_string_lossy(), scaled(TRANSFER).as_secs(), API_DEFAULT_VERSION)
                .map_err(unreachable)?
                .negotiate_version()
                .await
                .map_err(unreachable)?;
        let info = docker.info().await?;
        let (store, unfit) = (Store::of(&info), Unfit::of(&info));
        let store_root = store.root(&info);
        let root: PathBuf = info.docker_root_dir.unwrap_or_else(|| "/var/lib/docker".into()).into();
        let shelter = Shelter::open(&root, &store_root, config.mesh).into();
        let runtime = Self { root, store, store_root, shelter, ..Self::new(docker, socket, config) };
        if let Some(unfit) = unfit
            && runtime.list(None, false).await?.is_empty()
        {
            return Err(ErrorKind::Unsupported(unfit.refusal()));
        }
        if let Err(cause) = runtime.remove_old_network().await {
            tracing::warn!(%cause, "cannot remove the Docker network of an earlier release");
        }
        veth::open(&runtime.config.firewall).await?;
        // Not awaited: Docker answers nothing about a container that is arriving.
        // Its inspections also shelter the containers of earlier releases.
        tokio::spawn(runtime.clone().connect_all());
        Ok(runtime)
    }

    async fn launch(&self, found: &Container) -> Result<(), ErrorKind> {
        self.check_linked(found)?;
        self.link_handoff(&found.id, found.spec()?.deploy.container)?;
        let started = self.docker.start_container(&found.id, None::<StartContainerOptions>).await;
        self.listing.invalidate();
        Ok(started.map(drop)?)
    }

    fn work_dir(&self, container: ContainerId) -> WorkDir {
        WorkDir::of(&self.config.run, container)
    }

    /// Docker's filters for the mesh's containers, or for one. The labels alone would also match whatever runs from an image
    /// that `docker commit` has made of such a container.
    fn filters(&self, container: Option<ContainerId>) -> HashMap<String, Vec<String>> {
        let mut labels = vec![format!("{LABEL_MESH}={}", self.config.mesh)];
        labels.extend(container.map(|container| format!("{LABEL_CONTAINER}={container}")));
        let id = container.map_or_else(|| "[0-9a-f]{8}".to_owned(), |container| container.short());
        HashMap::from([("label".into(), labels), ("name".into(), vec![format!("[.]{id}")])])
    }
}

#[async_trait]
impl Engine for DockerRuntime {
    async fn ids(&self, only: Option<ContainerId>) -> Result<Vec<(ContainerId, String)>, ErrorKind> {
        self.list(only, false).await
    }

    async fn inspect(&self, id: &str) -> Result<Container, ErrorKind> {
        self.inspect_id(id).await
    }

    async fn create(&self, spec: &Spec) -> Result<String, ErrorKind> {
        // The one of `create.rs`; so with all that have their name from there.
        Self::create(self, spec).await
    }

    async fn holds_ports(&self, found: &Container) -> bool {
        self.is_on_old_network(&found.id).await.unwrap_or(false)
    }

    async fn renew(&self, found: Container) -> Result<Container, ErrorKind> {
        self.change_over(found).await
    }

    async fn start(&self, found: &Container) -> Result<(), ErrorKind> {
        let found = self.change_over(found.clone()).await?;
        self.prepare_network(&found).await?;
        self.launch(&found).await?;
        self.connect_late(&found.id, &found.spec()?.deploy).await;
        if let Some(record) = self.shelter.find(&found.id).filter(|record| !self.has_registry(record)) {
            self.copy_image_of(&record);
        }
        Ok(())
    }

    async fn stop(&self, found: &Container) -> Result<(), ErrorKind> {
        let options = StopContainerOptionsBuilder::new().t(found.stop_timeout_s().into()).build();
        Ok(self.docker.stop_container(&found.id, Some(options)).await.map(drop)?)
    }

    async fn pause(&self, id: &str, paused: bool) -> Result<(), ErrorKind> {
        self.set_paused(id, paused).await
    }

    async fn remove(&self, id: &str) -> Result<(), ErrorKind> {
        self.remove_whole(id).await
    }

    fn keep_image(&self, container: ContainerId) {
        self.shelter
            .select(|record| record.container == container)
            .iter()
            .for_each(|record| self.copy_image_of(record));
    }

    async fn await_repair(&self, container: ContainerId) {
        self.await_creation_of(container).await;
    }

    async fn clear(&self, found: &Container) -> Result<(), ErrorKind> {
        if let Ok(spec) = found.spec() {
            self.remove_group_volumes(&spec.deploy).await;
        }
        let found = found.clone();
        on_thread(move || {
            wait::end_shim(&found.id)?;
            found.merged.as_deref().map_or(Ok(()), wait::unmount)?;
            wait::remove_cgroups(wait::CGROUPS.as_ref(), &found.id)
        })
        .await
    }

    async fn set_aside(&self, found: &Container, is_aside: bool) -> Result<(), ErrorKind> {
        self.rename_aside(found, is_aside).await
    }

    async fn find_aside(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        self.inspect_aside(container).await
    }

    async fn adjust(&self, found: &Container, spec: &Spec) -> Result<(), ErrorKind> {
        self.change_limits(found, spec).await
    }

    async fn obtain_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        Self::obtain_image(self, reference).await
    }

    async fn pull_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        self.pull(reference).await
    }

    async fn pull_anonymously(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        self.pull_with(reference, None).await
    }

    async fn is_public(&self, _: &str, image: ImageId) -> Result<bool, ErrorKind> {
        self.has_public_digest(image).await
    }

    async fn image_named(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        self.find_named_image(reference).await
    }

    async fn running_checks(&self, id: &str) -> Result<Vec<i32>, ErrorKind> {
        self.check_processes(id).await
    }

    async fn image_health(&self, image: ImageId) -> Result<Option<HealthCheck>, ErrorKind> {
        let declared = self.image_config(image).await?.healthcheck;
        Ok(serde_json::to_value(declared).ok().and_then(|declared| HealthCheck::of_image(&declared)))
    }

    async fn image_has_volumes(&self, image: ImageId) -> Result<bool, ErrorKind> {
        Ok(self.expect_image(image).await?.config.volumes.is_some_and(|paths| !paths.is_empty()))
    }

    async fn image_built(&self, image: ImageId) -> Result<Option<String>, ErrorKind> {
        Ok(self.expect_image(image).await?.created)
    }

    async fn image_ports(&self, image: ImageId) -> Result<Vec<String>, ErrorKind> {
        Ok(self.image_config(image).await?.exposed_ports.unwrap_or_default())
    }

    async fn has_image(&self, image: ImageId) -> Result<bool, ErrorKind> {
        Self::has_image(self, image).await
    }

    async fn image_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        Self::image_size(self, image).await
    }

    async fn images(&self) -> Result<Vec<Layered>, ErrorKind> {
        self.all_images().await
    }

    async fn named_images(&self) -> Result<Vec<NamedImage>, ErrorKind> {
        self.tagged_images().await
    }

    async fn save_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        self.save_image_into(image, dir).await
    }

    async fn remove_image(&self, image: ImageId, name: Option<String>) -> Result<(), ErrorKind> {
        Self::remove_image(self, image, name).await
    }

    async fn load_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        self.load_image_from(image, dir).await
    }

    async fn tag_image(&self, image: ImageId, name: String) -> Result<(), ErrorKind> {
        self.tag(image, &name).await
    }

    async fn add_image(&self, archive: PathBuf, name: Option<String>) -> Result<(ImageId, Vec<String>), ErrorKind> {
        self.load(archive, name).await
    }

    async fn can_enter(&self) -> Result<(), ErrorKind> {
        self.obstacle().await?.map_or(Ok(()), |why| Err(ErrorKind::Unsupported(why)))
    }

    async fn can_reenter(&self, found: &Container) -> Result<(), ErrorKind> {
        self.can_enter().await?;
        self.check_linked(found)?;
        let options = None::<bollard::query_parameters::InspectContainerOptions>;
        let host = self.docker.inspect_container(&found.id, options).await?.host_config;
        if host.and_then(|host| host.runtime).as_deref() == Some(RUNTIME) {
            return Ok(());
        }
        let why = "it was created before godwit's OCI runtime was registered: migrate it once, or deploy it again";
        Err(ErrorKind::Unsupported(why.into()))
    }

    async fn enter(&self, found: &Container) -> Result<Starting, ErrorKind> {
        self.prepare_network(found).await?;
        // Our OCI runtime sees that the container is awaited, and the call lasts until it runs.
        let (engine, found) = (self.clone(), found.clone());
        Ok(tokio::spawn(async move { engine.launch(&found).await }))
    }

    async fn connect(&self, found: &Container, holder: u32) -> Result<(), ErrorKind> {
        super::network::connect(&found.spec()?.deploy, self.config.range, holder).await
    }

    fn replay_to(&self, found: &Container, output: [File; 2]) -> Result<Output, ErrorKind> {
        // It shows only as much of a log as it has written itself, so that the file cannot be put in its place.
        Output::streams(output, &found.log).map_err(ErrorKind::io("read", &found.log))
    }

    fn log_line(&self, logged: &Logged) -> Vec<u8> {
        logged.by_docker()
    }

    async fn find_layer(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        self.locate_layer(found).await
    }

    async fn adopt(&self, _: &str) {
        // It answers nothing before.
    }

    async fn settle(&self, id: &str) -> Result<(), ErrorKind> {
        self.persist_state(id).await
    }

    fn storage(&self) -> Option<Vec<PathBuf>> {
        Some(vec![self.root.clone(), self.store_root.clone()])
    }

    fn bundle(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        wait::bundle(&found.id)
    }

    fn records(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        wait::records(&found.id)
    }

    fn drain(&self, pipes: &[File], log: &Path) -> io::Result<()> {
        flush::docker(pipes, log, scaled(flush::STANDING))
    }

    async fn logs(
        &self,
        found: &Container,
        logs: Logs,
    ) -> Result<BoxStream<'static, Result<LogLine, ErrorKind>>, ErrorKind> {
        Ok(self.log_stream(found, logs, false))
    }

    fn timed_logs(&self, found: &Container, logs: Logs) -> Option<BoxStream<'static, Result<LogLine, ErrorKind>>> {
        Some(self.log_stream(found, logs, true))
    }

    async fn usage(&self) -> Result<Vec<UsageCounters>, ErrorKind> {
        // The site asks at short intervals, for as long as it runs.
        self.usage_of_all().await.inspect(|_| self.tend())
    }

    async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind> {
        Self::memory_of(self, id).await
    }
}
