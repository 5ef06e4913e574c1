//! Applies the records by which a container leaves a lost site: `Suspect`, `Alive`, `Takeover`, `Evicted`, `LeasesEnded`, and the
//! operators' `Abandon`.
//!
//! Invariant: no lease of the suspected site runs when a `Takeover` commits. The validators that granted one and those that approve
//! share an honest validator; for a former validator set, `LeasesEnded` or the owner's checkpoint shows that its leases are over.

use std::sync::Arc;

use godwit_protocol::bounded::Text;
use godwit_protocol::event::EndReason;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::{Checkpoint, Content, TakeoverApproval};
use godwit_protocol::record::failover::{FailoverChange, FailoverRecord, Takeover};
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{ContainerId, Epoch, Event, Hash, RecordId, Signed, SiteId};

use super::Work;
use crate::quorum::Quorum;
use crate::refusal::Refusal;
use crate::state::{FormerValidators, Leftover, Standing, State, TakenOver, VolumeStatus};

/// Older sets are merged into one that no record can end.
const FORMER_SETS_MAX: usize = 16;

impl State {
    /// Checks that a site's copy of a container would serve for a takeover. The signature is not checked.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_copy(&self, site: &SiteId, checkpoint: &Signed<Checkpoint>) -> Result<(), Refusal> {
        let Checkpoint { container: id, epoch, term, content, lease_membership, root, .. } = checkpoint.body;
        let (container, holders) = (self.container(&id).ok_or(Refusal::UnknownContainer(id))?, self.holders(&id));
        let holder = holders.iter().find(|holder| holder.is_checkpoint(site) && *site != container.owner);
        let holder = holder.ok_or(Refusal::NotTheStandby)?;
        let mut signers = holder.former_owners.iter().copied().chain([(container.epoch, container.owner)]);
        let is_current = if self.records_recoveries() {
            Some(term) >= holder.term && signers.any(|(last, signer)| signer == checkpoint.author && epoch <= last)
        } else {
            Some(term) == holder.term && signers.any(|signer| signer == (epoch, checkpoint.author))
        };
        if !is_current {
            return Err(Refusal::StaleCheckpoint);
        }
        if self.is_stale(&id, site) {
            return Err(Refusal::StaleCopy);
        }
        if content == Content::Stopped && (root == Hash::ZERO || !self.records_recoveries()) {
            return Err(Refusal::WasStopped);
        }
        self.check_heir(site, &id, lease_membership)
    }

    /// Checks that the copy which a site has run before would serve for a `TakeBack`.
    pub(crate) fn check_own_copy(&self, site: &SiteId, id: &ContainerId) -> Result<(), Refusal> {
        let owner = self.container(id).ok_or(Refusal::UnknownContainer(*id))?.owner;
        if *site == owner || !self.holders(id).iter().any(|holder| holder.is_own(site)) {
            return Err(Refusal::NotTheStandby);
        }
        self.check_heir(site, id, 0)
    }

    /// Checks that a site is allowed and has no older copy to end, and that no former validator set can have a lease in the
    /// owner's fence.
    fn check_heir(&self, site: &SiteId, id: &ContainerId, lease_membership: u64) -> Result<(), Refusal> {
        if self.records_recoveries() && self.has_group_leftover(*site, id) && !self.keeps_own_copy(site, id) {
            return Err(Refusal::HasLeftover);
        }
        self.check_allowed(id, site)?;
        let oldest = self.succession(id).map_or(0, |succession| succession.owned_since).max(lease_membership);
        let open = self.former_validators().iter().find(|set| set.membership >= oldest);
        open.map_or(Ok(()), |set| Err(Refusal::FormerLeases(set.membership)))
    }

    /// The containers of a site that `Abandon` leaves to a takeover from their stale copies.
    pub(crate) fn stale_at(&self, site: &SiteId) -> Vec<ContainerId> {
        self.protected_of(site).map(|(id, ..)| id).filter(|id| self.has_stale_copy(id)).collect()
    }

    /// The containers that `Abandon` takes from a site, each with the site that starts it anew.
    #[must_use]
    pub fn abandoned(&self, site: SiteId, restart: bool) -> Vec<(ContainerId, Option<SiteId>)> {
        // The other party has the container's state: a source reclaims it, and the winner of an early attempt may run it. If both are
        // lost, neither can end that attempt, so the winner counts only while it is a member.
        let is_taken = |open| match self.early_attempt(&open) {
            Some(_) => self.taker(&open).is_some_and(|winner| self.member(&winner).is_some()),
            None => self.taker(&open).is_some(),
        };
        let home_of = |id: &ContainerId| self.home(id).filter(|_| self.fleet_of(id).is_none()).map(|home| home.site);
        let heir = |id: &ContainerId| {
            let is_able =
                |home: &SiteId| *home != site && self.is_eligible(home) && !self.has_group_leftover(*home, id);
            // Only its home has a container's specification, so a group needs the same home for all members.
            let is_common = |home: &SiteId| self.group_members(id).iter().all(|member| home_of(member) == Some(*home));
            let restart = restart && !self.group_members(id).iter().any(|member| self.needs_volumes(member));
            home_of(id).filter(|home| restart && is_able(home) && is_common(home) && self.allows(id, home))
        };
        let owned = self.containers().filter(|(_, known)| known.owner == site && !known.open.is_some_and(is_taken));
        let leaders = owned.filter(|(id, _)| self.leader(id) == **id && !self.has_stale_copy(id));
        let members = leaders.flat_map(|(id, _)| self.group_members(id));
        // Its fleet starts a replica anew.
        let is_replica = |id: &ContainerId| {
            self.fleet_of(id).is_some_and(|its| matches!(its.terms.rule, godwit_protocol::fleet::Rule::Replicas(_)))
        };
        members.map(|id| (id, heir(&id))).filter(|(id, heir)| heir.is_some() == restart || is_replica(id)).collect()
    }
}

