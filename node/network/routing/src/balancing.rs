//! The members to which this site's ports and names lead. The keeper of entry ports chooses them; DNS and updates read that here.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_protocol::{ContainerId, FleetId};
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::sync::{Notify, watch};

/// Twice the keeper's longest pause between two rounds.
const ROUND_MAX: Duration = Duration::from_secs(4);

/// The result of one round of the keeper of entry ports, which the kernel has.
#[derive(Default)]
pub struct Round {
    /// The height of the state, and the time before that was read.
    pub basis: Option<(u64, Instant)>,
    /// The addresses of the members that get each fleet's new connections.
    pub chosen: BTreeMap<FleetId, Vec<Ipv4Addr>>,
}

/// The state that the keeper of entry ports shares.
#[derive(Default)]
pub struct Balancing {
    pub last: watch::Sender<Round>,
    /// Asks for a round.
    pub changed: Arc<Notify>,
    /// The substitute that gets each container's connections during its update.
    pub substitutes: Mutex<BTreeMap<ContainerId, ContainerId>>,
}

impl Balancing {
    /// The addresses for a fleet's name, in a new order each time.
    pub fn addresses(&self, fleet: &FleetId) -> Vec<Ipv4Addr> {
        let mut addresses = self.last.borrow().chosen.get(fleet).cloned().unwrap_or_default();
        addresses.shuffle(&mut rand::rng());
        addresses
    }

    /// Waits until the entry ports follow the block at this height: a container that it has removed may still hold one. The keeper may be
    /// held up by the engine, so the wait is bounded.
    pub async fn await_block(&self, height: u64) {
        let mut rounds = self.last.subscribe();
        let followed = rounds.wait_for(|round| round.basis.is_none_or(|(its, _)| its >= height));
        drop(tokio::time::timeout(ROUND_MAX, followed).await);
    }

    /// Waits until the kernel follows the present substitutes, and the block at this height.
    pub async fn follow(&self, height: u64) {
        let (asked, mut rounds) = (Instant::now(), self.last.subscribe());
        self.changed.notify_one();
        drop(rounds.wait_for(|round| round.basis.is_some_and(|(its, read)| its >= height && read >= asked)).await);
    }
}
