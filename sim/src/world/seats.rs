//! The validators that a mesh keeps by itself: each one proposes and approves changes by what it has seen.
//!
//! The mesh begins with one validator, and grows to [`Plan::validators`](crate::Plan::validators).

use godwit_ledger::block::Height;
use godwit_ledger::seats::{Seats, Sighting};
use godwit_ledger::state::State;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::Mandate;
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::seats::{SILENCE, Seating, VALIDATORS, Willingness};
use godwit_protocol::{Message, Millis, Signed, SiteId};

use super::World;
use super::found::key;
use crate::check::Violation;
use crate::marks::Mark;

/// The silence after which a seat passes on: shorter than many a cut.
const SILENT: Millis = Millis(20_000);

/// A site that is at most so many blocks behind counts as caught up.
const NEAR: u64 = 4;

/// After so many changes of seats the ledger makes the next one wait for hours.
const BURST: u32 = 16;

impl World {
    /// The mandate of the mesh's one operator for a site.
    pub(super) fn mandate(&self, site: SiteId) -> Signed<Mandate> {
        Signed::sign(&self.mesh, &key(b"operator", 0), Mandate { site, commands: true }).expect("small").into_signed()
    }

    /// The operator submits a change with the approvals of the validators that are left.
    pub(super) fn decree(&mut self, change: MeshChange) -> Result<(), Violation> {
        let epoch = self.witness.state().membership_epoch();
        let proposal = MeshProposal { epoch, change, attributes: Attributes::default() };
        let approvals = List::first(self.approvals(&proposal));
        self.submit_as_validator(Message::Amend(Amendment { proposal, approvals }))
    }

    pub(super) fn set_seat_parameters(&mut self) -> Result<(), Violation> {
        if self.witness.state().validator_silence() == SILENT {
            return Ok(());
        }
        let set = |key, value: u64| Setting { key: Text::clipped(key), value: Some(Text::clipped(&value.to_string())) };
        let settings = [set(VALIDATORS.key, self.plan.validators as u64), set(SILENCE.key, SILENT.0)];
        self.decree(MeshChange::Parameters(List::first(settings)))
    }

    /// A site declares its operator, counts the validators' silence, and proposes a change of seats if it has one.
    pub(super) fn tend_seats(&mut self, at: usize) -> Result<(), Violation> {
        let turns = self.dice.chance(if self.hosts[at].alone.is_unwilling { 500 } else { 20 });
        self.hosts[at].alone.is_unwilling = self.is_stormy() && self.hosts[at].alone.is_unwilling != turns;
        if !self.hosts[at].is_up() || !self.hears_quorum(at) {
            return Ok(());
        }
        let (state, me) = (self.witness.state_at(self.hosts[at].disk.height), self.hosts[at].id);
        let silence = &self.hosts[at].alone.memory.silence;
        let longer = |site: &SiteId| (*site, silence.get(site).copied().unwrap_or_default().plus(Millis(1_000)));
        self.hosts[at].alone.memory.silence =
            state.validators().iter().filter(|site| !self.hears(at, site)).map(longer).collect();
        if state.operator_of(&me).is_none() {
            let declaration = Declaration { mandate: Some(self.mandate(me)), ..Declaration::default() };
            return self.write(at, TrustChange::Declare(declaration).into());
        }
        let Some(seating) = self.seats_at(at).and_then(|seats| seats.next_change(self.hosts[at].clock(self.now)))
        else {
            return Ok(());
        };
        let change = MeshChange::Seats(seating.clone());
        let proposal = MeshProposal { epoch: state.membership_epoch(), change, attributes: Attributes::default() };
        let approves = |other: &usize| {
            let host = &self.hosts[*other];
            (*other == at || self.links.carries(at, *other))
                && self.witness.state_at(host.disk.height).membership_epoch() == proposal.epoch
                && self.seats_at(*other).is_some_and(|seats| seats.check(&seating, host.clock(self.now)).is_ok())
        };
        let sign = |other: usize| Signed::sign(&self.mesh, &self.hosts[other].key, proposal.clone()).expect("small");
        let approvals = List::first((0..self.hosts.len()).filter(approves).map(|other| sign(other).into_signed()));
        if !state.quorum().is_met(approvals.len()) {
            return Ok(());
        }
        self.write(at, Message::Amend(Amendment { proposal, approvals }))
    }

    /// The judgement of a site that is up, and votes.
    fn seats_at(&self, at: usize) -> Option<Seats<'_, impl Fn(&SiteId) -> Sighting>> {
        let replica = &self.hosts[at].process.as_ref()?.replica;
        let votes = replica.state().validators().contains(&replica.site()) && !replica.is_pledged();
        (votes && !replica.abstains())
            .then(|| Seats::new(replica.state(), move |site: &SiteId| self.sighting(at, site)))
    }

    fn sighting(&self, at: usize, site: &SiteId) -> Sighting {
        let (mut seen, host) = (Sighting::default(), &self.hosts[at]);
        seen.silence = host.alone.memory.silence.get(site).copied().unwrap_or_default();
        if let Some(other) = self.place(site).filter(|_| self.hears(at, site)).map(|other| &self.hosts[other]) {
            seen.is_connected = true;
            seen.is_caught_up = Height(other.disk.height.0 + NEAR) >= host.disk.height;
            seen.willingness = Some(match (other.alone.is_unwilling, other.disk.forgot) {
                (true, _) => Willingness::Unwilling,
                (false, Some(_)) => Willingness::Unfit,
                (false, None) => Willingness::Willing,
            });
        }
        seen
    }

    /// The mesh never makes two validators of more or fewer, since two are worse than one.
    pub(super) fn check_seating(&mut self, seating: &Seating, after: &State) -> Result<(), Violation> {
        let (seated, unseated) = (seating.seated.len(), seating.unseated.len());
        self.seat_changes += 1;
        self.mark(match seated.cmp(&unseated) {
            std::cmp::Ordering::Greater => Mark::SeatsAdded,
            std::cmp::Ordering::Equal => Mark::SeatPassed,
            std::cmp::Ordering::Less => Mark::SeatsDropped,
        });
        if after.validators().len() == 2 && seated != unseated {
            return Err(Violation(format!("{seating:?} leaves two validators")));
        }
        Ok(())
    }

    /// In the end no site lacks a seat that a lost one has, or that would let the mesh survive a loss.
    pub(super) fn check_seats(&self) -> Result<(), Violation> {
        let validators = self.witness.state().validators();
        let candidates = self.hosts.iter().filter(|host| host.is_sound() && !validators.contains(&host.id)).count();
        let could_have = (validators.len() + candidates).min(self.plan.validators);
        let may_grow = could_have >= 3 && could_have > validators.len();
        if self.seat_changes < BURST && candidates > 0 && (may_grow || self.faulty_among(validators) > 0) {
            return Err(Violation(format!("{candidates} sites have no seat beside the validators {validators:?}")));
        }
        Ok(())
    }
}
