//! Applies the eviction policy to the site's warm copies, by the ledger, the journal and the site's capacity.

use godwit_net::Protocol;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::policy::warm::Purpose;
use godwit_protocol::version::Streams;
use godwit_protocol::{ContainerId, SiteId};

use super::Host;
use crate::clock::now;

impl Host {
    /// Drops the warm copies that are expired, obsolete or in the way, and updates their gauges.
    pub(super) fn evict_warm_copies(&self) {
        if self.warm.usage().copies > 0
            && let Some(capacity) = self.site.capacity(now())
        {
            let threshold = self.context.config.limits.memory;
            self.warm.evict(now(), &capacity.memory, threshold, |container| self.warm_purpose(container));
        }
        let usage = self.warm.usage();
        self.metrics.warm_copies.set(i64::try_from(usage.copies).unwrap_or(i64::MAX));
        self.metrics.warm_bytes.set(i64::try_from(usage.bytes.0).unwrap_or(i64::MAX));
    }

    /// Whether a source has announced that it accepts warm pages. The first release announces nothing.
    pub(super) fn accepts_warm_pages(&self, source: &SiteId) -> bool {
        let streams = self.site.announced(now(), source).and_then(|attributes| attributes.get::<Streams>());
        streams.is_some_and(|streams| Protocol::accepts_warm_pages(&streams))
    }

    fn warm_purpose(&self, id: &ContainerId) -> Purpose {
        let is_elsewhere = self.ledger.state().container(id).is_some_and(|known| known.owner != self.me);
        let is_bid = |entry: &JournalEntry| matches!(entry, JournalEntry::Bid { container, .. } if container == id);
        Purpose::of(is_elsewhere, self.promises.iter().any(is_bid))
    }
}
