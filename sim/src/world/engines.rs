//! Schedules the start and completion of the engines' tasks.

use godwit_ledger::state::Phase;
use godwit_protocol::container::Kind;
use godwit_protocol::handoff::{Action, Outcome, Task};
use godwit_protocol::site;
use godwit_protocol::{ContainerId, Hash, Millis, OfferId};

use super::{Happening, World};
use crate::check::Violation;
use crate::engine::{Asked, Circumstances, Copy};
use crate::marks::Mark;

/// How often a container looks for pages whose source is silent.
const LOOK: Millis = Millis(500);

/// How often a resume looks for its lease.
const LEASE_LOOK: Millis = Millis(50);

impl World {
    pub(super) fn begin(&mut self, at: usize, task: &Task) {
        let usual = match task.action {
            Action::Serve { .. } => 1..50,
            Action::Prepare { .. } => 50..900,
            Action::Freeze { .. } => 20..500,
            Action::Fetch { .. } => 20..1_500,
            Action::Restore => 20..600,
            Action::Resume | Action::Thaw => 20..400,
            Action::Fill { .. } => 5..3_000,
            Action::Discard | Action::Release => 5..100,
        };
        let span = self.dice.span(usual);
        let times = if self.dice.chance(self.faults.slow) { 30 } else { 1 };
        self.put(Millis(span.0 * times), Happening::Ends(at, task.container));
    }

    pub(super) fn ends(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let Some(asked) = self.hosts[at].engine.current(&container) else { return Ok(()) };
        let before = self.hosts[at].engine.copies.get(&container).copied();
        if self.is_between_phases(at, &container) {
            self.put(LOOK, Happening::Ends(at, container));
            return Ok(());
        }
        if self.stalls(at, &asked) {
            self.hosts[at].engine.stall(&container, self.now);
            self.put(LOOK, Happening::Ends(at, container));
            return Ok(());
        }
        if self.is_spared(at, &asked.task) {
            if let Some(next) = self.hosts[at].engine.cancel(&container) {
                self.begin(at, &next.task);
            }
            let Task { offer, action, .. } = asked.task;
            let settled = site::Input::Outcome { offer, action, outcome: Outcome::Settled };
            return if asked.life == self.hosts[at].life { self.step_site(at, settled) } else { Ok(()) };
        }
        if self.lacks_lease(at, &asked.task) {
            let host = &mut self.hosts[at];
            if host.is_up() && asked.life == host.life && !host.engine.is_awaited(&container) {
                self.put(LEASE_LOOK, Happening::Ends(at, container));
            } else if let Some(next) = host.engine.cancel(&container) {
                self.begin(at, &next.task);
            }
            return Ok(());
        }
        if asked.task.action == Action::Release && matches!(before, Some(Copy::Frozen { .. })) {
            self.store_own_files(at, container)?;
        }
        let needs_room =
            matches!(asked.task.action, Action::Prepare { .. } | Action::Freeze { .. } | Action::Fetch { .. });
        let fails = self.dice.chance(self.faults.task)
            || (needs_room && self.hosts[at].is_full)
            || self.is_not_as_offered(at, &asked.task);
        let profile = self.witness.state().container(&container).map(|known| known.register.profile);
        let stateless = profile.is_some_and(|profile| profile.kind == Kind::Stateless);
        let completes_before_resume = profile.is_some_and(|profile| profile.mode.completes_before_resume());
        let lost = self.source_of(&asked.task).is_some_and(|source| self.has_lost(source, &container, before));
        let source = self.source_copy(at, &asked.task);
        let world = Circumstances { now: self.now, fails, source, lost, stateless };
        let Some((asked, outcome, next)) = self.hosts[at].engine.finish(&container, world) else { return Ok(()) };
        self.carry_sleep(at, &asked.task, before);
        if let (Outcome::Fetched { .. }, Some(source)) = (&outcome, self.source_of(&asked.task)) {
            self.carry_writes(source, at, container);
        }
        let Task { offer, action, .. } = asked.task;
        self.say(|| format!("         site {at}: {action:?} of {container:?}: {outcome:?}"));
        if matches!(outcome, Outcome::Failed(_)) {
            self.summary.failures += 1;
            let received = self.witness.state().offer(&offer).is_some_and(|auction| auction.phase == Phase::Received);
            match action {
                Action::Resume => self.mark(Mark::RestoreFails),
                Action::Restore if !received => self.mark(Mark::RestoreFailsBeforeCommit),
                _ => {}
            }
        }
        if matches!(outcome, Outcome::Unclear(_)) {
            self.mark(Mark::Unclear);
        }
        if let Some(next) = next {
            self.begin(at, &next.task);
        }
        // A copy that was taken over may run on behind its fence.
        if !(self.is_leftover(at, &container) && matches!(before, Some(Copy::Running { .. } | Copy::Frozen { .. }))) {
            self.checker.performed(self.now, &self.hosts, at, &asked.task, before, &self.witness)?;
        }
        self.warm_after(at, &asked, before, &outcome)?;
        let lacked = before.is_some_and(|copy| copy.lacks().is_some());
        if lost && lacked && matches!(outcome, Outcome::Filled { .. }) {
            self.mark(Mark::SourceLostDuringFill);
            self.checker.lost(&container);
        }
        let runs = matches!(before, Some(Copy::Running { .. }));
        if lost && completes_before_resume && runs && matches!(outcome, Outcome::Filled { .. }) {
            self.mark(Mark::SourceLostWhenWhole);
        }
        if asked.life == self.hosts[at].life {
            self.step_site(at, site::Input::Outcome { offer, action, outcome })?;
        }
        Ok(())
    }

