//! Rounds of reboots, in the runs of the [`REBOOT_SEEDS`](crate::plan::REBOOT_SEEDS). Each site follows the product's [`duty`].
//!
//! Checked: a machine reboots only while the other validators are a quorum, and every round ends.

use std::collections::BTreeMap;

use godwit_ledger::fleet::Condition;
use godwit_ledger::reboot::{Action, Machine, duty};
use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use godwit_protocol::record::reboot::{RebootChange, RebootStep};
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::site::{Input, OperatorCommand};
use godwit_protocol::{Bytes, ContainerId, Hash, Message, Millis, SiteId, Time};

use super::{Happening, World, container};
use crate::check::Violation;
use crate::marks::Mark;

/// The time that a site has for each stage. Some boots take longer.
const TIMEOUT: Millis = Millis(30_000);

/// The time after which a site submits the same record again.
const AGAIN: Millis = Millis(4_000);

/// The time after which every site has noticed a crash.
const NOTICED: Millis = Millis(4_500);

/// Each host's part, by its place.
pub(super) type Reboots = BTreeMap<usize, RebootHost>;

#[derive(Default)]
pub(super) struct RebootHost {
    boots: u32,
    /// The life of the process that the last reboot has ended.
    rebooted_life: u32,
    /// The last life of its process, and the last tick that has seen it.
    seen: (u32, Time),
    /// The end of an operator's drain.
    drained_until: Time,
    submitted: Option<(Message, Time)>,
}

/// A site's knowledge beside its ledger.
struct Simulated<'a> {
    world: &'a World,
    at: usize,
    state: &'a State,
}

impl Machine for Simulated<'_> {
    fn boot(&self) -> Hash {
        Hash::of(&self.world.reboots[&self.at].boots.to_le_bytes())
    }

    fn needs_reboot(&self) -> bool {
        self.at.is_multiple_of(2)
    }

    fn obstacle(&self) -> Option<String> {
        None
    }

    fn hears(&self, site: &SiteId) -> bool {
        self.world.hears(self.at, site)
    }

    fn condition(&self, member: &ContainerId) -> Condition {
        self.world.member_condition(self.at, self.state, member)
    }

    fn moves_live(&self, container: &ContainerId) -> bool {
        !self.state.must_stay(container)
    }

    fn is_drained(&self) -> bool {
        let host = &self.world.hosts[self.at];
        host.process.as_ref().is_some_and(|its| its.brain.is_draining())
            && host.engine.copies.is_empty()
            && host.binding().is_empty()
    }

    fn losses(&self) -> Option<String> {
        None
    }

    fn problem(&self) -> Option<String> {
        (!self.world.hears_quorum(self.at)).then(|| "it hears no quorum".to_owned())
    }
}

