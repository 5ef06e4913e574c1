//! The [`Engine`] trait: the operations that differ between Docker, runc and Kubernetes. Everything else is shared, in
//! [`containers`](super::containers).

pub mod docker;
pub(crate) mod etc;
pub mod kubernetes;
mod network;
pub mod runc;

use std::any::Any;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream::BoxStream;
use godwit_layer::Form;
use godwit_options::error::chain;
use godwit_options::{HealthCheck, RunOptions};
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, ContainerId, ImageId};
use procfs::process::Process;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::blocking::QUICK;
use super::logs::Logged;
use super::logs::output::Output;
use super::migration::file_sync::SyncRoot;
use super::migration::foreign::ForeignProcesses;
use super::migration::process::Init;
use super::{ErrorKind, Layered, LogLine, Logs, NamedImage, Spec, State};

/// The answer of an engine that was asked to start a container whose images are still to come.
pub type Starting = JoinHandle<Result<(), ErrorKind>>;

/// Ends the engine's name of a container that an update has set aside.
const ASIDE: &str = ".previous";

/// The directory of the open updates' journals, in the state directory.
pub(crate) const UPDATES: &str = "updates";

/// An engine. It is used as a trait object, so that the code above it is compiled once.
#[async_trait]
pub trait Engine: Any + Send + Sync {
    /// The mesh's containers, or this one of them, with the engine's own ids.
    async fn ids(&self, only: Option<ContainerId>) -> Result<Vec<(ContainerId, String)>, ErrorKind>;

    /// A container by the engine's id; [`ErrorKind::Absent`] if there is none.
    async fn inspect(&self, id: &str) -> Result<Container, ErrorKind>;

    /// Creates a container; the engine's id for it.
    async fn create(&self, spec: &Spec) -> Result<String, ErrorKind>;

    /// Whether the engine binds a container's ports itself whenever it runs: Docker does for one that an earlier release has created,
    /// until [`Self::renew`] or [`Self::start`] has taken it off Docker's network.
    async fn holds_ports(&self, _found: &Container) -> bool {
        false
    }

    /// Creates an exited container of an earlier release again, with its files, if it needs that. Precedes [`Self::enter`].
    async fn renew(&self, found: Container) -> Result<Container, ErrorKind> {
        Ok(found)
    }

    /// Runs a container from its beginning.
    async fn start(&self, found: &Container) -> Result<(), ErrorKind>;

    /// Asks a container to end, and ends it after ten seconds.
    async fn stop(&self, found: &Container) -> Result<(), ErrorKind>;

    /// Has a container stand, or go on.
    async fn pause(&self, id: &str, stands: bool) -> Result<(), ErrorKind>;

    /// Removes a container with its files, running or not.
    async fn remove(&self, id: &str) -> Result<(), ErrorKind>;

    /// Begins to save the image of a container that will not run for a while, if the engine's own cleanup could delete it.
    fn keep_image(&self, _container: ContainerId) {}

    /// Waits until a container that the engine's own cleanup has removed is created again, or until that has failed.
    async fn await_repair(&self, _container: ContainerId) {}

    /// Clears away what the engine itself has forgotten of a container that was removed.
    async fn clear(&self, found: &Container) -> Result<(), ErrorKind>;

    /// The image of that name, which is fetched if it is absent and the engine can.
    async fn obtain_image(&self, reference: &str) -> Result<ImageId, ErrorKind>;

    /// As [`Self::obtain_image`], by the pull policy and with the logins of a Pod's template.
    async fn obtain_pod_image(&self, reference: &str, _pod: &godwit_options::PodOptions) -> Result<ImageId, ErrorKind> {
        self.obtain_image(reference).await
    }

    /// Pulls the image of that name, even if there is one.
    async fn pull_image(&self, _reference: &str) -> Result<ImageId, ErrorKind> {
        Err(no_updates())
    }

    /// As [`Self::pull_image`], without the host's logins.
    async fn pull_anonymously(&self, _reference: &str) -> Result<ImageId, ErrorKind> {
        Err(no_updates())
    }

    /// Whether a registry gives this very image without a login. `reference` is a name that it has here.
    async fn is_public(&self, _reference: &str, _image: ImageId) -> Result<bool, ErrorKind> {
        Ok(false)
    }

    /// Hides a stopped container from [`Self::ids`], so that its next revision can be created; or undoes that.
    async fn set_aside(&self, _found: &Container, _is_aside: bool) -> Result<(), ErrorKind> {
        Err(no_updates())
    }

