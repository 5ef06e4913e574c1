//! Reserves a site's [devices](crate::device), and decides whether and in which way a container can move to those of a site.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use super::Site;
use crate::attributes::Attributes;
use crate::bounded::{List, Text};
use crate::capacity::Capacity;
use crate::cluster::PodHome;
use crate::device::{
    BidDevices, Device, DeviceNeeds, DeviceUser, GPU, Hooked, MoveWay, OfferedDevices, Portion, SiteDevices,
};
use crate::handoff::Open;
use crate::id::{ContainerId, SiteId};
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::units::{Bytes, PerMille};

/// The size of an announcement up to which it lists devices. The rest is for the summary of a large mesh.
const ANNOUNCED_BYTES: usize = 1_400;

impl Site {
    fn device_needs(&self, member: &ContainerId) -> DeviceNeeds {
        let gpus = self.containers.get(member).map_or(0, |known| known.register.profile.gpu);
        DeviceNeeds::of(self.container_attributes(member), gpus)
    }

    pub(super) fn device_user(&self, member: &ContainerId) -> Option<&DeviceUser> {
        self.placement.devices.as_ref()?.users.get(member)
    }

    /// The GPUs that a container has to itself.
    pub(super) fn whole_gpus(&self, member: &ContainerId) -> u16 {
        let gpus = self.containers.get(member).map_or(0, |known| known.register.profile.gpu);
        if gpus > 0 && self.device_needs(member).portion.is_some() { 0 } else { gpus }
    }

    /// This site's devices, with the reservations of its containers, its bids and its standbys.
    #[must_use]
    pub fn devices(&self) -> Vec<Device> {
        self.devices_without(None)
    }

    fn devices_without(&self, leader: Option<ContainerId>) -> Vec<Device> {
        let Some(host) = self.placement.devices.as_ref().filter(|host| !host.devices.is_empty()) else {
            return Vec::new();
        };
        let bids = self.targets.values().filter(|target| target.is_reserving()).map(|target| target.container());
        let expected = bids.chain(self.standby_for.iter().copied()).flat_map(|id| self.group_members(&id));
        let all: BTreeSet<_> =
            expected.chain(self.owned.iter().copied()).filter(|id| Some(self.leader(id)) != leader).collect();
        let (mut devices, mut all) = (host.devices.clone(), Vec::from_iter(all));
        // Those that have their devices come first, so that the others are expected on what is left.
        all.sort_by_key(|id| !host.users.contains_key(id));
        for id in all {
            let needs = self.device_needs(&id);
            let given = host.users.get(&id).map(|user| user.devices.clone());
            for index in given.or_else(|| needs.choose(&devices, &[]).ok()).unwrap_or_default() {
                devices[index].reserved = devices[index].reserved.plus(needs.each());
            }
        }
        devices
    }

    /// Counts the GPUs that are given away, also in part, and keeps the RAM that is reserved for devices without memory of their own.
    pub(super) fn count_devices(&self, capacity: &mut Capacity, judged: Option<ContainerId>) {
        // The whole GPUs of an incoming container count as reserved.
        let arrives = |id: &ContainerId| self.targets.values().any(|target| target.container() == self.leader(id));
        let whole =
            self.owned.iter().filter(|id| !arrives(id)).map(|id| self.whole_gpus(id)).fold(0, u16::saturating_add);
        let Some(host) = &self.placement.devices else {
            capacity.gpu.used = capacity.gpu.used.max(whole);
            return;
        };
        let shares = |id| self.owns(id) && self.device_needs(id).portion.is_some_and(|it| it.share.0 > 0);
        let shared = host.users.iter().filter(|(id, _)| shares(id)).flat_map(|(_, user)| &user.devices);
        let shared: BTreeSet<_> = shared.filter(|index| host.devices[**index].kind.as_str() == GPU).collect();
        capacity.gpu.used = whole.saturating_add(shared.len().try_into().unwrap_or(u16::MAX));
        for device in self.devices_without(judged).iter().filter(|device| device.is_unified) {
            let unused = device.reserved.memory.minus(device.used_memory.unwrap_or_default());
            capacity.memory.reserved = capacity.memory.reserved.plus(unused);
        }
    }

