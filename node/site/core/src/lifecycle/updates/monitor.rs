//! Watches a fleet's member for the time of `--update-monitor`.
//!
//! An update in place stays on trial meanwhile, so that a failure brings the old revision back whether or not the fleet rolls back.

use std::time::{Duration, Instant};

use godwit_api::view::Health;
use godwit_containers::State;
use godwit_containers::containers::UpdateStep;
use godwit_containers::traits::StateOps;
use godwit_protocol::ContainerId;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::trial::POLL;
use super::{Failure, step};
use crate::activity::Claim;
use crate::lifecycle::Lifecycle;

impl Lifecycle {
    /// Watches a container that has passed its trial for a further time.
    pub async fn monitor(&self, container: ContainerId, span: Duration) -> Result<(), Failure> {
        let status = || self.event_loop.ask(move |host, _| host.supervisor.status(&container));
        let (until, (_, before)) = (Instant::now() + span, status().await.unwrap_or_default());
        while Instant::now() < until {
            tokio::time::sleep(POLL).await;
            let (health, restarts) = status().await.unwrap_or_default();
            let reason = match self.context.runtime.state(container).await {
                Ok(State::Ended { code }) => format!("it exited with code {code} after its trial"),
                _ if restarts > before => "it exited after its trial".to_owned(),
                _ if health == Some(Health::Unhealthy) => "it became unhealthy after its trial".to_owned(),
                _ => continue,
            };
            return Err(Failure { log: self.last_lines(container).await.unwrap_or_default(), ..Failure::new(reason) });
        }
        Ok(())
    }

    /// Monitors a container on trial, if it is a fleet's member. A drain ends the wait, because such a container cannot move.
    pub(super) async fn monitor_member(
        &self,
        container: ContainerId,
        cancel: &CancellationToken,
    ) -> Result<(), Failure> {
        let span_ms = self.context.ledger.borrow().fleet_of(&container).map_or(0, |fleet| fleet.policy().monitor.0);
        if span_ms == 0 {
            return Ok(());
        }
        let drained = async {
            while self.event_loop.core(|core| core.site.is_draining()).await != Ok(true) {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            watched = self.monitor(container, Duration::from_millis(span_ms)) => watched,
            () = drained => Ok(()),
            () = cancel.cancelled() => Err(Failure::new("the update was cancelled")),
        }
    }

    /// Monitors a change without a restart, and undoes it after a failure. The update's conclusion would keep such a change.
    pub(super) async fn monitor_live_change(&self, claim: &Claim, cancel: &CancellationToken) -> Result<(), Failure> {
        let container = claim.container;
        let Err(mut failure) = self.monitor_member(container, cancel).await else { return Ok(()) };
        if let Err(problem) = step(claim, UpdateStep::Undo).await {
            info!(%container, %problem, "update: the old limits no longer fit, so the new ones stay");
        } else if matches!(self.context.runtime.state(container).await, Ok(State::Ended { .. })) {
            failure.unrevived = self.start_revision(claim).await.err();
        }
        Err(failure)
    }
}
