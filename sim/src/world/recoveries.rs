//! Brings containers up on the simulated engines after a takeover, and ends the copies that the ledger no longer calls for.

use godwit_ledger::failover::{Input, RecoveryOrder, RecoveryResult};
use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::{Action, Task};
use godwit_protocol::protection::Content;
use godwit_protocol::record::recovery::RecoveryOutcome;
use godwit_protocol::{ContainerId, Time};

use super::World;
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;

impl World {
    pub(super) fn recover(&mut self, at: usize, order: RecoveryOrder, fails: bool) -> Result<(), Violation> {
        if self.awaits_revision(at, &order)? {
            return self.failover(at, Input::Attempted(order, RecoveryResult::Unclear));
        }
        let fails = fails || Some(self.now) < self.hosts[at].protection.is_broken_until;
        let (container, present) = (order.container, self.hosts[at].engine.copies.get(&order.container).copied());
        self.promises.tried(container, at, order.is_own_copy);
        let result = match present {
            Some(Copy::Running { .. } | Copy::Frozen { .. }) if fails => RecoveryResult::Unclear,
            Some(copy @ (Copy::Running { .. } | Copy::Frozen { .. })) => {
                if order.is_own_copy {
                    self.mark(if matches!(copy, Copy::Frozen { .. }) {
                        Mark::SourceResumes
                    } else {
                        Mark::OwnCopyResumes
                    });
                    self.check_own_copy(at, container)?;
                }
                self.run_again(at, container, copy.count(self.now));
                RecoveryResult::Up(RecoveryOutcome::Resumed, None)
            }
            Some(Copy::Exited) if order.is_own_copy && order.may_restart && !fails => self.start_anew(at, container),
            Some(Copy::Exited) if order.is_own_copy => failed("its processes have ended"),
            _ => {
                // The site's own files stay unless a checkpoint can replace them.
                let host = &mut self.hosts[at];
                let content = host.protection.copies.get(&container).map(|(checkpoint, _)| checkpoint.body.content);
                let is_usable = content.is_some_and(|content| content == Content::Memory || order.may_restart);
                if is_usable || !matches!(present, Some(Copy::Exited)) {
                    host.engine.copies.remove(&container);
                }
                self.restore(at, order, fails)?
            }
        };
        self.failover(at, Input::Attempted(order, result))
    }

    fn restore(&mut self, at: usize, order: RecoveryOrder, fails: bool) -> Result<RecoveryResult, Violation> {
        let (container, protection) = (order.container, &self.hosts[at].protection);
        // As in the daemon, a store that is left from an earlier term does not count.
        let counts = self.hosts[at].process.as_ref().is_some_and(|its| its.failover.copy(&container).is_some());
        let copy = protection.copies.get(&container).filter(|_| counts && !order.is_own_copy && !fails);
        let Some((checkpoint, count)) = copy.map(|(checkpoint, count)| (checkpoint.body, *count)) else {
            return Ok(failed("its copy cannot be brought up"));
        };
        if checkpoint.content != Content::Memory && !order.may_restart {
            return Ok(failed("its checkpoint has only its files"));
        }
        self.check_age(container, protection.taken.get(&container).copied().unwrap_or(Time(0)))?;
        self.restore_writes(at, container);
        if checkpoint.content != Content::Memory {
            return Ok(self.start_anew(at, container));
        }
        self.run_again(at, container, count);
        Ok(RecoveryResult::Up(RecoveryOutcome::Resumed, Some(checkpoint.taken)))
    }

    fn start_anew(&mut self, at: usize, container: ContainerId) -> RecoveryResult {
        self.run_again(at, container, 0);
        RecoveryResult::Up(RecoveryOutcome::Restarted(Text::clipped("no copy has its memory")), None)
    }

    fn run_again(&mut self, at: usize, container: ContainerId, count: u64) {
        self.hosts[at].engine.copies.insert(container, Copy::Running { count, since: self.now, lacks: None });
        self.hosts[at].engine.sleepers.remove(&container);
        self.promises.came_up(container, self.now);
        self.checker.lost(&container);
    }

    pub(super) fn evict(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let copy = self.hosts[at].engine.copies.remove(&container);
        if self.hosts[at].engine.sleepers.remove(&container).is_some() {
            self.mark(Mark::SleeperTakenOver);
        }
        if matches!(copy, Some(Copy::Running { .. })) {
            self.mark(Mark::EvictedRunning);
        }
        let has_memory = matches!(copy, Some(Copy::Running { .. } | Copy::Frozen { .. }));
        let was_written_off = self.hosts[at].alone.written_off.remove(&container);
        if has_memory && !was_written_off { self.check_eviction(at, container) } else { Ok(()) }
    }

    /// The work that a host does before a handoff's task.
    pub(super) fn before_task(&mut self, at: usize, task: &Task) -> Result<(), Violation> {
        let (host, container) = (&mut self.hosts[at], task.container);
        let state = self.witness.state_at(host.disk.height);
        host.protection.spared.remove(&task.offer);
        if task.action == Action::Thaw && state.recovery(&container).is_some() {
            host.protection.fences.entry(container).or_default();
        }
        if matches!(task.action, Action::Prepare { .. }) && state.protected(&container).is_some() {
            host.protection.fences.insert(container, None);
        } else if state.keeps_own_copy(&host.id, &container) {
            host.protection.spared.insert(task.offer);
        } else if state.has_leftover(host.id, container) {
            return self.evict(at, container);
        }
        Ok(())
    }

    /// Whether a task would end a copy that a recovery may need.
    pub(super) fn is_spared(&self, at: usize, task: &Task) -> bool {
        let host = &self.hosts[at];
        let has_run = |copy: &Copy| matches!(copy, Copy::Running { .. } | Copy::Frozen { .. } | Copy::Exited);
        matches!(task.action, Action::Release | Action::Discard)
            && host.protection.spared.contains(&task.offer)
            && host.engine.copies.get(&task.container).is_some_and(has_run)
    }

    /// Deletes the checkpoints that a site need not keep.
    pub(super) fn tidy_stores(&mut self, at: usize) -> Result<(), Violation> {
        let host = &self.hosts[at];
        let Some(process) = host.process.as_ref().filter(|process| process.brain.is_awake()) else { return Ok(()) };
        let state = process.replica.state();
        let is_kept = |id: &_| state.keeps_checkpoint(&host.id, id) || process.failover.is_activating(state, id);
        for container in host.protection.copies.keys().filter(|id| !is_kept(id)).copied().collect::<Vec<_>>() {
            self.hosts[at].protection.copies.remove(&container);
            self.writes.delete_store(at, container);
            self.check_deletion(at, container)?;
        }
        Ok(())
    }
}

fn failed(reason: &str) -> RecoveryResult {
    RecoveryResult::Failed(Text::clipped(reason))
}
