//! Containers that sync writes and acknowledge them, in the runs of the [`WRITE_SEEDS`](crate::plan::WRITE_SEEDS), and the checker of
//! the promise: a container that answers has every write that it has acknowledged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use godwit_ledger::failover::gates::{Effect, Gate, Input, STALL};
use godwit_ledger::failover::{self, CopyOrder};
use godwit_protocol::container::Kind;
use godwit_protocol::protection::{Checkpoint, Content};
use godwit_protocol::{ContainerId, Millis, Signed, SiteId, Time};

use super::failover::root_of;
use super::{Step, World};
use crate::check::Violation;
use crate::engine::Copy;
use crate::marks::Mark;

/// The chance in ten thousand that a container syncs a write at a tick.
const WRITES: u32 = 2_500;

/// The longest wait of a reply once the faults have ended.
const WAIT_MAX: Millis = Millis(5_000);

/// A write is named by its true time.
pub(super) type Files = BTreeSet<Time>;

/// By host and container.
type AtHosts<T> = BTreeMap<(usize, ContainerId), T>;

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The synced writes in each container's own files, and in each standby's store.
    files: AtHosts<Files>,
    stores: AtHosts<Files>,
    /// The writes whose replies wait at a gate.
    waiting: AtHosts<Files>,
    acknowledged: BTreeMap<ContainerId, Files>,
}

impl Writes {
    pub fn files(&self, at: usize, container: ContainerId) -> Files {
        self.files.get(&(at, container)).cloned().unwrap_or_default()
    }

    /// Adds a checkpoint's files to a store. Returns whether the store has no later write, so that the checkpoint's memory counts.
    pub fn store(&mut self, at: usize, container: ContainerId, files: &Files) -> bool {
        let store = self.stores.entry((at, container)).or_default();
        store.extend(files);
        store.len() == files.len()
    }

    pub fn delete_store(&mut self, at: usize, container: ContainerId) {
        self.stores.remove(&(at, container));
    }
}

impl World {
    /// A container arrives from a move's source, with the replies that wait in its sockets.
    pub(super) fn carry_writes(&mut self, source: usize, at: usize, container: ContainerId) {
        let waiting = self.writes.waiting.get(&(source, container)).cloned().unwrap_or_default();
        self.replace_files(at, container, self.writes.files(source, container), waiting);
    }

    /// A source that has swapped roles with its standby stores its own files, unless that fails or the new owner was faster.
    pub(super) fn store_own_files(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let host = &self.hosts[at];
        let Some(state) = host.process.as_ref().map(|process| process.replica.state()) else { return Ok(()) };
        let Some((term, epoch)) = state.swapped_role(&host.id, &container) else { return Ok(()) };
        if host.protection.copies.contains_key(&container) || host.is_full || self.dice.chance(self.faults.task) {
            return Ok(());
        }
        let sequence = u64::from(state.revision_of_copy(&container, Some(term)));
        let (taken, content, root) = (host.clock(self.now), Content::Files, root_of(container, 0));
        let body = Checkpoint { container, epoch, term, sequence, lease_membership: 0, taken, content, root };
        let signed = Signed::sign(&self.mesh, &host.key, body).expect("small").into_signed();
        self.writes.store(at, container, &self.writes.files(at, container));
        self.hosts[at].protection.copies.insert(container, (signed.clone(), 0));
        self.hosts[at].protection.taken.insert(container, self.now);
        self.mark(Mark::RolesSwapped);
        self.failover(at, failover::Input::Stored(signed))
    }

    pub(super) fn restore_writes(&mut self, at: usize, container: ContainerId) {
        let files = self.writes.stores.get(&(at, container)).cloned().unwrap_or_default();
        self.replace_files(at, container, files, Files::new());
    }

    fn replace_files(&mut self, at: usize, container: ContainerId, files: Files, waiting: Files) {
        self.writes.files.insert((at, container), files);
        self.writes.waiting.insert((at, container), waiting);
        self.hosts[at].protection.gates.remove(&container);
    }

    pub(super) fn lose_gates(&mut self, at: usize) {
        self.hosts[at].protection.gates.clear();
        self.writes.waiting.retain(|(host, _), _| *host != at);
    }

    pub(super) fn step_gates(&mut self, at: usize, input: Input) -> Result<(), Violation> {
        let now = self.hosts[at].clocks(self.now).uptime;
        let process = self.hosts[at].process.as_mut().filter(|its| self.plan.syncs_writes() && its.brain.is_awake());
        let Some(process) = process else { return Ok(()) };
        let mut queue = VecDeque::new();
        let (state, failover) = (process.replica.state(), &process.failover);
        for effect in process.gates.step(now, state, |id| failover.is_exempt(state, id), input) {
            if self.dies(at, false)? {
                break;
            }
            self.say(|| format!("         site {at}: {effect:?}"));
            match effect {
                Effect::Set(container, gate) => drop(self.hosts[at].protection.gates.insert(container, gate)),
                Effect::Copy(container) => queue.push_back(Step::Failover(failover::Input::Outdated(container))),
                Effect::Append(change) => self.append(at, change.into(), &mut queue)?,
            }
        }
        self.drain(at, queue)
    }

