//! Connects to the container engine on first use, because it may start after the site, or be restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use godwit_dataplane::{Firewall, NextHop, PacketSink, veth};
use godwit_kube::lifecycle::Handler;
use godwit_oci::fence::Deadline;
use godwit_protocol::capacity::Platform;
use godwit_protocol::container::Mode;
use godwit_protocol::device::HostDevices;
use godwit_protocol::machine::ProcessNeeds;
use godwit_protocol::site::{FileFootprint, Observation};
use godwit_protocol::{Address, ContainerId, Hash, ImageId, MilliCpu, Millis, Time};
use tokio::sync::{Mutex, Notify};
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::admission::Gate;
use super::api_socket::ApiSockets;
use super::blocking::{QUICK, within};
use super::config::{Config, EngineKind};
use super::containers::job::JobLogs;
use super::containers::needs::NeedsBook;
use super::containers::pod::{PodOps, PodRun, PodRuns, Verdict};
use super::containers::port_book::{BookedPort, PortBook, PortConflict, PortOps, PortOwners, WantedPorts};
use super::containers::{
    Baselines, ContainerFiles, Containers, DeviceOps, DiskOps, NameServers, ProjectLookup, SleepOps, Sleepers,
    UpdateOps, UpdateStep,
};
use super::engine::Engine;
use super::engine::docker::DockerRuntime;
use super::engine::kubernetes::Kubernetes;
use super::engine::runc::Runc;
use super::exec::{ExecSession, ExecSpec};
use super::image::book::ImageBook;
use super::migration::saved::{Saved, Saver, Unpacked};
use super::migration::warm::WarmStore;
use super::traits::{
    ContainerDetails, ExitDetails, GroupStep, ImageOps, LifecycleOps, MemberPaths, MigrationOps, NetworkOps,
    ProtectionOps, StateOps,
};
use super::{
    Answer, Check, Deploy, Deployed, Description, Error, ErrorKind, Filled, Frozen, Layered, ListedContainer,
    LogStream, Logs, Movability, NamedImage, Port, Resumed, Spec, State, Usage, doctor,
};

/// A runtime that connects to its engine on first use.
#[derive(Debug)]
pub struct LazyRuntime {
    kind: EngineKind,
    config: Config,
    engine: Mutex<Option<Arc<Containers>>>,
    /// Notified once, when the engine has set up the network.
    connected: Notify,
    /// What was asked for while there was no engine to make the network that routes lead to.
    next_hops: Mutex<BTreeMap<Address, NextHop>>,
    pub warm: WarmStore,
    gate: Option<Gate>,
    pub projects: ProjectLookup,
    pub image_book: ImageBook,
    pub sleepers: Sleepers,
    pub baselines: Arc<Baselines>,
    pub api_sockets: ApiSockets,
    ports: OnceLock<Arc<PortBook>>,
    tasks: OnceLock<[AbortOnDropHandle<()>; 3]>,
}

impl LazyRuntime {
    /// Connects with the first request.
    #[must_use]
    pub fn new(kind: EngineKind, config: Config) -> Self {
        Self {
            image_book: ImageBook::open(&config.state),
            sleepers: Sleepers::open(&config),
            api_sockets: ApiSockets::new(&config.state),
            kind,
            config,
            engine: Mutex::new(None),
            connected: Notify::new(),
            next_hops: Mutex::default(),
            warm: WarmStore::default(),
            gate: None,
            baselines: Arc::default(),
            ports: OnceLock::new(),
            tasks: OnceLock::new(),
            projects: ProjectLookup::default(),
        }
    }

    /// Keeps warm copies in this store. Without one, none are kept.
    #[must_use]
    pub fn with_warm(self, warm: WarmStore) -> Self {
        Self { warm, ..self }
    }

    /// Creates only the containers that this gate has admitted.
    pub fn with_gate(self, gate: Gate) -> Self {
        Self { gate: Some(gate), ..self }
    }

    /// Opens a site's book of ports, and reserves those that it lists. Precedes the first request.
    pub fn open_port_book(&self, owners: impl PortOwners + 'static) {
        self.ports.get_or_init(|| Arc::new(PortBook::open(&self.config, Box::new(owners))));
    }

