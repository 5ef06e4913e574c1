//! Hosts the [failover state machine](godwit_ledger::failover): performs its effects on fences, stores and containers.
//!
//! Invariant: a protected container is started or resumed only after its fence has a lease of its present epoch, unless it is
//! [exempt](first_fence).
//!
//! The state machine knows a group by its leader. Each member has its own fence, with the leader's lease and epoch.

pub mod checkpoint_file;
mod copy;
mod deadline;
mod departed;
mod evict;
mod farewell;
mod first_copies;
mod first_fence;
mod freshness;
mod guard;
mod held_image;
mod home_spec;
mod owed;
mod protect;
mod readiness;
mod recover;
mod revisions;
mod standby;
mod status;
mod turns;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Instant;

pub use farewell::Farewell;
pub use first_fence::stored_exemptions;
pub(crate) use freshness::has_last_copy;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use godwit_config::storage::damage;
use godwit_config::storage::layout::{ACTIVATED, LONGEST_LEASE, STANDBY, VERDICTS};
use godwit_config::storage::markers::Markers;
use godwit_containers::traits::ProtectionOps;
use godwit_ledger::block::Height;
use godwit_ledger::failover::gates::{self, Gates};
use godwit_ledger::failover::{Effect, Exemptions, Failover, Input, Lease, Now, Stored};
use godwit_oci::fence;
use godwit_options::clock::now;
use godwit_options::error::chain;
use godwit_os::file::WriteOptions;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Epoch, Message, Millis, SiteId, Time, decode, encode};
pub use home_spec::{forget_home, remember_home, remembered_homes};
use parking_lot::Mutex;
pub use protect::protection_for;
pub(super) use status::ProtectionReport;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};
use turns::Turns;

use super::activity::Request;
use super::context::SiteContext;
use super::handoff::ImageTransfers;
use super::loop_core::{Fatal, LoopCore, LoopHandle};

/// The failover's part of the event loop's state.
pub struct FailoverHost {
    pub protector: Arc<Protector>,
    /// The containers with a fence marker on disk. The next four sets list those with a checkpoint store, an activation
    /// marker, a stored recovery verdict, and a recovery attempt.
    fenced: BTreeSet<ContainerId>,
    stores: BTreeSet<ContainerId>,
    activated: BTreeSet<ContainerId>,
    verdicts: BTreeSet<ContainerId>,
    attempted: BTreeSet<ContainerId>,
    /// The containers that are being deployed into a protected group, each with its leader.
    joining: BTreeMap<ContainerId, ContainerId>,
    /// The containers with a [record](freshness) of their standby's files.
    copied: BTreeSet<ContainerId>,
    /// This site's new key, between its rotation and the restart.
    pub successor: Option<SiteId>,
    /// For each fenced container, the job queue of the task that updates its fence.
    workers: BTreeMap<ContainerId, mpsc::Sender<FenceJob>>,
    /// Why a local container's last checkpoint or recovery has failed.
    faults: BTreeMap<ContainerId, String>,
    /// For each container whose checkpoints this site stores, the reason why it could not start here, if any.
    unready: BTreeMap<ContainerId, String>,
    /// The last time at which a local container was seen to be paused for want of a lease.
    last_pause: Option<Instant>,
    /// The gates' state machine, and the inputs for its next step.
    gates: Gates,
    gate_inputs: Vec<gates::Input>,
}

/// The failover's handle, which its tasks and other features use outside the loop.
pub struct Protector {
    pub context: Arc<SiteContext>,
    pub event_loop: LoopHandle<FailoverHost>,
    images: ImageTransfers,
    stays_stopped: StaysStopped,
    /// The lease installed in each container's fence, with its ownership epoch.
    leases: watch::Sender<BTreeMap<ContainerId, (Epoch, Lease)>>,
    /// The sessions with the standbys of local containers.
    sessions: Turns<copy::Session>,
    terms: copy::Terms,
    /// Per-container locks on the checkpoint stores.
    stores: Turns<()>,
    /// The same for their logs.
    logs: Turns<()>,
    /// The same for the checkpoint that a move's source takes of its own files.
    departures: Turns<()>,
    gates: writes::Gates,
    readiness: readiness::Readiness,
    pub first_copies: first_copies::FirstCopies,
    /// The starts that have entered the gate. One is under way while its token lives.
    starts: Mutex<Vec<(ContainerId, Weak<()>)>>,
    /// Whether the site stops for good, and so opens no fence again.
    is_stopping: AtomicBool,
    /// Whether the daemon is about to exit, for good or not.
    is_exiting: AtomicBool,
    /// The time at which each container first failed to start from its own files.
    failed_starts: Mutex<BTreeMap<ContainerId, Instant>>,
}

