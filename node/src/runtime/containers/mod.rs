//! The mesh's containers on this site, whatever engine has them: what is asked for, what moves in ([`target`]) and out
//! ([`source`]), and where their packets go. An [`Engine`] does what only it can.

mod checkpoint_dir;
mod lifecycle;
mod source;
mod target;
#[cfg(test)]
mod testing;

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::future::Future;
use std::io::{self, Read};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use godwit_checkpoint::criu::Criu;
use godwit_deadline::scaled;
use godwit_protocol::container::Mode;
use godwit_protocol::{Address, ContainerId, ImageId, MeshId, Millis};
use serde::de::DeserializeOwned;

use super::engine::{Container, Engine};
use super::lazy::EngineKind;
use super::migration::file_sync::{Incoming, Outgoing};
use super::migration::work_dir::Place;
use super::network::tunnel::Tunnel;
use super::network::{NextHop, Range, Routes};
use super::{
    Answer, Check, Deploy, Deployed, Description, Error, ErrorKind, Filled, Frozen, Layered, ListedContainer,
    LogStream, Logs, Resumed, Runtime, Spec, State, Usage, doctor,
};
use source::Ahead;
pub(crate) use source::SPACE as CHECKPOINT_SPACE;
use target::Entrance;

/// What the engine knows by heart: longer and it hangs.
const QUICK: Duration = Duration::from_secs(20);
/// Creating a container or asking it to end, on a busy machine with a slow disk.
const SLOW: Duration = Duration::from_secs(120);
/// An image of 10 GB over a link of 50 Mbit/s takes half an hour.
pub(super) const TRANSFER: Duration = Duration::from_secs(3600);
/// Capturing or restoring 16 GB at 30 MB/s, the slowest disk worth an edge site.
const MOVE: Duration = Duration::from_secs(600);

/// Where things are.
#[derive(Clone, Debug)]
pub struct Config {
    /// A folder on disk for what must be known after a restart of the machine.
    pub state: PathBuf,
    /// A folder in memory for what moves, with a short path: there are sockets in it.
    pub run: PathBuf,
    /// The CRIU program.
    pub criu: PathBuf,
    /// Which mesh's containers these are.
    pub mesh: MeshId,
    /// The mesh's container addresses.
    pub range: Range,
    /// To sites on other networks.
    pub tunnel: Tunnel,
}

/// The containers that an engine has.
pub struct Containers<E> {
    choice: EngineKind,
    engine: E,
    config: Config,
    routes: Routes,
    /// Containers that wait in our OCI runtime.
    entrances: Mutex<HashMap<ContainerId, Arc<Entrance>>>,
    /// Containers whose memory is sent ahead, or was.
    departures: Mutex<HashMap<ContainerId, Ahead>>,
    /// Files of containers that leave, kept up to date at their targets.
    outgoing: Mutex<HashMap<ContainerId, Outgoing>>,
    /// Files of containers that arrive.
    incoming: Mutex<HashMap<ContainerId, Incoming>>,
    /// Processor time of each container at the last question.
    before: Mutex<HashMap<ContainerId, (Instant, Duration)>>,
    /// Addresses that belong here by the ledger, and whose packets wait for a container that stands still.
    waited_for: Mutex<HashSet<Address>>,
}

impl<E> std::fmt::Debug for Containers<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Containers").field("config", &self.config).finish_non_exhaustive()
    }
}

impl<E: Engine> Containers<E> {
    /// Those of an engine that `connect` finds and makes ready.
    ///
    /// # Errors
    /// What `connect` says; [`ErrorKind::Network`] without the kernel's routes.
    pub async fn open(
        choice: EngineKind,
        config: Config,
        connect: impl Future<Output = Result<E, ErrorKind>>,
    ) -> Result<Self, Error> {
        within("connect to the engine", None, SLOW, async {
            fs::create_dir_all(&config.state).map_err(ErrorKind::io("make", &config.state))?;
            let routes = Routes::open(config.range)?.with_tunnel(&config.tunnel).await;
            let (entrances, departures, before) = (Mutex::default(), Mutex::default(), Mutex::default());
            let (outgoing, incoming) = (Mutex::default(), Mutex::default());
            let engine = connect.await?;
            // Now, and not while the first container that moves stands still. `doctor` says what is wrong, if anything is.
            let criu = Criu::at(&config.criu);
            drop(tokio::task::spawn_blocking(move || criu.look_at_kernel(Instant::now() + scaled(QUICK))));
            let waited_for = Mutex::default();
            let containers =
                Self { choice, engine, config, routes, entrances, departures, outgoing, incoming, before, waited_for };
            containers.complete_flags().await;
            Ok(containers)
        })
        .await
    }

