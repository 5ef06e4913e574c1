//! Starts a site: opens its files, recovers both state machines, then starts to accept connections.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use godwit_ledger::author::Author;
use godwit_ledger::genesis::VersionedGenesis;
use godwit_ledger::replica;
use godwit_ledger::wal::replace;
use godwit_net::{Endpoint, NetConfig, Protocol};
use godwit_protocol::handoff::{JournalEntry, Timeouts};
use godwit_protocol::site::{Admission, Config as SiteConfig, Load, Site};
use godwit_protocol::version::Capabilities;
use godwit_protocol::{Millis, SiteId, Time};
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::access::Access;
use super::desk::Desk;
use super::failover::FailoverHost;
use super::failures::Failures;
use super::handlers::HandlerContext;
use super::handoff::image_store::Images;
use super::handoff::{HandoffDirs, Tasks};
use super::history::History;
use super::images::ImageDesk;
use super::lifecycle::autostart;
use super::lifecycle::supervisor::Supervisor;
use super::membership::Governance;
use super::metrics::Metrics;
use super::power::RunningHook;
use super::reads::{self, Publisher, Reads};
use super::remote::{ExecSessions, Remote};
use super::replica::Ledger;
use super::routing::Routes;
use super::routing::names::NameService;
use super::routing::overlay::Packets;
use super::routing::tenants::Tenants;
use super::services::Services;
use super::states::{Observations, States, Subscriptions};
use super::{Host, Sources, Step, checkpoint_space, load};
use crate::api::serve::Tcp;
use crate::api::tls::Identity;
use crate::api::users::Users;
use crate::clock::now;
use crate::config::Config;
use crate::daemon::kubernetes;
use crate::error::chain;
use crate::runtime::Range;
use crate::runtime::config::{Config as RuntimeConfig, EngineKind};
use crate::runtime::lazy::LazyRuntime;
use crate::runtime::migration::warm::WarmStore;
use crate::runtime::network::tunnel::Tunnel;
use crate::runtime::traits::ContainerRuntime;
use crate::storage::genesis;
use crate::storage::journal::Journal;
use crate::storage::layout::{
    API_IDENTITY, BEGUN, ENGINE, HANDOFFS, IMAGES, JOURNAL, ORIGINS, UNSETTLED, UPLOADS, USERS,
};
use crate::storage::markers::Markers;
use crate::storage::operator::Credentials;
use crate::{api, chunks, monitor};

/// Gossip of a peer is believed for three intervals: this site's own, or the usual ones if those are longer.
const STALE_INTERVALS: u64 = 3;

/// How often a site gossips whose operator has not said otherwise.
const USUAL_INTERVAL: Millis = Millis(5_000);

/// What a site may gossip in one life, however soon after it the next one seems to begin: months at the usual interval.
const GOSSIP_MAX: u64 = 1 << 20;

