//! Round trips between sites: this site's own measurements, and those that its peers announce.

use alloc::vec::Vec;

use super::Site;
use crate::bounded::List;
use crate::id::SiteId;
use crate::policy::facts::{MAX_ROUND_TRIPS, RoundTrips, SiteClass, SitePrefix};

/// A round trip is the least of this many samples, because queues and busy hosts only add to it.
const SAMPLES: usize = 5;

/// The most cloud sites in an announcement. The nearest edge sites fill the rest.
const ANNOUNCED_CLOUDS: usize = 4;

/// The round trips that are assumed without a measurement, in microseconds.
const SAME_NETWORK_US: u32 = 2_000;
const OTHER_NETWORK_US: u32 = 20_000;
const CLOUD_US: u32 = 50_000;

/// The longest round trip that counts as about as near as the shortest: twice that and 5 ms. Both are in microseconds.
#[must_use]
pub const fn about_as_near(shortest_us: u32) -> u32 {
    shortest_us.saturating_mul(2).saturating_add(5_000)
}

/// The last samples of the round trip to one peer, in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Samples([u32; SAMPLES]);

impl Samples {
    fn least(&self) -> u32 {
        self.0.into_iter().fold(u32::MAX, u32::min)
    }
}

impl Site {
    pub(super) fn sample_round_trip(&mut self, site: SiteId, micros: u32) {
        if site != self.config.me && self.members.contains_key(&site) {
            let samples = self.placement.round_trips.entry(site).or_insert(Samples([micros; SAMPLES]));
            samples.0.rotate_right(1);
            samples.0[0] = micros;
        }
    }

    /// The round trip between two members in microseconds, if this site has measured it or one of them has announced it.
    #[must_use]
    pub fn round_trip_us(&self, from: &SiteId, to: &SiteId) -> Option<u32> {
        let one_way = |from: &SiteId, to: &SiteId| {
            if *from == self.config.me {
                self.placement.round_trips.get(to).map(Samples::least)
            } else {
                self.placement.peers.get(from)?.round_trips.to(to)
            }
        };
        if from == to { Some(0) } else { one_way(from, to).or_else(|| one_way(to, from)) }
    }

    pub(super) fn estimated_round_trip(&self, from: &SiteId, to: &SiteId) -> u32 {
        let network = |site: &SiteId| {
            let own = (*site == self.config.me).then_some(&self.config.network);
            own.or_else(|| self.peers.get(site).map(|peer| &peer.capacity.network))
        };
        self.round_trip_us(from, to).unwrap_or_else(|| {
            if self.is_cloud(from) || self.is_cloud(to) {
                CLOUD_US
            } else if network(from).is_some() && network(from) == network(to) {
                SAME_NETWORK_US
            } else {
                OTHER_NETWORK_US
            }
        })
    }

    /// The mean round trip from a site to an offer's audience: the sites near the container's users.
    pub(super) fn latency_us(&self, site: &SiteId, audience: &[SiteId]) -> u32 {
        let sum: u64 = audience.iter().map(|to| u64::from(self.estimated_round_trip(site, to))).sum();
        u32::try_from(sum / audience.len().max(1) as u64).unwrap_or(u32::MAX)
    }

    pub(super) fn announced_round_trips(&self) -> RoundTrips {
        let mut all: Vec<(u32, &SiteId)> =
            self.placement.round_trips.iter().map(|(site, samples)| (samples.least(), site)).collect();
        all.sort_unstable();
        let clouds = all.iter().filter(|(_, site)| self.is_cloud(site)).take(ANNOUNCED_CLOUDS);
        let edges = all.iter().filter(|(_, site)| !self.is_cloud(site)).take(MAX_ROUND_TRIPS);
        RoundTrips(List::first(clouds.chain(edges).map(|(micros, site)| (SitePrefix::of(site), *micros))))
    }

    pub(super) fn is_cloud(&self, site: &SiteId) -> bool {
        let own = (*site == self.config.me).then_some(self.placement.config.class);
        own.or_else(|| Some(self.placement.peers.get(site)?.traits.class)) == Some(SiteClass::Cloud)
    }
}