    /// Whether a container waits for pages: nobody serves them yet, and nobody has given them up.
    fn stalls(&self, at: usize, asked: &Asked) -> bool {
        let host = &self.hosts[at];
        let (Action::Fill { .. }, Some(source)) = (asked.task.action, self.source_of(&asked.task)) else {
            return false;
        };
        let lacks = host.engine.copies.get(&asked.task.container).and_then(Copy::lacks);
        let asks = host.is_up() && asked.life == host.life && !host.engine.is_awaited(&asked.task.container);
        lacks.is_some()
            && asks
            && !self.hosts[source].is_lost
            && self.served(at, source, asked.task.container).is_none()
    }

    /// Whether what a copy lacks is gone for good: its source's host is lost, or lies and yielded a state that it does not
    /// keep, or has lost its power. An operator gives it up.
    fn has_lost(&self, source: usize, container: &ContainerId, copy: Option<Copy>) -> bool {
        let host = &self.hosts[source];
        let keeps =
            |lacks| matches!(host.engine.copies.get(container), Some(Copy::Frozen { root, .. }) if *root == lacks);
        let may_lack = host.lies || self.plan.works_alone();
        host.is_lost || (may_lack && copy.as_ref().and_then(Copy::lacks).is_some_and(|lacks| !keeps(lacks)))
    }

    /// From where a task pulls.
    fn source_of(&self, task: &Task) -> Option<usize> {
        let (Action::Prepare { source } | Action::Fetch { source, .. } | Action::Fill { source }) = task.action else {
            return None;
        };
        self.place(&source)
    }

    /// What a site can pull from another: its process serves it.
    fn served(&self, at: usize, from: usize, container: ContainerId) -> Option<Copy> {
        let source = &self.hosts[from];
        if source.is_up() && self.links.carries(at, from) { source.engine.serves(&container) } else { None }
    }

    /// The offers of a site of whose frozen state somebody is pulling.
    pub(super) fn taken(&self, from: usize) -> Vec<OfferId> {
        let pulls = |at: usize, container: ContainerId| {
            let task = self.hosts[at].engine.current(&container)?.task;
            let is_pulling = matches!(task.action, Action::Fetch { .. } | Action::Fill { .. })
                && self.source_of(&task) == Some(from)
                && self.served(at, from, container).is_some();
            is_pulling.then_some(task.offer)
        };
        // Few are frozen, and of a thousand sites hardly any has one.
        let frozen = self.hosts[from].engine.frozen();
        frozen.flat_map(|container| (0..self.hosts.len()).filter_map(move |at| pulls(at, container))).collect()
    }

    /// What the source serves of a container.
    fn source_copy(&mut self, at: usize, task: &Task) -> Option<Copy> {
        let place = self.source_of(task)?;
        let copy = self.served(at, place, task.container);
        let source = &self.hosts[place];
        match copy {
            Some(Copy::Frozen { count, root }) if source.liar.as_ref().is_some_and(|liar| liar.spoils()) => {
                self.mark(Mark::WrongBytes);
                Some(Copy::Frozen { count, root: Hash::of(&root.0) })
            }
            copy => copy,
        }
    }
}
