//! Makes this site the home of the ports of its containers whose home has left the mesh.
//!
//! The site that has such a container inherits its ports, unless another site reports that it has. They are open there already, so
//! no conflict arises, and nothing new is exposed. The ledger records no heir: it would need a signer that may revise the container.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use godwit_config::storage::layout::INHERITED_PORTS;
use godwit_config::storage::markers::Markers;
use godwit_containers::containers::port_book::WantedPort;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::ports::PublishedPorts;
use godwit_daemon_core::states::StateTable;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::operator::Home;
use tracing::{info, warn};

/// The containers whose ports this site has inherited.
pub(super) struct Inherited {
    markers: Markers,
    containers: BTreeSet<ContainerId>,
}

impl Inherited {
    pub fn open(data: &Path) -> Self {
        let markers = Markers(data.join(INHERITED_PORTS));
        Self { containers: markers.all(), markers }
    }

    pub fn has(&self, container: &ContainerId) -> bool {
        self.containers.contains(container)
    }

    /// Judges each of the `orphans` that rests at this site anew, because another heir's report may come late.
    pub fn follow(
        &mut self,
        context: &SiteContext,
        state: &State,
        table: &StateTable,
        orphans: &BTreeMap<ContainerId, Vec<WantedPort>>,
    ) {
        // Another operator's site keeps no port for a guest that has left.
        let is_own =
            |home: Home| context.has_operator_of(&home) || home.mandate.is_none() && context.own_operator().is_none();
        let is_heir = |id: &ContainerId| {
            if !state.container(id).is_some_and(|known| known.owner == context.me && known.open.is_none()) {
                return self.has(id);
            }
            let published = PublishedPorts::of(state, id).unwrap_or_default();
            state.home(id).is_some_and(is_own) && table.heir_of(id, &context.me, &published).is_none()
        };
        let with_ports = orphans.iter().filter(|(_, ports)| !ports.is_empty()).map(|(id, _)| *id);
        let containers: BTreeSet<_> = with_ports.filter(is_heir).collect();
        self.containers.difference(&containers).for_each(|container| self.markers.clear(container));
        for container in containers.difference(&self.containers) {
            info!(%container, "the home of a container's ports has left the mesh: this site keeps them");
            if let Err(error) = self.markers.set(container) {
                warn!(%container, %error, "cannot store that: after a restart the ports pass to the container's site");
            }
        }
        self.containers = containers;
    }
}
