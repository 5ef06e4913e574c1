//! Keeps acknowledged writes: hosts the [gates' state machine](godwit_ledger::failover::gates), with a [task](keeper) for each gate.
//!
//! ```text
//! owner                                                 standby
//!   |-- container (16) ----------------------------------->|
//!   |-- BEGIN, length (u32), a signed checkpoint --------->|  checks that it has that checkpoint
//!   |-- ENTRY, length (u32), an entry of godwit_layer ---->|  appends it to the store's log, and syncs
//!   |<---------------------------------------------- ENTRY |
//! ```
//!
//! Each checkpoint begins a new log on that `writes` stream. The signed one has the same root, and says that it has only files.
//!
//! Invariant: a packet that follows a sync passes only once each site of its gate has that write on its disk.

mod keeper;
mod log;
mod receive;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use godwit_containers::containers::gate_key;
use godwit_containers::traits::{GateRequest, GatedNetwork, ProtectionOps};
use godwit_containers::{Error, ErrorKind};
use godwit_gate::{COUNTS, Counts, Key, Reading, prove};
use godwit_ledger::failover::Input;
use godwit_ledger::failover::gates::{self, Effect, Gate, STALL};
use godwit_os::deadline::scaled;
use godwit_protocol::{ContainerId, SiteId};
use keeper::{Keeper, Message};
pub(super) use log::Cut;
use parking_lot::Mutex;
use tokio::sync::{OnceCell, OwnedMutexGuard, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tracing::{info, warn};

use super::{FailoverHost, Protector, clocks};
use crate::loop_core::{Fatal, LoopCore};

/// The kinds of a stream's frames.
const BEGIN: u8 = 0;
const ENTRY: u8 = 1;

/// A container that has synced within this time would outdate its memory at once, so its checkpoint has only its files.
const SYNCING: Duration = Duration::from_millis(1_500);

/// The time beyond [`STALL`] in which the record of a stale copy commits.
const RECORDING: Duration = Duration::from_secs(4);

/// The gates of this site.
#[derive(Default)]
pub(super) struct Gates {
    by_leader: Mutex<BTreeMap<ContainerId, Arc<GateHandle>>>,
    /// None if the kernel cannot count syncs.
    counts: OnceCell<Option<Arc<Counts>>>,
}

/// The gate of a container or group, as other tasks see it.
pub(super) struct GateHandle {
    leader: ContainerId,
    key: Key,
    messages: mpsc::UnboundedSender<Message>,
    networks: mpsc::UnboundedSender<GatedNetwork>,
    /// For each member, whether the kernel counts all its syncs; or why it has no gate.
    members: Mutex<BTreeMap<ContainerId, Result<bool, String>>>,
    /// Counts the starts of members. A new run may have other directories than a log follows.
    starts: AtomicU64,
    /// For each site, the number of the last checkpoint whose files were read for it. See [`Cut`].
    cuts: Mutex<BTreeMap<SiteId, Arc<AtomicU64>>>,
    /// Locked while a standby commits a checkpoint. An interruption then would leave it without a log.
    commits: Arc<tokio::sync::Mutex<()>>,
    last_sync: Mutex<Option<Instant>>,
}

impl GateHandle {
    pub fn is_syncing(&self) -> bool {
        self.last_sync.lock().is_some_and(|at| at.elapsed() < SYNCING)
    }

    /// Whether the kernel counts all syncs of these members; none unless each has its gate.
    fn is_counted(&self, members: &[ContainerId]) -> Option<bool> {
        let known = self.members.lock();
        members.iter().try_fold(true, |all, member| Some(all & known.get(member)?.as_ref().ok()?))
    }
}

impl Protector {
    /// The gate of a group. Its task begins with the first call.
    pub(super) fn gate(self: &Arc<Self>, leader: ContainerId) -> Arc<GateHandle> {
        let begin = || {
            let ((messages, inbox), (networks, arrivals)) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
            let (key, (members, starts, cuts, commits, last_sync)) = (gate_key(&leader), Default::default());
            let handle =
                Arc::new(GateHandle { leader, key, messages, networks, members, starts, cuts, commits, last_sync });
            tokio::spawn(Keeper::new(Arc::clone(self), Arc::clone(&handle)).run(inbox, arrivals));
            handle
        };
        Arc::clone(self.gates.by_leader.lock().entry(leader).or_insert_with(begin))
    }

    /// The gate of a local group whose protection keeps its writes.
    pub(super) fn gate_of(&self, leader: &ContainerId) -> Option<Arc<GateHandle>> {
        let keeps_writes = self.context.ledger.borrow().keeps_writes(leader);
        self.gates.by_leader.lock().get(leader).filter(|_| keeps_writes).cloned()
    }

    /// The kernel's counts, or why this host can have no gates. The first call after a boot reads the kernel's types, which takes a
    /// part of a second.
    pub(super) async fn counts(&self) -> Result<Option<Arc<Counts>>, String> {
        let (run, data) = (self.context.config.run_dir.join(COUNTS), self.context.config.data_dir.clone());
        let create = move || {
            let proven = |counts: Counts| counts.watch(&data).and_then(|()| prove(Some(&counts))).map(|()| counts);
            Counts::create(&run).and_then(proven).map(|counts| Some(Arc::new(counts))).or_else(|error| {
                prove(None)?;
                info!(%error, "cannot count syncs: every packet of a protected container passes the daemon");
                io::Result::Ok(None)
            })
        };
        let known = self.gates.counts.get_or_try_init(async || spawn_blocking(create).await?).await;
        known.cloned().map_err(|error| format!("{error}; it needs iptables with NFQUEUE, or `--on-site-loss rewind`"))
    }

    /// Lets the commit of a group's checkpoint end, if one is under way. No other begins until the result is dropped.
    pub(super) async fn await_commit(&self, leader: &ContainerId) -> Option<OwnedMutexGuard<()>> {
        let commits = Arc::clone(&self.gate_of(leader)?.commits);
        tokio::time::timeout(Duration::from_millis(STALL.0), commits.lock_owned()).await.ok()
    }

    /// A gate's state in the kernel, with the counts that have it.
    fn reading(&self, gate: &GateHandle) -> Option<(&Counts, Reading)> {
        let counts = self.gates.counts.get()?.as_deref()?;
        Some((counts, counts.read(gate.key).ok()??))
    }

    /// The syncs of a group so far; none unless the kernel counts them all.
    fn count(&self, gate: &GateHandle) -> Option<u64> {
        self.reading(gate)?.1.count.filter(|_| gate.is_counted(&self.members(&gate.leader)) == Some(true))
    }

    /// Gives a member its gate, or with none removes it.
    async fn install_gate(&self, member: ContainerId, gate: Option<&GateHandle>) -> Result<(), Error> {
        let Some(gate) = gate else {
            self.context.runtime.gate(member, None).await?;
            self.gates.by_leader.lock().values().for_each(|gate| drop(gate.members.lock().remove(&member)));
            return Ok(());
        };
        let installed = match self.counts().await {
            Ok(counts) => {
                let request = GateRequest { gate: gate.key, counts, networks: gate.networks.clone() };
                self.context.runtime.gate(member, Some(request)).await
            }
            Err(why) => {
                Err(Error { operation: "hold the replies of", container: Some(member), cause: ErrorKind::Network(why) })
            }
        };
        let known = installed.as_ref().copied().map_err(|error| error.cause.to_string());
        if gate.members.lock().insert(member, known.clone()).as_ref() != Some(&known) {
            known.iter().for_each(|_| drop(gate.messages.send(Message::Look)));
            known.err().iter().for_each(|error| warn!(container = %member, error, "cannot hold a container's replies"));
        }
        installed.map(drop)
    }

    /// Precedes the renewal of a member's fence. Without its gate a member gets no lease while the ledger calls a standby in step.
    pub(super) async fn renew_gate(&self, member: ContainerId, gate: Option<&GateHandle>) -> Result<(), Error> {
        let (Err(error), Some(gate)) = (self.install_gate(member, gate).await, gate) else { return Ok(()) };
        let Some(standby) = self.context.ledger.borrow().standby_in_step(&gate.leader) else { return Ok(()) };
        self.tell_gates(gates::Input::Stalled(gate.leader, standby));
        Err(error)
    }

    /// Gives a group that arrives by a move its gate. Its source [hands on](Self::flush) no sync that the standby lacks.
    pub(super) async fn prepare_gate(&self, gate: Option<&GateHandle>, members: &[ContainerId]) -> Result<(), Error> {
        for member in members {
            self.install_gate(*member, gate).await?;
        }
        if let Some(gate) = gate
            && let Some((counts, Reading { count: Some(count), .. })) = self.reading(gate)
        {
            // If this fails, the first replies wait for a checkpoint.
            drop(counts.cover(gate.key, count, false));
        }
        Ok(())
    }

    /// Returns once the gate of a group that is frozen for a move would let a reply pass.
    pub(super) async fn flush(&self, leader: ContainerId) -> Result<(), Error> {
        let (Some(gate), (tell, told)) = (self.gate_of(&leader), oneshot::channel()) else { return Ok(()) };
        drop(gate.messages.send(Message::Flush(tell)));
        let flushed = tokio::time::timeout(Duration::from_millis(STALL.0) + scaled(RECORDING), told).await;
        flushed.ok().and_then(Result::ok).ok_or_else(|| {
            let cause =
                ErrorKind::Network("its standby lacks synced writes, and the ledger does not record that".into());
            Error { operation: "freeze", container: Some(leader), cause }
        })
    }

    /// Ends the logs of a group, of which a member is about to start.
    pub(super) fn end_logs(&self, leader: &ContainerId) {
        self.gates.by_leader.lock().get(leader).map(|gate| gate.starts.fetch_add(1, Ordering::SeqCst));
    }

    /// Why the replies of local containers cannot be held.
    pub(super) fn gate_faults(&self) -> Vec<(ContainerId, String)> {
        let fault = |gate: &Arc<GateHandle>| gate.members.lock().values().find_map(|known| known.clone().err());
        self.gates.by_leader.lock().iter().filter_map(|(id, gate)| Some((*id, fault(gate)?))).collect()
    }

    /// Ends the tasks of the gates that are no longer needed. The kernel drops what waits at them.
    pub(super) fn retain_gates(&self, is_needed: impl Fn(&ContainerId) -> bool) {
        for (leader, gate) in self.gates.by_leader.lock().extract_if(.., |leader, _| !is_needed(leader)) {
            drop(gate.messages.send(Message::End));
            self.context.commit_waits.lock().remove(&leader);
        }
    }

    pub(super) fn tell_gates(&self, input: gates::Input) {
        self.event_loop.tell(move |failover, core| {
            failover.gate_inputs.push(input);
            core.enqueue_failover(Input::Tick);
        });
    }
}

impl FailoverHost {
    /// Steps the gates' state machine with the inputs since the last step, and performs its effects.
    pub(super) fn step_gates(&mut self, core: &mut LoopCore) -> Result<(), Fatal> {
        for input in std::mem::take(&mut self.gate_inputs).into_iter().chain([gates::Input::Tick]) {
            let state = core.ledger.committed();
            for effect in self.gates.step(clocks().uptime, state, |id| core.failover.is_exempt(state, id), input) {
                match effect {
                    Effect::Set(leader, gate) => self.set_gate(leader, gate),
                    Effect::Copy(leader) => core.enqueue_failover(Input::Outdated(leader)),
                    Effect::Append(change) => drop(core.append(change.into())?),
                }
            }
        }
        Ok(())
    }

    fn set_gate(&self, leader: ContainerId, gate: Gate) {
        drop(self.protector.gate(leader).messages.send(Message::Set(gate)));
    }
}
