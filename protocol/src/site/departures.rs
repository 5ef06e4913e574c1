//! Offers containers for reasons other than CPU and memory: an overload of the GPUs, and the policy's own departures.

use alloc::vec;
use alloc::vec::Vec;

use super::{Arrival, Known, Resident, Site};
use crate::device::{Device, Portion};
use crate::effect::Effect;
use crate::event::Event;
use crate::id::{ContainerId, OfferId, SiteId};
use crate::policy::cloud::{self, LONGEST_STAY};
use crate::policy::facts::{OfferFacts, SiteClass};
use crate::policy::overload::Candidate;
use crate::policy::room::GpuUse;
use crate::policy::{Departure, Limits};
use crate::record::offer::OfferReason;
use crate::units::{Bytes, Epoch, MilliCpu, Millis, Time};

/// The history of a container at this site. It outlives a return to the edge by [`LONGEST_STAY`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stay {
    /// The site that the container had to leave, and near which its users presumably are.
    origin: Option<SiteId>,
    was_preferred: bool,
    /// The policy makes no elective offer of the container before this time.
    held_until: Time,
    /// The container's minimum stay, set on its arrival.
    span: Millis,
    /// The backoff after the last failed elective offer.
    backoff: Millis,
    returned: Option<Time>,
    /// The container's last offer was part of a batch.
    pub(super) in_batch: bool,
    /// The container's last offer was a return to its first site.
    pub(super) is_returning: bool,
    /// The operator's `migrate` that awaits its offer asks for a restart.
    pub(super) is_restart_requested: bool,
    /// That `migrate` tries sites with an older kernel too.
    pub(super) is_forced: bool,
    /// The only site to which that `migrate` lets it go.
    pub(super) only_to: Option<SiteId>,
    /// A drain or an overload has failed to move the container with its memory, and its next offer allows a restart.
    pub(super) is_restart_due: bool,
    /// The sites that have declined the container's last offer.
    pub(super) declines: usize,
}

impl Site {
    /// Updates the GPU overload gauge, and the time since which the site is lightly loaded, after a measurement.
    pub(super) fn gauge_placement(&mut self, now: Time) {
        if !self.draining && !self.gauge.is_red() && !self.placement.gpu_gauges.iter().any(|gauge| gauge.is_red()) {
            self.placement.stays.values_mut().for_each(|stay| stay.is_restart_due = false);
        }
        if self.is_classic() {
            return;
        }
        let (uses, limits) = (self.device_uses(), self.gpu_limits());
        self.placement.gpu_gauges.resize_with(uses.len(), Default::default);
        for (gauge, mut gpu) in self.placement.gpu_gauges.iter_mut().zip(uses) {
            // A total of zero would count as full.
            gpu.compute.total = gpu.compute.total.max(MilliCpu(1));
            gpu.memory.total = gpu.memory.total.max(Bytes(1));
            gauge.measure(now, &gpu.compute, &gpu.memory, &limits);
        }
        // Reservations do not count: a bid that loses must not restart the wait.
        let is_light = self.policy().placement().sleeps()
            && self.view(now).room().is_some_and(|room| room.unreserved().load() < self.placement.strategy.eco.light);
        self.placement.light_since = is_light.then(|| self.placement.light_since.unwrap_or(now));
    }

    /// Offers the containers that overload the GPUs, or else those that the policy sends away.
    pub(super) fn depart(&mut self, now: Time) -> Vec<Effect> {
        if self.is_classic() || self.draining || self.owned.is_empty() {
            return vec![];
        }
        let uses = self.device_uses().into_iter().enumerate();
        let shed = uses.map(|(device, gpu)| self.gpu_overload(now, device, gpu)).find(|shed| !shed.is_empty());
        let mut departures = shed.unwrap_or_default();
        if departures.is_empty() {
            departures = self.policy().placement().departures(&self.view(now));
        }
        departures.retain(|departure| self.may_offer(now, &departure.container));
        self.offer_all(now, departures)
    }

    /// Offers a container to make room for one with a tighter deadline.
    pub(super) fn displace(&mut self, now: Time, container: ContainerId) -> Vec<Effect> {
        if self.is_classic() || !self.may_offer(now, &container) {
            return vec![];
        }
        self.offer(now, container, OfferReason::Displaced).into_iter().collect()
    }

    fn gpu_limits(&self) -> Limits {
        let config = &self.placement.config;
        Limits { cpu: config.gpu_threshold, memory: config.gpu_memory_threshold, ..self.config.limits.clone() }
    }

    /// The use of each device, or else the sum over the GPUs.
    fn device_uses(&self) -> Vec<GpuUse> {
        let each = self.placement.devices.as_ref().map(|host| host.devices.iter().map(Device::usage).collect());
        each.unwrap_or_else(|| vec![self.placement.gpu])
    }

    /// The time and memory that a container's group takes of one entry of [`Self::device_uses`].
    fn use_of_device(&self, one: &Resident<'_>, device: usize) -> (MilliCpu, Bytes) {
        if self.placement.devices.is_none() {
            return (one.demand.gpu_compute, one.demand.gpu_memory);
        }
        let users = self.group_members(&one.container).filter_map(|member| self.device_user(&member));
        let users = users.filter(|user| user.devices.contains(&device));
        let used = users.fold(Portion::default(), |sum, user| sum.plus(user.used));
        (MilliCpu(used.share.0.into()), used.memory)
    }

