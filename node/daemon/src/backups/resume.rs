//! Resumes containers that a restore has deployed without starting them.

use std::sync::Arc;

use futures::future::join_all;
use godwit_api::error::ApiProblem;
use godwit_containers::migration::saved::Unpacked;
use godwit_containers::traits::ProtectionOps;
use godwit_protocol::Address;

use crate::lifecycle::Lifecycle;
use crate::loop_core::LoopCore;
use crate::problem::engine;

impl Lifecycle {
    /// Resumes one or more members of a group, each with the address that it had. After a failure they are still stopped.
    pub async fn resume_restored(&self, members: Vec<(Arc<Unpacked>, Address)>) -> Result<(), ApiProblem> {
        let (this, ids): (_, Vec<_>) =
            (self.clone(), members.iter().map(|(one, _)| one.spec.deploy.container).collect());
        let begin = move |core: &mut LoopCore| {
            core.is_ours_and_at_rest(&ids[0])?;
            let inspections: Vec<_> = ids.iter().map(|id| this.inspection(core, *id)).collect();
            Ok::<_, ApiProblem>(core.in_turn(ids[0], async move {
                this.context.runtime.resume_restored(members).await.map_err(engine)?;
                ids.iter().for_each(|id| this.note_start(*id, &Ok(())));
                join_all(inspections).await;
                ids.iter().for_each(|id| this.context.stopped().clear(id));
                Ok(())
            }))
        };
        self.event_loop.core(begin).await??.wait().await
    }
}
