//! Sets a container's protection: at its deployment, and by `godwit update`.

use godwit_ledger::refusal::Refusal;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::container::{Kind as ContainerKind, Mode};
use godwit_protocol::protection::Protection;
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::version::TAGGED_RULES;
use godwit_protocol::{ContainerId, Millis};

use crate::api::error::{ApiProblem, Kind};
use crate::api::view::{Deploy, OnSiteLoss};
use crate::daemon::lifecycle::append;
use crate::daemon::remote::Remote;
use crate::daemon::{Host, on_loop};

impl Host {
    /// The protection that a deployment asks for, if the mesh can give it.
    pub(in crate::daemon) fn protection_for(&self, deploy: &Deploy) -> Result<Option<Protection>, ApiProblem> {
        let protection = deploy.on_site_loss.protection(deploy.checkpoint_every_ms)?;
        if protection.is_some() && matches!(deploy.mode, Some(Mode::Hybrid | Mode::PostCopy)) {
            return Err(ApiProblem::new(Kind::Invalid, "a protected container must never depend on two sites")
                .remedy("choose the mode pre-copy or stop-and-copy"));
        }
        self.check_protection(protection, deploy.kind, deploy.options.added_capabilities()).map(|()| protection)
    }

    fn check_protection(
        &self,
        wanted: Option<Protection>,
        kind: ContainerKind,
        added: AddedCapabilities,
    ) -> Result<(), ApiProblem> {
        let (state, Some(wanted)) = (self.ledger.state(), wanted) else { return Ok(()) };
        if state.rules() < TAGGED_RULES {
            let problem = ApiProblem::new(Kind::Conflict, format!("protection needs rules {TAGGED_RULES}"));
            return Err(problem.remedy("run `godwit upgrade` first"));
        }
        state.check_protection(&wanted, kind, added).map_err(|refusal| {
            let (kind, remedy) = match refusal {
                Refusal::TooFewToProtect(_) => (
                    Kind::Conflict,
                    "add sites until there are four (godwit invite), then run: godwit member promote --auto",
                ),
                Refusal::NothingToResume => (Kind::Invalid, "choose `--on-site-loss restart`"),
                Refusal::CannotFence => (Kind::Invalid, "deploy it without that capability"),
                _ => (Kind::Invalid, "choose another `--checkpoint-every`"),
            };
            ApiProblem::new(kind, refusal.to_string()).remedy(remedy)
        })
    }

    /// The record that gives a local container these settings; none if it has them.
    fn plan_protection(
        &self,
        container: ContainerId,
        on_site_loss: Option<OnSiteLoss>,
        every: Option<Millis>,
    ) -> Result<Option<FailoverChange>, ApiProblem> {
        self.is_aware().and_then(|()| self.is_ours_and_at_rest(&container))?;
        let state = self.ledger.state();
        let present = state.protected(&container).map(|protected| protected.protection);
        let wanted = on_site_loss.unwrap_or(OnSiteLoss::of(present));
        let kept = present.map(|present| present.every).filter(|_| wanted != OnSiteLoss::Wait);
        let protection = wanted.protection(every.or(kept))?;
        let kind = state.container(&container).map_or(ContainerKind::Stateful, |known| known.register.profile.kind);
        self.check_protection(protection, kind, state.container_attributes(&container).get().unwrap_or_default())?;
        Ok((protection != present).then_some(FailoverChange::Protect { container, protection }))
    }
}

impl Remote {
    pub(in crate::daemon) async fn protect_here(
        &self,
        container: ContainerId,
        on_site_loss: Option<OnSiteLoss>,
        every: Option<Millis>,
    ) -> Result<(), ApiProblem> {
        match on_loop(&self.commands, move |host| host.plan_protection(container, on_site_loss, every)).await?? {
            Some(change) => append(&self.commands, change.into()).await,
            None => Ok(()),
        }
    }
}
