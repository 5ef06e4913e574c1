//! The event loop's side of reads: it publishes a snapshot after each block, each step of a handoff, and each tick.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_ledger::state::State;
use godwit_ledger::store::Archive;
use godwit_protocol::SiteId;
use tokio::sync::watch;

use super::snapshot::{Observed, Peer, Resources, Snapshot};
use crate::clock::now;
use crate::daemon::Host;

/// The loop's end of the snapshots.
pub struct Publisher {
    pub(super) snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    pub(super) archive: Arc<Archive>,
    /// The state after the last stored block. The replica's may be several blocks ahead while it catches up.
    pub stored: State,
    /// None until the site has recovered.
    observed: Option<Arc<Observed>>,
}

impl Publisher {
    pub fn new(archive: Archive, stored: State) -> Self {
        Self { snapshots: watch::Sender::new(None), archive: Arc::new(archive), stored, observed: None }
    }
}

impl Host {
    /// Publishes the ledger's state and the history. It costs a few microseconds in a mesh of any size.
    pub(in crate::daemon) fn publish(&self) {
        if self.publisher.observed.is_some() {
            self.publisher.snapshots.send_replace(Some(Arc::new(self.snapshot())));
        }
    }

    /// Copies gossip and measurements, which takes some time for each member, and publishes.
    pub(in crate::daemon) fn observe(&mut self) {
        let now = now();
        let own = self.site.capacity(now);
        let heard = self.site.heard(now).chain(own.iter().map(|own| (&self.me, own)));
        let mut resources: BTreeMap<SiteId, Resources> = heard.map(|(site, has)| (*site, has.into())).collect();
        let before = self.publisher.observed.take().unwrap_or_default();
        let peer = |site: SiteId| {
            let announced = self.site.announced(now, &site).map(Arc::new);
            let peer = Peer {
                connected: site == self.me || self.net.is_connected(&site),
                relay: self.net.relay_of(&site),
                route: self.routes.to(&site).filter(|_| site != self.me),
                resources: resources.remove(&site),
                announces: announced.is_some(),
                traits: self.site.traits(&site),
                round_trip_us: self.site.round_trip_us(&self.me, &site),
                attributes: announced.or_else(|| before.sites.get(&site)?.attributes.clone()),
            };
            (site, peer)
        };
        let sites = self.ledger.state().members().map(|member| member.site).map(peer).collect();
        let (usage, clients) = (self.load.containers.clone(), self.site.sightings(now).collect());
        self.publisher.observed = Some(Arc::new(Observed { at: now, sites, usage, clients }));
        self.publish();
    }

    /// The site's knowledge at this moment, for views that the loop builds itself.
    pub(in crate::daemon) fn snapshot(&self) -> Snapshot {
        Snapshot {
            me: self.me,
            realm: self.operator.realm(self.me),
            range: self.context.range,
            limits: self.context.config.limits.clone(),
            state: self.publisher.stored.clone(),
            base: self.ledger.base(),
            history: self.history.clone(),
            draining: self.site.is_draining(),
            abstains: self.ledger.abstains(),
            is_awake: self.site.is_awake(),
            frozen: self.site.frozen().chain(self.activating()).collect(),
            forecasts: self.failures.forecasts(),
            observed: self.publisher.observed.clone().unwrap_or_default(),
        }
    }
}