impl Work {
    pub(super) fn check_failover(&self, author: &SiteId, change: &FailoverChange) -> Result<(), Refusal> {
        match change {
            FailoverChange::Protect { container, protection } => {
                self.check_protect(author, container, protection.as_ref())
            }
            FailoverChange::SeekStandby { container, named, .. } => self.check_seek(author, container, named),
            FailoverChange::StandbyBid { container, round, .. } => self.check_standby_bid(author, container, *round),
            FailoverChange::AppointStandby { container, round } => self.check_appoint(author, container, *round),
            FailoverChange::Suspect { site } => self.check_suspect(author, site),
            FailoverChange::Alive { suspicion } if self.state.suspicion(author) == Some(*suspicion) => Ok(()),
            FailoverChange::Alive { .. } => Err(Refusal::NotSuspected),
            FailoverChange::Takeover(takeover) => self.check_takeover(author, takeover),
            FailoverChange::ConfirmCopy { container, term } => self.check_confirm(author, container, *term),
            FailoverChange::CopyStatus(status) => self.check_copy_status(author, status),
            FailoverChange::PassOn(pass) => self.check_pass_on(author, pass),
            FailoverChange::TakeBack(claim) => self.check_take_back(author, claim),
            FailoverChange::Recovered(recovered) => self.check_recovered(author, recovered),
            FailoverChange::Evicted { container } if self.state.keeps_own_copy(author, container) => {
                Err(Refusal::NoChange)
            }
            FailoverChange::Evicted { container } if self.state.has_leftover(*author, *container) => Ok(()),
            FailoverChange::Evicted { .. } => Err(Refusal::NoChange),
            FailoverChange::LeasesEnded { membership } => {
                let set = self.state.former_validators().iter().find(|set| set.membership == *membership);
                set.filter(|set| set.validators.contains(&(*author, false))).map(drop).ok_or(Refusal::NoChange)
            }
        }
    }

    pub(super) fn failover(&mut self, author: SiteId, record: RecordId, body: &FailoverRecord) {
        match &body.change {
            FailoverChange::Protect { container, protection } => self.protect(*container, *protection),
            FailoverChange::SeekStandby { container, needs, named } => {
                self.seek(container, needs, named, &body.attributes)
            }
            FailoverChange::StandbyBid { container, bid, .. } => self.standby_bid(author, *container, *bid),
            FailoverChange::AppointStandby { container, .. } => self.appoint(*container),
            FailoverChange::Suspect { site } => {
                self.standing(*site).suspicion = Some((record, author));
                self.events.push(Event::Suspicion { site: *site, by: Some(author) });
            }
            FailoverChange::Alive { .. } => self.alive(author),
            FailoverChange::ConfirmCopy { container, term } => self.confirm(*container, *term),
            FailoverChange::CopyStatus(status) => self.copy_status(status),
            FailoverChange::PassOn(pass) => self.pass_on(author, record, pass),
            FailoverChange::TakeBack(claim) => self.take_from_silent(author, record, claim.container, None),
            FailoverChange::Recovered(recovered) => self.recovered(author, recovered),
            FailoverChange::Takeover(Takeover { checkpoint, .. }) if self.state.records_recoveries() => {
                self.take_from_silent(author, record, checkpoint.body.container, Some(checkpoint.body));
            }
            FailoverChange::Takeover(Takeover { checkpoint, .. }) => {
                self.take_from_owner(record, checkpoint.body.container, Some(author), Some(checkpoint.body));
            }
            FailoverChange::Evicted { container } => {
                self.state
                    .extensions
                    .failover
                    .leftovers
                    .remove(&Leftover { site: author, container: *container }.key());
            }
            FailoverChange::LeasesEnded { membership } => self.leases_ended(author, *membership),
        }
    }

