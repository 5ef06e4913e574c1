//! Notices within seconds that a site which gets this site's connections is lost. Its gossip would take 15 s to go stale.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::operation::{FleetQuestion, Operation, Target};
use godwit_daemon_core::remote::Remote;
use godwit_daemon_routing::balancing::Balancing;
use godwit_os::deadline::scaled;
use godwit_protocol::SiteId;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// The silence after which a site gets no new connections: three heartbeats.
const SILENCE: Duration = Duration::from_secs(3);

/// The pause before a silent site is asked again.
const AGAIN: Duration = Duration::from_secs(1);

/// The streams of heartbeats, each with whether its site is silent.
pub(super) struct Heartbeats {
    remote: Arc<Remote>,
    balancing: Arc<Balancing>,
    watched: BTreeMap<SiteId, (Arc<AtomicBool>, AbortOnDropHandle<()>)>,
}

impl Heartbeats {
    pub const fn new(remote: Arc<Remote>, balancing: Arc<Balancing>) -> Self {
        Self { remote, balancing, watched: BTreeMap::new() }
    }

    pub fn is_silent(&self, site: &SiteId) -> bool {
        self.watched.get(site).is_some_and(|(is_silent, _)| is_silent.load(Relaxed))
    }

    /// Listens to these sites, and to no others.
    pub fn watch(&mut self, sites: BTreeSet<SiteId>) {
        self.watched.retain(|site, _| sites.contains(site));
        for site in sites {
            self.watched.entry(site).or_insert_with(|| {
                let (is_silent, balancing) = (Arc::<AtomicBool>::default(), Arc::clone(&self.balancing));
                let shared = Arc::clone(&is_silent);
                let report = move |now: bool| {
                    if shared.swap(now, Relaxed) != now {
                        balancing.changed.notify_one();
                    }
                };
                (is_silent, AbortOnDropHandle::new(tokio::spawn(listen(Arc::clone(&self.remote), site, report))))
            });
        }
    }
}

async fn listen(remote: Arc<Remote>, site: SiteId, report_silence: impl Fn(bool)) {
    let caller = Caller::local();
    loop {
        let start = remote.start(Target::Site(site), &caller, Operation::Fleet(FleetQuestion::Heartbeat));
        if let Ok(Ok((mut session, _))) = timeout(scaled(SILENCE), start).await {
            report_silence(false);
            while let Ok(Ok(_)) = timeout(scaled(SILENCE), session.next()).await {}
        }
        report_silence(true);
        sleep(AGAIN).await;
    }
}
