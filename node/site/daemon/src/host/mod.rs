//! The event loop, which turns every event into steps of the state machines, and performs their effects.
//!
//! ```text
//!  network         ─┐                                   ┌─► journal, write-ahead log, store (synced before what follows)
//!  handles, tasks   ├─► event ─► site, replica, failover ┼─► network, tasks (engine, transfer), routes
//!  monitor, timers ─┘                                   └─► history, snapshots for reads, notices
//! ```
//!
//! Invariant: effects are performed in order, and a write that must be durable is synced before the next effect.

mod actors;
mod alone;
mod committed;
mod dispatch;
mod early;
mod effects;
mod inbound;
mod neighbours;
mod orders;
mod probes;
mod stopped_members;
mod stopping;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use godwit_config::storage::journal::Journal;
use godwit_containers::migration::warm::WarmStore;
use godwit_containers::systemd::watchdog::Watchdog;
use godwit_daemon_core::access::Access;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::failover::FailoverHost;
use godwit_daemon_core::failures::Failures;
use godwit_daemon_core::handoff::{Advance, Finished};
use godwit_daemon_core::lifecycle::LifecycleHost;
use godwit_daemon_core::loop_core::{Fatal, LoopCore, LoopHandle, TICK};
use godwit_daemon_core::power::Hooks;
use godwit_daemon_core::snapshot::Publisher;
use godwit_daemon_core::states::Subscriptions;
use godwit_daemon_core::stop_signals::StopSignals;
use godwit_ledger::record::VerifiedRecord;
use godwit_ledger::replica::TimerToken;
use godwit_ledger::state::State;
use godwit_net::NetEvent;
use godwit_protocol::Time;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::site::{self, Load, Observation};
pub(super) use neighbours::Neighbours;
pub(super) use probes::Probes;
use stopping::Stopping;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::commands::ExecSessions;
use super::membership::Governance;

/// The delay before exiting, in which the announcement of a planned stop is sent.
const LAST_GOSSIP: Duration = Duration::from_millis(50);

/// The event loop's state: the core, each feature's own state, and the outputs that only the loop writes.
pub(super) struct Host {
    pub context: Arc<SiteContext>,
    pub core: LoopCore,

    pub lifecycle: LifecycleHost,
    pub failover: FailoverHost,
    pub execs: ExecSessions,
    pub access: Access,
    pub failures: Failures,
    pub hooks: Hooks,
    pub neighbours: Neighbours,
    pub probes: Probes,
    pub warm: WarmStore,
    pub subscriptions: Subscriptions,
    pub governance: Arc<Governance>,
    pub users: godwit_api::users::Users,

    pub journal: Journal<JournalEntry>,
    pub publisher: Publisher,
    /// The sender of [`SiteContext::ledger`].
    pub shared_state: watch::Sender<State>,
    /// Returns records to the loop once a worker has verified their signatures.
    pub verified: mpsc::UnboundedSender<Vec<VerifiedRecord>>,
    /// The latest time that the clock has shown.
    pub latest: Time,
    /// The process must re-execute itself: its key or its operator's was replaced, it fetched a ledger state, its clock was set
    /// back, it learnt late that a container is its own, or another machine has run with its key.
    pub restart_requested: bool,
}

/// The channels from which events come.
pub(super) struct Sources {
    pub net: mpsc::Receiver<NetEvent>,
    /// Messages about leases and takeovers, which must not wait for a burst of blocks.
    pub failover: mpsc::Receiver<NetEvent>,
    pub vehicles: mpsc::Receiver<site::Input>,
    pub finished: mpsc::UnboundedReceiver<Finished>,
    pub advances: mpsc::UnboundedReceiver<Advance>,
    pub loads: mpsc::Receiver<(Load, Vec<Observation>)>,
    pub verified: mpsc::UnboundedReceiver<Vec<VerifiedRecord>>,
    pub calls: Calls,
}

enum Event {
    Tick,
    Net(NetEvent),
    /// An input from the gateway for vehicles.
    Vehicle(Box<site::Input>),
    /// A task of a handoff has ended.
    Finished(Finished),
    /// The progress of a transfer.
    Advance(Advance),
    Load((Load, Vec<Observation>)),
    /// A closure from a [`LoopHandle`].
    Call(Call),
    /// A timer of the replica has expired.
    Timer(TimerToken),
    /// Records that were sent directly, with valid signatures.
    Verified(Vec<VerifiedRecord>),
}

type Call = Box<dyn FnOnce(&mut Host) + Send>;

/// The queue behind all [`LoopHandle`]s. Only this module sees a whole [`Host`] in a closure.
pub(super) struct Calls {
    sender: mpsc::UnboundedSender<Call>,
    receiver: mpsc::UnboundedReceiver<Call>,
}

