//! Applies the eviction policy to the site's warm copies, by the ledger, the journal and the site's capacity.

use godwit_containers::migration::warm::WarmStore;
use godwit_options::clock::now;
use godwit_protocol::ContainerId;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::policy::warm::Purpose;

use super::loop_core::LoopCore;

/// Evicts warm copies that are expired or obsolete, or whose memory is needed, and updates their gauges.
pub fn evict(warm: &WarmStore, core: &LoopCore) {
    if warm.usage().copies > 0
        && let Some(capacity) = core.site.capacity(now())
    {
        let threshold = core.context.config.limits.memory;
        warm.evict(now(), &capacity.memory, threshold, |container| purpose(core, container));
    }
    let usage = warm.usage();
    core.context.metrics.warm_copies.set(i64::try_from(usage.copies).unwrap_or(i64::MAX));
    core.context.metrics.warm_bytes.set(i64::try_from(usage.bytes.0).unwrap_or(i64::MAX));
}

fn purpose(core: &LoopCore, id: &ContainerId) -> Purpose {
    let is_elsewhere = core.ledger.state().container(id).is_some_and(|known| known.owner != core.context.me);
    let is_bid = |entry: &JournalEntry| matches!(entry, JournalEntry::Bid { container, .. } if container == id);
    let may_return = is_elsewhere && core.ledger.state().allows(id, &core.context.me);
    Purpose::of(may_return, core.journaled.iter().any(is_bid))
}
