//! The site's interface to its book of ports, and the book's questions to the ledger.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use godwit_dataplane::ports::Pool;
use godwit_dataplane::zone::Zone;
use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};

use crate::admission::PortRefusal;
use crate::{Answer, Port};

/// Opens the home and entry ports of this site, and says who holds each host port.
///
/// The calls read the ledger through [`PortOwners`], so the caller must hold no borrow of it.
pub trait PortOps: Send + Sync {
    /// Replaces the home and entry ports. One that is taken waits, and opens by itself once it is free. Needs the
    /// engine. A new site leads no port to a container before its first call.
    fn set_wanted_ports(&self, wanted: WantedPorts) -> Answer<'_, ()>;

    /// Each container's ports at this site, open or waiting.
    fn booked_ports(&self) -> Vec<BookedPort>;

    /// The obstacle that a container would meet if it came here with this port now. `addresses` are as in [`WantedPort`]. A
    /// container that the ledger does not have counts as a new deployment of this site.
    fn port_conflict(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict>;
}

/// The ledger's facts that the book depends on.
pub trait PortOwners: Send + Sync {
    fn owner(&self, container: ContainerId) -> PortOwner;

    /// Whether the ledger has this container, or the fleet that it stands for.
    fn is_registered(&self, holder: ContainerId) -> bool;

    /// Whether the revision in force may publish this port at these addresses of its owner; none means all. Its port in the
    /// container is 0 if that is unknown.
    fn publishes(&self, container: ContainerId, port: &Port, addresses: &[IpAddr]) -> bool;

    /// The registered container with this address.
    fn container_at(&self, address: Address) -> Option<ContainerId>;

    /// Whether Godwit needs the port, although it may not have bound it yet.
    fn is_godwits(&self, port: &Port) -> bool;
}

/// The owner of a container.
pub struct PortOwner {
    /// The container's name; none if it is not registered yet.
    pub name: Option<String>,
    pub zone: Zone,
    /// Whether this site is its home, and it has no tenant.
    pub is_sites_own: bool,
}

/// The ports that the ledger places at this site, wherever their containers run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedPorts {
    /// Of several that wait for one port, the first gets it.
    pub ports: Vec<WantedPort>,
    pub substitutes: Vec<Substitute>,
    /// This site's address.
    pub source: Ipv4Addr,
    /// The addresses of all sites.
    pub hosts: BTreeSet<IpAddr>,
}

/// A home or entry port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedPort {
    /// A container, or a fleet's `port_holder`.
    pub holder: ContainerId,
    pub port: Port,
    /// The site's addresses that the port is limited to; empty for all.
    pub addresses: Vec<IpAddr>,
    pub servers: Servers,
}

/// The end to which a port leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Servers {
    Container(Address),
    Fleet(Pool),
}

/// A container that gets the new connections to all ports of another, during a start-first update.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Substitute {
    pub of: ContainerId,
    pub container: ContainerId,
    pub address: Address,
}

/// The reason why a container has a port of this site. Of several reasons the first counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The engine has the container: running, stopped, asleep or arriving.
    Here,
    /// This site is its home, or one of its entry sites.
    Wanted,
    /// This site may take it over. The port leads nowhere.
    Standby,
    /// It has left this site.
    Left,
}

/// A line of the book.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BookedPort {
    pub holder: ContainerId,
    pub port: Port,
    pub addresses: Vec<IpAddr>,
    pub reason: Reason,
    /// What it waits for; none if it has the port.
    pub conflict: Option<PortConflict>,
}

/// What keeps a container from a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PortConflict {
    Container {
        holder: ContainerId,
        reason: Reason,
    },
    HostProgram,
    /// Godwit needs the port, and leaves it only to the site's own containers.
    Godwit,
    /// The port cannot be bound or led on, as at an address that the site lacks. The text says why.
    Failed(String),
}

impl PortConflict {
    /// The form in which sites report it.
    pub const fn refusal(&self) -> PortRefusal {
        match self {
            Self::Container { .. } => PortRefusal::OtherContainer,
            Self::HostProgram => PortRefusal::HostProgram,
            Self::Godwit => PortRefusal::Taken,
            Self::Failed(_) => PortRefusal::Failed,
        }
    }
}
