//! The operations that a site needs from its container engine, one trait for each subject.
//!
//! Arguments and results are owned, so that the part that needs root can move into a process of its own. Every call but
//! [`MigrationOps::await_postcopy`] has a deadline. After it the call's effect is unknown, and [`StateOps::state`] tells.

use std::fmt::Debug;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use godwit_dataplane::NextHop;
use godwit_oci::fence::Deadline;
use godwit_protocol::container::Mode;
use godwit_protocol::machine::ProcessNeeds;
use godwit_protocol::site::Observation;
use godwit_protocol::{Address, ContainerId, Hash, ImageId, MilliCpu, Millis, Time};

use super::exec::{ExecSession, ExecSpec};
use super::migration::saved::{Saved, Saver, Unpacked};
use super::{
    Answer, Check, Deploy, Deployed, Description, Error, ErrorKind, Filled, Frozen, Layered, ListedContainer,
    LogStream, Logs, Movability, NamedImage, Resumed, Spec, State, Usage,
};

/// All operations. An `Arc<dyn ContainerRuntime>` coerces to an `Arc` of any of its parts.
pub trait ContainerRuntime: LifecycleOps + ImageOps + MigrationOps + NetworkOps {}

impl<T: LifecycleOps + ImageOps + MigrationOps + NetworkOps> ContainerRuntime for T {}

/// The query that both lifecycle and migration need after a call with an unknown outcome.
pub trait StateOps: Send + Sync + Debug {
    /// The container's state; [`State::Absent`] if the engine does not know it.
    fn state(&self, container: ContainerId) -> Answer<'_, State>;
}

/// Runs and observes containers on this site.
pub trait LifecycleOps: StateOps {
    /// Creates and starts a new container, pulling its image if it is absent.
    fn deploy(&self, deploy: Deploy) -> Answer<'_, Deployed>;

    /// As [`Self::deploy`], from an image that is present, whatever its name on this site.
    fn deploy_image(&self, deploy: Deploy, image: ImageId) -> Answer<'_, Deployed>;

    /// The image that a deployment of this reference would run, if it is present. Nothing is pulled.
    fn image_named(&self, reference: String) -> Answer<'_, Option<ImageId>>;

    /// The mesh's containers on this engine, running or not.
    fn list(&self) -> Answer<'_, Vec<ListedContainer>>;

    /// Restarts a container that has exited, for example after a reboot. Fails with
    /// [`StillRunning`](super::ErrorKind::StillRunning) if it runs, and with [`Frozen`](super::ErrorKind::Frozen) during a
    /// handoff, when it would be a second copy.
    fn start(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Sends the stop signal, and SIGKILL after ten seconds; a no-op if the container has exited. Fails with
    /// [`NotRunning`](super::ErrorKind::NotRunning) if it is prepared and has yet to run.
    fn stop(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Removes a container with its writable layer and volumes, running or not; a no-op if it is absent. Its named volumes are
    /// kept for the next container that names them.
    fn remove(&self, container: ContainerId) -> Answer<'_, ()>;

    /// The container's standard output and standard error.
    fn logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream>;

    /// Starts a process in a running container. The container cannot migrate until the session has ended.
    fn exec(&self, container: ContainerId, spec: ExecSpec) -> Answer<'_, ExecSession>;

    /// As [`Self::remove`], for a container with named volumes whose deployment or removal was interrupted. Changes no route,
    /// and leaves any other container alone.
    fn salvage_volumes(&self, _container: ContainerId) -> Answer<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    /// The circumstances of a container's exit.
    fn exit_details(&self, _container: ContainerId) -> Answer<'_, ExitDetails> {
        Box::pin(async { Ok(ExitDetails::default()) })
    }

    /// CPU and memory use of the running containers.
    fn usage(&self) -> Answer<'_, Vec<Usage>>;

    /// A container's specification, with its image's health check where it has none of its own.
    fn inspect(&self, container: ContainerId) -> Answer<'_, Spec>;

    /// What the engine knows of a container beyond its specification.
    fn details(&self, _container: ContainerId) -> Answer<'_, ContainerDetails> {
        Box::pin(async { Ok(ContainerDetails::default()) })
    }

