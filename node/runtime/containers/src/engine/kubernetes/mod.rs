//! The engine of a Kubernetes node: the kubelet and containerd run each container in a bare Pod.
//!
//! The image, the writable layer and the volumes are in the [runc engine](super::runc)'s store, so they outlive a Pod and can arrive
//! before it exists. [`godwit_oci::pod`] puts them in the place of containerd's. Each start has a new Pod. So has each
//! member of a group: a kubelet starts the containers of one Pod one after another, and none of them twice.
//!
//! ```text
//! engine/pods/containers/MESH/ID/    as for runc, and:
//!   pod.json                         the present Pod; written before the API server hears of it
//!   log                              a link to the kubelet's log of that Pod; earlier Pods' output is in log.1
//! run/pods/ID                        a link to runc's record in containerd's directory
//! ```
//!
//! Invariant: a container is frozen, restored, released and ended without the API server. Its Pod is deleted afterwards.

pub mod containerd;
mod data;
pub mod distribution;
mod exit_status;
mod images;
mod launch;
mod memory_volumes;
mod plan;
mod port_filter;
mod pull_policy;
mod scheduling;
mod sub_paths;
mod volumes;

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use containerd::Containerd;
use futures::stream::BoxStream;
use godwit_kube::Cluster;
use godwit_options::PodOptions;
use godwit_protocol::{Bytes, ContainerId, ImageId};
use tokio::sync::Notify;

use super::runc::container_dir::RAN;
use super::runc::{Runc, conmon};
use super::{Container, Engine, Starting, UsageCounters};
use crate::config::{Config, KubernetesSettings};
use crate::logs::output::Output;
use crate::{ErrorKind, Layered, LogLine, Logs, NamedImage, Spec, State};

/// The backend.
#[derive(Clone)]
pub struct Kubernetes {
    store: Runc,
    cluster: Cluster,
    containerd: Containerd,
    settings: Arc<KubernetesSettings>,
    /// Wakes the task that deletes the Pods of ended containers.
    ended: Arc<Notify>,
    /// The images that were copied from containerd, by their names there, each with its digest at that time.
    copied: Arc<tokio::sync::Mutex<std::collections::HashMap<String, (String, ImageId)>>>,
}

impl Kubernetes {
    /// Opens the store and the mesh's network. Neither the API server nor containerd need answer.
    ///
    /// # Errors
    /// [`ErrorKind::Program`] if the credentials cannot be read; as [`Runc::connect`].
    pub async fn connect(settings: KubernetesSettings, config: Config) -> Result<Self, ErrorKind> {
        let cluster = Cluster::open(&settings.kubeconfig, &settings.node).await?;
        let store = Runc::open(config, "pods").await?;
        let containerd = Containerd::find(settings.containerd.as_deref());
        let engine = Self {
            store,
            cluster,
            containerd,
            settings: Arc::new(settings),
            ended: Arc::default(),
            copied: Arc::default(),
        };
        if let Err(cause) = engine.reconcile_memory_volumes().await {
            tracing::warn!(%cause, "cannot mount an emptyDir in memory");
        }
        tokio::spawn(engine.clone().keep_sweeping());
        Ok(engine)
    }
}

/// Unmounts all that this engine has mounted in the run directory.
pub(crate) fn clear_mounts(run: &Path) {
    sub_paths::PinnedParts::all(run).for_each(|parts| parts.remove());
    memory_volumes::remove_all_but(run, &[].into());
}

#[async_trait]
impl Engine for Kubernetes {
    async fn ids(&self, only: Option<ContainerId>) -> Result<Vec<(ContainerId, String)>, ErrorKind> {
        self.store.ids(only).await
    }

    async fn stop(&self, found: &Container) -> Result<(), ErrorKind> {
        self.store.stop(found).await
    }

    async fn pause(&self, id: &str, stands: bool) -> Result<(), ErrorKind> {
        self.store.pause(id, stands).await
    }

    async fn clear(&self, found: &Container) -> Result<(), ErrorKind> {
        self.store.clear(found).await
    }

    async fn image_named(&self, reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        self.store.image_named(reference).await
    }

    async fn pull_anonymously(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        self.store.pull_anonymously(reference).await
    }

    async fn is_public(&self, reference: &str, image: ImageId) -> Result<bool, ErrorKind> {
        self.store.is_public(reference, image).await
    }

    async fn has_image(&self, image: ImageId) -> Result<bool, ErrorKind> {
        self.store.has_image(image).await
    }

