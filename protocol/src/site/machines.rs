//! Compares what containers need with the [machines](crate::machine) of sites: as the source of an offer, as a bidder, and for
//! operators.
//!
//! The source checks each winner again before it serves it, because only the source knows the runners-up and the operator's terms.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Site;
use crate::attributes::Tag;
use crate::bounded::{List, Text};
use crate::capacity::Platform;
use crate::container::{Mode, Needs};
use crate::effect::Effect;
use crate::handoff::{self, Action, Open, Outcome};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::machine::{CpuFeatures, Machine, MachineTraits, Misfit, Passage, ProcessNeeds};
use crate::policy::cpu_features::is_needed;
use crate::policy::facts::SitePrefix;
use crate::policy::fits;
use crate::record::bid::Reason;
use crate::record::offer::{MAX_NAMED, Offer, OfferReason};
use crate::units::{Bytes, Time};
use crate::version::UNFIT_TARGET;

/// The attribute of an offer with what its container's processes need of a machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferedNeeds {
    needs: ProcessNeeds,
    /// Whether the container may go to a site from which it could not return.
    allows_one_way: bool,
    /// The sites of that kind, among those that may bid.
    one_way: List<SitePrefix, MAX_NAMED>,
}

// Asserted by the container's owner, in its offer.
// Checked by each bidder, against its own machine. A lie only makes the offered container fail or stay.
impl Tag for OfferedNeeds {
    const TAG: u16 = 101;
    const CRITICAL: bool = false;
}

