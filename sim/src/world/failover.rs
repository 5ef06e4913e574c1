//! Hosts the failover state machines: performs their effects on the simulated fences, copies and engines.

use std::collections::VecDeque;

use godwit_ledger::failover::{Copied, CopyOrder, Effect, Exemptions, Input, yields_after_reboot};
use godwit_protocol::container::Kind;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::{Action, Task};
use godwit_protocol::protection::{Checkpoint, Content, FailoverMessage, Protection, Recovery};
use godwit_protocol::record::failover::FailoverChange;
use godwit_protocol::{ContainerId, Hash, Millis, Signed, SiteId, Time};

use super::writes::Files;
use super::{Happening, Step, World};
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;

/// Something that a host completes later, if its process is still the same.
#[derive(Clone, Debug)]
pub(super) enum Pending {
    Effect(Effect),
    /// A checkpoint with this counter, this true time and these files reaches the standby.
    Arrives(CopyOrder, Box<Checkpoint>, u64, Time, Files),
    /// A grant of this site's arrives late.
    Grant(SiteId, FailoverMessage),
    /// The host is cut off, with grants still on their way.
    CutOff,
    /// The process is killed, and started again at once.
    Restart,
    /// The process stops as planned.
    Stop,
    /// The machine loses power.
    PowerOff,
}

impl World {
    pub(super) fn failover(&mut self, at: usize, input: Input) -> Result<(), Violation> {
        self.drain(at, VecDeque::from([Step::Failover(input)]))
    }

    pub(super) fn step_failover(
        &mut self,
        at: usize,
        input: Input,
        queue: &mut VecDeque<Step>,
    ) -> Result<(), Violation> {
        let now = self.hosts[at].clocks(self.now);
        let process = self.hosts[at].process.as_mut().filter(|process| self.plan.protected && process.brain.is_awake());
        let Some(process) = process else { return Ok(()) };
        process.failover.set_pledged(process.replica.is_pledged());
        for effect in process.failover.step(now, process.replica.state(), &mut process.brain, input) {
            // Most effects are heartbeats: a crash at each would leave no process alive for long.
            let writes = matches!(effect, Effect::KeepLongestLease(_) | Effect::KeepVerdict(_));
            if (writes || matches!(effect, Effect::Append(_))) && self.dies(at, writes)? {
                break;
            }
            self.say(|| format!("         site {at}: {effect:?}"));
            match effect {
                Effect::KeepLongestLease(duration) => self.hosts[at].protection.longest_lease = Some(duration),
                Effect::KeepVerdict(verdict) => {
                    self.hosts[at]
                        .protection
                        .verdicts
                        .extend(verdict.container().map(|container| (container, verdict)));
                }
                Effect::Vet(..) if self.hosts[at].is_full => {}
                Effect::Vet(container, round) => queue.push_back(Step::Failover(Input::Vetted(container, round))),
                Effect::Send(to, message) if to == self.hosts[at].id => {
                    queue.push_back(Step::Failover(Input::Message(to, message)));
                }
                Effect::Send(to, message) => self.send(at, to, DirectMessage::Failover(message)),
                Effect::Append(FailoverChange::Takeover(_)) if self.hosts[at].lies => self.later(at, 0..12_000, effect),
                Effect::Append(FailoverChange::Takeover(_))
                    if Some(self.now) < self.hosts[at].protection.takes_over_late =>
                {
                    self.later(at, 6_000..7_000, effect);
                }
                Effect::Append(change) => self.append(at, change.into(), queue)?,
                // The kernel takes deadlines, so a late fence is never open for longer.
                Effect::Fence(container, epoch, lease) => {
                    if self.hosts[at].protection.exemptions.get(&container) == Some(&epoch) {
                        return Err(Violation(format!("site {at} fences {container:?} before its first checkpoint")));
                    }
                    self.hosts[at].protection.fences.insert(container, Some(lease.until));
                    queue.push_back(Step::Failover(Input::Fenced(container, epoch, lease)));
                }
                Effect::Suspend(container)
                    if self.hosts[at].protection.exemptions.contains_key(&container)
                        && !self.hosts[at].protection.fences.contains_key(&container) =>
                {
                    self.mark(Mark::UnfencedWithoutLease)
                }
                Effect::Suspend(container) if self.hosts[at].protection.passes(&container, now) => {}
                Effect::Suspend(_) => self.mark(Mark::FenceClosed),
                Effect::Copy(_) | Effect::Evict(_) => self.later(at, 5..200, effect),
                Effect::Recover(order) => {
                    self.check_order(at, &order)?;
                    self.later(at, 200..1_500, effect);
                }
                Effect::Activate(container, _) => {
                    return Err(Violation(format!("site {at} brings {container:?} up outside a recovery")));
                }
            }
        }
        Ok(())
    }

