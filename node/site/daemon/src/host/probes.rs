//! Has the links from other sites measured, so that this site's bids can predict their transfers.
//!
//! A probe costs up to 4 MiB. So a link is probed when its site is first connected, and after an offer of that site if no transfer
//! has measured it for an hour. An idle mesh sends no probes.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use godwit_net::{Endpoint, OpenError};
use godwit_protocol::SiteId;
use tokio::task::JoinSet;
use tracing::debug;

/// The age from which an offer has a link measured again.
const STALE: Duration = Duration::from_secs(3600);

/// The pause after a probe that either site was too busy for, in ms. It varies, so that two sites do not keep meeting.
const PAUSE_MS: std::ops::Range<u64> = 200..1500;

pub(crate) struct Probes {
    net: Endpoint,
    measured: HashMap<SiteId, Instant>,
    wanted: VecDeque<SiteId>,
    /// The probe under way. It returns its site if that is to be tried again.
    running: JoinSet<Option<SiteId>>,
}

impl Probes {
    pub fn new(net: Endpoint) -> Self {
        Self { net, measured: HashMap::new(), wanted: VecDeque::new(), running: JoinSet::new() }
    }

    pub(super) fn connected(&mut self, site: SiteId) {
        if !self.measured.contains_key(&site) {
            self.offered(site);
        }
    }

    pub(super) fn offered(&mut self, site: SiteId) {
        if !self.wanted.contains(&site) {
            self.wanted.push_back(site);
        }
    }

    /// The rates that probes and transfers have measured since the last call, in bytes a second.
    pub(super) fn take_rates(&mut self) -> HashMap<SiteId, u64> {
        let rates = self.net.take_link_rates();
        self.measured.extend(rates.keys().map(|site| (*site, Instant::now())));
        rates
    }

    /// Begins the next probe, of a site that `may_offer` a container, unless one is under way.
    pub(super) fn advance(&mut self, may_offer: impl Fn(&SiteId) -> bool) {
        self.wanted.extend(self.running.try_join_next().and_then(Result::ok).flatten());
        self.wanted.retain(|site| {
            self.net.is_connected(site) && self.measured.get(site).is_none_or(|at| at.elapsed() > STALE)
        });
        let next = self.wanted.iter().position(may_offer).filter(|_| self.running.is_empty());
        let Some(site) = next.and_then(|index| self.wanted.remove(index)) else { return };
        let net = self.net.clone();
        self.running.spawn(async move {
            match net.probe_link(site).await {
                Ok(true) | Err(OpenError::Unsupported { .. }) => None,
                Ok(false) | Err(OpenError::Refused { .. }) => {
                    tokio::time::sleep(Duration::from_millis(rand::random_range(PAUSE_MS))).await;
                    Some(site)
                }
                Err(error) => {
                    debug!(from = %site.short(), %error, "cannot probe a link");
                    None
                }
            }
        });
    }
}
