//! Applies the records of an update, and puts the revision of a lost site's surviving copy in force.
//!
//! Invariant: a group has at most one of an open trial, an open offer and an open recovery.
//! Invariant: only a revision that the home's operator has signed, or has defined for a fleet, is ever in force.

use godwit_protocol::application::Naming;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::constraints::{Constraints, HostBound};
use godwit_protocol::container::Profile;
use godwit_protocol::lan::LanAddress;
use godwit_protocol::record::recovery::Explanation;
use godwit_protocol::record::revision::{MAX_REVISIONS, Revision, RevisionChange, RevisionOutcome};
use godwit_protocol::version::REVISION_RULES;
use godwit_protocol::{ContainerId, Event, Millis, Signed, SiteId};

use super::Work;
use super::containers::check_profile;
use super::standby::check_fence;
use crate::block::Height;
use crate::refusal::Refusal;
use crate::state::{RevisionHistory, State, StoredRevision};

/// The most revisions that copies may have when a trial begins. The history also needs room for the previous and the new one.
const HELD_MAX: usize = MAX_REVISIONS - 2;

impl State {
    /// Checks that a site may sign a container's revisions.
    ///
    /// # Errors
    /// [`Refusal::NotTheReviser`], or [`Refusal::UnknownContainer`].
    pub fn check_reviser(&self, site: &SiteId, id: &ContainerId) -> Result<(), Refusal> {
        let (home, is_allowed) = self.speaks_for_home(site, id)?;
        if is_allowed && self.is_eligible(site) { Ok(()) } else { Err(Refusal::NotTheReviser(home)) }
    }

    /// Checks that a container's next trial may begin now.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_may_revise(&self, id: &ContainerId) -> Result<(), Refusal> {
        if self.rules() < REVISION_RULES {
            return Err(Refusal::NeedsRules { needed: REVISION_RULES, rules: self.rules() });
        }
        if let Some(offer) = self.container(id).ok_or(Refusal::UnknownContainer(*id))?.open {
            return Err(Refusal::OfferOpen(offer));
        }
        self.check_no_trial(id)?;
        self.check_not_recovering(&self.leader(id))?;
        if self.held_revisions(id).len() > HELD_MAX { Err(Refusal::StandbyBehind) } else { Ok(()) }
    }

    /// Checks all preconditions of a revision's trial, except for its signature and its expiry.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_revision(&self, new: &Revision) -> Result<(), Refusal> {
        let id = &new.container;
        self.check_may_revise(id)?;
        let present = self.next_revision(id, new.expires).ok_or(Refusal::StaleRevision)?;
        if (new.epoch, new.number) != (present.epoch, present.number) {
            return Err(Refusal::StaleRevision);
        }
        let project = |of: &Revision| of.attributes.get::<Naming>().and_then(|naming| naming.project);
        let fixed = [
            ("kind", new.profile.kind == present.profile.kind),
            (
                "mode while it is protected or in a group",
                new.profile.mode == present.profile.mode || !self.has_fixed_mode(id),
            ),
            ("project", project(new) == project(&present)),
            ("LAN address", LanAddress::of(&new.attributes, self.rules()) == self.lan_address(id)),
        ];
        if let Some((field, _)) = fixed.into_iter().find(|(_, is_same)| !is_same) {
            return Err(Refusal::NotRevisable(field));
        }
        check_profile(&new.profile)?;
        self.check_revised_attributes(id, &new.attributes)
    }

    fn has_fixed_mode(&self, id: &ContainerId) -> bool {
        self.group(id).is_some() || self.protected(id).is_some()
    }

    fn check_revised_attributes(&self, id: &ContainerId, new: &Attributes) -> Result<(), Refusal> {
        let all = self.container_attributes(id).revised(new).map_err(|_| Refusal::RevisionTooLarge)?;
        if all.has::<HostBound>() && !all.get().is_some_and(|its: Constraints| its.pinned) {
            return Err(Refusal::NeedsPin);
        }
        self.protected(&self.leader(id)).map_or(Ok(()), |_| check_fence(all.get().unwrap_or_default()))
    }

    pub(super) fn check_no_trial(&self, id: &ContainerId) -> Result<(), Refusal> {
        let member = self.member_on_trial(id).and_then(|member| self.container(&member));
        member.map_or(Ok(()), |known| Err(Refusal::OnTrial(known.register.name.clone())))
    }

    /// The attributes of the revisions that a rollback or a takeover may put in force without a further check.
    pub(super) fn fallback_attributes(&self, id: &ContainerId) -> Vec<&Attributes> {
        let stored = |(_, number): &(Height, u32)| Some(&self.extensions.revisions.get(id)?.get(*number)?.attributes);
        self.held_revisions(id).iter().filter_map(stored).collect()
    }
}

