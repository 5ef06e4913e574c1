//! Starts a site: opens its files, builds the daemon's parts, starts the API and recovers the state machines.

mod api;
mod files;
mod port_owners;

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use anyhow::Context;
use ed25519_dalek::SigningKey;
use godwit_api::request::NOTICES_MAX;
use godwit_config::Config;
use godwit_config::storage::genesis;
use godwit_config::storage::layout::{ENGINE, HANDOFFS, IMAGES, ORIGINS, UPLOADS};
use godwit_containers::admission::Gate;
use godwit_containers::config::{Config as RuntimeConfig, EngineKind};
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::migration::warm::WarmStore;
use godwit_containers::monitor::machine::ThisMachine;
use godwit_containers::{Range, monitor};
use godwit_daemon_core::access::Access;
use godwit_daemon_core::activity::Claims;
use godwit_daemon_core::backups::Backups;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::disk::{DiskKeeper, DiskParts, open_reserve};
use godwit_daemon_core::failover::FailoverHost;
use godwit_daemon_core::failures::Failures;
use godwit_daemon_core::gossip::{first_sequence, software};
use godwit_daemon_core::handoff::image_store::Images;
use godwit_daemon_core::handoff::{Advance, Finished, HandoffDirs, Tasks};
use godwit_daemon_core::history::History;
use godwit_daemon_core::images::NamedImages;
use godwit_daemon_core::keeper::Keepers;
use godwit_daemon_core::lifecycle::{self, Lifecycle, LifecycleHost};
use godwit_daemon_core::loop_core::{Contact, LoopCore, Records, Step};
use godwit_daemon_core::mesh_clock::MeshClock;
use godwit_daemon_core::metrics::Metrics;
use godwit_daemon_core::power::Hooks;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::replica::Ledger;
use godwit_daemon_core::snapshot::Publisher;
use godwit_daemon_core::states::{States, Subscriptions};
use godwit_daemon_core::volumes::Volumes;
use godwit_daemon_routing::Routes;
use godwit_daemon_routing::names::NameService;
use godwit_daemon_routing::overlay::Packets;
use godwit_daemon_routing::tenants::Tenants;
use godwit_dataplane::firewall::{self, Firewall};
use godwit_dataplane::tunnel::Tunnel;
use godwit_ledger::author::Author;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::recover::Accepted;
use godwit_ledger::replica;
use godwit_ledger::state::Phase;
use godwit_net::{Endpoint, NetConfig, NetEvent, Protocol};
use godwit_options::clock::{BaseFile, now};
use godwit_protocol::capacity::Platform;
use godwit_protocol::handoff::Timeouts;
use godwit_protocol::record::trust::KeyReplacement;
use godwit_protocol::site::{Admission, Config as SiteConfig, Load, Site};
use godwit_protocol::version::Capabilities;
use godwit_protocol::{Millis, SiteId};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::api::{listen, serve_api};
use self::files::{Files, open_files, prepare_directories};
use super::backup_commands::BackupCommands;
use super::commands::{Commands, ExecSessions};
use super::deployments::Deployments;
use super::entry::EntryKeeper;
use super::entry::lan_names::LanNames;
use super::fleets::Fleets;
use super::host::{Calls, Host, Neighbours, Probes, Sources};
use super::membership::{Governance, Validator};
use super::reads::{self, Reads};
use super::reboot::Reboots;
use super::requests::{Backlog, Requests};
use super::revisions::Revisions;
use super::services::Services;
use super::{kubernetes, load};

/// A peer's gossip is stale after this many intervals: this site's own interval, or the default if that is longer.
const STALE_INTERVALS: u64 = 3;

/// The default gossip interval.
const USUAL_INTERVAL: Millis = Millis(5_000);

