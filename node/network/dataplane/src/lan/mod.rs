//! Routes containers' LAN addresses, and has the host answer ARP for them with its own MAC address.
//!
//! The route of a LAN address follows that of its container's mesh address: to the bridge, into the packet buffer, or for a short
//! time to the next owner. Other sites have no route for it, and reach it as any machine on the LAN does. A proxy entry lets the
//! kernel answer ARP, also while this process is down.
//!
//! Invariant: the ledger alone never makes a host answer, because a rebooted site's may be outdated. The container's start does.
//! Invariant: a container's fence limits the host's ARP answers before the host gives the first.

mod defence;
mod firewall;
mod segment;
mod table;

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

pub use defence::probe;
pub(crate) use firewall::rules;
use godwit_oci::fence::limit_arp;
use godwit_oci::lan::{Assignment, MARKERS};
use godwit_options::NetworkOptions;
use godwit_os::uptime_ms;
use godwit_protocol::{Address, ContainerId};
use rtnetlink::packet_route::route::RouteType;
pub use segment::{Broadcasts, Segment};
pub use table::address_of;
pub(super) use table::mesh_address_of;
use table::{Claim, Entry, is_recent};
pub use table::{conflicts, forwarded, set_next_owner};
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

use super::netlink::{METRIC_DEVICE, METRIC_PERSISTENT, failed, host_route, index_of, set_arp_proxy};
use super::upkeep::Checked;
use super::{BRIDGE, BufferState, NextHop, Routes, arp, is_neighbour};
use crate::Error;

/// The interval at which an address's rules and routes are checked. A link that goes down or a reloaded firewall removes them.
const UPKEEP: Duration = Duration::from_secs(5);

/// Held while an entry is added or deleted, or its firewall rules change. It is taken before the lock of the routes.
static CHANGING: Mutex<()> = Mutex::const_new(());

/// The occasion on which a site sets up a container's LAN address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The container may still run elsewhere. The host answers once its route leads here.
    Preparation,
    /// The host answers at once, if the container's route leads here.
    Start,
    /// The host answers unless another machine does: a standby may have taken the sleeper over during a reboot.
    Sleep,
}

impl Routes {
    /// Takes on the LAN addresses of the previous process.
    pub fn adopt_lan_addresses(&self, run: &Path) {
        let markers = fs::read_dir(run.join(MARKERS)).into_iter().flatten().flatten();
        for entry in markers.filter_map(|marker| serde_json::from_slice::<Entry>(&fs::read(marker.path()).ok()?).ok()) {
            self.insert_lan_entry(Entry { segment: Segment::of(entry.lan.address), ..entry });
        }
    }

    fn insert_lan_entry(&self, entry: Entry) {
        let (address, container) = (entry.lan.address, entry.container);
        match table::insert(entry) {
            Some(former) if former.container != container => drop(fs::remove_file(former.marker())),
            Some(_) => {}
            None => drop(tokio::spawn(self.clone().keep_lan_address(address))),
        }
    }

    /// Sets up the host for a container's LAN address, if it has one. Idempotent.
    pub async fn add_lan_address(
        &self,
        run: &Path,
        (container, mesh_address): (ContainerId, Address),
        network: &NetworkOptions,
        occasion: Occasion,
    ) -> Result<(), Error> {
        let Some(address) = network.lan_address else { return Ok(()) };
        let (_turn, segment) = (CHANGING.lock().await, Segment::of(address));
        let known = table::get(address).filter(|known| known.removed_ms.is_none());
        if known.as_ref().is_some_and(|known| known.container != container && known.is_held()) {
            return Err(Error::Network(format!("another container at this site has the LAN address {address}")));
        }
        match &segment {
            Some(segment) => firewall::open(&self.firewall, segment, address, &mut Checked::default()).await?,
            // After a boot the interface may come later than the container.
            None => {
                tracing::warn!(%container, %address, "no interface is connected to the LAN of the container's address")
            }
        }
        if known.is_none_or(|known| known.container != container) {
            let _routes = self.buffer.lock().await;
            let routed = self.all().await?.into_iter().find(|(its, _)| *its == mesh_address);
            self.insert_lan_entry(Entry {
                lan: Assignment { address, gateway: self.range.gateway() },
                container,
                mesh_address,
                run: run.to_owned(),
                next_hop: routed.map_or(NextHop::Here, |(_, next_hop)| next_hop),
                claim: Claim::None,
                removed_ms: None,
                segment,
                rival: None,
                next_owner: None,
            });
            // Until the fence is in force, the lock keeps a new route from claiming the address.
            if let Err(error) = apply_lease(address).await {
                table::update(address, |entry| entry.removed_ms = Some(uptime_ms()));
                return Err(error);
            }
        }
        let claim = |entry: &mut Entry| match occasion {
            Occasion::Start if entry.next_hop == NextHop::Here => entry.hold(),
            Occasion::Sleep if !entry.is_held() => entry.claim = Claim::Probing,
            _ => {}
        };
        self.change_lan_entry(&*self.buffer.lock().await, address, claim).await
    }

