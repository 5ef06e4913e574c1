//! A fleet's entry in the state, and what follows from it for each site. Rules 4.
//!
//! There is no controller. `duties` tells each site its next steps from its own copy of the ledger, and the ledger refuses
//! those that have come too late.
//!
//! Invariant: a slot has one member, and a second only from a start-first turn until one of the two has left.
//! Invariant: a member's attributes and limits are those of a revision that the fleet's operator has defined.

mod bidding;
mod budget;
mod duties;
mod rollout;
mod spread;

use std::collections::BTreeMap;

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::{Constraints, Exclusion, HostBound};
use godwit_protocol::fleet::{FleetSlot, RolloutPolicy, Rule, Slot, Terms};
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::record::client::ClientLabels;
use godwit_protocol::record::fleet::{Release, Stage};
use godwit_protocol::record::recovery::Explanation;
use godwit_protocol::volume::{names_in, with_names};
use godwit_protocol::{Address, ClientId, ContainerId, FleetId, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};

use crate::alone::LISTEN;
use crate::state::State;
pub(crate) use bidding::Bidding;
pub use budget::{Condition, Shortage};
pub use duties::{Duty, Lane, LocalView, duties};
pub use rollout::{Failure, Rollout, Turn};

/// The number of sites that keep a revision's specification and image, if so many are allowed.
pub const KEEPERS: usize = 2;

/// The time for which a validator's report of a silent site counts.
pub(crate) const REPORT_LIFE: Millis = Millis(20_000);

/// A fleet in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    /// Its id.
    pub id: FleetId,
    /// Its name, from which its members have theirs.
    pub name: Text<63>,
    /// The number of its definitions.
    pub version: u32,
    /// Its rule and policies.
    pub terms: Terms,
    /// Whether it only waits for its members to leave.
    pub is_removed: bool,
    /// Its last revisions, the oldest first. They include the rollout's target and fallback.
    pub revisions: Vec<FleetRevision>,
    /// The revision that its members are to run, and the failures on the way there.
    pub rollout: Rollout,
    /// Its live members.
    pub members: BTreeMap<ContainerId, FleetMember>,
    /// The slots that are being filled or updated, or that wait for their turn.
    pub turns: BTreeMap<Slot, Turn>,
    /// The reasons for which sites cannot run the target.
    pub obstacles: BTreeMap<SiteId, Explanation>,
    /// The addresses of former members, which clients may still hold.
    pub spares: Vec<SpareAddress>,
    pub(crate) bidding: Bidding,
    /// The time and the span of each validator's last report of a silent site, by that site and the validator.
    pub(crate) silences: BTreeMap<(SiteId, SiteId), (Time, Millis)>,
}

/// One revision of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetRevision {
    /// Its number, from 1.
    pub number: u32,
    /// Its content.
    pub release: Release,
    /// The site that defined it. That is the home of the members which begin with it.
    pub home: Home,
    /// The block time of its definition.
    pub at: Time,
    /// The last sites that have said that they keep it.
    pub keepers: Vec<SiteId>,
    /// Whether a member has passed its trial with it.
    pub has_passed: bool,
    /// The failure that has stopped its rollout.
    pub failure: Option<Failure>,
}

/// A container's place in its fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetMember {
    /// Its slot.
    pub slot: Slot,
    /// Its stage.
    pub stage: Stage,
}

/// The address of a former member. The next member of its slot gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpareAddress {
    /// The address.
    pub address: Address,
    pub(crate) slot: Slot,
    pub(crate) container: ContainerId,
}

impl Fleet {
    /// A stored revision.
    #[must_use]
    pub fn revision(&self, number: u32) -> Option<&FleetRevision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    /// The revision that the members are to run.
    ///
    /// # Panics
    /// Never: the history keeps it.
    #[must_use]
    pub fn target(&self) -> &FleetRevision {
        self.revision(self.rollout.target).expect("the history keeps the target")
    }

    /// The home that names its operator and its tenant.
    #[must_use]
    pub fn home(&self) -> &Home {
        &self.target().home
    }

    /// The policy of the present rollout.
    #[must_use]
    pub const fn policy(&self) -> &RolloutPolicy {
        if self.rollout.is_rollback { &self.terms.rollback } else { &self.terms.update }
    }

    /// The revision with which an empty slot is filled: not one whose rollout has paused.
    #[must_use]
    pub fn revision_to_fill(&self) -> u32 {
        let Rollout { target, fallback, is_paused, is_rollback, .. } = self.rollout;
        fallback.filter(|_| is_paused && !is_rollback).unwrap_or(target)
    }

    /// The constraint that keeps members from a site.
    #[must_use]
    pub fn exclusion(&self, state: &State, site: &SiteId) -> Option<Exclusion> {
        state.check_constraints(&self.terms.constraints, site, site).err()
    }

    /// Whether a site may run members.
    #[must_use]
    pub fn allows(&self, state: &State, site: &SiteId) -> bool {
        state.is_eligible(site) && !state.is_banned(site) && self.exclusion(state, site).is_none()
    }

    /// The sites that may run members.
    pub fn allowed_sites(&self, state: &State) -> impl Iterator<Item = SiteId> {
        state.members().map(|member| member.site).filter(|site| self.allows(state, site))
    }

    /// The members in a slot.
    pub fn members_in(&self, slot: &Slot) -> impl Iterator<Item = (ContainerId, Stage)> {
        self.members.iter().filter(move |(_, its)| its.slot == *slot).map(|(id, its)| (*id, its.stage))
    }

    /// The members that a site owns.
    pub fn members_at(&self, state: &State, site: &SiteId) -> impl Iterator<Item = (ContainerId, &FleetMember)> {
        state.containers_of(site).filter_map(|(id, _)| Some((*id, self.members.get(id)?)))
    }

