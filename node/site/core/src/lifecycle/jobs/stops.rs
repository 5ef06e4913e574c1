//! Records the cause of a stop in a job's log, and stops a run at its time limit.

use godwit_containers::State;
use godwit_containers::containers::job::{JobLog, StopCause};
use godwit_containers::traits::StateOps;
use godwit_ledger::state::State as Ledger;
use godwit_options::RunTimeout;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use tracing::warn;

use crate::activity::Claim;
use crate::context::SiteContext;
use crate::lifecycle::Lifecycle;
use crate::loop_core::{Completion, LoopCore};
use crate::problem::engine;

pub(super) fn time_limit(ledger: &Ledger, container: &ContainerId) -> Option<RunTimeout> {
    ledger.container_attributes(container).get().filter(|limit: &RunTimeout| limit.0 > 0)
}

pub(super) fn is_over_limit(ledger: &Ledger, container: &ContainerId, log: &JobLog) -> bool {
    log.open_run().zip(time_limit(ledger, container)).is_some_and(|(run, limit)| now().since(run.started).0 >= limit.0)
}

impl SiteContext {
    /// Records why a running job is about to be stopped. Does nothing for any other container.
    pub(crate) async fn note_stop(&self, container: ContainerId, cause: StopCause) {
        let Some(log) = self.runtime.job_logs().get(container).filter(JobLog::is_open) else { return };
        if matches!(self.runtime.state(container).await, Ok(State::Ended { .. })) {
            return;
        }
        // A full disk must not prevent the stop.
        if let Err(error) =
            self.runtime.job_logs().update(container, &log.schedule, move |log| log.note_stop(cause)).await
        {
            warn!(%container, %error, "cannot record why a job's run is stopped: it will not be repeated");
        }
    }
}

impl Lifecycle {
    /// Takes the record of a stop back after its failure, so that a run which completes is not repeated.
    pub(crate) async fn forget_stop(&self, container: ContainerId) {
        let Some(log) = self.job_logs().get(container).filter(JobLog::is_open) else { return };
        if let Err(error) = self.job_logs().update(container, &log.schedule, JobLog::forget_stop).await {
            warn!(%container, %error, "cannot record that a job's run goes on: it may be repeated");
        }
    }

    /// Stops a run, and leaves the job on its schedule.
    pub(super) fn stop_at_limit(self, core: &mut LoopCore, claim: Claim) -> Completion<()> {
        let (container, inspection) = (claim.container, self.inspection(core, claim.container));
        core.in_turn(claim.clone(), async move {
            // An operator's restart may have come first in the queue.
            let log = self.job_logs().get(container);
            if log.is_some_and(|log| is_over_limit(&self.context.ledger.borrow(), &container, &log)) {
                self.context.note_stop(container, StopCause::TimeLimit).await;
                claim.stop().await.map_err(engine)?;
                inspection.await;
            }
            Ok(())
        })
    }
}