    /// A socket in a running container's network namespace, by which to reach a server. It does not block, and is not connected.
    fn socket_for(&self, container: ContainerId, _server: SocketAddr, _is_tcp: bool) -> Answer<'_, OwnedFd> {
        let cause = ErrorKind::Unsupported("this runtime cannot enter a container's network".into());
        Box::pin(std::future::ready(Err(Error { operation: "open a socket in", container: Some(container), cause })))
    }

    /// Whether a running container can move now, and optionally its kernel state.
    fn movability(&self, container: ContainerId, with_inventory: bool) -> Answer<'_, Movability>;

    /// Counts the kernel objects and the connections of a running container, and finds the kinds of its sockets.
    fn census(&self, _container: ContainerId) -> Answer<'_, Vec<Observation>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// The names of the volumes that removed containers have left in a scope.
    fn kept_volumes(&self, scope: Hash) -> Answer<'_, Vec<String>>;

    /// Deletes such a volume; a no-op if it is absent.
    fn remove_volume(&self, scope: Hash, name: String) -> Answer<'_, ()>;

    /// The checks of `godwit doctor` for this engine and its host.
    fn checks(&self) -> BoxFuture<'_, Vec<Check>>;
}

/// What an engine knows of a container beyond its specification.
#[derive(Debug, Default)]
pub struct ContainerDetails {
    /// The ports that its image exposes, such as `80/tcp`.
    pub exposed: Vec<String>,
    /// When this site has created it.
    pub created: Option<std::time::SystemTime>,
}

/// Lists, exports and imports images. Directories have the format of [`image`](super::image).
pub trait ImageOps: Send + Sync + Debug {
    /// Whether the engine has the image.
    fn image_present(&self, image: ImageId) -> Answer<'_, bool>;

    /// The image with this reference, which is pulled from its registry if it is absent.
    fn obtain_image(&self, reference: String) -> Answer<'_, ImageId> {
        let cause = ErrorKind::Unsupported(format!("this runtime cannot pull {reference}"));
        Box::pin(std::future::ready(Err(Error { operation: "pull an image", container: None, cause })))
    }

    /// As [`Self::obtain_image`], without the host's logins.
    fn obtain_anonymously(&self, reference: String) -> Answer<'_, ImageId> {
        let cause = ErrorKind::Unsupported(format!("this runtime cannot pull {reference}"));
        Box::pin(std::future::ready(Err(Error { operation: "pull an image", container: None, cause })))
    }

    /// Whether a registry gives this very image without a login. `reference` is a name that it has here.
    fn is_public(&self, _reference: String, _image: ImageId) -> Answer<'_, bool> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Whether an image that is present declares a volume.
    fn image_has_volumes(&self, _image: ImageId) -> Answer<'_, bool> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// All of the engine's images, intermediate ones included.
    fn images(&self) -> Answer<'_, Vec<Layered>>;

    /// The engine's images that have a tag.
    fn named_images(&self) -> Answer<'_, Vec<NamedImage>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }

    /// Exports an image with all its layers into the directory.
    fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()>;

    /// Imports an image, untagged, from a directory whose files were checked against their digests. Only the
    /// [`lacking`](super::image::lacking) layers need be in it. A no-op if the image is present.
    fn load_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()>;

    /// Imports an image from an operator's archive, tagged with `name` or with the archive's own tags.
    fn add_image(&self, archive: PathBuf, name: Option<String>) -> Answer<'_, (ImageId, Vec<String>)>;
}