    fn place(&self, container: ContainerId) -> Place {
        Place::of(&self.config.run, container)
    }

    fn entrances(&self) -> MutexGuard<'_, HashMap<ContainerId, Arc<Entrance>>> {
        self.entrances.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn departures(&self) -> MutexGuard<'_, HashMap<ContainerId, Ahead>> {
        self.departures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn outgoing(&self) -> MutexGuard<'_, HashMap<ContainerId, Outgoing>> {
        self.outgoing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn incoming(&self) -> MutexGuard<'_, HashMap<ContainerId, Incoming>> {
        self.incoming.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn waited_for(&self) -> MutexGuard<'_, HashSet<Address>> {
        self.waited_for.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Holds a flag for each container that is frozen.
    fn frozen(&self) -> PathBuf {
        self.config.state.join("frozen")
    }

    /// Says on disk that a container may run elsewhere.
    fn frozen_flag(&self, container: ContainerId) -> PathBuf {
        self.frozen().join(container.to_string())
    }

    /// Whether a container was frozen and has not run here since.
    fn is_frozen(&self, container: ContainerId) -> bool {
        self.frozen_flag(container).exists()
    }

    fn set_frozen(&self, container: ContainerId, frozen: bool) -> Result<(), ErrorKind> {
        let flag = self.frozen_flag(container);
        let folder = flag.parent().unwrap_or(&self.config.state);
        let set = || match frozen {
            true => {
                fs::create_dir_all(folder)?;
                File::create(&flag)?.sync_all()?;
                File::open(folder)?.sync_all()
            }
            false => match fs::remove_file(&flag) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
        };
        set().map_err(ErrorKind::io("mark", &flag))
    }

    /// Before a container stands still: its flag says whose packets wait from then on, also after a restart of godwit.
    fn mark_frozen(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        self.set_frozen(deploy.container, true)?;
        let flag = self.frozen_flag(deploy.container);
        // Not synced: a machine that restarts has lost the connections, too.
        fs::write(&flag, deploy.address.to_string()).map_err(ErrorKind::io("mark", &flag))
    }

    /// The address in a frozen container's flag.
    fn marked(&self, container: ContainerId) -> Option<Address> {
        Some(Address(fs::read_to_string(self.frozen_flag(container)).ok()?.parse().ok()?))
    }

    /// Flags of earlier versions say no address.
    async fn complete_flags(&self) {
        for container in named_in(&self.frozen()) {
            if self.marked(container).is_none()
                && let Ok(Some(found)) = self.find(container).await
                && let Ok(spec) = found.spec()
                && let Err(cause) = self.mark_frozen(&spec.deploy)
            {
                tracing::warn!(%container, %cause, "packets reach it while it stands still");
            }
        }
    }

    /// Which way packets for an address go that belong there by the ledger. To a container that stands still here they do not: the
    /// kernel would acknowledge what no other copy will ever have. Whoever lets it go on lets them in.
    fn way(&self, address: Address, way: NextHop) -> NextHop {
        let enters = |container| {
            let entering = Container::entering(&self.place(container)).ok().flatten();
            let spec = entering.and_then(|found| found.spec().ok());
            spec.is_some_and(|spec| spec.deploy.address == address)
        };
        let stands = || {
            named_in(&self.frozen()).into_iter().any(|container| self.marked(container) == Some(address))
                // As `Place` has them.
                || named_in(&self.config.run.join("containers")).into_iter().any(enters)
        };
        let waits = way == NextHop::Here && stands();
        let mut waited_for = self.waited_for();
        if waits {
            waited_for.insert(address);
            return NextHop::Nowhere;
        }
        waited_for.remove(&address);
        way
    }

