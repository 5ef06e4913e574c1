//! The UNIX sockets at which containers reach the mesh's Docker API: one for each container, which is bound into it.
//!
//! CRIU cannot dump a connection whose other end is outside the container, also one that is not accepted yet. So a socket has no
//! connection, and takes none, from `ApiSockets::suspend` until the dump has ended.
//!
//! A socket's file leads only to the listener that created it. After a restart the site therefore replaces each file, and then its
//! mount in each container that runs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use nix::sched::{CloneFlags, setns, unshare};
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;
use rustix::mount::{self, MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use rustix::net::{self, AddressFamily, SocketAddrUnix, SocketFlags, SocketType};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// The directory of the sockets, in the state directory.
const DIRECTORY: &str = "docker-api";

/// The suffix of a socket's file before it takes its place, and of the file that it has replaced. CRIU does not take a mount of
/// a deleted file for the same mount.
const SPARE: &str = "spare";

/// The most connections to one socket. A viewer of logs opens one or two for each container. Further ones wait.
const CONNECTIONS_MAX: usize = 256;

const BACKLOG: i32 = 128;

/// The most connections that are closed while clients race for the last place in the backlog.
const RACES_MAX: usize = 4096;

/// The pause after a failed accept(2), as when the process has no descriptor left.
const PAUSE: Duration = Duration::from_millis(100);

/// The time without a request for which a suspension waits, and its longest wait. A proxy lists the containers, inspects each, and
/// drops the routes of those whose inspection fails.
const QUIET: (Duration, Duration) = (Duration::from_millis(300), Duration::from_secs(3));

/// Answers the requests of one connection from a container.
pub type Handler = Arc<dyn Fn(ContainerId, UnixStream, LastRequest) -> BoxFuture<'static, ()> + Send + Sync>;

/// The time at which a request on a socket last began or was answered.
#[derive(Clone)]
pub struct LastRequest(Arc<Mutex<Instant>>);

impl LastRequest {
    pub fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Returns once there has been none for a while, or at `latest`.
    async fn quiet(&self, latest: Instant) {
        loop {
            let due = latest.min(*self.0.lock() + scaled(QUIET.0));
            if due <= Instant::now() {
                return;
            }
            sleep_until(due).await;
        }
    }
}

/// A site's sockets. Clones share them.
#[derive(Clone)]
pub struct ApiSockets {
    state: PathBuf,
    /// Dropping a sender ends its socket's task.
    open: Arc<Mutex<HashMap<ContainerId, mpsc::UnboundedSender<SuspendRequest>>>>,
    handler: watch::Sender<Option<Handler>>,
}

/// The channel on which a socket's task confirms that it has no connections.
type SuspendRequest = oneshot::Sender<Suspension>;

/// Keeps a socket without connections until it is dropped.
pub struct Suspension {
    _end: oneshot::Sender<()>,
}

impl std::fmt::Debug for ApiSockets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ApiSockets").finish_non_exhaustive()
    }
}

pub(crate) fn path(state: &Path, container: ContainerId) -> PathBuf {
    state.join(DIRECTORY).join(container.to_string())
}

impl ApiSockets {
    pub(crate) fn new(state: &Path) -> Self {
        Self { state: state.to_owned(), open: Arc::default(), handler: watch::Sender::new(None) }
    }

    /// Sets or removes the handler. Connections wait while there is none.
    pub fn set_handler(&self, handler: Option<Handler>) {
        self.handler.send_replace(handler);
    }

