//! Moves the kept volumes away from a site that is being drained.
//!
//! All volumes try the sites in one order, so those that a container has left together stay together if that site has room.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::acting;
use godwit_api::error::ApiProblem;
use godwit_api::operation::VolumeScope;
use godwit_api::view::RemainingVolume;
use godwit_ledger::state::{KeptVolume, State, VolumeOrigin, VolumeStatus};
use godwit_options::clock::now;
use godwit_options::is_claim_volume;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::volume::{VolumeId, is_read_only_copy};
use godwit_protocol::{Hash, SiteId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Volumes;
use super::transfer::{check_target, is_home};
use crate::keeper::{Next, Outcome, notifications};
use crate::loop_core::LoopCore;

/// The interval at which a draining site looks for volumes.
const POLL: Duration = Duration::from_secs(1);

/// After a failure a volume waits this many times as long as its attempts took, because each reads all its files.
const BACKOFF: u32 = 4;
const BACKOFF_MIN: Duration = Duration::from_secs(5);

/// The most sites that a volume tries in one go.
const TARGETS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct DrainState {
    requested: Arc<Notify>,
    /// For each volume that has not moved: the reason, and the time of its next attempt.
    failures: Mutex<BTreeMap<(Hash, String), (String, Instant)>>,
}

fn key(id: &VolumeId) -> (Hash, String) {
    (id.scope, id.name.to_string())
}

/// The sites that take containers, each with whether it is a cluster's node; none unless this site is being drained.
fn accepting(core: &mut LoopCore) -> Option<Vec<(SiteId, bool)>> {
    let (site, now) = (&core.site, now());
    let others = site.heard(now).map(|(other, _)| *other).filter(|other| site.is_accepting(now, other));
    let is_node = |other: &SiteId| site.announced(now, other).is_some_and(|its| its.has::<ClusterNode>());
    (site.is_draining() || !site.is_awake())
        .then(|| others.filter(|_| site.is_awake()).map(|other| (other, is_node(&other))).collect())
}

impl Volumes {
    pub fn note_drain(&self) {
        self.drain.requested.notify_one();
    }

    pub(super) fn keep_draining(self: Arc<Self>) {
        let keeper = self.context.keepers.define("volume-drain", "move the kept volumes away");
        keeper
            .not_while(&self.context.ledger, crate::gate::is_shut)
            .woken_by(notifications(&self.drain.requested))
            .spawn(self, |this| Box::pin(this.drain_next()));
    }

    async fn drain_next(self: &Arc<Self>) -> Outcome {
        let Some(sites) = self.event_loop.core(accepting).await? else {
            self.drain.failures.lock().clear();
            return Ok(Next::Idle);
        };
        let state = self.state();
        let next = state.volumes_kept_at(&self.context.me).find(|kept| self.is_due(kept));
        let Some(kept) = next.filter(|_| !self.context.drain.holds_volumes()) else { return Ok(Next::After(POLL)) };
        acting::scope(self.context.drainer(), self.move_away(&state, kept, sites)).await;
        Ok(Next::After(Duration::ZERO))
    }

    fn is_due(&self, kept: &KeptVolume) -> bool {
        kept.status == VolumeStatus::Kept
            && !is_read_only_copy(kept.name())
            && self.drain.failures.lock().get(&key(&kept.entry.id)).is_none_or(|(_, next)| *next <= Instant::now())
    }

    async fn move_away(self: &Arc<Self>, state: &State, kept: &KeptVolume, mut sites: Vec<(SiteId, bool)>) {
        sites.retain(|(site, _)| check_target(state, site, kept).is_ok() && self.allows(state, site, kept));
        let constraints = match &kept.origin {
            VolumeOrigin::Container(_, constraints) => std::slice::from_ref(constraints),
            _ => &[],
        };
        sites.retain(|(site, _)| state.caveats(site).against(site, constraints).is_none());
        sites.sort_by_cached_key(|(site, is_node)| {
            (!is_home(state, site, kept), *is_node != is_claim_volume(kept.name()), *site)
        });
        let (of, begun) = (VolumeScope { scope: kept.entry.id.scope, tenant: kept.tenant().cloned() }, Instant::now());
        let mut why =
            "no other site of its operator is up, takes containers, and meets its last container's constraints; \
             an ephemeral site, or one without commands, gets it only by `godwit volume move --to`"
                .to_owned();
        for (site, _) in sites.into_iter().take(TARGETS_MAX) {
            match self.send((&of, kept.name()), (site, true), None).await {
                Ok(()) => return drop(self.drain.failures.lock().remove(&key(&kept.entry.id))),
                Err(problem) => why = problem.error,
            }
        }
        let next = Instant::now() + BACKOFF_MIN.max(begun.elapsed() * BACKOFF);
        self.drain.failures.lock().insert(key(&kept.entry.id), (why, next));
    }

    /// The volumes of all tenants and operators whose data this site has without a container, or is getting.
    pub async fn remaining(&self) -> Result<Vec<RemainingVolume>, ApiProblem> {
        self.lifecycle.finish_removals().await?;
        let (store, me) = (self.context.volume_store(), self.context.me);
        let (arrivals, mut all, state) = (store.arrivals(), store.all(), self.state());
        let coming = arrivals.iter().flat_map(|(source, _)| state.volumes_kept_at(source));
        let entries = coming.filter(|kept| kept.status == VolumeStatus::Yielded(me)).chain(state.volumes_kept_at(&me));
        let may_append = state.is_eligible(&me);
        all.extend(entries.filter(|kept| kept.is_live() && may_append).map(|kept| kept.entry.id.clone()));
        let stuck = match (!crate::gate::is_shut(&state), may_append) {
            (false, _) => Some("volumes move only after `godwit upgrade`"),
            (true, false) => Some("an observer or a suspended site cannot move it"),
            (true, true) => None,
        };
        let keys: std::collections::BTreeSet<_> =
            all.iter().map(key).filter(|(_, name)| !is_read_only_copy(name)).collect();
        let view = |key: (Hash, String)| {
            let problem = stuck.map(str::to_owned).or_else(|| Some(self.drain.failures.lock().get(&key)?.0.clone()));
            RemainingVolume { name: key.1, problem, must_stay: stuck.is_some() }
        };
        Ok(keys.into_iter().map(view).collect())
    }
}