impl Work {
    pub(super) fn check_revision_change(&self, author: &SiteId, change: &RevisionChange) -> Result<(), Refusal> {
        let id = &change.container();
        self.owned(author, id)?;
        match change {
            RevisionChange::Begin(signed) => {
                match self.state.fleet_of(id) {
                    Some(_) => self.check_member_revision(author, &signed.body)?,
                    None => self.state.check_reviser(&signed.author, id)?,
                }
                if signed.body.expires < self.at {
                    return Err(Refusal::Expired { expires: signed.body.expires, at: self.at });
                }
                self.state.check_revision(&signed.body)?;
                self.check_revised_volumes(author, signed)?;
                let is_signed = self.is_provisional || (**signed).clone().verify(&self.state.mesh()).is_ok();
                if is_signed { Ok(()) } else { Err(Refusal::RevisionForged) }
            }
            RevisionChange::Keep { number, .. } | RevisionChange::RollBack { number, .. } => {
                if self.state.trial(id) == Some(*number) { Ok(()) } else { Err(Refusal::NotOnTrial(*number)) }
            }
            RevisionChange::Restore { epoch, number, .. } => {
                self.check_epoch(id, *epoch)?;
                self.check_restore(author, id, *number)
            }
        }
    }

    /// An heir may name a revision that its copy can have, and the home of an abandoned container any that was kept.
    fn check_restore(&self, author: &SiteId, id: &ContainerId, number: u32) -> Result<(), Refusal> {
        let state = &self.state;
        let history =
            state.extensions.revisions.get(id).filter(|its| its.in_force != number).ok_or(Refusal::NoChange)?;
        let stored = history.get(number).ok_or(Refusal::NotRestorable(number))?;
        match state.recovery(&state.leader(id)) {
            Some(recovery) if history.since(recovery.term).iter().any(|(_, its)| *its == number) => Ok(()),
            None if state.was_abandoned(id) && stored.outcome == RevisionOutcome::Kept => {
                state.check_reviser(author, id)?;
                state.check_may_revise(id)?;
                state.check_revised_attributes(id, &stored.attributes)
            }
            _ => Err(Refusal::NotRestorable(number)),
        }
    }

    pub(super) fn revision_change(&mut self, change: &RevisionChange) {
        let id = change.container();
        match change {
            RevisionChange::Begin(signed) => self.begin_trial(signed),
            RevisionChange::Keep { .. } => self.settle_revision(id),
            RevisionChange::RollBack { reason, .. } => self.return_to_copy(id, None, reason),
            RevisionChange::Restore { number, .. } => {
                self.put_in_force(id, *number);
                if self.state.recovery(&self.state.leader(&id)).is_none() {
                    self.settle_revision(id);
                }
            }
        }
        self.follow_volumes(id);
    }