    /// The containers whose socket has a file.
    pub(crate) fn stored(&self) -> Vec<ContainerId> {
        let entries = fs::read_dir(self.state.join(DIRECTORY)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
    }

    /// Listens on a container's socket, unless this process does already.
    pub(crate) fn listen(&self, container: ContainerId) -> io::Result<()> {
        if let Entry::Vacant(place) = self.open.lock().entry(container) {
            let (socket, (sender, requests)) = (Socket::bind(&self.state, container)?, mpsc::unbounded_channel());
            tokio::spawn(socket.serve(self.handler.subscribe(), requests));
            place.insert(sender);
        }
        Ok(())
    }

    pub(crate) fn remove(&self, container: ContainerId) {
        self.open.lock().remove(&container);
        let file = path(&self.state, container);
        [file.with_extension(SPARE), file].iter().for_each(|file| drop(fs::remove_file(file)));
    }

    /// Closes the connections to these containers' sockets. New clients wait, or get `EAGAIN`, until the result is dropped.
    pub(crate) async fn suspend(&self, containers: Vec<ContainerId>) -> Vec<Suspension> {
        let mut suspensions = Vec::new();
        for container in containers {
            let (request, confirmed) = oneshot::channel();
            drop(self.open.lock().get(&container).map(|socket| socket.send(request)));
            suspensions.extend(confirmed.await);
        }
        suspensions
    }

    /// Mounts a container's present socket at `target`, in place of an earlier one, in the mount namespace of `pid`. Blocks.
    ///
    /// The container decides where `target` leads. So each step acts on a descriptor, and only a socket is ever unmounted.
    pub(crate) fn remount(&self, container: ContainerId, pid: u32, target: &str) -> io::Result<()> {
        let (source, namespace) = (path(&self.state, container), File::open(format!("/proc/{pid}/ns/mnt"))?);
        let (wanted, descriptors) = (source.metadata()?, File::open("/proc/self/fd")?);
        let tree = mount::open_tree(CWD, &source, OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC)?;
        let open = || File::options().read(true).custom_flags(nix::libc::O_PATH).open(target);
        let inside = || {
            unshare(CloneFlags::CLONE_FS)?;
            setns(&namespace, CloneFlags::CLONE_NEWNS)?;
            // From here on a descriptor's number is a path to its file.
            rustix::process::fchdir(&descriptors)?;
            let earlier = open()?;
            let found = earlier.metadata()?;
            if (found.dev(), found.ino()) == (wanted.dev(), wanted.ino()) {
                return Ok(());
            }
            // A site that was killed after this step has left the empty file below the mount.
            if found.file_type().is_socket() {
                mount::unmount(earlier.as_raw_fd().to_string(), UnmountFlags::DETACH)?;
            }
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
            mount::move_mount(&tree, "", open()?, "", flags)?;
            let mounted = tree.as_raw_fd().to_string();
            mount::mount_change(&mounted, MountPropagationFlags::PRIVATE)?;
            Ok(mount::mount_remount(&mounted, MountFlags::BIND | MountFlags::RDONLY, "")?)
        };
        // On a new thread, which never leaves the namespace.
        std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// One container's listener.
struct Socket {
    container: ContainerId,
    listener: UnixListener,
    /// The socket is named through this descriptor, because the path of a UNIX socket has at most 107 bytes.
    directory: File,
}

impl Socket {
    /// Replaces the file in one step: Docker would create a directory in the place of a missing one.
    fn bind(state: &Path, container: ContainerId) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(state.join(DIRECTORY))?;
        let directory = File::open(state.join(DIRECTORY))?;
        let file = Self::file(&directory, container);
        let spare = file.with_extension(SPARE);
        drop(godwit_os::disk::remove_tree(&spare).or_else(|_| fs::remove_file(&spare)));
        let listener = UnixListener::bind(&spare)?;
        // The container may run as any user, and only root can enter the directory.
        fs::set_permissions(&spare, Permissions::from_mode(0o666))?;
        let flags = if file.exists() { RenameFlags::EXCHANGE } else { RenameFlags::empty() };
        renameat_with(CWD, &spare, CWD, &file, flags)?;
        directory.sync_all()?;
        Ok(Self { container, listener, directory })
    }

    fn file(directory: &File, container: ContainerId) -> PathBuf {
        format!("/proc/self/fd/{}/{container}", directory.as_raw_fd()).into()
    }

    async fn serve(
        self,
        handler: watch::Receiver<Option<Handler>>,
        mut requests: mpsc::UnboundedReceiver<SuspendRequest>,
    ) {
        let (container, mut connections, mut asked) = (self.container, JoinSet::new(), None);
        let last = LastRequest(Arc::new(Mutex::new(Instant::now())));
        loop {
            let latest = asked.as_ref().map(|(_, latest)| *latest);
            tokio::select! {
                biased;
                request = requests.recv(), if latest.is_none() => {
                    let Some(request) = request else { return };
                    asked = Some((request, Instant::now() + scaled(QUIET.1)));
                }
                Some(()) = OptionFuture::from(latest.map(|latest| last.quiet(latest))) => {
                    connections.shutdown().await;
                    if let Some((request, _)) = asked.take() {
                        self.stay_suspended(request).await;
                    }
                }
                Some(_) = connections.join_next() => {}
                accepted = self.listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                    Ok((stream, _)) => drop(connections.spawn(answer(handler.clone(), container, stream, last.clone()))),
                    Err(_) => sleep(PAUSE).await,
                },
            }
        }
    }

    async fn stay_suspended(&self, request: SuspendRequest) {
        let (container, filler, (end, ended)) = (self.container, self.fill_backlog(), oneshot::channel());
        if let Err(error) = &filler {
            tracing::warn!(%container, %error, "cannot keep a container from its Docker API: its dump may fail");
        }
        drop(request.send(Suspension { _end: end }));
        let _ = ended.await;
        if let Err(error) = net::listen(&self.listener, BACKLOG) {
            tracing::warn!(%container, %error, "cannot restore the backlog of a container's Docker API");
        }
    }

    /// Shortens the backlog to one place, and takes that. A listener cannot refuse connections for a while in any other way.
    fn fill_backlog(&self) -> io::Result<OwnedFd> {
        let address = SocketAddrUnix::new(Self::file(&self.directory, self.container))?;
        let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
        let filler = net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        net::listen(&self.listener, 0)?;
        for _ in 0..RACES_MAX {
            match net::connect(&filler, &address) {
                Err(Errno::AGAIN) => drop(net::accept_with(&self.listener, flags)),
                connected => return Ok(connected.map(|()| filler)?),
            }
        }
        Err(io::Error::other("it connects without a pause"))
    }
}

async fn answer(
    mut handler: watch::Receiver<Option<Handler>>,
    container: ContainerId,
    stream: UnixStream,
    last: LastRequest,
) {
    let found = handler.wait_for(Option::is_some).await.ok().and_then(|handler| handler.clone());
    if let Some(handler) = found {
        handler(container, stream, last).await;
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_suspended_socket_has_no_connection_and_takes_none() {
        let (state, container) = (tempfile::tempdir().unwrap(), ContainerId([1; 16]));
        let (sockets, file) = (ApiSockets::new(state.path()), path(state.path(), container));
        sockets.set_handler(Some(Arc::new(|_, mut stream, _| {
            Box::pin(async move {
                drop(stream.write_u8(7).await);
                drop(stream.read_u8().await);
            })
        })));
        sockets.listen(container).unwrap();
        let mut accepted = UnixStream::connect(&file).await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), 7);
        // The task finds the socket quiet, and the request before this connection.
        sleep(scaled(QUIET.0)).await;
        let mut waiting = std::os::unix::net::UnixStream::connect(&file).unwrap();
        let suspension = sockets.suspend(vec![container, ContainerId([2; 16])]).await;
        assert!(accepted.read_u8().await.is_err());
        assert_eq!(io::Read::read(&mut waiting, &mut [0]).unwrap(), 0);
        assert_eq!(UnixStream::connect(&file).await.unwrap_err().kind(), io::ErrorKind::WouldBlock);

        drop(suspension);
        let connected = tokio::task::spawn_blocking(|| {
            io::Read::read(&mut std::os::unix::net::UnixStream::connect(file).unwrap(), &mut [0]).unwrap()
        });
        assert_eq!(connected.await.unwrap(), 1);
        sockets.remove(container);
        assert_eq!(sockets.stored(), []);
    }

    #[tokio::test]
    async fn a_link_in_the_sockets_place_unmounts_nothing() {
        let (state, container) = (tempfile::tempdir().unwrap(), ContainerId([1; 16]));
        let sockets = ApiSockets::new(state.path());
        sockets.listen(container).unwrap();
        let script = "mkdir guard; mount -t tmpfs none guard; touch guard/kept; ln -s guard link; echo; read -r _";
        let mut holder = tokio::process::Command::new("unshare");
        holder.args(["--mount", "sh", "-ec", script]).current_dir(state.path()).kill_on_drop(true);
        let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_u8().await.unwrap();
        let (pid, directory) = (holder.id().unwrap(), state.path().display());
        assert!(sockets.remount(container, pid, &format!("{directory}/link")).is_err());
        assert!(Path::new(&format!("/proc/{pid}/root{directory}/guard/kept")).exists());
    }
}
