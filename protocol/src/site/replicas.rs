//! Finds the other replicas of a container's fleet, so that a site's own decisions [keep them apart](crate::policy::spread).

use alloc::collections::BTreeMap;

use super::Site;
use crate::fleet::{FleetSlot, Slot};
use crate::returns::RETURN_RULES;
use crate::{ContainerId, SiteId};

impl Site {
    /// The number of other replicas at each site that has any. Empty for a container that is no replica.
    pub(super) fn other_replicas(&self, container: &ContainerId) -> BTreeMap<SiteId, usize> {
        let (ledger, mut counts) = (&self.versions.ledger, BTreeMap::new());
        let own = self.container_attributes(container).get::<FleetSlot>();
        let Some(own) = own.filter(|own| ledger.rules >= RETURN_RULES && matches!(own.slot, Slot::Replica(_))) else {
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
