//! A site's machine: its load, its failures, its energy, and the duration of each step of a handoff.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::capacity::Share;
use godwit_protocol::handoff::{Action, Outcome, Task};
use godwit_protocol::policy::Limits;
use godwit_protocol::site::{Input, Load, Observation, Use};
use godwit_protocol::{Bytes, ContainerId, Hash, MilliCpu, Millis, Time};

use super::city::{index_of, numbered};
use super::dice::{Draw, uniform, whole};
use super::world::{Happening, World};

/// The steps of a handoff that take the same time for every container.
const PREPARE_MS: u64 = 500;
const FREEZE: Millis = Millis(25);
const RESTORE: Millis = Millis(25);
const WAKE_MS: u64 = 5_000;

/// A warm copy is kept this long, and then spares a handoff all but one part in so many.
const WARM_FOR: Millis = Millis(300_000);
const WARM_SHARE: u64 = 10;

/// A return to the previous site within this time is a ping-pong.
const PING_PONG: Millis = Millis(60_000);

/// A burst of a site's other work lasts this long.
const BURST_S: u32 = 120;

const IDLE_WATTS: f64 = 40.0;
const ASLEEP_WATTS: f64 = 4.0;
const MEMORY_PER_CORE: f64 = 4e9;

#[derive(Default)]
pub(super) struct Machine {
    pub is_down: bool,
    pub waiting: Vec<Happening>,
    /// The users whose containers run here, and those that are being prepared.
    pub running: BTreeSet<usize>,
    incoming: BTreeSet<usize>,
    /// The cores that its other work uses.
    background: f64,
    /// Its CPU use at the last measurement, as a share.
    pub load: f64,
    was_asleep: bool,
    /// When each container left a warm copy.
    warm: BTreeMap<usize, Time>,
}

