//! Tells from the ledger whether a fleet's revision must wait for the run of a member.

use godwit_ledger::state::State;
use godwit_options::JobSchedule;
use godwit_protocol::ContainerId;

use crate::spec::LIVE_FIELDS;

/// Whether a container is a fleet's job that lacks the fleet's revision, and cannot take it during a run.
pub(crate) fn awaits_restart(state: &State, id: &ContainerId) -> bool {
    let Some((fleet, present)) = state.fleet_of(id).zip(state.fleet_revision(id)) else { return false };
    let target = fleet.target();
    if present == target.number || !state.container_attributes(id).has::<JobSchedule>() {
        return false;
    }
    let is_live = |number| {
        fleet
            .revision(number)
            .is_some_and(|its| its.release.changed.iter().all(|field| LIVE_FIELDS.contains(&field.as_str())))
    };
    fleet.revision(present).is_none_or(|its| its.release.image.id != target.release.image.id)
        || !(present.min(target.number) + 1..=present.max(target.number)).all(is_live)
}
