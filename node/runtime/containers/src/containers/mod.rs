//! Manages the mesh's containers on this site, over any [`Engine`]: their lifecycle, both sides of a migration, and their routes.

mod api_sockets;
mod baseline;
mod checkpoint_dir;
mod config_files;
mod converge;
mod devices;
mod disk_use;
mod evict;
mod exec;
mod fence;
mod file_move;
mod file_roots;
mod freeze;
mod from_backup;
mod frozen_flag;
mod fs_group;
mod gate;
pub(super) mod group;
mod hooks;
mod images;
pub mod job;
mod kept_volumes;
mod lifecycle;
mod lost_memory;
mod name_servers;
pub(crate) mod needs;
mod operations;
mod pending_start;
pub mod pod;
pub mod port_book;
mod postcopy;
mod receive_memory;
mod recover;
mod release_mark;
mod restore;
mod save;
mod sleep;
mod source;
mod spec_dir;
mod staged_volumes;
mod stopped;
mod takeover;
mod target;
#[cfg(test)]
mod testing;
mod tmpfs;
mod update;
mod volume_dirs;
mod warm;
mod work;

use std::collections::{HashMap, HashSet};
use std::fs;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::gate::gate_key;
pub use baseline::Baselines;
pub use devices::DeviceOps;
pub(crate) use disk_use::ProjectLookup;
pub use disk_use::{ContainerFiles, DiskOps, ProcessTable};
pub use evict::{EVICTED, evicted_volume, recently_evicted, set_aside_checkpoint};
pub use file_move::{FilePlan, SleepPlan};
pub use freeze::SPACE as CHECKPOINT_SPACE;
use godwit_checkpoint::criu::Criu;
use godwit_checkpoint::inventory::Terms;
use godwit_checkpoint::precopy;
use godwit_dataplane::Routes;
use godwit_os::deadline::scaled;
use godwit_protocol::{Address, ContainerId, Millis};
pub use kept_volumes::{
    KEPT, keep_unnamed_volumes, kept_name, kept_volumes_dir, merge_kept_volumes, sweep_kept_volumes,
};
pub use name_servers::NameServers;
use parking_lot::{Mutex, MutexGuard};
use pending_start::PendingStarts;
pub use sleep::{Sleep, SleepOps, Sleepers, Stuck};
use source::Precopy;
pub use spec_dir::{read_terms, write_terms};
pub use staged_volumes::stage_volumes;
pub use update::{UpdateIntent, UpdateJournal, UpdateOps, UpdatePhase, UpdateStep};

use super::admission::Gate;
use super::api_socket::ApiSockets;
use super::blocking::{QUICK, SLOW, within};
pub use super::config::Config;
use super::config::EngineKind;
use super::engine::{Container, Engine};
use super::exec::Pauses;
use super::image::book::ImageBook;
use super::migration::file_sync::{Incoming, Outgoing};
use super::migration::process::Init;
use super::migration::warm::WarmStore;
use super::migration::work_dir::WorkDir;
use super::{Error, ErrorKind};

/// The containers that an engine has.
pub struct Containers {
    kind: EngineKind,
    engine: Arc<dyn Engine>,
    config: Config,
    routes: Routes,
    pending_starts: PendingStarts,
    /// Pre-copies from this site, running or finished.
    precopies: Mutex<HashMap<ContainerId, Precopy>>,
    /// Pre-copies to this site that began before their container's start was pending.
    early_precopies: Mutex<HashMap<ContainerId, precopy::Receiver>>,
    /// Files of containers that leave, kept up to date at their targets.
    outgoing: Mutex<HashMap<ContainerId, Outgoing>>,
    /// The terms with the last target of each container that was described.
    terms: Mutex<HashMap<ContainerId, Terms>>,
    /// Files of containers that arrive.
    incoming: Mutex<HashMap<ContainerId, Incoming>>,
    /// Processor time of each container at the last question.
    cpu_samples: Mutex<HashMap<ContainerId, (Instant, Duration)>>,
    /// Addresses that the ledger places here, and whose packets are held for a frozen container.
    held_addresses: Mutex<HashSet<Address>>,
    /// Pages and files of containers that may come here again.
    warm: WarmStore,
    /// Absent outside a site, where the caller is root.
    gate: Option<Gate>,
    projects: ProjectLookup,
    image_book: ImageBook,
    baselines: Arc<Baselines>,
    fences: fence::Fences,
    sleepers: Sleepers,
    sessions: Pauses,
    api_sockets: ApiSockets,
    /// The first process of each container that has asked its own name servers.
    inits: Mutex<HashMap<ContainerId, Init>>,
    devices: devices::DeviceState,
    hooks: hooks::Hooks,
    /// Absent outside a site.
    ports: Option<Arc<port_book::PortBook>>,
    /// The containers that this site is taking over, each with the directory of its image.
    takeovers: Mutex<HashMap<ContainerId, PathBuf>>,
}

