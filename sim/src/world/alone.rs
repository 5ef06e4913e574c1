//! Sites without a quorum, in the runs of the [`ALONE_SEEDS`](crate::plan::ALONE_SEEDS): blackouts, and the start of containers
//! after them.
//!
//! Each second [`World::tend_alone`] does a daemon's periodic work, and [`World::operate`] that of the mesh's one operator.

use std::collections::VecDeque;

use godwit_ledger::alone::{Doubt, LISTEN, doubt};
use godwit_ledger::state::State;
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::site::Site;
use godwit_protocol::{ContainerId, Millis, SiteId, Time};

use super::{Happening, World};
use crate::check::{Violation, one_copy};
use crate::engine::Copy;
use crate::marks::Mark;
use crate::plan::Faults;

/// The time for which the sites of every other seed listen before they act alone. Safety must not depend on it.
const HASTY: Millis = Millis(2_000);

impl World {
    /// Whether the operator is at work, and the faults of these runs occur.
    pub(super) fn is_stormy(&self) -> bool {
        self.plan.works_alone() && self.now < self.until && self.plan.faults != Faults::NONE
    }

    /// Runs each second.
    pub(super) fn operate(&mut self) -> Result<(), Violation> {
        self.put(Millis(1_000), Happening::Operate);
        if self.is_stormy() {
            let at = self.dice.index(self.hosts.len());
            if self.dice.chance(200) {
                self.black_out(at)?;
            }
            self.upset_clocks(at);
            self.strike();
        }
        self.set_seat_parameters()?;
        self.set_time_back()?;
        self.recover_quorum()?;
        self.give_up_sites()
    }

    /// Runs each second.
    pub(super) fn tend_alone(&mut self, at: usize) -> Result<(), Violation> {
        if !self.plan.works_alone() || !self.hosts[at].is_up() {
            return Ok(());
        }
        if self.hears_quorum(at) {
            self.hosts[at].alone.memory.heard = self.now;
        }
        let host = &mut self.hosts[at];
        host.disk.forgot.take_if(|_| host.process.as_ref().is_some_and(|its| !its.replica.has_forgotten()));
        self.take_mesh_time(at, self.hosts[at].clock(self.now))?;
        let mut queue = VecDeque::new();
        self.wake(at, &mut queue)?;
        self.drain(at, queue)?;
        self.confirm_arrivals(at)?;
        if self.is_alone(at) {
            self.ask_site(at, Site::renounce_offers)?;
        }
        self.tend_seats(at)?;
        self.end_leftovers(at)?;
        let Some(state) = self.project(at)? else { return Ok(()) };
        self.revive(at, &state)?;
        self.start_inherited(at, &state)?;
        self.change_containers(at, state.clone())?;
        self.tend_volumes(at, &state)?;
        self.submit_pending(at)
    }

    /// Whether a site is connected to another, or is that site.
    pub(super) fn hears(&self, at: usize, site: &SiteId) -> bool {
        self.place(site).is_some_and(|other| other == at || self.links.believes(at, other))
    }

    pub(super) fn hears_quorum(&self, at: usize) -> bool {
        let state = self.witness.state_at(self.hosts[at].disk.height);
        state.quorum().is_met(state.validators().iter().filter(|site| self.hears(at, site)).count())
    }

    /// Whether a site has listened for a quorum in vain.
    pub(super) fn is_alone(&self, at: usize) -> bool {
        let listens = if self.plan.seed.is_multiple_of(2) { LISTEN } else { HASTY };
        self.plan.works_alone() && self.now.since(self.hosts[at].alone.memory.heard) >= listens
    }

    /// Calls an awake site state machine outside its `step`, and performs the effects.
    fn ask_site(&mut self, at: usize, call: impl FnOnce(&mut Site, Time) -> Vec<Effect>) -> Result<(), Violation> {
        let clock = self.hosts[at].clock(self.now);
        let Some(process) = self.hosts[at].process.as_mut().filter(|its| its.brain.is_awake()) else { return Ok(()) };
        let (effects, mut queue) = (call(&mut process.brain, clock), VecDeque::new());
        self.obey(at, effects, &mut queue)?;
        self.drain(at, queue)
    }

