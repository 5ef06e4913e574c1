//! Chooses the sites that an offer names, by the bids expected from their gossip, and makes batches of offers.
//!
//! Every bidder reserves room until the award. An offer therefore joins a batch only if an edge site has room for it beside
//! all earlier offers that name the site. Cloud sites decline a batch, whose own reservations may make the edge seem full.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::predict::Forecast;
use super::{Prospect, Site};
use crate::attributes::Attributes;
use crate::availability::Witnessed;
use crate::bounded::List;
use crate::effect::Effect;
use crate::id::{ContainerId, OfferId, SiteId};
use crate::policy::facts::{MAX_OMISSIONS, OfferFacts, Omission, Omissions, SiteClass, SitePrefix};
use crate::policy::room::Demand;
use crate::policy::score::{Bidder, OfferContext, total};
use crate::policy::{Departure, spread};
use crate::record::bid::Bid;
use crate::record::offer::{MAX_NAMED, MIN_NAMED, Offer, OfferReason};
use crate::units::{PerMille, Time};

/// The most edge sites that a single offer names. Two places remain, for the predicted or preferred site and a cloud site.
const WIDE: usize = MAX_NAMED - 2;

/// The best unnamed sites that an offer lists with their reasons, where every member of a large mesh pays for its bytes.
const EXPLAINED_IN_LARGE_MESH: usize = 8;

/// The demands that earlier offers of a batch make each site reserve.
type Promised = BTreeMap<SiteId, Vec<Demand>>;

/// A peer's expected answer.
#[derive(Clone, Copy)]
struct Estimate {
    site: SiteId,
    is_cloud: bool,
    is_asleep: bool,
    score: i64,
    /// The reason why the peer is not expected to bid, if any.
    obstacle: Option<Omission>,
    /// The peer lacks room only because of its reservations. Gossip may still show those of an auction that it has lost.
    is_merely_reserved: bool,
}

/// The sites that an offer names.
struct Survey {
    named: Vec<SiteId>,
    /// An edge site is expected to bid.
    has_edge: bool,
    omissions: Omissions,
}

impl Site {
    /// Offers as many of these containers as the policy allows at once, and at least the first.
    pub(super) fn offer_all(&mut self, now: Time, departures: Vec<Departure>) -> Vec<Effect> {
        let allowed = usize::try_from(self.versions.ledger.parameters.max_open_offers()).unwrap_or(usize::MAX);
        let most = self.policy().placement().concurrent_offers().min(allowed.saturating_sub(self.sources.len()));
        let mut effects = vec![];
        if most > 1 && departures.len() > 1 && now >= self.placement.single_until && !self.awaits_upgrade() {
            let mut promised = Promised::new();
            for Departure { container, why } in departures.iter().take(most).cloned() {
                effects.extend(self.draft(container, why).and_then(|offer| self.ask(now, offer, Some(&mut promised))));
            }
        }
        let first = departures.into_iter().next().filter(|_| effects.is_empty());
        effects.extend(first.and_then(|Departure { container, why }| self.offer(now, container, why)));
        effects
    }

    /// A single offer for a local container.
    pub(super) fn offer(&mut self, now: Time, container: ContainerId, why: OfferReason) -> Option<Effect> {
        if self.awaits_upgrade() {
            return None;
        }
        let offer = self.as_carried(self.draft(container, why)?)?;
        if !self.is_classic() {
            return self.ask(now, offer, None);
        }
        let silent = self.unheard(now, &container);
        let named = self.named(now, &offer, silent.least_named(self.destinations(&container)));
        let attributes = if silent.0.is_empty() { Attributes::default() } else { Attributes::default().with(&silent) };
        Some(self.submit(now, Offer { named, ..offer }, &attributes))
    }

    /// The sites without fresh gossip, among those that may have a container.
    fn unheard(&self, now: Time, container: &ContainerId) -> Omissions {
        let heard = self.destinations(container).filter(|site| self.is_heard(now, site));
        // In a large mesh silent sites matter only if too few others are left.
        if self.neighbours.is_some() && heard.take(MIN_NAMED).count() == MIN_NAMED {
            return Omissions::default();
        }
        let omission = |site| {
            let is_asleep = self.traits(site).is_some_and(|traits| traits.asleep);
            (SitePrefix::of(site), if is_asleep { Omission::Asleep } else { Omission::Silent })
        };
        let silent = self.destinations(container).filter(|site| !self.is_heard(now, site));
        Omissions(List::first(silent.take(MAX_OMISSIONS).map(omission)))
    }

