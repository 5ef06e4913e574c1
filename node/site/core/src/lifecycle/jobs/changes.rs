//! Orders a job's runs and its revisions: a revision waits for the present run, and the next run waits for the revision.

use godwit_containers::containers::job::JobLog;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis};

use crate::loop_core::LoopCore;
use crate::snapshot::jobs::awaits_restart;

/// The longest time by which a revision delays a run. Without that delay, a job that is always due would never be updated.
const DELAY_MAX: Millis = Millis(60_000);

/// Whether a fleet's member is in a run that its fleet's revision would end.
pub fn keeps_revision_for_run(core: &LoopCore, container: ContainerId) -> bool {
    awaits_restart(core.ledger.state(), &container)
        && core.context.runtime.job_logs().get(container).is_some_and(|log| log.is_open())
}

/// Whether a revision is about to be installed, so that a due run must wait.
pub(super) fn comes_before_run(core: &LoopCore, container: ContainerId, log: &JobLog) -> bool {
    let (state, last_end) = (core.ledger.state(), log.runs.last().and_then(|run| Some(run.end.as_ref()?.at)));
    let is_coming = match state.fleet_of(&container) {
        Some(fleet) => {
            awaits_restart(state, &container)
                && !(fleet.rollout.is_paused || core.is_cut_off() || fleet.obstacles.contains_key(&core.context.me))
                && !fleet.rollout.failures.contains_key(&fleet.members[&container].slot)
        }
        None => core.context.waiting_revisions.get(container).is_some_and(|its| its.failure.is_none()),
    };
    is_coming && log.next.max(last_end).is_some_and(|since| now().since(since) < DELAY_MAX)
}
