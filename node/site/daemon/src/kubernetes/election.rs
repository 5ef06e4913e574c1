//! Elects the site that keeps the virtual Node, and tracks which sites of the cluster reach its API server.
//!
//! Invariant: no container's uniqueness depends on the election. Two leaders at once only repeat each other's requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_daemon_core::keeper::{Outcome, Retry};
use godwit_kube::template::short_name;
use godwit_kube::{Error, KeeperLease};
use tokio::time::sleep;
use tracing::warn;

use super::{Controller, RESYNC, repeat_after};

/// The time after which a Lease or a heartbeat lapses. Kubernetes waits at least 40 s for a Node's.
const TERM: Duration = Duration::from_secs(20);

/// This site's observations of the Lease, timed by its own clock.
#[derive(Default)]
pub(super) struct Election {
    /// The first and the last reading of an unbroken series.
    observed: Option<(Instant, Instant)>,
    /// The last renewal and the heartbeats, each with the time at which it was first read.
    renewal: Option<(String, Instant)>,
    heartbeats: BTreeMap<String, (String, Instant)>,
    leads_until: Option<Instant>,
    /// Whether the virtual Node is cordoned.
    pub is_cordoned: bool,
    /// Whether the virtual Node has stand-ins; `None` unless the last round has listed them.
    pub is_in_use: Option<bool>,
}

impl Election {
    fn observe(&mut self, lease: &KeeperLease, now: Instant) {
        // Nobody could write while the API server was away, so every term begins anew.
        if self.observed.is_some_and(|(_, last)| now - last > TERM / 2 + RESYNC) {
            (self.observed, self.renewal, self.heartbeats) = (None, None, BTreeMap::new());
        }
        self.observed = Some((self.observed.map_or(now, |(first, _)| first), now));
        let timed = |old: Option<(String, Instant)>, new: &String| {
            old.filter(|(old, _)| old == new).unwrap_or_else(|| (new.clone(), now))
        };
        self.renewal = Some(timed(self.renewal.take(), &lease.renewed));
        let mut old = std::mem::take(&mut self.heartbeats);
        self.heartbeats =
            lease.heartbeats.iter().map(|(node, at)| (node.clone(), timed(old.remove(node), at))).collect();
    }

    fn has_lapsed(&self, sign: Option<&(String, Instant)>) -> bool {
        self.observed.is_some_and(|(first, last)| last - sign.map_or(first, |(_, at)| *at) > TERM)
    }

    /// Whether a node's site writes no heartbeat.
    pub fn is_silent(&self, node: &str) -> bool {
        self.has_lapsed(self.heartbeats.get(&short_name(node)))
    }
}

impl Controller {
    /// Whether this site holds the Lease.
    pub(super) fn leads(&self) -> bool {
        self.election.borrow().leads_until.is_some_and(|until| Instant::now() < until)
    }

    pub(super) fn stand_for_election(self: &Arc<Self>) {
        let keeper = self.context.keepers.define("kubernetes-lease", "renew the cluster's Lease");
        keeper
            .retrying(Retry::every(RESYNC))
            .spawn((Arc::clone(self), false), |(this, has_warned)| Box::pin(this.renew_or_warn(has_warned)));
    }

    async fn renew_or_warn(&self, has_warned: &mut bool) -> Outcome {
        let renewed = self.renew().await;
        match &renewed {
            Ok(()) => *has_warned = false,
            Err(cause @ (Error::Refused(_) | Error::Api { code: 403, .. })) if !*has_warned => {
                warn!(%cause, "Pods of godwit-mobile do not run; an earlier release's chart needs `helm upgrade`");
                *has_warned = true;
            }
            Err(_) => {}
        }
        repeat_after(RESYNC, renewed)
    }

    /// Watches the stand-ins once the chart is known to allow it.
    pub(super) async fn hear_stand_ins(&self) {
        while self.election.borrow().observed.is_none() {
            sleep(super::PACE).await;
        }
        self.cluster.watch_stand_ins(&self.changed).await;
    }

    async fn renew(&self) -> Result<(), Error> {
        let lease = self.cluster.heartbeat().await?;
        let (now, has_led) = (Instant::now(), self.leads());
        self.election.send_modify(|election| election.observe(&lease, now));
        let (silent, is_in_use) = {
            let election = self.election.borrow();
            let is_taken = lease.holder.as_ref().is_some_and(|holder| holder != self.cluster.node());
            if is_taken && !election.has_lapsed(election.renewal.as_ref()) {
                return Ok(());
            }
            let silent = lease.heartbeats.keys().filter(|node| election.is_silent(node));
            (silent.cloned().collect::<Vec<_>>(), election.is_in_use)
        };
        let is_cordoned = self.cluster.keep_virtual_node(&lease, TERM, &silent, is_in_use).await?;
        self.election.send_modify(|it| (it.leads_until, it.is_cordoned) = (Some(now + TERM), is_cordoned));
        if !has_led {
            self.changed.notify_one();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_lapses_only_while_the_lease_can_be_read() {
        let (mut election, mut lease, start) = (Election::default(), KeeperLease::default(), Instant::now());
        let mut silent_at = |seconds: u64| {
            lease.heartbeats = [("dead".into(), String::new()), ("alive".into(), seconds.to_string())].into();
            election.observe(&lease, start + Duration::from_secs(seconds));
            ["alive", "dead", "absent"].map(|node| election.is_silent(node))
        };
        assert_eq!([0, 10, 600, 610, 620].map(&mut silent_at), [[false; 3]; 5]);
        assert_eq!(silent_at(625), [false, true, true]);
    }
}