    fn gpu_overload(&self, now: Time, device: usize, GpuUse { mut compute, mut memory }: GpuUse) -> Vec<Departure> {
        let Some(gauge) = self.placement.gpu_gauges.get(device).filter(|gauge| gauge.is_red()) else { return vec![] };
        let view = self.view(now);
        let (residents, Some(room)) = (view.residents(), view.room()) else { return vec![] };
        for leaving in residents.iter().filter(|one| one.is_leaving).map(|one| self.use_of_device(one, device)) {
            compute.used = compute.used.minus(leaving.0);
            memory.used = memory.used.minus(leaving.1);
        }
        let candidate = |one: &Resident<'_>| {
            let (cpu, memory) = self.use_of_device(one, device);
            Some(Candidate { cpu, memory, ..self.candidate(&one.container)? })
        };
        let candidates = residents.iter().filter(|one| one.may_go).filter_map(candidate).collect();
        let leaving = gauge.choose(&compute, &memory, candidates, &self.gpu_limits());
        let why =
            OfferReason::Overload { cpu: room.cpu.load_with(MilliCpu(0)), memory: room.memory.load_with(Bytes(0)) };
        leaving.into_iter().map(|container| Departure { container, why: why.clone() }).collect()
    }

    /// Updates a container's [`Stay`] from a ledger event. Runs before the event changes containers and offers.
    pub(super) fn note_stay(&mut self, now: Time, event: &Event) {
        if let Event::Retired { container, .. }
        | Event::Received { container, .. }
        | Event::Followed { container, .. } = event
        {
            self.note_stopped(*container, None);
            self.note_asleep(*container, None);
        }
        let origin = if let Event::Received { offer, .. } = event { self.origin_after(offer) } else { None };
        let (me, dwell, stays) = (self.config.me, self.config.limits.dwell, &mut self.placement.stays);
        match (event, event.offer().and_then(|offer| self.offers.get(&offer))) {
            (Event::Retired { container, .. }, _) => drop(stays.remove(container)),
            (Event::Received { container, owner, .. }, Some(open)) if *owner == me => {
                let last = stays.get(container).and_then(|last| Some((last.span, now.since(last.returned?))));
                let span = cloud::stay(dwell, last);
                let was_preferred = open.body.preferred() == Some(me);
                let stay = Stay { origin, was_preferred, held_until: now.after(span), span, ..Stay::default() };
                stays.insert(*container, stay);
            }
            (Event::Closed { .. }, Some(open)) if open.source == me && open.body.why == OfferReason::Return => {
                stays.retain(|_, stay| stay.returned.is_none_or(|at| now.since(at) <= LONGEST_STAY));
                stays.entry(open.body.container).or_default().returned = Some(now);
            }
            (Event::Closed { .. }, Some(open)) if open.source == me => drop(stays.remove(&open.body.container)),
            _ => {}
        }
    }

    /// Delays the next elective offer of a local container after a failed one. Offers for other reasons are not delayed.
    pub(super) fn hold(&mut self, now: Time, container: ContainerId) {
        if self.owns(&container) {
            let stay = self.placement.stays.entry(container).or_default();
            stay.backoff =
                stay.backoff.plus(stay.backoff).clamp(Millis(1_000), LONGEST_STAY).max(self.config.limits.retry);
            stay.held_until = now.after(stay.backoff);
        }
    }

    pub(super) fn is_held(&self, now: Time, container: &ContainerId) -> bool {
        self.placement.stays.get(container).is_some_and(|stay| now < stay.held_until)
    }

    pub(super) fn arrival(&self, known: &Known) -> Arrival {
        match self.placement.stays.get(&known.register.container) {
            Some(stay) if stay.was_preferred => Arrival::Preferred,
            _ if known.epoch == Epoch(1) => Arrival::Deployed,
            _ => Arrival::Moved,
        }
    }

    /// The origin of a container that this site wins. An edge site is itself the origin, unless the container had to move.
    fn origin_after(&self, offer: &OfferId) -> Option<SiteId> {
        let open = self.offers.get(offer).filter(|_| self.targets.contains_key(offer))?;
        let is_forced = matches!(open.body.why, OfferReason::Overload { .. } | OfferReason::Return);
        let audience =
            self.offer_attributes(offer).get::<OfferFacts>().filter(|_| is_forced).map(|facts| facts.audience);
        let source = (self.placement.config.class == SiteClass::Cloud).then_some(open.source);
        audience.and_then(|audience| audience.first().copied()).or(source)
    }

    /// The site near which a local container without clients should stay. After a restart it is always this site.
    pub(super) fn origin(&self, container: &ContainerId) -> SiteId {
        let origin = self.placement.stays.get(container).and_then(|stay| stay.origin);
        origin.filter(|site| self.is_eligible(site)).unwrap_or(self.config.me)
    }
}
