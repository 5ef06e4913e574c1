//! Predicts the downtime and duration of a migration for a bid.
//!
//! The downtime is the container's [own cost](super::footprint), times the slowness of both sites, plus the delays of the network
//! and the transfer of the memory and files left to the freeze. To judge a prediction, compare the bid in the ledger with the
//! measured spans of its `Done`.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::Site;
use super::footprint::{DataFootprint, DowntimeFacts, FileBytes, Footprint, LocalFacts, UNIT, factor};
use super::links::{ImageBytes, Link, LinkRate, TransferLimit};
use crate::Event;
use crate::container::{Mode, Profile};
use crate::device::{BidDevices, MoveWay, OfferedDevices};
use crate::handoff::Open;
use crate::handoff::early::Early;
use crate::id::{ContainerId, ImageId, OfferId, SiteId};
use crate::machine::SocketKinds;
use crate::record::bid::Reason;
use crate::record::done::Done;
use crate::record::membership::Role;
use crate::record::offer::Offer;
use crate::units::{Bytes, Millis, Time};

/// Engines take about this long to stop a stateless container and start another.
const RESTART_MS: u64 = 1_000;

/// The approximate time to create a container without its processes, excluding transfers.
const PREPARE_MS: u64 = 500;

/// The round trips between source and target, or to the validators, that a migration takes beside its downtime and transfers.
const PREPARE_ROUND_TRIPS: u64 = 16;

/// The rate at which engines export, verify and load an image, in bytes per ms.
const IMAGE_PER_MS: u64 = 40_000;

/// An image shrinks to this many hundredths on a link that leaves time to compress it.
const IMAGE_PACKED: u64 = 40;

/// The downtime assumed for a container whose offer does not describe it, excluding the transfer of memory.
const STANDSTILL_MS: u64 = 80;

/// One part in this many of a container's cost is its restore, beside which the `Receipt` is committed.
const RESTORE_SHARE: u64 = 3;

/// The time between the last round of pre-copy and the freeze. The memory written meanwhile is sent during the downtime.
const LAST_ROUND_MS: u64 = 200;

/// The source slows a container down until its last pages take no longer than this.
const CONVERGED_MS: u64 = 100;

/// The rate at which a restore puts pre-copied memory in place, in bytes per ms.
const PLACED_PER_MS: u64 = 1_000_000;

/// One in this many pre-copied pages is assumed to be dirty at the freeze, if the dirty rate is not known.
const CHANGED: u64 = 32;

/// The link rate assumed before any measurement: 1 Gbit/s, in bytes per ms.
const LINK_PER_MS: u64 = 110_000;

/// The first kernel with the `PAGEMAP_SCAN` ioctl.
const PAGEMAP_SCAN: (u16, u16) = (6, 7);

/// The rate at which CRIU scans pages, in bytes per ms: 1 GiB in 150 ms.
const SCANNED_PER_MS: u64 = (1 << 30) / 150;

/// The number of recent migrations in a median, which follows a change after half as many.
const REMEMBERED: usize = 9;

/// The age at which a measurement expires. Otherwise a site that declines because of one slow migration would never
/// measure again.
const FRESH: Millis = Millis(600_000);

/// The smallest transfer that measures the link's rate. Smaller ones are dominated by the engine and by latency.
const MEASURABLE: Bytes = Bytes(16 << 20);

/// Measurements of recent migrations to this site.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// Transfer rates from any site, in bytes per ms. They are the guess for a link that is not measured.
    rates: Recent,
    pub(super) links: BTreeMap<SiteId, Link>,
    /// The images that this site has, with their sizes.
    pub(super) images: BTreeMap<ImageId, Bytes>,
    /// The times of post-copy and hybrid migrations, in thousandths of their containers' costs.
    slowness: Recent,
    local: BTreeMap<ContainerId, LocalFacts>,
    /// The basis of each arrival until its `Done`, whose block drops the offer's attributes.
    arriving: BTreeMap<OfferId, Basis>,
    pub(super) limit: Option<TransferLimit>,
}

/// The parts of a prediction that an offer's attributes and the network give.
#[derive(Clone, Debug)]
pub(super) struct Basis {
    facts: DowntimeFacts,
    data: DataFootprint,
    files: FileBytes,
    /// The size of the image, if this site lacks it.
    image: Bytes,
    /// The measured or limited rate from the source, in bytes a second.
    link: Option<Bytes>,
    /// Whether the pages are placed after the resume, although the mode has no post-copy.
    places_late: bool,
    /// Whether both sites consent to a resume before the commit.
    is_early: bool,
    /// The kernel that the source runs, if it has been heard. The container may need only an older one.
    source_kernel: Option<(u16, u16)>,
    /// The round trip between source and target.
    source_us: u64,
    /// The round trip from the target to the farthest of the nearest validators that make a quorum.
    quorum_us: u64,
}