    /// Names sites and submits the offer. An offer in a batch is made only if an edge site has room for it.
    fn ask(&mut self, now: Time, mut offer: Offer, batch: Option<&mut Promised>) -> Option<Effect> {
        let facts = OfferFacts { edge_only: batch.is_some(), ..self.facts(now, &offer.container) };
        let attributes = self.with_node(Attributes::default().with(&facts));
        let own = self.policy().placement().offer_attributes(&self.view(now), &self.drafted(&offer, &attributes));
        let attributes = attributes.merged(&own);
        let survey = self.survey(now, &self.drafted(&offer, &attributes), &facts, batch.as_deref());
        match batch {
            Some(_) if !survey.has_edge => return None,
            Some(promised) => {
                let demand = Demand { cpu: offer.cpu, memory: offer.memory, ..facts.demand };
                survey.named.iter().for_each(|site| promised.entry(*site).or_default().push(demand));
            }
            None => self.wake_peer_for(now, &offer, &facts, survey.has_edge),
        }
        self.placement.stays.entry(offer.container).or_default().in_batch = facts.edge_only;
        let others = self.placement.outlooks.iter().filter(|(site, _)| **site != self.config.me);
        let witnessed = Witnessed::worst(others.map(|(site, outlook)| (*site, *outlook)), &survey.named);
        let attributes = if witnessed.is_empty() { attributes } else { attributes.with(&witnessed) };
        offer.named = List::first(survey.named);
        Some(self.submit(now, offer, &attributes.merged(&Attributes::default().with(&survey.omissions))))
    }

    /// Whether an offer that got no bid was one of a batch. Its container is then offered again at once, and alone.
    pub(super) fn retries_alone(&mut self, now: Time, container: &ContainerId) -> bool {
        let was_in_batch =
            self.placement.stays.get_mut(container).is_some_and(|stay| core::mem::take(&mut stay.in_batch));
        if was_in_batch {
            self.placement.single_until = now.after(self.config.gossip);
        }
        was_in_batch
    }

