//! Fencing and lease checks that precede a protected container's handoff tasks and its start.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use godwit_containers::traits::ProtectionOps;
use godwit_containers::{Error, ErrorKind, State};
use godwit_daemon_routing::tenants::Tenants;
use godwit_oci::fence::Deadline;
use godwit_os::deadline::scaled;
use godwit_protocol::handoff::early::may_have_run;
use godwit_protocol::handoff::{Action, Task};
use godwit_protocol::{ContainerId, Millis};

use super::writes::GateHandle;
use super::{FailoverHost, FenceJob, Protector, clocks};
use crate::activity::StartCause;
use crate::handoff::{self, Permit};
use crate::loop_core::LoopCore;

/// How long the start of a protected container waits for a lease.
const STARTING: Duration = Duration::from_secs(8);

/// Minimum remaining lease time to start or resume a container. With less, its fence is about to close.
const LEFT_MIN: Millis = Millis(1_000);

/// A container's protection state in the ledger at the time when a handoff task was requested.
struct Guard {
    protector: Arc<Protector>,
    is_protected: bool,
    /// The gate of a container that is to arrive.
    gate: Option<Arc<GateHandle>>,
    /// The container and its followers, and those of them that were taken from this site.
    members: Vec<ContainerId>,
    taken: Vec<ContainerId>,
    /// Whether a recovery may still need the copy that this site has run.
    keeps_copy: bool,
    is_recovering: bool,
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Guard").field("is_protected", &self.is_protected).finish_non_exhaustive()
    }
}

impl FailoverHost {
    pub fn guard_of(&mut self, core: &LoopCore, task: &Task) -> Arc<dyn handoff::Guard> {
        let (state, container) = (core.ledger.state(), task.container);
        let (is_protected, members) = (state.protected(&container).is_some(), state.group_members(&container));
        let is_recovering = state.recovery(&container).is_some();
        // A removal of an earlier fence may have ended during the preparation, and so a discard has the fence removed again.
        let has_fence = is_protected && matches!(task.action, Action::Prepare { .. } | Action::Discard);
        if has_fence || is_recovering && task.action == Action::Thaw {
            self.fenced.extend(&members);
        }
        // A reclaim has ended the attempt, and the files of this copy may be newer than the source's.
        let is_reclaimed =
            task.action == Action::Discard && !core.owns(&container) && may_have_run(&core.journaled, task.offer);
        let is_taken = |member: &ContainerId| is_reclaimed || state.has_leftover(core.context.me, *member);
        Arc::new(Guard {
            protector: Arc::clone(&self.protector),
            is_protected,
            gate: matches!(task.action, Action::Prepare { .. }).then(|| self.gate_for(core, container)).flatten(),
            taken: members.iter().copied().filter(is_taken).collect(),
            members,
            keeps_copy: state.keeps_own_copy(&core.context.me, &container),
            is_recovering,
        })
    }
}

fn no_lease(container: ContainerId, operation: &'static str) -> Error {
    Error { operation, container: Some(container), cause: ErrorKind::NoLease }
}

impl handoff::Guard for Guard {
    fn before<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<Permit, Error>> {
        Box::pin(self.permit(task))
    }

    fn after<'a>(&'a self, task: &'a Task) -> BoxFuture<'a, Result<(), Error>> {
        let is_frozen = matches!(task.action, Action::Freeze { .. });
        Box::pin(async move { if is_frozen { self.protector.flush(task.container).await } else { Ok(()) } })
    }
}

impl Guard {
    async fn permit(&self, task: &Task) -> Result<Permit, Error> {
        let (protector, container) = (&self.protector, task.container);
        let mut permit = Permit { is_granted: true, _lock: None };
        // A source that was exempt at its freeze has no fence, and in a recovery the handoff's target may take the container back.
        if self.is_recovering && task.action == Action::Thaw {
            for member in self.members.iter().filter(|member| protector.fence_deadline(member).is_none()) {
                protector.context.runtime.fence(*member, Deadline::default()).await?;
            }
        }
        match task.action {
            Action::Prepare { .. } if self.is_protected => {
                for member in &self.members {
                    protector.context.runtime.fence(*member, Deadline::default()).await?;
                }
                protector.prepare_gate(self.gate.as_deref(), &self.members).await?;
                permit._lock = protector.lend_checkpoint(self.members.clone()).await;
            }
            Action::Prepare { .. } => {
                for member in &self.members {
                    protector.context.runtime.unfence(*member, true).await?;
                }
            }
            Action::Release | Action::Discard if self.keeps_copy => {
                let states = protector.states(&self.members).await?;
                permit.is_granted = states.iter().all(|state| matches!(state, State::Prepared | State::Absent));
            }
            _ if !self.taken.is_empty() && !self.keeps_copy => {
                for member in self.taken.iter().rev() {
                    protector.evict(*member).await?;
                }
            }
            Action::Release => protector.store_own_files(container).await,
            // End the session with the standby: the pre-copy tracks dirty pages of the same processes.
            Action::Serve { .. } => drop(protector.end_session(container).await),
            // The permit holds the session's lock, so no checkpoint is taken during the freeze task.
            Action::Freeze { .. } if self.is_protected => {
                permit._lock = Some(Box::new(protector.end_session(container).await));
            }
            Action::Resume if self.is_protected => {
                for member in &self.members {
                    protector.await_lease(*member, "resume").await?;
                }
            }
            _ => {}
        }
        Ok(permit)
    }
}