impl Basis {
    /// The part of a commit's three one-way delays that no restore hides. A mode without post-copy also fetches pages before it.
    fn wait_us(&self, mode: Mode, work_us: u64) -> u64 {
        let commit = self.quorum_us * 3 / 2;
        match mode {
            Mode::Hybrid | Mode::PostCopy if self.is_early => 0,
            Mode::Hybrid | Mode::PostCopy => commit.saturating_sub(work_us / RESTORE_SHARE),
            Mode::PreCopy if self.is_early => self.source_us,
            Mode::PreCopy | Mode::StopAndCopy | Mode::Restart => commit + self.source_us,
        }
    }
}

/// The last measurements of a kind and when they were taken, the newest last.
#[derive(Clone, Debug, Default)]
struct Recent(VecDeque<(Time, u64)>);

impl Recent {
    fn push(&mut self, now: Time, measured: u64) {
        if self.0.len() == REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back((now, measured));
    }

    fn median(&self, now: Time) -> Option<u64> {
        let fresh = self.0.iter().filter(|(at, _)| now.since(*at) <= FRESH);
        let mut sorted: Vec<u64> = fresh.map(|(_, measured)| *measured).collect();
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied()
    }
}

/// A bidder's prediction for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Forecast {
    /// The predicted downtime.
    pub downtime_ms: Millis,
    /// The predicted time from the award until the target has all pages.
    pub total_ms: Millis,
}

impl Pace {
    /// Records the measurements of a migration to this site. Skips spans of zero, which a restart of the target leaves.
    fn learn(&mut self, now: Time, mode: Mode, offer: &Offer, basis: Option<&Basis>, done: &Done) {
        let spans = &done.spans;
        if mode != Mode::Restart && spans.standstill() > Millis(0) {
            let waited = basis.map_or(0, |basis| basis.wait_us(mode, self.work_us(now, Some(basis))));
            let transfer = self.transfer_ms(now, mode, memory_of(offer, basis), basis);
            let work_us = spans.standstill().0.saturating_sub(transfer).saturating_mul(1_000).saturating_sub(waited);
            // A transfer's time is known too roughly to be taken off.
            if transfer == 0 {
                let cost_us = basis.map_or(STANDSTILL_MS * 1_000, |basis| basis.facts.cost_us(basis.data));
                self.slowness.push(now, factor(work_us, cost_us).into());
            }
            // A sample of the writes may have caught a burst that had ended by the freeze.
            if let Some(Basis { facts, data, .. }) = basis
                && self.last_writes_ms(now, basis) <= spans.standstill().0 / 2
            {
                let moves = facts.moves_with(*data, work_us.saturating_mul(UNIT) / self.joint_slowness(now, basis));
                self.local.entry(offer.container).or_default().moves = moves;
            }
        }
        let moving = [spans.prepare_ms, spans.send_ms, spans.pull_ms, spans.fill_ms];
        let took = moving.into_iter().fold(Millis(0), Millis::plus).0.saturating_sub(PREPARE_MS);
        if done.bytes >= MEASURABLE && took > 0 {
            self.rates.push(now, done.bytes.0 / took);
        }
    }

    /// The mean slowness of this site and the source, as far as they have measured it.
    fn joint_slowness(&self, now: Time, basis: Option<&Basis>) -> u64 {
        match (self.slowness.median(now), basis.and_then(|basis| basis.facts.slowness).map(u64::from)) {
            (Some(own), Some(source)) => own.midpoint(source),
            (own, source) => own.or(source).unwrap_or(UNIT),
        }
        .max(1)
    }

    /// The time for dump, restore and checks.
    fn work_us(&self, now: Time, basis: Option<&Basis>) -> u64 {
        let cost = basis.map_or(STANDSTILL_MS * 1_000, |basis| basis.facts.cost_us(basis.data));
        cost.saturating_mul(self.joint_slowness(now, basis)) / UNIT
    }

