//! Carries out this site's turns: fills a slot or updates its member, and judges the result.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::TrialOptions;
use godwit_api::view::{Deploy, Revised};
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::lifecycle::updates::Failure;
use godwit_daemon_core::loop_core::LoopCore;
use godwit_ledger::fleet::Fleet;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::{OnFailure, Slot};
use godwit_protocol::record::fleet::{FleetChange, Stage, Verdict};
use godwit_protocol::record::revision::RevisionOutcome;
use tokio_util::sync::CancellationToken;

use super::spec::start_first_obstacle;
use super::{Fleets, Setback};

/// An update in place was monitored during its trial. A check of this length finds a member whose change could not be undone.
const LAST_CHECK: Duration = Duration::from_millis(250);

/// One turn of this site.
pub(super) struct OwnTurn {
    pub site: Arc<Fleets>,
    /// The fleet at the step's beginning.
    pub fleet: Fleet,
    pub slot: Slot,
    pub revision: u32,
}

impl OwnTurn {
    /// Gives the turn back if a step cannot be taken, so that other sites go on.
    pub async fn or_release(&self, step: BoxFuture<'_, Result<(), Setback>>) -> Result<(), Setback> {
        let Err(setback) = step.await else { return Ok(()) };
        let is_current =
            self.site.fleet(&self.fleet.id).is_ok_and(|its| its.is_turn_current(&self.slot, self.revision));
        drop(self.end(Verdict::Released).await);
        if is_current { Err(setback) } else { Ok(()) }
    }

    pub async fn fill(&self) -> Result<(), Setback> {
        let prepared = tokio::select! {
            prepared = self.site.prepare_fleet(&self.fleet, self.revision) => prepared?,
            () = self.outdated() => return Ok(()),
        };
        self.site.create_member(&self.fleet, (&self.slot, self.revision), prepared).await
    }

    pub async fn update(&self, member: ContainerId) -> Result<(), Setback> {
        let (site, cannot) = (&self.site, || Setback::of("the site cannot update the container"));
        let (spec, way, image) = site.prepare_fleet(&self.fleet, self.revision).await?;
        site.fetch_slot_volumes(&self.fleet, &self.slot, self.revision).await?;
        let mut deploy = spec.member(&self.slot);
        let draft = site.revisions.draft_member(member, deploy.clone(), image).await.map_err(cannot())?;
        if draft.changes.restarts
            && deploy.options.host.schedule.is_some()
            && matches!(site.context.runtime.state(member).await, Ok(godwit_containers::State::Running))
        {
            let problem = ApiProblem::new(Kind::Conflict, "this change would end the job's run");
            return Err(Setback::of("the job is running, and is updated after its run")(problem));
        }
        if draft.changes.restarts && self.starts_first(member, &deploy).await {
            // It would take the anonymous volumes that an earlier member has left.
            deploy.options.volume_prefix = None;
            let deploy = site.deployments.fit_to_host(deploy).await.map_err(cannot())?;
            return match site.lifecycle.deploy_member(deploy, way, image, self.attributes()?).await {
                Err(problem @ ApiProblem { kind: Kind::Failed, .. }) => {
                    self.fail(member, Failure::of("it did not start")(problem)).await
                }
                created => created.map(drop).map_err(cannot()),
            };
        }
        if draft.changes.restarts && !self.withdraw_within_budget(member).await? {
            return Ok(self.end(Verdict::Released).await?);
        }
        let roll_back = self.fleet.policy().on_failure == OnFailure::RollBack;
        let trial = TrialOptions { timeout: spec.timeout_ms, roll_back, ..TrialOptions::default() };
        let in_force = || site.context.ledger.borrow().revision(&member);
        let base = in_force();
        let mut revising = Box::pin(site.revisions.revise_member(draft, self.attributes()?, (way, trial)));
        let revised = tokio::select! {
            revised = &mut revising => revised,
            () = self.outdated() => {
                // A stop, a removal and a newer revision do not ask for the old image.
                let is_recalled = |fleet: Fleet| fleet.rollout.is_rollback && fleet.rollout.target != self.revision;
                let rolls_back = site.fleet(&self.fleet.id).is_ok_and(is_recalled);
                return Ok(tokio::join!(site.lifecycle.cancel_update(member, rolls_back), revising).0?);
            }
        };
        let revised = match revised {
            Err(problem) if in_force() != base => {
                let failure = Failure::of("it has failed its trial, and keeps its new image until `godwit rollback`");
                return self.fail(member, failure(problem)).await;
            }
            revised => revised.map_err(cannot())?,
        };
        let Revised { reason: detail @ Some(_), log, .. } = revised else { return Ok(()) };
        let last = site.context.ledger.borrow().revisions(&member).pop();
        let reason = if let Some(RevisionOutcome::RolledBack(why)) = last.map(|its| its.outcome) {
            why.to_string()
        } else {
            "it has failed its trial".to_owned()
        };
        self.fail(member, Failure { detail, log, ..Failure::new(reason) }).await
    }