    fn drafted<'a>(&'a self, body: &'a Offer, attributes: &'a Attributes) -> OfferContext<'a> {
        OfferContext { source: self.config.me, body, attributes, container: self.container_attributes(&body.container) }
    }

    fn facts(&self, now: Time, container: &ContainerId) -> OfferFacts {
        let demand = self.containers.get(container).map(|known| self.demand(known, self.gpus_given()));
        let mut audience: Vec<SiteId> = self.whereabouts(now, container).iter().map(|one| one.serving).collect();
        if audience.is_empty() {
            audience.push(self.origin(container));
        }
        OfferFacts { demand: demand.unwrap_or_default(), audience: List::first(audience), edge_only: false }
    }

    /// Names the predicted or preferred site, the best edge sites, a sleeping site and a cloud site in case those
    /// decline, and then others up to the ledger's minimum.
    fn survey(&self, now: Time, offer: &OfferContext<'_>, facts: &OfferFacts, batch: Option<&Promised>) -> Survey {
        let body = offer.body;
        let estimate = |mut peer: Prospect<'_>| {
            batch
                .and_then(|promised| promised.get(&peer.site))
                .into_iter()
                .flatten()
                .for_each(|demand| peer.room.reserve(demand));
            self.estimate(now, offer, facts, &peer)
        };
        let may_have = self.may_have(&body.container);
        let estimates = |counts: &dyn Fn(&SiteId) -> bool| -> Vec<Estimate> {
            let heard = self.heard(now).filter(|(site, _)| counts(site) && may_have(site));
            heard.filter_map(|(site, capacity)| self.prospect(site, capacity)).map(estimate).collect()
        };
        let mut all = estimates(&|site| self.is_shortlisted(now, body, site));
        let able = all.iter().filter(|one| one.obstacle.is_none() && !one.is_cloud);
        if self.looks_further(body, able.count()) {
            all = estimates(&|_| true);
        }
        let replicas = self.other_replicas(&body.container);
        for one in &mut all {
            one.score -= spread::penalty(body, &one.site, replicas.get(&one.site).copied().unwrap_or_default());
        }
        all.sort_unstable_by_key(|one| (Reverse(one.score), one.site));

        let wanted = body.approached().or(body.preferred());
        let mut named: Vec<SiteId> = all.iter().map(|one| one.site).filter(|site| Some(*site) == wanted).collect();
        let width = if body.approached().is_some() { 1 } else { batch.map_or(WIDE, |_| MIN_NAMED) };
        let (mut edges, mut has_sleeper, mut has_cloud) = (0, false, body.why.follows_client());
        for one in all.iter_mut().filter(|one| one.obstacle.is_none()) {
            let has_place = if one.is_cloud { !has_cloud } else { edges < width && !(one.is_asleep && has_sleeper) };
            // Comparing versions decodes an announcement, so it is left to the sites that would be named.
            if has_place && self.is_unfit_for(now, &one.site, body) {
                one.obstacle = Some(Omission::Platform);
            } else if has_place {
                edges += usize::from(!one.is_cloud);
                has_sleeper |= one.is_asleep && !body.why.follows_client();
                has_cloud |= one.is_cloud;
                named.extend(Some(one.site).filter(|site| Some(*site) != wanted));
            }
        }
        let reserved = all.iter().filter(|one| one.is_merely_reserved && !one.is_cloud && Some(one.site) != wanted);
        named.extend(reserved.take(MIN_NAMED.min(width).saturating_sub(edges)).map(|one| one.site));

        let unheard = self.unheard(now, &body.container);
        let least = unheard.least_named(self.destinations(&body.container));
        let fillers: Vec<SiteId> =
            all.iter().map(|one| one.site).filter(|site| !named.contains(site)).take(MIN_NAMED).collect();
        named.extend(fillers.into_iter().take(least.saturating_sub(named.len())));
        if named.len() < least {
            named.clear();
        }

        let reason = |one: &Estimate| match one.obstacle {
            None if one.is_asleep => Omission::Asleep,
            obstacle => obstacle.unwrap_or(Omission::Outranked),
        };
        let unnamed = all.iter().filter(|one| !named.is_empty() && !named.contains(&one.site));
        let explained = if self.neighbours.is_some() { EXPLAINED_IN_LARGE_MESH } else { MAX_OMISSIONS };
        let unnamed = unnamed.take(explained).map(|one| (SitePrefix::of(&one.site), reason(one)));
        let omissions = Omissions(List::first(unnamed.chain(unheard.0.iter().copied()).take(MAX_OMISSIONS)));
        Survey { named, has_edge: edges > 0, omissions }
    }

    fn estimate(&self, now: Time, offer: &OfferContext<'_>, facts: &OfferFacts, peer: &Prospect<'_>) -> Estimate {
        let body = offer.body;
        let obstacle = if !peer.capacity.accepting {
            Some(Omission::NotAccepting)
        } else if self.check_platform(body, &peer.site, &peer.capacity.platform).is_err() {
            Some(Omission::Platform)
        } else if self.check_room(body, facts, peer).is_err() {
            Some(Omission::Full)
        } else if self.is_no_gain(body, &peer.site) {
            Some(Omission::Policy)
        } else {
            self.check_policy(now, offer, facts, peer).err().map(|_| Omission::Policy)
        };
        let released = Prospect { room: peer.room.unreserved(), ..*peer };
        let demand = Demand { cpu: body.cpu, memory: body.memory, ..facts.demand };
        let mode = self.profile(&body.container).map(|profile| profile.mode).unwrap_or_default();
        let mode = self.mode_towards(&peer.site, mode);
        let Forecast { downtime_ms, total_ms } = super::Pace::default().forecast_offer(now, mode, body, None);
        let (same_network, load) = (peer.capacity.network == self.config.network, peer.room.load_with(&demand));
        let bidder = Bidder {
            site: peer.site,
            bid: Bid { offer: OfferId([0; 32]), same_network, load, downtime_ms, total_ms },
            quote: self.quote(peer, facts, &demand),
            attributes: peer.attributes,
            discount: PerMille(0),
        };
        Estimate {
            site: peer.site,
            is_cloud: peer.traits.class == SiteClass::Cloud,
            is_asleep: peer.traits.asleep,
            score: total(&self.placement.strategy.terms(offer, &bidder)),
            obstacle,
            is_merely_reserved: obstacle == Some(Omission::Full)
                && !self.is_no_gain(body, &peer.site)
                && self.check_room(body, facts, &released).is_ok(),
        }
    }
}
