//! Applies route changes one at a time, and skips those that a later change has outdated.
//!
//! Invariant: at most one change waits for each address, so the periodic refresh builds no backlog on a busy machine.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use godwit_protocol::Address;
use tokio::sync::mpsc;
use tracing::warn;

use crate::runtime::NextHop;
use crate::runtime::traits::NetworkOps;

/// A new next hop for an address. `None` withdraws the address's pending change.
pub(super) type RouteChange = (Address, Option<NextHop>);

/// The pending route changes, in the order in which their addresses were first queued.
pub(super) struct RouteQueue {
    incoming: mpsc::UnboundedReceiver<RouteChange>,
    order: VecDeque<Address>,
    latest: BTreeMap<Address, Option<NextHop>>,
}

impl RouteQueue {
    pub fn new(incoming: mpsc::UnboundedReceiver<RouteChange>) -> Self {
        Self { incoming, order: VecDeque::new(), latest: BTreeMap::new() }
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

    fn push(&mut self, (address, next_hop): RouteChange) {
        if self.latest.insert(address, next_hop).is_none() {
            self.order.push_back(address);
        }
    }

    /// The next route to set, in view of all changes that have been sent.
    pub fn pop(&mut self) -> Option<(Address, NextHop)> {
        while let Ok(change) = self.incoming.try_recv() {
            self.push(change);
        }
        std::iter::from_fn(|| self.order.pop_front())
            .find_map(|address| Some((address, self.latest.remove(&address)??)))
    }
}
