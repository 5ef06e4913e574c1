//! The task of one gate: notices the packets that wait, has the synced writes before them logged, and releases them.
//!
//! Invariant: packets are noticed before the count is read, and the count before a log looks for changes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::join_all;
use godwit_containers::traits::GatedNetwork;
use godwit_gate::Queue;
use godwit_ledger::block::Height;
use godwit_ledger::failover::Input;
use godwit_ledger::failover::gates::{self, Gate, STALL};
use godwit_protocol::{ContainerId, SiteId};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout_at};
use tracing::{debug, info, warn};

use super::GateHandle;
use super::log::SiteLog;
use crate::failover::Protector;

/// The interval at which syncs without a reply are logged, and ended namespaces are let go.
const TICK: Duration = Duration::from_millis(250);

/// Packets pass the daemon for so long after a sync, because a removal or a rename may complete its commit.
const LINGER: Duration = Duration::from_millis(200);

/// The weight of the earlier waits in the mean, against 1 for the newest.
const SMOOTHING: u32 = 31;

pub(super) enum Message {
    Set(Gate),
    /// A site has stored a checkpoint.
    Stored(SiteId, Box<SiteLog>),
    /// Is answered as a packet would be released.
    Flush(oneshot::Sender<()>),
    /// A member has got its gate.
    Look,
    End,
}

/// The queue of one network namespace.
struct Held {
    queue: AsyncFd<Queue>,
    inode: u64,
    /// Whether no member was found in the namespace at the last tick.
    is_deserted: bool,
}

pub(super) struct Keeper {
    protector: Arc<Protector>,
    handle: Arc<GateHandle>,
    gate: Gate,
    queues: Vec<Held>,
    /// The way to each member's namespace.
    paths: BTreeMap<ContainerId, PathBuf>,
    logs: BTreeMap<SiteId, SiteLog>,
    flushes: Vec<oneshot::Sender<()>>,
    /// Since when a packet or a flush waits.
    waiting: Option<Instant>,
    /// The sites that have caught up since the gate was set.
    caught_up: BTreeSet<SiteId>,
    /// The last count, and when it was first read.
    counted: (Option<u64>, Instant),
    /// When the state machines last heard that a site lags.
    reported: Option<Instant>,
}

impl Keeper {
    pub fn new(protector: Arc<Protector>, handle: Arc<GateHandle>) -> Self {
        let (queues, paths, logs, flushes, waiting, caught_up, reported) = Default::default();
        let (gate, counted) = (Gate::Shut, (None, Instant::now()));
        Self { protector, handle, gate, queues, paths, logs, flushes, waiting, caught_up, counted, reported }
    }

