//! The policy `weighted`, the default: one score over all that is known of a bid, with weights that are mesh parameters.
//!
//! A container that an overload has driven from its site returns there once that site has room, because its users are near it.

use alloc::vec;
use alloc::vec::Vec;

use super::facts::{OfferFacts, SiteClass};
use super::score::{Bidder, OfferContext, Part, Term};
use super::{Departure, Placement, Strategy, cloud};
use crate::bounded::Text;
use crate::parameters::{Definition, Parameters};
use crate::record::bid::Reason;
use crate::record::offer::OfferReason;
use crate::site::{Prospect, Resident, View};
use crate::units::Millis;

/// Enough to relieve a site in one round, and few enough that their bids share a block.
const CONCURRENT_OFFERS: usize = 8;

const fn weight(key: &'static str, default: u64, help: &'static str) -> Definition {
    Definition::number(key, default, 0, 10_000, help)
}

/// The parameter of [`Weights::latency`].
pub const LATENCY: Definition =
    weight("weight.latency", 20, "Points that a bid loses for each millisecond of round trip to the clients");
/// The parameter of [`Weights::load`].
pub const LOAD: Definition =
    weight("weight.load", 10, "Points that a bid loses for each percent of load with the container");
/// The parameter of [`Weights::network`].
pub const NETWORK: Definition =
    weight("weight.network", 500, "Points that a bid loses on another network than the source's");
/// The parameter of [`Weights::downtime`].
pub const DOWNTIME: Definition =
    weight("weight.downtime", 5, "Points that a bid loses for each 10 ms of predicted downtime");
/// The parameter of [`Weights::time`].
pub const TIME: Definition =
    weight("weight.time", 10, "Points that a bid loses for each second that the handoff is predicted to take");
/// The parameter of [`Weights::warm`].
pub const WARM: Definition = weight("weight.warm", 100, "Points that a bid gains by a complete warm copy");
/// The parameter of [`Weights::availability`].
pub const AVAILABILITY: Definition =
    weight("weight.availability", 100, "Points that a bid loses for each percent of forecast unavailability");
/// The parameter of [`Weights::energy`].
pub const ENERGY: Definition =
    weight("weight.energy", 5, "Points that a bid loses for each watt that the container would draw");
/// The parameter of [`Weights::record`].
pub const RECORD: Definition = weight("weight.record", 1000, "Points that a bid loses by the worst track record");

/// The weights of the score's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weights {
    /// Points that a bid loses for each millisecond of round trip to the clients.
    pub latency: i64,
    /// Points that a bid loses for each percent of load with the container.
    pub load: i64,
    /// Points that a bid loses on another network than the source's.
    pub network: i64,
    /// Points that a bid loses for each 10 ms of predicted downtime.
    pub downtime: i64,
    /// Points that a bid loses for each second that the handoff is predicted to take.
    pub time: i64,
    /// Points that a bid gains by a complete warm copy.
    pub warm: i64,
    /// Points that a bid loses for each percent of forecast unavailability.
    pub availability: i64,
    /// Points that a bid loses for each watt that the container would draw.
    pub energy: i64,
    /// Points that a bid loses by the worst track record.
    pub record: i64,
}

impl Weights {
    /// The weights that a mesh has set.
    #[must_use]
    pub fn of(parameters: &Parameters) -> Self {
        let read = |definition| i64::try_from(parameters.number(definition)).unwrap_or(0);
        Self {
            latency: read(&LATENCY),
            load: read(&LOAD),
            network: read(&NETWORK),
            downtime: read(&DOWNTIME),
            time: read(&TIME),
            warm: read(&WARM),
            availability: read(&AVAILABILITY),
            energy: read(&ENERGY),
            record: read(&RECORD),
        }
    }
}

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub struct Weighted;

impl Placement for Weighted {
    fn merit(&self, strategy: &Strategy, _: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        let (weights, bid, quote) = (&strategy.weights, &bidder.bid, &bidder.quote);
        // Values have 32 bits and weights 14, so no product overflows.
        let millis = |span: Millis| i64::from(u32::try_from(span.0).unwrap_or(u32::MAX));
        let cost = |part, value: i64, weight: i64, unit: i64| Term { part, value, points: -value * weight / unit };
        let (availability, outage) = (quote.outlook.availability_ppm().into(), quote.outlook.down_ppm.into());
        let elsewhere = cost(Part::Network, i64::from(!bid.same_network), weights.network, 1);
        vec![
            cost(Part::Latency, quote.latency_us.into(), weights.latency, 1_000),
            cost(Part::Load, bid.load.0.into(), weights.load, 10),
            Term { value: bid.same_network.into(), ..elsewhere },
            cost(Part::Downtime, millis(bid.downtime_ms), weights.downtime, 10),
            cost(Part::Time, millis(bid.total_ms), weights.time, 1_000),
            cost(Part::Warm, quote.warm.0.min(1_000).into(), -weights.warm, 1_000),
            Term { value: availability, ..cost(Part::Availability, outage, weights.availability, 10_000) },
            cost(Part::Energy, quote.milliwatts.into(), weights.energy, 1_000),
            cost(Part::Record, bidder.discount.0.into(), weights.record, 1_000),
        ]
    }

    fn admits(&self, view: &View<'_>, offer: &OfferContext<'_>, site: &Prospect<'_>) -> Result<(), Reason> {
        let is_homeward = offer.body.why == OfferReason::Return && !view.is_cloud_site(&offer.source);
        if is_homeward && !offer.attributes.get::<OfferFacts>().is_some_and(|facts| facts.audience.contains(&site.site))
        {
            return Err(Reason::Failed(Text::clipped("the container returns to another site")));
        }
        Ok(())
    }

    fn departures(&self, view: &View<'_>) -> Vec<Departure> {
        if view.is_cloud() {
            return cloud::returns(view, &view.residents());
        }
        let may_return = |one: &Resident<'_>| {
            let origin = view.peer(&one.origin).filter(|site| site.traits.class == SiteClass::Edge);
            one.may_go && !one.has_clients && origin.is_some_and(|site| view.has_ample_room(&site, one))
        };
        let guests = if view.has_guests() { view.residents() } else { vec![] };
        let first =
            guests.into_iter().filter(may_return).min_by_key(|one| self.tolerance(&one.profile, one.attributes));
        first.map(|one| Departure { container: one.container, why: OfferReason::Return }).into_iter().collect()
    }

    fn concurrent_offers(&self) -> usize {
        CONCURRENT_OFFERS
    }
}
