//! `godwit run`: the event loop, which turns every event into a step of the site state machine or the replica, and
//! performs their effects.
//!
//! ```text
//!  network ─┐                                   ┌─► journal, write-ahead log, store (synced before what follows)
//!  API      ├─► event ─► site.step / replica.step ─► network, tasks (engine, transfer), routes
//!  tasks    │                                   └─► history, snapshots for reads, notices
//!  monitor, timers
//! ```
//!
//! Invariant: effects are performed in order, and a write that must be durable is synced before the next effect.

mod access;
pub(crate) mod checkpoint_space;
mod clients;
mod committed;
mod desk;
mod dispatch;
mod effects;
mod failover;
mod failures;
mod handlers;
mod handoff;
mod history;
mod images;
mod inbound;
mod kubernetes;
mod lifecycle;
mod load;
mod membership;
pub(crate) mod metrics;
pub mod observer;
mod power;
mod reads;
mod remote;
mod replica;
mod routing;
mod services;
mod start;
mod states;
mod warm;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task;
use std::time::Duration;

use anyhow::Context;
use ed25519_dalek::SigningKey;
use godwit_ledger::author::Author;
use godwit_ledger::record::VerifiedRecord;
use godwit_ledger::replica::{BadWal, Input as ReplicaInput, TimerToken};
use godwit_ledger::store::StoreError;
use godwit_ledger::wal::WalError;
use godwit_net::{Endpoint, NetEvent};
use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::site::{self, Load, Site};
use godwit_protocol::version::{NEWEST_RULES, Software};
use godwit_protocol::{ContainerId, Malformed, Message, RecordId, SiteId, Time};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;
use procfs::process::Process;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::api::error::{ApiProblem, Kind};
use crate::api::request::{ApiRequest, Notice, Reply};
use crate::api::view::ContainerView;
use crate::config::Config;
use crate::runtime::migration::helpers;
use crate::runtime::migration::warm::WarmStore;
use crate::runtime::{systemd, teardown};
use crate::storage::journal::{self, Journal};
use crate::storage::operator::Credentials;
use godwit_protocol::policy::room::GpuUse;
use handoff::{Advance, Finished, Tasks};
use metrics::Metrics;
use replica::Ledger;
use routing::Routes;

pub(crate) use membership::wire as membership_wire;
pub use remote::wire as command_wire;
pub use states::report as state_report;

pub(crate) use history::History;
pub(crate) use history::describe::{mesh_change, say, summary};
pub(crate) use membership::preview;
pub(crate) use start::engine_config;

/// How often the brain is asked what time it is. A tenth of its shortest patience.
const TICK: Duration = Duration::from_millis(200);

/// The time that the announcement of a planned stop gets to leave.
const LAST_GOSSIP: Duration = Duration::from_millis(50);

/// Everything of a running site.
struct Host {
    me: SiteId,
    key: SigningKey,
    operator: Credentials,
    started: Time,
    /// The latest time that its clock has shown.
    latest: Time,
    site: Site,
    ledger: Ledger,
    author: Author,
    journal: Journal<JournalEntry>,
    /// The journal's content, without what is over.
    promises: Vec<JournalEntry>,
    net: Endpoint,
    tasks: Tasks,
    warm: WarmStore,
    routes: Routes,
    tenants: routing::tenants::Tenants,
    access: access::Access,
    remote: Arc<remote::Remote>,
    execs: remote::ExecSessions,
    states: states::States,
    observed: states::Observations,
    supervisor: lifecycle::supervisor::Supervisor,
    subscriptions: states::Subscriptions,
    /// The ledger's state, for tasks outside the loop.
    committed_state: watch::Sender<godwit_ledger::state::State>,
    history: History,
    publisher: reads::Publisher,
    desk: Arc<desk::Desk>,
    failures: failures::Failures,
    failover: failover::FailoverHost,
    hook: power::RunningHook,
    metrics: Metrics,
    notices: broadcast::Sender<Notice>,
    load: Load,
    context: handlers::HandlerContext,
    /// Who waits for the fate of a record of ours.
    waiting: BTreeMap<RecordId, oneshot::Sender<Fate>>,
    /// Requests that wait for the withdrawal of an offer ahead of time, each with its deadline.
    deferred: Vec<(Time, ApiRequest)>,
    queue: VecDeque<Step>,
    /// The site must start anew: it has another key or a ledger that was fetched, its clock was set back, or it heard
    /// late that a container is its own.
    restart_requested: bool,
    /// Where records go once they are verified.
    verified: mpsc::UnboundedSender<Vec<VerifiedRecord>>,
    /// Ends the API and its streams.
    stopping: CancellationToken,
    api: JoinHandle<()>,
}