impl OfferedNeeds {
    /// Whether the container could not return from a site with its memory.
    #[must_use]
    pub fn is_one_way(&self, site: &SiteId) -> bool {
        self.one_way.contains(&SitePrefix::of(site))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Machines {
    /// None if the host has set none, as in the simulator. The platform's flags then stand in.
    pub(super) traits: Option<MachineTraits>,
    /// The operator's setting `one_way_moves`.
    allows_one_way: bool,
    /// The last [`Observation::Needs`](super::Observation::Needs).
    pub(super) needs: BTreeMap<ContainerId, ProcessNeeds>,
}

impl Site {
    /// Sets the traits of this site's machine, and whether a vehicle, an overload or a return may take a container to a site from
    /// which it could not come back.
    #[must_use]
    pub fn with_machine(mut self, traits: MachineTraits, allows_one_way: bool) -> Self {
        (self.machines.traits, self.machines.allows_one_way) = (Some(traits), allows_one_way);
        self
    }

    /// Sets whether the operator's next `migrate` of a container tries sites with an older kernel.
    pub fn force_migration(&mut self, container: ContainerId, is_forced: bool) {
        self.placement.stays.entry(container).or_default().is_forced = is_forced;
    }

    pub(super) fn own_machine(&self) -> Machine {
        Machine::new(&self.config.platform, self.restore_host(), self.machines.traits)
    }

    /// A site's machine by its last gossip, however old.
    #[must_use]
    pub fn machine_of(&self, site: &SiteId) -> Option<Machine> {
        if *site == self.config.me {
            return Some(self.own_machine());
        }
        let (platform, announced) = (&self.peers.get(site)?.capacity.platform, self.last_announced(site));
        // A summary lists no flags. A far site without traits is taken to have those of this one, and declines otherwise.
        if self.neighbours.is_some() && platform.cpu_features.is_empty() && !announced.has::<MachineTraits>() {
            let cpu_features = self.config.platform.cpu_features.clone();
            return Some(Machine::of(&Platform { cpu_features, ..platform.clone() }, announced));
        }
        Some(Machine::of(platform, announced))
    }

    /// What the processes of a local container and of its followers need. Those without a record have started here.
    pub(super) fn process_needs(&self, leader: &ContainerId) -> ProcessNeeds {
        let here = self.own_machine();
        let of = |member: ContainerId| {
            let record = self.machines.needs.get(&member);
            let needs = match self.memory_asleep(&member) {
                Some(Bytes(0)) => return None,
                Some(_) => record.cloned(),
                None if record.is_none()
                    && self.load.as_ref().is_some_and(|load| !load.containers.contains_key(&member)) =>
                {
                    return None;
                }
                None => record.map(|needs| needs.after(&here)),
            };
            Some(needs.unwrap_or_else(|| here.needs()).with_sockets(self.sockets_of(&member)))
        };
        self.group_members(leader).filter_map(of).reduce(|all, one| all.union(&one)).unwrap_or_else(|| here.needs())
    }

    /// A local container's needs in the form that the body of an offer has.
    pub(super) fn needs(&self, container: &ContainerId) -> Option<Needs> {
        let (processes, Platform { architecture, cpu_features, .. }) =
            (self.process_needs(container), &self.config.platform);
        let counts =
            |flag: &&Text<24>| is_needed(architecture.as_str(), flag.as_str()) && processes.includes(flag.as_str());
        let needs = Needs {
            architecture: architecture.clone(),
            cpu_features: List::first(cpu_features.iter().filter(counts).cloned()),
            kernel: processes.kernel(),
            criu: processes.criu(),
            image: self.image_of(container)?.id,
        };
        Some(if self.is_stateful(container) { needs } else { needs.for_files() })
    }

    /// Whether an offer tries sites with an older kernel than its container needs.
    pub(super) fn is_forced(&self, container: &ContainerId, why: &OfferReason) -> bool {
        matches!(why, OfferReason::Manual { .. }) && self.placement.stays.get(container).is_some_and(|it| it.is_forced)
    }

    /// How a local container's processes can get to a site and back; none if that site has not been heard.
    #[must_use]
    pub fn passage(&self, container: &ContainerId, site: &SiteId) -> Option<Passage> {
        let leader = self.leader(container);
        let judge = if self.sleeps(&leader) { Passage::of_checkpoint } else { Passage::of };
        Some(judge(&self.process_needs(&leader), &self.own_machine(), &self.machine_of(site)?))
    }

    /// The baseline of a local container's group, in words for operators.
    #[must_use]
    pub fn describe_baseline(&self, container: &ContainerId) -> Option<String> {
        self.process_needs(&self.leader(container)).describe_baseline()
    }

    /// Whether a container may be offered for this reason to a site from which it could not return.
    const fn allows_one_way(&self, why: &OfferReason) -> bool {
        let is_routine = why.follows_client() || matches!(why, OfferReason::Overload { .. } | OfferReason::Return);
        self.machines.allows_one_way || !is_routine
    }

    /// Checks that a peer can take the processes of this site's offer, as far as its gossip shows.
    pub(super) fn check_peer_machine(&self, offer: &Offer, site: &SiteId) -> Result<(), Reason> {
        let Some(target) = self.machine_of(site) else { return Ok(()) };
        self.own_offered_needs(offer).admit(offer, Some(&self.own_machine()), &target).map(drop).map_err(Reason::from)
    }

    fn own_offered_needs(&self, offer: &Offer) -> OfferedNeeds {
        let (needs, allows_one_way) = (self.process_needs(&offer.container), self.allows_one_way(&offer.why));
        OfferedNeeds { needs, allows_one_way, one_way: List::default() }
    }

    /// The attribute for an offer of this site; none if it carries no processes.
    pub(super) fn describe_needs(&self, now: Time, offer: &Offer) -> Option<OfferedNeeds> {
        if offer.needs.is_for_files() {
            return None;
        }
        let (offered, here) = (self.own_offered_needs(offer), self.own_machine());
        let asked: Vec<SiteId> = if offer.named.is_empty() {
            self.heard(now).map(|(site, _)| *site).collect()
        } else {
            offer.named.to_vec()
        };
        let is_one_way = |site: &&SiteId| {
            self.machine_of(site).is_some_and(|target| offered.admit(offer, Some(&here), &target) == Ok(false))
        };
        Some(OfferedNeeds { one_way: List::first(asked.iter().filter(is_one_way).map(SitePrefix::of)), ..offered })
    }

    /// The needs that an offer states. Without the attribute, they are those of its source's machine.
    fn offered_needs(&self, open: &Open) -> OfferedNeeds {
        let attributes = self.offer_attributes(&open.id);
        attributes.get().unwrap_or_else(|| {
            if open.source == self.config.me {
                return self.own_offered_needs(&open.body);
            }
            let Needs { architecture, cpu_features, kernel, criu, .. } = open.body.needs.clone();
            let (platform, announced) =
                (Platform { architecture, cpu_features, kernel, criu }, self.last_announced(&open.source));
            let needs = Machine::new(&platform, attributes.get().or_else(|| announced.get()), announced.get()).needs();
            OfferedNeeds { needs, allows_one_way: self.allows_one_way(&open.body.why), one_way: List::default() }
        })
    }

    /// The record of needs that comes with the processes of an open offer; none if a forced offer does not tell their kernel.
    #[must_use]
    pub fn arriving_needs(&self, offer: &OfferId) -> Option<ProcessNeeds> {
        let open = self.offers.get(offer).filter(|open| self.carries_processes(open))?;
        Some(self.offered_needs(open).needs).filter(|needs| needs.kernel() != (0, 0))
    }

    pub(super) fn carries_processes(&self, open: &Open) -> bool {
        self.is_stateful(&open.body.container) && self.offered_files(open).is_none_or(|files| files.keeps_memory())
    }

    /// Checks that this site's machine can take the processes of an offer.
    pub(super) fn check_machine(&self, open: &Open) -> Result<(), Reason> {
        let source = self.machine_of(&open.source);
        self.offered_needs(open).admit(&open.body, source.as_ref(), &self.own_machine()).map_err(Reason::from)?;
        // A later kernel may name an instruction set that this release has no bit for.
        let has = &self.config.platform;
        fits::check_flags(&open.body.needs, has, |flag| !CpuFeatures::knows(has.architecture.as_str(), flag))
    }

    /// As [`Self::check_machine`], for the auction of a standby, which carries no record of needs. An owner that keeps such records
    /// names only sites that fit, and its own machine says nothing about a container with a baseline.
    pub(super) fn check_machine_as_standby(&self, open: &Open) -> Result<(), Reason> {
        match self.last_announced(&open.source).has::<MachineTraits>() {
            true => fits::restores(&open.body.needs, &self.config.platform),
            false => self.check_machine(open),
        }
    }

    /// Why this site does not serve the winner of its offer: that one cannot take the processes, or they could not return from it
    /// and can from a runner-up.
    fn objection(&self, open: &Open, winner: &SiteId) -> Option<String> {
        let (offered, here) = (self.offered_needs(open), self.own_machine());
        let admits = |site: &SiteId| Some(offered.admit(&open.body, Some(&here), &self.machine_of(site)?));
        let ranking = open.award.iter().flat_map(|award| &award.ranking);
        let mut runners_up = ranking.skip_while(|ranked| ranked.site != *winner).skip(1);
        match admits(winner)? {
            Err(refusal) => Some(format!("{refusal}")),
            Ok(false) if open.body.preferred().or(open.body.approached()) != Some(*winner) => runners_up
                .any(|ranked| admits(&ranked.site) == Some(Ok(true)))
                .then(|| "the container could not return from it, and can from a runner-up".into()),
            Ok(_) => None,
        }
    }

    /// Fails the task that would serve a winner to which this site objects, so that the runner-up gets the next attempt.
    pub(super) fn refuse_unfit_winner(&mut self, now: Time, offer: &OfferId, effects: &mut Vec<Effect>) {
        let Some(open) = self.offers.get(offer) else { return };
        let objection = |(index, effect): (usize, &Effect)| match effect {
            Effect::Do(handoff::Task { action: Action::Serve { target }, .. }) => {
                let misfit = || self.objection(open, target).filter(|_| self.carries_processes(open));
                let too_old = self.is_too_old(target).then(|| "it runs a release before 0.4.0".to_string());
                let unnamed = || self.named_only_for(open, target).map(|why| why.to_string());
                Some((index, *target, too_old.or_else(unnamed).or_else(misfit)?))
            }
            _ => None,
        };
        let Some((index, target, why)) = effects.iter().enumerate().find_map(objection) else { return };
        let Some(source) = self.sources.get_mut(offer) else { return };
        effects.remove(index);
        let failure = Outcome::Unfit(Reason::Failed(Text::clipped(&format!("{UNFIT_TARGET}{why}"))));
        effects.extend(source.step(now, handoff::Input::Outcome(Action::Serve { target }, failure)));
    }

    /// The mode of a move to a site. One that cannot fill pages after the resume takes `pre-copy` in place of post-copy.
    #[must_use]
    pub fn mode_towards(&self, site: &SiteId, mode: Mode) -> Mode {
        if mode.uses_postcopy() && !self.fills_late(site) { Mode::PreCopy } else { mode }
    }

    /// Whether this site resumes a container once its pages are here, and places them in its processes afterwards.
    #[must_use]
    pub fn places_pages_late(&self, container: &ContainerId) -> bool {
        self.fills_late(&self.config.me) && self.profile(container).is_some_and(|its| its.mode != Mode::StopAndCopy)
    }

    fn fills_late(&self, site: &SiteId) -> bool {
        let traits = if *site == self.config.me { self.machines.traits } else { self.last_announced(site).get() };
        traits.is_none_or(|traits| traits.fills_late)
    }

    /// What keeps a site from resuming a local container's checkpoint; none if nothing is known to.
    #[must_use]
    pub fn standby_misfit(&self, container: &ContainerId, site: &SiteId) -> Option<Misfit> {
        let machine = self.machine_of(site).filter(|_| self.is_stateful(container))?;
        self.process_needs(container).check(&machine).err()
    }
}

/// The reason why a machine does not get an offer's processes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Refusal {
    #[error("it {0}")]
    Misfit(Misfit),
    #[error("the container could not return from it, and the source's setting `one_way_moves` is off")]
    OneWay,
}

impl From<Refusal> for Reason {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Misfit(misfit) => misfit.into(),
            Refusal::OneWay => Self::Failed(Text::clipped(&format!("{refusal}"))),
        }
    }
}

impl OfferedNeeds {
    /// Checks that a machine may get the processes. Returns whether they could come back, which is assumed if the source is unknown.
    fn admit(&self, offer: &Offer, source: Option<&Machine>, target: &Machine) -> Result<bool, Refusal> {
        // The offer's own kernel is lower if it is forced.
        self.needs.clone().on_kernel(offer.needs.kernel).check(target).map_err(Refusal::Misfit)?;
        let needs = self.needs.after(target);
        let returns =
            source.is_none_or(|source| Passage::of_checkpoint(&needs, source, target) == Passage::LiveAndBack);
        if returns || self.allows_one_way { Ok(returns) } else { Err(Refusal::OneWay) }
    }
}
