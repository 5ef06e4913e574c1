//! The event loop's side of reads: it publishes a snapshot after each block, each step of a handoff, and each tick.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_api::error::ApiProblem;
use godwit_ledger::state::State;
use godwit_ledger::store::Archive;
use godwit_options::clock::now;
use godwit_protocol::version::BoundedHistory;
use godwit_protocol::{ContainerId, Millis, SiteId};
use godwit_space::retention::Heard;
use tokio::sync::watch;

use super::{Observed, Peer, Resources, Snapshot};
use crate::failures::Forecasts;
use crate::loop_core::LoopCore;
use crate::problem::stopping;

/// The pause between two copies of the gossip, for each member and at most.
const PAUSE_PER_MEMBER: Millis = Millis(10);
const PAUSE_MAX: Millis = Millis(2_000);

/// The event loop's handle for publishing snapshots.
pub struct Publisher {
    snapshots: watch::Sender<Option<Arc<Snapshot>>>,
    pub archive: Arc<Archive>,
    /// The ledger state after the last stored block. The replica's state may be several blocks ahead while it catches up.
    pub stored: State,
    /// The latest gossip and measurements; `None` until the site has recovered at startup.
    observed: Option<Arc<Observed>>,
}

/// A reader's handle for receiving the published snapshots.
#[derive(Clone)]
pub struct Snapshots(pub watch::Receiver<Option<Arc<Snapshot>>>);

impl Snapshots {
    /// Refuses a site that gets no commands by the newest snapshot, if there is one.
    pub fn check_addressee(&self, site: &SiteId) -> Result<(), ApiProblem> {
        self.0.borrow().as_ref().map_or(Ok(()), |snapshot| snapshot.check_takes_commands(site))
    }

    /// Returns the newest snapshot. At startup, waits until the first is published.
    pub async fn latest(&self) -> Result<Arc<Snapshot>, ApiProblem> {
        let mut snapshots = self.0.clone();
        let published = snapshots.wait_for(Option::is_some).await.map_err(|_| stopping())?;
        published.clone().ok_or_else(stopping)
    }
}

impl Publisher {
    pub fn new(archive: Archive, stored: State) -> Self {
        Self { snapshots: watch::Sender::new(None), archive: Arc::new(archive), stored, observed: None }
    }

    /// The last published snapshot; none until the site has recovered.
    pub fn latest(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.borrow().clone()
    }

    pub fn subscribe(&self) -> Snapshots {
        Snapshots(self.snapshots.subscribe())
    }

    /// Publishes the ledger's state and the history. It costs a few microseconds in a mesh of any size.
    pub fn publish(&self, core: &LoopCore, forecasts: Arc<Forecasts>, activating: Vec<ContainerId>) {
        // The provisional state is of the replica's last block, and the loop publishes again once that is stored.
        let is_ahead = core.ledger.provisional().state().is_some_and(|state| state.height() != self.stored.height());
        if self.observed.is_some() && !is_ahead {
            self.snapshots.send_replace(Some(Arc::new(self.snapshot(core, forecasts, activating))));
        }
    }

    /// As [`Self::observe`], but in a large mesh not at every tick, so that its share of the time stays the same.
    pub fn observe_if_due(&mut self, core: &LoopCore) {
        let pause = Millis((core.ledger.state().member_count() as u64 * PAUSE_PER_MEMBER.0).min(PAUSE_MAX.0));
        let now = now();
        if self.observed.as_ref().is_none_or(|last| now.since(last.at) >= pause || now < last.at) {
            self.observe(core);
        }
    }

    /// Copies gossip and measurements for the next snapshots. The cost grows with the number of members.
    pub fn observe(&mut self, core: &LoopCore) {
        let now = now();
        let own = core.site.capacity(now);
        let heard = core.site.heard(now).chain(own.iter().map(|own| (&core.context.me, own)));
        let mut resources: BTreeMap<SiteId, Resources> = heard.map(|(site, has)| (*site, has.into())).collect();
        let members = || core.ledger.state().members().map(|member| member.site);
        let mut announced: BTreeMap<_, _> =
            members().filter_map(|site| Some((site, core.site.announced(now, &site)?))).collect();
        // An observer has no capacity.
        let is_up = |site: &SiteId| resources.contains_key(site) || announced.contains_key(site);
        let is_stopping = |site: &SiteId| core.site.traits(site).is_some_and(|traits| traits.stopping);
        core.context.net.set_heard(members().filter(|site| is_up(site) && !is_stopping(site)));
        let heard = |site: &SiteId| match announced.get(site).map(|attributes| attributes.get()) {
            None => Heard::Nothing,
            Some(Some(BoundedHistory)) => Heard::NoArchive,
            Some(None) => Heard::Archive(resources.get(site).map(|has| has.height)),
        };
        let others = members().filter(|site| *site != core.context.me).map(|site| (site, heard(&site)));
        core.context.retention.hear(others, !core.ledger.replica().has_forgotten());
        let before = self.observed.take().unwrap_or_default();
        let peer = |site: SiteId| {
            let announced = announced.remove(&site).map(Arc::new);
            let peer = Peer {
                connected: site == core.context.me || core.context.net.is_reachable(&site),
                resources: resources.remove(&site),
                announces: announced.is_some(),
                traits: core.site.traits(&site),
                machine: core.site.machine_of(&site),
                round_trip_us: core.site.round_trip_us(&core.context.me, &site),
                link_bytes_per_s: core.site.measured_link(&site).map(|rate| rate.0),
                attributes: announced.or_else(|| before.sites.get(&site)?.attributes.clone()),
            };
            (site, peer)
        };
        let sites = members().map(peer).collect();
        let (usage, clients) = (core.load.containers.clone(), core.site.sightings(now).collect());
        let awake_because = core.context.awake_because.lock().clone();
        self.observed = Some(Arc::new(Observed {
            at: now,
            sites,
            neighbours: core.site.neighbours(),
            usage,
            clients,
            awake_because,
            commit_waits: core.context.commit_waits.lock().clone(),
        }));
    }

    fn snapshot(&self, core: &LoopCore, forecasts: Arc<Forecasts>, activating: Vec<ContainerId>) -> Snapshot {
        Snapshot {
            me: core.context.me,
            architecture: core.site.platform().architecture.clone(),
            realm: core.context.operator.realm(core.context.me),
            range: core.context.range,
            limits: core.context.config.limits.clone(),
            state: core.ledger.provisional().state().unwrap_or(&self.stored).clone(),
            standing: Arc::clone(&core.alone.standing),
            base: core.ledger.base(),
            is_archive: core.ledger.is_archive(),
            history: core.history.clone(),
            draining: core.site.is_draining(),
            abstains: core.ledger.abstains(),
            is_awake: core.site.is_awake(),
            frozen: core.site.frozen().chain(activating).collect(),
            forecasts,
            observed: self.observed.clone().unwrap_or_default(),
        }
    }
}
