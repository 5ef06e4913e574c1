//! Looks up the sites to which drained containers return. Rules 5.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::returns::DueReturn;
use godwit_protocol::{ContainerId, SiteId, Time};

use super::{Container, State};

impl State {
    /// The site to which a drained container is to return with its group. A return counts until its `Done`.
    #[must_use]
    pub fn first_site(&self, id: &ContainerId) -> Option<SiteId> {
        let (site, known) = (*self.extensions.first_sites.get(&self.leader(id))?, self.container(id)?);
        // A takeover may have brought the container back already.
        let settled_at = known.open.and_then(|offer| self.offer(&offer)).map_or(known.owner, |auction| auction.source);
        (settled_at != site).then_some(site)
    }

    /// The containers that are to return to a site.
    fn returning_to<'a>(&'a self, site: &SiteId) -> impl Iterator<Item = ContainerId> + use<'a> {
        let site = *site;
        let noted = self.extensions.first_sites.iter().filter(move |(_, first)| **first == site);
        noted.map(|(id, _)| *id).filter(move |id| self.first_site(id) == Some(site))
    }

    /// The returns that an owner has to make. There are none during a reboot, while the mesh may have no validator to spare.
    #[must_use]
    pub fn due_returns(&self, owner: &SiteId, now: Time) -> Vec<DueReturn> {
        if self.extensions.first_sites.len() == 0 || self.reboot_turn(now).is_some() {
            return Vec::new();
        }
        let is_well = |site: &SiteId| {
            self.suspicion(site).is_none() && self.overdue_reboot(site, now).is_none_or(|reboot| reboot.site != *site)
        };
        let mut ranks = BTreeMap::new();
        let due = |(id, known): (&ContainerId, &Container)| {
            let site = self.first_site(id).filter(|site| self.leader(id) == *id && is_well(site))?;
            let owners_ahead = *ranks.entry(site).or_insert_with(|| self.owners_ahead(owner, &site));
            let is_blocked =
                !self.allows(id, &site) || self.fleet_of(id).is_some_and(|fleet| !fleet.lets_return(self, id, &site));
            Some(DueReturn { container: *id, epoch: known.epoch, site, owners_ahead, is_blocked })
        };
        self.containers_of(owner).filter_map(due).collect()
    }

    fn owners_ahead(&self, owner: &SiteId, site: &SiteId) -> u64 {
        let owners = self.returning_to(site).filter_map(|id| Some(self.container(&id)?.owner));
        owners.filter(|other| other < owner).collect::<BTreeSet<_>>().len() as u64
    }
}
