//! A site's neighbours in a large mesh: which sites are near, and which of the others an auction still considers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::Site;
use crate::capacity::Capacity;
use crate::event::Event;
use crate::id::{OfferId, SiteId};
use crate::neighbourhood::{draw, salt_of};
use crate::policy::mobility;
use crate::record::offer::{MIN_NAMED, Offer, OfferReason};
use crate::units::Time;
use crate::vehicle::Position;

/// The far sites that an offer considers, and that bid unasked, beside the source's neighbours.
const FAR_SAMPLE: u64 = 16;

/// The partners of past handoffs that stay neighbours.
const PARTNERS: usize = 2;

impl Site {
    /// Sets the neighbours that this site has chosen; none while all pairs of the mesh connect.
    pub fn set_neighbours(&mut self, now: Time, chosen: Option<&BTreeSet<SiteId>>) {
        let before = self.neighbours.take().unwrap_or_default();
        let since = |site: &SiteId| (*site, before.get(site).copied().unwrap_or(now));
        self.neighbours = chosen.map(|chosen| chosen.iter().map(since).collect::<BTreeMap<_, _>>());
    }

    /// The neighbours that this site has chosen; none while all pairs of the mesh connect.
    #[must_use]
    pub fn neighbours(&self) -> Option<Vec<SiteId>> {
        self.neighbours.as_ref().map(|chosen| chosen.keys().copied().collect())
    }

    /// Whether a member is up: by its gossip, or in a large mesh by its summaries.
    #[must_use]
    pub fn is_heard(&self, now: Time, site: &SiteId) -> bool {
        self.fresh_peer(now, site).is_some()
    }

    /// A member's last capacity, however old.
    #[must_use]
    pub fn last_heard(&self, site: &SiteId) -> Option<&Capacity> {
        self.peers.get(site).map(|peer| &peer.capacity)
    }

    /// The `count` sites that are up and nearest to this one, and the partners of its last handoffs. Positions decide, and for sites
    /// without one round trips.
    #[must_use]
    pub fn nearest(&self, now: Time, count: usize) -> BTreeSet<SiteId> {
        let me = self.config.me;
        let here = self.position(&me);
        let rank = |site: &SiteId| {
            let distance = here.zip(self.position(site)).map(|(here, there)| here.rough_distance(there));
            let cost = distance.unwrap_or_else(|| self.estimated_round_trip(&me, site).into());
            // Noise in round trips must not exchange neighbours.
            let is_kept = self.neighbours.as_ref().is_some_and(|chosen| chosen.contains_key(site));
            let cost = if is_kept && distance.is_none() { cost / 2 } else { cost };
            (distance.is_none(), cost, draw(salt_of(&me.0), site), *site)
        };
        let mut all: Vec<_> =
            self.heard(now).map(|(site, _)| site).filter(|site| self.is_eligible(site)).map(rank).collect();
        if all.len() > count {
            all.select_nth_unstable(count);
            all.truncate(count);
        }
        let partners = self.partners.iter().copied().filter(|site| self.is_heard(now, site));
        all.into_iter().map(|(.., site)| site).chain(partners).collect()
    }

    /// Notes the other party of a handoff that has come as far as its receipt.
    pub(super) fn note_partner(&mut self, event: &Event) {
        let Event::Received { offer, owner, .. } = event else { return };
        let Some(source) = self.offers.get(offer).map(|open| open.source) else { return };
        if [source, *owner].contains(&self.config.me) {
            let partner = if source == self.config.me { *owner } else { source };
            self.partners.retain(|site| *site != partner);
            self.partners.insert(0, partner);
            self.partners.truncate(PARTNERS);
        }
    }

    /// Whether this site gets a member's whole capacity, as it does everybody's in a small mesh.
    fn is_near(&self, now: Time, site: &SiteId) -> bool {
        let seen = self.peers.get(site).and_then(|peer| peer.seen);
        self.neighbours.is_none() || seen.is_some_and(|seen| now.since(seen) <= self.config.stale)
    }

    fn is_drawn(&self, salt: u64, site: &SiteId) -> bool {
        draw(salt, site) % (self.members.len() as u64).max(1) < FAR_SAMPLE
    }

    /// Whether an offer that reacts to a client's report passes over a site, because the client hears it no better. In a large mesh,
    /// every member would pay for that site's decline.
    pub(super) fn is_no_gain(&self, offer: &Offer, site: &SiteId) -> bool {
        let OfferReason::Mobility { report } = &offer.why else { return false };
        self.neighbours.is_some() && !mobility::gains(&report.body, &self.config.me, site, &self.config.limits)
    }

    /// Whether an offer looks at a site before it looks at all: at neighbours, at the sites that it is for, at cloud sites, and at
    /// some far sites, so that those can win too.
    pub(super) fn is_shortlisted(&self, now: Time, offer: &Offer, site: &SiteId) -> bool {
        self.is_near(now, site)
            || matches!(&offer.why, OfferReason::Mobility { report } if report.body.signal(site).is_some())
            || offer.approached().or(offer.preferred()) == Some(*site)
            || self.is_cloud(site)
            || self.is_drawn(salt_of(&offer.container.0) ^ now.0, site)
    }

    /// Whether an offer looks at all sites, because only `able` sites of its shortlist can take the container.
    pub(super) fn looks_further(&self, offer: &Offer, able: usize) -> bool {
        self.neighbours.is_some()
            && able < MIN_NAMED
            && (able == 0 || !matches!(offer.why, OfferReason::Mobility { .. }))
    }

    /// Whether this site may answer an offer that does not name it. In a large mesh few do, or each offer would cost a thousand bids.
    pub(super) fn may_volunteer(&self, now: Time, offer: &OfferId, source: &SiteId) -> bool {
        self.is_near(now, source) || self.is_drawn(salt_of(&offer.0), &self.config.me)
    }
}

impl Position {
    /// A measure that sorts nearby positions by their distance from this one: its square, on a flat map around this position.
    #[must_use]
    pub fn rough_distance(self, other: Self) -> u64 {
        const TURN: i64 = 3_600_000_000;
        let north = (i64::from(other.lat_e7) - i64::from(self.lat_e7)).unsigned_abs();
        let east =
            ((i64::from(other.lon_e7) - i64::from(self.lon_e7) + TURN / 2).rem_euclid(TURN) - TURN / 2).unsigned_abs();
        // Bhaskara's approximation of the cosine, for whole degrees.
        let square = u64::from(self.lat_e7.unsigned_abs() / 10_000_000).min(90).pow(2);
        let east = east * (32_400 - 4 * square) / (32_400 + square);
        north.saturating_mul(north).saturating_add(east * east)
    }
}