    /// The container that is set aside, with an id that [`Self::remove`] accepts.
    async fn find_aside(&self, _container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        Ok(None)
    }

    /// Applies the CPU and memory limits of a specification to a container, running or not, and stores that specification.
    async fn adjust(&self, _found: &Container, _spec: &Spec) -> Result<(), ErrorKind> {
        Err(no_updates())
    }

    /// The image of that name, if it is present.
    async fn image_named(&self, _reference: &str) -> Result<Option<ImageId>, ErrorKind> {
        Ok(None)
    }

    /// The first processes of the health checks that the engine itself is running in a container.
    async fn running_checks(&self, _id: &str) -> Result<Vec<i32>, ErrorKind> {
        Ok(Vec::new())
    }

    /// The health check that an image declares.
    async fn image_health(&self, _image: ImageId) -> Result<Option<HealthCheck>, ErrorKind> {
        Ok(None)
    }

    /// The time of an image's build in the form of RFC 3339, if its configuration has one.
    async fn image_built(&self, _image: ImageId) -> Result<Option<String>, ErrorKind> {
        Ok(None)
    }

    /// The ports that an image exposes, such as `80/tcp`.
    async fn image_ports(&self, _image: ImageId) -> Result<Vec<String>, ErrorKind> {
        Ok(Vec::new())
    }

    /// Whether an image declares a volume.
    async fn image_has_volumes(&self, _image: ImageId) -> Result<bool, ErrorKind> {
        Ok(false)
    }

    /// Whether an image is here.
    async fn has_image(&self, image: ImageId) -> Result<bool, ErrorKind>;

    /// How many bytes an image has; [`ErrorKind::ImageAbsent`].
    async fn image_size(&self, image: ImageId) -> Result<u64, ErrorKind>;

    /// The disk space of an image in bytes, with the layers that it shares.
    async fn image_disk_size(&self, image: ImageId) -> Result<u64, ErrorKind> {
        self.image_size(image).await
    }

    /// Gives an image a further name.
    async fn tag_image(&self, _image: ImageId, _name: String) -> Result<(), ErrorKind> {
        Err(ErrorKind::Unsupported("this engine cannot name images".into()))
    }

    /// Removes this name of an image, and the image if it then has no name and no container. A no-op if it is absent.
    async fn remove_image(&self, _image: ImageId, _name: Option<String>) -> Result<(), ErrorKind> {
        Err(ErrorKind::Unsupported("this engine cannot remove images".into()))
    }

    /// See [`ImageOps::images`](super::traits::ImageOps::images).
    async fn images(&self) -> Result<Vec<Layered>, ErrorKind>;

    /// See [`ImageOps::named_images`](super::traits::ImageOps::named_images).
    async fn named_images(&self) -> Result<Vec<NamedImage>, ErrorKind> {
        Ok(Vec::new())
    }

    /// See [`ImageOps::save_image`](super::traits::ImageOps::save_image).
    async fn save_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind>;

    /// See [`ImageOps::load_image`](super::traits::ImageOps::load_image).
    async fn load_image(&self, image: ImageId, dir: PathBuf) -> Result<(), ErrorKind>;

    /// See [`ImageOps::add_image`](super::traits::ImageOps::add_image).
    async fn add_image(&self, archive: PathBuf, name: Option<String>) -> Result<(ImageId, Vec<String>), ErrorKind>;

    /// Refuses, with the reason, if it cannot start containers whose images are still to come.
    async fn can_enter(&self) -> Result<(), ErrorKind>;

    /// As [`Self::can_enter`], for a container that has run already.
    async fn can_reenter(&self, _found: &Container) -> Result<(), ErrorKind> {
        self.can_enter().await
    }

    /// Starts a container that was created as far as it goes without images: our OCI runtime waits for them.
    async fn enter(&self, found: &Container) -> Result<Starting, ErrorKind>;

    /// Frees what [`Self::enter`] has taken for a container that has arrived without processes. Its files and its log stay.
    async fn clear_cancelled_start(&self, _container: ContainerId) -> Result<(), ErrorKind> {
        Ok(())
    }

    /// Makes the network of a container that waits for its images, by a process in it, unless that is done.
    async fn connect(&self, found: &Container, holder: u32) -> Result<(), ErrorKind>;

    /// Where it takes what a container has written elsewhere, whose output will go to these two streams.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    fn replay_to(&self, found: &Container, output: [File; 2]) -> Result<Output, ErrorKind>;

