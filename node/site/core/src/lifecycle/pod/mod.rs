//! Does a kubelet's work for the Pods at this site: init containers, sidecars, probes, hooks, restarts and graceful termination.
//!
//! Each container has a [`member`] task. Their only shared state is the stored progress, which travels with the Pod, so the next
//! daemon or site continues where this one was. Nothing here needs the Pod's home cluster.

mod member;
mod probe;
mod report;

use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_containers::containers::pod::{PodRun, PodRuns, RunStage, lifecycle_of};
use godwit_containers::traits::LifecycleOps;
use godwit_options::Role;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis, Time};
pub(super) use member::MemberTask;
pub use report::{PodPhase, PodReport};

use super::Lifecycle;
use crate::activity::Request;
use crate::loop_core::LoopCore;
use crate::problem::engine;

fn from_now(span: Duration) -> Time {
    now().after(Millis(span.as_millis().try_into().unwrap_or(u64::MAX)))
}

fn until(time: Time) -> Duration {
    Duration::from_millis(time.since(now()).0)
}

/// The time since a container's last start.
fn age(run: &PodRun) -> Duration {
    Duration::from_millis(now().since(run.started.unwrap_or_default()).0)
}

/// Whether a container was stopped because its Pod is being deleted or, for a sidecar, has finished.
pub(super) fn ends_with_its_pod(core: &LoopCore, container: ContainerId) -> bool {
    let runs = core.context.runtime.pod_runs();
    let is_over = || runs.progress(&core.ledger.state().group_members(&container)).is_over();
    runs.get(container).is_some_and(|one| one.run.is_terminated || one.role == Role::Sidecar && is_over())
}

impl Lifecycle {
    pub(super) fn pod_runs(&self) -> PodRuns<'_> {
        self.context.runtime.pod_runs()
    }

    /// The state of the Pod of a container that this site owns.
    pub async fn pod_report(&self, container: ContainerId) -> Result<PodReport, ApiProblem> {
        let (context, ids) = (&self.context, self.context.ledger.borrow().group_members(&container));
        let mut members: Vec<_> = ids.iter().filter_map(|id| Some((*id, self.pod_runs().get(*id)?))).collect();
        // Afterwards, because a source deletes these files once the Pod has left.
        self.event_loop
            .core(move |core| {
                core.check_owned(&container)?;
                core.check(&container, Request::ReportPod)
                    .map_err(|problem| ApiProblem { kind: Kind::Unavailable, ..problem })
            })
            .await??;
        if members.is_empty() {
            return Err(ApiProblem::new(Kind::NotFound, "the container is no member of a Pod"));
        }
        for (id, member) in &mut members {
            member.run.is_ready &= !context.has_rebooted() && !context.ended().has(id);
        }
        Ok(PodReport::new(members, now()))
    }

    /// Begins to stop a container's Pod for good. A further call can only shorten the grace period.
    pub async fn terminate_pod(&self, container: ContainerId, grace_s: Option<u32>) -> Result<PodReport, ApiProblem> {
        self.pod_report(container).await?;
        let grace = match grace_s {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None => {
                let options = self.context.runtime.inspect(container).await.map_err(engine)?.deploy.options;
                lifecycle_of(&options).ok().flatten().map(|lifecycle| lifecycle.grace).unwrap_or_default()
            }
        };
        let begun = self.claim_then(container, Request::TerminatePod, move |host, core, claim| {
            let (this, members) = (host.handle.clone(), core.ledger.state().group_members(&container));
            // In the group's queue, so that no member is being started.
            Ok(core.in_turn(claim, this.mark_terminated(members, from_now(grace))))
        });
        begun.await?.wait().await?;
        self.pod_report(container).await
    }

    async fn mark_terminated(self, members: Vec<ContainerId>, by: Time) -> Result<(), ApiProblem> {
        let mark = move |run: &mut PodRun| {
            run.is_terminated = true;
            if run.stage == RunStage::Running { run.stop_by(by) } else { run.enter(RunStage::Done) }
        };
        for member in members {
            self.pod_runs().update(member, mark).await.map_err(|cause| ApiProblem::failed(&cause))?;
        }
        Ok(())
    }

    /// Has each Pod begin again with its init containers, after a reboot that revives nothing.
    pub(super) async fn rewind_pods(self) {
        let state = self.context.ledger.borrow().clone();
        let owned = state.containers().filter(|(id, known)| known.owner == self.context.me && state.leader(id) == **id);
        for members in Vec::from_iter(owned.map(|(id, _)| state.group_members(id))) {
            if let Err(cause) = self.pod_runs().rewind(&members).await {
                tracing::warn!(%cause, "cannot have a Pod repeat its init containers");
            }
        }
    }

    /// Refuses an operator's start of a Pod's container that has done its work.
    pub(super) fn check_not_done(&self, container: ContainerId) -> Result<(), ApiProblem> {
        if self.pod_runs().get(container).is_some_and(|one| one.run.stage == RunStage::Done) {
            return Err(ApiProblem::new(Kind::Conflict, "the container has ended, and its Pod does not restart it")
                .remedy("delete the Pod in Kubernetes, and create it again"));
        }
        Ok(())
    }
}