    /// The transfer rate, in bytes per ms.
    fn link(&self, now: Time, measured: Option<Bytes>) -> u64 {
        measured.map(|rate| rate.0 / 1_000).or_else(|| self.rates.median(now)).unwrap_or(LINK_PER_MS).max(1)
    }

    /// The time for which a mode keeps a container frozen while its memory and its last writes are sent and put in place.
    fn transfer_ms(&self, now: Time, mode: Mode, Bytes(memory): Bytes, basis: Option<&Basis>) -> u64 {
        let written = |rate: Bytes| (rate.0.saturating_mul(LAST_ROUND_MS) / 1_000).min(memory);
        let dirty = basis.and_then(|basis| basis.facts.dirty_rate).map_or(memory / CHANGED, written);
        let link = self.link(now, basis.and_then(|basis| basis.link));
        let memory_ms = match mode {
            Mode::Restart | Mode::PostCopy | Mode::Hybrid => 0,
            Mode::StopAndCopy => memory / link,
            // Without a known rate, the container's earlier moves tell what its last pages cost.
            Mode::PreCopy if let Some(basis) = basis.filter(|basis| basis.places_late) => {
                basis.facts.dirty_rate.map_or(0, |_| (dirty / link).min(CONVERGED_MS))
            }
            Mode::PreCopy => (memory / PLACED_PER_MS).saturating_add(dirty / link),
        };
        memory_ms.saturating_add(self.last_writes_ms(now, basis))
    }

    fn last_writes_ms(&self, now: Time, basis: Option<&Basis>) -> u64 {
        basis.map_or(0, |basis| basis.data.files.last_writes().0 / self.link(now, basis.link))
    }

    /// Predicts a migration in this mode that transfers `size` bytes, of which at most `memory` are memory.
    fn forecast(&self, now: Time, mode: Mode, size: Bytes, memory: Bytes, basis: Option<&Basis>) -> Forecast {
        let (work_us, memory) = (self.work_us(now, basis), size.min(memory));
        // The `Yield` takes one way.
        let delay_us = basis.map_or(0, |basis| basis.source_us / 2 + basis.wait_us(mode, work_us));
        let standstill = match mode {
            Mode::Restart => RESTART_MS,
            _ => (work_us.saturating_add(delay_us) / 1_000).saturating_add(self.transfer_ms(now, mode, memory, basis)),
        };
        let (image, round_trip_us) = basis.map_or((0, 0), |basis| (basis.image.0, basis.source_us));
        let beside = match mode {
            Mode::Restart => basis.map_or(0, |basis| basis.files.0.0),
            Mode::StopAndCopy => size.minus(memory).0,
            Mode::PreCopy | Mode::PostCopy | Mode::Hybrid => size.0,
        };
        let link = self.link(now, basis.and_then(|basis| basis.link));
        let beside = beside.saturating_add(image / 100 * IMAGE_PACKED) / link;
        let prepare = PREPARE_MS + round_trip_us * PREPARE_ROUND_TRIPS / 1_000 + image / IMAGE_PER_MS;
        let total = prepare.saturating_add(standstill).saturating_add(beside);
        Forecast { downtime_ms: Millis(standstill), total_ms: Millis(total) }
    }

    /// As [`Pace::forecast`], plus the [`page_scan`] time of the source's kernel, as far as measured downtimes do not include it.
    pub(super) fn forecast_offer(&self, now: Time, mode: Mode, offer: &Offer, basis: Option<&Basis>) -> Forecast {
        let usual = self.forecast(now, mode, offer.size, memory_of(offer, basis), basis);
        let unmeasured = basis.map_or(STANDSTILL_MS * 1_000, |basis| basis.facts.counted_us(basis.data));
        let measured = self.work_us(now, basis).saturating_sub(unmeasured) / 1_000;
        let kernel = basis.and_then(|basis| basis.source_kernel).unwrap_or(offer.needs.kernel);
        let scan = page_scan(mode, kernel, memory_of(offer, basis));
        let more = Millis(scan.0.saturating_sub(measured));
        Forecast { downtime_ms: usual.downtime_ms.plus(more), total_ms: usual.total_ms.plus(more) }
    }
}

/// The part of an offer's size that is memory.
fn memory_of(offer: &Offer, basis: Option<&Basis>) -> Bytes {
    offer.size.minus(basis.map_or(Bytes(0), |basis| basis.files.0)).min(offer.memory)
}

/// The downtime that a site without measurements predicts for a container with this much memory, over 1 Gbit/s.
#[must_use]
pub fn standstill(mode: Mode, memory: Bytes) -> Millis {
    Pace::default().forecast(Time(0), mode, memory, memory, None).downtime_ms
}

