//! Applies the changes of validators that the mesh makes without its admins.
//!
//! Invariant: a seat passes only within one operator, and seats are added or dropped only while one operator has all.

use godwit_protocol::record::membership::{Change, MAX_VALIDATORS, Member, Role};
use godwit_protocol::seats::Seating;
use godwit_protocol::version::LASTING_SEAT_RULES;
use godwit_protocol::{Event, Millis, OperatorId, SiteId, Time};

use super::Work;
use super::containers::twice;
use crate::light::validator_chain::reseat;
use crate::refusal::Refusal;
use crate::state::State;

/// The limit of rules 4: half of the changes that their releases can follow. The other half is left to the admins.
const MAX_SEAT_CHANGES: u16 = 256;

/// The mesh makes so many changes at once, and then one in each interval.
const BURST: u64 = 16;
const INTERVAL: Millis = Millis(6 * 3_600_000);

impl State {
    /// The operator for whom a member may get a seat without its admins.
    pub(crate) fn candidate_of(&self, site: &SiteId) -> Option<OperatorId> {
        let is_member = self.member(site).is_some_and(|member| member.role == Role::Member) && !self.is_ephemeral(site);
        let is_free = is_member && !self.is_suspended(site) && !self.charter().by_hand.contains(site);
        self.commands_for(site).filter(|_| is_free)
    }

    pub(crate) fn check_seating(&self, seating: &Seating) -> Result<(), Refusal> {
        let (Seating { seated, unseated }, before) = (seating, self.validators());
        let after = reseat(before, seating);
        let moved: Vec<SiteId> = seated.iter().chain(unseated.iter()).copied().collect();
        let has_one_operator = |sites: &[SiteId]| self.common_operator(sites).is_some();
        let objections = [
            (self.wanted_validators() == 0, "the parameter `validators` is 0"),
            (moved.is_empty() || twice(&moved).is_some(), "it names no site, or one twice"),
            (seated.iter().any(|site| self.candidate_of(site).is_none()), "a site is no candidate"),
            (unseated.iter().any(|site| !before.contains(site)), "a site has no seat to give up"),
            (!(1..=MAX_VALIDATORS).contains(&after.len()), "it leaves no validator, or too many"),
            (after.len() > before.len().max(self.wanted_validators()), "it exceeds the parameter `validators`"),
            (!has_one_operator(&moved), "a seat would pass to another operator"),
            (
                after.len() != before.len() && !has_one_operator(&[before, &moved].concat()),
                "the validators have several operators",
            ),
        ];
        match objections.into_iter().find(|(holds, _)| *holds) {
            Some((_, why)) => Err(Refusal::Seating(why)),
            None => self.check_may_protect_with(&after),
        }
    }

    pub(crate) fn has_used_up_seat_changes(&self) -> bool {
        self.rules() < LASTING_SEAT_RULES && self.charter().seat_changes >= MAX_SEAT_CHANGES
    }

    pub(crate) fn check_seat_allowance(&self, at: Time) -> Result<(), Refusal> {
        if self.has_used_up_seat_changes() {
            return Err(Refusal::Seating("they have made all the changes that a proof has room for"));
        }
        if self.charter().seats_spent_until.since(at).0 > (BURST - 1) * INTERVAL.0 {
            return Err(Refusal::Seating("they have made too many changes lately"));
        }
        Ok(())
    }
}

impl Work {
    pub(super) fn seat(&mut self, seating: &Seating) {
        let (at, charter) = (self.at, self.state.charter_mut());
        charter.seat_changes = charter.seat_changes.saturating_add(1);
        charter.seats_spent_until = charter.seats_spent_until.max(at).after(INTERVAL);
        let validators = self.state.validators().to_vec();
        self.await_leases_of(&validators);
        let seated = seating.seated.iter().map(|site| (*site, Role::Validator));
        self.set_roles(seated.chain(seating.unseated.iter().map(|site| (*site, Role::Member))));
    }

    pub(super) fn set_roles(&mut self, roles: impl Iterator<Item = (SiteId, Role)>) {
        let changed = |(site, role): (SiteId, Role)| {
            self.state
                .member(&site)
                .filter(|member| member.role != role)
                .map(|member| Member { role, ..member.clone() })
        };
        let members: Vec<Member> = roles.filter_map(changed).collect();
        self.state.set_roles(&members);
        for member in members {
            // A suspended validator stays so without its seat.
            let is_suspended = self.state.is_suspended(&member.site);
            let role = if is_suspended { Role::Observer } else { member.role };
            self.events.push(Event::MembershipChanged { change: Change::Put(Member { role, ..member }) });
        }
    }
}