/// Builds and recovers a site. Also returns the task that serves the API.
pub(super) async fn start(mut config: Config) -> anyhow::Result<(Host, Sources, JoinHandle<()>)> {
    godwit_containers::systemd::watchdog::allow_transition();
    // First, so that containers' packets wait for the rest of the start instead of being dropped.
    let (tunnel, leaving) = Tunnel::new();
    tunnel.reattach();
    let founding = genesis::load(&config.genesis)?;
    prepare_directories(&config)?;
    let reserve = open_reserve(&config);
    let Files { mut ledger, key, operator, journal, journaled } = open_files(&config, &founding)?;
    config.operators.iter_mut().for_each(|key| *key = KeyReplacement::follow(&operator.replaced, *key));
    let own_operator = operator.mandate.as_ref().map(|mandate| mandate.author);
    ledger.accept(Accepted::new([], config.operators.iter().copied().chain(own_operator)));

    // Set up the engine and the load monitor.
    let engine = engine_config(&config, &founding, tunnel.clone());
    let (range, warm) = (engine.range, WarmStore::new(config.warm));
    let node = kubernetes::Node::open(&config.engine).await?;
    let gate = Gate::new(config.admission.clone());
    let runtime =
        Arc::new(LazyRuntime::new(config.engine.clone(), engine).with_warm(warm.clone()).with_gate(gate.clone()));
    let (me, exemptions) =
        (SiteId::from(key.verifying_key()), godwit_daemon_core::failover::stored_exemptions(&config.data_dir));
    let inherited = godwit_daemon_core::admission::Inherited::open(&config, ledger.state(), me)
        .context("write to the data directory")?;
    godwit_daemon_core::lan::fence_sleepers(&config.run_dir, ledger.state(), &runtime.sleepers, &exemptions)
        .context("fence the LAN addresses of protected sleepers")?;
    tokio::spawn(Arc::clone(&runtime).keep_firewall_open());
    let measured = monitor::watch(monitor::Scope::Auto).await.context("start the load monitor")?;
    let ThisMachine { platform, traits, terms } = ThisMachine::with(&config.criu).await.running_pods(node.is_some());
    let site_config = site_config(&config, &founding, me, platform).await;

    // Start the network, and the parts that depend on it.
    let (net, heard) = start_endpoint(&config, &founding, &key)?;
    let failover_events = net.failover_events();
    let notices = broadcast::Sender::new(NOTICES_MAX);
    let shared_state = watch::Sender::new(ledger.state().clone());
    let base_file = BaseFile::new(&config.run_dir, &founding.mesh());
    let mesh_clock = MeshClock::start(&net, shared_state.subscribe(), base_file);
    let (metrics, stopping) = (Metrics::default(), CancellationToken::new());
    let is_rebuilding = !ledger.replica().has_its_past();
    let keepers = Keepers::new(
        metrics.keepers.clone(),
        stopping.clone(),
        &config.data_dir,
        is_rebuilding,
        godwit_daemon_core::keeper::explain,
    );
    let claims = Claims::new(runtime.clone());
    let disk_parts = |context: Weak<SiteContext>| DiskParts {
        me,
        warm: warm.clone(),
        claims: claims.clone(),
        runtime: runtime.clone(),
        ledger: shared_state.subscribe(),
        notices: notices.clone(),
        metrics: metrics.clone(),
        keepers: keepers.clone(),
        inherited: inherited.clone(),
        reserve,
        retention: Arc::clone(&ledger.retention),
        is_own: Box::new(move |home| {
            let context = context.upgrade()?;
            // A site without an operator cannot tell guests from its owner's containers, so only a chosen limit applies to them.
            let has_no_guests = context.own_operator().is_none() && !context.config.is_guest_disk_chosen;
            Some(has_no_guests || context.has_operator_of(home))
        }),
    };
    let context = Arc::new_cyclic(|context| SiteContext {
        sleep_troubles: Default::default(),
        awake_because: Default::default(),
        commit_waits: Default::default(),
        outdated_pods: Default::default(),
        waiting_revisions: godwit_daemon_core::waiting_revisions::WaitingRevisions::open(&config.data_dir),
        guest_images: godwit_daemon_core::context::GuestImages::open(runtime.clone(), &config),
        connections: watch::Sender::default(),
        lans: watch::Sender::default(),
        keepers: keepers.clone(),
        drain: godwit_daemon_core::drain_book::DrainBook::open(&config),
        disk: DiskKeeper::open(&config, disk_parts(context.clone())),
        retention: Arc::clone(&ledger.retention),
        me,
        key,
        operator,
        config,
        range,
        started: now(),
        net,
        mesh_clock,
        ledger: shared_state.subscribe(),
        runtime: runtime.clone(),
        gate,
        inherited: inherited.clone(),
        terms,
        notices: notices.clone(),
        metrics: metrics.clone(),
        claims: claims.clone(),
        balancing: Arc::default(),
        stopping,
    });
    runtime.open_port_book(port_owners::LedgerPortOwners {
        me,
        ledger: context.ledger.clone(),
        unsettled: context.unsettled(),
        access_port: context.config.access.listen.map(|listen| listen.port()),
    });
    let (server, states) = (godwit_chunks::Server::start(&context.net), States::default());
    let subscriptions = Subscriptions::start(&context.net, &states);
    let failures = Failures::start(&context.config.data_dir, &context.config.run_dir, me, site_config.stale);
    let site = site_machine(&context, site_config, node.as_ref(), *measured.borrow())
        .with_returns(context.config.return_after_drain)
        .with_machine(traits, context.config.one_way_moves);
    godwit_daemon_core::identity::keep_address_book(&context);
    let history = admit_members(&context, &mut ledger);
    let (access, vehicles) =
        Access::start(&context.net, ledger.committed().clone(), &tunnel, context.metrics.clone(), states.clone());
    let packets = Packets::new(me, range, &tunnel, &context.config);
    let routes = recover_routes(&context, packets.clone(), &history);
    packets.start(&context.net, &tunnel, leaving, access.gateway.clone());

    // Build the features that keep state on the event loop.
    let (tasks, finished, advances) = start_tasks(&context, server)?;
    let tenants = Tenants::start(context.runtime.firewall().clone(), context.ledger.clone(), context.unsettled())?;
    let publisher = Publisher::new(ledger.archive(), ledger.committed().clone());
    let (calls, published) = (Calls::new(), publisher.subscribe());
    let (remote, executions) =
        Remote::serve(Arc::clone(&context), Box::new(move |site| published.check_addressee(site)));
    let stays_stopped = lifecycle::stays_stopped(calls.lifecycle());
    let (failover, machine) =
        FailoverHost::start(Arc::clone(&context), calls.failover(), tasks.image_transfers(), stays_stopped, exemptions);
    let protector = Arc::clone(&failover.protector);
    let lifecycle =
        Lifecycle::new(Arc::clone(&context), calls.lifecycle(), Arc::clone(&protector), Arc::clone(&remote));
    let published = publisher.subscribe();
    runtime.baselines.set_site(
        context.config.baseline,
        Box::new(move |container, first| godwit_daemon_core::passages::allowed_machines(&published, container, first)),
    );
    let core = LoopCore {
        context: Arc::clone(&context),
        records: Records::new(Author::new(ledger.state(), context.key.clone())),
        queue: VecDeque::from([Step::Replica(replica::Input::Start)]),
        failover: machine,
        load: Load::default(),
        is_measured: watch::Sender::new(false),
        forced: Default::default(),
        contact: Contact::new(me, std::time::Instant::now()),
        alone: Default::default(),
        empty_slots: Default::default(),
        site,
        ledger,
        journaled,
        tasks,
        routes,
        tenants,
        states,
        history,
    };

    // Start the parts that run outside the event loop, and the API.
    EntryKeeper::start(&context, runtime.clone(), &remote, publisher.subscribe(), core.states.clone());
    let (listeners, users) = listen(&context.config).await?;
    users.vouch_as(me, context.config.api.hashes_names);
    let images = NamedImages::open(runtime.clone(), context.config.data_dir.join(UPLOADS), context.config.upload_limit);
    let images = Arc::new(images.context("empty the directory for uploads")?);
    let (snapshots, validator) = (publisher.subscribe(), Validator(calls.core()));
    let governance = Governance::start(Arc::clone(&context), snapshots.clone(), validator.clone())?;
    let reads = start_reads(&core, &publisher, &remote, &governance, &warm, &access.gateway, listeners.url());
    let services =
        Services::start(Arc::clone(&context), calls.core(), Arc::clone(&remote), lifecycle.clone(), snapshots).await?;
    let backups = Backups::start(&context, calls.core(), &remote, &protector, core.states.clone());
    let volumes = Volumes::start(Arc::clone(&context), calls.core(), Arc::clone(&remote), lifecycle.clone());
    let deployments = Arc::new(Deployments {
        context: Arc::clone(&context),
        event_loop: calls.core(),
        remote: Arc::clone(&remote),
        lifecycle: lifecycle.clone(),
        backups: Arc::clone(&backups),
        reads: reads.clone(),
        images: core.tasks.image_transfers(),
    });
    let revisions = Arc::new(Revisions {
        context: Arc::clone(&context),
        event_loop: calls.core(),
        remote: Arc::clone(&remote),
        lifecycle: lifecycle.clone(),
        backups: Arc::clone(&backups),
        volumes: Arc::clone(&volumes),
        images: core.tasks.image_transfers(),
        deployments: Arc::clone(&deployments),
    });
    let fleets = Arc::new(Fleets {
        context: Arc::clone(&context),
        event_loop: calls.core(),
        remote: Arc::clone(&remote),
        lifecycle: lifecycle.clone(),
        protector: Arc::clone(&protector),
        backups: Arc::clone(&backups),
        volumes: Arc::clone(&volumes),
        reads: reads.clone(),
        gateway: access.gateway.clone(),
        images: core.tasks.image_transfers(),
        memory: Default::default(),
        deployments: Arc::clone(&deployments),
        revisions: Arc::clone(&revisions),
    });
    let backup_commands = Arc::new(BackupCommands {
        context: Arc::clone(&context),
        event_loop: calls.core(),
        remote: Arc::clone(&remote),
        lifecycle: lifecycle.clone(),
        protector: Arc::clone(&protector),
        backups: Arc::clone(&backups),
        volumes: Arc::clone(&volumes),
        reads: reads.clone(),
        gateway: access.gateway.clone(),
        deployments: Arc::clone(&deployments),
        fleets: Arc::clone(&fleets),
    });
    let reboots = Arc::new(Reboots {
        context: Arc::clone(&context),
        event_loop: calls.core(),
        lifecycle: lifecycle.clone(),
        reads: reads.clone(),
    });
    let commands = Arc::new(Commands {
        context: Arc::clone(&context),
        event_loop: calls.execs(),
        backups,
        volumes,
        remote,
        lifecycle: lifecycle.clone(),
        protector,
        services,
        reads,
        binding: tokio::sync::Mutex::default(),
        deployments,
        revisions,
        fleets,
        backup_commands,
        reboots,
        gateway: access.gateway.clone(),
        tokens: Arc::default(),
        adopting: tokio::sync::Mutex::default(),
        users: users.clone(),
        rates: parking_lot::Mutex::default(),
        next_head: tokio::time::Instant::now().into(),
    });
    commands.fleets.lend_fleet_specs();
    commands.reads.backups.get_or_init(|| Arc::downgrade(&commands.backups));
    Arc::clone(&commands).follow_provider().await;
    Arc::clone(&commands).keep_log_committed();
    tokio::spawn(context.stopping.clone().run_until_cancelled_owned(Arc::clone(&commands).serve(executions)));
    if node.is_none() {
        godwit_daemon_core::lan::keep_ids(&context);
    }
    Arc::clone(&commands).keep_declared();
    Arc::clone(&commands).constrain_inherited();
    Arc::clone(&commands.revisions).prune_archive();
    Arc::clone(&commands.backup_commands).keep_scratch_copies();
    Arc::clone(&commands.reboots).keep_reboots();
    Arc::clone(&commands.fleets).keep_fleets();
    Arc::clone(&commands.revisions).keep_waiting_revisions();
    commands.lifecycle.keep_drain_deadline();
    commands.lifecycle.keep_sleepers(&access.gateway);
    tokio::spawn(context.stopping.clone().run_until_cancelled_owned(Arc::clone(&commands).serve_joins()));
    let notices = godwit_daemon_routing::notices::serve(range, context.ledger.clone());
    tokio::spawn(context.stopping.clone().run_until_cancelled_owned(notices));
    let requests = Requests { commands, images, validator, backlog: Backlog::new(calls.core()) };
    let api_handle = requests.into_handle(Arc::clone(&governance));
    let requested =
        node.map(|node| node.serve(api_handle.clone(), Arc::clone(&context), calls.core(), core.states.clone()));
    let api = serve_api(&context, listeners, api_handle);

    let (verified, records) = mpsc::unbounded_channel();
    let mut host = Host {
        latest: context.started,
        lifecycle: LifecycleHost::new(lifecycle),
        execs: ExecSessions::default(),
        hooks: Hooks::default(),
        neighbours: Neighbours::new(me),
        probes: Probes::new(context.net.clone()),
        restart_requested: false,
        context,
        core,
        failover,
        access,
        failures,
        warm,
        subscriptions,
        governance,
        users,
        journal,
        publisher,
        shared_state,
        verified,
    };
    host.context.disk.watch();
    host.recover()?;
    let loads = load::watch(measured, runtime, requested);
    let (net, failover, verified) = (heard, failover_events, records);
    Ok((host, Sources { net, failover, vehicles, finished, advances, loads, verified, calls }, api))
}