    /// Stops answering for a removed container's LAN address. The rest stays while its packets may need forwarding.
    pub async fn remove_lan_address(&self, container: ContainerId) -> Result<(), Error> {
        let Some(address) = table::address_of_container(container) else { return Ok(()) };
        let remove = |entry: &mut Entry| {
            if entry.container == container {
                entry.release();
                entry.removed_ms.get_or_insert_with(uptime_ms);
            }
        };
        self.change_lan_entry(&*self.buffer.lock().await, address, remove).await
    }

    /// Lets a container's LAN address follow the new route of its mesh address.
    pub(super) async fn route_lan_address(
        &self,
        buffer: &BufferState,
        of: Address,
        next_hop: NextHop,
    ) -> Result<(), Error> {
        let Some(address) = address_of(of.0) else { return Ok(()) };
        let follow = |entry: &mut Entry| {
            entry.next_hop = next_hop;
            match next_hop {
                NextHop::Here => entry.hold(),
                NextHop::Tunnel => entry.release(),
                NextHop::Nowhere => {}
            }
        };
        self.change_lan_entry(buffer, address, follow).await
    }

    /// Changes an entry, and makes its marker, its routes and its proxy entry match.
    async fn change_lan_entry(
        &self,
        buffer: &BufferState,
        address: Ipv4Addr,
        change: impl FnOnce(&mut Entry),
    ) -> Result<(), Error> {
        let was_held = table::get(address).is_some_and(|entry| entry.is_held());
        let Some(entry) = table::update(address, change) else { return Ok(()) };
        let (saved, routed) = (entry.save(), self.set_lan_routes(buffer, &entry).await);
        if let Some(segment) = &entry.segment {
            set_arp_proxy(&self.handle, segment.index, address, entry.is_held()).await?;
        }
        if entry.is_held() && !was_held {
            defence::CLAIMED.notify_waiters();
        }
        saved.and(routed)
    }

    async fn set_lan_routes(&self, buffer: &BufferState, entry: &Entry) -> Result<(), Error> {
        let plain = |metric| host_route(Address(entry.lan.address), metric);
        // With this source the host's own connections go on when the container is at another site.
        let route = |metric| entry.segment.iter().fold(plain(metric), |route, segment| route.pref_source(segment.own));
        let lasting = match entry.next_hop {
            NextHop::Here if entry.is_held() => Some(
                route(METRIC_PERSISTENT).gateway(entry.mesh_address.0).output_interface(index_of(BRIDGE)?).onlink(),
            ),
            NextHop::Nowhere => Some(plain(METRIC_PERSISTENT).kind(RouteType::BlackHole)),
            NextHop::Tunnel if entry.is_forwarded() => {
                entry.next_owner.filter(|site| is_neighbour(*site)).map(|site| route(METRIC_PERSISTENT).gateway(site))
            }
            _ => None,
        };
        let holding = match (entry.next_hop, buffer) {
            (NextHop::Nowhere, BufferState::Here(hold)) => {
                hold.hold(entry.mesh_address.0);
                hold.index().ok().map(|device| route(METRIC_DEVICE).output_interface(device))
            }
            _ => None,
        };
        // A route is added before the other is removed, and the blackhole only behind the buffer, so that no packet is lost.
        let mut changes = [(METRIC_DEVICE, holding), (METRIC_PERSISTENT, lasting)];
        if changes[0].1.is_none() {
            changes.reverse();
        }
        for (metric, route) in changes {
            let changed = match route {
                Some(route) => self.replace(route).await,
                None => self.remove(plain(metric)).await,
            };
            changed.map_err(failed(format!("route the LAN address {}", entry.lan.address)))?;
        }
        Ok(())
    }

