//! Returns containers from a cloud site to the edge, once an edge site has room.
//!
//! Three rules prevent ping-pong. The edge site must stay below its thresholds by the hysteresis. The container counts with
//! the larger of its profile and its measured use. Its stay in the cloud doubles each time it comes back soon after a return.

use alloc::vec::Vec;

use super::Departure;
use super::facts::SiteClass;
use super::room::Demand;
use crate::record::offer::OfferReason;
use crate::site::{Arrival, Prospect, Resident, View};
use crate::units::Millis;

/// The longest stay before a return.
pub const LONGEST_STAY: Millis = Millis(900_000);

/// The most returns that are planned at once.
const MAX_RETURNS: usize = 8;

/// The stay of a container that arrives in the cloud. `last` is its previous stay, and the time since it returned from it.
#[must_use]
pub fn stay(dwell: Millis, last: Option<(Millis, Millis)>) -> Millis {
    let bounced = last.filter(|(_, away)| *away <= LONGEST_STAY);
    bounced.map_or(dwell, |(stay, _)| stay.plus(stay).clamp(Millis(1_000), LONGEST_STAY).max(dwell))
}

/// The residents that an edge site has room for, the least tolerant first. A container that an operator deployed at this
/// site or sent to it stays.
#[must_use]
pub fn returns(view: &View<'_>, residents: &[Resident<'_>]) -> Vec<Departure> {
    let mut waiting: Vec<&Resident<'_>> =
        residents.iter().filter(|one| one.may_go && one.arrival == Arrival::Moved).collect();
    waiting.sort_by_key(|one| view.strategy().policy.placement().tolerance(&one.profile, one.attributes));
    let Some(smallest) = waiting.iter().map(|one| one.demand).reduce(|a, b| Demand {
        cpu: a.cpu.min(b.cpu),
        memory: a.memory.min(b.memory),
        ..Default::default()
    }) else {
        return Vec::new();
    };
    // A full edge is the usual case here, and then no pair of container and site is looked at.
    let has_room = |site: &Prospect<'_>| site.room.check(&smallest, view.limits().hysteresis).is_ok();
    let mut sites: Vec<Prospect<'_>> =
        view.peers().filter(|site| site.traits.class == SiteClass::Edge && has_room(site)).collect();
    let place = |one: &Resident<'_>| {
        sites.iter_mut().find(|site| view.has_ample_room(site, one))?.room.reserve(&one.demand);
        Some(Departure { container: one.container, why: OfferReason::Return })
    };
    waiting.into_iter().filter_map(place).take(MAX_RETURNS).collect()
}