    /// Keeps the bridge and the site's firewall rules in place, from the first connection to the engine on. Never returns.
    pub async fn keep_firewall_open(self: Arc<Self>) {
        self.connected.notified().await;
        tokio::join!(self.firewall().keep(), veth::keep(self.firewall()));
    }

    pub const fn firewall(&self) -> &Firewall {
        &self.config.firewall
    }

    /// The containers whose `after-move` hook has failed, each with a clause that says how.
    pub fn failing_hooks(&self) -> Vec<(ContainerId, String)> {
        self.config.failing_hooks()
    }

    /// Kills the containers that the death of their baseline's supervisor has left parked.
    pub fn end_unsupervised(&self) {
        NeedsBook(&self.config).end_unsupervised();
    }

    /// The records of needs of the containers that sleep here, that have a baseline, or that were restored here and still run.
    pub async fn process_needs(&self) -> BTreeMap<ContainerId, ProcessNeeds> {
        let mut records = NeedsBook(&self.config).records().await;
        for sleep in self.sleepers.all() {
            records.extend(sleep.members.iter().filter_map(|member| Some((member.container, member.needs.clone()?))));
        }
        records
    }

    /// The name servers of the container with this address, if it has its own.
    pub fn name_servers(&self, address: Ipv4Addr) -> Option<NameServers> {
        self.config.name_servers(address)
    }

    pub const fn job_logs(&self) -> JobLogs<'_> {
        JobLogs(&self.config)
    }

    pub const fn pod_runs(&self) -> PodRuns<'_> {
        PodRuns(&self.config)
    }

    async fn connect(&self) -> Result<Arc<dyn Engine>, ErrorKind> {
        let config = self.config.clone();
        Ok(match &self.kind {
            EngineKind::Docker(socket) => Arc::new(DockerRuntime::connect(socket.clone(), config).await?),
            EngineKind::Kubernetes(settings) => Arc::new(Kubernetes::connect(settings.as_ref().clone(), config).await?),
            EngineKind::Runc => Arc::new(Runc::connect(config).await?),
        })
    }

    async fn open(&self) -> Result<Arc<Containers>, Error> {
        let containers = Containers::open(self.kind.clone(), self.config.clone(), self.connect()).await?;
        let containers = Arc::new(
            containers
                .with_gate(self.gate.clone())
                .with_projects(&self.projects)
                .with_image_book(&self.image_book)
                .with_baselines(&self.baselines)
                .with_warm(self.warm.clone())
                .with_port_book(self.ports.get().cloned())
                .with_api_sockets(&self.api_sockets)
                .await
                .with_sleepers(&self.sleepers)
                .await,
        );
        self.tasks.get_or_init(|| {
            let hooks = tokio::spawn(Arc::clone(&containers).run_owed_hooks());
            let ports = tokio::spawn(Arc::clone(&containers).keep_port_book());
            [hooks, ports, tokio::spawn(Arc::clone(&containers).remount_api_sockets())].map(AbortOnDropHandle::new)
        });
        Ok(containers)
    }

    async fn get(&self) -> Result<Arc<Containers>, Error> {
        let mut engine = self.engine.lock().await;
        if let Some(engine) = engine.as_ref() {
            return Ok(Arc::clone(engine));
        }
        let connected = self.open().await?;
        info!(engine = ?self.kind, "connected to the container engine");
        for (address, next_hop) in self.next_hops.lock().await.iter() {
            if let Err(error) = connected.route(*address, *next_hop).await {
                warn!(%address, %error, "cannot set a route");
            }
        }
        *engine = Some(Arc::clone(&connected));
        self.connected.notify_one();
        Ok(connected)
    }
}

/// Forwards each call to the engine, connecting first if necessary.
macro_rules! delegate {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $answer:ty;)*) => {$(
        fn $name(&self, $($argument: $kind),*) -> Answer<'_, $answer> {
            Box::pin(async move { self.get().await?.$name($($argument),*).await })
        }
    )*};
}

impl StateOps for LazyRuntime {
    delegate! {
        state(container: ContainerId) -> State;
    }
}