impl World {
    /// Runs each second: an operator asks for reboots, cancels them, drains a site, moves a container, or changes a site's load.
    pub(super) fn wish_for_reboots(&mut self, at: usize) -> Result<(), Violation> {
        let (state, site) = (self.witness.state(), self.hosts[at].id);
        let is_idle = state.reboot_round(&site).is_none_or(|round| round.running(self.now).is_none());
        match self.dice.below(100) {
            0..20 if is_idle => {
                let sites = List::first(self.hosts.iter().map(|host| host.id).filter(|id| state.may_reboot(&site, id)));
                let ask = RebootChange::Ask { sites, if_needed: self.dice.chance(2_000), timeout: TIMEOUT };
                self.write(at, ask.into())?;
            }
            20 => self.write(at, RebootChange::Cancel.into())?,
            21 | 22 => {
                self.reboots.entry(at).or_default().drained_until = self.now.after(self.dice.span(2_000..15_000))
            }
            23..26 => {
                let container = container(self.dice.index(self.clients.len()));
                self.returns.excuse_moves();
                self.ask_to_migrate(container);
            }
            26..29 => {
                let base = Bytes(self.dice.below(2_000) << 20);
                self.returns.excuse_moves();
                self.put(Millis(0), Happening::Press(at, base));
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn ask_to_migrate(&mut self, container: ContainerId) {
        if let Some(owner) = self.witness.state().container(&container).and_then(|known| self.place(&known.owner)) {
            self.put(Millis(0), Happening::Wished(owner, OperatorCommand::Migrate { container, prefer: None }));
        }
    }

    /// Runs on each tick: a site does its duty.
    pub(super) fn tend_reboots(&mut self, at: usize) -> Result<(), Violation> {
        if !self.plan.has_reboots() {
            return Ok(());
        }
        let (host, own) = (&self.hosts[at], self.reboots.entry(at).or_default());
        if host.is_up() || host.life != own.seen.0 {
            own.seen = (host.life, self.now);
        }
        let is_drained_by_operator = self.now < own.drained_until;
        let Some(process) = host.process.as_ref().filter(|its| its.brain.is_awake()) else { return Ok(()) };
        let (me, state) = (host.id, process.replica.state());
        // Sites without an operator compete for the turn, each with a round of its own.
        let has_operator = self.plan.validators < 4 || self.plan.seed.is_multiple_of(2);
        if has_operator && state.operator_of(&me).is_none() {
            let declaration = Declaration { mandate: Some(self.mandate(me)), ..Declaration::default() };
            return self.submit_paced(at, TrustChange::Declare(declaration).into());
        }
        let duty = duty(state, me, host.clock(self.now), &Simulated { world: self, at, state });
        let drains = duty.drains || is_drained_by_operator;
        if drains != process.brain.is_draining() {
            return self.step_site(at, Input::Operator(OperatorCommand::Drain(drains)));
        }
        match duty.action {
            Some(Action::Append(change)) => {
                match change {
                    RebootChange::Step(_, RebootStep::Wait(_)) => self.mark(Mark::RebootWaits),
                    RebootChange::Step(_, RebootStep::Fail(_)) => self.mark(Mark::RebootFailed),
                    _ => {}
                }
                self.submit_paced(at, change.into())
            }
            Some(Action::Reboot) => self.reboot(at),
            None => Ok(()),
        }
    }

    fn submit_paced(&mut self, at: usize, message: Message) -> Result<(), Violation> {
        let submitted = &mut self.reboots.entry(at).or_default().submitted;
        if submitted.as_ref().is_some_and(|(last, time)| *last == message && self.now.since(*time) < AGAIN) {
            return Ok(());
        }
        *submitted = Some((message.clone(), self.now));
        self.write(at, message)
    }

    fn reboot(&mut self, at: usize) -> Result<(), Violation> {
        self.check_spare(at)?;
        self.mark(Mark::Rebooted);
        let own = self.reboots.entry(at).or_default();
        (own.boots, own.rebooted_life) = (own.boots + 1, self.hosts[at].life);
        let away = if self.dice.chance(500) { 25_000..45_000 } else { 1_000..6_000 };
        self.lose_power(at, away)
    }

    /// Checks that the validators are a quorum without a site, without those that reboot, and without those whose crash it can
    /// have noticed. In a mesh of two the ledger may pause for the site itself.
    fn check_spare(&self, at: usize) -> Result<(), Violation> {
        let counts = |other: &usize| {
            let (host, its) = (&self.hosts[*other], &self.reboots[other]);
            let is_noticed = its.seen.0 == host.life && self.now.since(its.seen.1) > NOTICED;
            match *other == at {
                true => self.hosts.len() <= 2,
                false => host.is_up() || its.rebooted_life != host.life && !is_noticed,
            }
        };
        let state = self.witness.state();
        let left: Vec<usize> = state.validators().iter().filter_map(|site| self.place(site)).filter(counts).collect();
        if state.quorum().is_met(left.len()) {
            return Ok(());
        }
        Err(Violation(format!("the reboot of site {at} costs the quorum: only the validators {left:?} are left")))
    }

    /// Checks, once the faults have ended, that no round still runs.
    pub(super) fn check_rounds(&self) -> Result<(), Violation> {
        let running = self.hosts.iter().find_map(|host| self.witness.state().reboot_round(&host.id)?.running(self.now));
        running.map_or(Ok(()), |reboot| Err(Violation(format!("{reboot:?} has not ended"))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Faults, Plan, REBOOT_SEEDS};

    /// Asks for the reboot of site 0 while another of four validators is dead. Returns the number of reboots.
    fn reboot_beside_dead_validator(is_deceived: bool) -> Result<u64, Violation> {
        let plan = Plan { sites: 4, active: Millis(0), ..Plan::new(REBOOT_SEEDS, Faults::NONE) };
        let mut world = World::new(plan, false);
        world.run_until(world.now.after(Millis(8_000)))?;
        world.die(1)?;
        world.run_until(world.now.after(Millis(20_000)))?;
        world.links.learn(0, 1, is_deceived);
        let sites = List::first([world.hosts[0].id]);
        world.write(0, RebootChange::Ask { sites, if_needed: false, timeout: TIMEOUT }.into())?;
        world.run_until(world.now.after(TIMEOUT))?;
        Ok(world.summary.marks.count(Mark::Rebooted))
    }

    #[test]
    fn a_reboot_that_overlooks_a_dead_validator_is_caught() {
        assert_eq!(reboot_beside_dead_validator(false).expect("the site waits"), 0);
        let Violation(found) = reboot_beside_dead_validator(true).expect_err("the site reboots");
        assert!(found.contains("costs the quorum"), "{found}");
    }
}
