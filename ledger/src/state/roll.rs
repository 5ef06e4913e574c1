//! Applies a committed membership change to the members and the validator set.

use std::collections::BTreeMap;

use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{ContainerId, SiteId};

use super::{Seat, State};
use crate::apply::EVIDENCE_WINDOW;
use crate::block::Height;
use crate::light::validator_chain;

impl State {
    /// Whether a member contradicted itself and lost its rights but for its vote.
    #[must_use]
    pub fn is_suspended(&self, site: &SiteId) -> bool {
        self.seats.get(site).is_some_and(|seat| seat.suspended)
    }

    /// Since when a member votes, or when it did last.
    #[must_use]
    pub fn seat(&self, site: &SiteId) -> Option<&Seat> {
        self.seats.get(site)
    }

    /// Each member's role for the site state machine. A suspended validator counts as an observer: its vote is irrelevant there.
    #[must_use]
    pub fn roles(&self) -> BTreeMap<SiteId, Role> {
        let role = |m: &Member| if self.is_suspended(&m.site) { Role::Observer } else { m.role };
        self.members().map(|member| (member.site, role(member))).collect()
    }

    /// Puts a decided change into force.
    pub(crate) fn change(&mut self, change: Change) {
        // By what light clients go by as well.
        let elected = validator_chain::elect(&self.validators, &change);
        if self.rules() >= SEAT_RULES {
            self.note_manual_change(&change, &elected);
        }
        match change {
            Change::Put(member) => {
                // More than two thirds of the validators put it back: that lifts a suspension.
                if self.is_suspended(&member.site) {
                    self.seats.remove(&member.site);
                }
                self.members.insert(member.site, member);
            }
            Change::Remove(site) => self.members.remove(&site),
            Change::Rotate(rotation) => self.rotate(rotation.body.old, rotation.author),
        }
        self.membership_epoch = self.membership_epoch.saturating_add(1);
        self.elect();
        assert_eq!(*self.validators, *elected, "a change has one effect on the validators");
        let decided = self.height().next();
        self.assign_seats(decided);
    }

    /// Remembers the promotions and demotions that the mesh must not undo, and chooses the quorum of changed validators.
    fn note_manual_change(&mut self, change: &Change, elected: &[SiteId]) {
        let is_changed = *self.validators != *elected;
        if is_changed && !matches!(change, Change::Rotate(_)) {
            self.charter_mut().has_lowered_quorum = self.quorum_of(elected).is_lowered();
        }
        let by_hand = &mut self.charter_mut().by_hand;
        match change {
            Change::Put(member) => by_hand.extend(is_changed.then_some(member.site)),
            Change::Remove(site) => drop(by_hand.remove(site)),
            Change::Rotate(rotation) => {
                let was_by_hand = by_hand.remove(&rotation.body.old);
                by_hand.extend(was_by_hand.then_some(rotation.author));
            }
        }
    }

    /// Gives several members other roles, in one membership epoch.
    pub(crate) fn set_roles(&mut self, members: &[Member]) {
        for member in members {
            self.members.insert(member.site, member.clone());
            self.charter_mut().by_hand.remove(&member.site);
        }
        self.membership_epoch = self.membership_epoch.saturating_add(1);
        self.elect();
        self.charter_mut().has_lowered_quorum = self.quorum_of(&self.validators).is_lowered();
        self.elect();
        self.assign_seats(self.height().next());
    }

    /// Takes all rights from a validator but its vote.
    pub(crate) fn suspend(&mut self, site: &SiteId) {
        if let Some(seat) = self.seats.modify(site) {
            seat.suspended = true;
        }
        // Whoever was about to approve a change should know.
        self.membership_epoch = self.membership_epoch.saturating_add(1);
    }

    /// A member goes on under another key, with all that it has. What it may have said under the old one that is still
    /// under way stays used up, should that key ever be admitted again.
    fn rotate(&mut self, old: SiteId, new: SiteId) {
        let Some(member) = self.members.get(&old).cloned() else { return };
        self.members.remove(&old);
        self.members.insert(new, Member { site: new, ..member });
        if let Some(author) = self.authors.modify(&old) {
            let renewed = author.clone();
            author.containers = 0;
            self.authors.insert(new, renewed);
        }
        let owned: Vec<ContainerId> =
            self.containers().filter(|(_, held)| held.owner == old).map(|(id, _)| *id).collect();
        for id in owned {
            let container = self.containers.modify(&id).expect("was just listed");
            (container.owner, container.epoch) = (new, container.epoch.next());
        }
    }

    /// Derives the validators from the members.
    pub(super) fn elect(&mut self) {
        self.validators = self.members().filter(|m| m.role == Role::Validator).map(|m| m.site).collect();
        self.validators_hash = self.quorum().hash(&self.validators);
    }

    /// Who has got a vote has it from the height after `decided`, who has lost it had it until `decided`. Seats of former
    /// validators are kept as long as they may be judged, and as long as there is somebody to be punished.
    pub(super) fn assign_seats(&mut self, decided: Height) {
        let validators = std::sync::Arc::clone(&self.validators);
        for site in validators.iter() {
            if self.seats.get(site).is_none_or(|seat| seat.until.is_some()) {
                self.seats.insert(*site, Seat::from(decided.next()));
            }
        }
        let former: Vec<SiteId> =
            self.seats.iter().map(|(site, _)| *site).filter(|site| !validators.contains(site)).collect();
        for site in former {
            let is_member = self.members.contains(&site);
            let seat = self.seats.modify(&site).expect("was just listed");
            let until = *seat.until.get_or_insert(decided);
            if !is_member || until.0.saturating_add(EVIDENCE_WINDOW) < decided.0 {
                self.seats.remove(&site);
            }
        }
    }
}