/// Everything up to the first event.
pub(super) async fn start(config: Config) -> anyhow::Result<(Host, Sources)> {
    godwit_deadline::set_scale(config.deadline_scale);
    let config = Arc::new(config);
    let founding = genesis::load(&config.genesis)?;
    let mesh = founding.mesh();
    if let Err(error) = autostart::notice(&config.data_dir, &config.run_dir) {
        warn!(%error, "cannot record the reboot: containers that it stopped stay stopped");
    }
    if let Err(error) = checkpoint_space::mount_if_needed(&config.run_dir) {
        warn!(%error, "cannot mount a tmpfs for checkpoints; they share {} with the host", config.run_dir.display());
    }
    for (folder, own) in [(&config.data_dir, &[ENGINE, IMAGES, HANDOFFS][..]), (&config.run_dir, &[HANDOFFS][..])] {
        make_private(folder, own)
            .with_context(|| format!("create {} with owner-only permissions", folder.display()))?;
    }
    let (mut ledger, key) = Ledger::open(&config, &founding)?;
    let me = SiteId::from(key.verifying_key());
    let operator = Credentials::load(&config.key, &mesh, me)?;
    let (journal, promises) = Journal::<JournalEntry>::open(config.data_dir.join(JOURNAL))?;
    if ledger.state().member(&me).is_none() {
        warn!(site = %me, "this site is not a member of mesh {}: waiting to be admitted", founding.body.name);
    }

    let (tunnel, leaving) = Tunnel::new();
    let engine = engine_config(&config, &founding, tunnel.clone());
    let range = engine.range;
    let gives_gpus = matches!(config.engine, EngineKind::Docker(_));
    let node = kubernetes::Node::open(&config.engine).await?;
    let warm = WarmStore::new(config.warm);
    let lazy = Arc::new(LazyRuntime::new(config.engine.clone(), engine).with_warm(warm.clone()));
    let runtime: Arc<dyn ContainerRuntime> = lazy.clone();
    let measured = monitor::watch(monitor::Scope::Auto).await.context("start the load monitor")?;
    let platform = monitor::platform(&config.criu).await;
    let host = monitor::restore_host(&platform);
    let capabilities = Capabilities { software: super::software(), streams: Protocol::versions(), host };
    let gpu_state = gives_gpus && monitor::gpu::state(&config.criu).await.is_ok();

    let (net, heard) = Endpoint::start(NetConfig {
        key: key.clone(),
        mesh,
        listen: config.net.listen.clone(),
        peers: config.net.peers.clone(),
        mdns: config.net.mdns,
        reach: config.net.reach,
    })?;
    let server = chunks::Server::start(&net);
    let states = States::default();
    let subscriptions = Subscriptions::start(&net, &states);

    let begun = now();
    let gossip = Millis(u64::try_from(config.net.gossip.as_millis()).unwrap_or(u64::MAX));
    let site_config = SiteConfig {
        me,
        address: config.net.address,
        network: config.net.network.clone(),
        platform,
        gpu_state,
        limits: config.limits.clone(),
        patience: patience(config.patience, Millis(founding.body.clock_bound_ms)),
        // The ledger refuses an offer with a shorter one.
        window: config.offer_window.max(founding.body.min_window()),
        gossip,
        stale: Millis(gossip.max(USUAL_INTERVAL).0.saturating_mul(STALE_INTERVALS * u64::from(config.deadline_scale))),
    };
    let failures = Failures::start(&config.data_dir, me, site_config.stale);
    let site = Site::new(site_config, first_sequence(&config.data_dir, begun))
        .with_capabilities(capabilities)
        .with_placement(config.placement)
        .with_mobility(config.mobility)
        .with_admission(Admission {
            sources: config.restore_from.clone(),
            guest_capabilities: config.guest_capabilities,
            operator: operator.mandate.as_ref().map(|mandate| mandate.author),
            node: node.as_ref().map(|node| node.name.clone()),
            guest_namespaces: node.as_ref().map(|node| node.guest_namespaces.clone()).unwrap_or_default(),
        })
        .with_coverage(config.access.coverage.clone());

    let mut history = History::default();
    ledger.tell_past(&mut history)?;
    ledger.admit(&net, &mut history);
    ledger.admit_clients(&net);
    let counted = Metrics::default();
    let (access, vehicles) = Access::start(&net, ledger.state().clone(), &tunnel, counted.clone());
    let packets = Packets::start(&net, range, &tunnel, leaving, access.gateway.clone());
    let mut routes = Routes::new(me, runtime.clone(), packets, config.data_dir.join(ORIGINS));
    for (id, known) in ledger.state().containers() {
        // The last one to come may not be written down yet.
        let origin = history.source_of(id).filter(|_| known.owner == me);
        routes.found(*id, known.register.address, known.owner, origin);
    }
    for (client, enrollment) in ledger.state().clients() {
        routes.client_enrolled(*client, enrollment.address);
    }

    let (finished, finished_tasks) = mpsc::unbounded_channel();
    let (advances, advancing) = mpsc::unbounded_channel();
    let (commands, received_commands) = mpsc::unbounded_channel();
    let (verified, records) = mpsc::unbounded_channel();
    let dirs = HandoffDirs { disk: config.data_dir.join(HANDOFFS), memory: config.run_dir.join(HANDOFFS) };
    let images = Images::open(runtime.clone(), config.data_dir.join(IMAGES)).context("open the image store")?;
    let tasks = Tasks::new(runtime.clone(), server, images, net.clone(), dirs, finished, advances);
    let author = Author::new(ledger.state(), key.clone());
    let publisher = Publisher::new(ledger.archive(), ledger.state().clone());
    let uploads = ImageDesk::open(runtime.clone(), config.data_dir.join(UPLOADS), config.upload_limit);
    let (handle, end) = api::request::channel();
    let committed_state = watch::Sender::new(ledger.state().clone());
    let unsettled = Markers(config.data_dir.join(UNSETTLED));
    let tenants = Tenants::start(range, committed_state.subscribe(), unsettled)?;
    let remote = Remote {
        net: net.clone(),
        key: key.clone(),
        ledger: committed_state.subscribe(),
        commands: commands.clone(),
        runtime: Arc::clone(&runtime),
        images: tasks.image_transfers(),
        notices: end.notices.clone(),
        binding: tokio::sync::Mutex::default(),
        usage: reads::UsageLog::default(),
    };
    let remote = remote.serve();
    let failover = FailoverHost::start(Arc::clone(&config), lazy, Arc::clone(&remote), counted.clone());
    let listeners = listen(&config).await?;
    let parts = reads::Parts {
        started: begun,
        config: Arc::clone(&config),
        url: listeners.url().map(str::to_owned),
        runtime: runtime.clone(),
        remote: Arc::clone(&remote),
        net: net.clone(),
        warm: warm.clone(),
        states: states.clone(),
        names: NameService::start(range, committed_state.subscribe()),
        images: uploads.context("empty the directory for uploads")?,
    };
    let (reads, stopping) = (Reads::start(&publisher, parts), CancellationToken::new());
    let governance =
        Governance::start(Arc::clone(&remote), reads.clone(), Arc::clone(&config), operator.clone(), stopping.clone())?;
    let services = Services::start(Arc::clone(&remote), reads.clone(), config.ingress, stopping.clone()).await?;
    let desk = Arc::new(Desk { reads, governance, services });
    let mut registry = Registry::default();
    net.metrics().register(&mut registry);
    counted.register(&mut registry);
    let site_handle = handle.with_reader(desk.clone());
    let requests = node.map(|node| node.serve(site_handle.clone(), &config.data_dir, stopping.clone()));
    let routes_api = api::routes::Api { site: site_handle, metrics: Arc::new(registry), stopping: stopping.clone() };
    let api = tokio::spawn(listeners.serve(routes_api));

    let mut host = Host {
        me,
        key,
        operator,
        started: begun,
        latest: begun,
        site,
        ledger,
        author,
        journal,
        promises,
        net,
        tasks,
        warm,
        routes,
        tenants,
        access,
        remote,
        execs: ExecSessions::default(),
        states,
        observed: Observations::default(),
        supervisor: Supervisor::default(),
        subscriptions,
        committed_state,
        history,
        publisher,
        desk,
        failures,
        failover,
        hook: RunningHook::default(),
        metrics: counted,
        notices: end.notices,
        stopping,
        api,
        load: Load::default(),
        context: HandlerContext { runtime: Arc::clone(&runtime), commands, config, range },
        waiting: BTreeMap::new(),
        deferred: Vec::new(),
        queue: VecDeque::from([Step::Replica(replica::Input::Start)]),
        restart_requested: false,
        verified,
    };
    // The last process may have ended in its sleep.
    host.run_own_hook(host.context.config.hooks.wake.clone());
    host.update_gateway();
    host.wake()?;
    host.drain()?;
    if !host.site.is_awake() {
        warn!("{}", super::replica::UNAWARE);
    }
    host.measure();
    host.observe();
    info!(mesh = %mesh, height = %host.ledger.state().height(), open = host.promises.len(), "recovered");
    let loads = load::watch(measured, runtime, gives_gpus, requests);
    let sources = Sources {
        net: heard,
        vehicles,
        asks: end.asks,
        finished: finished_tasks,
        advances: advancing,
        loads,
        commands: received_commands,
        verified: records,
    };
    Ok((host, sources))
}

