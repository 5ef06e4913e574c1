//! Tells the runtime whose containers it has, so that it keeps each published port for its tenant.

use godwit_config::storage::markers::Markers;
use godwit_containers::containers::{PortOwner, PortOwners};
use godwit_containers::{Port, Protocol};
use godwit_dataplane::zone::Zone;
use godwit_ledger::state::State;
use godwit_protocol::{Address, ContainerId, SiteId};
use tokio::sync::watch;

use super::{tenants, zones};

/// Answers from the ledger, and for a container that is being deployed or removed from its marker.
pub struct LedgerPortOwners {
    pub me: SiteId,
    pub ledger: watch::Receiver<State>,
    pub unsettled: Markers,
    /// The UDP port for vehicles, which the site binds only once the mesh has one.
    pub access_port: Option<u16>,
}

impl std::fmt::Debug for LedgerPortOwners {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LedgerPortOwners").finish_non_exhaustive()
    }
}

impl PortOwners for LedgerPortOwners {
    fn owner(&self, container: ContainerId) -> PortOwner {
        // The marker is read first, because it is removed after the registration.
        let noted = self.unsettled.note(&container).and_then(|note| tenants::parse_note(&note));
        let state = self.ledger.borrow();
        let member = state.fleet(&godwit_protocol::FleetId(container.0)).and_then(|fleet| fleet.members.keys().next());
        let container = member.copied().unwrap_or(container);
        let is_new = state.container(&container).is_none();
        let zone = if is_new {
            noted.map_or(Zone::Homeless, |(_, zone)| zone)
        } else {
            zones::zone(&state, state.container_attributes(&container))
        };
        let is_sites_own = !zone.is_tenant() && state.home(&container).is_none_or(|home| home.site == self.me);
        PortOwner { zone, is_sites_own, is_new }
    }

    fn container_at(&self, address: Address) -> Option<ContainerId> {
        self.ledger.borrow().container_at(&address)
    }

    fn is_godwits(&self, port: &Port) -> bool {
        port.site == godwit_dns::PORT || (port.protocol == Protocol::Udp && Some(port.site) == self.access_port)
    }
}
