//! Applies the records of rules 3 that keep a protected container's copies, and pass it between their holders.
//!
//! Invariant: ownership leaves a site by its own `PassOn`, or with the approvals that a takeover needs.
//! Invariant: each copy is tried with its memory before any is started from its files, and the newest first.

use godwit_protocol::event::EndReason;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::record::recovery::{Explanation, PassCause, PassOn, Recovered, RecoveryOutcome, TakeBack};
use godwit_protocol::{ContainerId, Epoch, Event, RecordId, SiteId};

use super::Work;
use crate::block::Height;
use crate::refusal::Refusal;
use crate::state::{Holder, Leftover, MemoryLoss, OpenRecovery, Succession, TakenOver, Tried};

/// A checkpoint outlives moves through so many different sites.
const FORMER_OWNERS_MAX: usize = 64;

/// A change of owner in a recovery.
struct Passing {
    record: RecordId,
    container: ContainerId,
    /// All copies, the newest first, and the index of the one that is to be brought up.
    holders: Vec<Holder>,
    heir: usize,
    /// The checkpoint in the record, if it has one.
    checkpoint: Option<Checkpoint>,
    /// The former owner's reason; none if it is silent.
    reason: Option<Explanation>,
}

impl Work {
    pub(super) fn check_confirm(&self, author: &SiteId, id: &ContainerId, term: Height) -> Result<(), Refusal> {
        self.owned(author, id)?;
        let standby = self.state.standby(id).filter(|standby| standby.term == term).ok_or(Refusal::StaleCheckpoint)?;
        if self.state.is_stale(id, &standby.site) {
            return Err(Refusal::StaleCopy);
        }
        let is_known = self.state.succession(id).is_some_and(|succession| succession.confirmed == Some(term));
        if is_known { Err(Refusal::NoChange) } else { Ok(()) }
    }

    pub(super) fn confirm(&mut self, id: ContainerId, term: Height) {
        let succession = self.succession(id);
        succession.confirmed = Some(term);
        succession.holders.clear();
    }

    pub(super) fn check_pass_on(&self, author: &SiteId, pass: &PassOn) -> Result<(), Refusal> {
        let open = self.owned(author, &pass.container)?.open;
        self.check_epoch(&pass.container, pass.epoch)?;
        self.state.protected(&pass.container).ok_or(Refusal::NotProtected(pass.container))?;
        if !self.may_win(author) {
            return Err(Refusal::MembershipPending);
        }
        open.map_or(Ok(()), |offer| Err(Refusal::OfferOpen(offer)))
    }

    /// The author's copy remains a candidate, so there is always an heir, and the author can rely on the record's effect.
    pub(super) fn pass_on(&mut self, author: SiteId, record: RecordId, pass: &PassOn) {
        let (container, mut holders) = (pass.container, self.holders_with_owner(&pass.container));
        let term = self.state.recovery(&container).and_then(|recovery| recovery.term);
        let tried = if pass.cause == PassCause::NoStart { Tried::Restart } else { Tried::Resume };
        for holder in &mut holders {
            if (holder.site, holder.term) == (author, term) || pass.cause == PassCause::StaleCopies {
                holder.tried = holder.tried.max(tried);
            }
        }
        // Once every copy has failed to start, they take turns: a failure may pass, and the last one tried may be empty.
        let ours = holders.iter().position(|holder| (holder.site, holder.term) == (author, term));
        let rank = |at: &usize| (holders[*at].tried, holders[*at].tried == Tried::Restart && Some(*at) <= ours);
        let heir = (0..holders.len()).filter(|at| self.may_get(&author, &container, &holders[*at])).min_by_key(rank);
        let (heir, reason) = (heir.expect("the owner is a holder"), Some(pass.reason.clone()));
        self.pass_to(Passing { record, container, holders, heir, checkpoint: None, reason });
    }

    pub(super) fn check_take_back(&self, author: &SiteId, claim: &TakeBack) -> Result<(), Refusal> {
        self.state.check_own_copy(author, &claim.container)?;
        self.check_claim(author, &claim.container, claim.epoch, claim.suspicion, &claim.approvals)
    }

    /// Takes a container from its silent owner. A former owner's untried copy is newer than any checkpoint, and goes first.
    pub(super) fn take_from_silent(
        &mut self,
        author: SiteId,
        record: RecordId,
        container: ContainerId,
        checkpoint: Option<Checkpoint>,
    ) {
        let holders = self.holders_with_owner(&container);
        let is_able = |one: &Holder| self.may_get(&author, &container, one);
        let is_exact = |one: &Holder| one.term.is_none() && one.tried == Tried::Nothing && is_able(one);
        let is_authors = |one: &Holder| one.site == author && one.term.is_some() == checkpoint.is_some();
        let heir = holders.iter().position(is_exact).or_else(|| holders.iter().position(is_authors));
        let heir = heir.expect("the author's copy was checked");
        self.pass_to(Passing { record, container, holders, heir, checkpoint, reason: None });
    }

