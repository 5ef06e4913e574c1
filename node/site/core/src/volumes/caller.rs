//! The caller's side of the commands that a volume's site executes.

use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_protocol::SiteId;
use godwit_protocol::operator::TenantName;

use super::Volumes;
use crate::lifecycle::left_volumes::LeftVolumes;
use crate::remote::wire::Frame;

impl Volumes {
    pub async fn remove_volume(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        site: SiteId,
        name: String,
        caller: Caller,
    ) -> Result<(), ApiProblem> {
        let of = self.scope(tenant.clone());
        let left = LeftVolumes::at(&self.context.config.data_dir, of.scope, site);
        self.remote.ask::<()>(Target::Site(site), &caller, Operation::RemoveVolume(of, name.clone())).await?;
        left.forget(&name);
        // An observer or a suspended site cannot end its entry.
        let state = self.context.ledger.borrow().clone();
        if !state.is_eligible(&site) && state.is_eligible(&self.context.me) {
            return self.give_up(tenant, site, name).await;
        }
        Ok(())
    }

    /// Has a site send a volume to another, and reports the progress under the volume's name.
    pub async fn move_volume(
        self: Arc<Self>,
        tenant: Option<TenantName>,
        (from, to): (SiteId, SiteId),
        name: String,
        caller: Caller,
    ) -> Result<(), ApiProblem> {
        let operation = Operation::MoveVolume(self.scope(tenant), name.clone(), to);
        let (mut session, mut frame) = self.remote.start(Target::Site(from), &caller, operation).await?;
        while let Frame::Progress { done, total } = frame {
            self.context.progress(&name, format!("move {name} to {}", self.context.name_of(&to)), done, total);
            frame = session.next().await?;
        }
        self.remote.answer_in(frame).await
    }
}
