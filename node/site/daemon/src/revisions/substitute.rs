//! Updates a single stateless container start-first. A substitute with the new revision serves while the container itself is
//! updated in place, so that keeps its id, name, address and history.
//!
//! ```text
//! substitute: start, trial ─► detour ─► grace ─► the container's own update ─► end of the detour ─► grace ─► substitute removed
//! ```
//!
//! Invariant: the detour is only in this process's memory. After a crash the container is rolled back, and its substitute removed.

use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::revision::TrialOptions;
use godwit_api::view::{ConstraintsView, Deploy, Revised};
use godwit_containers::traits::StateOps;
use godwit_daemon_core::activity::{Activity, Request};
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::lifecycle::updates::attributes::SubstituteFor;
use godwit_daemon_core::lifecycle::{Lifecycle, Origin};
use godwit_daemon_core::loop_core::Completion;
use godwit_ledger::pending::with_suffix;
use godwit_ledger::state::State;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::container::Kind as ContainerKind;
use godwit_protocol::{ContainerId, ImageId, Millis};
use tokio_util::sync::CancellationToken;

use super::Revisions;
use super::owner::rolled_back;

/// The time within which the owner must begin the signed revision: after the substitute's trial and a grace period.
pub(super) const SIGNATURE_LIFE: Millis = Millis(2 * 3_600_000);

fn refusal(reason: &str) -> ApiProblem {
    ApiProblem::new(Kind::Conflict, format!("the container cannot be updated start-first: it {reason}"))
        .remedy("update it stop-first, which is the default")
}

/// Refuses a container that cannot run twice for a moment.
pub(super) fn check(state: &State, container: &ContainerId, deploy: &Deploy) -> Result<(), ApiProblem> {
    match deploy.start_first_obstacle() {
        _ if deploy.kind != ContainerKind::Stateless => Err(refusal("is not stateless")),
        _ if state.protected(container).is_some() => Err(refusal("is protected")),
        obstacle => obstacle.map(refusal).map_or(Ok(()), Err),
    }
}

impl Revisions {
    /// The deployment of a container's substitute: its new revision without the names and ports that are the container's alone.
    pub(super) fn substitute_for(
        &self,
        state: &State,
        container: ContainerId,
        new: &Deploy,
    ) -> Result<Deploy, ApiProblem> {
        check(state, &container, new)?;
        if !state.home(&container).is_some_and(|home| self.context.has_operator_of(&home)) {
            return Err(refusal("is at another operator's site"));
        }
        let any = || vec!["any".to_owned()];
        let mut deploy = Deploy {
            name: new.name.as_ref().map(|name| with_suffix(name, "next")),
            constraints: ConstraintsView { pin: Some(true), sites: any(), operators: any(), require: any() },
            ..new.clone()
        };
        (deploy.ports, deploy.aliases, deploy.options.volume_prefix, deploy.options.host.backup) = Default::default();
        let network = &mut deploy.options.network;
        (network.entry_sites, network.port_addresses, network.address, network.address_needed_by) = Default::default();
        network.networks.values_mut().for_each(|attachment| attachment.aliases.clear());
        Ok(deploy)
    }

    /// Runs a container's update while a substitute gets its connections. `unchanged` is the answer if that fails its trial.
    pub(super) async fn behind_substitute(
        self: &Arc<Self>,
        task: &Lifecycle,
        (deploy, way, image): (Deploy, Way, ImageId),
        trial: TrialOptions,
        unchanged: Revised,
        update: impl Future<Output = Result<Revised, ApiProblem>> + Send + 'static,
    ) -> Result<Revised, ApiProblem> {
        let (this, container) = (Arc::clone(self), unchanged.container);
        if !matches!(self.context.runtime.state(container).await, Ok(godwit_containers::State::Running)) {
            return update.await;
        }
        self.event_loop.core(|core| core.check_ledger("a start-first update")).await??;
        let claim = task.claim(container, Request::StartFirst).await?;
        let work = async move {
            let revised = async {
                let marked = Attributes::default().with(&SubstituteFor(container));
                let substitute = this.lifecycle.deploy(deploy, way, Origin::Image(image), marked).await?;
                let revised = match this.lifecycle.judge(substitute, trial, true, &CancellationToken::new()).await {
                    Ok(()) => this.detour_during(container, substitute, update).await,
                    Err(failure) => Ok(rolled_back(unchanged, failure)),
                };
                // The keeper of fleets removes one that is left.
                drop(this.deployments.dismiss(substitute).await);
                revised
            };
            let revised = revised.await;
            drop(claim);
            revised
        };
        Completion::spawn(work).wait().await
    }

    async fn detour_during<T>(
        &self,
        container: ContainerId,
        substitute: ContainerId,
        update: impl Future<Output = T>,
    ) -> T {
        self.context.balancing.substitutes.lock().insert(container, substitute);
        self.deployments.withdraw(container).await;
        let revised = update.await;
        self.context.balancing.substitutes.lock().remove(&container);
        revised
    }

    pub fn has_substitutes(&self, state: &State) -> bool {
        state.containers_of(&self.context.me).any(|(id, _)| state.container_attributes(id).has::<SubstituteFor>())
    }

    /// This site's substitutes whose update has no task.
    pub fn stray_substitutes(&self, state: &State) -> Vec<ContainerId> {
        let is_stray = |SubstituteFor(its)| !self.context.claims.has(&its, Activity::StartFirst);
        let own = state.containers_of(&self.context.me).map(|(id, _)| *id);
        own.filter(|id| state.container_attributes(id).get().is_some_and(is_stray)).collect()
    }
}
