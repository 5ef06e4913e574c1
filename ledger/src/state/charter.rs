//! The state that rules 4 adds about the validators: their quorum, the seats that admins have set, and past recoveries.
//!
//! Invariant: before rules 4 it is empty, and an empty one is no part of the state root.

use std::collections::BTreeSet;
use std::sync::Arc;

use godwit_protocol::record::quorum_recovery::LastRecovery;
use godwit_protocol::seats::{SILENCE, VALIDATORS};
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{ContainerId, Epoch, Hash, Millis, OfferId, OperatorId, SiteId, Time, encode};
use serde::{Deserialize, Serialize};

use super::{Phase, State};
use crate::block::Height;
use crate::quorum::Quorum;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Charter {
    /// Whether exactly two thirds of the present validators decide. It changes only together with them.
    pub has_lowered_quorum: bool,
    /// The members that admins have promoted or demoted.
    pub by_hand: BTreeSet<SiteId>,
    /// The number of changes that the validators have made without their admins.
    pub seat_changes: u16,
    /// The block time up to which those changes have used their allowance.
    pub seats_spent_until: Time,
    /// The keys that recoveries have banned.
    pub banned: BTreeSet<SiteId>,
    pub recovery: Option<PastRecovery>,
    pub doubts: Vec<Doubtful>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PastRecovery {
    pub height: Height,
    pub plan: Hash,
    /// The last membership epoch of the former validators.
    pub membership: u64,
}

/// A container that the former validators may have given to a site which took no part in their recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Doubtful {
    pub container: ContainerId,
    /// The doubt ends with this epoch.
    pub epoch: Epoch,
    /// That site.
    pub site: SiteId,
    /// The attempt in which that site may have received it or, as the source, resumed it; none for a takeover.
    pub handoff: Option<(OfferId, u32)>,
}

impl Charter {
    /// Folds the charter into another root. The list of roots is fixed, because released clients decode it.
    pub fn fold_into(&self, root: Hash) -> Hash {
        if *self == Self::default() {
            return root;
        }
        // A made-up snapshot that is too large gets a root that no header has.
        Hash::of_parts("godwit/state-charter", &[&root.0, &encode(self).unwrap_or_default()])
    }
}

impl State {
    pub(crate) fn charter(&self) -> &Charter {
        &self.extensions.charter
    }

    pub(crate) fn charter_mut(&mut self) -> &mut Charter {
        Arc::make_mut(&mut self.extensions.charter)
    }

    /// The votes that the present validators need.
    #[must_use]
    pub fn quorum(&self) -> Quorum {
        let of = self.validators.len();
        if self.charter().has_lowered_quorum { Quorum::two_thirds(of) } else { Quorum::above_two_thirds(of) }
    }

    /// The votes that these sites would need as the next validators.
    #[must_use]
    pub fn quorum_of(&self, validators: &[SiteId]) -> Quorum {
        if self.may_lower_quorum() && self.common_operator(validators).is_some() {
            return Quorum::two_thirds(validators.len());
        }
        Quorum::above_two_thirds(validators.len())
    }

    /// Whether the genesis lets exactly two thirds of one operator's validators decide.
    #[must_use]
    pub const fn may_lower_quorum(&self) -> bool {
        self.founding_rules >= SEAT_RULES
    }

    /// The operator to whom a member's seat belongs: its own, or the one that has revoked its mandate.
    pub(crate) fn seat_operator(&self, site: &SiteId) -> Option<OperatorId> {
        self.operator_of(site).or_else(|| Some(self.revoked_mandate(site)?.author))
    }

    /// The operator of all these sites, if they have one.
    pub(crate) fn common_operator(&self, sites: &[SiteId]) -> Option<OperatorId> {
        let first = self.seat_operator(sites.first()?)?;
        sites.iter().all(|site| self.seat_operator(site) == Some(first)).then_some(first)
    }

    /// The number of validators that the mesh keeps by itself; 0 if it leaves them to its admins.
    #[must_use]
    pub fn wanted_validators(&self) -> usize {
        let wanted = if self.rules() < SEAT_RULES { 0 } else { self.parameters().number(&VALIDATORS) };
        usize::try_from(wanted).unwrap_or(0)
    }

    /// The silence after which a validator's seat passes on.
    #[must_use]
    pub fn validator_silence(&self) -> Millis {
        Millis(self.parameters().number(&SILENCE))
    }

    /// Whether a recovery has banned a key.
    #[must_use]
    pub fn is_banned(&self, site: &SiteId) -> bool {
        self.charter().banned.contains(site)
    }

    /// The keys that recoveries have banned.
    pub fn banned(&self) -> impl Iterator<Item = SiteId> {
        self.charter().banned.iter().copied()
    }

    /// The last recovery of a lost quorum.
    #[must_use]
    pub fn last_recovery(&self) -> Option<LastRecovery> {
        self.charter().recovery.map(|PastRecovery { height, plan, .. }| LastRecovery { height, plan })
    }

    pub(crate) fn open_doubts(&self) -> impl Iterator<Item = &Doubtful> {
        self.charter().doubts.iter().filter(|doubt| {
            let is_open = |(offer, attempt)| {
                self.offer(&offer).is_some_and(|auction| auction.attempt == attempt && auction.phase != Phase::Received)
            };
            self.container(&doubt.container).is_some_and(|known| known.epoch == doubt.epoch)
                && doubt.handoff.map_or(self.protected(&doubt.container).is_some(), is_open)
        })
    }

    /// The containers that a recovery has left in doubt, each with a site that may have it. They stay frozen until a reclaim.
    pub fn in_doubt(&self) -> impl Iterator<Item = (ContainerId, SiteId)> {
        self.open_doubts().map(|doubt| (doubt.container, doubt.site))
    }

    /// Whether a protected container gets no lease, because a site that took no part in a recovery may have taken it over.
    pub(crate) fn may_be_taken_over(&self, id: &ContainerId) -> bool {
        self.open_doubts().any(|doubt| doubt.container == *id && doubt.handoff.is_none())
    }
}
