//! Applies `Recover`, and the reclaim of a container that a recovery has left in doubt.
//!
//! Invariant: no site that has taken part has a block of the former validators above the recovery's parent. So only a site
//! that has not can have received a container unknown to the new chain, and each container that it could have is in doubt.

use std::sync::Arc;

use godwit_protocol::bounded::Text;
use godwit_protocol::event::EndReason;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::quorum_recovery::{QuorumRecovery, RecoveryPlan, Tip};
use godwit_protocol::version::SEAT_RULES;
use godwit_protocol::{ContainerId, Event, Signed, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::{Doubtful, PastRecovery, Phase, Seat, State};

impl State {
    /// Checks that a recovery could follow this plan now.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_recovery_plan(&self, plan: &RecoveryPlan) -> Result<(), Refusal> {
        if self.rules() < SEAT_RULES {
            return Err(Refusal::NeedsRules { needed: SEAT_RULES, rules: self.rules() });
        }
        if plan.epoch != self.membership_epoch {
            return Err(Refusal::WrongMembership { current: self.membership_epoch, got: plan.epoch });
        }
        let is_sorted = |sites: &[SiteId]| sites.is_sorted_by(|one, next| one < next);
        let may_vote = |site: &SiteId| {
            !plan.lost.contains(site) && self.member(site).is_some_and(|member| member.role != Role::Observer)
        };
        let is_left_out = |site: &SiteId| !plan.lost.contains(site) && !plan.validators.contains(site);
        first_objection([
            (!is_sorted(&plan.lost) || !is_sorted(&plan.validators), "its sites are not sorted"),
            (plan.lost.iter().any(|site| !self.validators().contains(site)), "a lost site is no validator"),
            (!plan.validators.iter().all(may_vote), "a new validator is lost, an observer, or no member"),
            (self.validators().iter().any(is_left_out), "a validator is neither lost nor kept"),
            (!plan.validators.contains(&plan.initiator), "its initiator is none of the new validators"),
        ])
    }

    /// The containers that the former validators may have given, or given back, to a site that takes no part in a recovery.
    pub(crate) fn doubts_without(&self, takes_part: impl Fn(&SiteId) -> bool) -> Vec<Doubtful> {
        let parties = self.offers().flat_map(|(id, auction)| {
            let winner = auction.winner().filter(|_| auction.phase == Phase::Ready);
            // The former validators may have ended the attempt, and the source have resumed its copy. A winner can have the
            // `Yield` before it has the block with its `Ready`.
            let source = matches!(auction.phase, Phase::Awarded | Phase::Ready).then_some(auction.source);
            // Unless operators have reclaimed it, they can have ended an early attempt only if no `Yield` exists, or the winner has
            // journaled its refusal.
            let source = source.filter(|_| self.early_attempt(id).is_none());
            winner.into_iter().chain(source).map(move |site| (*id, auction, site))
        });
        let handoffs = parties.filter(|(.., site)| !takes_part(site)).filter_map(|(id, auction, site)| {
            let (container, handoff) = (auction.body.container, Some((id, auction.attempt)));
            Some(Doubtful { container, epoch: self.container(&container)?.epoch, site, handoff })
        });
        // A validator approves a takeover only once its ledger has the suspicion.
        let absent = self.validators().iter().filter(|site| !takes_part(site)).count();
        let takeovers = self.all_protected().filter_map(|(container, known, _)| {
            let is_possible = self.suspicion(&known.owner).is_some() || self.quorum().may_decide(absent);
            let mut holders = self.holders(&container).into_iter().map(|holder| holder.site);
            let site = holders.find(|site| is_possible && *site != known.owner && !takes_part(site))?;
            Some(Doubtful { container, epoch: known.epoch, site, handoff: None })
        });
        handoffs.chain(takeovers).collect()
    }
}

fn first_objection<const N: usize>(objections: [(bool, &'static str); N]) -> Result<(), Refusal> {
    objections.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, why)| Err(Refusal::Recovery(why)))
}

impl Work {
    pub(super) fn check_recovery(&self, author: &SiteId, recovery: &QuorumRecovery) -> Result<(), Refusal> {
        if !self.is_recovery {
            return Err(Refusal::NotByConsensus);
        }
        let (QuorumRecovery { plan, tips, .. }, state) = (recovery, &self.state);
        state.check_recovery_plan(plan)?;
        let id = plan.id(&state.mesh());
        let is_valid = |tip: &Signed<Tip>| {
            let is_below =
                tip.body.height < state.height() || (tip.body.height, tip.body.block) == (state.height(), state.tip());
            let is_survivor = state.member(&tip.author).is_some() && !plan.lost.contains(&tip.author);
            tip.body.plan == id && is_below && is_survivor && tip.clone().verify(&state.mesh()).is_ok()
        };
        first_objection([
            (*author != plan.initiator, "its author is not its initiator"),
            (!tips.is_sorted_by(|one, next| one.author < next.author), "its tips are not sorted"),
            (!tips.iter().all(is_valid), "a tip is forged, or is above the last block"),
            (!plan.validators.iter().all(|site| recovery.has_signed(site)), "a new validator has signed no tip"),
        ])
    }

    pub(super) fn recover_quorum(&mut self, recovery: &QuorumRecovery) {
        let (plan, height) = (&recovery.plan, self.height());
        let mut doubts: Vec<Doubtful> = self.state.open_doubts().copied().collect();
        let mut new = self.state.doubts_without(|site| recovery.has_signed(site));
        new.retain(|doubt| !doubts.contains(doubt));
        doubts.extend(new);
        let past = PastRecovery { height, plan: plan.id(&self.state.mesh()), membership: self.state.membership_epoch };
        let charter = self.state.charter_mut();
        (charter.doubts, charter.recovery) = (doubts, Some(past));
        charter.banned.extend(plan.lost.iter());
        // The new validators answer for all former sets, once the longest lease has passed.
        Arc::make_mut(&mut self.state.extensions.failover.former_validators).clear();
        self.await_leases_of(&plan.validators);
        self.events.push(Event::QuorumRecovered { plan: plan.clone() });
        let lost = plan.lost.iter().map(|site| (*site, Role::Observer));
        self.set_roles(lost.chain(plan.validators.iter().map(|site| (*site, Role::Validator))));
        self.release_orphaned_turns();
        // A site may have signed this height for several plans, which is no equivocation.
        for site in plan.validators.iter() {
            let suspended = self.state.is_suspended(site);
            self.state.seats.insert(*site, Seat { suspended, ..Seat::from(height.next()) });
        }
    }

    pub(super) fn reclaim_in_doubt(&mut self, container: &ContainerId) {
        let (ended, kept): (Vec<Doubtful>, _) =
            self.state.open_doubts().partition(|doubt| doubt.container == *container);
        self.state.charter_mut().doubts = kept;
        if let Some((offer, _)) = ended.iter().find_map(|doubt| doubt.handoff) {
            let reason = Reason::Failed(Text::clipped("reclaimed after a recovery: a second copy is possible"));
            self.end(offer, EndReason::Aborted(reason));
        }
    }
}