/// Opens the store of users, and binds the API's listeners.
async fn listen(config: &Config) -> anyhow::Result<api::Listeners> {
    let (settings, public) = (&config.api, config.net.address.0);
    let tcp = settings.listen.map(|address| {
        let names = vec![public.to_string(), "localhost".to_owned()];
        let tls = match &settings.certificate {
            Some((certificate, key)) => Some(Identity::read(certificate, key)?),
            None if address.ip().is_loopback() => None,
            None => Some(Identity::self_signed(&config.data_dir.join(API_IDENTITY), names)?),
        };
        if let Some(tls) = &tls {
            info!(%address, fingerprint = tls.fingerprint, "the API speaks TLS");
        }
        anyhow::Ok(Tcp { address, public: public.into(), token_file: settings.token_file.as_deref(), tls })
    });
    let listeners = api::Listeners::bind_with(&settings.socket, tcp.transpose()?).await?;
    let users = Users::open(&config.data_dir.join(USERS), settings.registration).context("open the store of users")?;
    Ok(listeners.with_users(users))
}

/// What the container engine needs to know of the site and its mesh.
pub(crate) fn engine_config(config: &Config, genesis: &VersionedGenesis, tunnel: Tunnel) -> RuntimeConfig {
    let mesh = genesis.mesh();
    RuntimeConfig {
        state: config.data_dir.join(ENGINE),
        run: config.run_dir.clone(),
        criu: config.criu.clone(),
        mesh,
        range: Range::of(&mesh, genesis.body.network.0, genesis.body.prefix),
        tunnel,
    }
}