/// Probes the machine for the settings of the site state machine.
async fn site_config(config: &Config, founding: &VersionedGenesis, me: SiteId, platform: Platform) -> SiteConfig {
    let gpu_state = monitor::gpu::state(&config.criu).await.is_ok();
    let gossip = Millis(u64::try_from(config.net.gossip.as_millis()).unwrap_or(u64::MAX));
    SiteConfig {
        me,
        address: config.net.address,
        network: config.net.network.clone(),
        platform,
        gpu_state,
        limits: config.limits.clone(),
        patience: handoff_timeouts(config.patience, Millis(founding.body.clock_bound_ms)),
        // The ledger refuses an offer whose bidding window is below the minimum.
        window: config.offer_window.max(founding.body.min_window()),
        gossip,
        stale: Millis(gossip.max(USUAL_INTERVAL).0.saturating_mul(STALE_INTERVALS * u64::from(config.deadline_scale))),
    }
}

fn start_endpoint(
    config: &Config,
    founding: &VersionedGenesis,
    key: &SigningKey,
) -> anyhow::Result<(Endpoint, mpsc::Receiver<NetEvent>)> {
    let (net, events) = Endpoint::start(NetConfig {
        key: key.clone(),
        mesh: founding.mesh(),
        listen: config.net.listen.clone(),
        peers: config.net.peers.clone(),
        mdns: config.net.mdns,
        reach: config.net.reach,
    })?;
    net.limit_transfers(config.transfer_limit);
    Ok((net, events))
}

