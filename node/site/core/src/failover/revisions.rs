//! Ties copies to revisions: a checkpoint holds the revision of its term, and a recovery runs the revision of its copy.

use godwit_api::error::ApiProblem;
use godwit_config::storage::layout::ENGINE;
use godwit_containers::containers::{UpdateJournal, UpdatePhase};
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::record::revision::RevisionChange;

use super::Protector;
use crate::handoff::Arrival;

/// A count that rises with each trial in a container's group.
pub(super) fn trials_begun(state: &State, id: &ContainerId) -> u64 {
    state.group_members(id).iter().map(|member| u64::from(state.last_revision(member))).sum()
}

/// The record that puts a copy's revision in force, unless it is in force.
pub(super) fn restoration(state: &State, container: ContainerId, number: u32) -> Option<RevisionChange> {
    let epoch = state.container(&container)?.epoch;
    (state.revision(&container) != number).then_some(RevisionChange::Restore { container, epoch, number })
}

impl Protector {
    /// Whether this site's own copy of a container may still be a revision that a takeover has rolled back.
    pub(super) fn awaits_undo(&self, container: ContainerId) -> bool {
        let entry = UpdateJournal::of(&self.context.config.data_dir.join(ENGINE), container).read().ok().flatten();
        let tried = entry.filter(|entry| entry.phase != UpdatePhase::Undone).and_then(|entry| entry.intent.revision);
        tried.is_some_and(|number| number != self.context.ledger.borrow().revision(&container))
    }

    /// Appends these records, and returns a container's arrivals as they are afterwards.
    pub(super) async fn restore_revisions(
        &self,
        container: ContainerId,
        arrivals: Vec<Arrival>,
        records: Vec<RevisionChange>,
    ) -> Result<Vec<Arrival>, ApiProblem> {
        if records.is_empty() {
            return Ok(arrivals);
        }
        for record in records {
            self.event_loop.append(record.into()).await?;
        }
        self.event_loop.core(move |core| core.arrivals(&container)).await
    }
}
