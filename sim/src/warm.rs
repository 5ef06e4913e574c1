//! A simulated site's warm copies, under the production eviction policy. They end with the site's process.

use std::collections::BTreeMap;

use godwit_protocol::capacity::Share;
use godwit_protocol::policy::warm::{Purpose, WarmCopy, WarmLimits, evict};
use godwit_protocol::{Bytes, ContainerId, Millis, PerMille, Time};

/// Room for two simulated containers, for less than a run lasts.
pub const LIMITS: WarmLimits = WarmLimits { budget: PerMille(250), ttl: Millis(40_000) };

/// The warm copies of one site.
#[derive(Clone, Debug, Default)]
pub struct WarmCopies(BTreeMap<ContainerId, (Bytes, Time)>);

impl WarmCopies {
    /// Keeps a copy in place of an earlier one.
    pub fn keep(&mut self, now: Time, container: ContainerId, bytes: Bytes) {
        self.0.insert(container, (bytes, now));
    }

    /// Takes a copy out for a handoff; whether there was one.
    pub fn take(&mut self, container: &ContainerId) -> bool {
        self.0.remove(container).is_some()
    }

    /// Each copy's container, size, and time of keeping.
    pub fn iter(&self) -> impl Iterator<Item = (ContainerId, Bytes, Time)> {
        self.0.iter().map(|(container, (bytes, kept))| (*container, *bytes, *kept))
    }

    /// Whether there is no copy.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Drops the copies that the policy names.
    pub fn evict(
        &mut self,
        now: Time,
        memory: &Share<Bytes>,
        threshold: PerMille,
        purpose: impl Fn(&ContainerId) -> Purpose,
    ) {
        let copies = self.iter().map(|(container, bytes, kept)| WarmCopy {
            container,
            bytes,
            kept,
            purpose: purpose(&container),
        });
        let evicted = evict(now, copies.collect(), memory, threshold, &LIMITS);
        self.0.retain(|container, _| !evicted.contains(container));
    }
}