fn site_machine(
    context: &SiteContext,
    site_config: SiteConfig,
    node: Option<&kubernetes::Node>,
    sample: monitor::SiteLoad,
) -> Site {
    let (config, host) = (&context.config, monitor::restore_host(&site_config.platform));
    let capabilities = Capabilities {
        software: software(),
        streams: godwit_daemon_core::handoff::terms::announce(Protocol::versions(), context.terms, config.verification),
        host,
    };
    let site = Site::new(site_config, first_sequence(&config.data_dir, context.started))
        .with_capabilities(capabilities)
        .with_placement(config.placement)
        .with_early_handoffs(config.early_handoffs)
        .with_mobility(config.mobility)
        .with_transfer_limit(config.transfer_limit.map(|limit| godwit_protocol::Bytes(limit.get())))
        .with_admission(Admission {
            sources: config.restore_from.clone(),
            guest_capabilities: config.guest_capabilities,
            operator: context.own_operator(),
            node: node.map(|node| node.name.clone()),
            guest_namespaces: node.map(|node| node.guest_namespaces.clone()).unwrap_or_default(),
        })
        .with_coverage(config.access.coverage.clone());
    // A site without an operator gives other sites' containers no ceiling.
    let site =
        if context.own_operator().is_some() { site.with_guest_memory(config.admission.guest_ceiling.1) } else { site };
    // A node's room also depends on the requests of other Pods, which the sample lacks.
    if node.is_some() { site } else { site.with_first_sample(sample.cpu, sample.memory) }
}