    fn later(&mut self, at: usize, delay: std::ops::Range<u64>, effect: Effect) {
        let delay = self.dice.span(delay);
        self.put(delay, Happening::Completes(at, self.hosts[at].life, Box::new(Pending::Effect(effect))));
    }

    pub(super) fn completes(&mut self, at: usize, life: u32, pending: Pending) -> Result<(), Violation> {
        if self.hosts[at].life != life || !self.hosts[at].is_up() {
            self.hosts[at].protection.gets_grants_late &= !matches!(pending, Pending::CutOff);
            if matches!(pending, Pending::Arrives(..)) {
                self.mark(Mark::OwnerDiesInCheckpoint);
            }
            return Ok(());
        }
        let fails = self.dice.chance(self.faults.task);
        match pending {
            Pending::Effect(Effect::Append(change)) => self.write(at, change.into()),
            Pending::Effect(Effect::Copy(order)) => self.take_checkpoint(at, order, fails),
            Pending::Effect(Effect::Evict(container)) => {
                if !fails {
                    self.evict(at, container)?;
                }
                self.failover(at, Input::Evicted(container, !fails))
            }
            Pending::Effect(Effect::Recover(order)) => self.recover(at, order, fails),
            Pending::Effect(_) => Ok(()),
            Pending::Arrives(order, checkpoint, count, taken, files) => {
                self.store_checkpoint(at, order, *checkpoint, (count, taken, &files))
            }
            Pending::Grant(from, grant) => self.failover(at, Input::Message(from, grant)),
            Pending::CutOff => {
                self.hosts[at].protection.gets_grants_late = false;
                self.cut_off(at);
                Ok(())
            }
            Pending::Restart => self.restart_at_once(at),
            Pending::Stop => self.crash(at),
            Pending::PowerOff => self.lose_power(at, 2_000..40_000),
        }
    }

    fn take_checkpoint(&mut self, at: usize, order: CopyOrder, fails: bool) -> Result<(), Violation> {
        let CopyOrder { container, epoch, term, lease_membership, .. } = order;
        self.check_served(at, &container, &order.standby)?;
        let Some(sequence) = self.revision_to_copy(at, &order).map(u64::from) else {
            return self.failover(at, Input::Copied(container, Copied::Failed));
        };
        let (content, count) = match self.hosts[at].engine.copies.get(&container).filter(|_| !fails) {
            Some(copy @ Copy::Running { .. }) if order.recovery == Recovery::Resume => {
                (Content::Memory, copy.count(self.now))
            }
            Some(Copy::Running { .. }) => (Content::Files, 0),
            _ => return self.failover(at, Input::Copied(container, Copied::Failed)),
        };
        let (taken, root) = (self.hosts[at].clock(self.now), root_of(container, count));
        let checkpoint = Checkpoint { container, epoch, term, sequence, lease_membership, taken, content, root };
        // A new standby's first copy has all of the memory.
        let is_first = self.witness.state().protector(&container).is_some_and(|(site, _)| site != order.standby);
        let (delay, arrives) = (
            self.dice.span(if is_first { 1_000..5_000 } else { 20..1_500 }),
            Pending::Arrives(order, Box::new(checkpoint), count, self.now, self.writes.files(at, container)),
        );
        if self.witness.state().container(&container).is_some_and(|known| known.open.is_some()) {
            self.mark(Mark::CheckpointInOffer);
        }
        self.put(delay, Happening::Completes(at, self.hosts[at].life, Box::new(arrives)));
        Ok(())
    }

    fn store_checkpoint(
        &mut self,
        at: usize,
        order: CopyOrder,
        mut checkpoint: Checkpoint,
        (count, taken, files): (u64, Time, &Files),
    ) -> Result<(), Violation> {
        let takes = |to: &usize| {
            let (standby, container) = (&self.hosts[*to], &order.container);
            let state = self.witness.state_at(standby.disk.height);
            self.links.carries(at, *to)
                && standby.is_up()
                && !standby.is_full
                && state
                    .container(container)
                    .is_some_and(|its| (its.owner, its.epoch) == (self.hosts[at].id, order.epoch))
                && state.standby(container).is_some_and(|its| (its.site, its.term) == (standby.id, order.term))
        };
        let Some(to) = self.place(&order.standby).filter(takes) else {
            return self.failover(at, Input::Copied(order.container, Copied::StandbyFailed));
        };
        if !self.fence_to_sign(at, order.container)? {
            return self.failover(at, Input::Copied(order.container, Copied::Failed));
        }
        if !self.writes.store(to, order.container, files) {
            checkpoint.content = Content::Files;
        }
        let signed = Signed::sign(&self.mesh, &self.hosts[at].key, checkpoint).expect("small").into_signed();
        self.hosts[to].protection.copies.insert(order.container, (signed.clone(), count));
        self.hosts[to].protection.taken.insert(order.container, taken);
        self.report_protection();
        self.failover(to, Input::Stored(signed))?;
        self.note_copied(at, order)?;
        self.failover(at, Input::Copied(order.container, Copied::Stored))
    }

