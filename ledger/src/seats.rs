//! Decides which change of the validators a mesh makes by itself. Each validator proposes and approves by what it has seen.
//!
//! Invariant: no IO. A promotion or demotion by the admins is not undone, unless the site itself leaves.

use godwit_protocol::bounded::List;
use godwit_protocol::seats::{Seating, Willingness};
use godwit_protocol::{Millis, OperatorId, SiteId, Time};

use crate::light::validator_chain::reseat;
use crate::refusal::Refusal;
use crate::state::State;

/// What a validator has seen of a member, which may be itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sighting {
    /// It is connected, and was heard lately.
    pub is_connected: bool,
    /// It has reported a height near the last block's.
    pub is_caught_up: bool,
    /// What it has announced lately.
    pub willingness: Option<Willingness>,
    /// For how long it has been silent while this validator heard a quorum.
    pub silence: Millis,
    /// Whether it is reached only through a relay.
    pub is_relayed: bool,
    /// Its failures in 1,000 days, as forecast.
    pub failures: u32,
}

/// Why a validator should give up its seat.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// It asks for that, and still votes.
    Resigns,
    /// It is silent, has lied, or has lost its mandate.
    Fails,
}

/// A state with a validator's view of the members.
pub struct Seats<'a, F> {
    state: &'a State,
    see: F,
}

/// Whether the mesh has made all the changes that it may make by itself. Only rules 4 have that limit.
#[must_use]
pub fn are_used_up(state: &State) -> bool {
    state.wanted_validators() > 0 && state.has_used_up_seat_changes()
}

impl<'a, F: Fn(&SiteId) -> Sighting> Seats<'a, F> {
    /// Judges by this state and these sightings.
    pub const fn new(state: &'a State, see: F) -> Self {
        Self { state, see }
    }

    /// The change to propose now, if any.
    pub fn next_change(&self, now: Time) -> Option<Seating> {
        if self.state.wanted_validators() == 0 {
            return None;
        }
        let leaving = self.state.validators().iter().filter(|site| self.cause(site).is_some());
        let mut changes = leaving.flat_map(|site| [self.replace(*site), self.drop_seat(*site)]).chain([self.grow()]);
        changes.find_map(|change| change.filter(|change| self.check(change, now).is_ok()))
    }

    /// Checks that this validator approves a change.
    ///
    /// # Errors
    /// The ledger's objection, or this validator's.
    pub fn check(&self, seating: &Seating, now: Time) -> Result<(), Refusal> {
        let (state, Seating { seated, unseated }) = (self.state, seating);
        state.check_seating(seating)?;
        state.check_seat_allowance(now)?;
        let after = reseat(state.validators(), seating);
        let (present, next) = (state.quorum(), state.quorum_of(&after));
        let resigns = unseated.iter().any(|site| self.cause(site) == Some(Cause::Resigns));
        // Two validators are worse than one, so a third that resigns takes another along.
        let is_companion = |site: &SiteId| resigns && after.len() == 1 && unseated.len() == 2 && !self.is_by_hand(site);
        let connected = after.iter().filter(|site| (self.see)(site).is_connected).count();
        let objections = [
            (!seated.iter().all(|site| self.is_ready(site)), "a site is not connected, caught up and willing"),
            (!unseated.iter().all(|site| self.cause(site).is_some() || is_companion(site)), "a validator is sound"),
            (after.len() > present.validators() && next.spare() == 0, "the larger set would survive no loss"),
            (next.spare() < present.spare() && !resigns, "the smaller set would survive fewer losses"),
            (!next.is_met(connected), "no quorum of the new validators is connected"),
        ];
        objections.into_iter().find(|(holds, _)| *holds).map_or(Ok(()), |(_, why)| Err(Refusal::Seating(why)))
    }

    fn is_by_hand(&self, site: &SiteId) -> bool {
        self.state.charter().by_hand.contains(site)
    }

    fn cause(&self, site: &SiteId) -> Option<Cause> {
        let (state, seen) = (self.state, (self.see)(site));
        let has_failed = seen.silence >= state.validator_silence()
            || state.is_suspended(site)
            || state.revoked_mandate(site).is_some();
        match seen.willingness {
            Some(Willingness::Leaving) => Some(Cause::Resigns),
            _ if self.is_by_hand(site) => None,
            Some(Willingness::Unwilling) => Some(Cause::Resigns),
            _ => has_failed.then_some(Cause::Fails),
        }
    }

    fn is_ready(&self, site: &SiteId) -> bool {
        let seen = (self.see)(site);
        seen.is_connected && seen.is_caught_up && seen.willingness == Some(Willingness::Willing)
    }

    /// The sort key that puts reachable sites with few failures first.
    fn rank(&self, site: &SiteId) -> impl Ord + use<F> {
        let seen = (self.see)(site);
        (!seen.is_connected, seen.is_relayed, seen.failures, *site)
    }

    fn candidates(&self, operator: OperatorId) -> Vec<SiteId> {
        let members = self.state.members().map(|member| member.site);
        let mut all: Vec<_> =
            members.filter(|site| self.state.candidate_of(site) == Some(operator) && self.is_ready(site)).collect();
        all.sort_by_cached_key(|site| self.rank(site));
        all
    }

    fn replace(&self, site: SiteId) -> Option<Seating> {
        let successor = *self.candidates(self.state.seat_operator(&site)?).first()?;
        Some(Seating { seated: List::first([successor]), unseated: List::first([site]) })
    }

    fn drop_seat(&self, site: SiteId) -> Option<Seating> {
        let others = || self.state.validators().iter().copied().filter(|other| *other != site);
        let worst =
            others().filter(|other| others().count() == 2 && !self.is_by_hand(other)).max_by_key(|it| self.rank(it));
        others()
            .next()
            .map(|_| Seating { seated: List::default(), unseated: List::first([site].into_iter().chain(worst)) })
    }

    fn grow(&self) -> Option<Seating> {
        let validators = self.state.validators();
        let lacking = self.state.wanted_validators().checked_sub(validators.len()).filter(|lacking| *lacking > 0)?;
        let candidates = self.candidates(self.state.common_operator(validators)?);
        Some(Seating { seated: List::first(candidates.into_iter().take(lacking)), unseated: List::default() })
    }
}

#[cfg(test)]
mod tests;
