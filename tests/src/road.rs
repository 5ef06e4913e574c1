//! A ring road with a site at the centre of each cell, and the signals that a vehicle measures on it.
//!
//! Positions are in cells: site `s1` is at 0, `s2` at 1, and so on around the ring.

use std::time::{Duration, Instant};

use crate::chance::Chance;

const CELL_M: f64 = 150.0;

/// The distance of the antennas from the road.
const ASIDE_M: f64 = 20.0;

/// Log-distance path loss with an urban exponent of 3.5. The signal at a cell's edge is -95 dBm.
const AT_1_M_DBM: f64 = -29.0;
const DB_PER_DECADE: f64 = 35.0;

/// Uniform noise on each measurement.
const NOISE_DB: [f64; 5] = [-2.0, -1.0, 0.0, 1.0, 2.0];

/// The radio hands over this far from a site, where the next one is 3 dB stronger.
pub const HANDOVER_AT: f64 = 0.55;

/// A vehicle's motion on the road.
pub struct Road {
    sites: u8,
    from: f64,
    to: f64,
    since: Instant,
    cell: Duration,
    noise: Chance,
}

impl Road {
    /// The vehicle is parked at `s1`.
    #[must_use]
    pub fn new(sites: u8) -> Self {
        Self { sites, from: 0.0, to: 0.0, since: Instant::now(), cell: Duration::from_secs(1), noise: Chance::new(1) }
    }

    /// Starts to drive to a position, taking `cell` for each cell, and stops there.
    pub fn head_for(&mut self, to: f64, cell: Duration) {
        (self.from, self.to, self.since, self.cell) = (self.position(), to, Instant::now(), cell);
    }

    /// The vehicle's present position.
    #[must_use]
    pub fn position(&self) -> f64 {
        let driven = self.since.elapsed().div_duration_f64(self.cell);
        self.from + (self.to - self.from).clamp(-driven, driven)
    }

    /// The name of the site that is nearest to a position.
    #[must_use]
    pub fn site_at(&self, position: f64) -> String {
        format!("s{:.0}", position.round().rem_euclid(self.sites.into()) + 1.0)
    }

    /// Measures each site's signal, in dBm.
    pub fn signals(&mut self) -> Vec<(String, f64)> {
        let (position, ring) = (self.position(), f64::from(self.sites));
        let mut signals = Vec::new();
        for site in (0..self.sites).map(f64::from) {
            let ahead = (site - position).rem_euclid(ring);
            let metres = (ahead.min(ring - ahead) * CELL_M).hypot(ASIDE_M);
            let noise = NOISE_DB[self.noise.index(NOISE_DB.len())];
            signals.push((self.site_at(site), AT_1_M_DBM - DB_PER_DECADE * metres.log10() + noise));
        }
        signals
    }
}
