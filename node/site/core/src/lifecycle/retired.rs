//! Deletes the files that a site keeps for containers that are no longer in the ledger.
//!
//! A site does not see every `Retire`: it may catch up by a snapshot, or crash just after the block.
//!
//! Invariant: nothing is deleted unless a quorum confirms that this site's ledger is current.

use std::fs;
use std::time::Duration;

use godwit_api::project_files::containers_of;
use godwit_config::storage::layout::PROJECTS;
use godwit_protocol::ContainerId;

use super::Lifecycle;
use crate::failover::{forget_home, remembered_homes};
use crate::keeper::{Next, Outcome, changes};
use crate::loop_core::LoopCore;

const INTERVAL: Duration = Duration::from_secs(30);

impl Lifecycle {
    pub(super) fn forget_retired(self) {
        let keeper = self.context.keepers.define("retired", "delete the files of removed containers");
        keeper
            .woken_by(changes(&self.context.ledger))
            .delayed(INTERVAL)
            .paced(INTERVAL)
            .spawn(self, |this| Box::pin(this.delete_retired()));
    }

    async fn delete_retired(&self) -> Outcome {
        let (data, mut is_in_doubt) = (&self.context.config.data_dir, false);
        for container in remembered_homes(data).into_iter().chain(self.context.stopped().all()) {
            if self.are_retired(vec![container]).await {
                forget_home(data, container);
                self.context.stopped().clear(&container);
            } else {
                is_in_doubt |= self.context.ledger.borrow().container(&container).is_none();
            }
        }
        let projects: Vec<_> =
            fs::read_dir(data.join(PROJECTS)).into_iter().flatten().flatten().map(|it| it.path()).collect();
        // A project's file changes without a block.
        let next = Next::poll_if(is_in_doubt || !projects.is_empty(), INTERVAL);
        for path in projects {
            // A run may replace the file meanwhile.
            if let Some(containers) = containers_of(&path)
                && self.are_retired(containers.clone()).await
                && containers_of(&path) == Some(containers)
            {
                drop(fs::remove_file(path));
            }
        }
        Ok(next)
    }

    async fn are_retired(&self, containers: Vec<ContainerId>) -> bool {
        let may_exist = |id| self.context.ledger.borrow().container(id).is_some() || self.context.unsettled().has(id);
        if containers.iter().any(may_exist) {
            return false;
        }
        let is_certain = move |core: &mut LoopCore| {
            containers
                .iter()
                .all(|id| core.is_named(id) == Some(false) && core.ledger.committed().container(id).is_none())
        };
        self.event_loop.core(is_certain).await == Ok(true)
    }
}