    /// A line as it stands in this engine's logs.
    fn log_line(&self, logged: &Logged) -> Vec<u8> {
        logged.by_conmon()
    }

    /// The writable layer of a container, which need not run.
    async fn find_layer(&self, found: &Container) -> Result<PathBuf, ErrorKind> {
        found.upper().ok_or_else(not_overlay)
    }

    /// The container that waited runs: returns when the engine knows it as its own.
    async fn adopt(&self, id: &str);

    /// The container that came has all that it needs: sees to it that the engine still knows it after a restart.
    async fn settle(&self, id: &str) -> Result<(), ErrorKind>;

    /// The `config.json` of a container that runs.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if it is not where it should be.
    fn bundle(&self, found: &Container) -> Result<PathBuf, ErrorKind>;

    /// The directory in which runc keeps its record of a container that runs, and those of others.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`], [`ErrorKind::Io`] if the engine does not say.
    fn records(&self, found: &Container) -> Result<PathBuf, ErrorKind>;

    /// The `--root` and the id by which runc's commands find a container that runs.
    ///
    /// # Errors
    /// As [`Self::records`].
    fn runc_name(&self, found: &Container) -> Result<(PathBuf, String), ErrorKind> {
        Ok((self.records(found)?, found.id.clone()))
    }

    /// The directories of its images, writable layers and volumes, unless they lie in the runtime's state directory.
    fn storage(&self) -> Option<Vec<PathBuf>> {
        None
    }

    /// Refuses a container that a handoff may not bring here. A takeover does not ask: its container runs nowhere else.
    async fn check_arrival(&self, _spec: &Spec) -> Result<(), ErrorKind> {
        Ok(())
    }

    /// Sends a Pod's container its stop signal, or any container SIGKILL, without waiting for its exit.
    async fn signal(&self, found: &Container, kills: bool) -> Result<(), ErrorKind> {
        if kills {
            found.pid.ok_or(ErrorKind::NotRunning).and_then(Init::of).map(Init::kill)
        } else {
            Err(ErrorKind::Unsupported("this engine has no Pods".into()))
        }
    }

    /// Whether it runs its containers in Pods. It then runs no others.
    fn has_pods(&self) -> bool {
        false
    }

    /// Checks that the file sync has not replaced anything that a prepared container mounts, also in a volume that another
    /// member carries. Blocks.
    fn check_mounts(&self, _id: &str) -> Result<(), ErrorKind> {
        Ok(())
    }

    /// The standard streams that it has given a container that runs, as CRIU names them.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if runc does not know the container.
    fn stdio(&self, found: &Container) -> Result<[String; 3], ErrorKind> {
        godwit_oci::state::stdio(&self.records(found)?, &found.id).map_err(|error| {
            ErrorKind::Unsupported(format!("{}: run `godwit doctor --fix`, and deploy it again", chain(&error)))
        })
    }

    /// Waits until all that a container, which stands, has written to these pipes is in its log.
    ///
    /// # Errors
    /// It does not get there in time.
    fn drain(&self, pipes: &[File], log: &Path) -> io::Result<()>;

    /// As [`Self::logs`], with each line's time and a space before it; none if the times do not survive a move.
    fn timed_logs(&self, _found: &Container, _logs: Logs) -> Option<BoxStream<'static, Result<LogLine, ErrorKind>>> {
        None
    }

    /// What a container has written to its output.
    async fn logs(
        &self,
        found: &Container,
        logs: Logs,
    ) -> Result<BoxStream<'static, Result<LogLine, ErrorKind>>, ErrorKind>;

    /// What the running containers use.
    async fn usage(&self) -> Result<Vec<UsageCounters>, ErrorKind>;

    /// The memory of one that runs, without page cache.
    async fn memory_of(&self, id: &str) -> Result<Bytes, ErrorKind>;
}

/// What one running container has used so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsageCounters {
    /// Which.
    pub container: ContainerId,
    /// Of the processors, since it was started.
    pub cpu_time: Duration,
    /// Memory without page cache.
    pub memory: Bytes,
}