    /// Keeps an address in working order, and deletes its entry some time after its container's removal.
    async fn keep_lan_address(self, address: Ipv4Addr) {
        let (mut defender, mut rules, mut has_failed) = (None, Checked::default(), false);
        loop {
            match self.renew_lan_address(address, &mut defender, &mut rules).await {
                Ok(false) => return,
                Ok(true) => has_failed = false,
                Err(_) if std::mem::replace(&mut has_failed, true) => {}
                Err(error) => tracing::warn!(%address, %error, "cannot maintain a container's LAN address"),
            }
            tokio::time::sleep(UPKEEP).await;
        }
    }

    /// Returns whether the entry still exists. `defender` is the task that speaks ARP for it, with its segment.
    async fn renew_lan_address(
        &self,
        address: Ipv4Addr,
        defender: &mut Option<(Segment, AbortOnDropHandle<()>)>,
        rules: &mut Checked,
    ) -> Result<bool, Error> {
        let (turn, segment) = (CHANGING.lock().await, Segment::of(address));
        let Some(entry) = table::get(address) else { return Ok(false) };
        if entry.removed_ms.is_some_and(|since_ms| !is_recent(since_ms)) {
            return self.delete_lan_entry(entry).await.map(|()| false);
        }
        if entry.is_held() && !entry.may_announce() {
            // No renewal restores a closed fence after a flush of the host's firewall.
            apply_lease(address).await?;
        }
        defender.take_if(|(its, _)| Some(&*its) != segment.as_ref());
        if let Some(former) = entry.segment.filter(|its| Some(its) != segment.as_ref()) {
            table::update(address, |entry| entry.segment = None);
            set_arp_proxy(&self.handle, former.index, address, false).await?;
        }
        let Some(segment) = segment else { return Ok(true) };
        if defender.is_none() {
            let socket = segment.open(arp::ETHERTYPE).map_err(failed("listen to ARP on the LAN"))?;
            let task = tokio::spawn(defence::defend(socket, segment.clone(), address));
            *defender = Some((segment.clone(), AbortOnDropHandle::new(task)));
            *rules = Checked::default();
        }
        let opened = firewall::open(&self.firewall, &segment, address, rules).await;
        drop(turn);
        let probed = match entry.claim {
            Claim::Probing => Some(probe(&segment, address).await.map_err(failed("probe the LAN"))?),
            _ => None,
        };
        let renew = |entry: &mut Entry| {
            entry.segment = Some(segment);
            if let Some(rival) = probed.filter(|_| entry.claim == Claim::Probing) {
                entry.rival = rival.map(|mac| (mac, uptime_ms()));
                if entry.rival.is_none() {
                    entry.hold();
                }
            }
        };
        self.change_lan_entry(&*self.buffer.lock().await, address, renew).await.and(opened).map(|()| true)
    }

    async fn delete_lan_entry(&self, entry: Entry) -> Result<(), Error> {
        let address = entry.lan.address;
        firewall::close(&self.firewall, address).await?;
        // This fails on a kernel without ARP tables, which has no fence to remove.
        drop(tokio::task::spawn_blocking(move || limit_arp(address, None)).await);
        let buffer = self.buffer.lock().await;
        self.change_lan_entry(&buffer, address, |entry| entry.next_hop = NextHop::Here).await?;
        table::remove(address);
        drop(fs::remove_file(entry.marker()));
        Ok(())
    }
}

/// Makes the host's ARP answers for a container's LAN address end with its fence's marker, if it has such an address.
pub async fn fence(container: ContainerId) -> Result<(), Error> {
    let Some(address) = table::address_of_container(container) else { return Ok(()) };
    apply_lease(address).await
}

/// Limits the host's ARP answers again after a flush of its firewall, without waiting for the leases' next renewals.
pub(crate) async fn restore_fences() {
    for address in table::fenced() {
        if let Err(error) = apply_lease(address).await {
            tracing::warn!(%address, %error, "cannot restore the fence of a LAN address");
        }
    }
}

async fn apply_lease(address: Ipv4Addr) -> Result<(), Error> {
    /// Keeps an older lease from replacing a newer one.
    static APPLYING: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    tokio::task::spawn_blocking(move || {
        let _turn = APPLYING.lock();
        let lease = table::get(address).and_then(|entry| entry.lease());
        limit_arp(address, lease).map_err(failed(format!("set the ARP rules of {address} (CONFIG_NF_TABLES_ARP)")))
    })
    .await?
}

/// A mesh address and the LAN address that goes with it, as elements of an nftables set.
pub(super) fn nft_elements(mesh_address: Ipv4Addr) -> String {
    address_of(mesh_address).map_or_else(|| mesh_address.to_string(), |address| format!("{mesh_address}, {address}"))
}
