//! The sites that hold a copy of a protected container, and the order in which they bring it up. Rules 3.
//!
//! Invariant: a holder leaves the list only once a successor of its copy exists: a confirmed checkpoint, or the running container.
//! Invariant: outside a recovery there is at most one holder beside the standby, and it has a checkpoint.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::record::recovery::Explanation;
use godwit_protocol::version::RECOVERY_RULES;
use godwit_protocol::{ContainerId, Epoch, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::{Phase, Standby, State};
use crate::block::Height;

/// The state that rules 3 adds to a container that is or was protected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    /// The term of the last standby whose complete copy an owner has confirmed.
    pub confirmed: Option<Height>,
    /// The copies beside the standby's, the newest first.
    pub holders: Vec<Holder>,
    /// Set while the owner has yet to record that it has brought the container up.
    pub recovery: Option<OpenRecovery>,
    /// The membership epoch at which the owner got the container. No lease of an earlier one opens its fence.
    pub owned_since: u64,
    /// The attributes of the last auction for a standby.
    pub standby_needs: Attributes,
    /// The record with which the present epoch began, if a recovery followed it.
    pub passing: Option<RecordId>,
    /// The instant of the checkpoint from which that recovery continued.
    pub copy_taken: Option<Time>,
    /// The last restart without memory of a container that was to resume.
    pub memory_loss: Option<MemoryLoss>,
}

/// A site with one copy of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The site.
    pub site: SiteId,
    /// The first term whose checkpoints it may have. None for the container itself, which the site has owned.
    pub term: Option<Height>,
    /// The owners whose checkpoints count, each with its last epoch.
    pub former_owners: Vec<(Epoch, SiteId)>,
    /// How far this copy has failed in the open recovery.
    pub tried: Tried,
}

/// The failures of one copy in a recovery. The least comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tried {
    /// None.
    Nothing,
    /// It cannot be resumed.
    Resume,
    /// It cannot be started from its files either.
    Restart,
}

/// A recovery that its owner has not completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRecovery {
    /// The [`Holder::term`] of the owner's copy that is to be brought up.
    pub term: Option<Height>,
    /// Whether the container was stopped when its site was lost.
    pub is_stopped: bool,
    /// The block time at which the recovery began.
    pub since: Time,
    /// The block time at which the present owner got the container.
    pub passed: Time,
}

/// A restart without memory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLoss {
    /// The record by which the site got the container.
    pub record: RecordId,
    /// The block time of the report.
    pub at: Time,
    /// The site that restarted it.
    pub site: SiteId,
    /// The cause.
    pub reason: Explanation,
}

impl Holder {
    pub(crate) const fn own(site: SiteId, tried: Tried) -> Self {
        Self { site, term: None, former_owners: Vec::new(), tried }
    }

    fn of(standby: &Standby) -> Self {
        let former_owners = standby.former_owners.clone();
        Self { site: standby.site, term: Some(standby.term), former_owners, tried: Tried::Nothing }
    }

    /// Whether it is a site's own copy.
    #[must_use]
    pub fn is_own(&self, site: &SiteId) -> bool {
        self.site == *site && self.term.is_none()
    }

    /// Whether it is a checkpoint at a site.
    #[must_use]
    pub fn is_checkpoint(&self, site: &SiteId) -> bool {
        self.site == *site && self.term.is_some()
    }
}

impl State {
    /// Whether the rules in force keep holders and record recoveries.
    #[must_use]
    pub const fn records_recoveries(&self) -> bool {
        self.rules() >= RECOVERY_RULES
    }

    /// A container's holders, recovery and last loss of memory.
    #[must_use]
    pub fn succession(&self, id: &ContainerId) -> Option<&Succession> {
        self.extensions.failover.successions.get(id)
    }

    /// The containers that have those, sorted by id.
    pub fn successions(&self) -> impl Iterator<Item = (&ContainerId, &Succession)> {
        self.extensions.failover.successions.iter()
    }

    /// A container's open recovery.
    #[must_use]
    pub fn recovery(&self, id: &ContainerId) -> Option<&OpenRecovery> {
        self.succession(id)?.recovery.as_ref()
    }

    /// All copies from which a protected container could come back, the newest first. The owner may hold some of them.
    #[must_use]
    pub fn holders(&self, id: &ContainerId) -> Vec<Holder> {
        let kept = self.succession(id).map_or(&[][..], |succession| &succession.holders);
        let standby = self.standby(id).filter(|its| !kept.iter().any(|holder| holder.is_checkpoint(&its.site)));
        let source = self.frozen_source(id).filter(|_| self.records_recoveries() && self.protected(id).is_some());
        let source = source.map(|site| Holder::own(site, Tried::Nothing));
        source.into_iter().chain(standby.map(Holder::of)).chain(kept.iter().cloned()).collect()
    }

    /// The source of a container's handoff, between `Receipt` and `Done`.
    #[must_use]
    pub fn frozen_source(&self, id: &ContainerId) -> Option<SiteId> {
        let auction = self.offer(&self.container(id)?.open?)?;
        (auction.phase == Phase::Received).then_some(auction.source)
    }

    /// Whether a site must keep its checkpoint of a container.
    #[must_use]
    pub fn keeps_checkpoint(&self, site: &SiteId, id: &ContainerId) -> bool {
        self.holders(id).iter().any(|holder| holder.is_checkpoint(site))
    }

    /// Whether a site must keep the container itself, for an open recovery.
    #[must_use]
    pub fn keeps_own_copy(&self, site: &SiteId, id: &ContainerId) -> bool {
        self.succession(&self.leader(id)).is_some_and(|its| its.holders.iter().any(|holder| holder.is_own(site)))
    }

    /// The site whose checkpoint protects a container, with that checkpoint's term. Under rules 2 it is the standby.
    #[must_use]
    pub fn protector(&self, id: &ContainerId) -> Option<(SiteId, Height)> {
        let standby = self.standby(id).map(|standby| (standby.site, standby.term));
        if !self.records_recoveries() {
            return standby;
        }
        let (succession, owner) = (self.succession(id)?, self.container(id)?.owner);
        let former = succession.holders.iter().filter_map(|holder| Some((holder.site, holder.term?)));
        standby
            .into_iter()
            .chain(former)
            .filter(|(site, _)| self.allows(id, site) && !self.is_stale(id, site))
            .find(|(site, term)| Some(*term) == succession.confirmed && *site != owner)
    }

    /// Whether a holder could be given the container now. A site that has yet to end an older copy cannot.
    #[must_use]
    pub fn may_inherit(&self, id: &ContainerId, holder: &Holder) -> bool {
        let is_clear = !self.has_group_leftover(holder.site, id) || self.keeps_own_copy(&holder.site, id);
        self.is_eligible(&holder.site)
            && self.suspicion(&holder.site).is_none()
            && is_clear
            && !self.is_stale_holder(id, holder)
            && self.allows(id, &holder.site)
    }

    /// Whether a holder has a checkpoint that may lack a write that was acknowledged.
    pub(crate) fn is_stale_holder(&self, id: &ContainerId, holder: &Holder) -> bool {
        holder.term.is_some() && self.is_stale(id, &holder.site)
    }

    /// Whether a container's present epoch began with an operator's `abandon`, so that the lost site's copy may have no fence.
    #[must_use]
    pub fn was_abandoned(&self, id: &ContainerId) -> bool {
        let is_recovered = self.succession(id).is_some_and(|succession| succession.passing.is_some());
        self.takeover(id).is_some_and(|taken| taken.checkpoint.is_none() && !is_recovered)
    }
}
