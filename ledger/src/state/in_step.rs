//! Which standby has every write that a protected container has synced and acknowledged. Rules 6.
//!
//! Invariant: a container with an entry comes back from no other checkpoint than that standby's.

use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::Recovery;
use godwit_protocol::version::IN_STEP_RULES;
use godwit_protocol::{ContainerId, Epoch, SiteId};
use serde::{Deserialize, Serialize};

use super::{Holder, State};
use crate::block::Height;

/// An owner's last statement on the copies of a container. A container without one is taken over from any checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InStep {
    /// The site that is in step. None if all copies are stale.
    pub standby: Option<SiteId>,
    /// The height of the statement. The next one must name it, so that a delayed record cannot undo a later one.
    pub since: Height,
    /// The container's epoch at that height.
    pub epoch: Epoch,
    /// The nonce of the owner's process that made it.
    pub process: u64,
}

impl State {
    /// Whether a container is protected in a way that keeps its acknowledged writes.
    #[must_use]
    pub fn keeps_writes(&self, id: &ContainerId) -> bool {
        self.rules() >= IN_STEP_RULES
            && self.protected(id).is_some_and(|its| its.protection.recovery != Recovery::Rewind)
    }

    /// The last statement on a container's copies.
    #[must_use]
    pub fn in_step(&self, id: &ContainerId) -> Option<&InStep> {
        self.extensions.failover.in_step.get(id)
    }

    /// Whether a site's checkpoint of a container may lack a write that was acknowledged.
    #[must_use]
    pub fn is_stale(&self, id: &ContainerId, site: &SiteId) -> bool {
        self.in_step(id).is_some_and(|entry| entry.standby != Some(*site)) && !planted::is(Bug::TakeOverStaleCopy)
    }

    /// Whether a site keeps a complete copy of a container, and all copies are stale.
    #[must_use]
    pub fn has_stale_copy(&self, id: &ContainerId) -> bool {
        let confirmed = self.succession(id).and_then(|succession| succession.confirmed);
        let is_kept = |holder: &Holder| holder.term.is_some() && holder.term <= confirmed;
        self.in_step(id).is_some_and(|entry| entry.standby.is_none()) && self.holders(id).iter().any(is_kept)
    }

    /// The term and the epoch for the checkpoint of its own files, if a site is the standby because it has moved the container there.
    #[must_use]
    pub fn swapped_role(&self, site: &SiteId, id: &ContainerId) -> Option<(Height, Epoch)> {
        let standby = self.standby(id).filter(|standby| standby.site == *site && self.keeps_writes(id))?;
        match standby.former_owners[..] {
            [(epoch, former)] if former == *site => Some((standby.term, epoch)),
            _ => None,
        }
    }

    /// The site that is in step, while it keeps its checkpoint and does not own the container.
    #[must_use]
    pub fn standby_in_step(&self, id: &ContainerId) -> Option<SiteId> {
        let owner = self.container(id)?.owner;
        self.in_step(id)?.standby.filter(|site| *site != owner && self.keeps_checkpoint(site, id))
    }
}
