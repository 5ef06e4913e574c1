//! Keeps a sleeper ready: its engine has started it up to the restore, with namespaces, network and an idle CRIU.
//!
//! Invariant: being ready changes neither the checkpoint nor the phase, so the start may be cancelled or die at any time.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_protocol::ContainerId;
use godwit_protocol::capacity::Platform;
use godwit_protocol::sleep::Phase;

use super::book::{Sleep, Stuck};
use super::wake::Failure;
use crate::blocking::on_thread;
use crate::containers::Containers;
use crate::containers::frozen_flag::named_in;
use crate::containers::group::all;
use crate::containers::needs::NeedsBook;
use crate::containers::pending_start::PendingStart;
use crate::{ErrorKind, State};

impl Containers {
    /// The starts of a sleeper's running members, if all of them still wait for their checkpoints.
    pub(super) fn ready_starts(&self, sleep: &Sleep) -> Option<Vec<Arc<PendingStart>>> {
        let waiting = |member| self.pending_starts.get(member).filter(|start| start.restore.is_ready());
        let starts: Option<Vec<_>> = sleep.running().into_iter().map(waiting).collect();
        starts.filter(|_| sleep.phase == Phase::Asleep && !self.restore_note(sleep).exists())
    }

    /// The leaders of the sleepers that have a start, each with whether it is ready.
    pub(super) fn started_sleepers(&self) -> BTreeMap<ContainerId, bool> {
        let has_start = |sleep: &Arc<Sleep>| sleep.running().iter().any(|id| self.pending_starts.get(*id).is_some());
        let started = self.sleepers.all().into_iter().filter(has_start);
        started.map(|sleep| (sleep.leader(), self.ready_starts(&sleep).is_some())).collect()
    }

    /// Does nothing unless the container is asleep, and outside a handoff's last steps.
    pub(super) async fn ready_sleeper(&self, container: ContainerId, platform: Platform) -> Result<(), ErrorKind> {
        let sleep = self.sleepers.of(&container).filter(|its| its.phase == Phase::Asleep && !self.is_frozen(container));
        let Some(sleep) = sleep else { return Ok(()) };
        match self.enter_members(&sleep, &platform).await {
            Ok(_) => Ok(()),
            Err(Failure::Passing(cause) | Failure::Lasting(cause) | Failure::Void(cause)) => {
                self.settle_asleep(&sleep).await.and(Err(cause))
            }
        }
    }

    /// Cancels the start of a ready sleeper, and of its group.
    pub(in crate::containers) async fn unready_sleeper(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let Some(sleep) = self.sleepers.of(&container).filter(|its| its.phase == Phase::Asleep) else { return Ok(()) };
        self.end_processes(&sleep).await?;
        for member in &sleep.members {
            if self.find(member.container).await?.is_some() {
                self.routes.answer_for(member.address);
            }
        }
        Ok(())
    }

    /// Cancels the starts of former sleepers whose records were lost.
    pub(super) async fn end_orphaned_starts(&self) {
        for container in named_in(&self.config.run.join("containers")) {
            let work_dir = self.work_dir(container);
            if work_dir.detached().exists() && !work_dir.ran().exists() && self.sleepers.of(&container).is_none() {
                match self.end_member(container).await {
                    Ok(()) => work_dir.clear(),
                    Err(cause) => tracing::warn!(%container, %cause, "cannot cancel the start of a former sleeper"),
                }
            }
        }
    }

    /// Has the engine start the members, up to the point where our OCI runtime waits for their checkpoints, unless they are ready.
    pub(super) async fn enter_members(
        &self,
        sleep: &Sleep,
        platform: &Platform,
    ) -> Result<Vec<Arc<PendingStart>>, Failure> {
        sleep.members.iter().try_for_each(|member| self.forget_move(member.container))?;
        if let Some(starts) = self.ready_starts(sleep) {
            return Ok(starts);
        }
        self.end_processes(sleep).await?;
        for member in &sleep.members {
            if self.expect(member.container).await.map_err(Failure::of)?.state == State::Running {
                let reason = "it was started through its engine while it slept".into();
                return Err(Failure::Void(ErrorKind::StateLost { reason }));
            }
        }
        let mut streams = Vec::new();
        for container in sleep.running() {
            let checkpoint = self.sleepers.checkpoint(container);
            let processes = on_thread(move || checkpoint.expect_processes()).await.map_err(Failure::of)?;
            processes
                .admit(NeedsBook(&self.config), container, platform)
                .await
                .map_err(|cause| self.unadmitted(sleep, cause))?;
            streams.push((container, processes.stdio));
        }
        self.route_members(sleep).await?;
        Ok(all(streams.iter().map(|(container, stdio)| self.begin_start(*container, stdio))).await?)
    }

    /// Lets a sleeper whose checkpoint does not fit this machine sleep on, without a further attempt.
    fn unadmitted(&self, sleep: &Sleep, cause: ErrorKind) -> Failure {
        let ErrorKind::Unsupported(reason) = cause else { return Failure::of(cause) };
        Failure::Passing(self.sleepers.note_stuck(sleep, Stuck { reason, may_move: true }))
    }
}