/// Replays the ledger into the history, and lets its members and clients connect.
fn admit_members(context: &SiteContext, ledger: &mut Ledger) -> History {
    let mut history = History::default();
    ledger.tell_past(&mut history);
    ledger.keep_needed(&context.net);
    ledger.admit(&context.net, &mut history);
    ledger.admit_clients(&context.net);
    history
}

fn recover_routes(context: &SiteContext, packets: Packets, history: &History) -> Routes {
    let (me, state) = (context.me, context.ledger.borrow());
    let mut routes = Routes::new(me, context.runtime.clone(), packets, context.config.data_dir.join(ORIGINS));
    for (id, known) in state.containers().filter(|(id, _)| state.network_provider(id).is_none()) {
        // The origins file may lack the latest arrival, so take the container's source from the history.
        let origin = history.source_of(&state.leader(id)).filter(|_| known.owner == me);
        let open = state.container(&state.leader(id)).and_then(|leader| state.offer(&leader.open?));
        let is_awaited = open.is_some_and(|open| open.phase == Phase::Ready && open.winner() == Some(me));
        routes.found(*id, known.register.address, known.owner, origin, is_awaited);
    }
    for (client, enrollment) in state.clients() {
        routes.client_enrolled(*client, enrollment.address);
    }
    routes.follow_attempts(&state);
    routes
}

