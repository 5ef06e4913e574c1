//! Gives the default constraint to this site's containers from before the upgrade, which any operator could win.

use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_daemon_core::constraints::keep_to_operator;
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::record::trust::TrustChange;

use super::Commands;

impl Commands {
    /// Constrains each such container once, as soon as the mesh's rules have constraints.
    pub fn constrain_inherited(self: Arc<Self>) {
        let left = self.context.inherited.unconstrained();
        if left.is_empty() {
            return;
        }
        let keeper =
            self.context.keepers.define("inherited", "keep the containers from before the upgrade to their operator");
        let keeper = keeper
            .not_while(&self.context.ledger, godwit_daemon_core::gate::is_shut)
            .woken_by(changes(&self.context.ledger));
        keeper.spawn((self, left), |(this, left)| Box::pin(this.constrain_all(left)));
    }

    async fn constrain_all(&self, left: &mut Vec<ContainerId>) -> Outcome {
        if left.is_empty() {
            return Ok(Next::Idle);
        }
        let _turn = self.binding.lock().await;
        let state = self.event_loop.core(|core| core.check_awake().map(|()| core.ledger.state().clone())).await??;
        // The operator's next mandate restarts the site, and its containers then get that operator and not a list of sites.
        if self.context.mandate().is_some_and(|mandate| state.is_void(&mandate)) {
            return Ok(Next::Idle);
        }
        let (mut failed, mut outcome) = (Vec::new(), Ok(Next::Idle));
        for &container in left.iter() {
            let Some(constraints) = self.narrowed(&state, &container) else { continue };
            if let Err(why) = self.event_loop.append(TrustChange::Constrain { container, constraints }.into()).await {
                failed.push(container);
                outcome = Err(why);
            }
        }
        let stored = self.context.inherited.store_unconstrained(&self.context.config.data_dir, failed.clone());
        stored.map_err(|error| ApiProblem::failed(&error))?;
        *left = failed;
        outcome
    }

    /// A container's constraints with the default, widened by its present owner and standby. None if that changes nothing.
    fn narrowed(&self, state: &State, id: &ContainerId) -> Option<Constraints> {
        let (owner, present) = (state.container(id)?.owner, state.constraints(id).unwrap_or_default());
        let mut new = present.clone();
        keep_to_operator(&self.context, &mut new);
        if new == present {
            return None;
        }
        for site in [owner].into_iter().chain(state.standby(&state.leader(id)).map(|standby| standby.site)) {
            if new.operators.is_empty() {
                new.sites = List::first(new.sites.iter().copied().filter(|its| *its != site).chain([site]));
            } else if let Some(operator) = state.operator_of(&site).filter(|its| !new.operators.contains(its)) {
                new.operators = List::first(new.operators.iter().copied().chain([operator]));
            }
        }
        Some(new)
    }
}