    fn check_suspect(&self, author: &SiteId, site: &SiteId) -> Result<(), Refusal> {
        let is_validator = self.state.validators().contains(author);
        let owned = self.state.all_protected().filter(|(_, container, _)| container.owner == *site);
        let mut holders = owned.flat_map(|(id, ..)| self.state.holders(&id)).filter(|holder| holder.site != *site);
        if author == site || !holders.any(|holder| is_validator || holder.site == *author) {
            return Err(Refusal::NotTheStandby);
        }
        match self.state.standing(site) {
            Some(standing) if standing.suspicion.is_some() => Err(Refusal::NoChange),
            Some(standing) if standing.has_refuted(author, self.at) => Err(Refusal::JustRefuted),
            _ => Ok(()),
        }
    }

    fn alive(&mut self, site: SiteId) {
        let (at, standing) = (self.at, self.standing(site));
        let recent = standing.refuted.iter().filter(|(author, _)| standing.has_refuted(author, at)).copied().collect();
        standing.refuted = recent;
        standing.refuted.extend(standing.suspicion.take().map(|(_, author)| (author, at)));
        self.events.push(Event::Suspicion { site, by: None });
        self.enforce_all();
    }

    fn check_takeover(&self, author: &SiteId, takeover: &Takeover) -> Result<(), Refusal> {
        let Takeover { epoch, suspicion, checkpoint, approvals } = takeover;
        self.state.check_copy(author, checkpoint)?;
        self.check_claim(author, &checkpoint.body.container, *epoch, *suspicion, approvals)?;
        checkpoint.clone().verify(&self.state.mesh()).map(drop).map_err(|_| Refusal::CheckpointForged)
    }

    /// Checks that a container's owner is suspected, and that the validators have let its leases run out.
    pub(super) fn check_claim(
        &self,
        author: &SiteId,
        id: &ContainerId,
        epoch: Epoch,
        suspicion: RecordId,
        approvals: &[Signed<TakeoverApproval>],
    ) -> Result<(), Refusal> {
        self.check_epoch(id, epoch)?;
        let site = self.state.container(id).expect("its epoch was checked").owner;
        if self.state.suspicion(&site) != Some(suspicion) && !planted::is(Bug::TakeoverAfterAlive) {
            return Err(Refusal::NotSuspected);
        }
        if !self.may_win(author) {
            return Err(Refusal::MembershipPending);
        }
        let meant = TakeoverApproval { site, suspicion, membership: self.state.membership_epoch };
        self.check_approvals(approvals, |approval| approval.body == meant)
    }

    pub(super) fn abandon(&mut self, record: RecordId, site: SiteId, restart: bool) {
        for (container, heir) in self.state.abandoned(site, restart) {
            self.give_up_container(record, container, heir);
            if let Some(heir) = heir.filter(|_| self.state.records_recoveries()) {
                self.note_restart(record, container, heir, Text::clipped("the operators gave up its site"));
            }
        }
        self.state.stale_at(&site).iter().for_each(|id| self.state.extensions.failover.in_step.remove(id));
    }

    /// Takes a container from a site that may still run it, without a checkpoint.
    pub(super) fn give_up_container(&mut self, record: RecordId, container: ContainerId, heir: Option<SiteId>) {
        self.follow_copy(container, None);
        self.take_from_owner(record, container, heir, None);
        self.release_holders(&container);
    }

    /// Gives a container to a new owner, or retires it, and ends its open offer.
    fn take_from_owner(
        &mut self,
        record: RecordId,
        id: ContainerId,
        heir: Option<SiteId>,
        checkpoint: Option<Checkpoint>,
    ) {
        let (from, open) = self.state.container(&id).map(|known| (known.owner, known.open)).expect("it was checked");
        if let Some(owner) = heir {
            let epoch = self.give(&id, owner);
            let tables = &mut self.state.extensions.failover;
            tables.takeovers.insert(id, TakenOver { record, from, checkpoint });
            if let Some(protected) = tables.protected.modify(&id) {
                protected.standby = None;
            }
            self.events.push(Event::TakenOver { record, container: id, from, owner, epoch, checkpoint });
        }
        if let Some(offer) = open {
            self.end(offer, EndReason::OwnerLost);
        }
        if heir.is_none() {
            self.leave_volumes(id, VolumeStatus::Lost);
            self.retire(from, &Retire { container: id });
        }
        let is_member = self.state.member(&from).is_some();
        if is_member || heir.is_some() {
            let leftover = Leftover { site: from, container: id };
            self.state.extensions.failover.leftovers.insert(leftover.key(), leftover);
        }
        if is_member {
            self.standing(from).last_takeover = self.height();
        }
    }

