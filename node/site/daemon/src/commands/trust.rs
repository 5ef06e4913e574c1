//! Keeps this site's declaration in the ledger, changes containers' constraints, and acts on the operator's new keys.

use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_api::view::ConstraintsView;
use godwit_config::storage::operator::Credentials;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::constraints;
use godwit_daemon_core::keeper::{Next, Outcome, Retry, changes};
use godwit_daemon_core::loop_core::{Step, TICK};
use godwit_daemon_core::problem::unknown;
use godwit_protocol::record::trust::{Revocation, TrustChange};
use godwit_protocol::{ContainerId, RecordId, Signed};

use super::Commands;

impl Commands {
    /// Appends this site's declaration whenever the ledger's differs from it.
    pub fn keep_declared(self: Arc<Self>) {
        let keeper = self.context.keepers.define("declaration", "declare this site's operator and labels");
        keeper
            .woken_by(changes(&self.context.ledger))
            .woken_by(changes(&self.context.lans.subscribe()))
            .retrying(Retry::every(TICK))
            .spawn(self, |this| Box::pin(this.declare()));
    }

    async fn declare(self: &Arc<Self>) -> Outcome {
        if self.context.undeclared(&self.context.ledger.borrow()).is_none() {
            return Ok(Next::Idle);
        }
        let this = Arc::clone(self);
        let submitted = self.event_loop.core(move |core| {
            core.check_awake()?;
            this.context
                .undeclared(core.ledger.state())
                .map(|new| core.submit(TrustChange::Declare(new).into()))
                .transpose()
        });
        if let Some(pending) = submitted.await?? {
            pending.committed().await?;
        }
        Ok(Next::After(TICK))
    }

    /// Replaces the given fields of a container's constraints. The container's owner need not be reachable.
    pub(super) async fn constrain(
        &self,
        container: ContainerId,
        wanted: ConstraintsView,
        by: Principal,
    ) -> Result<(), ApiProblem> {
        let _turn = self.binding.lock().await;
        let state = self.event_loop.core(|core| core.check_awake().map(|()| core.ledger.state().clone())).await??;
        state.container(&container).ok_or_else(|| unknown(&container))?;
        self.context.admission_at(&state).check(&Way::Update(by), &container)?;
        let present = state.constraints(&container).unwrap_or_default();
        let names_operators = !wanted.operators.is_empty();
        let mut constraints = constraints::resolve(&state, &self.context.operator, &wanted.or((&present).into()))?;
        // A list of sites has stood in for the default.
        if !names_operators && !present.sites.is_empty() {
            constraints::keep_to_operator(&self.context, &mut constraints);
        }
        if constraints == present {
            return Ok(());
        }
        self.event_loop.append(TrustChange::Constrain { container, constraints }.into()).await.map(drop)
    }

    pub async fn revoke(self: Arc<Self>, revocation: Signed<Revocation>) -> Result<RecordId, ApiProblem> {
        self.event_loop.append(TrustChange::Revoke(revocation).into()).await
    }

    /// Restarts this process if the operator's files have changed. That also ends every session of the former key's sites.
    pub async fn reload_operator(self: Arc<Self>) -> Result<(), ApiProblem> {
        let (context, present) = (&self.context, &self.context.operator);
        let read = Credentials::load(&context.config.key, &context.net.mesh(), context.me);
        let read = read.map_err(|error| ApiProblem::failed(&error))?;
        if (&read.key, &read.mandate, &read.replaced) != (&present.key, &present.mandate, &present.replaced) {
            self.event_loop.core(|core| core.queue.push_back(Step::Reexecute)).await?;
        }
        Ok(())
    }
}
