//! Drains the site when its machine shuts down, and then ends the containers that have stayed.

use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_api::view::{DrainOutcome, DrainReport};
use godwit_containers::containers::job::StopCause;
use godwit_containers::teardown;
use godwit_options::clock::now;
use godwit_protocol::Millis;
use godwit_protocol::capacity::Platform;
use godwit_protocol::site::DrainSchedule;
use tracing::{info, warn};

use super::dependent_connections;
use crate::context::SiteContext;
use crate::drain_book::{Cause, Plan};
use crate::lifecycle::Lifecycle;
use crate::problem::in_time;

/// The wait before the first offer, in which the other sites that shut down announce that they accept nothing.
const ANNOUNCING: Millis = Millis(1_000);

const POLL: Duration = Duration::from_millis(50);

impl Lifecycle {
    /// Drains the site for at most `shutdown_drain_s`. The event loop runs meanwhile.
    pub async fn drain_for_shutdown(self) {
        let within = self.context.config.shutdown_drain;
        info!(within_s = within.0 / 1000, "draining, because the machine shuts down");
        // The schedule follows a clock that may be set meanwhile, and systemd's patience does not.
        match tokio::time::timeout(Duration::from_millis(within.0), self.drain_and_wait(within)).await {
            Ok(Ok(())) => info!("the drain has ended"),
            Ok(Err(problem)) => warn!(%problem, "the shutdown goes on without a drain"),
            Err(_) => warn!("the drain has ended at its deadline"),
        }
    }

    async fn drain_and_wait(&self, within: Millis) -> Result<(), ApiProblem> {
        let mut schedule = DrainSchedule::new(now(), within);
        schedule.moves = now().after(ANNOUNCING);
        self.begin_drain(Plan { schedule, fallback: None, cause: Cause::Shutdown }).await?;
        while self.context.drain.plan().is_some() && !self.context.drain.report.lock().finished {
            tokio::time::sleep(POLL).await;
        }
        Ok(())
    }
}

/// Puts the remaining containers to sleep or stops them, after the event loop has ended. The shutdown's signal came at `began`.
pub async fn end_containers(context: &SiteContext, platform: &Platform, began: Instant) {
    if context.config.sleep_on_shutdown {
        crate::lifecycle::sleep::sleep_until_boot(context, platform, began).await;
    }
    // A job may answer its stop signal with exit code 0, although its run is not complete.
    let local: Vec<_> = context.ledger.borrow().containers_of(&context.me).map(|(id, _)| *id).collect();
    for container in local.into_iter().filter(|id| !context.sleepers().is_asleep(id)) {
        context.note_stop(container, StopCause::System).await;
    }
    // No engine stops the containers at shutdown, and systemd would wait 90 s for each one that ignores SIGTERM.
    match teardown::stop_containers(&context.runtime).await {
        Ok(containers) => info!(containers, "stopped the containers, because the machine shuts down"),
        Err(error) => warn!(%error, "cannot stop the containers before the machine shuts down"),
    }
    if context.drain.plan().is_some() {
        complete_report(context).await;
    }
}

/// Adds the last outcomes and the lost connections to the report, for `godwit drain --status` after the boot.
async fn complete_report(context: &SiteContext) {
    let connections = in_time(dependent_connections(context)).await.and_then(Result::ok).unwrap_or_default();
    let mut report = DrainReport { finished: true, connections, ..context.drain.report.lock().clone() };
    for one in report.outcomes.iter_mut().filter(|one| one.site.is_none()) {
        one.outcome = match (one.outcome, context.sleepers().is_asleep(&one.container)) {
            // A protected container sleeps if its standby has missed the last checkpoint.
            (DrainOutcome::Stays | DrainOutcome::Pending | DrainOutcome::Protected, true) => DrainOutcome::Asleep,
            (DrainOutcome::Stays | DrainOutcome::Pending, false) => DrainOutcome::Stopped,
            _ => continue,
        };
        info!("drain: {one}");
    }
    if let Some(lost) = report.connections_problem() {
        warn!("{}", lost.problem);
    }
    *context.drain.report.lock() = report;
    context.drain.store_report().await;
}