impl LifecycleOps for LazyRuntime {
    delegate! {
        deploy(deploy: Deploy) -> Deployed;
        deploy_image(deploy: Deploy, image: ImageId) -> Deployed;
        image_named(reference: String) -> Option<ImageId>;
        salvage_volumes(container: ContainerId) -> ();
        exit_details(container: ContainerId) -> ExitDetails;
        exec(container: ContainerId, spec: ExecSpec) -> ExecSession;
        list() -> Vec<ListedContainer>;
        start(container: ContainerId) -> ();
        stop(container: ContainerId) -> ();
        remove(container: ContainerId) -> ();
        logs(container: ContainerId, logs: Logs) -> LogStream;
        usage() -> Vec<Usage>;
        inspect(container: ContainerId) -> Spec;
        details(container: ContainerId) -> ContainerDetails;
        socket_for(container: ContainerId, server: SocketAddr, is_tcp: bool) -> OwnedFd;
        movability(container: ContainerId, with_inventory: bool) -> Movability;
        census(container: ContainerId) -> Vec<Observation>;
        kept_volumes(scope: Hash) -> Vec<String>;
        remove_volume(scope: Hash, name: String) -> ();
    }

    fn checks(&self) -> BoxFuture<'_, Vec<Check>> {
        Box::pin(doctor::checks(&self.kind, &self.config.criu, &self.config.state))
    }
}

impl ImageOps for LazyRuntime {
    delegate! {
        image_present(image: ImageId) -> bool;
        image_has_volumes(image: ImageId) -> bool;
        obtain_image(reference: String) -> ImageId;
        obtain_anonymously(reference: String) -> ImageId;
        is_public(reference: String, image: ImageId) -> bool;
        images() -> Vec<Layered>;
        named_images() -> Vec<NamedImage>;
        save_image(image: ImageId, dir: PathBuf) -> ();
        load_image(image: ImageId, dir: PathBuf) -> ();
        add_image(archive: PathBuf, name: Option<String>) -> (ImageId, Vec<String>);
    }
}

impl MigrationOps for LazyRuntime {
    delegate! {
        describe(container: ContainerId, dir: PathBuf) -> Description;
        prepare(container: ContainerId, dir: PathBuf, files: PathBuf) -> Spec;
        expect_needs(container: ContainerId, needs: Option<ProcessNeeds>) -> ();
        files(container: ContainerId) -> UnixStream;
        send_precopy(container: ContainerId, mode: Mode) -> UnixStream;
        memory_progress(container: ContainerId) -> Option<(u64, u64)>;
        cpu_throttle(container: ContainerId) -> Option<MilliCpu>;
        begin_precopy(container: ContainerId, dir: PathBuf, source: PathBuf) -> ();
        receive_precopy(container: ContainerId, source: PathBuf) -> ();
        converge(container: ContainerId) -> Option<Millis>;
        freeze(container: ContainerId, dir: PathBuf) -> Frozen;
        pages(container: ContainerId) -> UnixStream;
        pages_unasked(container: ContainerId, bytes: u64) -> UnixStream;
        restore(container: ContainerId, dir: PathBuf, pages: PathBuf) -> ();
        resume(container: ContainerId, dir: PathBuf, pages: PathBuf) -> Resumed;
        await_postcopy(container: ContainerId, dir: PathBuf, pages: PathBuf) -> Filled;
        await_pages_here(container: ContainerId, dir: PathBuf, pages: PathBuf) -> Filled;
        note_source_lost(container: ContainerId) -> ();
        thaw(container: ContainerId) -> Resumed;
        discard(container: ContainerId, elsewhere: bool) -> ();
        release(container: ContainerId) -> ();
        group_step(step: GroupStep, members: Vec<MemberPaths>) -> Option<Frozen>;
    }
}