    /// Adds as many of this site's devices to an announcement as fit.
    pub(super) fn with_devices(&self, attributes: Attributes) -> Attributes {
        let mut devices = self.devices();
        while !devices.is_empty() {
            match attributes.clone().try_with(&SiteDevices(List::first(devices.iter().cloned()))) {
                Ok(all) if all.bytes() <= ANNOUNCED_BYTES => return all,
                _ => drop(devices.pop()),
            }
        }
        attributes
    }

    /// The attribute for an offer of a local container. None if its group has no hooks, and the host reports no devices of it.
    pub(super) fn offered_devices(&self, leader: &ContainerId) -> Option<OfferedDevices> {
        let (mut all, mut builds) = (None, Vec::new());
        for member in self.group_members(leader) {
            let (user, hooks) = (self.device_user(&member), self.container_attributes(&member).get::<Hooked>());
            if user.is_none() && hooks.is_none() {
                continue;
            }
            let all = all.get_or_insert_with(|| OfferedDevices { may_checkpoint: true, ..OfferedDevices::default() });
            all.has_hooks |= hooks.is_some();
            let Some(user) = user else { continue };
            all.holds |= user.holds;
            all.keeps |= user.has_hook_mounts || user.holds && !hooks.is_some_and(|hooks| hooks.releases);
            all.may_checkpoint &= (user.may_checkpoint || !user.holds) && !user.has_hook_mounts;
            for _ in &user.devices {
                (all.reserved, all.used) =
                    (all.reserved.plus(self.device_needs(&member).each()), all.used.plus(user.used));
            }
            builds.extend(user.builds.iter().cloned());
        }
        builds.dedup();
        // After a failed handoff, the hooks get their turn before the driver's checkpoint.
        let has_failed = self.containers.get(leader).and_then(|known| known.tried).is_some_and(|tried| !tried.no_bids);
        all.map(|all| OfferedDevices {
            builds: List::first(builds),
            may_checkpoint: all.may_checkpoint && (all.keeps || !has_failed),
            ..all
        })
    }

    /// The devices among these that a container's group would get, with its reservations.
    fn allot(
        &self,
        leader: &ContainerId,
        offered: &OfferedDevices,
        mut devices: Vec<Device>,
    ) -> Result<Vec<Device>, Reason> {
        let mut allotted = BTreeSet::new();
        for member in self.group_members(leader) {
            // The kubelet counts a Pod's devices, and its plugin may share them.
            let (needs, is_pod) = (self.device_needs(&member), self.container_attributes(&member).has::<PodHome>());
            let chosen = match needs.choose(&devices, &offered.builds) {
                Ok(chosen) => chosen,
                Err(_) if is_pod => (0..devices.len()).collect(),
                Err(kind) if kind.as_str() == GPU => return Err(Reason::Gpu),
                Err(kind) => return Err(failed(&format!("it has too few devices of the kind {kind}"))),
            };
            for index in chosen {
                let device = &mut devices[index];
                if !is_pod && !device.has_room(needs.each()) {
                    return Err(Reason::Gpu);
                }
                device.reserved = device.reserved.plus(needs.each());
                allotted.insert(index);
            }
        }
        Ok(allotted.into_iter().map(|index| devices[index].clone()).collect())
    }

    /// Checks an offer against this site's devices, and returns the attribute of its bid.
    pub(super) fn bid_devices(&self, open: &Open, capacity: &Capacity) -> Result<Option<BidDevices>, Reason> {
        let (offer, described) = (&open.body, self.offer_attributes(&open.id).get::<OfferedDevices>());
        let files = self.offered_files(open);
        let has_memory = files.is_none() && self.is_stateful(&offer.container);
        // A source that reports no devices does not say whether the container holds its GPUs.
        if has_memory && described.is_none() && offer.gpu > 0 && !self.config.gpu_state {
            return Err(Reason::GpuState);
        }
        let offered = described.clone().unwrap_or_default();
        let devices = self.allot_here(&offer.container, &offered)?;
        self.check_device_loads(offer, &offered, &devices, capacity)?;
        let way = if has_memory { way_to(&offered, &devices)? } else { MoveWay::Restart };
        let runs = !files.is_some_and(|files| files.is_stopped);
        Ok(described.filter(|_| runs).map(|_| BidDevices { way, devices: List::first(devices) }))
    }

    pub(super) fn allot_here(&self, leader: &ContainerId, offered: &OfferedDevices) -> Result<Vec<Device>, Reason> {
        match self.placement.devices {
            Some(_) => self.allot(leader, offered, self.devices_without(Some(*leader))),
            None => Ok(Vec::new()),
        }
    }