impl Protector {
    /// The start gate: returns once members of one group may run. The caller holds the result until their start has ended.
    pub async fn open_gate(
        &self,
        cause: StartCause,
        members: &[ContainerId],
        isolation: Option<&Tenants>,
    ) -> Result<Vec<Arc<()>>, Error> {
        let steps = cause.steps();
        let starts: Result<Vec<_>, Error> =
            members.iter().filter(|_| steps.checks_disk).map(|id| self.context.disk.begin_start(*id)).collect();
        let mut starts = starts?;
        starts.push(self.begin_start(members));
        // A new run may write what no checkpoint has.
        for leader in members.iter().filter_map(|id| self.members(id).first().copied()) {
            self.forget_copy(&leader);
            self.end_logs(&leader);
        }
        if let Some(isolation) = isolation {
            isolation.enforce().await?;
        }
        if steps.awaits_lease {
            for member in members {
                self.lease_for_start(*member).await?;
            }
        }
        Ok(starts)
    }

    /// Returns once a container may be started: at once unless it needs a fence.
    async fn lease_for_start(&self, container: ContainerId) -> Result<(), Error> {
        if !self.is_exempt(container).await {
            let leased = tokio::time::timeout(scaled(STARTING), self.await_lease(container, "start")).await;
            leased.unwrap_or_else(|_| Err(no_lease(container, "start")))?;
        }
        // This site may have passed the container on to another holder since the start was requested.
        match self.event_loop.core(move |core| core.is_activating(&container)).await {
            Ok(false) => Ok(()),
            _ => Err(no_lease(container, "start")),
        }
    }

    /// Fences a new member of a protected group ahead of its start. Until it is registered, the group may be taken over without it.
    pub async fn fence_new_member(&self, container: ContainerId, leader: ContainerId) -> Result<(), Error> {
        if self.context.ledger.borrow().protected(&leader).is_none() {
            return Ok(());
        }
        self.lease_for_start(leader).await?;
        let joins_unfenced = self.event_loop.ask(move |failover, core| {
            failover.joining.insert(container, leader);
            core.failover.is_exempt(core.ledger.committed(), &leader)
        });
        if joins_unfenced.await == Ok(true) {
            return Ok(());
        }
        self.event_loop.tell(move |failover, core| {
            let Some((epoch, lease)) = failover.protector.leases.borrow().get(&leader).copied() else { return };
            failover.fenced.insert(container);
            failover.change_fence(container, FenceJob::Renew(epoch, lease, failover.gate_for(core, leader)));
        });
        let mut leases = self.leases.subscribe();
        let fenced = async { leases.wait_for(|leases| leases.contains_key(&container)).await.is_ok() };
        let is_fenced = tokio::time::timeout(scaled(STARTING), fenced).await.unwrap_or(false);
        is_fenced.then_some(()).ok_or_else(|| no_lease(container, "start"))
    }

    /// Waits until a container's fence has a lease of the current epoch, or it is unprotected. Fails if this site is
    /// not its owner.
    async fn await_lease(&self, container: ContainerId, operation: &'static str) -> Result<(), Error> {
        let (mut ledger, mut leases) = (self.context.ledger.clone(), self.leases.subscribe());
        loop {
            let epoch = {
                let state = ledger.borrow_and_update();
                let leader = state.leader(&container);
                match state.container(&leader).filter(|known| known.owner == self.context.me) {
                    Some(_) if state.protected(&leader).is_none() => return Ok(()),
                    Some(known) => known.epoch,
                    None => return Err(no_lease(container, operation)),
                }
            };
            let lease = leases.borrow_and_update().get(&container).copied();
            if lease.is_some_and(|(its, lease)| its == epoch && clocks().uptime.after(LEFT_MIN) < lease.until.uptime) {
                return Ok(());
            }
            let changed = tokio::select! {
                changed = ledger.changed() => changed,
                changed = leases.changed() => changed,
            };
            changed.map_err(|_| no_lease(container, operation))?;
        }
    }
}