    fn begin_trial(&mut self, Signed { body, author, .. }: &Signed<Revision>) {
        let (container, number) = (body.container, body.number);
        let mut history = self.state.revision_history(&container).expect("its owner was checked");
        if let held @ [_, ..] = self.state.held_revisions(&container) {
            history.settled = held.to_vec();
        }
        // A rollback keeps the mode that an earlier protection has set.
        let present = history.revisions.iter_mut().find(|revision| revision.number == history.in_force);
        present.expect("it is kept").profile = self.state.container(&container).expect("it is live").register.profile;
        if history.revisions.len() >= MAX_REVISIONS {
            let previous = self.state.previous_revision(&container);
            let is_needed = |number| Some(number) == previous || history.settled.iter().any(|(_, its)| *its == number);
            let oldest = history.revisions.iter().position(|revision| !is_needed(revision.number));
            history.revisions.remove(oldest.expect("`HELD_MAX` leaves one that is not needed"));
        }
        history.revisions.push(StoredRevision {
            number,
            image: body.image.clone(),
            profile: body.profile,
            attributes: body.attributes.revisable(),
            at: Some(self.at),
            by: self.definer_of(body).or(Some(*author)),
            changed: body.changed.clone(),
            restarts: body.restarts,
            returns_to: body.returns_to,
            outcome: RevisionOutcome::OnTrial,
        });
        self.state.extensions.revisions.insert(container, history);
        self.put_in_force(container, number);
        self.events.push(Event::RevisionStatus { container, number, outcome: RevisionOutcome::OnTrial });
    }

    /// Runs before a container leaves a lost owner, for a checkpoint of this term or for a former owner's own copy.
    pub(super) fn follow_copy(&mut self, id: ContainerId, term: Option<Height>) {
        self.return_to_copy(id, term, &Text::clipped("its site was lost or has rebooted during the update"));
        self.follow_volumes(id);
    }

    /// Puts a copy's revision in force, and ends an open trial for this reason.
    fn return_to_copy(&mut self, id: ContainerId, term: Option<Height>, reason: &Explanation) {
        self.put_in_force(id, self.state.revision_of_copy(&id, term));
        if let Some(number) = self.state.trial(&id) {
            self.set_outcome(id, number, RevisionOutcome::RolledBack(reason.clone()));
        }
    }

    /// Makes the revision in force that of all checkpoints from now on. Later revisions that were kept are lost.
    pub(super) fn settle_revision(&mut self, id: ContainerId) {
        let (number, height) = (self.state.revision(&id), self.height());
        if number == self.state.revision_of_copy(&id, None) {
            return;
        }
        let history = self.history(&id);
        history.settled.push((height, number));
        // Only a faulty owner gets here: it repeats recoveries between two revisions, and confirms no copy.
        history.settled.drain(..history.settled.len().saturating_sub(2 * MAX_REVISIONS));
        let later = history.revisions.iter().filter(|its| its.number > number && its.outcome == RevisionOutcome::Kept);
        for lost in later.map(|revision| revision.number).collect::<Vec<_>>() {
            self.set_outcome(id, lost, RevisionOutcome::Lost);
        }
        self.set_outcome(id, number, RevisionOutcome::Kept);
        self.renew_standby(self.state.leader(&id));
    }

    fn put_in_force(&mut self, container: ContainerId, number: u32) {
        if number == self.state.revision(&container) {
            return;
        }
        let history = self.history(&container);
        let StoredRevision { image, profile, attributes, .. } = history.get(number).expect("it is kept").clone();
        history.in_force = number;
        let has_fixed_mode = self.state.has_fixed_mode(&container);
        let register = &mut self.state.containers.modify(&container).expect("it has a history").register;
        // Protection may have changed the mode since.
        let mode = if has_fixed_mode { register.profile.mode } else { profile.mode };
        let max_dependency_ms = if mode.uses_postcopy() { profile.max_dependency_ms } else { Millis(0) };
        let profile = Profile { mode, max_dependency_ms, ..profile };
        (register.image, register.profile) = (image.clone(), profile);
        self.retag(container, self.state.container_attributes(&container).fixed().merged(&attributes));
        self.events.push(Event::Revised { container, number, image, profile });
    }

    fn set_outcome(&mut self, container: ContainerId, number: u32, outcome: RevisionOutcome) {
        let mut revisions = self.history(&container).revisions.iter_mut();
        if let Some(revision) = revisions.find(|its| its.number == number && its.outcome != outcome) {
            revision.outcome = outcome.clone();
            self.events.push(Event::RevisionStatus { container, number, outcome });
        }
    }

    fn history(&mut self, id: &ContainerId) -> &mut RevisionHistory {
        self.state.extensions.revisions.modify(id).expect("a container with a second revision has one")
    }
}