impl std::fmt::Debug for Containers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Containers").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Containers {
    /// Those of an engine that `connect` finds and makes ready.
    ///
    /// # Errors
    /// What `connect` says; [`ErrorKind::Network`] without the kernel's routes.
    pub async fn open(
        kind: EngineKind,
        config: Config,
        connect: impl Future<Output = Result<Arc<dyn Engine>, ErrorKind>>,
    ) -> Result<Self, Error> {
        within("connect to the engine", None, SLOW, async {
            fs::create_dir_all(&config.state).map_err(ErrorKind::io("create", &config.state))?;
            // First, because this is repeated every second while the engine is away.
            let engine = connect.await?;
            let routes = Routes::open(config.range)?.with_firewall(&config.firewall).with_tunnel(&config.tunnel).await;
            let (precopies, cpu_samples) = (Mutex::default(), Mutex::default());
            let (outgoing, incoming) = (Mutex::default(), Mutex::default());
            // At startup, and not during the first migration's downtime. `doctor` says what is wrong, if anything is.
            let criu = Criu::at(&config.criu);
            drop(tokio::task::spawn_blocking(move || criu.look_at_kernel(Instant::now() + scaled(QUICK))));
            let run = config.run.clone();
            tokio::task::spawn_blocking(move || super::exec::end_leftovers(&run)).await?;
            let (held_addresses, fences) = (Mutex::default(), fence::Fences::new(&config.run));
            let containers = Self {
                sleepers: Sleepers::open(&config),
                api_sockets: ApiSockets::new(&config.state),
                inits: Mutex::default(),
                kind,
                engine,
                config,
                routes,
                pending_starts: PendingStarts::default(),
                precopies,
                early_precopies: Mutex::default(),
                outgoing,
                incoming,
                cpu_samples,
                held_addresses,
                warm: WarmStore::default(),
                gate: None,
                projects: Default::default(),
                image_book: ImageBook::default(),
                baselines: Default::default(),
                fences,
                sessions: Pauses::default(),
                devices: Default::default(),
                hooks: Default::default(),
                ports: None,
                takeovers: Mutex::default(),
                terms: Mutex::default(),
            };
            containers.complete_flags().await;
            containers.unpause_all().await;
            if let Err(cause) = containers.adopt_gpus().await {
                tracing::warn!(%cause, "cannot note the GPUs of earlier containers: their use is not attributed to them");
            }
            Ok(containers)
        })
        .await
    }

    pub(super) fn with_gate(self, gate: Option<Gate>) -> Self {
        // Only a site maintains LAN addresses. `godwit teardown` would set them up again.
        if gate.is_some() {
            self.routes.adopt_lan_addresses(&self.config.run);
        }
        Self { gate, ..self }
    }

    fn agreed(&self) -> MutexGuard<'_, HashMap<ContainerId, Terms>> {
        self.terms.lock()
    }

    /// The terms under which a container leaves.
    fn terms_of(&self, container: ContainerId) -> Terms {
        self.agreed().get(&container).copied().unwrap_or(Terms::UNPATCHED)
    }

    fn work_dir(&self, container: ContainerId) -> WorkDir {
        WorkDir::of(&self.config.run, container)
    }

    fn precopies(&self) -> MutexGuard<'_, HashMap<ContainerId, Precopy>> {
        self.precopies.lock()
    }

    fn early_precopies(&self) -> MutexGuard<'_, HashMap<ContainerId, precopy::Receiver>> {
        self.early_precopies.lock()
    }

    fn outgoing(&self) -> MutexGuard<'_, HashMap<ContainerId, Outgoing>> {
        self.outgoing.lock()
    }

    fn incoming(&self) -> MutexGuard<'_, HashMap<ContainerId, Incoming>> {
        self.incoming.lock()
    }

    fn held_addresses(&self) -> MutexGuard<'_, HashSet<Address>> {
        self.held_addresses.lock()
    }

    /// The engine's container with this id in the mesh, if there is one.
    async fn find(&self, container: ContainerId) -> Result<Option<Container>, ErrorKind> {
        // The engine would not answer before it has started it.
        if let Some(entering) = Container::read_awaited(&self.work_dir(container))? {
            return Ok(Some(entering));
        }
        let Some((_, id)) = self.engine.ids(Some(container)).await?.into_iter().next() else { return Ok(None) };
        match self.inspect_or_note(container, &id).await {
            Ok(found) => Ok(Some(found)),
            Err(ErrorKind::Absent) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn expect(&self, container: ContainerId) -> Result<Container, ErrorKind> {
        self.find(container).await?.ok_or(ErrorKind::Absent)
    }
}

fn millis(since: Instant) -> Millis {
    Millis(since.elapsed().as_millis().try_into().unwrap_or(u64::MAX))
}
