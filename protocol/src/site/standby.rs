//! A site's part in the auction for a standby: which sites an owner names, whether a site bids, and the room that it keeps.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Site, about_as_near};
use crate::capacity::Capacity;
use crate::container::Needs;
use crate::handoff::{Open, Stage};
use crate::id::{ContainerId, OfferId, SiteId};
use crate::protection::Recovery;
use crate::record::failover::StandbyBid;
use crate::record::offer::{Offer, OfferReason};
use crate::units::{Bytes, Time};

impl Site {
    /// Sets the containers for which this site keeps room as their standby, or as a bidder for that role.
    pub fn keep_room_for(&mut self, containers: BTreeSet<ContainerId>) {
        self.standby_for = containers;
    }

    /// Notes the memory that another site's protected container or group uses. It counts in a bid and in the standby's room.
    pub fn note_standby_memory(&mut self, container: ContainerId, used: Bytes) {
        self.standby_memory.retain(|id, _| self.containers.contains_key(id));
        self.standby_memory.insert(container, used);
    }

    /// Reserves room for the containers whose standby this site is. One that arrives by a handoff, or runs here, is
    /// already counted.
    pub(super) fn reserve_for_standbys(&self, capacity: &mut Capacity, judged: Option<&OfferId>) {
        let judged = judged.and_then(|offer| self.offers.get(offer)).map(|open| open.body.container);
        let arrives = |id: &ContainerId| self.targets.values().any(|one| one.container() == *id && one.is_reserving());
        let waiting =
            self.standby_for.iter().filter(|id| Some(**id) != judged && !arrives(id) && self.usage(id).is_none());
        for demand in waiting.map(|id| self.standby_demand(id)) {
            capacity.cpu.reserved = capacity.cpu.reserved.plus(demand.cpu);
            capacity.memory.reserved = capacity.memory.reserved.plus(demand.memory);
            capacity.gpu.reserved = capacity.gpu.reserved.saturating_add(demand.gpus);
        }
    }

    /// A local container's platform requirements, and the sites that gossip shows able to be its standby, the best first.
    /// A standby that only restarts the container needs no more than its architecture.
    #[must_use]
    pub fn standby_candidates(
        &self,
        now: Time,
        container: &ContainerId,
        recovery: Recovery,
    ) -> Option<(Needs, Vec<SiteId>)> {
        let mut offer = self.draft(*container, OfferReason::Drain)?;
        if recovery == Recovery::Restart {
            offer.needs = offer.needs.for_files();
        }
        let is_able = |(site, has): &(&SiteId, &Capacity)| {
            self.is_eligible(site)
                && self.may_be_standby(container, site)
                && has.platform.architecture == offer.needs.architecture
                && self.fits(&offer, site, has).is_ok()
                && !self.is_incompatible(now, site, container)
        };
        let ranked =
            self.heard(now).filter(is_able).map(|(site, has)| (terms(&offer, has, &self.config.network), *site));
        let ranked: BTreeSet<_> = ranked.collect();
        // A site whose devices cannot take the container's memory can still restart it.
        let (resuming, others): (Vec<_>, _) = ranked
            .into_iter()
            .map(|(_, site)| site)
            .partition(|site| self.way_to_peer(site, container, true).is_some());
        let able = if resuming.is_empty() { others } else { resuming };
        // A copy at an ephemeral site is better than none.
        let (ephemeral, lasting): (Vec<_>, _) = able.into_iter().partition(|site| self.is_ephemeral(site));
        Some((offer.needs, if lasting.is_empty() { ephemeral } else { lasting }))
    }

    /// Leaves out the far candidates, because each commit waits for a round trip to the standby. Those on other networks are
    /// compared only with each other, so that one of them still wins.
    pub fn retain_near_standbys(&self, candidates: &mut Vec<SiteId>) {
        let place = |site: &SiteId| {
            let is_beside = self.peers.get(site).is_some_and(|peer| peer.capacity.network == self.config.network);
            (is_beside, self.estimated_round_trip(&self.config.me, site))
        };
        let places: Vec<_> = candidates.iter().map(place).collect();
        candidates.retain(|site| {
            let (is_beside, round_trip) = place(site);
            places.iter().all(|other| other.0 != is_beside || round_trip <= about_as_near(other.1))
        });
    }

    /// This site's bid to be a container's standby, if it can run the container and its admission limits allow it.
    #[must_use]
    pub fn bid_as_standby(&self, now: Time, container: &ContainerId, needs: &Needs) -> Option<StandbyBid> {
        let (known, capacity) = (self.containers.get(container)?, self.capacity(now)?);
        let memory = self.standby_demand(container).memory;
        let body = Offer { needs: needs.clone(), memory, ..self.draft(*container, OfferReason::Drain)? };
        let (id, source, bidders) = (OfferId([0; 32]), known.owner, Vec::new());
        let open = Open { id, source, body, award: None, bidders, attempt: 0, stage: Stage::Bidding };
        // A runner-up of an open offer may bid: it has no copy that a checkpoint could be confused with.
        let has_copy = self.sources.values().any(|source| source.container() == *container)
            || self.targets.values().any(|target| target.container() == *container && !target.is_waiting());
        let is_able = self.takes_part()
            && !has_copy
            // A container without a limit may grow to any size before its takeover.
            && self.check_guest_memory(container, Bytes(u64::MAX)).is_ok()
            && self.check_constraints(&source, container).is_ok()
            && self.may_be_standby(container, &self.config.me)
            && self.profile(container).is_some_and(|profile| self.moves(&profile))
            && self.allot_here(container, &Default::default()).is_ok()
            && needs.architecture == self.config.platform.architecture
            && self.check_admission(&open).and(self.check_versions(&open)).is_ok()
            && (needs.is_for_files() || self.check_machine_as_standby(&open).is_ok())
            && (self.standby_for.contains(container) && capacity.accepting || self.has_room(&open.body, &capacity).is_ok());
        let network = &self.peers.get(&source)?.capacity.network;
        is_able.then(|| terms(&open.body, &capacity, network))
    }

    /// Whether an auction would prefer a site as a container's standby, if it had the room.
    #[must_use]
    pub fn suits_as_standby(&self, container: &ContainerId, site: &SiteId) -> bool {
        self.may_be_standby(container, site) && !self.is_ephemeral(site)
    }

    /// Whether a peer has fresh gossip and accepts containers.
    #[must_use]
    pub fn is_accepting(&self, now: Time, site: &SiteId) -> bool {
        let peer = self.fresh_peer(now, site);
        self.is_eligible(site) && peer.is_some_and(|peer| peer.capacity.accepting)
    }
}

fn terms(offer: &Offer, has: &Capacity, owners_network: &crate::bounded::Text<64>) -> StandbyBid {
    let load = has.memory.load_with(offer.memory).max(has.cpu.load_with(offer.cpu));
    StandbyBid { same_network: has.network == *owners_network, load }
}