    fn confirm_arrivals(&mut self, at: usize) -> Result<(), Violation> {
        let process = self.hosts[at].process.as_ref();
        if !process.is_some_and(|its| its.brain.has_deferred_arrivals() && its.replica.is_current()) {
            return Ok(());
        }
        self.mark(Mark::ArrivalDeferred);
        let journal = self.hosts[at].binding();
        self.ask_site(at, |site, now| site.confirm_arrivals(now, &journal))
    }

    /// A site loses its uplink and its power. The power mostly returns first.
    pub(super) fn black_out(&mut self, at: usize) -> Result<(), Violation> {
        let (others, until) = (self.others(at), self.dice.span(5_000..45_000));
        self.part(&[at], &others, until);
        if !self.hosts[at].is_up() {
            return Ok(());
        }
        self.lose_power(at, 500..8_000)?;
        self.boot_clock(at);
        Ok(())
    }

    /// Checks a journal entry, and sometimes follows it with a blackout of one of its handoff's parties.
    pub(super) fn after_journal(&mut self, at: usize, entry: &JournalEntry) -> Result<(), Violation> {
        let party = match entry {
            JournalEntry::Renounce { .. } => {
                self.mark(Mark::OfferRenounced);
                Some(at)
            }
            JournalEntry::Freeze { container, .. } if self.hosts[at].alone.pending.containers().contains(container) => {
                return Err(Violation(format!("site {at} hands {container:?} over, which has a pending change")));
            }
            JournalEntry::Freeze { .. }
            | JournalEntry::Yield(_)
            | JournalEntry::Resume { .. }
            | JournalEntry::EarlyResume { .. }
            | JournalEntry::Refusal { .. } => Some(at),
            JournalEntry::Receipt { yielded, .. } => self.place(&yielded.author),
            _ => None,
        };
        if let Some(party) = party.filter(|_| self.is_stormy() && self.dice.chance(300)) {
            let after = self.dice.span(0..100);
            self.put(after, Happening::Blackout(party));
        }
        Ok(())
    }

    /// Starts the containers that have ended with the machine, as far as the site's own ledger and journal allow.
    fn revive(&mut self, at: usize, state: &State) -> Result<(), Violation> {
        let host = &self.hosts[at];
        let exited = host.engine.copies.iter().filter(|(_, copy)| **copy == Copy::Exited).map(|(id, _)| *id);
        let exited: Vec<ContainerId> = exited.filter(|id| host.engine.current(id).is_none()).collect();
        let is_behind = host.process.as_ref().is_none_or(|its| its.replica.is_behind());
        let is_alone = self.is_alone(at);
        if exited.is_empty() || is_behind || !(is_alone || self.hears_quorum(at)) {
            return Ok(());
        }
        let (me, journal) = (host.id, host.binding());
        for container in exited {
            match doubt(state, &me, &journal, &container) {
                None => {
                    self.run_anew(at, container)?;
                    if is_alone {
                        self.mark(Mark::RevivedAlone);
                    }
                }
                Some(Doubt::Leaving(_) | Doubt::Arriving(_)) if is_alone => self.mark(Mark::RevivalWaits),
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Starts a container without its memory.
    pub(super) fn run_anew(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        self.say(|| format!("         site {at} starts {container:?} anew"));
        self.hosts[at].engine.copies.insert(container, Copy::Running { count: 0, since: self.now, lacks: None });
        self.checker.lost(&container);
        one_copy(&self.hosts, container)
    }

    /// The promises of these runs that hold once the faults have ended.
    pub(super) fn check_alone(&self) -> Result<(), Violation> {
        if !self.plan.works_alone() {
            return Ok(());
        }
        self.check_recovered()?;
        self.check_clocks()?;
        self.check_seats()?;
        self.check_submitted()
    }
}
