//! Has a site's own decisions [keep a fleet's replicas apart](crate::policy::spread), and restart none that the fleet cannot spare.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Site;
use crate::effect::Effect;
use crate::fleet::{FleetSlot, Slot};
use crate::handoff::Open;
use crate::record::offer::OfferReason;
use crate::{ContainerId, SiteId, Time};

impl Site {
    /// Takes the local replicas that their fleets cannot spare. The host calls this before each tick.
    pub fn hold_back(&mut self, replicas: Vec<ContainerId>) {
        self.held_back = replicas;
    }

    /// Whether a move would restart a replica that its fleet cannot spare.
    #[must_use]
    pub fn is_held_back(&self, container: &ContainerId) -> bool {
        self.held_back.contains(container) && self.leaves_as_files(container) && !self.moves_stopped(container)
    }

    /// Withdraws a drain's offers of such replicas. Two sites may have made theirs at the same moment.
    pub(super) fn enforce_budgets(&mut self, now: Time) -> Vec<Effect> {
        let is_excess = |open: &&Open| {
            open.body.why == OfferReason::Drain
                && self.is_held_back(&open.body.container)
                && self.offered_files(open).is_some()
        };
        let excess = self.undecided_offers().filter(is_excess).map(|open| open.id).collect();
        self.call_off(now, excess, false, "its fleet cannot spare it now")
    }

    /// The number of other replicas at each site that has any. Empty for a container that is no replica.
    pub(super) fn other_replicas(&self, container: &ContainerId) -> BTreeMap<SiteId, usize> {
        let (ledger, mut counts) = (&self.versions.ledger, BTreeMap::new());
        let own = self.container_attributes(container).get::<FleetSlot>();
        let Some(own) = own.filter(|own| matches!(own.slot, Slot::Replica(_))) else {
            return counts;
        };
        let is_other = |its: FleetSlot| its.fleet == own.fleet && its.slot != own.slot;
        let others = ledger.containers.iter().filter(|(_, attributes)| attributes.get().is_some_and(is_other));
        for known in others.filter_map(|(id, _)| self.containers.get(id)) {
            *counts.entry(known.owner).or_default() += 1;
        }
        counts
    }

    /// Whether a move would put a replica beside more other replicas than it leaves.
    pub(super) fn gathers_replicas(&self, container: &ContainerId, source: &SiteId, target: &SiteId) -> bool {
        let others = self.other_replicas(container);
        others.get(target) > others.get(source)
    }
}