/// Callback that says whether a container that exited with this code stays stopped, rather than being restarted by this site.
pub(super) type StaysStopped = Box<dyn Fn(ContainerId, i64) -> BoxFuture<'static, bool> + Send + Sync>;

enum FenceJob {
    /// With the container's gate, if it is to have one.
    Renew(Epoch, Lease, Option<Arc<writes::GateHandle>>),
    /// Hands the gate of this leader the container's present network namespace.
    FindNetwork(ContainerId),
    Suspend,
    /// Ends a checkpoint's pause of an exempt container, if the engine has failed to. For other containers a renewal does that.
    Unpause,
    /// Removes the fence. If the flag is false, the fence stays for as long as the container exists.
    Remove(bool),
}

fn clocks() -> Now {
    Now { wall: now(), uptime: Time(godwit_os::uptime_ms()) }
}

impl FailoverHost {
    /// Loads the failover state from disk, and starts to accept `standby` streams. Returns the host and its state machine.
    pub fn start(
        context: Arc<SiteContext>,
        event_loop: LoopHandle<Self>,
        images: ImageTransfers,
        stays_stopped: StaysStopped,
        mut exemptions: Exemptions,
    ) -> (Self, Failover) {
        let config = &context.config;
        let (data, listed) = (&config.data_dir, |directory: PathBuf| Markers(directory).all());
        let (fenced, stores) = (listed(config.run_dir.join(fence::MARKERS)), listed(data.join(STANDBY)));
        let activated = listed(data.join(ACTIVATED));
        let record = |id: &ContainerId| Some((*id, read_parsed(&data.join(ACTIVATED).join(id.to_string()))?));
        let stored = Stored {
            longest_lease: read_parsed(&data.join(LONGEST_LEASE)).map(Millis),
            has_rebooted: context.has_rebooted(),
            copies: stores
                .iter()
                .filter_map(|id| standby::statement(&data.join(STANDBY).join(id.to_string())))
                .collect(),
            activated: activated.iter().filter_map(record).collect(),
        };
        let machine = Failover::new(context.key.clone(), clocks(), rand::random(), &context.ledger.borrow(), stored);
        let verdicts = listed(data.join(VERDICTS));
        let verdict = |id: &ContainerId| decode(&fs::read(data.join(VERDICTS).join(id.to_string())).ok()?).ok();
        exemptions.retain(|id, _| !fenced.contains(id));
        first_fence::remember(data, &exemptions);
        let machine =
            machine.with_verdicts(verdicts.iter().filter_map(verdict)).with_exemptions(exemptions).with_gates(true);
        let leads = |id: &ContainerId| context.ledger.borrow().leader(id) == *id;
        let gates = Gates::new(context.me, rand::random(), fenced.iter().copied().filter(leads));
        let (leases, sessions, terms, readiness, unready, first_copies, starts) = Default::default();
        let protector = Arc::new(Protector {
            context,
            event_loop,
            images,
            stays_stopped,
            leases,
            sessions,
            terms,
            stores: Turns::default(),
            logs: Turns::default(),
            departures: Turns::default(),
            gates: writes::Gates::default(),
            readiness,
            first_copies,
            starts,
            is_stopping: AtomicBool::new(false),
            is_exiting: AtomicBool::new(false),
            failed_starts: Mutex::default(),
        });
        protector.serve_owners();
        let host = Self {
            attempted: protector.recovering().all(),
            copied: protector.open_records(),
            protector,
            fenced,
            stores,
            activated,
            verdicts,
            joining: BTreeMap::new(),
            successor: None,
            unready,
            last_pause: None,
            gates,
            gate_inputs: Vec::new(),
            workers: BTreeMap::new(),
            faults: BTreeMap::new(),
        };
        (host, machine)
    }
}

