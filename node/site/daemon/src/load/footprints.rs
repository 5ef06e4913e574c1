//! Keeps the footprints of the local containers current, from which bidders predict their downtime.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use godwit_containers::traits::LifecycleOps;
use godwit_protocol::site::{Observation, Use};
use godwit_protocol::{Bytes, ContainerId, MilliCpu};

/// The most containers that are counted after one sample of the load. Each takes a request to the engine.
const AT_ONCE: usize = 4;

/// A container is counted again when its memory has changed by one part in this many.
const CHANGE: u64 = 8;

/// A container that uses this much CPU is counted again at this interval. An idle one starts no processes.
const BUSY: (MilliCpu, Duration) = (MilliCpu(20), Duration::from_secs(3));

/// The time at which each container was last counted, and its memory then.
#[derive(Default)]
pub(super) struct Footprints(BTreeMap<ContainerId, (Instant, Bytes)>);

impl Footprints {
    /// Counts the containers that are new or may have changed.
    pub async fn renew(&mut self, runtime: &dyn LifecycleOps, used: &BTreeMap<ContainerId, Use>) -> Vec<Observation> {
        self.0.retain(|id, _| used.contains_key(id));
        let is_current = |(at, memory): &(Instant, Bytes), now: &Use| {
            now.memory.0.abs_diff(memory.0) <= memory.0 / CHANGE && (now.cpu < BUSY.0 || at.elapsed() < BUSY.1)
        };
        let mut due: Vec<_> =
            used.iter().filter(|(id, now)| !self.0.get(id).is_some_and(|it| is_current(it, now))).collect();
        due.sort_by_key(|(id, _)| self.0.get(id).copied());
        due.truncate(AT_ONCE);
        let mut observations = Vec::new();
        for (&container, usage) in due {
            self.0.insert(container, (Instant::now(), usage.memory));
            observations.extend(runtime.census(container).await.unwrap_or_default());
        }
        observations
    }
}