    /// Takes a member out of service. Returns whether its fleet can spare it, also after the wait for its clients.
    async fn withdraw_within_budget(&self, member: ContainerId) -> Result<bool, ApiProblem> {
        let Self { site, fleet, .. } = self;
        // From now on the duties claim this turn only within the budget.
        site.memory.stopping.lock().insert(member, (fleet.version, self.revision));
        let shortage = move |core: &mut LoopCore| {
            let state = core.ledger.state();
            let fleet = state.fleet_of(&member)?;
            fleet.shortage(state, &[member], fleet.policy(), now(), |id| core.member_condition(id))
        };
        if site.event_loop.core(shortage).await?.is_some() {
            return Ok(false);
        }
        if fleet.members.get(&member).is_some_and(|its| its.stage == Stage::Serving) {
            site.event_loop.append(FleetChange::Stage(member, Stage::Withdrawn).of(fleet.id)).await?;
        }
        site.deployments.withdraw(member).await;
        Ok(site.event_loop.core(shortage).await?.is_none())
    }

    /// A successor would lack the volumes of the present revision, and would run a member that its user has stopped.
    async fn starts_first(&self, member: ContainerId, new: &Deploy) -> bool {
        let context = &self.site.context;
        let is_protected = context.ledger.borrow().protected(&member).is_some();
        let Ok(old) = context.runtime.inspect(member).await else { return false };
        self.fleet.policy().starts_first
            && start_first_obstacle(new).is_none()
            && old.deploy.options.named_volumes.is_empty()
            && matches!(self.site.has_unnamed_volumes(&old.deploy.volumes, Some(old.image.id)).await, Ok(false))
            && !is_protected
            && context.allows(&member, Request::AutoStart)
    }

    pub async fn judge(&self, member: ContainerId) -> Result<(), Setback> {
        let Self { site, fleet, slot, .. } = self;
        let spec = site.fleet_spec(fleet, self.revision).await?;
        let Deploy { on_site_loss, checkpoint_every_ms, options, .. } = &spec.deploy;
        let updates = fleet.turns.get(slot).is_some_and(|turn| !turn.fills);
        let watch = async {
            if options.host.schedule.is_some()
                || !site.context.allows(&member, Request::AutoStart) && fleet.newcomer(slot).is_none()
            {
                return Ok(());
            }
            let span = Duration::from_millis(if updates { fleet.policy().monitor.0 } else { 0 });
            if fleet.newcomer(slot).is_none() {
                return site.lifecycle.monitor(member, span.min(LAST_CHECK)).await;
            }
            let trial = TrialOptions { timeout: spec.timeout_ms, ..TrialOptions::default() };
            site.lifecycle.judge(member, trial, updates, &CancellationToken::new()).await?;
            site.lifecycle.monitor(member, span).await
        };
        if !on_site_loss.is_wait() || site.has_fleets_protection(fleet, member).await {
            let protecting = site.protector.protect(member, Some(*on_site_loss), *checkpoint_every_ms);
            protecting.await.map_err(Setback::of("the site cannot protect the container"))?;
        }
        tokio::select! {
            watched = watch => match watched {
                Ok(()) => Ok(self.end(Verdict::Passed).await?),
                Err(failure) => self.fail(member, failure).await,
            },
            () = self.outdated() => Ok(()),
        }
    }

    /// Ends the turn with a failure, unless a reboot, a move or a user has ended the member's process.
    async fn fail(&self, member: ContainerId, Failure { reason, detail, log, .. }: Failure) -> Result<(), Setback> {
        if !self.site.event_loop.core(move |core| core.allows(&member, Request::JudgeTrial)).await? {
            return Err(ApiProblem::new(Kind::Unavailable, format!("the trial was interrupted: {reason}")).into());
        }
        tracing::warn!(fleet = %self.fleet.name, revision = self.revision, reason, "a fleet's member has failed its trial");
        self.site.memory.failures.lock().insert(self.fleet.id, detail.into_iter().chain(log).collect());
        Ok(self.end(Verdict::Failed(Text::clipped(&reason))).await?)
    }

    async fn end(&self, verdict: Verdict) -> Result<(), ApiProblem> {
        self.site
            .event_loop
            .append(FleetChange::End(self.slot.clone(), self.revision, verdict).of(self.fleet.id))
            .await
            .map(drop)
    }

    /// Returns once the fleet no longer wants the turn's result.
    async fn outdated(&self) {
        let is_current = |fleet: &Fleet| fleet.is_turn_current(&self.slot, self.revision);
        drop(
            self.site
                .context
                .ledger
                .clone()
                .wait_for(|state| !state.fleet(&self.fleet.id).is_some_and(is_current))
                .await,
        );
    }

    fn attributes(&self) -> Result<Attributes, ApiProblem> {
        self.site.slot_attributes(&self.fleet, &self.slot, self.revision)
    }
}