fn read_parsed<T: std::str::FromStr>(path: &Path) -> Option<T> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

impl Protector {
    fn path(&self, directory: &str, container: ContainerId) -> PathBuf {
        self.context.config.data_dir.join(directory).join(container.to_string())
    }

    /// The deadline in a container's fence marker, which outlives the daemon.
    fn fence_deadline(&self, container: &ContainerId) -> Option<fence::Deadline> {
        fence::Deadline::read(&self.context.config.run_dir.join(fence::MARKERS).join(container.to_string()))
    }

    /// The members of a container's group, the leader first; or the container alone.
    fn members(&self, container: &ContainerId) -> Vec<ContainerId> {
        self.context.ledger.borrow().group_members(container)
    }

    /// Notes the lease in a container's fence, and tells the state machine once all members of its group have it.
    fn note_lease(&self, container: ContainerId, epoch: Epoch, lease: Lease) {
        let members = self.members(&container);
        self.leases.send_modify(|leases| {
            leases.insert(container, (epoch, lease));
            if members.iter().all(|member| leases.get(member) == Some(&(epoch, lease))) {
                self.event_loop.tell(move |_, core| core.enqueue_failover(Input::Fenced(members[0], epoch, lease)));
            }
        });
    }

    /// Applies jobs to one container's fence, in order.
    async fn keep_fence(self: Arc<Self>, container: ContainerId, mut jobs: mpsc::Receiver<FenceJob>) {
        while let Some(job) = jobs.recv().await {
            let is_renewal = matches!(job, FenceJob::Renew(..));
            let done = match job {
                FenceJob::Renew(epoch, lease, gate) => {
                    let fence = |()| self.context.runtime.fence(container, deadline::for_kernel(lease.until));
                    let renewed = self.renew_gate(container, gate.as_deref()).and_then(fence).await;
                    renewed.map(|()| self.note_lease(container, epoch, lease))
                }
                FenceJob::FindNetwork(leader) => match self.gate_of(&leader).zip(self.fence_deadline(&container)) {
                    Some((gate, _)) => self.renew_gate(container, Some(&gate)).await,
                    None => Ok(()),
                },
                FenceJob::Suspend => self.context.runtime.suspend(container).await,
                FenceJob::Unpause => self.context.runtime.unfence(container, true).await.map(drop).or(Ok(())),
                FenceJob::Remove(present) => self.context.runtime.unfence(container, present).await.map(|is_gone| {
                    self.event_loop.tell(move |failover, _| failover.fenced.retain(|id| !is_gone || *id != container));
                }),
            };
            if let Err(error) = done {
                warn!(%container, %error, "cannot change a fence");
                self.event_loop.tell(move |failover, core| {
                    let container = core.ledger.state().leader(&container);
                    failover.note_fault(container, Some(chain(&error)));
                    if is_renewal {
                        core.enqueue_failover(Input::Unfenced(container));
                    }
                });
            }
        }
    }
}

impl FailoverHost {
    /// Repairs the damaged activation markers from the ledger. Must be called before the site's startup recovery.
    pub fn repair_activations(&self, core: &mut LoopCore) {
        for id in &self.activated {
            if let Some(record) = core.ledger.committed().takeover(id).map(|takeover| takeover.record)
                && damage::repair_activation(&core.context.config.data_dir, *id, record)
            {
                core.failover.set_activated(*id, record);
            }
        }
    }