    async fn image_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        self.store.image_size(image).await
    }

    async fn image_disk_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        self.store.image_disk_size(image).await
    }

    async fn remove_image(&self, image: ImageId, name: Option<String>) -> Result<(), ErrorKind> {
        self.store.remove_image(image, name).await
    }

    async fn images(&self) -> Result<Vec<Layered>, ErrorKind> {
        self.store.images().await
    }

    async fn named_images(&self) -> Result<Vec<NamedImage>, ErrorKind> {
        self.store.named_images().await
    }

    async fn save_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        self.store.save_image(image, dir).await
    }

    async fn load_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind> {
        self.store.load_image(image, dir).await
    }

    async fn tag_image(&self, image: ImageId, name: String) -> Result<(), ErrorKind> {
        self.store.tag_image(image, name).await
    }

    async fn add_image(&self, archive: PathBuf, name: Option<String>) -> Result<(ImageId, Vec<String>), ErrorKind> {
        self.store.add_image(archive, name).await
    }

    async fn can_enter(&self) -> Result<(), ErrorKind> {
        self.store.can_enter().await
    }

    async fn connect(&self, found: &Container, holder: u32) -> Result<(), ErrorKind> {
        self.store.connect(found, holder).await
    }

    async fn settle(&self, id: &str) -> Result<(), ErrorKind> {
        self.store.settle(id).await
    }

    async fn logs(
        &self,
        found: &Container,
        logs: Logs,
    ) -> Result<BoxStream<'static, Result<LogLine, ErrorKind>>, ErrorKind> {
        self.store.logs(found, logs).await
    }

    async fn usage(&self) -> Result<Vec<UsageCounters>, ErrorKind> {
        self.store.usage().await
    }

    async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind> {
        self.store.memory_of(id).await
    }

    async fn inspect(&self, id: &str) -> Result<Container, ErrorKind> {
        self.await_adoption(id).await;
        let (directory, fifo) = (self.store.directory(id), self.store.records.join(id).join("exec.fifo"));
        let is_started = || directory.join(conmon::PID).exists() && !fifo.exists();
        let progress = || (is_started(), directory.join(conmon::EXIT).exists());
        // A start, or another inspection that notes the exit, may come in between. The code would then be wrong.
        let (found, is_unnoted) = loop {
            let (before, found) = (progress(), self.store.inspect(id).await?);
            if progress() == before {
                break (self.with_memory_volumes(found), before == (true, false));
            }
        };
        match found.state {
            State::Ended { .. } if is_unnoted => {
                let state = State::Ended { code: self.note_exit(id).await };
                launch::secure_output(found.log.clone()).await;
                Ok(Container { state, was_oom_killed: directory.join(conmon::OOM).exists(), ..found })
            }
            _ => Ok(found),
        }
    }

    async fn check_arrival(&self, spec: &Spec) -> Result<(), ErrorKind> {
        Box::pin(self.check_taints(spec)).await
    }

    async fn create(&self, spec: &Spec) -> Result<String, ErrorKind> {
        let plan = self.plan(spec)?;
        let home = self.home_object(spec, &plan).await?;
        home.iter().try_for_each(|object| self.check_template(spec, object))?;
        let plan = data::with_account(self.labelled(&plan, home.as_ref()), spec, home.as_ref());
        let plan = self.scheduled(plan, spec, home.as_ref()).await?;
        self.cluster.try_pod(&plan).await?;
        self.cluster.check_worker_policies(&plan, spec.deploy.options.pod_member.is_some()).await?;
        let id = self.store.create(spec).await?;
        match self.create_empty_dirs(&id, &spec.deploy).await {
            Ok(()) => Ok(id),
            Err(cause) => self.remove(&id).await.and(Err(cause)),
        }
    }

    async fn start(&self, found: &Container) -> Result<(), ErrorKind> {
        let directory = self.store.directory(&found.id);
        let write =
            |name, value: String| fs::write(directory.join(name), value).map_err(ErrorKind::io("write in", &directory));
        if let State::Ended { code } = found.state {
            write(RAN, code.to_string())?;
        }
        let started = async {
            let holder = self.launch(found).await?;
            self.unpin_parts(&found.id).await;
            self.limit_memory_volumes(found);
            self.store.connect(found, holder).await?;
            write(conmon::PID, holder.to_string())?;
            self.store.runc(&["start"], &found.id, None).await
        }
        .await;
        if started.is_err() {
            self.end(&found.id).await?;
        }
        started
    }

    async fn remove(&self, id: &str) -> Result<(), ErrorKind> {
        self.end(id).await?;
        self.store.remove(id).await?;
        self.reconcile_memory_volumes().await
    }

    async fn clear_cancelled_start(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let id = container.to_string();
        if self.store.directory(&id).join(conmon::PID).exists() { Ok(()) } else { self.end(&id).await }
    }

    async fn obtain_image(&self, reference: &str) -> Result<ImageId, ErrorKind> {
        match self.take_from_containerd(reference).await? {
            Some(image) => Ok(image),
            None => self.store.obtain_image(reference).await,
        }
    }

    async fn obtain_pod_image(&self, reference: &str, pod: &PodOptions) -> Result<ImageId, ErrorKind> {
        self.image_by_policy(reference, pod).await
    }

    async fn enter(&self, found: &Container) -> Result<Starting, ErrorKind> {
        if let Err(cause) = self.launch(found).await {
            self.end(&found.id).await?;
            return Err(cause);
        }
        Ok(tokio::spawn(self.clone().await_restore(found.id.clone())))
    }

    fn replay_to(&self, found: &Container, output: [File; 2]) -> Result<Output, ErrorKind> {
        self.store.replay_to(found, output)
    }

    async fn adopt(&self, id: &str) {
        self.await_adoption(id).await;
        self.store.adopt(id).await;
        self.unpin_parts(id).await;
        if let Ok(found) = self.store.inspect(id).await {
            self.limit_memory_volumes(&found);
        }
    }

    fn bundle(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        Ok(self.created(&found.id).ok_or(ErrorKind::NotRunning)?.bundle.join("config.json"))
    }

    fn records(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        self.store.records(found)
    }

    fn runc_name(&self, found: &Container) -> Result<(PathBuf, String), ErrorKind> {
        self.store.runc_name(found)
    }

    async fn signal(&self, found: &Container, kills: bool) -> Result<(), ErrorKind> {
        let signal = if kills { "KILL".to_owned() } else { self.store.stop_signal(&found.spec()?)? };
        self.store.runc(&["kill"], &found.id, Some(&signal)).await
    }

    fn has_pods(&self) -> bool {
        true
    }

    fn check_mounts(&self, id: &str) -> Result<(), ErrorKind> {
        self.check_pins(id)
    }

    fn timed_logs(&self, found: &Container, logs: Logs) -> Option<BoxStream<'static, Result<LogLine, ErrorKind>>> {
        Some(self.store.log_stream(found, logs, true))
    }

    fn drain(&self, pipes: &[File], log: &Path) -> io::Result<()> {
        self.store.drain(pipes, log)
    }
}