/// The downtime that a source with this kernel adds. Without `PAGEMAP_SCAN`, CRIU goes through all pages of the frozen container.
#[must_use]
pub fn page_scan(mode: Mode, kernel: (u16, u16), memory: Bytes) -> Millis {
    if mode == Mode::Restart || kernel >= PAGEMAP_SCAN { Millis(0) } else { Millis(memory.0 / SCANNED_PER_MS) }
}

impl Site {
    /// The downtime that this site predicts for a local container, by its footprint and its last moves.
    #[must_use]
    pub fn predict_downtime(&self, now: Time, container: &ContainerId, memory: Bytes) -> Millis {
        let (leader, me) = (self.leader(container), self.config.me);
        let data = self.data_footprint(&leader);
        let basis = self.downtime_facts(now, &leader).map(|facts| self.basis(facts, data, &me, &leader));
        let (way, mode) = (self.way_of(&leader).ok().flatten(), self.profile(&leader).map(|profile| profile.mode));
        let mode = if way == Some(MoveWay::Restart) { Mode::Restart } else { mode.unwrap_or_default() };
        let devices = self.device_transfer(now, &me, way, self.offered_devices(&leader));
        let usual = self.pace.forecast(now, mode, memory, memory, basis.as_ref()).downtime_ms;
        usual.plus(page_scan(mode, self.config.platform.kernel, memory)).plus(devices)
    }

    /// This site's prediction for an offer.
    pub(super) fn forecast(&self, now: Time, mode: Mode, open: &Open, devices: Option<&BidDevices>) -> Forecast {
        let usual = self.pace.forecast_offer(now, mode, &open.body, self.basis_of(open).as_ref());
        let more =
            self.device_transfer(now, &open.source, devices.map(|bid| bid.way), self.offer_attributes(&open.id).get());
        Forecast { downtime_ms: usual.downtime_ms.plus(more), total_ms: usual.total_ms.plus(more) }
    }

    /// The time to send a device's memory. The driver's checkpoint copies it during the freeze, and needs all of it before the resume.
    fn device_transfer(
        &self,
        now: Time,
        from: &SiteId,
        way: Option<MoveWay>,
        offered: Option<OfferedDevices>,
    ) -> Millis {
        let memory = offered.filter(|_| way == Some(MoveWay::Driver)).map_or(0, |it| it.used.memory.0);
        Millis(memory / self.pace.link(now, self.limited_link(from)))
    }

    /// The rate from a site to this one in bytes a second, if it was measured.
    #[must_use]
    pub fn measured_link(&self, from: &SiteId) -> Option<Bytes> {
        self.pace.links.get(from)?.rate()
    }

    /// The measured rate within the limits of both sites; none if there is neither a measurement nor a limit.
    fn limited_link(&self, from: &SiteId) -> Option<Bytes> {
        let measured = self.measured_link(from);
        self.transfer_limit(from).map(|limit| measured.unwrap_or(Bytes(LINK_PER_MS * 1_000)).min(limit)).or(measured)
    }

    /// The rate from a site with which this one predicts.
    pub(super) fn link_from(&self, now: Time, from: &SiteId) -> LinkRate {
        let rate = Bytes(self.pace.link(now, self.limited_link(from)).saturating_mul(1_000));
        LinkRate { rate, is_measured: self.measured_link(from).is_some() }
    }

    /// Checks that the predicted downtime is within the profile's limit.
    pub(super) fn check_downtime(
        &self,
        now: Time,
        profile: &Profile,
        open: &Open,
        devices: Option<&BidDevices>,
    ) -> Result<(), Reason> {
        let (predicted, limit) = (self.forecast(now, profile.mode, open, devices).downtime_ms, profile.max_downtime_ms);
        if limit > Millis(0) && predicted > limit { Err(Reason::Downtime(predicted)) } else { Ok(()) }
    }

    fn basis_of(&self, open: &Open) -> Option<Basis> {
        let attributes = self.offer_attributes(&open.id);
        let lacked = attributes.get().filter(|_| !self.pace.images.contains_key(&open.body.needs.image));
        let (ImageBytes(image), files) = (lacked.unwrap_or_default(), attributes.get().unwrap_or_default());
        let (facts, data) = (attributes.get()?, attributes.get().unwrap_or_default());
        let is_early = self.hands_over_early && attributes.has::<Early>();
        Some(Basis { files, image, is_early, ..self.basis(facts, data, &open.source, &open.body.container) })
    }