/// Starts the workers of handoffs. Also returns the channels of their results and of their progress.
fn start_tasks(
    context: &SiteContext,
    server: godwit_chunks::Server,
) -> anyhow::Result<(Tasks, mpsc::UnboundedReceiver<Finished>, mpsc::UnboundedReceiver<Advance>)> {
    let SiteContext { config, runtime, net, .. } = context;
    let ((finished, results), (advances, progress)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
    let dirs = HandoffDirs { disk: config.data_dir.join(HANDOFFS), memory: config.run_dir.join(HANDOFFS) };
    let images = Images::open(runtime.clone(), config.data_dir.join(IMAGES)).context("open the image store")?;
    let images = images.with_book(context.runtime.image_book.clone());
    let tasks = Tasks::new(runtime.clone(), server, images, net.clone(), dirs, finished, advances);
    context.disk.begin_collecting(&tasks.image_cache());
    Ok((tasks, results, progress))
}

fn start_reads(
    core: &LoopCore,
    publisher: &Publisher,
    remote: &Arc<Remote>,
    governance: &Arc<Governance>,
    warm: &WarmStore,
    gateway: &godwit_access::gateway::Gateway,
    url: Option<&str>,
) -> Reads {
    let context = &core.context;
    let parts = reads::Parts {
        context: Arc::clone(context),
        url: url.map(str::to_owned),
        remote: Arc::clone(remote),
        governance: Arc::clone(governance),
        warm: warm.clone(),
        states: core.states.clone(),
        gateway: gateway.clone(),
        lan_names: LanNames::start(context, &publisher.subscribe(), &core.states),
        names: NameService::start(
            context.range,
            context.ledger.clone(),
            context.unsettled(),
            Arc::clone(&context.balancing),
            Arc::clone(&context.runtime),
        ),
    };
    Reads::start(publisher, parts)
}

/// Builds the container engine's configuration from the site's settings and the genesis.
pub fn engine_config(config: &Config, genesis: &VersionedGenesis, tunnel: Tunnel) -> RuntimeConfig {
    let mesh = genesis.mesh();
    let range = Range::of(&mesh, genesis.body.network.0, genesis.body.prefix);
    let node = if let EngineKind::Kubernetes(settings) = &config.engine { Some(settings.address) } else { None };
    RuntimeConfig {
        state: config.data_dir.join(ENGINE),
        run: config.run_dir.clone(),
        criu: config.criu.clone(),
        mesh,
        range,
        tunnel,
        firewall: Firewall::new(range)
            .with_access(firewall::Access { routed: config.routed_networks.clone(), node })
            .with_relay(&config.run_dir, godwit_containers::migration::helpers::start_relay),
    }
}

/// Raises the freshness limit of a `Ready` to at least twice the clock bound. A block's age compares its proposer's
/// clock with this site's, and each may be off by the bound.
fn handoff_timeouts(wanted: Timeouts, clock_bound: Millis) -> Timeouts {
    Timeouts { fresh: wanted.fresh.max(clock_bound.plus(clock_bound)), ..wanted }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_takes_a_target_for_ready_whose_block_is_as_old_as_the_clocks_may_differ() {
        let fresh = |clock_bound| handoff_timeouts(Timeouts::default(), Millis(clock_bound)).fresh;
        assert_eq!((fresh(500), fresh(5_000)), (Millis(2_000), Millis(10_000)));
    }
}