    /// Steps the failover state machine and performs its effects in order. Inputs are dropped until the site's startup recovery.
    pub fn step(&mut self, core: &mut LoopCore, input: Input) -> Result<(), Fatal> {
        if !core.site.is_awake() {
            return Ok(());
        }
        let is_tick = input == Input::Tick;
        core.failover.set_pledged(core.ledger.replica().is_pledged());
        if !matches!(input, Input::Message(..)) {
            let (doubts, awaits_engine) =
                (status::standby_doubts(core), core.load.engine_absent && core.context.has_rebooted());
            core.failover.set_standby_doubts(doubts);
            core.failover.set_awaits_engine(awaits_engine);
        }
        for effect in core.failover.step(clocks(), core.ledger.committed(), &mut core.site, input) {
            match effect {
                Effect::KeepLongestLease(duration) => {
                    let path = core.context.config.data_dir.join(LONGEST_LEASE);
                    godwit_os::file::write(&path, duration.0.to_string(), WriteOptions::DURABLE)
                        .map_err(Fatal::Lease)?;
                }
                Effect::Send(to, message) if to == core.context.me => {
                    core.enqueue_failover(Input::Message(to, message))
                }
                Effect::Send(to, message) => core.context.send(to, DirectMessage::Failover(message)),
                Effect::KeepVerdict(verdict) => self.keep_verdict(&verdict)?,
                Effect::Append(seek @ FailoverChange::SeekStandby { container, .. }) => self.seek(container, seek),
                Effect::Vet(container, round) => self.vet(core, container, round),
                Effect::Recover(order) => self.recover(core, order),
                Effect::Append(change) => drop(core.append(change.into())?),
                Effect::Fence(container, epoch, lease) => self.renew_fences(core, container, epoch, lease),
                Effect::Suspend(container) => {
                    for member in self.fenced_with(core, container) {
                        self.change_fence(member, FenceJob::Suspend);
                    }
                }
                Effect::Copy(order) => drop(tokio::spawn(Arc::clone(&self.protector).copy(order))),
                Effect::Activate(container, record) => self.activate(core, container, record),
                Effect::Evict(container) => self.evict(core, container),
            }
        }
        if is_tick { self.step_gates(core) } else { Ok(()) }
    }

    fn renew_fences(&mut self, core: &LoopCore, leader: ContainerId, epoch: Epoch, lease: Lease) {
        for member in self.fenced_with(core, leader) {
            self.fenced.insert(member);
            self.change_fence(member, FenceJob::Renew(epoch, lease, self.gate_for(core, leader)));
        }
    }

    fn find_networks(&mut self, core: &LoopCore, leader: ContainerId) {
        for member in self.fenced_with(core, leader) {
            self.change_fence(member, FenceJob::FindNetwork(leader));
        }
    }

    fn gate_for(&self, core: &LoopCore, leader: ContainerId) -> Option<Arc<writes::GateHandle>> {
        core.ledger.committed().keeps_writes(&leader).then(|| self.protector.gate(leader))
    }

    /// The containers that a leader's lease covers.
    fn fenced_with(&self, core: &LoopCore, leader: ContainerId) -> BTreeSet<ContainerId> {
        let joining = self.joining.iter().filter(|(_, its)| **its == leader).map(|(id, _)| *id);
        joining.chain(core.ledger.state().group_members(&leader)).collect()
    }

    fn keep_verdict(&mut self, verdict: &FailoverChange) -> Result<(), Fatal> {
        let Some(container) = verdict.container() else { return Ok(()) };
        self.verdicts.insert(container);
        let path = self.protector.path(VERDICTS, container);
        recover::write_private(&path, &encode(verdict)?).map_err(Fatal::Verdict)
    }

    /// Opens an auction for a standby, with the ports and the disk that the container needs there.
    fn seek(&self, container: ContainerId, seek: FailoverChange) {
        let protector = Arc::clone(&self.protector);
        tokio::spawn(async move {
            let record = Message::from(seek).with_attributes(protector.needs_of(container).await);
            // The state machine opens another auction if this one is not committed.
            drop(protector.event_loop.append(record).await);
        });
    }

    fn vet(&self, core: &LoopCore, container: ContainerId, round: Height) {
        let needs = core.ledger.state().succession(&container).map(|succession| succession.standby_needs.clone());
        let protector = Arc::clone(&self.protector);
        tokio::spawn(async move {
            match protector.vet(container, &needs.unwrap_or_default()).await {
                Ok(()) => {
                    protector.event_loop.tell(move |_, core| core.enqueue_failover(Input::Vetted(container, round)))
                }
                Err(reason) => info!(%container, reason, "this site does not bid to be a container's standby"),
            }
        });
    }

