//! A site's state for placement: its class, GPU use and availability, its peers' traits, and its judgement as a bidder.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::departures::Stay;
use super::footprint::{FileFootprint, Footprint};
use super::power::PowerState;
use super::round_trips::Samples;
use super::{Known, Prospect, Site};
use crate::attributes::Attributes;
use crate::availability::Outlook;
use crate::bounded::Text;
use crate::capacity::{Capacity, Platform};
use crate::container::Image;
use crate::device::{BidDevices, HostDevices};
use crate::handoff::Open;
use crate::id::{ContainerId, ImageId, OfferId, SiteId};
use crate::machine::{ProcessNeeds, SocketKinds};
use crate::parameters::Parameters;
use crate::policy::facts::{ImageVariants, OfferFacts, Quote, RoundTrips, SiteClass, SiteTraits};
use crate::policy::overload::Gauge;
use crate::policy::room::{Demand, GpuUse, Room, Thresholds};
use crate::policy::score::OfferContext;
use crate::policy::{Policy, Strategy};
use crate::record::bid::Reason;
use crate::record::membership::Role;
use crate::record::offer::{Offer, OfferReason};
use crate::units::{Bytes, Epoch, MilliCpu, PerMille, Time};
use crate::version::OLDEST_RUN_RULES;

/// The operator's settings for placement. The policy `classic` ignores them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlacementConfig {
    /// The site's class.
    pub class: SiteClass,
    /// The threshold of the GPUs' busy time.
    pub gpu_threshold: PerMille,
    /// The threshold of the GPUs' memory.
    pub gpu_memory_threshold: PerMille,
    /// The power that one busy core adds.
    pub milliwatts_per_core: u32,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        Self {
            class: SiteClass::Edge,
            gpu_threshold: PerMille(900),
            gpu_memory_threshold: PerMille(900),
            milliwatts_per_core: 10_000,
        }
    }
}

/// A measurement of the host that placement uses beside [`Load`](super::Load). Each replaces the last of its kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// One sample of the round trip to a peer.
    RoundTrip {
        /// The peer.
        site: SiteId,
        /// The sample in microseconds.
        micros: u32,
    },
    /// A measurement of the rate from a peer to this site, in bytes a second.
    LinkRate(SiteId, Bytes),
    /// The images in the site's engine, with their sizes.
    Images(BTreeMap<ImageId, Bytes>),
    /// The use of the site's GPUs.
    Gpu(GpuUse),
    /// The sizes of the site's warm copies.
    Warm(BTreeMap<ContainerId, Bytes>),
    /// The forecasts for the sites that have failed, from this site's failure log.
    Outlooks(BTreeMap<SiteId, Outlook>),
    /// The kernel objects of a local container.
    Footprint(ContainerId, Footprint),
    /// The memory that a local container, with its group, writes each second.
    DirtyRate(ContainerId, Bytes),
    /// A digest of what the host adds to this site's summaries. A change calls for an early one.
    SummaryFacts(u64),
    /// The epoch at which a local container was found stopped, and able to move so; none if it is not.
    Stopped(ContainerId, Option<Epoch>),
    /// The containers that the host would refuse, as for the taints of its node, each with the reason.
    Barred(BTreeMap<ContainerId, Text<200>>),
    /// The site's devices, and the containers that have them.
    Devices(HostDevices),
    /// The writable layer and the volumes that would move with a local container.
    Files(ContainerId, FileFootprint),
    /// The epoch at which a local container sleeps, and the memory in its checkpoint; none if it is awake.
    Asleep(ContainerId, Option<(Epoch, Bytes)>),
    /// The records of needs of the local containers whose processes sleep, or have started on another machine.
    Needs(BTreeMap<ContainerId, ProcessNeeds>),
    /// The kinds of socket that a local container has.
    Sockets(ContainerId, SocketKinds),
    /// The number of a local container's established TCP connections.
    Connections(ContainerId, u32),
}

#[derive(Clone, Debug)]
pub(super) struct PlacementState {
    pub(super) config: PlacementConfig,
    /// The placement strategy, derived from the ledger's rules and parameters.
    pub(super) strategy: Strategy,
    /// The traits and round trips in each member's last announcement.
    pub(super) peers: BTreeMap<SiteId, PeerFacts>,
    pub(super) round_trips: BTreeMap<SiteId, Samples>,
    pub(super) gpu: GpuUse,
    /// None if the host reports only the sums of its GPUs.
    pub(super) devices: Option<HostDevices>,
    /// A gauge for each device.
    pub(super) gpu_gauges: Vec<Gauge>,
    /// The last [`Observation::Files`] of each local container.
    pub(super) files: BTreeMap<ContainerId, FileFootprint>,
    pub(super) light_since: Option<Time>,
    pub(super) stays: BTreeMap<ContainerId, Stay>,
    /// No batch of offers is made before this time.
    pub(super) single_until: Time,
    pub(super) power: PowerState,
    warm: BTreeMap<ContainerId, Bytes>,
    pub(super) outlooks: BTreeMap<SiteId, Outlook>,
    pub(super) stopping: bool,
    /// The last [`Observation::Stopped`] of each local container.
    pub(super) stopped: BTreeMap<ContainerId, Epoch>,
    /// The last [`Observation::Asleep`] of each local container.
    pub(super) asleep: BTreeMap<ContainerId, (Epoch, Bytes)>,
    /// The last [`Observation::Barred`].
    pub(super) barred: BTreeMap<ContainerId, Text<200>>,
    /// The offered containers that want a port which another has here, each with the reason to decline it.
    pub(super) port_conflicts: BTreeMap<ContainerId, Text<200>>,
}