/// Where events come from.
struct Sources {
    net: mpsc::Receiver<NetEvent>,
    vehicles: mpsc::Receiver<site::Input>,
    asks: mpsc::Receiver<ApiRequest>,
    finished: mpsc::UnboundedReceiver<Finished>,
    advances: mpsc::UnboundedReceiver<Advance>,
    loads: mpsc::Receiver<(Load, GpuUse)>,
    commands: mpsc::UnboundedReceiver<LoopCommand>,
    verified: mpsc::UnboundedReceiver<Vec<VerifiedRecord>>,
}

/// Something happened.
enum Event {
    /// Time passed.
    Tick,
    /// From the network.
    Net(NetEvent),
    /// From the gateway for vehicles.
    Vehicle(Box<site::Input>),
    /// From the API.
    Request(ApiRequest),
    /// A task ended.
    Finished(Finished),
    /// A transfer advances.
    Advance(Advance),
    /// A measurement.
    Load((Load, GpuUse)),
    /// From a task of the site's own.
    Command(LoopCommand),
    /// A timer of the replica.
    Timer(TimerToken),
    /// Records that were sent directly, and whose signatures hold.
    Verified(Vec<VerifiedRecord>),
}

/// What a long-running request needs from the loop.
enum LoopCommand {
    /// Say this in the ledger, and tell what became of it.
    Append(Box<Message>, oneshot::Sender<Fate>),
    /// Run a closure on the loop.
    Call(Call),
    /// Answer with a container that was just deployed.
    Show(ContainerId, Reply<ContainerView>),
    /// Tell whether the ledger names a container, if that is certain.
    IsNamed(ContainerId, oneshot::Sender<Option<bool>>),
    /// Start a container again that ended with the machine, if it is to run here, and tell whether that is settled.
    Revive(ContainerId, oneshot::Sender<bool>),
}

type Call = Box<dyn FnOnce(&mut Host) -> Result<(), Fatal> + Send>;

/// Runs a closure on the loop, and returns its result.
async fn on_loop<T: Send + 'static>(
    commands: &mpsc::UnboundedSender<LoopCommand>,
    call: impl FnOnce(&mut Host) -> T + Send + 'static,
) -> Result<T, ApiProblem> {
    let (result, received) = oneshot::channel();
    let call = move |host: &mut Host| {
        drop(result.send(call(host)));
        Ok(())
    };
    drop(commands.send(LoopCommand::Call(Box::new(call))));
    received.await.map_err(|_| stopping())
}

fn stopping() -> ApiProblem {
    ApiProblem::new(Kind::Unavailable, "the site is stopping")
}

/// What became of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Fate {
    /// It is in a block.
    Committed,
    /// It had no effect.
    Refused(String),
    /// It was not committed in time.
    Expired,
}

/// One input for one of the state machines.
enum Step {
    Failover(godwit_ledger::failover::Input),
    Site(site::Input),
    Replica(ReplicaInput),
}