    /// A site takes no new copy of a container before it has ended its old one.
    pub(super) fn check_no_leftover(&self, site: &SiteId, container: &ContainerId) -> Result<(), Refusal> {
        if self.state.has_group_leftover(*site, container) { Err(Refusal::HasLeftover) } else { Ok(()) }
    }

    fn leases_ended(&mut self, author: SiteId, membership: u64) {
        // Two thirds of a set share a correct validator with each of its quorums, whichever size those had.
        let quorum = if self.state.may_lower_quorum() { Quorum::two_thirds } else { Quorum::above_two_thirds };
        let sets = Arc::make_mut(&mut self.state.extensions.failover.former_validators);
        let theirs = sets.iter_mut().filter(|set| set.membership == membership).flat_map(|set| &mut set.validators);
        theirs.filter(|(site, _)| *site == author).for_each(|(_, ended)| *ended = true);
        let ended = |set: &FormerValidators| set.validators.iter().filter(|(_, ended)| *ended).count();
        sets.retain(|set| set.validators.is_empty() || !quorum(set.validators.len()).is_met(ended(set)));
    }

    /// Runs before a change of the membership takes effect.
    pub(super) fn follow_membership(&mut self, change: &Change) {
        match change {
            // A site is the same validator under its new key.
            Change::Rotate(rotation) => return self.follow_rotation(rotation.body.old, rotation.author),
            Change::Remove(site) => {
                self.forget_leftovers(|state, one| one.site == *site && state.container(&one.container).is_none());
                self.state.extensions.failover.standings.remove(site);
            }
            Change::Put(_) => {}
        }
        if crate::light::validator_chain::elect(self.state.validators(), change) != self.state.validators() {
            let validators = self.state.validators().to_vec();
            self.await_leases_of(&validators);
        }
    }

    /// Holds takeovers back until these sites have recorded that the leases of the present membership epoch have ended.
    pub(super) fn await_leases_of(&mut self, validators: &[SiteId]) {
        let (membership, tables) = (self.state.membership_epoch, &mut self.state.extensions.failover);
        if tables.protected.len() > 0 {
            let sets = Arc::make_mut(&mut tables.former_validators);
            sets.push(FormerValidators {
                membership,
                validators: validators.iter().map(|site| (*site, false)).collect(),
            });
            if sets.len() > FORMER_SETS_MAX {
                sets.remove(0);
                sets[0].validators.clear();
            }
        }
    }

    /// Only checkpoints under the new key count, because a lease of the old one may still run.
    fn follow_rotation(&mut self, old: SiteId, new: SiteId) {
        self.rename_leftovers(&old, new);
        if self.state.records_recoveries() {
            self.rotate_holders(old, new);
        }
        let owned: Vec<_> =
            self.state.all_protected().filter(|(_, known, _)| known.owner == old).map(|one| one.0).collect();
        let tables = &mut self.state.extensions.failover;
        for id in owned {
            tables
                .protected
                .modify(&id)
                .into_iter()
                .flat_map(|one| &mut one.standby)
                .for_each(|one| one.former_owners.clear());
        }
        tables.standings.remove(&old);
        let seats = Arc::make_mut(&mut tables.former_validators).iter_mut().flat_map(|set| &mut set.validators);
        seats.filter(|(site, _)| *site == old).for_each(|(site, _)| *site = new);
    }

    /// A former member may be admitted again, so its copy is remembered for as long as the container exists.
    pub(super) fn forget_leftovers(&mut self, is_needless: impl Fn(&State, &Leftover) -> bool) {
        let needless = self.state.leftovers().filter(|one| is_needless(&self.state, one));
        for key in needless.map(Leftover::key).collect::<Vec<_>>() {
            self.state.extensions.failover.leftovers.remove(&key);
        }
    }

    fn rename_leftovers(&mut self, site: &SiteId, new: SiteId) {
        let theirs: Vec<Leftover> = self.state.leftovers().filter(|leftover| leftover.site == *site).copied().collect();
        let leftovers = &mut self.state.extensions.failover.leftovers;
        for leftover in theirs {
            leftovers.remove(&leftover.key());
            let renamed = Leftover { site: new, ..leftover };
            leftovers.insert(renamed.key(), renamed);
        }
    }

    pub(super) fn standing(&mut self, site: SiteId) -> &mut Standing {
        let standings = &mut self.state.extensions.failover.standings;
        if !standings.contains(&site) {
            standings.insert(site, Standing::default());
        }
        standings.modify(&site).expect("was just put there")
    }
}
