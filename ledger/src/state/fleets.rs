//! Looks up fleets, their members and their addresses in the state. Rules 4.

use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::record::client::EnrolledBy;
use godwit_protocol::version::FLEET_RULES;
use godwit_protocol::{Address, ClientId, ContainerId, FleetId, OperatorId, SiteId};

use super::State;
use crate::fleet::{Fleet, SpareAddress};

impl State {
    /// All fleets, sorted by id.
    pub fn fleets(&self) -> impl Iterator<Item = &Fleet> {
        self.extensions.fleets.iter().map(|(_, fleet)| fleet)
    }

    /// A fleet.
    #[must_use]
    pub fn fleet(&self, id: &FleetId) -> Option<&Fleet> {
        self.extensions.fleets.get(id)
    }

    /// The fleet that has a name in the scope of `home`.
    #[must_use]
    pub fn fleet_named(&self, home: &Home, name: &str) -> Option<&Fleet> {
        let is_kin = |its: &Home| (its.realm(), &its.tenant) == (home.realm(), &home.tenant);
        self.fleets().find(|fleet| fleet.name.as_str() == name && is_kin(fleet.home()))
    }

    /// The fleet of which a container is a member.
    #[must_use]
    pub fn fleet_of(&self, id: &ContainerId) -> Option<&Fleet> {
        let FleetSlot { fleet, .. } = self.container_attributes(id).get()?;
        self.fleet(&fleet).filter(|fleet| fleet.members.contains_key(id))
    }

    /// The fleet's revision that a member has in force, perhaps on trial.
    #[must_use]
    pub fn fleet_revision(&self, id: &ContainerId) -> Option<u32> {
        self.container_attributes(id).get().map(|its: FleetSlot| its.revision)
    }

    /// Whether a site may define fleets: it commands for an operator.
    #[must_use]
    pub fn may_define_fleets(&self, site: &SiteId) -> bool {
        self.is_eligible(site) && self.commands_for(site).is_some()
    }

    /// Whether a site may change a fleet.
    #[must_use]
    pub fn commands_fleet(&self, site: &SiteId, fleet: &Fleet) -> bool {
        self.is_eligible(site) && self.commands_for(site).map(Realm::Operator) == Some(fleet.home().realm())
    }

    /// Whether a site may be given a fleet's specification and image.
    #[must_use]
    pub fn may_read_fleet(&self, site: &SiteId, fleet: &Fleet) -> bool {
        fleet.allows(self, site) || self.commands_fleet(site, fleet)
    }

    /// A client's operator: that of the site which has enrolled it, or the one that this had then.
    #[must_use]
    pub fn operator_of_client(&self, client: &ClientId) -> Option<OperatorId> {
        let known = self.client(client)?;
        self.operator_of(&known.home).or_else(|| known.attributes.get().map(|EnrolledBy(operator)| operator))
    }

    /// Whether a site may change the name and the labels of an enrolled client.
    #[must_use]
    pub fn may_relabel(&self, site: &SiteId, client: &ClientId) -> bool {
        let commands = self.commands_for(site).is_some_and(|its| Some(its) == self.operator_of_client(client));
        self.rules() >= FLEET_RULES && self.client(client).is_some_and(|known| known.home == *site || commands)
    }

    /// The entry by which a fleet keeps a former member's address.
    #[must_use]
    pub fn spare_at(&self, address: &Address) -> Option<&SpareAddress> {
        self.fleets().flat_map(|fleet| &fleet.spares).find(|spare| spare.address == *address)
    }
}
