//! Sleep, in the runs of the [`SLEEP_SEEDS`](crate::plan::SLEEP_SEEDS): containers fall asleep and wake at random, a phase in each
//! tick, and their sites crash or lose power in between.

use godwit_protocol::container::Kind;
use godwit_protocol::handoff::files::FileMove;
use godwit_protocol::handoff::{Action, Task};
use godwit_protocol::site::{Input, Observation};
use godwit_protocol::sleep::{Continuation, Phase};
use godwit_protocol::{Bytes, ContainerId, Millis};

use super::World;
use crate::check::Violation;
use crate::engine::{Copy, Sleeper};
use crate::host::{CONTAINER_MEMORY, Host};
use crate::marks::Mark;

/// The chances in 10,000 that a container falls asleep in a tick, that a packet comes for a sleeper, and that a fault follows a phase.
const FALLS: u32 = 600;
const PACKET: u32 = 250;
const FAULT: u32 = 400;

/// The chance in 10,000 that a protected sleeper's site loses power in a tick, for longer than its lease.
const OUTAGE: u32 = 400;

impl World {
    pub(super) fn tend_sleepers(&mut self, at: usize) -> Result<(), Violation> {
        if !self.plan.has_sleepers() {
            return Ok(());
        }
        for container in self.hosts[at].engine.copies.keys().copied().collect::<Vec<_>>() {
            if self.hosts[at].is_up() {
                self.step_sleep(at, container)?;
                self.report_sleep(at, container)?;
            }
        }
        Ok(())
    }

    fn step_sleep(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let (is_calm, host) = (self.now >= self.until, &self.hosts[at]);
        let Some(Sleeper { phase, count, life }) = host.engine.sleepers.get(&container).copied() else {
            let falls = !is_calm && self.may_sleep_or_wake(at, &container) && self.dice.chance(FALLS);
            return if falls { self.fall_asleep(at, container) } else { Ok(()) };
        };
        let is_restarted = life != host.life;
        match phase.continuation(false) {
            Continuation::Thaw if !is_restarted => self.enter(at, container, Phase::Asleep, count),
            Continuation::Thaw => self.run_sleeper(at, container, count, Mark::SleepUndone),
            Continuation::StayAsleep
                if self.may_sleep_or_wake(at, &container) && (is_calm || self.dice.chance(PACKET)) =>
            {
                self.wake_sleeper(at, container, count)
            }
            Continuation::StayAsleep if self.may_be_taken_over(&container) && self.dice.chance(OUTAGE) => {
                self.last_outage = self.now;
                self.lose_power(at, 10_000..25_000)
            }
            Continuation::Release => {
                self.run_sleeper(at, container, count, if is_restarted { Mark::WakingContinued } else { Mark::Woken })
            }
            Continuation::StayAsleep | Continuation::Forget => Ok(()),
        }
    }

    /// Whether a stateful container is this site's by its own ledger, has its lease, and has no handoff, update or task.
    fn may_sleep_or_wake(&self, at: usize, id: &ContainerId) -> bool {
        let host = &self.hosts[at];
        let Some(process) = host.process.as_ref().filter(|process| process.brain.is_awake()) else { return false };
        let state = process.replica.state();
        let known = state.container(id).filter(|known| known.owner == host.id && known.open.is_none());
        known.is_some_and(|known| known.register.profile.kind == Kind::Stateful)
            && matches!(host.engine.copies.get(id), Some(Copy::Running { lacks: None, .. }))
            && !(process.brain.is_busy(id) || process.failover.is_activating(state, id))
            && (state.member_on_trial(id).is_none() && host.engine.current(id).is_none())
            && host.protection.passes(id, host.clocks(self.now))
    }

    fn fall_asleep(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let count = self.hosts[at].engine.copies[&container].count(self.now);
        self.hosts[at].engine.stall(&container, self.now);
        self.checker.saw(container, count);
        self.enter(at, container, Phase::Falling, count)
    }

    /// A site without room offers the sleeper, and wakes it all the same if nobody has taken it by a later packet.
    fn wake_sleeper(&mut self, at: usize, container: ContainerId, count: u64) -> Result<(), Violation> {
        let (now, process) = (self.hosts[at].clock(self.now), self.hosts[at].process.as_ref());
        if process.is_some_and(|its| !its.brain.room_to_wake(now, &container, Bytes(0)).0) && self.dice.chance(7_000) {
            self.mark(Mark::NoRoomToWake);
            return self.step_site(at, Input::Displace(container));
        }
        self.enter(at, container, Phase::Waking, count)
    }

    /// Whether a container has a standby, and the mesh would keep its quorum without its site.
    fn may_be_taken_over(&self, container: &ContainerId) -> bool {
        self.may_fail() && self.witness.state().standby(container).is_some() && self.hosts.iter().all(Host::is_up)
    }

