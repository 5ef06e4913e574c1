//! Applies route changes one at a time, and skips those that a later change has outdated.
//!
//! Invariant: at most one change waits for each address, so the periodic refresh builds no backlog on a busy machine.
//! Invariant: a new next hop is set before all refreshes that wait, since its clients have no answer until then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use godwit_containers::NextHop;
use godwit_containers::traits::NetworkOps;
use godwit_protocol::Address;
use tokio::sync::mpsc;
use tracing::warn;

/// What to do with the route of an address. Each replaces the address's pending change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RouteChange {
    Set(Address, NextHop),
    /// Reinstalls a route that the kernel probably still has.
    Refresh(Address, NextHop),
    Withdraw(Address),
}

/// The pending route changes. A queued address that `latest` lacks is skipped.
pub(super) struct RouteQueue {
    incoming: mpsc::UnboundedReceiver<RouteChange>,
    changed: VecDeque<Address>,
    refreshed: VecDeque<Address>,
    latest: BTreeMap<Address, NextHop>,
}

impl RouteQueue {
    pub fn new(incoming: mpsc::UnboundedReceiver<RouteChange>) -> Self {
        Self { incoming, changed: VecDeque::new(), refreshed: VecDeque::new(), latest: BTreeMap::new() }
    }

    /// Applies route changes until the sender is dropped.
    pub async fn apply(mut self, runtime: Arc<dyn NetworkOps>) {
        let mut failing = BTreeSet::new();
        while let Some(change) = self.incoming.recv().await {
            self.push(change);
            while let Some((address, next_hop)) = self.pop() {
                match runtime.route(address, next_hop).await {
                    Ok(()) => drop(failing.remove(&address)),
                    // The refresh repeats a route, so only its first failure is logged.
                    Err(error) if failing.insert(address) => warn!(%address, %error, "cannot set a route"),
                    Err(_) => {}
                }
            }
        }
    }

    fn push(&mut self, change: RouteChange) {
        match change {
            RouteChange::Set(address, next_hop) => {
                self.latest.insert(address, next_hop);
                self.changed.push_back(address);
            }
            RouteChange::Refresh(address, next_hop) => {
                if self.latest.insert(address, next_hop).is_none() {
                    self.refreshed.push_back(address);
                }
            }
            RouteChange::Withdraw(address) => drop(self.latest.remove(&address)),
        }
    }

    /// The next route to set, in view of all changes that have been sent.
    pub fn pop(&mut self) -> Option<(Address, NextHop)> {
        while let Ok(change) = self.incoming.try_recv() {
            self.push(change);
        }
        std::iter::from_fn(|| self.changed.pop_front().or_else(|| self.refreshed.pop_front()))
            .find_map(|address| self.latest.remove_entry(&address))
    }
}