impl Calls {
    pub fn new() -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver }
    }

    pub fn core(&self) -> LoopHandle {
        let sender = self.sender.clone();
        LoopHandle::new(move |call| drop(sender.send(Box::new(|host| call(&mut (), &mut host.core)))))
    }

    pub fn lifecycle(&self) -> LoopHandle<LifecycleHost> {
        self.handle(|host| (&mut host.lifecycle, &mut host.core))
    }

    pub fn failover(&self) -> LoopHandle<FailoverHost> {
        self.handle(|host| (&mut host.failover, &mut host.core))
    }

    pub fn execs(&self) -> LoopHandle<ExecSessions> {
        self.handle(|host| (&mut host.execs, &mut host.core))
    }

    fn handle<S: 'static>(&self, part: fn(&mut Host) -> (&mut S, &mut LoopCore)) -> LoopHandle<S> {
        let sender = self.sender.clone();
        LoopHandle::new(move |call| {
            drop(sender.send(Box::new(move |host| {
                let (state, core) = part(host);
                call(state, core);
            })));
        })
    }
}

/// The process's next action after the event loop has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    /// With the time of the first signal.
    Stop(Instant),
    Reexecute,
}

impl Host {
    /// Recovers the state machines, and publishes the first snapshot.
    pub fn recover(&mut self) -> Result<(), Fatal> {
        // The previous process may have ended while the site was asleep.
        self.hooks.run_own_hook(self.context.config.hooks.wake.clone());
        self.access.follow_ledger(&self.core, self.core.ledger.committed(), None);
        self.tend_neighbours();
        self.wake()?;
        self.drain()?;
        if self.core.ledger.abstains() {
            warn!("{}", godwit_daemon_core::replica::ABSTAINS);
        }
        if !self.core.site.is_awake() {
            warn!("{}", godwit_daemon_core::problem::UNAWARE);
        }
        self.measure();
        self.observe();
        let state = self.core.ledger.state();
        info!(mesh = %state.mesh(), height = %state.height(), open = self.core.journaled.len(), "recovered");
        Ok(())
    }

    /// Handles events until a signal arrives or the process must re-execute itself.
    pub async fn run(&mut self, sources: &mut Sources) -> anyhow::Result<Exit> {
        let mut signals = StopSignals::listen().context("listen for signals")?;
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        info!(site = %self.context.me, "running");
        let (mut stopping, mut watchdog) = (Stopping::default(), Watchdog::arm());
        while !stopping.is_over(self) {
            watchdog.feed();
            let event = tokio::select! {
                _ = signals.interrupt.recv() => {
                    stopping.interrupt(self);
                    Event::Tick
                }
                _ = signals.terminate.recv() => {
                    stopping.terminate(self).await;
                    Event::Tick
                }
                _ = ticks.tick() => Event::Tick,
                Some(event) = sources.net.recv() => Event::Net(event),
                Some(event) = sources.failover.recv() => Event::Net(event),
                Some(input) = sources.vehicles.recv() => Event::Vehicle(Box::new(input)),
                Some(finished) = sources.finished.recv() => Event::Finished(finished),
                Some(load) = sources.loads.recv() => Event::Load(load),
                Some(advance) = sources.advances.recv() => Event::Advance(advance),
                Some(call) = sources.calls.receiver.recv() => Event::Call(call),
                Some(records) = sources.verified.recv() => Event::Verified(records),
                Some(timer) = std::future::poll_fn(|context| self.core.ledger.poll_timer(context)) => Event::Timer(timer),
            };
            // A step writes to disk synchronously, so let tokio move its other tasks off this thread.
            tokio::task::block_in_place(|| self.handle(event))?;
            if self.restart_requested {
                break;
            }
        }
        drop(watchdog);
        let exit = stopping.since.map_or(Exit::Reexecute, Exit::Stop);
        info!("stopping; containers keep running");
        if exit == Exit::Reexecute {
            self.failover.lengthen_leases(&mut self.core, [&mut sources.failover, &mut sources.net]).await?;
        } else {
            self.core.enqueue_site_input(site::Input::Stopping);
            tokio::task::block_in_place(|| self.drain())?;
            tokio::time::sleep(LAST_GOSSIP).await;
        }
        Ok(exit)
    }

    /// Ends the API, connections and tasks. Work that the engine has begun continues there, and the next process finds it.
    pub async fn stop(self, api: JoinHandle<()>) {
        self.failures.stop();
        drop(self.access);
        self.context.stopping.cancel();
        drop(api.await);
        self.context.net.shutdown().await;
    }
}
