//! Reads the files in which releases up to 0.4.0 kept their ports. They are removed once the book is stored.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use godwit_dataplane::ports::Pool;
use godwit_protocol::{Address, ContainerId};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::claims::{Claim, key};
use super::ops::{PortOwners, Reason, Servers};
use crate::disk::read_json;
use crate::{Port, Protocol};

const WITHHELD: &str = "withheld";
const ENTRY_PORTS: &str = "entry-ports.json";
const FORMER_PORTS: &str = "former-ports.json";

#[derive(Default, Deserialize)]
struct WithheldPorts {
    taken: Vec<Port>,
}

#[derive(Deserialize)]
struct EntryPort {
    container: ContainerId,
    /// Unspecified for a fleet.
    address: Address,
    port: Port,
}

#[derive(Deserialize)]
struct FormerPort {
    container: ContainerId,
    address: Address,
    port: (Protocol, u16),
}

fn read<T: Default + DeserializeOwned>(file: &Path) -> T {
    let found =
        read_json(file).inspect_err(|cause| tracing::warn!(%cause, "ignoring an earlier release's file of ports"));
    found.ok().flatten().unwrap_or_default()
}

/// The ports that a container has had to do without since its takeover.
pub(super) fn taken_ports(state: &Path, container: ContainerId) -> Vec<Port> {
    read::<WithheldPorts>(&state.join(WITHHELD).join(container.to_string())).taken
}

/// The claims of the open entry ports, and of the containers that have left. `forwards` are those that the kernel has.
pub(super) fn claims(state: &Path, forwards: &[(Address, Port)], owners: &dyn PortOwners) -> Vec<Claim> {
    let claim = |holder, reason, address: Address, port, is_granted| {
        let servers =
            if address.0.is_unspecified() { Servers::Fleet(Pool::default()) } else { Servers::Container(address) };
        Claim { holder, reason, port, addresses: Vec::new(), servers, is_granted }
    };
    let entries = read::<Vec<EntryPort>>(&state.join(ENTRY_PORTS)).into_iter();
    let entries = entries.map(|it| claim(it.container, Reason::Wanted, it.address, it.port, true));
    // A claim also tells that the address of its forward has passed to another container.
    let former = read::<Vec<FormerPort>>(&state.join(FORMER_PORTS));
    let forwarded = forwards.iter().filter_map(|(address, port)| {
        let claimed = former.iter().find(|it| (it.address, it.port) == (*address, key(port)));
        let holder = claimed.map(|it| it.container).or_else(|| owners.container_at(*address))?;
        Some(claim(holder, Reason::Left, *address, *port, true))
    });
    let kept = former.iter().map(|it| {
        claim(
            it.container,
            Reason::Left,
            it.address,
            Port { site: it.port.1, container: 0, protocol: it.port.0 },
            false,
        )
    });
    let mut seen = HashSet::new();
    entries.chain(forwarded.chain(kept).filter(|claim| seen.insert(claim.key()))).collect()
}

pub(super) fn remove_files(state: &Path) {
    drop(godwit_os::disk::remove_tree(state.join(WITHHELD)));
    [ENTRY_PORTS, FORMER_PORTS].into_iter().for_each(|file| drop(fs::remove_file(state.join(file))));
}
