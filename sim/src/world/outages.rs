//! The faults of a run with protected containers, and its invariant: only the ledger's owner is reachable.

use std::ops::Range;

use godwit_ledger::block::Height;
use godwit_ledger::failover::Input;
use godwit_ledger::replica::Commit;
use godwit_protocol::event::EndReason;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::protection::{FailoverMessage, Grant};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::{ContainerId, Event, Millis, Signed, SiteId};

use super::failover::Pending;
use super::{Happening, World, container};
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;
use crate::plan::Faults;

/// The lease that a site asks for before a planned restart.
const LENGTHENED: Millis = Millis(30_000);

/// The delay of a late grant: longer than the time between two requests.
const LATE: Millis = Millis(2_500);

/// The time between two outages that are not to overlap.
const SPACING: Millis = Millis(15_000);

impl World {
    /// Once a second, beside the other faults.
    pub(super) fn outage(&mut self) -> Result<(), Violation> {
        if !self.plan.protected || self.plan.faults == Faults::NONE {
            return Ok(());
        }
        let (id, state) = (container(self.dice.index(self.clients.len())), self.witness.state());
        let Some(owner) = state.container(&id).and_then(|known| self.place(&known.owner)) else { return Ok(()) };
        let standby = state.standby(&id).and_then(|standby| self.place(&standby.site));
        let has_just_moved = state.frozen_source(&id).is_some();
        // With every other seed, outages come one at a time: the ledger goes on, and each runs its course.
        let is_spaced = self.plan.seed % 2 == 1;
        if is_spaced && self.now < self.last_outage.after(SPACING) {
            return Ok(());
        }
        let kind = self.dice.below(if is_spaced { 32 } else { 100 });
        if !matches!(kind, 6..=15 | 24..) {
            self.last_outage = self.now;
        }
        match (kind, standby) {
            (0, _) => self.lose_power(owner, 2_000..40_000)?,
            (1, Some(standby)) => {
                self.mark(Mark::StandbyLosesPower);
                self.lose_power(standby, 2_000..40_000)?;
            }
            (2, _) => self.cut_off(owner),
            (3, _) => {
                self.failover(owner, Input::Restarting(LENGTHENED))?;
                self.put(Millis(300), Happening::Completes(owner, self.hosts[owner].life, Box::new(Pending::Stop)));
            }
            // The validators that have granted its lease restart while it runs.
            (4, _) => {
                self.cut_off(owner);
                for other in self.others(owner) {
                    self.restart_at_once(other)?;
                }
            }
            (5, _) => {
                self.failover(owner, Input::Restarting(LENGTHENED))?;
                self.put(Millis(300), Happening::Completes(owner, self.hosts[owner].life, Box::new(Pending::CutOff)));
                for other in self.others(owner) {
                    let delay = self.dice.span(400..2_000);
                    self.put(delay, Happening::Completes(other, self.hosts[other].life, Box::new(Pending::Restart)));
                }
            }
            (6..=15, _) => {
                let liar = self.dice.index(self.hosts.len());
                if self.hosts[liar].lies {
                    self.write(liar, FailoverChange::Suspect { site: self.hosts[owner].id }.into())?;
                }
            }
            (16, _) => {
                self.hosts[owner].protection.gets_grants_late = true;
                self.put(LATE, Happening::Completes(owner, self.hosts[owner].life, Box::new(Pending::CutOff)));
            }
            // The owner is back between the approvals and the takeover.
            (17, Some(standby)) => {
                self.hosts[standby].protection.takes_over_late = Some(self.now.after(Millis(12_000)));
                self.part(&[owner], &self.others(owner), Millis(8_000));
            }
            // The owner reboots before a takeover.
            (18, _) => self.lose_power(owner, 100..3_000)?,
            // The owner reaches the ledger only through its standby.
            (19, Some(standby)) => {
                let (others, until) = (self.others(owner).into_iter(), self.dice.span(10_000..30_000));
                self.part(&[owner], &others.filter(|other| *other != standby).collect::<Vec<_>>(), until);
            }
            // The owner is lost while its standby is being replaced.
            (20, Some(standby)) => {
                self.put(Millis(0), Happening::Wished(standby, OperatorCommand::Drain(true)));
                self.put(Millis(20_000), Happening::Wished(standby, OperatorCommand::Drain(false)));
                let (delay, life) = (self.dice.span(4_000..7_000), self.hosts[owner].life);
                self.put(delay, Happening::Completes(owner, life, Box::new(Pending::PowerOff)));
            }
            // The standby cannot bring the container up, and the owner returns.
            (21, Some(standby)) => {
                self.hosts[standby].protection.is_broken_until = Some(self.now.after(Millis(30_000)));
                let until = self.dice.span(8_000..20_000);
                self.part(&[owner], &self.others(owner), until);
            }
            // All sites are cut off, and the owner is the last to return.
            (22, _) if self.dice.chance(3_000) => {
                for at in 0..self.hosts.len() {
                    self.part(&[at], &self.others(at), Millis(if at == owner { 14_000 } else { 12_000 }));
                }
            }
            (23, _) => {
                self.failover(owner, Input::Stopping)?;
                self.put(Millis(1_000), Happening::Completes(owner, self.hosts[owner].life, Box::new(Pending::Stop)));
            }
            // The owner is cut off while its replies wait for a silent standby.
            (50..56, Some(standby)) if self.plan.syncs_writes() => {
                self.part(&[owner], &[standby], Millis(10_000));
                let (delay, life) = (self.dice.span(2_000..6_000), self.hosts[owner].life);
                self.put(delay, Happening::Completes(owner, life, Box::new(Pending::CutOff)));
            }
            // The target of a handoff is lost before its `Done`.
            (24..50, _) if has_just_moved => {
                self.last_outage = self.now;
                self.lose_power(owner, 10_000..40_000)?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn restart_at_once(&mut self, at: usize) -> Result<(), Violation> {
        if self.hosts[at].is_up() {
            self.die(at)?;
            self.put(Millis(100), Happening::Start(at));
        }
        Ok(())
    }

    pub(super) fn cut_off(&mut self, at: usize) {
        let (others, until) = (self.others(at), self.dice.span(3_000..30_000));
        self.part(&[at], &others, until);
    }

    pub(super) fn lose_power(&mut self, at: usize, away: Range<u64>) -> Result<(), Violation> {
        if !self.hosts[at].is_up() {
            return Ok(());
        }
        self.say(|| format!("         site {at} loses power"));
        self.die(at)?;
        self.lose_gates(at);
        let host = &mut self.hosts[at];
        host.engine.lose_power();
        host.protection.has_rebooted = true;
        host.protection.fences.values_mut().for_each(|until| *until = None);
        let away = self.dice.span(away);
        self.put(away, Happening::Start(at));
        Ok(())
    }

    /// A validator that lies grants every lease and approves every takeover.
    pub(super) fn told_of_failover(
        &mut self,
        from: usize,
        at: usize,
        message: FailoverMessage,
    ) -> Result<(), Violation> {
        let (site, host) = (self.hosts[from].id, &self.hosts[at]);
        if host.protection.gets_grants_late && matches!(message, FailoverMessage::Grant(_)) {
            self.put(LATE, Happening::Completes(at, host.life, Box::new(Pending::Grant(site, message))));
            return Ok(());
        }
        let lie = match &message {
            _ if !host.lies || !host.is_up() => None,
            FailoverMessage::LeaseRequest(request) => {
                let grant =
                    Grant { site, membership: request.membership, nonce: request.nonce, duration: request.duration };
                Some(FailoverMessage::Grant(Signed::sign(&self.mesh, &host.key, grant).expect("small").into_signed()))
            }
            FailoverMessage::ApprovalRequest(wanted) => Some(FailoverMessage::Approval(
                Signed::sign(&self.mesh, &host.key, *wanted).expect("small").into_signed(),
            )),
            _ => None,
        };
        if let Some(lie) = lie {
            self.send(at, site, DirectMessage::Failover(lie));
        }
        self.failover(at, Input::Message(site, message))
    }

    /// After every event: no honest site but the owner has a reachable copy, so there are never two.
    pub(super) fn check_reachable(&self) -> Result<(), Violation> {
        for (at, host) in self.hosts.iter().enumerate().filter(|(_, host)| self.plan.protected && host.is_sound()) {
            for (id, _) in host.engine.copies.iter().filter(|(_, copy)| matches!(copy, Copy::Running { .. })) {
                let owner = self.witness.state().container(id).map(|known| known.owner);
                if owner.is_some_and(|owner| !host.is_known_as(owner))
                    && host.protection.passes(id, host.clocks(self.now))
                {
                    return Err(Violation(format!(
                        "two copies of {id:?} are reachable: site {at} has one, and {owner:?} owns it"
                    )));
                }
            }
        }
        Ok(())
    }

    /// Whether a site's copy is one that was taken from it.
    pub(super) fn is_leftover(&self, at: usize, container: &ContainerId) -> bool {
        let host = &self.hosts[at];
        let owner = self.witness.state().container(container).map(|known| known.owner);
        let is_taken = owner.is_some_and(|owner| !host.is_known_as(owner));
        (host.protection.fences.contains_key(container) && is_taken) || host.alone.written_off.contains(container)
    }

    /// A takeover commits only after the lease of an honest owner has ended: a site that renews in time loses nothing.
    pub(super) fn check_takeovers(&mut self, commit: &Commit) -> Result<(), Violation> {
        self.follow_promises(commit);
        for event in &commit.events {
            match event {
                Event::TakenOver { container, from, owner, epoch, checkpoint, .. } => {
                    self.check_lease_has_ended(container, from)?;
                    if checkpoint.is_some_and(|checkpoint| checkpoint.epoch.next() != *epoch) {
                        self.mark(Mark::CheckpointOutlivesMove);
                    }
                    if commit.state.in_step(container).is_some() {
                        self.mark(Mark::TakenOverInStep);
                    }
                    let before = self.witness.state_at(Height(commit.state.height().0 - 1));
                    if before.standby(container).is_none_or(|standby| standby.site != *owner) {
                        self.mark(Mark::FormerStandbyTakesOver);
                    }
                }
                Event::PassedOn { container, from, reason: None, .. } => self.check_lease_has_ended(container, from)?,
                Event::PassedOn { container, .. } => {
                    self.checker.lost(container);
                    self.mark(Mark::PassedOn);
                }
                Event::MemoryLost { .. } => self.mark(Mark::MemoryLost),
                Event::Ended { reason: EndReason::OwnerLost, .. } => self.mark(Mark::TakeoverEndsOffer),
                Event::Suspicion { by: None, .. } => self.mark(Mark::SuspicionRefuted),
                _ => {}
            }
        }
        Ok(())
    }

    fn check_lease_has_ended(&mut self, container: &ContainerId, from: &SiteId) -> Result<(), Violation> {
        self.summary.takeovers += 1;
        self.checker.lost(container);
        let Some(host) = self.hosts.iter().find(|host| host.is_known_as(*from)) else { return Ok(()) };
        let until = host.protection.fences.get(container).copied().flatten();
        if host.is_sound() && until.is_some_and(|until| host.protection.uptime(self.now) < until.uptime) {
            return Err(Violation(format!("{container:?} is taken from {from:?}, whose lease still runs")));
        }
        let runs = matches!(host.engine.copies.get(container), Some(Copy::Running { .. }));
        self.mark(match (runs, host.is_up()) {
            (true, true) => Mark::TakenFromCutOff,
            (true, false) => Mark::TakenFromDeadProcess,
            (false, _) => Mark::TakenFromDeadMachine,
        });
        Ok(())
    }

    /// In the end each protected container of an honest owner is reachable, and no copy is left over.
    pub(super) fn check_protected(&self) -> Result<(), Violation> {
        let state = self.witness.state();
        let sound = |site| self.hosts.iter().find(|host| host.id == site && host.is_sound());
        for (id, known, _) in state.all_protected() {
            if sound(known.owner).is_some_and(|host| !host.protection.passes(&id, host.clocks(self.now))) {
                return Err(Violation(format!("{id:?} is not reachable at its owner {:?}", known.owner)));
            }
        }
        // A new owner that lies may never record its recovery, and the former one rightly keeps its copy until then.
        let awaits_liar = |id: &_| {
            let owner = state.container(id).and_then(|known| self.place(&known.owner));
            state.recovery(id).is_some() && owner.is_some_and(|at| self.hosts[at].lies)
        };
        let left = state
            .leftovers()
            .filter(|leftover| !awaits_liar(&state.leader(&leftover.container)))
            .find(|leftover| sound(leftover.site).is_some() && state.is_eligible(&leftover.site));
        left.map_or(Ok(()), |leftover| Err(Violation(format!("{leftover:?} was never ended"))))
    }
}
