//! The policy `eco`: a container goes to the most used site that fits, and lightly used sites empty themselves and sleep.
//!
//! Invariant: consolidation moves a container only to a validator or to a more used site, so two sites never trade theirs.

use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::facts::SiteClass;
use super::score::{Bidder, OfferContext, Part, Term};
use super::{Departure, Placement, Strategy, cloud};
use crate::bounded::Text;
use crate::id::SiteId;
use crate::parameters::{Definition, Parameters};
use crate::record::bid::Reason;
use crate::record::membership::Role;
use crate::record::offer::OfferReason;
use crate::site::{Arrival, Prospect, Resident, View};
use crate::units::{Millis, PerMille};

/// The parameter of [`EcoLimits::light`].
pub const LIGHT: Definition = Definition::number(
    "eco.light_percent",
    20,
    0,
    100,
    "Load below which a site empties itself under `eco`, in percent",
);

/// The parameter of [`EcoLimits::idle`].
pub const IDLE: Definition = Definition::number(
    "eco.idle_ms",
    60_000,
    1_000,
    86_400_000,
    "Time for which a site is lightly used before it empties itself, and empty before it sleeps, in milliseconds",
);

/// The mesh parameters of `eco`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EcoLimits {
    /// The load below which a site is lightly used.
    pub light: PerMille,
    /// How long a site is lightly used before it empties itself, and empty before it sleeps.
    pub idle: Millis,
}

impl EcoLimits {
    /// The limits that a mesh has set.
    #[must_use]
    pub fn of(parameters: &Parameters) -> Self {
        Self { light: PerMille::of(parameters.number(&LIGHT), 100), idle: Millis(parameters.number(&IDLE)) }
    }
}

/// See the [module](self).
#[derive(Clone, Copy, Debug)]
pub struct Eco;

impl Placement for Eco {
    fn merit(&self, _: &Strategy, _: &OfferContext<'_>, bidder: &Bidder<'_>) -> Vec<Term> {
        vec![Term::linear(Part::Load, bidder.bid.load.0, 1)]
    }

    fn admits(&self, view: &View<'_>, offer: &OfferContext<'_>, site: &Prospect<'_>) -> Result<(), Reason> {
        let OfferReason::Consolidate { load } = offer.body.why else { return Ok(()) };
        let decline = |text| Err(Reason::Failed(Text::clipped(text)));
        if !absorbs(site, load, &offer.source) {
            decline("it is asleep, empty or less used than the source")
        } else if site.site == view.me() && is_light(view) && view.residents().iter().any(|one| one.is_leaving) {
            decline("it is emptying itself")
        } else {
            Ok(())
        }
    }

    fn departures(&self, view: &View<'_>) -> Vec<Departure> {
        if view.is_cloud() {
            return cloud::returns(view, &view.residents());
        }
        if is_light(view) { consolidation(view).unwrap_or_default() } else { vec![] }
    }

    fn sleeps(&self) -> bool {
        true
    }
}

/// Whether this site has been lightly used for long enough to empty itself. A validator would stay awake anyway.
fn is_light(view: &View<'_>) -> bool {
    view.role() == Some(Role::Member) && view.light_for() >= view.strategy().eco.idle
}

/// Whether a site may take the containers of a source that empties itself at this load.
fn absorbs(site: &Prospect<'_>, load: PerMille, source: &SiteId) -> bool {
    let is_fuller = site.traits.occupied && (site.room.load(), site.site) > (load, *source);
    site.traits.class == SiteClass::Edge && !site.traits.asleep && (site.role == Role::Validator || is_fuller)
}

/// All containers of the site, if all of them can leave. Moving only some would save no energy.
fn consolidation(view: &View<'_>) -> Option<Vec<Departure>> {
    let mut residents: Vec<Resident<'_>> = view.residents().into_iter().filter(|one| !one.is_leaving).collect();
    let stays = |one: &Resident<'_>| !one.may_go || one.has_clients || one.arrival == Arrival::Preferred;
    if residents.is_empty() || residents.iter().any(stays) {
        return None;
    }
    let load = view.room()?.load();
    let mut sites: Vec<Prospect<'_>> = view.peers().filter(|site| absorbs(site, load, &view.me())).collect();
    sites.sort_by_key(|site| Reverse(site.room.load()));
    residents.sort_by_key(|one| Reverse((one.demand.memory, one.demand.cpu)));
    let place = |one: &Resident<'_>| {
        sites.iter_mut().find(|site| view.has_ample_room(site, one))?.room.reserve(&one.demand);
        Some(Departure { container: one.container, why: OfferReason::Consolidate { load } })
    };
    residents.iter().map(place).collect()
}
