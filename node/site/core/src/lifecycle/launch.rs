//! The one way in which the lifecycle lets a container's processes run, with the steps that its [`StartCause`] names.

use futures::future::{BoxFuture, join_all};
use godwit_containers::Error;
use godwit_protocol::ContainerId;

use super::Lifecycle;
use crate::activity::{Claim, NewRun, StartCause};
use crate::loop_core::LoopCore;

impl Lifecycle {
    /// Returns a future that starts a stopped container with new processes.
    pub fn starting(&self, core: &LoopCore, claim: Claim) -> BoxFuture<'static, Result<(), Error>> {
        self.launch(core, StartCause::Fresh, vec![claim.container], async move { claim.start().await })
    }

    /// Returns a future that passes the start gate for members of one group, awaits `run`, and reports their states.
    pub fn launch(
        &self,
        core: &LoopCore,
        cause: StartCause,
        members: Vec<ContainerId>,
        run: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let (this, steps, isolation) = (self.clone(), cause.steps(), core.isolation_of(&members[0]));
        let inspections = join_all(members.iter().map(|id| self.inspection(core, *id)));
        Box::pin(async move {
            let started = async {
                if steps.closes_run {
                    // After a failure the run counts as interrupted.
                    join_all(members.iter().map(|id| this.close_run(*id))).await;
                }
                let _starts = this.protector.open_gate(cause, &members, isolation.as_ref()).await?;
                let started = run.await;
                if steps.begins_run == NewRun::Always || steps.begins_run == NewRun::OnSuccess && started.is_ok() {
                    members.iter().for_each(|id| this.note_start(*id, &started));
                }
                started
            };
            let started = started.await;
            inspections.await;
            started
        })
    }
}