/// Moves a container, and with it its image. The header of [`runtime`](super) shows the order of the calls.
pub trait MigrationOps: StateOps + ImageOps {
    /// Source: writes `spec.json` into the directory and estimates the size of the transfer. The container keeps running.
    /// Fails if something in it would not survive a migration.
    fn describe(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Description>;

    /// Target: creates the container from the directory's `spec.json`, with everything but its processes. Receives its files
    /// from the Unix socket `files` until little changes, and keeps them in sync afterwards. Idempotent.
    fn prepare(&self, container: ContainerId, dir: PathBuf, files: PathBuf) -> Answer<'_, Spec>;

    /// Target: notes the record of needs that comes with the container's processes, or that none does.
    fn expect_needs(&self, _container: ContainerId, _needs: Option<ProcessNeeds>) -> Answer<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Source: opens a stream that keeps the running container's writable layer, or one volume, in sync. The target says which.
    fn files(&self, container: ContainerId) -> Answer<'_, UnixStream>;

    /// Source: opens a stream that pre-copies the running container's memory for a migration in `mode`. Replaces an earlier one.
    fn send_precopy(&self, container: ContainerId, mode: Mode) -> Answer<'_, UnixStream>;

    /// The bytes of a container's memory that its pre-copy from this site, or its post-copy to this site, has moved and has left.
    fn memory_progress(&self, _container: ContainerId) -> Answer<'_, Option<(u64, u64)>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Source: the CPU limit with which [`Self::converge`] slows a container down now.
    fn cpu_throttle(&self, _container: ContainerId) -> Answer<'_, Option<MilliCpu>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Target: starts to receive pre-copied memory for the `spec.json` in `dir`, and returns at once, so that it arrives during
    /// [`Self::prepare`]. Optional: [`Self::receive_precopy`] continues this stream, or opens its own.
    fn begin_precopy(&self, _container: ContainerId, _dir: PathBuf, _source: PathBuf) -> Answer<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Target: receives pre-copied memory from the Unix socket `source` until little remains. [`Self::restore`] uses these
    /// pages; without this call, or after an error, all pages come by post-copy.
    fn receive_precopy(&self, container: ContainerId, source: PathBuf) -> Answer<'_, ()>;

    /// Source: waits until few pages are left for the freeze, and slows down a container that writes them faster than they can be
    /// sent, until its freeze or thaw. Returns the time to send the rest; none without a pre-copy or an estimate.
    fn converge(&self, container: ContainerId) -> Answer<'_, Option<Millis>>;

    /// Source: freezes the container and writes its checkpoint, without memory pages, into the directory. Packets for it are
    /// held from here on. If the dump fails, the container keeps running.
    fn freeze(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Frozen>;

    /// Source: opens a stream that serves the frozen container's memory until the target closes it.
    fn pages(&self, container: ContainerId) -> Answer<'_, UnixStream>;

    /// As [`Self::pages`]. The stream begins with up to `bytes` of the pages that were written since their pre-copy.
    fn pages_unasked(&self, container: ContainerId, _bytes: u64) -> Answer<'_, UnixStream> {
        self.pages(container)
    }

    /// Target: restores the prepared container from the checkpoint in the directory, and holds it before its first instruction.
    /// Pages are requested at the Unix socket `pages`. A no-op if it is restored or stateless.
    fn restore(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, ()>;

    /// Target: lets the container run, restoring it first if necessary. A no-op if it runs; fails with
    /// [`AlreadyRan`](super::ErrorKind::AlreadyRan) if it ran and exited.
    fn resume(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Resumed>;

    /// Target: waits until the container, running or held, has all its pages. If it runs, its files are then on disk too, and
    /// the source may delete its copy. Waits for as long as the source is unreachable.
    fn await_postcopy(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled>;

    /// As [`Self::await_postcopy`], but a container that has not resumed needs its pages only at this site, not in place.
    fn await_pages_here(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled> {
        self.await_postcopy(container, dir, pages)
    }

    /// Target: has [`Self::await_postcopy`] start the container from its files if it still lacks pages, which its source has lost.
    fn note_source_lost(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Source, after an abort: resumes the frozen container. A no-op if it runs; fails with
    /// [`AlreadyRan`](super::ErrorKind::AlreadyRan) if it has exited since the freeze.
    fn thaw(&self, container: ContainerId) -> Answer<'_, Resumed>;

    /// Target, after an abort: removes the prepared container, and keeps a warm copy. Fails if it has ever run, unless it runs
    /// `elsewhere`: at a source that lost contact with this site and reclaimed it.
    fn discard(&self, container: ContainerId, elsewhere: bool) -> Answer<'_, ()>;

    /// Source, once the container runs elsewhere: removes the local copy, even if it was restarted through the engine, and
    /// keeps a warm copy. Fails if it runs here and was never frozen.
    fn release(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Performs a step of a group's handoff for all members, and returns its times if it is the freeze. The other steps are those of
    /// single containers, called for each member.
    fn group_step(&self, _step: GroupStep, _members: Vec<MemberPaths>) -> Answer<'_, Option<Frozen>> {
        let cause = ErrorKind::Unsupported("this runtime cannot move groups".into());
        Box::pin(std::future::ready(Err(Error { operation: "move a group", container: None, cause })))
    }
}

/// The place at which a container has exited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExitOrigin {
    #[default]
    Here,
    /// It has arrived stopped.
    Elsewhere,
    /// It could not be resumed here when its group had run already.
    LostInMove,
}

/// The circumstances of a container's exit.
#[derive(Clone, Debug, Default)]
pub struct ExitDetails {
    pub origin: ExitOrigin,
    /// Whether the engine has seen the kernel kill one of its processes for lack of memory, since its last start.
    pub was_oom_killed: bool,
    /// Whether the supervisor of its baseline has died before it.
    pub has_lost_supervisor: bool,
    /// Its name in runc, which is part of the path of its cgroup.
    pub cgroup_name: Option<String>,
    /// The engine's time of its last start.
    pub started_at: String,
}

/// The steps of a handoff in which the members of a group wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupStep {
    Describe,
    Prepare,
    Freeze,
    Restore,
    /// After an error that is not [unclear](ErrorKind::is_unclear), no member has run.
    Resume,
}

/// A member with the directory and the socket that the same step of a single container takes.
#[derive(Clone, Debug)]
pub struct MemberPaths {
    pub container: ContainerId,
    pub dir: PathBuf,
    pub socket: PathBuf,
}

impl MemberPaths {
    #[must_use]
    pub fn from_fields(container: ContainerId, dir: PathBuf, socket: PathBuf) -> Self {
        Self { container, dir, socket }
    }
}

/// What a container's gate belongs to.
#[derive(Clone, Debug)]
pub struct GateRequest {
    /// The gate of its group.
    pub gate: godwit_gate::Key,
    /// None if the kernel cannot count syncs.
    pub counts: Option<Arc<godwit_gate::Counts>>,
    /// Gets its network namespace after each start, and after each request.
    pub networks: tokio::sync::mpsc::UnboundedSender<GatedNetwork>,
}

/// A container's network namespace, which has its gate.
#[derive(Debug)]
pub struct GatedNetwork {
    pub member: ContainerId,
    /// Leads to the namespace with that inode for as long as the process or mount lasts by which it was found.
    pub path: PathBuf,
    pub inode: u64,
    /// None if the queue has a reader already.
    pub queue: Option<godwit_gate::Queue>,
}

/// Runs on a thread of its own.
pub type PausedWork = Box<dyn FnOnce() + Send>;

/// Protects containers against the loss of a site, and backs them up.
pub trait ProtectionOps: Send + Sync + Debug {
    /// Lets a container's packets pass only until a deadline, also in its later runs, and unpauses it. The container may be absent.
    fn fence(&self, container: ContainerId, until: Deadline) -> Answer<'_, ()>;

    /// Holds a fenced container's packets once it has synced a write, also in its later runs; or with no request ends that. The
    /// container may be absent. Says whether the gate is known to notice all its syncs.
    fn gate(&self, container: ContainerId, request: Option<GateRequest>) -> Answer<'_, bool>;

    /// Pauses the members of a group that run, while some work is done.
    fn while_paused(&self, members: Vec<ContainerId>, work: PausedWork) -> Answer<'_, ()>;

    /// Removes a container's fence and gate, unless the container exists and must not be `present`. Says whether the fence is gone.
    fn unfence(&self, container: ContainerId, present: bool) -> Answer<'_, bool>;

    /// Pauses a running container whose fence has closed.
    fn suspend(&self, container: ContainerId) -> Answer<'_, ()>;

    /// Sends a checkpoint of a running container, which is frozen for a moment. The directory is on a tmpfs, and is removed again.
    fn save(&self, container: ContainerId, saver: Saver, dir: PathBuf, with_memory: bool) -> Answer<'_, Saved>;

    /// Whether the members of a group, which have exited, still have the [files](Saved::files) that they had at the time `saved`.
    fn has_saved_files(&self, members: Vec<ContainerId>, files: Hash, saved: Time) -> Answer<'_, bool>;

    /// Creates a container from a checkpoint, in place of one that does not run, and resumes it or starts it from its files.
    /// A no-op if it runs. `former` is the address that it had when it was saved.
    fn recover(&self, checkpoint: Arc<Unpacked>, former: Address, with_memory: bool) -> Answer<'_, ()>;

    /// As [`Self::save`], for the files of a container that has exited.
    fn save_stopped(&self, container: ContainerId, _saver: Saver, _dir: PathBuf) -> Answer<'_, Saved> {
        let cause = ErrorKind::Unsupported("this runtime saves only running containers".into());
        Box::pin(std::future::ready(Err(Error { operation: "checkpoint", container: Some(container), cause })))
    }

    /// Creates a stopped container with a checkpoint's files, in place of one that exists.
    fn recover_stopped(&self, checkpoint: Arc<Unpacked>) -> Answer<'_, ()> {
        let cause = ErrorKind::Unsupported("this runtime creates only running containers".into());
        let container = Some(checkpoint.spec.deploy.container);
        Box::pin(std::future::ready(Err(Error { operation: "restore", container, cause })))
    }

    /// Creates a stopped container from a backup in a store. It adopts the kept volumes that it names, and these trees become its
    /// other volumes, by their mount points.
    fn create_restored(&self, _saved: Arc<Unpacked>, _unnamed: Vec<(String, PathBuf)>) -> Answer<'_, ()> {
        no_restore()
    }

    /// Resumes such containers together, each with the address that it had. After a failure they can still be started.
    fn resume_restored(&self, _members: Vec<(Arc<Unpacked>, Address)>) -> Answer<'_, ()> {
        no_restore()
    }

