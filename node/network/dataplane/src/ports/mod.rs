//! The table of this site's ports: each row leads a port of the host to a container, wherever that runs.
//!
//! A connection is translated by DNAT, and then follows the container's route. So the port of a local, a sleeping and a departed
//! container and an entry port are the same kind of row, and a move changes no row. The container sees the client's address, unless
//! its replies could then bypass this site: a client that is a site's host or a container gets this site's address as its source.
//!
//! Invariant: the site that has translated a connection keeps its conntrack entry, until the connection ends or its row goes.
//! Non-goal: IPv6. The [relay](crate::relay) serves the same rows there.

pub mod flows;
mod private_bridges;
pub mod released;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};

use crate::{Error, Firewall, Protocol};

const SECTION: &str = "godwit-ports";

/// All ports that answer at this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortTable {
    /// If two rows have the same port at the same address, the first has it.
    pub rows: Vec<Row>,
    /// This site's address. It need not be one of the host's.
    pub site: Ipv4Addr,
    /// The addresses of all sites.
    pub sites: BTreeSet<IpAddr>,
    /// The containers that are stopped here. Their new connections are refused at once, also those from other sites.
    pub refused: BTreeSet<Ipv4Addr>,
    /// The ports that Docker binds for a container of 0.4.0, over IPv6 too. The relay leaves them alone.
    pub engine_bound: BTreeSet<(Protocol, u16)>,
    /// Those of them whose clients on loopback stay with Docker's proxy. The rules for loopback would reset its open connections.
    pub proxied: BTreeSet<(Protocol, u16)>,
}

/// One port of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub protocol: Protocol,
    /// The site's port.
    pub port: u16,
    /// The host's addresses to which the port is limited. Empty stands for all, loopback too.
    pub addresses: Vec<IpAddr>,
    pub pool: Pool,
}

/// A port in a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Server {
    pub container: ContainerId,
    pub address: Address,
    pub port: u16,
}

/// The servers behind a port: one container, the members of a fleet, or a container and its substitute in an update.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Those that may have connections.
    pub members: Vec<Server>,
    /// Those that keep their UDP flows.
    pub serving: Vec<Server>,
    /// Those that get new connections.
    pub chosen: Vec<Server>,
}

impl Default for PortTable {
    fn default() -> Self {
        Self {
            rows: Vec::new(),
            site: Ipv4Addr::UNSPECIFIED,
            sites: BTreeSet::new(),
            refused: BTreeSet::new(),
            engine_bound: BTreeSet::new(),
            proxied: BTreeSet::new(),
        }
    }
}

impl Firewall {
    /// Replaces the site's ports. Open connections keep their servers, until [`flows::end_outdated`].
    ///
    /// # Errors
    /// [`Error::Network`] if the kernel refuses the rules.
    pub async fn set_ports(&self, ports: PortTable) -> Result<(), Error> {
        if self.site_of_ports() != Some(ports.site)
            && let Some(bridges) = private_bridges::lan_bridges(ports.site).await
        {
            self.note(|wanted| wanted.lan_bridges = bridges);
        }
        let updated = self.update(SECTION, |wanted| wanted.ports = Some(ports.clone())).await;
        if let Some(relay) = self.relay() {
            relay.set(&ports).await;
        }
        updated
    }

    /// Ends the UDP flows that have begun while the rules were missing, and would go on past the containers.
    pub(crate) async fn end_untranslated_flows(&self) {
        let mut rows = Vec::new();
        self.note(|wanted| rows.extend(wanted.ports.iter().flat_map(|ports| ports.rows.iter().cloned())));
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || flows::end_outdated(&[], &rows)).await {
            tracing::warn!(%error, "cannot delete conntrack entries: clients of a UDP port may get no answer");
        }
    }
}

impl Row {
    /// The IPv4 addresses at which the port answers. `None` stands for all.
    fn ipv4_addresses(&self) -> Vec<Option<Ipv4Addr>> {
        let four = |address: &IpAddr| match address {
            IpAddr::V4(four) => Some(Some(*four).filter(|it| !it.is_unspecified())),
            IpAddr::V6(_) => None,
        };
        if self.addresses.is_empty() { vec![None] } else { self.addresses.iter().filter_map(four).collect() }
    }
}

impl Server {
    pub fn endpoint(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address.0, self.port)
    }
}

impl From<Server> for Pool {
    fn from(server: Server) -> Self {
        Self { members: vec![server], serving: vec![server], chosen: vec![server] }
    }
}
