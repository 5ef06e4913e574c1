//! Protects a new container whose `Protect` record has not followed its `Register`, as after a crash between the two.
//!
//! Invariant: `owed-protection/ID` in the data directory exists from before the registration until the ledger has the protection, or a
//! user has chosen another.

use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::ApiProblem;
use godwit_config::storage::json;
use godwit_config::storage::layout::OWED_PROTECTION;
use godwit_config::storage::markers::Markers;
use godwit_protocol::ContainerId;
use godwit_protocol::protection::Protection;

use super::recover::write_private;
use super::{FailoverHost, Protector};
use crate::activity::Request;
use crate::keeper::{Next, Outcome, changes};
use crate::loop_core::LoopCore;
use crate::problem::unsaved;
use godwit_protocol::record::failover::FailoverChange;

const INTERVAL: Duration = Duration::from_secs(2);

impl Protector {
    fn owed(&self) -> Markers {
        Markers(self.context.config.data_dir.join(OWED_PROTECTION))
    }

    /// Stores the protection that a container is to get once it is registered.
    pub fn owe(&self, container: ContainerId, protection: Protection) -> Result<(), ApiProblem> {
        let content = serde_json::to_vec(&protection).map_err(|error| ApiProblem::failed(&error))?;
        write_private(&self.path(OWED_PROTECTION, container), &content).map_err(unsaved)
    }

    /// Appends the protection of a container's group, unless the ledger has it. Nothing is owed for the group afterwards.
    pub async fn record_protection(
        &self,
        container: ContainerId,
        protection: Option<Protection>,
    ) -> Result<(), ApiProblem> {
        let plan = move |failover: &mut FailoverHost, core: &mut LoopCore| {
            let container = core.ledger.state().leader(&container);
            let present = core.ledger.state().protected(&container).map(|protected| protected.protection);
            if protection.is_some() {
                failover.exempt(core, container);
            }
            (protection != present).then_some(FailoverChange::Protect { container, protection })
        };
        if let Some(change) = self.event_loop.ask(plan).await? {
            self.event_loop.append(change.into()).await?;
        }
        self.members(&container).iter().for_each(|member| self.owed().clear(member));
        Ok(())
    }

    /// Starts the keeper that appends the missing records.
    pub fn keep_owed(self: Arc<Self>) {
        let keeper = self.context.keepers.define("owed-protection", "protect a new container");
        keeper
            .woken_by(changes(&self.context.ledger))
            .paced(INTERVAL)
            .spawn(self, |this| Box::pin(this.protect_owed()));
    }

    async fn protect_owed(&self) -> Outcome {
        let owed = self.owed().all();
        let mut outcome = Ok(Next::poll_if(!owed.is_empty(), INTERVAL));
        for container in owed {
            outcome = self.settle_owed(container).await.and(outcome);
        }
        outcome
    }

    async fn settle_owed(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let read = json::read::<Protection>(&self.path(OWED_PROTECTION, container))
            .map_err(|error| ApiProblem::failed(&error));
        let Some(protection) = read? else { return Ok(()) };
        let standing = move |core: &mut LoopCore| {
            // A deployment that is under way appends the record itself.
            let is_named = core.is_named(&container).filter(|_| core.allows(&container, Request::Reconcile))?;
            let state = core.ledger.state();
            let is_due =
                is_named && state.protected(&state.leader(&container)).is_none_or(|its| its.protection != protection);
            if is_due && core.owns(&container) {
                return core.allows(&container, Request::Protect).then_some(true);
            }
            if is_due {
                let name = core.history.container(&container);
                let remedy = format!("`godwit update {name} --on-site-loss` protects it");
                core.context.alert(format!("{name} has left this site before it was protected"), remedy);
            }
            // The `Register` of an interrupted deployment may still be committed.
            (is_named || !core.context.unsettled().has(&container)).then_some(false)
        };
        let Some(is_due) = self.event_loop.core(standing).await? else { return Ok(()) };
        if is_due {
            self.record_protection(container, Some(protection)).await?;
        }
        self.owed().clear(&container);
        Ok(())
    }
}