    fn basis(&self, facts: DowntimeFacts, data: DataFootprint, source: &SiteId, container: &ContainerId) -> Basis {
        let round_trip = |site| u64::from(self.estimated_round_trip(&self.config.me, site));
        let validators = self.members.iter().filter(|(_, role)| **role == Role::Validator);
        let mut round_trips: Vec<u64> = validators.map(|(site, _)| round_trip(site)).collect();
        round_trips.sort_unstable();
        let quorum_us = round_trips.get(round_trips.len() * 2 / 3).copied().unwrap_or(0);
        let (files, image, link) = (FileBytes::default(), Bytes(0), self.limited_link(source));
        let places_late = self.places_pages_late(container);
        let source_kernel = self.peers.get(source).map(|peer| peer.capacity.platform.kernel);
        let (is_early, source_us) =
            (self.hands_over_early && !self.versions.protected.contains(container), round_trip(source));
        Basis { facts, data, files, image, link, places_late, is_early, source_kernel, source_us, quorum_us }
    }

    /// The attribute for the offer of a local container. None until a footprint of its group is measured.
    pub(super) fn downtime_facts(&self, now: Time, leader: &ContainerId) -> Option<DowntimeFacts> {
        let measured = self.group_members(leader).filter_map(|member| self.pace.local.get(&member)?.footprint);
        let footprint = measured.reduce(Footprint::plus)?;
        let LocalFacts { dirty_rate, moves, .. } = self.pace.local.get(leader).cloned().unwrap_or_default();
        let slowness = self.pace.slowness.median(now).and_then(|slowness| slowness.try_into().ok());
        Some(DowntimeFacts { footprint, dirty_rate, moves, slowness })
    }

    /// The files and connections of a local container's group, as they were last measured.
    #[must_use]
    pub fn data_footprint(&self, container: &ContainerId) -> DataFootprint {
        self.group_members(&self.leader(container)).fold(DataFootprint::default(), |sum, member| DataFootprint {
            files: sum.files.plus(self.placement.files.get(&member).copied().unwrap_or_default()),
            connections: sum.connections.saturating_add(self.pace.local.get(&member).map_or(0, |its| its.connections)),
        })
    }

    pub(super) fn sockets_of(&self, container: &ContainerId) -> SocketKinds {
        self.pace.local.get(container).map(|facts| facts.sockets).unwrap_or_default()
    }

    pub(super) fn note_local(&mut self, container: ContainerId, note: impl FnOnce(&mut LocalFacts)) {
        if self.owns(&container) {
            note(self.pace.local.entry(container).or_default());
        }
    }

    /// Learns from the completed migrations to this site, and forgets the containers that have left it.
    pub(super) fn learn_pace(&mut self, now: Time, event: &Event) {
        match event {
            Event::Received { offer, owner, .. } if *owner == self.config.me => {
                let basis = self.offers.get(offer).and_then(|open| self.basis_of(open));
                self.pace.arriving.retain(|offer, _| self.offers.contains_key(offer));
                self.pace.arriving.extend(basis.map(|basis| (*offer, basis)));
            }
            Event::Closed { offer, done } => {
                self.learn_arrival(now, offer, done);
                self.pace.local.retain(|container, _| self.owned.contains(container));
                self.placement.files.retain(|container, _| self.owned.contains(container));
            }
            Event::Retired { container, .. } => {
                self.pace.local.remove(container);
                self.placement.files.remove(container);
            }
            _ => {}
        }
    }

    fn learn_arrival(&mut self, now: Time, offer: &OfferId, done: &Done) {
        let open = self.offers.get(offer).filter(|_| self.targets.get(offer).is_some_and(|target| target.runs()));
        let Some((open, profile)) = open.and_then(|open| Some((open, self.profile_here(open)?))) else {
            return;
        };
        let basis = self.pace.arriving.remove(offer);
        let mode = if open.body.needs.is_for_files() || self.offered_files(open).is_some() {
            Mode::Restart
        } else if profile.mode.uses_postcopy() && self.targets.get(offer).is_some_and(|its| its.completes_before_resume)
        {
            // The closed offer no longer has the attribute that ruled out post-copy.
            Mode::PreCopy
        } else {
            profile.mode
        };
        self.pace.learn(now, mode, &open.body, basis.as_ref(), done);
    }
}

#[cfg(test)]
mod tests;
