//! A site's answers to the initiator of a recovery, which may be itself.
//!
//! Invariant: a site signs its tip only for a plan that it has accepted, and one block for that plan.

use std::time::Instant;

use godwit_api::error::ApiProblem;
use godwit_daemon_core::loop_core::{LoopCore, Step};
use godwit_daemon_core::problem::unsaved;
use godwit_daemon_core::replica::Pledge;
use godwit_ledger::block::{Block, Height};
use godwit_ledger::recover::{self, recovery_in};
use godwit_ledger::replica::Input;
use godwit_protocol::record::quorum_recovery::{Consent, RecoveryPlan};
use godwit_protocol::{Signed, SiteId};
use tracing::warn;

use super::wire::{Answer, RecoveryStep, Survey};
use super::{Governance, conflict};

impl Governance {
    pub(super) async fn take_part(&self, from: SiteId, step: RecoveryStep) -> Result<Answer, ApiProblem> {
        if step.plan().is_none_or(|plan| plan.initiator != from) {
            return Err(conflict("only a recovery's initiator may ask for that"));
        }
        let event_loop = &self.validator.0;
        match step {
            RecoveryStep::Survey(plan, consents) => {
                event_loop.core(move |core| survey(core, &plan, &consents).map(Answer::Surveyed)).await?
            }
            RecoveryStep::Pledge(plan, consents) => event_loop.core(move |core| pledge(core, plan, &consents)).await?,
            RecoveryStep::Cancel(plan) => {
                event_loop.core(move |core| cancel(core, &plan).map(|()| Answer::Done)).await?
            }
            RecoveryStep::Sign(block) => {
                let (parent, asked) = (Height(block.header.height.0.saturating_sub(1)), block.clone());
                event_loop.core(move |core| fetch_parent(core, &asked, parent)).await??;
                self.await_height(parent).await;
                event_loop.core(move |core| sign(core, block)).await?
            }
        }
    }
}

fn survey(core: &LoopCore, plan: &RecoveryPlan, consents: &[Signed<Consent>]) -> Result<Survey, ApiProblem> {
    let (state, at) = (core.ledger.committed(), Instant::now());
    if !core.contact.listening_left(at).is_zero() {
        return Err(conflict("it has just started, and still listens for the validators"));
    }
    let heard = plan.lost.iter().find(|site| core.contact.hears(site, at));
    if let Some(site) = heard.filter(|site| **site == core.context.me || core.contact.hears_quorum(state, at)) {
        return Err(conflict(format!("it still hears {}", core.history.site(site))));
    }
    Ok(Survey {
        height: state.height(),
        votes: !core.withholds_votes(),
        accepts: core.ledger.accepted().has_plan(&state.mesh(), plan, consents),
    })
}

fn pledge(core: &mut LoopCore, plan: RecoveryPlan, consents: &[Signed<Consent>]) -> Result<Answer, ApiProblem> {
    let epoch = core.ledger.committed().membership_epoch();
    if epoch > plan.epoch || !survey(core, &plan, consents)?.accepts {
        return Err(conflict("it has not accepted the recovery, or its validators have changed since"));
    }
    // A pledged site would not follow an earlier recovery that it has missed.
    if epoch < plan.epoch {
        return Err(conflict("it has yet to catch up with a change of the validators; see `godwit health` there"));
    }
    if core.ledger.pledge().is_none_or(|pledge| pledge.plan != plan) {
        core.ledger.store_pledge(Pledge { plan: plan.clone(), block: None }).map_err(unsaved)?;
        core.queue.push_back(Step::Replica(Input::Tick));
        warn!(
            initiator = core.history.site(&plan.initiator),
            "this site takes part in a recovery, and follows no other block"
        );
    }
    Ok(Answer::Pledged(Box::new(recover::sign_tip(core.ledger.committed(), &core.context.key, &plan))))
}

/// The plan of a block that this site may sign.
fn plan_of(core: &LoopCore, block: &Block) -> Result<RecoveryPlan, ApiProblem> {
    let pledge = core.ledger.pledge().filter(|pledge| recovery_in(block).is_some_and(|it| it.plan == pledge.plan));
    let pledge = pledge.ok_or_else(|| conflict("it takes no part in this recovery"))?;
    if pledge.block.as_ref().is_some_and(|signed| signed != block) {
        return Err(conflict("it has signed another block for this recovery"));
    }
    if core.ledger.committed().height() >= block.header.height {
        return Err(conflict("it has a later block of the former validators: stop it, and run `godwit rebuild` there"));
    }
    Ok(pledge.plan.clone())
}

fn fetch_parent(core: &mut LoopCore, block: &Block, parent: Height) -> Result<(), ApiProblem> {
    plan_of(core, block)?;
    core.ledger.follow_until(parent);
    core.queue.push_back(Step::Replica(Input::Tick));
    Ok(())
}

fn sign(core: &mut LoopCore, block: Block) -> Result<Answer, ApiProblem> {
    let plan = plan_of(core, &block)?;
    let signed = recover::sign(core.ledger.committed(), &core.context.key, &block);
    let (_, signature) = signed.map_err(|bad| conflict(format!("it cannot verify the block: {bad}")))?;
    core.ledger.store_pledge(Pledge { plan, block: Some(block) }).map_err(unsaved)?;
    Ok(Answer::Signed(signature))
}

/// Withdraws this site's pledge to a plan, and restarts the process, which then follows the former validators again.
pub(super) fn cancel(core: &mut LoopCore, plan: &RecoveryPlan) -> Result<(), ApiProblem> {
    let Some(pledge) = core.ledger.pledge().filter(|pledge| pledge.plan == *plan) else { return Ok(()) };
    if pledge.block.is_some() {
        return Err(conflict("this site has signed the recovery's block, which others may follow already")
            .remedy("finish the recovery by running `godwit recover` again, or begin another without its initiator"));
    }
    core.ledger.withdraw_pledge().map_err(unsaved)?;
    core.queue.push_back(Step::Reexecute);
    Ok(())
}
