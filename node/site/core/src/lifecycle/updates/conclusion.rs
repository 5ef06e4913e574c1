//! Ends an update by its journal and the ledger: keeps a revision that has passed and is still in force, and undoes any other.
//!
//! Invariant: the ledger's trial ends only once the engine has the revision that is then in force.

use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_config::storage::layout::ENGINE;
use godwit_containers::containers::{UpdateIntent, UpdateJournal, UpdateOps, UpdatePhase, UpdateStep};
use godwit_containers::{Error, ErrorKind};
use godwit_protocol::bounded::Text;
use godwit_protocol::record::revision::RevisionChange;
use tracing::info;

use super::{Failure, step};
use crate::activity::{Claim, Request};
use crate::lifecycle::Lifecycle;
use crate::loop_core::LoopCore;
use crate::problem::{engine, stopping};

/// The interval between attempts while the engine or the ledger fails.
const AGAIN: Duration = Duration::from_secs(2);

/// The failed attempt that raises an alert. After a reboot the first few may wait for the engine.
const ALERT_AT: u64 = 5;

impl Lifecycle {
    /// Returns whether the new revision is kept. Fails only if the site is stopping.
    pub(super) async fn conclude(&self, claim: &Claim, failure: &mut Failure) -> Result<bool, ApiProblem> {
        let container = claim.container;
        for attempt in (1..=u64::MAX).take_while(|_| !self.context.stopping.is_cancelled()) {
            match self.try_to_conclude(claim, failure).await {
                Ok(is_kept) => return Ok(is_kept),
                Err(ApiProblem { error, remedy, .. }) if attempt == ALERT_AT => self.context.alert(
                    format!("the update of container {} cannot end yet: {error}", container.short()),
                    remedy.unwrap_or_else(|| "the site keeps trying; see `godwit doctor`".to_owned()),
                ),
                Err(problem) => tracing::debug!(%container, %problem, "cannot end an update yet"),
            }
            tokio::time::sleep(AGAIN).await;
        }
        Err(stopping())
    }

    async fn try_to_conclude(&self, claim: &Claim, failure: &mut Failure) -> Result<bool, ApiProblem> {
        let container = claim.container;
        let journal = UpdateJournal::of(&self.context.config.data_dir.join(ENGINE), container);
        let standing = self.event_loop.core(move |core| {
            let state = core.ledger.state();
            let trial = state.trial(&container).filter(|_| core.owns(&container));
            (trial.unwrap_or_else(|| state.revision_of_copy(&container, None)), trial)
        });
        let (in_force, trial) = standing.await?;
        let mut entry = journal.read().map_err(|error| ApiProblem::failed(&error))?;
        // New limits that have taken effect stay, because the container may have outgrown the old ones.
        if let Some(live) = entry.as_mut().filter(|it| !it.intent.restarts && it.phase == UpdatePhase::Begun)
            && self.context.runtime.stored_spec(container).await.is_ok_and(|spec| !live.had(&spec))
        {
            step(claim, UpdateStep::Pass).await?;
            live.phase = UpdatePhase::Passed;
        }
        let entry = entry.map(|entry| (entry.intent, entry.phase));
        let is_kept = matches!(entry, Some((intent, UpdatePhase::Passed)) if intent.revision == Some(in_force));
        // A revision that has passed before its start may not have started.
        if let Some((intent, phase)) = entry.filter(|(intent, _)| !is_kept || intent.revives && failure.is_interruption)
        {
            failure.unrevived = self.settle(claim, intent, phase, is_kept).await?;
        }
        if let Some(number) = trial {
            let reason = Text::clipped(&failure.reason);
            let change = if is_kept {
                RevisionChange::Keep { container, number }
            } else {
                RevisionChange::RollBack { container, number, reason }
            };
            self.event_loop.record_change(change.into()).await?;
            info!(%container, number, is_kept, "update: the trial has ended");
        }
        step(claim, UpdateStep::Close).await.map(|()| is_kept)
    }

    /// Brings the old revision back unless the new one is kept, and starts the container. Returns its error if it should run and cannot.
    async fn settle(
        &self,
        claim: &Claim,
        intent: UpdateIntent,
        phase: UpdatePhase,
        is_kept: bool,
    ) -> Result<Option<ApiProblem>, ApiProblem> {
        let container = claim.container;
        let standing =
            self.event_loop.core(move |core| (core.owns(&container), core.check(&container, Request::Access)));
        if let (is_owned, Err(problem)) = standing.await? {
            if is_kept {
                return Ok(None);
            }
            // A takeover has ended the trial. The copy here must be the old revision, and starts only once it may.
            if intent.revision.is_some() {
                step(claim, UpdateStep::Undo).await?;
            }
            return if is_owned { Err(problem) } else { Ok(None) };
        }
        let this = self.clone();
        let work = move |core: &LoopCore, claim: Claim| {
            let starting = this.starting(core, claim.clone());
            async move {
                // The old process is stopped too if it still runs: it may have had its stop signal.
                if !is_kept && intent.restarts && phase != UpdatePhase::Undone {
                    info!(%container, "update: stopping the container to start its last revision");
                    refusal_of(claim.stop().await)?;
                }
                if !is_kept {
                    step(&claim, UpdateStep::Undo).await?;
                }
                if !intent.revives || !this.context.allows(&container, Request::AutoStart) {
                    return Ok(None);
                }
                let refusal = refusal_of(starting.await)?;
                // After a reboot the marker has a failed start tried again.
                if refusal.is_none() {
                    this.context.ended().clear(&container);
                }
                info!(%container, has_started = refusal.is_none(), "update: the last revision is back");
                Ok(refusal)
            }
        };
        let refusal = self.take_turn(claim, work).await?;
        self.event_loop.ask(move |host, core| host.watch_anew(core, container)).await?;
        Ok(refusal)
    }
}

/// Separates the engine's final refusal from an error after which the step must be repeated.
pub(super) fn refusal_of(result: Result<(), Error>) -> Result<Option<ApiProblem>, ApiProblem> {
    match result {
        Ok(()) | Err(Error { cause: ErrorKind::StillRunning, .. }) => Ok(None),
        Err(error) if error.cause.is_unclear() || matches!(error.cause, ErrorKind::NoLease) => Err(engine(error)),
        Err(error) => Ok(Some(engine(error))),
    }
}
