//! Sums the resources that a container or a group takes, and checks them against a site's room.
//!
//! Thresholds bound what a site takes by choice. A drain, an operator's `migrate` and a standby may use all of a site.

use super::{Load, Site, Use};
use crate::bounded::Text;
use crate::capacity::{Capacity, Share};
use crate::container::{Kind, Profile};
use crate::id::ContainerId;
use crate::policy::reservation::{Reservation, with_margin};
use crate::policy::room::Demand;
use crate::policy::{Limits, fits};
use crate::record::bid::Reason;
use crate::record::offer::Offer;
use crate::units::{Bytes, MilliCpu, PerMille};

const WHOLE: PerMille = PerMille(1_000);

/// The use at which a container counts for the most that its limits allow.
const UTMOST: Use = Use { cpu: MilliCpu(u32::MAX), memory: Bytes(u64::MAX), layer: Bytes(0) };

impl Site {
    /// Sets the memory limit that this site gives to a guest's container which has none.
    #[must_use]
    pub const fn with_guest_memory(mut self, limit: Bytes) -> Self {
        self.guest_memory = Some(limit);
        self
    }

    /// Sets the CPU and memory by which this site bids until its first [`Load`]. That measurement waits for the container
    /// engine, which can take longer than an auction.
    #[must_use]
    pub fn with_first_sample(mut self, cpu: Share<MilliCpu>, memory: Share<Bytes>) -> Self {
        self.first_sample = Some(Load { cpu, memory, ..Load::default() });
        self
    }

    /// The resources that count for a container and its group, by their use at this site.
    pub(super) fn counted(&self, container: &ContainerId) -> Demand {
        self.counted_at(container, |member| self.own_use(member))
    }

    /// The resources that count for a container and its group however idle they are.
    fn reserved(&self, container: &ContainerId) -> Demand {
        self.counted_at(container, |_| Use::default())
    }

    /// The resources that a standby keeps free. The owner reports the use, so a guest's counts only up to the ceiling.
    pub(super) fn standby_demand(&self, container: &ContainerId) -> Demand {
        let (least, most) = (self.reserved(container), self.counted_at(container, |_| UTMOST).memory);
        let used = with_margin(self.standby_memory.get(container).copied().unwrap_or_default());
        let most = self.guest_ceiling(container).map_or(most, |ceiling| ceiling.min(most));
        Demand { memory: used.min(most).max(least.memory), ..least }
    }

    /// Bounds an offer's claims by the registered reservations and limits. A site checks its room and reserves by the result.
    pub(super) fn as_registered(&self, offer: Offer) -> Offer {
        if !self.containers.contains_key(&offer.container) {
            return offer;
        }
        let (least, most) = (self.reserved(&offer.container), self.counted_at(&offer.container, |_| UTMOST));
        let cpu = offer.cpu.max(least.cpu).min(most.cpu);
        Offer { cpu, memory: offer.memory.max(least.memory).min(most.memory), gpu: least.gpus, ..offer }
    }

    /// Checks that a site takes containers, and has room for this offer.
    pub(super) fn has_room(&self, offer: &Offer, site: &Capacity) -> Result<(), Reason> {
        let demand = Demand { cpu: offer.cpu, memory: offer.memory, gpus: offer.gpu, ..Demand::default() };
        self.has_room_for(&offer.container, &demand, offer.why.is_requested(), site)
    }

    pub(super) fn has_room_for(
        &self,
        container: &ContainerId,
        demand: &Demand,
        is_requested: bool,
        site: &Capacity,
    ) -> Result<(), Reason> {
        if !is_requested {
            return fits::has_room(site, demand.cpu, demand.memory, demand.gpus, &self.config.limits);
        }
        // CPU time that is not reserved can be shared, so it fits even a busy site.
        let cpu = self.reserved(container).cpu;
        let most_cpu = if cpu.0 == 0 { PerMille(u16::MAX) } else { WHOLE };
        let limits = Limits { cpu: most_cpu, memory: WHOLE, ..self.config.limits.clone() };
        fits::has_room(site, cpu, demand.memory, demand.gpus, &limits)?;
        // Loads are rounded down, and memory must fit to the byte.
        let needed = site.memory.used.plus(site.memory.reserved).plus(demand.memory);
        if needed > site.memory.total { Err(Reason::Memory) } else { Ok(()) }
    }

    /// Keeps the unused part of the explicit reservations of this site's containers.
    pub(super) fn keep_reservations(&self, capacity: &mut Capacity) {
        let arriving = || self.targets.values().filter(|target| target.is_reserving());
        let arrives = |id: &ContainerId| arriving().any(|it| it.container() == self.leader(id));
        for (id, known) in self.own_containers().filter(|(id, _)| self.runs(id)) {
            let Some(wanted) = self.container_attributes(id).get::<Reservation>().filter(|_| !arrives(id)) else {
                continue;
            };
            // The ledger does not check a reservation, and the bid has counted no more than the limit.
            let (limits, used) = (&known.register.profile, self.own_use(id));
            let cpu = wanted.cpu.unwrap_or_default().min(wanted.counted_cpu(limits, used.cpu));
            let memory = wanted.memory.unwrap_or_default().min(wanted.counted_memory(limits, used.memory));
            capacity.cpu.reserved = capacity.cpu.reserved.plus(cpu.minus(used.cpu));
            capacity.memory.reserved = capacity.memory.reserved.plus(memory.minus(used.memory));
        }
    }

    /// Checks that a guest which brings so much memory stays within the limit that this site would give it.
    pub(super) fn check_guest_memory(&self, container: &ContainerId, memory: Bytes) -> Result<(), Reason> {
        // An offer has only a group's sum, all of which one member may use.
        let is_capped = |(_, limits): (_, &Profile)| limits.memory.0 == 0 && limits.kind == Kind::Stateful;
        if self.guest_ceiling(container).is_some_and(|most| memory > most) && self.limits_of(*container).any(is_capped)
        {
            let why = "the container has no memory limit, and needs more than its setting `guest_memory_mb`";
            return Err(Reason::Failed(Text::clipped(why)));
        }
        Ok(())
    }

    fn guest_ceiling(&self, container: &ContainerId) -> Option<Bytes> {
        let home = self.container_attributes(container).get();
        self.guest_memory.filter(|_| self.admission().is_guest(self.config.me, home.as_ref()))
    }

    fn counted_at(&self, container: &ContainerId, use_of: impl Fn(&ContainerId) -> Use) -> Demand {
        self.limits_of(*container).fold(Demand::default(), |sum, (member, limits)| {
            let reservation: Reservation = self.container_attributes(&member).get().unwrap_or_default();
            let used = use_of(&member);
            Demand {
                cpu: sum.cpu.plus(reservation.counted_cpu(limits, used.cpu)),
                memory: sum.memory.plus(reservation.counted_memory(limits, used.memory)),
                gpus: sum.gpus.saturating_add(self.whole_gpus(&member)),
                ..sum
            }
        })
    }

    /// Each member of a container's group, with its own limits.
    fn limits_of(&self, container: ContainerId) -> impl Iterator<Item = (ContainerId, &Profile)> {
        self.group_members(&container).filter_map(|id| Some((id, &self.containers.get(&id)?.register.profile)))
    }

    fn own_use(&self, member: &ContainerId) -> Use {
        let asleep = self.memory_asleep(member).map(|memory| Use { memory, ..Use::default() });
        asleep.or_else(|| self.load.as_ref()?.containers.get(member).copied()).unwrap_or_default()
    }
}