#[derive(Clone, Debug)]
pub(super) struct PeerFacts {
    pub(super) traits: SiteTraits,
    pub(super) round_trips: RoundTrips,
}

impl Default for PlacementState {
    fn default() -> Self {
        Self {
            config: PlacementConfig::default(),
            strategy: Strategy::of(OLDEST_RUN_RULES, &Parameters::default()),
            peers: BTreeMap::new(),
            round_trips: BTreeMap::new(),
            gpu: GpuUse::default(),
            devices: None,
            gpu_gauges: Vec::new(),
            files: BTreeMap::new(),
            light_since: None,
            stays: BTreeMap::new(),
            single_until: Time(0),
            power: PowerState::default(),
            warm: BTreeMap::new(),
            outlooks: BTreeMap::new(),
            stopped: BTreeMap::new(),
            asleep: BTreeMap::new(),
            barred: BTreeMap::new(),
            port_conflicts: BTreeMap::new(),
            stopping: false,
        }
    }
}

impl Site {
    /// Sets the site's class, GPU thresholds and power draw.
    #[must_use]
    pub fn with_placement(mut self, config: PlacementConfig) -> Self {
        self.placement.config = config;
        self
    }

    /// The policy in force.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        self.placement.strategy.policy
    }

    /// A member's traits by its last announcement, however old: a sleeping site may be silent.
    #[must_use]
    pub fn traits(&self, site: &SiteId) -> Option<SiteTraits> {
        if *site == self.config.me {
            return Some(self.own_traits(None));
        }
        self.placement.peers.get(site).map(|peer| peer.traits)
    }

    /// A site's availability forecast: the worse of its own claim and of this site's observations.
    #[must_use]
    pub fn outlook(&self, site: &SiteId) -> Outlook {
        let claimed = self.placement.peers.get(site).map(|peer| peer.traits.outlook).unwrap_or_default();
        self.placement.outlooks.get(site).map_or(claimed, |observed| observed.worse(claimed))
    }

    /// The image from which a container runs at this site.
    #[must_use]
    pub fn image_of(&self, container: &ContainerId) -> Option<Image> {
        let variant = self.variant(container, &self.config.platform);
        variant.or_else(|| Some(self.containers.get(container)?.register.image.clone()))
    }

    pub(super) fn observe(&mut self, now: Time, observation: Observation) {
        match observation {
            Observation::RoundTrip { site, micros } => self.sample_round_trip(site, micros),
            Observation::LinkRate(site, rate) => self.pace.links.entry(site).or_default().measured(now, rate),
            Observation::Images(images) => self.pace.images = images,
            Observation::SummaryFacts(digest) => self.summaries.host_facts = digest,
            Observation::Stopped(container, epoch) => self.note_stopped(container, epoch),
            Observation::Asleep(container, sleep) => self.note_asleep(container, sleep),
            Observation::Needs(needs) => self.machines.needs = needs,
            Observation::Sockets(container, sockets) => self.note_local(container, |facts| facts.sockets = sockets),
            Observation::Barred(barred) => self.placement.barred = barred,
            Observation::Gpu(gpu) => self.placement.gpu = gpu,
            Observation::Devices(devices) => self.placement.devices = Some(devices),
            Observation::Files(container, files) => drop(self.placement.files.insert(container, files)),
            Observation::Connections(container, count) => self.note_local(container, |facts| facts.connections = count),
            Observation::Warm(copies) => self.placement.warm = copies,
            Observation::Outlooks(outlooks) => self.placement.outlooks = outlooks,
            Observation::Footprint(container, footprint) => {
                self.note_local(container, |facts| facts.footprint = Some(footprint));
            }
            Observation::DirtyRate(container, rate) => {
                self.note_local(container, |facts| facts.dirty_rate = Some(rate))
            }
        }
    }

    pub(super) fn learn_traits(&mut self, site: SiteId, attributes: &Attributes) {
        let round_trips = attributes.get().unwrap_or_default();
        match attributes.get() {
            Some(traits) => self.placement.peers.insert(site, PeerFacts { traits, round_trips }),
            None => self.placement.peers.remove(&site),
        };
    }

    pub(super) fn is_classic(&self) -> bool {
        self.policy() == Policy::Classic
    }

    /// This site's traits, without the GPU use that it has reserved for one offer.
    pub(super) fn own_traits(&self, without: Option<&OfferId>) -> SiteTraits {
        let PlacementState { config, mut gpu, stopping, .. } = self.placement;
        let reserving = self.targets.iter().filter(|(id, target)| Some(*id) != without && target.is_reserving());
        for (id, target) in reserving {
            if self.profile(&target.container()).is_some_and(|profile| profile.gpu > 0) {
                gpu.reserve(&self.offer_attributes(id).get::<OfferFacts>().unwrap_or_default().demand);
            }
        }
        SiteTraits {
            class: config.class,
            asleep: self.is_asleep(),
            occupied: !self.owned.is_empty(),
            red: self.gauge.is_red(),
            thresholds: self.thresholds(),
            gpu,
            milliwatts_per_core: config.milliwatts_per_core,
            outlook: self.outlook(&self.config.me),
            stopping,
        }
    }

    fn thresholds(&self) -> Thresholds {
        let (limits, config) = (&self.config.limits, &self.placement.config);
        Thresholds {
            cpu: limits.cpu,
            memory: limits.memory,
            gpu: config.gpu_threshold,
            gpu_memory: config.gpu_memory_threshold,
        }
    }

    /// A peer that may bid. One that has announced no traits counts as an edge site with this site's thresholds.
    pub(super) fn prospect<'a>(&'a self, site: &SiteId, capacity: &'a Capacity) -> Option<Prospect<'a>> {
        let role = *self.members.get(site).filter(|role| **role != Role::Observer)?;
        let traits = self.traits(site).unwrap_or_else(|| SiteTraits {
            class: SiteClass::Edge,
            asleep: false,
            occupied: false,
            red: false,
            thresholds: self.thresholds(),
            gpu: GpuUse::default(),
            milliwatts_per_core: self.placement.config.milliwatts_per_core,
            outlook: Outlook::default(),
            stopping: false,
        });
        let traits = SiteTraits { outlook: self.outlook(site), ..traits };
        let room = Room::new(capacity, traits.gpu, traits.thresholds);
        Some(Prospect { site: *site, role, traits, room, capacity, attributes: self.last_announced(site) })
    }

    /// This site as a bidder. `capacity` is without its reservation for the offer.
    pub(super) fn own_prospect<'a>(&'a self, offer: &OfferId, capacity: &'a Capacity) -> Prospect<'a> {
        let (site, traits) = (self.config.me, self.own_traits(Some(offer)));
        let role = self.members.get(&site).copied().unwrap_or(Role::Observer);
        let room = Room::new(capacity, traits.gpu, traits.thresholds);
        Prospect { site, role, traits, room, capacity, attributes: self.last_announced(&site) }
    }

    pub(super) fn context<'a>(&'a self, open: &'a Open) -> OfferContext<'a> {
        let container = self.container_attributes(&open.body.container);
        OfferContext { source: open.source, body: &open.body, attributes: self.offer_attributes(&open.id), container }
    }

    /// Checks that a platform has the architecture of an offer's container, or that the container has an image for it.
    pub(super) fn check_architecture(&self, offer: &Offer, has: &Platform) -> Result<(), Reason> {
        let fits = offer.needs.architecture == has.architecture
            || offer.needs.is_for_files() && self.has_variants(&offer.container, has);
        if fits { Ok(()) } else { Err(Reason::Architecture) }
    }

    /// Checks that a peer's machine can take what this site's offer carries.
    pub(super) fn check_platform(&self, offer: &Offer, site: &SiteId, has: &Platform) -> Result<(), Reason> {
        self.check_architecture(offer, has)?;
        if offer.needs.is_for_files() { Ok(()) } else { self.check_peer_machine(offer, site) }
    }

    pub(super) fn variant(&self, container: &ContainerId, platform: &Platform) -> Option<Image> {
        self.container_attributes(container).get::<ImageVariants>()?.of(platform.architecture.as_str()).cloned()
    }

    /// Checks that a site has room for an offered container, under any policy but `classic`.
    pub(super) fn check_room(&self, offer: &Offer, facts: &OfferFacts, site: &Prospect<'_>) -> Result<(), Reason> {
        if offer.why.is_requested() {
            let Room { cpu, memory, gpus: gpu, .. } = site.room;
            return self.has_room(offer, &Capacity { cpu, memory, gpu, ..site.capacity.clone() });
        }
        let demand = facts.demand.as_offered(offer);
        site.room.check(&demand, PerMille(0))?;
        // An optional migration must leave the target below its thresholds by the hysteresis, or it would soon overload it.
        if matches!(offer.why, OfferReason::Consolidate { .. } | OfferReason::Return) {
            let (cpu, memory) = (demand.cpu.max(facts.demand.cpu), demand.memory.max(facts.demand.memory));
            site.room.check(&Demand { cpu, memory, ..demand }, self.config.limits.hysteresis)?;
        }
        if site.traits.red && !offer.why.follows_client() {
            return Err(Reason::Failed(Text::clipped("it is overloaded itself")));
        }
        Ok(())
    }

    /// Checks that the policy lets a site with room take an offered container.
    pub(super) fn check_policy(
        &self,
        now: Time,
        offer: &OfferContext<'_>,
        facts: &OfferFacts,
        site: &Prospect<'_>,
    ) -> Result<(), Reason> {
        if (facts.edge_only || offer.body.why == OfferReason::Return) && site.traits.class == SiteClass::Cloud {
            return Err(Reason::Failed(Text::clipped("it is a cloud site, and only edge sites are asked")));
        }
        self.policy().placement().admits(&self.view(now), offer, site)
    }

    /// Checks that the placement policy lets this site bid on an offer.
    pub(super) fn admit(&self, now: Time, open: &Open, capacity: &Capacity) -> Result<(), Reason> {
        if self.is_classic() {
            return Ok(());
        }
        let (offer, me) = (self.context(open), self.own_prospect(&open.id, capacity));
        let facts = offer.attributes.get().unwrap_or_default();
        self.check_room(offer.body, &facts, &me)?;
        let is_optional = matches!(offer.body.why, OfferReason::Consolidate { .. } | OfferReason::Return);
        if is_optional && self.gathers_replicas(&offer.body.container, &offer.source, &me.site) {
            return Err(Reason::Failed(Text::clipped("it has other replicas of the container's fleet")));
        }
        self.check_policy(now, &offer, &facts, &me)
    }

    /// The load and the attributes of this site's bid.
    pub(super) fn appraise(&self, open: &Open, has: &Capacity, devices: Option<&BidDevices>) -> (PerMille, Attributes) {
        let (offer, me) = (self.context(open), self.own_prospect(&open.id, has));
        let facts: OfferFacts = offer.attributes.get().unwrap_or_default();
        let mut demand = facts.demand.as_offered(&open.body);
        if self.is_classic() {
            demand.gpus = 0;
        }
        let kept = self.placement.warm.get(&open.body.container).filter(|_| open.body.size > Bytes(0));
        let warm = kept.map_or(PerMille(0), |kept| PerMille::of(kept.0, open.body.size.0).min(PerMille(1_000)));
        let quote = Quote { warm, ..self.quote(&me, &facts, &demand) };
        let loads = devices.into_iter().flat_map(|bid| bid.devices.iter()).filter_map(|device| device.load);
        let attributes = devices.into_iter().fold(Attributes::default().with(&quote), Attributes::with);
        (loads.fold(me.room.load_with(&demand), PerMille::max), attributes)
    }

    /// A site's quote as derived from gossip, which does not include warm copies.
    pub(super) fn quote(&self, site: &Prospect<'_>, facts: &OfferFacts, demand: &Demand) -> Quote {
        let milliwatts = u64::from(site.traits.milliwatts_per_core) * u64::from(demand.cpu.0) / 1_000;
        Quote {
            class: site.traits.class,
            asleep: site.traits.asleep,
            latency_us: self.latency_us(&site.site, &facts.audience),
            warm: PerMille(0),
            outlook: site.traits.outlook,
            milliwatts: u32::try_from(milliwatts).unwrap_or(u32::MAX),
        }
    }

    /// The GPUs of the containers that run here.
    pub(super) fn gpus_given(&self) -> u64 {
        self.own_containers().filter(|(id, _)| self.runs(id)).map(|(_, it)| u64::from(it.register.profile.gpu)).sum()
    }

    /// A local container's demand. GPU use is measured for the whole site, and is divided by the number of GPUs.
    pub(super) fn demand(&self, known: &Known, gpus_given: u64) -> Demand {
        let (profile, gpu) =
            (&self.profile(&known.register.container).unwrap_or(known.register.profile), &self.placement.gpu);
        let usage = self.usage(&known.register.container).unwrap_or_default();
        let share = |used: u64| used.saturating_mul(profile.gpu.into()) / gpus_given.max(profile.gpu.into()).max(1);
        let gpu_compute = MilliCpu(u32::try_from(share(gpu.compute.used.0.into())).unwrap_or(u32::MAX));
        let gpu_memory = Bytes(share(gpu.memory.used.0));
        let Demand { cpu, memory, gpus, .. } = self.counted(&known.register.container);
        Demand { cpu: cpu.max(usage.cpu), memory: memory.max(usage.memory), gpus, gpu_compute, gpu_memory }
    }
}