/// What we need to know of a container.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Container {
    /// The engine's own id for it.
    pub id: String,
    /// What has become of it.
    pub state: State,
    /// Its first process, while it runs.
    pub pid: Option<u32>,
    /// When it was last started, in the engine's words: another start gives another text.
    pub started_at: String,
    /// Its writable layer, where that is known before it is mounted.
    pub upper: Option<PathBuf>,
    /// Where its root file system is mounted, from its start to its end.
    pub merged: Option<PathBuf>,
    /// Its volumes: where they are mounted, where they are.
    pub volumes: Vec<(String, PathBuf)>,
    /// What it has written, in the engine's own format.
    pub log: PathBuf,
    /// What it was created from, as JSON.
    pub spec: Option<String>,
    /// Whether the kernel has killed one of its processes for lack of memory, since its last start.
    #[serde(skip)]
    pub was_oom_killed: bool,
}

impl Container {
    pub(crate) fn foreign_processes(&self, engine: &Arc<dyn Engine>) -> ForeignProcesses {
        let (engine, id, tokio) = (engine.clone(), self.id.clone(), Handle::current());
        ForeignProcesses::with_checks(move || {
            tokio.block_on(async { timeout(scaled(QUICK), engine.running_checks(&id)).await.ok()?.ok() })
        })
    }

    /// What it was created from.
    ///
    /// # Errors
    /// [`ErrorKind::Spec`].
    pub fn spec(&self) -> Result<Spec, ErrorKind> {
        Ok(Spec::from_json(self.spec.as_deref().unwrap_or_default())?)
    }

    /// Where its root file system is mounted.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if it is no overlay.
    pub fn merged(&self) -> Result<&PathBuf, ErrorKind> {
        self.merged.as_ref().ok_or_else(not_overlay)
    }

    /// Its writable layer, as the engine says it, or the kernel while it is mounted.
    pub fn upper(&self) -> Option<PathBuf> {
        self.upper.clone().or_else(|| {
            let (merged, mounts) = (self.merged.as_ref()?, Process::myself().and_then(|me| me.mountinfo()).ok()?);
            let mount = mounts.into_iter().rfind(|mount| mount.mount_point == *merged)?;
            mount.super_options.get("upperdir")?.as_ref().map(PathBuf::from)
        })
    }

    /// What travels of its files: the layer first, then the volumes.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`] if its root file system is no overlay.
    pub fn trees(&self) -> Result<Vec<SyncRoot>, ErrorKind> {
        let upper = self.upper().ok_or_else(not_overlay)?;
        let layer = SyncRoot { path: upper, form: Form::Overlay };
        let volumes = self.volumes.iter().map(|(_, path)| SyncRoot { path: path.clone(), form: Form::Plain });
        Ok([layer].into_iter().chain(volumes).collect())
    }

    /// The seconds from its stop signal until it is killed.
    pub(super) fn stop_timeout_s(&self) -> u16 {
        self.spec().ok().and_then(|spec| spec.deploy.options.stop_timeout_s).unwrap_or(RunOptions::STOP_TIMEOUT_S)
    }

    /// The same with at most the default stop timeout, so that it cannot hold up a handoff or a forced removal.
    pub(super) fn with_short_stop(&self) -> Result<Self, ErrorKind> {
        self.with_stop_within(RunOptions::STOP_TIMEOUT_S)
    }

    /// The same with a stop timeout of at most so many seconds.
    pub(super) fn with_stop_within(&self, most_s: u16) -> Result<Self, ErrorKind> {
        let mut spec = self.spec()?;
        spec.deploy.options.stop_timeout_s = spec.deploy.options.stop_timeout_s.map(|seconds| seconds.min(most_s));
        Ok(Self { spec: Some(spec.to_json()?), ..self.clone() })
    }

    /// What is to be synced of its files. A layer whose place is not known is mounted no more, and was synced by that.
    #[must_use]
    pub fn folders(&self) -> Vec<PathBuf> {
        self.volumes.iter().map(|(_, path)| path.clone()).chain(self.upper()).collect()
    }
}

/// A setting of a container's own network, with its value. Without it servers built with Go listen with Multipath TCP,
/// which CRIU cannot capture; with it, with TCP. None if the kernel does not know it: no container would start.
#[must_use]
pub fn without_mptcp() -> Option<(&'static str, &'static str)> {
    Path::new("/proc/sys/net/mptcp/enabled").exists().then_some(("net.mptcp.enabled", "0"))
}

fn no_updates() -> ErrorKind {
    ErrorKind::Unsupported("updates need the engine `docker` or `runc`".into())
}

fn not_overlay() -> ErrorKind {
    ErrorKind::Unsupported("the engine's storage driver is neither overlay2 nor containerd's overlayfs".into())
}