/// How old a block is tells its proposer's clock. That one and this site's may each be off by the mesh's bound.
fn patience(wanted: Timeouts, clock_bound: Millis) -> Timeouts {
    Timeouts { fresh: wanted.fresh.max(clock_bound.plus(clock_bound)), ..wanted }
}

/// Where this life's gossip begins: above all that was said before, by whatever clock. Else the others would refuse it.
pub(super) fn first_sequence(data: &Path, now: Time) -> u64 {
    let path = data.join(BEGUN);
    let before: Option<u64> = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
    let begun = before.map_or(now.0, |before| now.0.max(before.saturating_add(1)));
    if let Err(error) = replace(&path, format!("{begun}\n").as_bytes()) {
        warn!(
            error = chain(&error),
            "cannot save the gossip sequence: a clock set back may make peers ignore this site"
        );
    }
    begun.saturating_mul(GOSSIP_MAX)
}

/// Makes a folder, and the site's `own` ones in it, for the owner only: memory and files of containers are there.
fn make_private(folder: &Path, own: &[&str]) -> io::Result<()> {
    let make = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
    // One that was there before keeps its mode: it may be shared, as `/tmp` is.
    make(folder)?;
    own.iter().map(|name| folder.join(name)).try_for_each(|path| {
        make(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o700))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_site_keeps_is_closed_to_others_and_a_folder_that_was_there_before_is_not() {
        let root = tempfile::tempdir().unwrap();
        let modes = |folder: &Path| {
            [folder.to_owned(), folder.join(ENGINE)]
                .map(|path| fs::metadata(path).unwrap().permissions().mode() & 0o777)
        };
        let (new, shared) = (root.path().join("site/data"), root.path().join("shared"));
        fs::create_dir_all(shared.join(ENGINE)).unwrap();
        for open in [shared.clone(), shared.join(ENGINE)] {
            fs::set_permissions(open, Permissions::from_mode(0o755)).unwrap();
        }
        for folder in [&new, &shared] {
            make_private(folder, &[ENGINE]).unwrap();
        }
        assert_eq!((modes(&new), modes(&shared)), ([0o700, 0o700], [0o755, 0o700]));
    }

    #[test]
    fn a_source_takes_a_target_for_ready_whose_block_is_as_old_as_the_clocks_may_differ() {
        let fresh = |clock_bound| patience(Timeouts::default(), Millis(clock_bound)).fresh;
        assert_eq!((fresh(500), fresh(5_000)), (Millis(2_000), Millis(10_000)));
    }

    #[test]
    fn gossip_begins_above_all_that_was_said_before_also_by_a_clock_that_was_ahead() {
        let data = tempfile::tempdir().unwrap();
        let begins = |now| first_sequence(data.path(), Time(now));
        let ahead = begins(9_000_000);
        let said = ahead + GOSSIP_MAX - 1;
        let right = begins(1_000);
        assert!(right > said && begins(1_000) > right);
        assert_eq!(begins(9_500_000), 9_500_000 * GOSSIP_MAX, "the clock has caught up");
    }
}