impl ProtectionOps for LazyRuntime {
    delegate! {
        fence(container: ContainerId, until: Deadline) -> ();
        gate(container: ContainerId, request: Option<crate::traits::GateRequest>) -> bool;
        while_paused(members: Vec<ContainerId>, work: crate::traits::PausedWork) -> ();
        unfence(container: ContainerId, present: bool) -> bool;
        suspend(container: ContainerId) -> ();
        save(container: ContainerId, saver: Saver, dir: PathBuf, with_memory: bool) -> Saved;
        recover(checkpoint: Arc<Unpacked>, former: Address, with_memory: bool) -> ();
        has_saved_files(members: Vec<ContainerId>, files: Hash, saved: Time) -> bool;
        save_stopped(container: ContainerId, saver: Saver, dir: PathBuf) -> Saved;
        recover_stopped(checkpoint: Arc<Unpacked>) -> ();
        create_restored(saved: Arc<Unpacked>, unnamed: Vec<(String, PathBuf)>) -> ();
        resume_restored(members: Vec<(Arc<Unpacked>, Address)>) -> ();
        exchange_volume(container: ContainerId, name: String, tree: PathBuf, aside: PathBuf) -> bool;
        copy_aside(container: ContainerId, to: PathBuf) -> ();
        evict(container: ContainerId) -> Option<PathBuf>;
        measure(container: ContainerId) -> Description;
        storage() -> Vec<PathBuf>;
        reserve_ports(deploy: Deploy) -> ();
        expect_takeover(container: ContainerId, image: PathBuf) -> ();
        release_standby(container: ContainerId) -> ();
    }
}

impl DiskOps for LazyRuntime {
    delegate! {
        container_files() -> Vec<ContainerFiles>;
        file_root(container: ContainerId, volume: Option<String>, path: PathBuf) -> (godwit_copy::FileRoot, PathBuf);
        pause_for_room(container: ContainerId) -> ();
        resume_with_room(container: ContainerId) -> bool;
        image_disk_size(image: ImageId) -> u64;
        remove_image(image: ImageId, name: Option<String>) -> ();
    }
}

impl DeviceOps for LazyRuntime {
    delegate! {
        host_devices() -> HostDevices;
        file_footprint(container: ContainerId) -> FileFootprint;
    }
}

impl PortOps for LazyRuntime {
    fn set_wanted_ports(&self, wanted: WantedPorts) -> Answer<'_, ()> {
        Box::pin(async move {
            let containers = self.get().await?;
            within("open the site's ports", None, QUICK, containers.set_wanted_ports(wanted)).await
        })
    }

    fn booked_ports(&self) -> Vec<BookedPort> {
        self.ports.get().map(|book| book.lines()).unwrap_or_default()
    }

    fn port_conflict(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict> {
        self.ports.get()?.conflict(container, port, addresses)
    }
}

impl SleepOps for LazyRuntime {
    delegate! {
        sleep(members: Vec<ContainerId>, platform: Platform, ends_at_boot: bool) -> ();
        wake(container: ContainerId, platform: Platform) -> ();
        make_ready(container: ContainerId, platform: Platform) -> ();
        make_unready(container: ContainerId) -> ();
        ready_sleepers() -> BTreeMap<ContainerId, bool>;
        awaited_addresses(most: Duration) -> BTreeSet<Address>;
        received_packets(container: ContainerId) -> Option<u64>;
        own_cpu_time(container: ContainerId) -> Option<Duration>;
        waiting_clients(container: ContainerId) -> Vec<SocketAddr>;
    }
}

impl UpdateOps for LazyRuntime {
    delegate! {
        update_step(container: ContainerId, step: UpdateStep) -> ();
        stored_spec(container: ContainerId) -> Spec;
        pull_image(reference: String) -> ImageId;
        image_built(image: ImageId) -> Option<String>;
        name_image(image: ImageId, name: String) -> ();
    }
}

impl PodOps for LazyRuntime {
    delegate! {
        start_in_turn(container: ContainerId, seen: PodRun) -> ();
        run_handler(container: ContainerId, handler: Handler, limit: Duration) -> Verdict;
        signal_member(container: ContainerId, kills: bool) -> ();
        timed_logs(container: ContainerId, logs: Logs) -> LogStream;
    }
}

impl NetworkOps for LazyRuntime {
    delegate! {
        send_ahead(address: Address, sink: PacketSink) -> ();
    }

    fn route(&self, address: Address, next_hop: NextHop) -> Answer<'_, ()> {
        Box::pin(async move {
            self.next_hops.lock().await.insert(address, next_hop);
            // Without an engine there is no network yet; the way is set when there is.
            match self.engine.lock().await.clone() {
                Some(engine) => engine.route(address, next_hop).await,
                None => Ok(()),
            }
        })
    }
}