/// Why a site must not go on.
#[derive(Debug, thiserror::Error)]
enum Fatal {
    /// A promise that cannot be kept must not be made.
    #[error("cannot write the handoff journal")]
    Journal(#[from] journal::Error),
    /// A vote that may be forgotten must not be cast.
    #[error(transparent)]
    Ledger(#[from] replica::Error),
    /// A lease that may be forgotten must not be granted.
    #[error("cannot store the duration of a lease")]
    Lease(#[source] std::io::Error),
    /// A container that was passed on must never be started here.
    #[error("cannot store the outcome of a recovery")]
    Verdict(#[source] std::io::Error),
    /// Our own words fit their limits.
    #[error("cannot encode this site's own message")]
    Malformed(#[from] Malformed),
}

impl Host {
    fn me(&self) -> SiteId {
        self.me
    }

    fn poll_timer(&mut self, context: &mut task::Context<'_>) -> task::Poll<Option<TimerToken>> {
        self.ledger.poll_timer(context)
    }

    /// Ends connections and tasks; what was begun with the engine goes on there, and is found again.
    async fn stop(self) {
        self.failures.stop();
        drop(self.access);
        self.stopping.cancel();
        drop(self.api.await);
        self.net.shutdown().await;
    }
}

/// Runs the site until it is told to stop.
///
/// # Errors
/// Whatever keeps it from starting, and whatever it must not go on after: a journal or ledger that cannot be written.
pub async fn run(config: Config) -> anyhow::Result<()> {
    // After a re-execution too.
    helpers::take_name(c"godwit");
    reap_inherited();
    let (mut host, mut sources) = start::start(config).await?;
    let mut interrupted = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    let mut terminated = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let mut ticks = tokio::time::interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    info!(site = %host.me(), "running");
    let (mut farewell, mut is_stopping) = (None, false);
    while !is_stopping || farewell.is_some_and(|farewell| !host.may_exit(farewell)) {
        let event = tokio::select! {
            // A second signal does not wait for the protected containers.
            _ = interrupted.recv() => {
                farewell = if is_stopping { None } else { host.begin_farewell(true) };
                is_stopping = true;
                Event::Tick
            }
            _ = terminated.recv() => {
                farewell = if is_stopping { None } else { host.begin_farewell(systemd::is_stopping_for_good().await) };
                is_stopping = true;
                Event::Tick
            }
            _ = ticks.tick() => Event::Tick,
            Some(event) = sources.net.recv() => Event::Net(event),
            Some(input) = sources.vehicles.recv() => Event::Vehicle(Box::new(input)),
            Some(ask) = sources.asks.recv() => Event::Request(ask),
            Some(finished) = sources.finished.recv() => Event::Finished(finished),
            Some(load) = sources.loads.recv() => Event::Load(load),
            Some(advance) = sources.advances.recv() => Event::Advance(advance),
            Some(order) = sources.commands.recv() => Event::Command(order),
            Some(records) = sources.verified.recv() => Event::Verified(records),
            Some(timer) = std::future::poll_fn(|context| host.poll_timer(context)) => Event::Timer(timer),
        };
        // Disk writes are part of a step and block this thread; the others go on.
        tokio::task::block_in_place(|| host.handle(event))?;
        if host.restart_requested {
            break;
        }
    }
    let restart_requested = host.restart_requested && !is_stopping;
    info!("stopping; containers keep running");
    if restart_requested {
        host.lengthen_leases(&mut sources.net).await?;
    } else {
        host.enqueue_site_input(site::Input::Stopping);
        tokio::task::block_in_place(|| host.drain())?;
        tokio::time::sleep(LAST_GOSSIP).await;
    }
    let runtime = Arc::clone(&host.context.runtime);
    host.stop().await;
    if restart_requested {
        return reexec();
    }
    if systemd::is_shutting_down().await {
        // Neither engine stops them, and systemd would wait 90 s for each that ignores SIGTERM.
        match teardown::stop_containers(runtime.as_ref()).await {
            Ok(containers) => info!(containers, "stopped the containers, because the machine shuts down"),
            Err(error) => warn!(%error, "cannot stop the containers before the machine shuts down"),
        }
    }
    Ok(())
}

/// This release, as sites announce it.
fn software() -> Software {
    Software { version: Text::clipped(env!("CARGO_PKG_VERSION")), newest_rules: NEWEST_RULES }
}

/// Whether the ledger or its write-ahead log is lost, so that starting again is of no use.
#[must_use]
pub fn is_loss(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.downcast_ref::<WalError>().is_some_and(WalError::is_loss)
            || cause.downcast_ref::<StoreError>().is_some_and(StoreError::is_loss)
            || matches!(cause.downcast_ref(), Some(BadWal::StoreBehind { .. }))
    })
}

/// Becomes a new process of the same program, with the same process id: only its children are left over of the life before,
/// which had the old key, or missed what led to a state that was fetched, or waits by a clock that was set back, or believes
/// what others said before it was cut off.
fn reexec() -> anyhow::Result<()> {
    use std::os::unix::process::CommandExt;
    let failed = std::process::Command::new("/proc/self/exe").args(std::env::args_os().skip(1)).exec();
    Err(failed).context("re-execute godwit; start this site again by hand")
}

/// Waits for the children that this process had before it [started anew](start_anew), which would stay zombies: a call of
/// `iptables` that was under way, the holder of a frozen container. Before this life has any of its own.
fn reap_inherited() {
    let children = Process::myself().and_then(|process| process.task_main_thread()?.children());
    // A kernel that does not list them has no CRIU either.
    for child in children.unwrap_or_default() {
        let reap = move || waitpid(Pid::from_raw(child.cast_signed()), None);
        drop(std::thread::Builder::new().name("inherited".into()).spawn(reap));
    }
}
