//! Sets the protection of a container, or of its group: at its deployment, and by `godwit update`.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, OnSiteLoss};
use godwit_ledger::refusal::Refusal;
use godwit_protocol::application::AddedCapabilities;
use godwit_protocol::container::{Kind as ContainerKind, Mode};
use godwit_protocol::protection::Protection;
use godwit_protocol::{ContainerId, Millis};

use super::Protector;
use crate::activity::Request;
use crate::loop_core::LoopCore;

/// The protection that a deployment asks for, if the mesh can give it.
pub fn protection_for(core: &LoopCore, deploy: &Deploy) -> Result<Option<Protection>, ApiProblem> {
    let protection = deploy.on_site_loss.protection(deploy.checkpoint_every_ms)?;
    if protection.is_some() && matches!(deploy.mode, Some(Mode::Hybrid | Mode::PostCopy)) {
        return Err(ApiProblem::new(Kind::Invalid, "a protected container must never depend on two sites")
            .remedy("choose the mode pre-copy or stop-and-copy"));
    }
    check_protection(core, protection, deploy.kind, deploy.options.added_capabilities()).map(|()| protection)
}

fn check_protection(
    core: &LoopCore,
    wanted: Option<Protection>,
    kind: ContainerKind,
    added: AddedCapabilities,
) -> Result<(), ApiProblem> {
    let (state, Some(wanted)) = (core.ledger.state(), wanted) else { return Ok(()) };
    core.check_ledger("protection")?;
    state.check_protection(&wanted, kind, added).map_err(|refusal| {
        let (kind, remedy) = match refusal {
            Refusal::TooFewToProtect(_) => (Kind::Conflict, crate::advice::tolerate_a_loss(state)),
            Refusal::NothingToResume => (Kind::Invalid, "choose `--on-site-loss restart`"),
            Refusal::CannotFence => (Kind::Invalid, "deploy it without that capability"),
            _ => (Kind::Invalid, "choose another `--checkpoint-every`"),
        };
        ApiProblem::new(kind, refusal.to_string()).remedy(remedy)
    })
}

/// The protection that a local container has with these settings, if it may have it.
fn plan_protection(
    core: &LoopCore,
    container: ContainerId,
    on_site_loss: Option<OnSiteLoss>,
    every: Option<Millis>,
) -> Result<Option<Protection>, ApiProblem> {
    core.check(&container, Request::Protect)?;
    let state = core.ledger.state();
    let container = state.leader(&container);
    let present = state.protected(&container).map(|protected| protected.protection);
    let wanted = on_site_loss.unwrap_or(OnSiteLoss::of(present));
    let kept = present.map(|present| present.every).filter(|_| wanted != OnSiteLoss::Wait);
    let protection = wanted.protection(every.or(kept))?;
    let kind = state.container(&container).map_or(ContainerKind::Stateful, |known| known.register.profile.kind);
    for member in state.group_members(&container) {
        check_protection(core, protection, kind, state.container_attributes(&member).get().unwrap_or_default())?;
    }
    Ok(protection)
}

impl Protector {
    /// Changes a local container's protection. An absent setting stays as it is.
    pub async fn protect(
        &self,
        container: ContainerId,
        on_site_loss: Option<OnSiteLoss>,
        every: Option<Millis>,
    ) -> Result<(), ApiProblem> {
        let planned = self.event_loop.core(move |core| plan_protection(core, container, on_site_loss, every));
        self.record_protection(container, planned.await??).await
    }
}
