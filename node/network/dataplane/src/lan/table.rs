//! The LAN addresses of the containers that are at this site, arrive here or have just left.
//!
//! The table describes the kernel's state, so the process has only one. Each entry is also a marker in the run directory, which
//! outlasts the process as that state does.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use godwit_oci::fence::{self, Deadline};
use godwit_oci::lan::{Assignment, MARKERS};
use godwit_os::file::{self, WriteOptions};
use godwit_os::uptime_ms;
use godwit_protocol::{Address, ContainerId};
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize};

use super::segment::Segment;
use crate::Error;
use crate::NextHop;

/// The time for which a new owner announces an address, and the former one forwards its packets.
pub(super) const HANDOVER_MS: u64 = 10_000;

/// The time for which a conflict is reported after the other machine was last heard.
const CONFLICT_SHOWN_MS: u64 = 150_000;

static ENTRIES: Mutex<BTreeMap<Ipv4Addr, Entry>> = Mutex::new(BTreeMap::new());

/// Whether this host answers ARP for an address. Times are those of [`uptime_ms`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Claim {
    None,
    /// The host will answer once a probe has shown that no other machine does.
    Probing,
    Held {
        since_ms: u64,
    },
    Released {
        since_ms: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub lan: Assignment,
    pub container: ContainerId,
    pub mesh_address: Address,
    /// The site's run directory.
    pub run: PathBuf,
    /// The next hop of the mesh address.
    #[serde(deserialize_with = "next_hop_or_tunnel")]
    pub next_hop: NextHop,
    pub claim: Claim,
    /// The time at which the engine removed the container.
    pub removed_ms: Option<u64>,
    /// The segment on which the address was last found.
    #[serde(skip)]
    pub segment: Option<Segment>,
    /// The MAC address of another machine that uses the address, and when that was last heard.
    #[serde(skip)]
    pub rival: Option<(String, u64)>,
    /// The host address of the site to which the container has moved. Packets that still come here go on to it over the LAN.
    #[serde(default)]
    pub next_owner: Option<Ipv4Addr>,
}

/// A marker of 0.4.0 may name a direct route.
fn next_hop_or_tunnel<'de, D: Deserializer<'de>>(from: D) -> Result<NextHop, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(from)?).unwrap_or(NextHop::Tunnel))
}

impl Entry {
    pub fn marker(&self) -> PathBuf {
        self.run.join(MARKERS).join(self.container.to_string())
    }

    pub fn save(&self) -> Result<(), Error> {
        let directory = self.run.join(MARKERS);
        fs::create_dir_all(&directory).map_err(Error::io("create", &directory))?;
        let (marker, json) = (self.marker(), serde_json::to_vec(self).map_err(std::io::Error::from));
        json.and_then(|json| file::write(&marker, json, WriteOptions::ATOMIC)).map_err(Error::io("write", &marker))
    }

    pub fn lease(&self) -> Option<Deadline> {
        Deadline::read(&self.run.join(fence::MARKERS).join(self.container.to_string()))
    }

    pub const fn is_held(&self) -> bool {
        matches!(self.claim, Claim::Held { .. })
    }

    /// Whether this process may say on the LAN that the host has the address. Its frames bypass the kernel's fence.
    pub fn may_announce(&self) -> bool {
        self.is_held() && !self.lease().is_some_and(Deadline::has_passed)
    }

    pub fn is_forwarded(&self) -> bool {
        self.next_hop != NextHop::Here && matches!(self.claim, Claim::Released { since_ms } if is_recent(since_ms))
    }

    pub fn hold(&mut self) {
        if !self.is_held() && self.removed_ms.is_none() {
            self.claim = Claim::Held { since_ms: uptime_ms() };
        }
    }

    pub fn release(&mut self) {
        self.claim = match self.claim {
            Claim::Held { .. } => Claim::Released { since_ms: uptime_ms() },
            Claim::Probing => Claim::None,
            other => other,
        };
    }
}

/// Whether a handover that began at this time still lasts.
pub(super) fn is_recent(since_ms: u64) -> bool {
    uptime_ms() < since_ms + HANDOVER_MS
}

pub(super) fn get(address: Ipv4Addr) -> Option<Entry> {
    ENTRIES.lock().get(&address).cloned()
}

/// Returns the entry that it has replaced.
pub(super) fn insert(entry: Entry) -> Option<Entry> {
    ENTRIES.lock().insert(entry.lan.address, entry)
}

/// Changes an entry in memory, and returns the result.
pub(super) fn update(address: Ipv4Addr, change: impl FnOnce(&mut Entry)) -> Option<Entry> {
    let mut entries = ENTRIES.lock();
    let entry = entries.get_mut(&address)?;
    change(entry);
    Some(entry.clone())
}

pub(super) fn remove(address: Ipv4Addr) {
    ENTRIES.lock().remove(&address);
}

/// The addresses whose containers have a lease.
pub(super) fn fenced() -> Vec<Ipv4Addr> {
    let entries: Vec<_> = ENTRIES.lock().values().cloned().collect();
    entries.iter().filter(|entry| entry.lease().is_some()).map(|entry| entry.lan.address).collect()
}

pub(super) fn address_of_container(container: ContainerId) -> Option<Ipv4Addr> {
    ENTRIES.lock().values().find(|entry| entry.container == container).map(|entry| entry.lan.address)
}

/// The LAN address that goes with a mesh address. A removed container's counts until a successor has its mesh address.
pub fn address_of(mesh_address: Ipv4Addr) -> Option<Ipv4Addr> {
    let entries = ENTRIES.lock();
    let found = entries.values().filter(|entry| entry.mesh_address.0 == mesh_address);
    found.min_by_key(|entry| entry.removed_ms).map(|entry| entry.lan.address)
}

/// The mesh address that goes with a LAN address.
pub(crate) fn mesh_address_of(address: Ipv4Addr) -> Option<Ipv4Addr> {
    ENTRIES.lock().get(&address).map(|entry| entry.mesh_address.0)
}

/// Notes the host address of the site that has a container now. Precedes the change of the container's route.
pub fn set_next_owner(mesh_address: Address, site: Option<Ipv4Addr>) {
    let mut entries = ENTRIES.lock();
    entries.values_mut().filter(|entry| entry.mesh_address == mesh_address).for_each(|entry| entry.next_owner = site);
}

/// The mesh addresses of the containers that have left, and for whose LAN addresses this site still forwards.
pub fn forwarded() -> Vec<Address> {
    ENTRIES.lock().values().filter(|entry| entry.is_forwarded()).map(|entry| entry.mesh_address).collect()
}

/// The LAN addresses of local containers that another machine uses too, each with that machine's MAC address.
pub fn conflicts() -> BTreeMap<Ipv4Addr, String> {
    let conflict = |entry: &Entry| {
        let (mac, _) = entry.rival.clone().filter(|(_, heard_ms)| uptime_ms() < heard_ms + CONFLICT_SHOWN_MS)?;
        (entry.is_held() || entry.claim == Claim::Probing).then_some((entry.lan.address, mac))
    };
    ENTRIES.lock().values().filter_map(conflict).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_marker_with_a_direct_route_opens() {
        assert_eq!(next_hop_or_tunnel(json!({ "via": "192.0.2.2" })).unwrap(), NextHop::Tunnel);
        assert_eq!(next_hop_or_tunnel(json!("here")).unwrap(), NextHop::Here);
    }
}
