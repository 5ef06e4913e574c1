//! Tells the runtime whose containers it has, so that it keeps each published port for its tenant.

use std::net::IpAddr;

use godwit_config::storage::markers::Markers;
use godwit_containers::containers::port_book::{PortOwner, PortOwners};
use godwit_containers::{Port, Protocol};
use godwit_daemon_core::ports::PublishedPorts;
use godwit_daemon_routing::{tenants, zones};
use godwit_dataplane::zone::Zone;
use godwit_ledger::state::State;
use godwit_protocol::{Address, ContainerId, FleetId, SiteId};
use tokio::sync::watch;

/// Answers from the ledger, and for a container that is being deployed or removed from its marker.
pub(super) struct LedgerPortOwners {
    pub me: SiteId,
    pub ledger: watch::Receiver<State>,
    pub unsettled: Markers,
    /// The UDP port for vehicles, which the site binds only once the mesh has one.
    pub access_port: Option<u16>,
}

impl PortOwners for LedgerPortOwners {
    fn owner(&self, container: ContainerId) -> PortOwner {
        // The marker is read first, because it is removed after the registration.
        let noted = self.unsettled.note(&container).and_then(|note| tenants::parse_note(&note));
        let state = self.ledger.borrow();
        let member = state.fleet(&FleetId(container.0)).and_then(|fleet| fleet.members.keys().next());
        let container = member.copied().unwrap_or(container);
        let name = state.container(&container).map(|known| known.register.name.to_string());
        let zone = if name.is_none() {
            noted.map_or(Zone::Homeless, |(_, zone)| zone)
        } else {
            zones::zone(&state, state.container_attributes(&container))
        };
        let is_sites_own = !zone.is_tenant() && state.home(&container).is_none_or(|home| home.site == self.me);
        PortOwner { name, zone, is_sites_own }
    }

    fn is_registered(&self, holder: ContainerId) -> bool {
        let state = self.ledger.borrow();
        state.container(&holder).is_some() || state.fleet(&FleetId(holder.0)).is_some()
    }

    fn publishes(&self, container: ContainerId, port: &Port, addresses: &[IpAddr]) -> bool {
        let state = self.ledger.borrow();
        // A first revision may lack the attribute, and have ports all the same.
        let Some(published) = PublishedPorts::of(&state, &container) else { return state.revision(&container) == 1 };
        published.covers(port, addresses)
    }

    fn container_at(&self, address: Address) -> Option<ContainerId> {
        self.ledger.borrow().container_at(&address)
    }

    fn is_godwits(&self, port: &Port) -> bool {
        port.site == godwit_dns::PORT || (port.protocol == Protocol::Udp && Some(port.site) == self.access_port)
    }
}
