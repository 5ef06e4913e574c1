//! Keeps a slot empty while a restore replaces its volumes at this site.

use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_api::error::{ApiProblem, Kind};
use godwit_daemon_core::snapshot::vacancies::SlotVolumes;
use godwit_protocol::FleetId;
use godwit_protocol::fleet::Slot;
use parking_lot::Mutex;

use super::Fleets;

#[derive(Default)]
pub(super) struct Holds {
    pub slots: BTreeSet<(FleetId, Slot)>,
    /// The number of holds that have ended. Each may have mended what kept a slot empty.
    pub ended: u64,
}

/// Until this is dropped, the site neither fills a slot nor lets another site fetch its volumes.
pub(crate) struct SlotHold(Arc<Mutex<Holds>>, (FleetId, Slot));

impl Drop for SlotHold {
    fn drop(&mut self) {
        let mut holds = self.0.lock();
        holds.slots.remove(&self.1);
        holds.ended += 1;
    }
}

fn held() -> ApiProblem {
    ApiProblem::new(Kind::Conflict, "the member's volumes are being restored").remedy("try again after that restore")
}

impl Fleets {
    pub fn hold_slot(&self, fleet: FleetId, slot: Slot) -> Result<SlotHold, ApiProblem> {
        let is_new = self.memory.holds.lock().slots.insert((fleet, slot.clone()));
        is_new.then(|| SlotHold(Arc::clone(&self.memory.holds), (fleet, slot))).ok_or_else(held)
    }

    pub(super) fn is_slot_held(&self, fleet: FleetId, slot: &Slot) -> bool {
        self.memory.holds.lock().slots.contains(&(fleet, slot.clone()))
    }

    /// Refuses the move of a held slot's volume.
    pub fn check_volume_unheld(&self, name: &String) -> Result<(), ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let has_it = |(fleet, slot): &(FleetId, Slot)| {
            state
                .fleet(fleet)
                .is_some_and(|its| SlotVolumes::of(&state, its, slot, its.revision_to_fill()).names.contains(name))
        };
        if self.memory.holds.lock().slots.iter().any(has_it) { Err(held()) } else { Ok(()) }
    }
}
