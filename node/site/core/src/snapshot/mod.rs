//! The immutable snapshot of a site's ledger state, history and gossip, from which API reads are answered.

mod blocks;
mod constraints;
mod endings;
mod fleets;
pub mod jobs;
mod ports;
mod protection;
mod publish;
mod reboots;
pub mod vacancies;
pub mod views;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use endings::abridged_failures;
use godwit_api::caller::Caller;
use godwit_containers::Range;
use godwit_ledger::block::Height;
use godwit_ledger::state::State;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::capacity::{Capacity, Share};
use godwit_protocol::machine::Machine;
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::policy::Limits;
use godwit_protocol::policy::facts::SiteTraits;
use godwit_protocol::site::{Sighting, Use};
use godwit_protocol::{Address, Bytes, ClientId, ContainerId, MilliCpu, SiteId, Time};
pub use publish::{Publisher, Snapshots};

use super::failures::Forecasts;
use super::history::History;
use super::loop_core::Standing;

/// A site's view of the mesh at one moment. It shares its tables with the event loop, so it is cheap to make.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub me: SiteId,
    pub architecture: Text<16>,
    pub realm: Realm,
    pub range: Range,
    pub limits: Limits,
    /// The ledger state after the last block that is both in the block store and in `history`, with the pending changes.
    pub state: State,
    /// The oldest block in the store.
    pub base: Height,
    /// Whether the store has every block, verified, and keeps them.
    pub is_archive: bool,
    pub history: History,
    pub draining: bool,
    pub abstains: bool,
    /// Whether startup recovery has run, which waits until the local ledger has every block that the site has acted on.
    pub is_awake: bool,
    /// This site's containers that are frozen in a handoff, or still to be brought up after a takeover.
    pub frozen: Vec<ContainerId>,
    pub standing: Arc<Standing>,
    pub forecasts: Arc<Forecasts>,
    pub observed: Arc<Observed>,
}

/// Gossip and measurements, as of the loop's last tick.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    pub at: Time,
    /// This site's view of each member, including itself.
    pub sites: BTreeMap<SiteId, Peer>,
    /// The neighbours that this site has chosen; none in a small mesh.
    pub neighbours: Option<Vec<SiteId>>,
    /// The measured resource use of this site's running containers.
    pub usage: BTreeMap<ContainerId, Use>,
    pub clients: BTreeMap<ClientId, Sighting>,
    pub awake_because: BTreeMap<ContainerId, String>,
    pub commit_waits: BTreeMap<ContainerId, std::time::Duration>,
}

/// This site's view of one member.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// For the overview only: it may be seconds old. A decision asks the network endpoint.
    pub connected: bool,
    /// The member's gossiped capacity; `None` without recent gossip.
    pub resources: Option<Resources>,
    /// The attributes that the member last announced, however long ago.
    pub attributes: Option<Arc<Attributes>>,
    /// Whether `attributes` comes from a recent announcement.
    pub announces: bool,
    pub traits: Option<SiteTraits>,
    /// The member's machine by its last gossip, however old.
    pub machine: Option<Machine>,
    /// The measured round trip from this site.
    pub round_trip_us: Option<u32>,
    pub link_bytes_per_s: Option<u64>,
}

/// A [`Capacity`] without its long list of CPU features.
#[derive(Clone, Debug)]
pub struct Resources {
    pub architecture: Text<16>,
    pub at: Time,
    pub height: Height,
    pub address: Address,
    pub network: Text<64>,
    pub cpu: Share<MilliCpu>,
    pub memory: Share<Bytes>,
    pub gpu: Share<u16>,
    pub accepting: bool,
}

impl From<&Capacity> for Resources {
    fn from(capacity: &Capacity) -> Self {
        let &Capacity { at, height, address, cpu, memory, gpu, accepting, .. } = capacity;
        let (architecture, network) = (capacity.platform.architecture.clone(), capacity.network.clone());
        Self { architecture, at, height, address, network, cpu, memory, gpu, accepting }
    }
}

impl Snapshot {
    pub fn resources(&self, site: &SiteId) -> Option<&Resources> {
        self.observed.sites.get(site)?.resources.as_ref()
    }

    pub fn is_heard(&self, site: &SiteId) -> bool {
        *site == self.me || self.resources(site).is_some()
    }

    pub fn home(&self, container: &ContainerId) -> Option<Home> {
        self.state.container_attributes(container).get()
    }

    /// Whether a container's or profile's home site belongs to another operator.
    pub fn is_foreign(&self, home: &Home) -> bool {
        home.site != self.me && home.realm() != self.realm
    }

    /// Whether the ledger shows a member not to be of this site's operator.
    pub fn is_foreign_site(&self, site: &SiteId) -> bool {
        let its = self.state.operator_of(site).map(Realm::Operator);
        *site != self.me && self.state.records_operators() && its != Some(self.realm)
    }

    /// Whether the caller may see a container. Tenants cannot see containers that were removed from the mesh.
    pub fn shows(&self, caller: &Caller, container: &ContainerId) -> bool {
        caller.tenant.is_none()
            || self
                .home(container)
                .is_some_and(|home| caller.sees_tenant(home.tenant.as_ref().map(Text::as_str), self.is_foreign(&home)))
    }
}
