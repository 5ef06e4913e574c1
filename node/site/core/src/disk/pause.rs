//! Pauses the containers that fill a full disk, and resumes them when it has room. They keep their memory.
//!
//! The runtime's marker says which containers are paused, and outlasts the daemon. The claims follow it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::error::ApiProblem;
use godwit_api::view::Problem;
use godwit_containers::containers::{ContainerFiles, DiskOps};
use godwit_protocol::ContainerId;
use tracing::{info, warn};

use super::{DiskKeeper, FULL_REMEDY};
use crate::activity::Activity;
use crate::keeper::{Keepers, Next, Outcome, notifications};
use crate::problem::engine;

/// The interval at which the paused containers and the disk are looked at.
const POLL: Duration = Duration::from_secs(1);

/// The interval at which an engine that has not answered since the daemon's start is asked again.
const ENGINE_POLL: Duration = Duration::from_secs(10);

impl DiskKeeper {
    pub(super) fn watch_paused(self: &Arc<Self>, keepers: &Keepers) {
        let keeper = keepers.define("paused-for-disk", "resume the containers that a full disk has paused");
        let keeper = keeper.also_during_rebuild().woken_by(notifications(&self.has_paused));
        keeper.spawn(Arc::clone(self), |this| Box::pin(this.tend_paused()));
    }

    pub(super) async fn pause(&self, containers: &[ContainerFiles]) {
        let pauses = containers.iter().map(|ContainerFiles { container, name, .. }| async move {
            match self.parts.runtime.pause_for_room(*container).await {
                Ok(()) => {
                    self.claim_paused(*container);
                    self.parts.metrics.count_disk_stop("reserve");
                    self.alert(format!("{name} {}", Activity::Paused.words().state), FULL_REMEDY);
                }
                Err(error) => warn!(%container, %error, "cannot pause a container that fills the disk"),
            }
        });
        if !join_all(pauses).await.is_empty() {
            self.has_paused.notify_one();
        }
    }

    pub fn is_paused(&self, container: &ContainerId) -> bool {
        self.shared().paused.contains_key(container)
    }

    fn claim_paused(&self, container: ContainerId) {
        let claim = self.parts.claims.impose(container, Activity::Paused, None);
        self.shared().paused.insert(container, claim);
    }

    /// Resumes a paused container at a user's request, so that it can delete files. Returns whether it was paused.
    pub async fn resume_if_paused(&self, container: ContainerId) -> Result<bool, ApiProblem> {
        if !self.is_paused(&container) {
            return Ok(false);
        }
        // Each run may take another slice of the ledger's reserve.
        if self.is_half_spent() {
            self.check_reserve()?;
        }
        self.resume(container).await
    }

    async fn resume(&self, container: ContainerId) -> Result<bool, ApiProblem> {
        let was_paused = self.parts.runtime.resume_with_room(container).await.map_err(engine)?;
        self.shared().paused.remove(&container);
        if was_paused {
            info!(%container, "resumed a container that a full disk had paused");
        }
        Ok(was_paused)
    }

    async fn tend_paused(&self) -> Outcome {
        // No container is paused while this lock is held.
        let _turn = self.sizes.lock().await;
        // A site may have no engine on purpose.
        let Some(mut paused) = self.containers().await else { return Ok(Next::After(ENGINE_POLL)) };
        paused.retain(|files| files.lacks_room);
        self.shared().paused.retain(|container, _| paused.iter().any(|files| files.container == *container));
        let has_room = self.parts.reserve.held() >= self.reserve_bytes && !self.parts.reserve.is_needed();
        for files in &paused {
            if has_room || files.init.is_none() {
                self.resume(files.container).await?;
            } else if !self.is_paused(&files.container) {
                self.claim_paused(files.container);
                self.shared().is_drawn = true;
            }
        }
        Ok(Next::poll_if(!paused.is_empty(), POLL))
    }

    pub(super) fn pause_problems(&self) -> Vec<Problem> {
        let (paused, words) = (Vec::from_iter(self.shared().paused.keys().copied()), Activity::Paused.words());
        let problem = |container: &ContainerId| {
            let name = self.parts.ledger.borrow().container(container)?.register.name.to_string();
            let remedy = Some(words.remedy.replace("NAME", &name));
            Some(Problem { problem: format!("{name} {}", words.state), remedy })
        };
        paused.iter().filter_map(problem).collect()
    }
}