    pub(super) fn check_recovered(&self, author: &SiteId, recovered: &Recovered) -> Result<(), Refusal> {
        self.owned(author, &recovered.container)?;
        self.check_epoch(&recovered.container, recovered.epoch)?;
        self.state.recovery(&recovered.container).map(drop).ok_or(Refusal::NoChange)
    }

    pub(super) fn recovered(&mut self, site: SiteId, recovered: &Recovered) {
        let (container, outcome) = (recovered.container, recovered.outcome.clone());
        self.keep_one_checkpoint(container);
        let succession = self.succession(container);
        (succession.recovery, succession.copy_taken) = (None, recovered.copy_taken);
        let record = succession.passing.expect("a recovery begins with a record");
        self.events.push(Event::Recovered { record, container, site, outcome: outcome.clone() });
        self.state.group_members(&container).into_iter().for_each(|member| self.settle_revision(member));
        if let RecoveryOutcome::Restarted(reason) = outcome {
            self.note_restart(record, container, site, reason);
        }
        self.enforce(container);
    }

    /// Records the loss of memory of a container that was to resume.
    pub(super) fn note_restart(&mut self, record: RecordId, container: ContainerId, site: SiteId, reason: Explanation) {
        if self.state.protected(&container).is_some_and(|its| its.protection.recovery.copies_memory()) {
            self.events.push(Event::MemoryLost { record, container, site, reason: reason.clone() });
            let at = self.at;
            self.succession(container).memory_loss = Some(MemoryLoss { record, at, site, reason });
        }
    }

    pub(super) fn check_epoch(&self, id: &ContainerId, got: Epoch) -> Result<(), Refusal> {
        let current = self.state.container(id).ok_or(Refusal::UnknownContainer(*id))?.epoch;
        if got == current { Ok(()) } else { Err(Refusal::WrongEpoch { current, got }) }
    }

    /// Whether a record may give a container to a holder. No recovery may be open at a site whose key this block rotates.
    fn may_get(&self, author: &SiteId, id: &ContainerId, holder: &Holder) -> bool {
        let is_authors = holder.site == *author && !self.state.is_stale_holder(id, holder);
        is_authors || (self.state.may_inherit(id, holder) && self.may_win(&holder.site))
    }

    /// The copies of a recovery, which begins with the owner's if none is open.
    fn holders_with_owner(&self, id: &ContainerId) -> Vec<Holder> {
        let owner = self.state.container(id).filter(|_| self.state.recovery(id).is_none());
        owner.map(|known| Holder::own(known.owner, Tried::Nothing)).into_iter().chain(self.state.holders(id)).collect()
    }

    fn pass_to(&mut self, Passing { record, container, holders, heir, checkpoint, reason }: Passing) {
        let (owner, term) = (holders[heir].site, holders[heir].term);
        let (from, open) = self.state.container(&container).map(|known| (known.owner, known.open)).expect("checked");
        let earlier = self.state.recovery(&container).copied();
        let lost = earlier.and(self.state.takeover(&container)).map(|taken| taken.from);
        // A silent heir may have run the container, so its return to the first site is a takeover too.
        let lost = lost.filter(|lost| *lost != owner || reason.is_some()).unwrap_or(from);
        let is_stopped = checkpoint.is_some_and(|checkpoint| checkpoint.content == Content::Stopped);
        let (is_stopped, since) = earlier.map_or((is_stopped, self.at), |earlier| (earlier.is_stopped, earlier.since));
        let recovery = OpenRecovery { term, is_stopped, since, passed: self.at };
        let copied = term.map(|first| checkpoint.map_or(first, |checkpoint| checkpoint.term));
        self.state.group_members(&container).into_iter().for_each(|member| self.follow_copy(member, copied));

        let keepers = holders.iter().filter(|holder| holder.term.is_none()).map(|holder| holder.site);
        let keepers: Vec<SiteId> = keepers.chain(reason.is_none().then_some(from)).collect();
        let (members, tables) = (self.state.group_members(&container), &mut self.state.extensions.failover);
        for container in members {
            for leftover in keepers.iter().map(|site| Leftover { site: *site, container }) {
                tables.leftovers.insert(leftover.key(), leftover);
            }
            tables.leftovers.remove(&Leftover { site: owner, container }.key());
        }
        tables.protected.modify(&container).expect("it has holders").standby = None;
        self.succession(container).holders = holders;

        let (epoch, checkpoint) = (self.give(&container, owner), checkpoint.filter(|_| term.is_some()));
        let succession = self.succession(container);
        (succession.recovery, succession.passing) = (Some(recovery), Some(record));
        self.state.extensions.failover.takeovers.insert(container, TakenOver { record, from: lost, checkpoint });
        if reason.is_none() && self.state.member(&from).is_some() {
            self.standing(from).last_takeover = self.height();
        }
        self.events.push(match checkpoint {
            Some(_) => Event::TakenOver { record, container, from, owner, epoch, checkpoint },
            None => Event::PassedOn { record, container, from, owner, epoch, is_own_copy: term.is_none(), reason },
        });
        self.bring_followers(container, owner);
        if let Some(offer) = open {
            self.end(offer, EndReason::OwnerLost);
        }
    }

