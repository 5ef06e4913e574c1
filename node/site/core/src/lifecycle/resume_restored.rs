//! Resumes containers that a restore has deployed without starting them.

use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_containers::migration::saved::Unpacked;
use godwit_protocol::Address;

use crate::activity::{Request, StartCause};
use crate::lifecycle::Lifecycle;
use crate::problem::engine;

impl Lifecycle {
    /// Resumes one or more members of a group, each with the address that it had. After a failure they are still stopped.
    pub async fn resume_restored(&self, members: Vec<(Arc<Unpacked>, Address)>) -> Result<(), ApiProblem> {
        let (this, ids): (_, Vec<_>) =
            (self.clone(), members.iter().map(|(one, _)| one.spec.deploy.container).collect());
        let begun = self.claim_then(ids[0], Request::Start, move |_, core, claim| {
            let held = claim.clone();
            let resume = async move { held.resume_restored(members).await };
            let resuming = this.launch(core, StartCause::Restore, ids.clone(), resume);
            Ok(core.in_turn(claim, async move {
                resuming.await.map_err(engine)?;
                ids.iter().for_each(|id| this.context.stopped().clear(id));
                Ok(())
            }))
        });
        begun.await?.wait().await
    }
}