impl World<'_> {
    fn cores(&self, site: usize) -> f64 {
        let users = &self.city.scenario.users;
        if site == self.cloud() {
            (self.users.len() as f64 * users.cpu * 10.0).clamp(64.0, 2e6)
        } else {
            self.city.scenario.sites.cores
        }
    }

    /// Sites differ by a factor of two, and the cloud's figure includes the network.
    pub fn watts_per_core(&self, site: usize) -> f64 {
        if site == self.cloud() { 20.0 } else { 7.0 + 7.0 * uniform(self.seed, Draw::Base, site, 1) }
    }

    /// Sets a site's failures and other work for this second.
    pub fn update_machine(&mut self, site: usize, second: u32) {
        let Some(place) = self.city.places.get(site) else { return };
        let draw = |purpose, step: u32| uniform(self.seed, purpose, site, step.into());
        let slot = (second + whole(draw(Draw::Base, 2) * f64::from(BURST_S))) / BURST_S;
        let is_bursting = draw(Draw::Burst, slot) < self.city.scenario.sites.burst_share;
        let share = 0.02
            + 0.08 * draw(Draw::Base, 0)
            + if is_bursting { 0.25 + 0.35 * draw(Draw::BurstSize, slot) } else { 0.0 };
        let (now, cores) = (self.now, self.cores(site));
        let machine = &mut self.machines[site];
        machine.background = share * cores;
        machine.is_down = place.outages.iter().any(|(start, end)| (*start..*end).contains(&second));
        let kept = machine.warm.len();
        machine.warm.retain(|_, since| now.since(*since) < WARM_FOR || !second.is_multiple_of(10));
        if kept != machine.warm.len() {
            self.observe_warm(site);
        }
        if !self.machines[site].is_down {
            self.resume_site(site);
        }
    }

    fn memory(&self) -> Bytes {
        Bytes(u64::from(self.city.scenario.users.memory_mb) << 20)
    }

    fn used_cores(&self, site: usize) -> f64 {
        let machine = &self.machines[site];
        machine.background + machine.running.iter().map(|user| self.users[*user].cores).sum::<f64>()
    }

    /// Gives a site its present load.
    pub fn measure(&mut self, site: usize) {
        let (cores, used, memory) = (self.cores(site), self.used_cores(site), self.memory());
        let milli = |cores: f64| MilliCpu(whole((cores * 1e3).ceil()));
        let usage = |user: &usize| {
            (ContainerId(numbered(*user)), Use { cpu: milli(self.users[*user].cores), memory, layer: Bytes(0) })
        };
        let containers: BTreeMap<ContainerId, Use> = self.machines[site].running.iter().map(usage).collect();
        let total_memory = Bytes(u64::from(whole(cores * MEMORY_PER_CORE / 1e6)) * 1_000_000);
        let load = Load {
            cpu: Share { total: milli(cores), used: milli(used.min(cores)), reserved: MilliCpu(0) },
            memory: Share { total: total_memory, used: Bytes(memory.0 * containers.len() as u64), reserved: Bytes(0) },
            containers,
            ..Load::default()
        };
        self.machines[site].load = (used / cores).min(1.0);
        self.input(site, Input::Load(load));
    }

    fn observe_warm(&mut self, site: usize) {
        let sizes = self.machines[site].warm.keys().map(|user| (ContainerId(numbered(*user)), self.memory())).collect();
        self.input(site, Input::Observed(Observation::Warm(sizes)));
    }

    fn threshold() -> f64 {
        f64::from(Limits::default().cpu.0) / 1e3
    }

    /// Starts a step of a handoff.
    pub fn begin(&mut self, site: usize, task: Task) {
        let (user, root) = (index_of(&task.container.0), Hash::ZERO);
        let is_warm = self.machines[site].warm.contains_key(&user);
        let bytes = Bytes(self.memory().0 / if is_warm { WARM_SHARE } else { 1 });
        let (duration, outcome) = match task.action {
            Action::Serve { .. } => (Millis(1), Outcome::Serving),
            Action::Prepare { .. } => {
                self.machines[site].incoming.insert(user);
                let promised = self.machines[site].incoming.len() as f64 * self.city.scenario.users.cpu;
                // Loads are whole thousandths.
                let is_over = self.machines[site].load + promised / self.cores(site) > Self::threshold() + 1e-3;
                self.tally.overcommitments += f64::from(u8::from(is_over));
                self.tally.bytes += bytes.0 as f64;
                let transfer = bytes.0 / (u64::from(self.city.scenario.link_mbit) * 125);
                (
                    Millis(PREPARE_MS + transfer + if self.machines[site].was_asleep { WAKE_MS } else { 0 }),
                    Outcome::Prepared,
                )
            }
            Action::Freeze { .. } => {
                self.freeze(user);
                (FREEZE, Outcome::Frozen { root, bytes: Bytes(0), freeze: FREEZE, collect: Millis(0) })
            }
            Action::Fetch { source, .. } => (
                Millis(whole(self.round_trip_ms(site, index_of(&source.0))).into()),
                Outcome::Fetched { bytes: Bytes(0) },
            ),
            Action::Restore => (RESTORE, Outcome::Restored),
            Action::Resume => (Millis(1), Outcome::Resumed),
            Action::Fill { .. } => (Millis(50), Outcome::Filled { bytes, late_root: root, has_lost_memory: false }),
            Action::Discard | Action::Thaw | Action::Release => (Millis(1), Outcome::Settled),
        };
        if task.action == Action::Discard {
            self.machines[site].incoming.remove(&user);
        }
        // A container's steps at one site run one after the other.
        let (busy, now) = (&mut self.users[user].busy, self.now);
        busy.retain(|(_, until)| *until > now);
        let end =
            busy.iter().filter(|(at, _)| *at == site).map(|(_, until)| *until).max().unwrap_or(now).after(duration);
        busy.push((site, end));
        self.put(end.since(now), Happening::Finished(site, task, outcome));
    }

    /// Ends a step of a handoff.
    pub fn finish(&mut self, site: usize, task: &Task, outcome: Outcome) {
        let index = index_of(&task.container.0);
        match task.action {
            Action::Resume if self.users[index].host != site => self.arrive(site, index),
            Action::Thaw if self.users[index].host == site => self.thaw(index),
            _ => {}
        }
        self.input(site, Input::Outcome { offer: task.offer, action: task.action, outcome });
    }

    fn arrive(&mut self, site: usize, index: usize) {
        let (now, user) = (self.now, &mut self.users[index]);
        let from = std::mem::replace(&mut user.host, site);
        let is_back =
            user.came_from.replace((from, now)).is_some_and(|(before, at)| before == site && now.since(at) < PING_PONG);
        self.tally.moves += 1.0;
        self.tally.ping_pongs += f64::from(u8::from(is_back));
        self.thaw(index);
        self.machines[from].running.remove(&index);
        self.machines[from].warm.insert(index, now);
        self.observe_warm(from);
        self.machines[site].incoming.remove(&index);
        self.machines[site].running.insert(index);
        self.measure(site);
    }

    /// Adds the last second of each site to the tally.
    pub fn count_machines(&mut self) {
        for site in 0..self.sites.len() {
            let is_asleep = self.sites[site].is_asleep();
            self.machines[site].was_asleep = is_asleep;
            let Machine { is_down, load, .. } = self.machines[site];
            let busy = load * self.cores(site) * self.watts_per_core(site);
            if site == self.cloud() {
                self.tally.joules += busy;
            } else if !is_down {
                self.tally.joules += busy + if is_asleep { ASLEEP_WATTS } else { IDLE_WATTS };
                self.tally.site_seconds += 1.0;
                self.tally.red_seconds += f64::from(u8::from(load > Self::threshold()));
            }
        }
        self.tally.seconds += 1.0;
    }
}
