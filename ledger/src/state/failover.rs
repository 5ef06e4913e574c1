//! The state of protected containers, suspected sites and former validator sets.

use std::sync::Arc;

use godwit_protocol::container::Needs;
use godwit_protocol::protection::{Checkpoint, LEASE, Protection};
use godwit_protocol::record::failover::StandbyBid;
use godwit_protocol::{ContainerId, Epoch, Hash, Millis, RecordId, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::{InStep, State, Succession, Table};
use crate::block::Height;

/// An author may not suspect a site again for this long after that site has refuted it.
const REFUTED: Millis = Millis(30_000);

#[derive(Clone, Debug)]
pub(crate) struct FailoverTables {
    pub protected: Table<ContainerId, Protected>,
    pub standings: Table<SiteId, Standing>,
    /// Of the containers whose present epoch began with a takeover.
    pub takeovers: Table<ContainerId, TakenOver>,
    /// By [`Leftover::key`].
    pub leftovers: Table<Hash, Leftover>,
    /// The oldest first.
    pub former_validators: Arc<Vec<FormerValidators>>,
    /// Empty before rules 3.
    pub successions: Table<ContainerId, Succession>,
    /// Empty before rules 6.
    pub in_step: Table<ContainerId, InStep>,
}

/// A protected container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Protected {
    /// Its setting.
    pub protection: Protection,
    /// Its standby.
    pub standby: Option<Standby>,
    /// The open auction for the next one.
    pub auction: Option<StandbyAuction>,
}

/// The standby of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    /// The site.
    pub site: SiteId,
    /// The height of its appointment.
    pub term: Height,
    /// The container's last owners during this term, whose checkpoints still count.
    pub former_owners: Vec<(Epoch, SiteId)>,
}

/// An auction for a standby.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyAuction {
    /// The height at which it opened.
    pub round: Height,
    /// From this block time on the owner may close it.
    pub closes: Time,
    /// What the standby must have.
    pub needs: Needs,
    /// The sites that may bid.
    pub named: Vec<SiteId>,
    /// In ledger order.
    pub bids: Vec<(SiteId, StandbyBid)>,
}

/// The suspicions of one site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// The open suspicion: its record and its author.
    pub suspicion: Option<(RecordId, SiteId)>,
    /// The authors of suspicions that it has refuted lately, with the block time of that.
    pub refuted: Vec<(SiteId, Time)>,
    /// The height of the last takeover from it.
    pub last_takeover: Height,
}

/// The takeover with which a container's present epoch began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenOver {
    /// Its record.
    pub record: RecordId,
    /// The lost site.
    pub from: SiteId,
    /// The checkpoint in that record. See [`State::was_abandoned`] for a takeover without one.
    pub checkpoint: Option<Checkpoint>,
}

/// A copy that a lost site may still have of a container that was taken from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftover {
    /// The lost site.
    pub site: SiteId,
    /// The container.
    pub container: ContainerId,
}

/// A validator set whose leases may still run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerValidators {
    /// Its last membership epoch.
    pub membership: u64,
    /// Each member, and whether it has recorded that its leases have ended.
    pub validators: Vec<(SiteId, bool)>,
}

impl Leftover {
    pub(crate) fn key(&self) -> Hash {
        Hash::of_parts("godwit/leftover", &[&self.site.0, &self.container.0])
    }
}

impl Standing {
    /// Whether an author must still wait before it suspects this site again.
    #[must_use]
    pub fn has_refuted(&self, author: &SiteId, at: Time) -> bool {
        self.refuted.iter().any(|(refuted, when)| refuted == author && at.since(*when) < REFUTED)
    }
}

impl FailoverTables {
    pub fn new() -> Self {
        let (protected, standings, takeovers, leftovers) = (Table::new(), Table::new(), Table::new(), Table::new());
        Self {
            protected,
            standings,
            takeovers,
            leftovers,
            former_validators: Arc::default(),
            successions: Table::new(),
            in_step: Table::new(),
        }
    }
}

impl State {
    /// The duration of a lease.
    #[must_use]
    pub fn lease_time(&self) -> Millis {
        Millis(self.parameters().number(&LEASE))
    }

    /// A container's protection.
    #[must_use]
    pub fn protected(&self, id: &ContainerId) -> Option<&Protected> {
        self.extensions.failover.protected.get(id)
    }

    /// The protected containers; of a group its leader.
    pub fn protections(&self) -> impl Iterator<Item = ContainerId> {
        self.extensions.failover.protected.iter().map(|(id, _)| *id)
    }

    /// All protected containers with their owners and epochs, sorted by id.
    pub fn all_protected(&self) -> impl Iterator<Item = (ContainerId, &super::Container, &Protected)> {
        let all = self.extensions.failover.protected.iter();
        all.filter_map(|(id, protected)| Some((*id, self.container(id)?, protected)))
    }

    /// A container's standby.
    #[must_use]
    pub fn standby(&self, id: &ContainerId) -> Option<&Standby> {
        self.protected(id)?.standby.as_ref()
    }

    /// The suspicions of a site, if it ever had one.
    #[must_use]
    pub fn standing(&self, site: &SiteId) -> Option<&Standing> {
        self.extensions.failover.standings.get(site)
    }

    /// The record of the open suspicion of a site.
    #[must_use]
    pub fn suspicion(&self, site: &SiteId) -> Option<RecordId> {
        Some(self.standing(site)?.suspicion?.0)
    }

    /// The takeover with which a container's present epoch began.
    #[must_use]
    pub fn takeover(&self, id: &ContainerId) -> Option<&TakenOver> {
        self.extensions.failover.takeovers.get(id)
    }

    /// The containers whose present epochs began with a takeover.
    pub fn takeovers(&self) -> impl Iterator<Item = (&ContainerId, &TakenOver)> {
        self.extensions.failover.takeovers.iter()
    }

    /// The copies that lost sites have not ended yet.
    pub fn leftovers(&self) -> impl Iterator<Item = &Leftover> {
        self.extensions.failover.leftovers.iter().map(|(_, leftover)| leftover)
    }

    /// Whether a container was taken from a site that has not ended its copy yet.
    #[must_use]
    pub fn has_leftover(&self, site: SiteId, container: ContainerId) -> bool {
        let leftovers = &self.extensions.failover.leftovers;
        leftovers.len() > 0 && leftovers.contains(&Leftover { site, container }.key())
    }

    /// Whether a validator set whose leases may still run was in force at this membership epoch or a later one.
    pub(crate) fn has_former_validators_since(&self, membership: u64) -> bool {
        self.former_validators().iter().any(|set| set.membership >= membership)
    }

    /// The validator sets whose leases may still run.
    #[must_use]
    pub fn former_validators(&self) -> &[FormerValidators] {
        &self.extensions.failover.former_validators
    }
}