    /// Queues a job for a container's fence. A job may be dropped if the queue is busy, because every job is requested again.
    fn change_fence(&mut self, container: ContainerId, job: FenceJob) {
        let Self { workers, protector, .. } = self;
        let worker = workers.entry(container).or_insert_with(|| {
            let (worker, jobs) = mpsc::channel(4);
            tokio::spawn(Arc::clone(protector).keep_fence(container, jobs));
            worker
        });
        if matches!(job, FenceJob::Renew(..)) || worker.capacity() == worker.max_capacity() {
            drop(worker.try_send(job));
        }
    }

    fn note_fault(&mut self, container: ContainerId, fault: Option<String>) {
        match fault {
            Some(fault) => drop(self.faults.insert(container, fault)),
            None => drop(self.faults.remove(&container)),
        }
    }

    fn note_unready(&mut self, container: ContainerId, why: Option<String>) {
        let Some(why) = why else { return drop(self.unready.remove(&container)) };
        if self.unready.insert(container, why.clone()).is_none() {
            warn!(%container, why, "this standby could not start its container");
        }
    }

    /// Removes the fences, sessions, checkpoint stores and marker files that the ledger has made obsolete.
    pub fn tidy(&mut self, core: &LoopCore) {
        if !core.site.is_awake() {
            return;
        }
        let (state, me) = (core.ledger.state(), core.context.me);
        let is_ours = |id: &ContainerId| state.container(id).is_some_and(|known| known.owner == me);
        self.joining.retain(|id, _| core.context.unsettled().has(id));
        let is_protected = |id: &ContainerId| {
            let id = self.joining.get(id).unwrap_or(id);
            is_ours(id) && state.protected(&state.leader(id)).is_some()
        };
        let is_activating = |id: &ContainerId| core.failover.is_activating(state, id);
        self.faults.retain(|id, _| is_protected(id) || is_activating(id));
        self.protector.leases.send_if_modified(|leases| {
            leases.retain(|id, _| is_protected(id));
            false
        });
        let is_copied = |id: &ContainerId| is_ours(id) && core.allows(id, Request::CopyToStandby);
        self.protector.end_sessions(|id| state.standby(id).filter(|_| is_copied(id)).map(|standby| standby.term));
        self.protector.retain_gates(|id| is_protected(id) || self.fenced.contains(id));
        take_if(&mut self.copied, |id| !is_protected(id)).iter().for_each(|id| self.protector.forget_copy(id));
        for id in take_if(&mut self.stores, |id| !state.keeps_checkpoint(&me, id) && !is_activating(id)) {
            tokio::spawn(Arc::clone(&self.protector).retire_store(id));
        }
        for id in take_if(&mut self.verdicts, |id| !core.failover.has_verdict(id)) {
            let _ = fs::remove_file(self.protector.path(VERDICTS, id));
        }
        take_if(&mut self.attempted, |id| !is_activating(id))
            .iter()
            .for_each(|id| self.protector.recovering().clear(id));
        for id in take_if(&mut self.activated, |id| state.takeover(id).is_none()) {
            let _ = fs::remove_file(self.protector.path(ACTIVATED, id));
        }
        // The local copy of a container that another site owns stays fenced until that copy is removed.
        let is_needless =
            |id: &&ContainerId| !is_protected(id) && !state.has_leftover(me, **id) && !core.site.is_busy(id);
        let needless: Vec<_> = self.fenced.iter().filter(is_needless).map(|id| (*id, is_ours(id))).collect();
        self.workers.retain(|id, _| self.fenced.contains(id) || is_protected(id));
        needless.into_iter().for_each(|(id, present)| self.change_fence(id, FenceJob::Remove(present)));
    }

    /// The containers that this site has yet to bring up after a takeover, or has passed on to another holder.
    pub fn activating(&self, core: &LoopCore) -> Vec<ContainerId> {
        let taken = core.ledger.state().takeovers_of(&core.context.me).map(|(id, _)| id);
        let members = taken.chain(&self.verdicts).flat_map(|id| core.ledger.state().group_members(id));
        members.filter(|id| core.is_activating(id)).collect()
    }
}

/// Removes the matching containers from a set, and returns them.
fn take_if(set: &mut BTreeSet<ContainerId>, matches: impl Fn(&ContainerId) -> bool) -> BTreeSet<ContainerId> {
    let (taken, kept) = std::mem::take(set).into_iter().partition(matches);
    *set = kept;
    taken
}