    /// A site's slot in a fleet of every site. It has the site's name, and part of its id if a namesake has that slot.
    #[must_use]
    pub fn slot_of(&self, state: &State, site: &SiteId) -> Option<Slot> {
        let filled = self.members_at(state, site).next().map(|(_, member)| &member.slot);
        if let Some(slot) = filled.or_else(|| Some(self.turns.iter().find(|(_, turn)| turn.site == *site)?.0)) {
            return Some(slot.clone());
        }
        let name = state.member(site)?.name.as_str();
        let named = Slot::Site(Text::clipped(name));
        if !self.is_taken(&named) {
            return Some(named);
        }
        Some(Slot::Site(Text::clipped(&format!("{}-{:.8}", Text::<54>::clipped(name), site.to_string()))))
    }

    /// Whether a slot has a member or a turn.
    pub(crate) fn is_taken(&self, slot: &Slot) -> bool {
        self.turns.contains_key(slot) || self.members_in(slot).next().is_some()
    }

    /// Whether a client is enrolled with the labels of the terms. Its member stays for so long, also while its operator has a new key.
    pub(crate) fn selects(&self, state: &State, client: &ClientId) -> bool {
        state.client(client).is_some_and(|known| {
            let ClientLabels(labels) = known.attributes.get().unwrap_or_default();
            self.terms.clients.iter().all(|wanted| labels.contains(&wanted.label) != wanted.negated)
        })
    }

    /// Whether a client gets a member when it attaches.
    #[must_use]
    pub fn is_for(&self, state: &State, client: &ClientId) -> bool {
        let is_own = || state.operator_of_client(client).map(Realm::Operator) == Some(self.home().realm());
        self.terms.rule == Rule::EachClient && self.selects(state, client) && is_own()
    }

    /// Whether the rule asks for a member in this slot, and the constraints allow it at a site if it cannot move.
    pub(crate) fn wants(&self, state: &State, slot: &Slot, site: &SiteId) -> bool {
        match (self.terms.rule, slot) {
            _ if self.is_removed => false,
            (Rule::Replicas(count), Slot::Replica(number)) => (1..=count).contains(number),
            (Rule::EverySite, Slot::Site(_)) => self.exclusion(state, site).is_none(),
            (Rule::EachClient, Slot::Client(client)) => self.selects(state, client),
            _ => false,
        }
    }

    /// The constraints of a member with these attributes.
    pub(crate) fn constraints_for(&self, attributes: &Attributes) -> Constraints {
        let common = self.terms.constraints.clone();
        Constraints {
            pinned: common.pinned || self.terms.rule == Rule::EverySite || attributes.has::<HostBound>(),
            ..common
        }
    }

    /// The attributes of a slot's member at a revision; none if they exceed their limit.
    #[must_use]
    pub fn member_attributes(&self, slot: &Slot, revision: u32) -> Option<Attributes> {
        let FleetRevision { release: Release { attributes, .. }, home, .. } = self.revision(revision)?;
        let mut volumes: Vec<_> = names_in(attributes).iter().map(|common| slot.name(common)).collect();
        volumes.sort();
        let own = with_names(attributes.revisable(), &volumes).ok()?.try_with(home).ok()?;
        let own = own.try_with(&FleetSlot { fleet: self.id, slot: slot.clone(), revision }).ok()?;
        own.try_with(&self.constraints_for(attributes)).ok()
    }

    /// The address for a slot's next member, if a former one has left it and runs no more.
    #[must_use]
    pub fn spare_address(&self, state: &State, slot: &Slot) -> Option<Address> {
        let has_ended = |spare: &&SpareAddress| state.leftovers().all(|left| left.container != spare.container);
        self.spares.iter().filter(|spare| spare.slot == *slot).find(has_ended).map(|spare| spare.address)
    }

    /// The members that the ledger takes from a site which has been silent for so long.
    pub(crate) fn lost_after(&self, state: &State, site: &SiteId, silence: Millis) -> Vec<ContainerId> {
        let is_lost = |(id, member): &(ContainerId, &FleetMember)| {
            let revision = state.fleet_revision(id).and_then(|number| self.revision(number)).unwrap_or(self.target());
            let is_replaced = self.terms.replace_after.is_some_and(|after| silence >= after)
                && !(self.terms.is_stopped || revision.release.is_unique || state.protected(id).is_some());
            (member.stage == Stage::Leaving || is_replaced) && !awaits_source(state, id)
        };
        self.members_at(state, site).filter(|_| silence >= LISTEN).filter(is_lost).map(|(id, _)| id).collect()
    }

    /// Whether a slot has members, and a site owns them all. Its turn then concerns no other site.
    pub(crate) fn is_only_at(&self, state: &State, slot: &Slot, site: &SiteId) -> bool {
        let mut owners = self.members_in(slot).filter_map(|(id, _)| Some(state.container(&id)?.owner)).peekable();
        owners.peek().is_some() && owners.all(|owner| owner == *site)
    }

    /// Whether anything would change if the validators agreed that a site has been silent for so long.
    pub(crate) fn waits_for(&self, state: &State, site: &SiteId, silence: Millis) -> bool {
        let holds_up = |(slot, turn): (&Slot, &Turn)| {
            self.holder(state, slot) == Some(*site) && !(turn.is_overdue && self.is_only_at(state, slot, site))
        };
        silence >= LISTEN && (self.turns.iter().any(holds_up) || !self.lost_after(state, site, silence).is_empty())
    }
}

/// Whether a container's handoff lacks its `Done`. Its source then has a copy, which only a reclaim may resume or end.
fn awaits_source(state: &State, id: &ContainerId) -> bool {
    state.container(id).and_then(|known| state.taker(&known.open?)).is_some()
}