    /// At each tick a host's containers write, its daemon sends their writes on, and its gates let replies pass.
    pub(super) fn tend_writes(&mut self, at: usize) -> Result<(), Violation> {
        if !self.plan.syncs_writes() {
            return Ok(());
        }
        self.step_gates(at, Input::Tick)?;
        for container in self.answering(at) {
            self.check_acknowledged(at, container)?;
            if self.dice.chance(WRITES) {
                self.writes.files.entry((at, container)).or_default().insert(self.now);
                self.writes.waiting.entry((at, container)).or_default().insert(self.now);
            }
            let passes = match self.hosts[at].protection.gates.get(&container).cloned().unwrap_or(Gate::Shut) {
                Gate::Shut => false,
                Gate::Open => true,
                Gate::WaitsFor { sites, since } => {
                    let mut have_all = true;
                    for site in sites {
                        let has_all = self.send_writes(at, container, site)?;
                        have_all &= has_all;
                        if has_all {
                            self.step_gates(at, Input::CaughtUp(container, site, since))?;
                        } else if self.waited(at, container) >= STALL {
                            self.mark(Mark::ReplyStalled);
                            self.step_gates(at, Input::Stalled(container, site))?;
                        }
                    }
                    have_all
                }
            };
            if passes && let Some(replies) = self.writes.waiting.remove(&(at, container)) {
                self.writes.acknowledged.entry(container).or_default().extend(replies);
            }
        }
        Ok(())
    }

    /// The protected containers with files that run at a host, behind an open fence or none.
    fn answering(&self, at: usize) -> Vec<ContainerId> {
        let (host, state) = (&self.hosts[at], self.witness.state());
        let has_files = |id: &_| state.container(id).is_some_and(|its| its.register.profile.kind == Kind::Stateful);
        let running = host.engine.copies.iter().filter(|(_, copy)| matches!(copy, Copy::Running { .. }));
        let protected = running.map(|(id, _)| *id).filter(|id| state.protected(id).is_some() && has_files(id));
        protected.filter(|id| !host.is_lost && host.protection.passes(id, host.clocks(self.now))).collect()
    }

    fn waited(&self, at: usize, container: ContainerId) -> Millis {
        let first = self.writes.waiting.get(&(at, container)).and_then(Files::first);
        first.map_or(Millis(0), |first| self.now.since(*first))
    }

    /// Sends a container's synced writes to a site that has a checkpoint from this owner. Returns whether the site has them all.
    fn send_writes(&mut self, at: usize, container: ContainerId, site: SiteId) -> Result<bool, Violation> {
        let takes = |to: &usize| {
            let standby = &self.hosts[*to];
            let is_reached = self.links.carries(at, *to) && self.links.carries(*to, at);
            is_reached && self.hosts[at].is_up() && standby.is_up() && !standby.is_full
        };
        let Some(to) = self.place(&site).filter(takes) else { return Ok(false) };
        let (epoch, files) =
            (self.witness.state().container(&container).map(|its| its.epoch), self.writes.files(at, container));
        let is_base = |copy: &&Signed<Checkpoint>| copy.author == self.hosts[at].id && Some(copy.body.epoch) == epoch;
        let base = self.hosts[to].protection.copies.get(&container).map(|(copy, _)| copy).filter(is_base);
        let Some(base) = base.map(|copy| copy.body) else { return Ok(false) };
        let is_news = self.writes.stores.get(&(to, container)).is_none_or(|store| !store.is_superset(&files));
        self.writes.store(to, container, &files);
        if is_news && base.content == Content::Memory {
            let body = Checkpoint { content: Content::Files, ..base };
            let signed = Signed::sign(&self.mesh, &self.hosts[at].key, body).expect("small").into_signed();
            self.hosts[to].protection.copies.insert(container, (signed.clone(), 0));
            self.failover(to, failover::Input::Stored(signed))?;
        }
        Ok(true)
    }

    pub(super) fn note_copied(&mut self, at: usize, order: CopyOrder) -> Result<(), Violation> {
        self.step_gates(at, Input::Copied(order.container, order.term))
    }

    fn check_acknowledged(&self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let (files, acknowledged) = (self.writes.files(at, container), self.writes.acknowledged.get(&container));
        match acknowledged.and_then(|all| all.difference(&files).next()) {
            Some(write) => {
                Err(Violation(format!("{container:?} runs at site {at} without its acknowledged write of {write}")))
            }
            None => Ok(()),
        }
    }

    /// Once the faults have ended, replies pass, and each standby with a checkpoint is in step.
    pub(super) fn check_in_step(&self) -> Result<(), Violation> {
        let state = self.witness.state();
        for at in (0..self.hosts.len()).filter(|_| self.plan.syncs_writes()) {
            for container in self.answering(at) {
                if self.waited(at, container) > WAIT_MAX {
                    return Err(Violation(format!("the replies of {container:?} still wait at site {at}")));
                }
                let standby = state.standby(&container).map(|standby| standby.site);
                let is_up = |site: &SiteId| self.place(site).is_some_and(|to| self.hosts[to].is_up());
                if standby.filter(is_up).is_some_and(|site| state.is_stale(&container, &site)) {
                    return Err(Violation(format!("the standby of {container:?} is not in step")));
                }
            }
        }
        Ok(())
    }
}