    /// The engine's container with this id in the mesh, if there is one.
    async fn find(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        // The engine would not answer before it has started it.
        if let Some(entering) = Container::entering(&self.place(container))? {
            return Ok(Some(entering));
        }
        let Some((_, id)) = self.engine.ids(Some(container)).await?.into_iter().next() else { return Ok(None) };
        match self.engine.inspect(&id).await {
            Ok(found) => Ok(Some(found)),
            Err(ErrorKind::Absent) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn expect(&self, container: ContainerId) -> Result<Container, ErrorKind> {
        self.find(container).await?.ok_or(ErrorKind::Absent)
    }
}

/// The containers that have something in a folder under their ids.
fn named_in(folder: &Path) -> Vec<ContainerId> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// An operation with a deadline and a name.
async fn within<T>(
    operation: &'static str,
    container: Option<ContainerId>,
    deadline: Duration,
    work: impl Future<Output = Result<T, ErrorKind>>,
) -> Result<T, Error> {
    let deadline = scaled(deadline);
    let result = tokio::time::timeout(deadline, work).await.unwrap_or(Err(ErrorKind::Deadline(deadline)));
    result.map_err(|cause| Error { operation, container, cause })
}

/// Files are read and written on threads of their own.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ErrorKind> + Send + 'static,
) -> Result<T, ErrorKind> {
    tokio::task::spawn_blocking(work).await?
}

/// As JSON, for a later life of this process or another site: whole or not at all, whenever this one ends.
pub(super) fn write_json(path: &Path, value: &impl serde::Serialize) -> Result<(), ErrorKind> {
    let beside = path.with_extension("new");
    let written = serde_json::to_vec(value).map_err(io::Error::from).and_then(|json| fs::write(&beside, json));
    written.and_then(|()| fs::rename(&beside, path)).map_err(ErrorKind::io("write", path))
}

/// What an earlier life of this process has written, if it has.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, ErrorKind> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)).map(Some).map_err(ErrorKind::io("read", path)),
    }
}

/// A file that another site has sent, unless it is longer than that: holes do not travel, so it may claim any length.
fn read_at_most(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(most + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > most { Err(io::ErrorKind::FileTooLarge.into()) } else { Ok(bytes) }
}

impl<E: Engine> Runtime for Containers<E> {
    fn deploy(&self, deploy: Deploy) -> Answer<'_, Deployed> {
        let container = deploy.container;
        Box::pin(within("deploy", Some(container), TRANSFER, self.deploy_new(deploy)))
    }

    fn list(&self) -> Answer<'_, Vec<ListedContainer>> {
        Box::pin(within("list containers", None, QUICK, self.list_found()))
    }

    fn state(&self, container: ContainerId) -> Answer<'_, State> {
        let state = async move { Ok(self.find(container).await?.map_or(State::Absent, |found| found.state)) };
        Box::pin(within("inspect", Some(container), QUICK, state))
    }

    fn start(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("start", Some(container), SLOW, self.start_anew(container)))
    }

    fn stop(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("stop", Some(container), SLOW, self.stop_found(container)))
    }

    fn remove(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("remove", Some(container), SLOW, self.remove_for_good(container)))
    }

    fn logs(&self, container: ContainerId, logs: Logs) -> Answer<'_, LogStream> {
        Box::pin(within("read the logs of", Some(container), QUICK, self.log_stream(container, logs)))
    }

    fn usage(&self) -> Answer<'_, Vec<Usage>> {
        Box::pin(within("measure containers", None, QUICK, self.usage_of_all()))
    }

    fn describe(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Description> {
        Box::pin(within("describe", Some(container), SLOW, self.describe_into(container, dir)))
    }

    fn image_present(&self, image: ImageId) -> Answer<'_, bool> {
        Box::pin(within("look for an image", None, QUICK, self.engine.has_image(image)))
    }

    fn images(&self) -> Answer<'_, Vec<Layered>> {
        Box::pin(within("list images", None, SLOW, self.engine.images()))
    }

    fn save_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("save an image", None, TRANSFER, self.engine.save_image(image, dir)))
    }

    fn load_image(&self, image: ImageId, dir: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("load an image", None, TRANSFER, self.engine.load_image(image, dir)))
    }

    fn add_image(&self, archive: PathBuf, name: Option<String>) -> Answer<'_, (ImageId, Vec<String>)> {
        Box::pin(within("load an image", None, TRANSFER, self.engine.add_image(archive, name)))
    }

    fn prepare(&self, container: ContainerId, dir: PathBuf, files: PathBuf) -> Answer<'_, Spec> {
        Box::pin(within("prepare", Some(container), TRANSFER, self.prepare_from(container, dir, files)))
    }

    fn files(&self, container: ContainerId) -> Answer<'_, UnixStream> {
        Box::pin(within("send the files of", Some(container), QUICK, self.files_of(container)))
    }

    fn freeze(&self, container: ContainerId, dir: PathBuf) -> Answer<'_, Frozen> {
        Box::pin(within("freeze", Some(container), MOVE, self.freeze_into(container, dir)))
    }

    fn left(&self, container: ContainerId) -> Answer<'_, Option<Millis>> {
        Box::pin(std::future::ready(Ok(self.left_of(container))))
    }

    fn ahead(&self, container: ContainerId, mode: Mode) -> Answer<'_, UnixStream> {
        Box::pin(within("send the memory of", Some(container), QUICK, self.ahead_of(container, mode)))
    }

    fn receive(&self, container: ContainerId, source: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("receive the memory of", Some(container), TRANSFER, self.receive_from(container, source)))
    }

    fn pages(&self, container: ContainerId) -> Answer<'_, UnixStream> {
        Box::pin(within("serve the memory of", Some(container), QUICK, self.pages_of(container)))
    }

    fn restore(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, ()> {
        Box::pin(within("restore", Some(container), MOVE, self.restore_from(container, dir, pages)))
    }

    fn resume(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Resumed> {
        Box::pin(within("resume", Some(container), MOVE, self.resume_from(container, dir, pages)))
    }

    fn fill(&self, container: ContainerId, dir: PathBuf, pages: PathBuf) -> Answer<'_, Filled> {
        // Its source may be silent for days. Whoever gave up and asked again would find somebody at work on it.
        Box::pin(within("fill", Some(container), Duration::MAX, self.fill_from(container, dir, pages)))
    }

    fn thaw(&self, container: ContainerId) -> Answer<'_, Resumed> {
        Box::pin(within("thaw", Some(container), MOVE, self.thaw_from(container)))
    }

    fn discard(&self, container: ContainerId, elsewhere: bool) -> Answer<'_, ()> {
        Box::pin(within("discard", Some(container), SLOW, self.discard_entered(container, elsewhere)))
    }

    fn release(&self, container: ContainerId) -> Answer<'_, ()> {
        Box::pin(within("release", Some(container), SLOW, self.release_ended(container)))
    }

    fn route(&self, address: Address, way: NextHop) -> Answer<'_, ()> {
        Box::pin(within("route", None, QUICK, self.routes.set_by(address, move || self.way(address, way))))
    }

    fn checks(&self) -> BoxFuture<'_, Vec<Check>> {
        Box::pin(doctor::checks(&self.choice, &self.config.criu, &self.config.state))
    }
}