    /// Replaces a volume of a stopped container with a tree, and moves the old one to `aside`. False if it has no such volume.
    fn exchange_volume(
        &self,
        _container: ContainerId,
        _name: String,
        _tree: PathBuf,
        _aside: PathBuf,
    ) -> Answer<'_, bool> {
        no_restore()
    }

    /// Copies the specification of a stopped container, and the files that would not outlive it, into a new directory.
    fn copy_aside(&self, _container: ContainerId, _to: PathBuf) -> Answer<'_, ()> {
        no_restore()
    }

    /// Kills and removes a container that was taken from this site. Returns the directory in which its files are kept.
    fn evict(&self, container: ContainerId) -> Answer<'_, Option<PathBuf>>;

    /// The specification and the sizes of a container, which need not run.
    fn measure(&self, _container: ContainerId) -> Answer<'_, Description> {
        no_standby()
    }

    /// The directories in which the engine keeps images, writable layers and volumes.
    fn storage(&self) -> Answer<'_, Vec<PathBuf>> {
        no_standby()
    }

    /// Keeps a container's ports free for it until it runs here, or until [`Self::release_standby`]. A no-op if it is here. Fails
    /// if a port is taken, and then keeps the others.
    fn reserve_ports(&self, _deploy: Deploy) -> Answer<'_, ()> {
        no_standby()
    }

    /// Lets [`Self::recover`] load the container's image from a directory, and do without the ports that are taken.
    fn expect_takeover(&self, _container: ContainerId, _image: PathBuf) -> Answer<'_, ()> {
        no_standby()
    }

    /// Undoes [`Self::reserve_ports`] and [`Self::expect_takeover`].
    fn release_standby(&self, _container: ContainerId) -> Answer<'_, ()> {
        no_standby()
    }
}

fn no_restore<T: Send + 'static>() -> Answer<'static, T> {
    let cause = ErrorKind::Unsupported("this runtime cannot restore a backup".into());
    Box::pin(std::future::ready(Err(Error { operation: "restore", container: None, cause })))
}

fn no_standby<T: Send + 'static>() -> Answer<'static, T> {
    let cause = ErrorKind::Unsupported("this runtime cannot be a standby".into());
    Box::pin(std::future::ready(Err(Error { operation: "prepare a takeover", container: None, cause })))
}

/// Routes packets for the mesh's containers.
pub trait NetworkOps: Send + Sync + Debug {
    /// Sets the next hop for a container's address.
    fn route(&self, address: Address, next_hop: NextHop) -> Answer<'_, ()>;

    /// Sends copies of the packets that are held for an address, until it has a next hop again.
    fn send_ahead(&self, _address: Address, _sink: godwit_dataplane::PacketSink) -> Answer<'_, ()> {
        Box::pin(std::future::ready(Ok(())))
    }
}