    /// Ends the standby's role. It keeps its checkpoint, unless another holder has the confirmed one.
    pub(super) fn retire_standby(&mut self, id: ContainerId) {
        if self.state.records_recoveries() && !planted::is(Bug::DropFormerStandby) {
            self.keep_one_checkpoint(id);
        }
        self.state.extensions.failover.protected.modify(&id).expect("its protection was checked").standby = None;
    }

    /// Reduces the holders to the confirmed checkpoint, or else to the oldest, which is the likeliest to be complete.
    fn keep_one_checkpoint(&mut self, id: ContainerId) {
        let confirmed = self.state.succession(&id).and_then(|succession| succession.confirmed);
        let mut holders = self.state.holders(&id);
        holders.retain(|holder| holder.term.is_some() && self.state.member(&holder.site).is_some());
        let kept = holders.into_iter().max_by_key(|holder| holder.term == confirmed);
        self.succession(id).holders =
            kept.map(|holder| Holder { tried: Tried::Nothing, ..holder }).into_iter().collect();
    }

    /// Runs before a container gets a new owner: the present one's checkpoints remain valid.
    pub(super) fn follow_owner_in_succession(&mut self, id: ContainerId, former: (Epoch, SiteId)) {
        let remember = |owners: &mut Vec<(Epoch, SiteId)>| {
            owners.retain(|(_, site)| *site != former.1);
            owners.push(former);
            owners.drain(..owners.len().saturating_sub(FORMER_OWNERS_MAX));
        };
        let standby = self.state.extensions.failover.protected.modify(&id).and_then(|its| its.standby.as_mut());
        standby.into_iter().for_each(|standby| remember(&mut standby.former_owners));
        let membership = self.state.membership_epoch;
        let succession = self.succession(id);
        (succession.owned_since, succession.passing, succession.copy_taken) = (membership, None, None);
        let checkpoints = succession.holders.iter_mut().filter(|holder| holder.term.is_some());
        checkpoints.for_each(|holder| remember(&mut holder.former_owners));
    }

    /// Lets all holders of a container drop their copies.
    pub(super) fn release_holders(&mut self, id: &ContainerId) {
        self.state.extensions.failover.in_step.remove(id);
        if let Some(succession) = self.state.extensions.failover.successions.modify(id) {
            (succession.confirmed, succession.holders, succession.recovery) = (None, Vec::new(), None);
        }
    }

    /// A holder keeps its copies under its new key. An owner's earlier checkpoints no longer count.
    pub(super) fn rotate_holders(&mut self, old: SiteId, new: SiteId) {
        let concerned = |(id, known, _): (ContainerId, &crate::state::Container, _)| {
            let holds = self.state.holders(&id).iter().any(|holder| holder.site == old);
            (holds || known.owner == old).then_some((id, known.owner == old))
        };
        for (id, is_owner) in self.state.all_protected().filter_map(concerned).collect::<Vec<_>>() {
            let standby = self.state.extensions.failover.protected.modify(&id).and_then(|its| its.standby.as_mut());
            standby.into_iter().filter(|standby| standby.site == old).for_each(|standby| standby.site = new);
            if self.state.in_step(&id).is_some_and(|entry| entry.standby == Some(old)) {
                self.state.extensions.failover.in_step.modify(&id).expect("it was just read").standby = Some(new);
            }
            for holder in &mut self.succession(id).holders {
                holder.site = if holder.site == old { new } else { holder.site };
                holder.former_owners.retain(|_| !is_owner);
            }
        }
    }

    pub(super) fn succession(&mut self, id: ContainerId) -> &mut Succession {
        let successions = &mut self.state.extensions.failover.successions;
        if !successions.contains(&id) {
            successions.insert(id, Succession::default());
        }
        successions.modify(&id).expect("was just put there")
    }
}