#[cfg(test)]
mod tests {
    use super::testing::containers;
    use super::*;
    use crate::runtime::spec::tests::spec;

    #[tokio::test]
    async fn packets_for_a_frozen_container_wait_until_it_goes_on_and_no_others_do() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let deploy = spec().deploy;
        let way = |way| containers.way(deploy.address, way);
        assert_eq!(way(NextHop::Here), NextHop::Here);
        containers.mark_frozen(&deploy).unwrap();
        assert_eq!((way(NextHop::Here), way(NextHop::Tunnel)), (NextHop::Nowhere, NextHop::Tunnel));
        assert_eq!(containers.way(Address([10, 50, 0, 11].into()), NextHop::Here), NextHop::Here);
        containers.set_frozen(deploy.container, false).unwrap();
        assert_eq!(way(NextHop::Here), NextHop::Here);
    }

    #[tokio::test]
    async fn packets_wait_for_a_container_that_an_earlier_version_has_frozen() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let deploy = spec().deploy;
        containers.set_frozen(deploy.container, true).unwrap();
        assert_eq!(containers.marked(deploy.container), None);
        containers.complete_flags().await;
        assert_eq!(containers.way(deploy.address, NextHop::Here), NextHop::Nowhere);
    }

    #[tokio::test]
    async fn packets_wait_for_a_container_that_came_and_may_not_run_yet() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Prepared);
        let deploy = spec().deploy;
        let place = containers.place(deploy.container);
        place.make().unwrap();
        let awaited = place.root().join(godwit_oci::AWAITED);
        write_json(&awaited, &containers.engine.found).unwrap();
        assert_eq!(containers.way(deploy.address, NextHop::Here), NextHop::Nowhere);
        fs::remove_file(awaited).unwrap();
        assert_eq!(containers.way(deploy.address, NextHop::Here), NextHop::Here);
    }
}