    /// Ends a container's exemption and fences it. The process may die after each step. Returns whether it may sign a checkpoint.
    fn fence_to_sign(&mut self, at: usize, container: ContainerId) -> Result<bool, Violation> {
        let (now, host) = (self.hosts[at].clocks(self.now), &mut self.hosts[at]);
        let Some(process) = host.process.as_mut() else { return Ok(false) };
        let store = |remaining: &Exemptions| {
            (!host.is_full).then(|| host.protection.exemptions.clone_from(remaining)).ok_or(())
        };
        let ended = process.failover.end_exemption(now, process.replica.state(), container, store);
        let Ok(Some(Effect::Fence(_, _, lease))) = ended else {
            return Ok(host.protection.fences.contains_key(&container));
        };
        if self.dies(at, false)? {
            return Ok(false);
        }
        self.hosts[at].protection.fences.insert(container, Some(lease.until));
        Ok(!self.dies(at, false)?)
    }

    /// Lets a container that is about to be protected run without a fence.
    fn exempt(&mut self, at: usize, container: ContainerId) {
        let host = &mut self.hosts[at];
        if let Some(process) = host.process.as_mut().filter(|_| !host.protection.fences.contains_key(&container))
            && let Some(exemptions) = process.failover.exempt(process.replica.state(), &container)
        {
            host.protection.exemptions.clone_from(exemptions);
        }
    }

    /// Whether a resume still waits for its lease.
    pub(super) fn lacks_lease(&self, at: usize, task: &Task) -> bool {
        let host = &self.hosts[at];
        task.action == Action::Resume
            && matches!(host.engine.copies.get(&task.container), Some(Copy::Fetched { .. }))
            && !host.protection.passes(&task.container, host.clocks(self.now))
    }

    /// An owner protects its containers, and passes on or starts those that have ended with its machine.
    pub(super) fn tend_protected(&mut self, at: usize) -> Result<(), Violation> {
        let (host, now) = (&self.hosts[at], self.hosts[at].clocks(self.now));
        let Some(process) = host.process.as_ref().filter(|process| self.plan.protected && process.brain.is_awake())
        else {
            return Ok(());
        };
        let (state, mut unprotected, mut exited, mut rebooted) =
            (process.replica.state(), Vec::new(), Vec::new(), Vec::new());
        for (id, copy) in &host.engine.copies {
            let Some(known) = state.container(id).filter(|known| known.owner == host.id && known.open.is_none()) else {
                continue;
            };
            let may_start = process.failover.is_exempt(state, id)
                || process.failover.lease(id).is_some() && host.protection.passes(id, now);
            if state.protected(id).is_none() {
                let is_stateful = known.register.profile.kind == Kind::Stateful;
                unprotected.push((*id, if is_stateful { Recovery::Resume } else { Recovery::Restart }));
            } else if *copy != Copy::Exited || process.brain.is_busy(id) || process.failover.is_activating(state, id) {
                continue;
            } else if yields_after_reboot(state, id) {
                rebooted.push(*id);
            } else if may_start {
                exited.push(*id);
            }
        }
        unprotected.retain(|(id, _)| !self.awaits_follower(id) && !super::pending::is_deployed(id));
        for container in rebooted {
            // Containers have no files here, so every other life finds them newer than the checkpoints.
            let are_copies_stale = self.hosts[at].life.is_multiple_of(2);
            self.promises.have_newer_files.extend(are_copies_stale.then_some(container));
            self.failover(at, Input::Rebooted { container, are_copies_stale })?;
        }
        for container in exited {
            self.hosts[at].engine.copies.insert(container, Copy::Running { count: 0, since: self.now, lacks: None });
            self.checker.lost(&container);
        }
        for (container, recovery) in unprotected {
            self.exempt(at, container);
            let protection = Some(Protection { recovery, every: Millis(5_000) });
            self.write(at, FailoverChange::Protect { container, protection }.into())?;
        }
        Ok(())
    }
}

pub(super) fn root_of(container: ContainerId, count: u64) -> Hash {
    Hash::of_parts("checkpoint", &[&container.0, &count.to_le_bytes()])
}
