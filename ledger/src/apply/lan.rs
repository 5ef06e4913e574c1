//! Keeps each LAN address unique on its LAN. Rules 5.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::constraints::Exclusion;
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::lan::LanAddress;
use godwit_protocol::{ContainerId, SiteId};

use crate::refusal::Refusal;
use crate::state::State;

impl State {
    /// A live container's LAN address.
    #[must_use]
    pub fn lan_address(&self, id: &ContainerId) -> Option<LanAddress> {
        LanAddress::of(self.container_attributes(id), self.rules())
    }

    /// All LAN addresses, by a scan of the containers.
    pub fn lan_addresses(&self) -> impl Iterator<Item = (ContainerId, LanAddress)> {
        self.extensions.containers.iter().filter_map(|(id, its)| Some((*id, LanAddress::of(its, self.rules())?)))
    }

    /// Checks that a new container's LAN address is free, and on a LAN of the site that registers it.
    pub(super) fn check_lan_address(&self, author: &SiteId, attributes: &Attributes) -> Result<(), Refusal> {
        let Some(wanted) = LanAddress::of(attributes, self.rules()) else { return Ok(()) };
        super::fleets::require(!attributes.has::<FleetSlot>(), "a fleet's member cannot have a LAN address")?;
        let taken =
            || self.lan_addresses().any(|(_, its)| its == wanted).then_some(Exclusion::LanAddressTaken(wanted.address));
        wanted.exclusion(&self.identity(author)).or_else(taken).map(Refusal::Excluded).map_or(Ok(()), Err)
    }
}
