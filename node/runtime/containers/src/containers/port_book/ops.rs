//! The site's interface to its book of ports.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use godwit_protocol::{Address, ContainerId};
use serde::{Deserialize, Serialize};

use crate::admission::PortRefusal;
use crate::{Answer, Port};

/// Opens the home and entry ports of this site, and says who holds each host port. None of it needs the engine.
pub trait PortOps: Send + Sync {
    /// Replaces the home and entry ports. One that is taken waits, and opens by itself once it is free.
    fn set_wanted_ports(&self, wanted: WantedPorts) -> Answer<'_, ()>;

    /// Each container's ports at this site, open or waiting.
    fn booked_ports(&self) -> Vec<BookedPort>;

    /// The obstacle that a container would meet if it came here with this port now. `addresses` are as in [`WantedPort`]. A
    /// container that the ledger does not have counts as a new deployment of this site.
    fn port_conflict(&self, container: ContainerId, port: Port, addresses: &[IpAddr]) -> Option<PortConflict>;
}

/// The ports that the ledger places at this site, wherever their containers run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedPorts {
    /// Of several that wait for one port, the first gets it.
    pub ports: Vec<WantedPort>,
    /// This site's address.
    pub source: Ipv4Addr,
    /// The addresses of all sites.
    pub hosts: BTreeSet<Ipv4Addr>,
}

/// A home or entry port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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

/// The members of a fleet behind one port, each with its address and its own port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Those that may have connections.
    pub members: Vec<SocketAddrV4>,
    /// Those that keep their UDP flows.
    pub serving: Vec<SocketAddrV4>,
    /// Those that get new connections.
    pub chosen: Vec<SocketAddrV4>,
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