    fn may_fail(&self) -> bool {
        self.now.after(Millis(1_000)) < self.until
    }

    /// Writes a phase. Only protected containers come back from a power cut in these runs.
    fn enter(&mut self, at: usize, container: ContainerId, phase: Phase, count: u64) -> Result<(), Violation> {
        self.say(|| format!("         site {at}: {container:?} is {phase:?} with {count}"));
        let life = self.hosts[at].life;
        self.hosts[at].engine.sleepers.insert(container, Sleeper { phase, count, life });
        if !self.may_fail() || !self.dice.chance(FAULT) {
            return Ok(());
        }
        if self.plan.protected && self.dice.chance(5_000) {
            self.mark(if phase == Phase::Asleep { Mark::SleptThroughPowerCut } else { Mark::CheckpointForgotten });
            return self.lose_power(at, 500..30_000);
        }
        self.crash(at)
    }

    fn run_sleeper(&mut self, at: usize, container: ContainerId, count: u64, mark: Mark) -> Result<(), Violation> {
        self.mark(mark);
        // A copy that was taken over meanwhile runs behind its closed fence, until it is evicted.
        if self.hosts[at].protection.passes(&container, self.hosts[at].clocks(self.now)) {
            self.checker.woke(self.now, &self.hosts, at, container, count)?;
        }
        let engine = &mut self.hosts[at].engine;
        engine.sleepers.remove(&container);
        engine.copies.insert(container, Copy::Running { count, since: self.now, lacks: None });
        Ok(())
    }

    fn report_sleep(&mut self, at: usize, container: ContainerId) -> Result<(), Violation> {
        let Some(state) = self.hosts[at].process.as_ref().map(|its| its.replica.state().clone()) else { return Ok(()) };
        let is_asleep = self.hosts[at].engine.sleepers.get(&container).is_some_and(|its| its.phase == Phase::Asleep);
        state.group_members(&container).into_iter().try_for_each(|member| {
            let known = state.container(&member).filter(|known| is_asleep && known.owner == self.hosts[at].id);
            let sleep = known.map(|known| (known.epoch, CONTAINER_MEMORY));
            self.step_site(at, Input::Observed(Observation::Asleep(member, sleep)))
        })
    }

    /// Whether a container falls asleep or wakes. The tasks of its handoffs wait for that.
    pub(super) fn is_between_phases(&self, at: usize, container: &ContainerId) -> bool {
        self.hosts[at].engine.sleepers.get(container).is_some_and(|its| its.phase != Phase::Asleep)
    }

    fn is_offered_asleep(&self, at: usize, task: &Task) -> bool {
        let attributes = self.witness.state_at(self.hosts[at].disk.height).offer_attributes(&task.offer);
        attributes.and_then(|its| its.offer.get()).is_some_and(|files: FileMove| files.is_asleep)
    }

    /// Whether a container has fallen asleep or woken since its offer, so that its source refuses to serve it.
    pub(super) fn is_not_as_offered(&self, at: usize, task: &Task) -> bool {
        self.plan.has_sleepers()
            && matches!(task.action, Action::Serve { .. })
            && self.is_offered_asleep(at, task) != self.hosts[at].engine.sleepers.contains_key(&task.container)
    }

    /// Follows a handoff's task: a sleeper arrives asleep, stays so after an abort, and loses its checkpoint with its files.
    pub(super) fn carry_sleep(&mut self, at: usize, task: &Task, before: Option<Copy>) {
        let (container, life) = (task.container, self.hosts[at].life);
        match (before, self.hosts[at].engine.copies.get(&container)) {
            (Some(Copy::Fetched { count, .. }), Some(Copy::Running { .. })) if self.is_offered_asleep(at, task) => {
                self.mark(Mark::SleeperMoved);
                self.hosts[at].engine.sleepers.insert(container, Sleeper { phase: Phase::Asleep, count, life });
            }
            (_, None) => drop(self.hosts[at].engine.sleepers.remove(&container)),
            _ => {}
        }
        if self.hosts[at].engine.sleepers.contains_key(&container) {
            self.hosts[at].engine.stall(&container, self.now);
        }
    }

    /// Once the faults have ended every sleeper gets packets, and must wake.
    pub(super) fn check_awake(&self) -> Result<(), Violation> {
        let mut sound = self.hosts.iter().filter(|host| host.is_sound());
        let left = sound.find_map(|host| Some((host.id, host.engine.sleepers.first_key_value()?)));
        left.map_or(Ok(()), |(site, sleeper)| Err(Violation(format!("{site:?} still has the sleeper {sleeper:?}"))))
    }
}