    pub async fn run(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<Message>,
        mut networks: mpsc::UnboundedReceiver<GatedNetwork>,
    ) {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(message) = inbox.recv() => match message {
                    Message::Set(gate) => self.set(gate),
                    Message::Stored(site, log) => self.begin(site, *log),
                    Message::Flush(tell) => self.flushes.push(tell),
                    Message::Look => {}
                    Message::End => return,
                },
                Some(network) = networks.recv() => self.attach(network),
                _ = ticks.tick() => self.let_go(),
                () = readable(&self.queues) => {}
            }
            if inbox.is_empty() {
                self.settle().await;
            }
        }
    }

    fn set(&mut self, gate: Gate) {
        debug!(container = %self.handle.leader, ?gate, "gate.set");
        // The present standby keeps its log while it is not waited for, because it is next.
        let (state, leader) = (self.protector.context.ledger.borrow().clone(), &self.handle.leader);
        let standby = state.standby(leader).filter(|_| state.keeps_writes(leader)).map(|its| its.site);
        let is_needed = |site: &SiteId| matches!(&gate, Gate::WaitsFor { sites, .. } if sites.contains(site));
        self.logs.retain(|site, _| is_needed(site) || standby == Some(*site));
        (self.gate, self.caught_up) = (gate, BTreeSet::new());
    }

    fn begin(&mut self, site: SiteId, mut log: SiteLog) {
        if let Some(mut last) = self.logs.remove(&site) {
            log.follow(&mut last);
            spawn_blocking(move || drop(last));
        }
        self.logs.insert(site, log);
    }

    fn attach(&mut self, GatedNetwork { member, path, inode, queue }: GatedNetwork) {
        self.paths.insert(member, path);
        #[allow(unsafe_code)]
        // SAFETY: a queue owns its socket, and never replaces it.
        let register = |queue| unsafe { AsyncFd::register_with_interest(queue, Interest::READABLE) };
        match queue.map(register) {
            Some(Ok(queue)) => self.queues.push(Held { queue, inode, is_deserted: false }),
            Some(Err(error)) => warn!(container = %member, %error, "cannot wait for a container's packets"),
            None => {}
        }
    }

    /// Closes the queues that alone keep a namespace. The process by which one was found may only have made way for a restored
    /// one, so the runtime first gets a tick to look again.
    fn let_go(&mut self) {
        let inodes = Vec::from_iter(self.paths.values().filter_map(|path| Some(std::fs::metadata(path).ok()?.ino())));
        self.queues.retain_mut(|held| {
            let was_deserted = std::mem::replace(&mut held.is_deserted, !inodes.contains(&held.inode));
            !(was_deserted && held.is_deserted)
        });
        if self.queues.iter().any(|held| held.is_deserted) {
            let leader = self.handle.leader;
            self.protector.event_loop.tell(move |failover, core| failover.find_networks(core, leader));
        }
    }

    /// Notices the packets that wait. Those that are new have waited since `since` at most.
    fn notice(&mut self, since: Instant) {
        for held in &mut self.queues {
            if let Err(error) = held.queue.get_mut().notice() {
                warn!(container = %self.handle.leader, %error, "cannot read a container's queue");
            }
        }
        self.flushes.retain(|tell| !tell.is_closed());
        let is_awaited = !self.flushes.is_empty() || self.queues.iter().any(|held| held.queue.get_ref().is_waiting());
        self.waiting = self.waiting.or(Some(since)).filter(|_| is_awaited);
    }

    fn release(&mut self) {
        for held in &mut self.queues {
            if let Err(error) = held.queue.get_mut().release() {
                warn!(container = %self.handle.leader, %error, "cannot release a container's packets");
            }
        }
        self.flushes.drain(..).for_each(|tell| tell.send(()).unwrap_or_default());
        self.waiting = None;
    }

    /// Releases what may pass, after a round of the logs if that needs one.
    async fn settle(&mut self) {
        let (began, protector, is_open) = (Instant::now(), Arc::clone(&self.protector), self.gate == Gate::Open);
        self.notice(began);
        let reading = protector.reading(&self.handle);
        if let Some((counts, reading)) = reading.filter(|(_, reading)| reading.is_open != is_open)
            && let Err(error) = counts.cover(self.handle.key, reading.covered, is_open)
        {
            return warn!(container = %self.handle.leader, %error, "cannot change a gate");
        }
        let is_covered = reading.is_some_and(|(_, its)| its.covered_count().is_some());
        if is_open || is_covered {
            self.release();
        }
        // Behind a fence that stays closed no client learns of a write, and the last checkpoint keeps its memory.
        let (Gate::WaitsFor { sites, since }, false) =
            (self.gate.clone(), protector.is_stopping.load(Ordering::Relaxed))
        else {
            return;
        };
        if is_covered && self.caught_up == sites {
            return;
        }
        let count = protector.count(&self.handle);
        if self.counted.0 != count {
            self.counted = (count, began);
        }
        if self.waiting.is_none() && count.is_none() && self.caught_up == sites {
            return;
        }
        let lagging = self.catch_up(&sites, since, began).await;
        if !lagging.is_empty() {
            return self.report(&lagging, began);
        }
        self.release();
        let has_all = |site| self.logs.get(site).is_some_and(|log| log.covered == count);
        if let (Some((counts, _)), Some(count), true) = (reading, count, sites.iter().all(has_all)) {
            // If this fails, packets go on passing the daemon.
            drop(counts.cover(self.handle.key, count, false));
        }
    }

    /// Has each site's log take what was synced before `began`. Returns the sites for which that has not been possible.
    async fn catch_up(&mut self, sites: &BTreeSet<SiteId>, since: Height, began: Instant) -> BTreeSet<SiteId> {
        let (protector, handle, leader) = (&self.protector, &self.handle, self.handle.leader);
        let (count, has_lingered) = (self.counted.0, began - self.counted.1 >= LINGER);
        let deadline = self.waiting.unwrap_or(began) + Duration::from_millis(STALL.0);
        // A log that comes after a stall gets the time of one more.
        let deadline = if deadline <= began { began + Duration::from_millis(STALL.0) } else { deadline };
        let logs = self.logs.extract_if(.., |site, log| sites.contains(site) && !log.is_cut());
        let rounds = logs.map(|(site, log)| async move {
            let round = timeout_at(deadline.into(), log.catch_up(protector, handle, count, has_lingered)).await;
            (site, round.unwrap_or_else(|silent| Err(silent.into())))
        });
        let (mut lagging, mut has_sent) = (sites.clone(), false);
        for (site, round) in join_all(Vec::from_iter(rounds)).await {
            match round {
                Ok((log, is_sent)) => {
                    has_sent |= is_sent;
                    lagging.remove(&site);
                    self.logs.insert(site, log);
                }
                Err(error) => {
                    info!(container = %leader, standby = %site.short(), %error, "a log has ended: synced writes wait for the next checkpoint")
                }
            }
        }
        if self.caught_up != *sites && handle.is_counted(&protector.members(&leader)).is_some() {
            let newly = sites.difference(&lagging).filter(|site| self.caught_up.insert(**site));
            newly.for_each(|site| protector.tell_gates(gates::Input::CaughtUp(leader, *site, since)));
        }
        if let Some(waited) = self.waiting.filter(|_| has_sent).map(|since| since.elapsed()) {
            let mut waits = protector.context.commit_waits.lock();
            waits
                .entry(leader)
                .and_modify(|mean| *mean = (*mean * SMOOTHING + waited) / (SMOOTHING + 1))
                .or_insert(waited);
        }
        lagging
    }

    /// Asks for a checkpoint, which gives a site a new log, and reports the sites for which a reply has waited too long.
    fn report(&mut self, lagging: &BTreeSet<SiteId>, began: Instant) {
        self.notice(began);
        let (leader, lacks_log) = (self.handle.leader, lagging.iter().any(|site| !self.logs.contains_key(site)));
        // No checkpoint is taken of a container that is frozen for a move, or of a revision on trial.
        let is_hopeless = lacks_log
            && (!self.flushes.is_empty() || self.protector.context.ledger.borrow().member_on_trial(&leader).is_some());
        let has_stalled =
            self.waiting.is_some_and(|since| is_hopeless || since.elapsed() >= Duration::from_millis(STALL.0));
        if !has_stalled && self.reported.is_some_and(|at| at.elapsed() < TICK) {
            return;
        }
        if lacks_log && self.waiting.is_some() {
            // The replies need not wait for the memory too.
            *self.handle.last_sync.lock() = Some(Instant::now());
            self.protector.event_loop.tell(move |_, core| core.enqueue_failover(Input::Outdated(leader)));
        }
        lagging
            .iter()
            .filter(|_| has_stalled)
            .for_each(|site| self.protector.tell_gates(gates::Input::Stalled(leader, *site)));
        self.reported = Some(Instant::now());
    }
}

/// Returns when a queue has got a packet since the last return.
async fn readable(queues: &[Held]) {
    poll_fn(|context| {
        let ready = queues.iter().filter_map(|held| match held.queue.poll_read_ready(context) {
            Poll::Ready(guard) => guard.ok().map(|mut guard| guard.clear_ready()),
            Poll::Pending => None,
        });
        if ready.count() > 0 { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}