    /// Checks that the container's use, spread evenly, leaves each device below its thresholds. A requested move needs only the memory.
    fn check_device_loads(
        &self,
        offer: &Offer,
        OfferedDevices { used, reserved, .. }: &OfferedDevices,
        devices: &[Device],
        capacity: &Capacity,
    ) -> Result<(), Reason> {
        let count = u16::try_from(devices.len()).unwrap_or(u16::MAX).max(1);
        let (config, memory) = (&self.placement.config, Bytes(used.memory.max(reserved.memory).0 / u64::from(count)));
        let (most_load, most_memory) = match offer.why.is_requested() {
            true => (PerMille(u16::MAX), Portion::WHOLE.share),
            false => (config.gpu_threshold, config.gpu_memory_threshold),
        };
        for device in devices {
            let is_full = |(busy, all): (Bytes, Bytes)| PerMille::of(busy.plus(memory).0, all.0) > most_memory;
            if device.load.is_some_and(|load| load.plus(PerMille(used.share.0 / count)) > most_load)
                || device.used_memory.zip(device.memory).is_some_and(is_full)
            {
                return Err(Reason::Gpu);
            }
            if device.is_unified {
                self.has_room(&Offer { memory: offer.memory.plus(memory), ..offer.clone() }, capacity)?;
            }
        }
        Ok(())
    }

    /// The way in which a local container would reach a peer, by the peer's last announcement; none if its devices rule that out.
    pub(super) fn way_to_peer(&self, site: &SiteId, leader: &ContainerId, has_memory: bool) -> Option<MoveWay> {
        let Some(offered) = self.offered_devices(leader) else { return Some(MoveWay::Alive) };
        let SiteDevices(devices) = self.last_announced(site).get().unwrap_or_default();
        // The peer judges its room itself: its reservations may be old, or for this very container.
        let unreserved = devices.iter().map(|device| Device { reserved: Portion::default(), ..device.clone() });
        let devices = self.allot(leader, &offered, unreserved.collect()).ok()?;
        if has_memory { way_to(&offered, &devices).ok() } else { Some(MoveWay::Restart) }
    }

    /// Whether the devices of these peers admit a local container, and all of them only without its memory.
    pub(super) fn fits_only_restarted<'a>(
        &self,
        leader: &ContainerId,
        sites: impl Iterator<Item = &'a SiteId>,
    ) -> bool {
        let mut able = sites.filter(|site| self.way_to_peer(site, leader, false).is_some()).peekable();
        able.peek().is_some() && able.all(|site| self.way_to_peer(site, leader, true).is_none())
    }

    /// The best way in which a running local container with devices or hooks would move now.
    ///
    /// # Errors
    /// [`Reason::GpuState`] if no other site's devices can take its memory.
    pub fn way_of(&self, container: &ContainerId) -> Result<Option<MoveWay>, Reason> {
        let leader = self.leader(container);
        let Some(offered) = self.offered_devices(&leader) else { return Ok(None) };
        if !self.is_stateful(&leader) || self.leaves_as_files(&leader) {
            return Ok(Some(MoveWay::Restart));
        }
        if offered.way(true).is_some() && self.fits_only_restarted(&leader, self.destinations(&leader)) {
            return Err(Reason::GpuState);
        }
        let ways = self.destinations(&leader).filter_map(|site| self.way_to_peer(site, &leader, true));
        Ok(ways.min_by_key(|way| *way as u8).or(offered.way(true)))
    }
}

/// The best way by which a container's memory reaches these devices.
fn way_to(offered: &OfferedDevices, devices: &[Device]) -> Result<MoveWay, Reason> {
    if !offered.builds.iter().all(|build| devices.iter().any(|device| device.build.driver == build.driver)) {
        return Err(failed(
            "it has another driver for the container's devices, so only `migrate --restart` moves it there",
        ));
    }
    let mut gpus = devices.iter().filter(|device| device.kind.as_str() == GPU).peekable();
    let restores = gpus.peek().is_some() && gpus.all(|gpu| gpu.has_checkpoints && offered.builds.contains(&gpu.build));
    offered.way(restores).ok_or(Reason::GpuState)
}

fn failed(text: &str) -> Reason {
    Reason::Failed(Text::clipped(text))
}
