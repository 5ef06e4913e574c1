//! Gives a container's network namespace its LAN address, and makes that the source of all that leaves the mesh.
//!
//! The address is part of an [endpoint](crate::endpoint). A container that is still on Docker's network has none, so this runtime
//! applies the marker `RUN/lan-addresses/ID` at `start`, when Docker has created the interface.

use std::net::Ipv4Addr;
use std::path::Path;
use std::{fs, io};

use godwit_os::namespace::in_namespace;
use nix::net::if_::if_nametoindex;
use rtnetlink::{AddressMessageBuilder, RouteMessageBuilder};
use serde::{Deserialize, Serialize};

use crate::endpoint::INTERFACE;
use crate::hook;
use crate::netlink::{set_address, set_route};

/// The directory of the markers, in the site's run directory.
pub const MARKERS: &str = "lan-addresses";

/// The fields of a marker that concern the container's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The container's LAN address.
    pub address: Ipv4Addr,
    /// The next hop of its default route.
    pub gateway: Ipv4Addr,
}

impl Assignment {
    /// Configures this thread's network namespace. Idempotent.
    pub(crate) fn apply_here(self) -> io::Result<()> {
        let index = if_nametoindex(INTERFACE)?;
        set_address(AddressMessageBuilder::<Ipv4Addr>::new().ifindex(index).address(self.address, 32).build())?;
        set_route(RouteMessageBuilder::<Ipv4Addr>::new_static().gateway(self.gateway).pref_source(self.address).build())
    }
}

/// Applies the marker of the container with this handoff directory, if it has one.
pub(crate) fn apply_marker(handoff: &Path, pid: u32) -> io::Result<()> {
    let Some(marker) = handoff.file_name().and_then(|id| hook::marker(handoff, MARKERS, id)) else { return Ok(()) };
    let assignment: Assignment = match fs::read(marker) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        json => serde_json::from_slice(&json?)?,
    };
    in_namespace(pid, "net", move || assignment.apply_here())
}
