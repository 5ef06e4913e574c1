//! The part of a site's report that says which published ports answer there.

use std::sync::Arc;

use godwit_containers::admission::PortRefusal;
use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, SiteId};
use serde::{Deserialize, Serialize};

use super::{StateTable, States};
use crate::ports::{PublishedPort, PublishedPorts};

/// The most ports in a report.
const PORTS_MAX: usize = 4096;

/// The size limit of a report's ports, in bytes. One takes under 128.
pub(super) const PORT_REPORT_MAX: usize = PORTS_MAX * 128;

/// The ports of a site, sorted by container. A site of 0.4.0 leaves out the open ports of its own containers.
pub(super) type PortReport = List<PortStatus, PORTS_MAX>;

/// A port at the reporting site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortStatus {
    pub container: ContainerId,
    /// A port that the site only forwards, because the container was there, has 0 as its port in the container.
    pub port: PublishedPort,
    /// The reason why it is closed; none if it is open.
    pub refusal: Option<PortRefusal>,
}

impl PortStatus {
    /// Whether the port is open, and more than a former site's forward.
    pub const fn is_kept(&self) -> bool {
        self.refusal.is_none() && self.port.port.container != 0
    }
}

impl States {
    /// Sets the ports of this site's next report. Of two statuses of a container's port the first counts.
    pub fn set_own_ports(&self, mut statuses: Vec<PortStatus>) {
        let key = |status: &PortStatus| (status.container, status.port.port.site, status.port.port.protocol);
        statuses.truncate(PORTS_MAX);
        statuses.sort_by_key(key);
        statuses.dedup_by_key(|status| key(status));
        self.own_ports.send_replace(Arc::new(List::first(statuses)));
    }
}

impl StateTable {
    /// The sites that report a port of a container.
    pub fn sites_with_ports_of(&self, id: &ContainerId) -> impl Iterator<Item = &SiteId> {
        let has_it = |ports: &PortReport| ports.binary_search_by_key(id, |status| status.container).is_ok();
        self.0.iter().filter(move |(_, report)| has_it(&report.ports)).map(|(site, _)| site)
    }

    /// The site, other than its owner, that has inherited the ports of a container whose home has left the mesh.
    pub fn heir_of(&self, id: &ContainerId, owner: &SiteId, published: &PublishedPorts) -> Option<SiteId> {
        let keeps =
            |site: &SiteId| self.ports_of(site, id).any(|status| status.is_kept() && published.stays(&status.port));
        self.sites_with_ports_of(id).copied().find(|site| site != owner && keeps(site))
    }

    /// The ports that a site reports.
    pub fn ports_at(&self, site: &SiteId) -> &[PortStatus] {
        self.0.get(site).map_or(&[], |report| &report.ports)
    }

    /// Those of one container.
    pub fn ports_of(&self, site: &SiteId, id: &ContainerId) -> impl Iterator<Item = &PortStatus> {
        let all = self.ports_at(site);
        all[all.partition_point(|status| status.container < *id)..].iter().take_while(|status| status.container == *id)
    }
}
