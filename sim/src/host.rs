//! One simulated host: its disk and engine, which survive a crash, and its site state machine and replica, which do
//! not.

use std::collections::{BTreeMap, BTreeSet};

use ed25519_dalek::SigningKey;
use godwit_ledger::author::Author;
use godwit_ledger::block::Height;
use godwit_ledger::failover::gates::Gates;
use godwit_ledger::failover::{Failover, Now};
use godwit_ledger::replica::{self, BadWal, Replica, TimerToken};
use godwit_ledger::state::State;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::{Capacity, Platform, Share};
use godwit_protocol::effect::Effect;
use godwit_protocol::handoff::{JournalEntry, Timeouts};
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::policy::Limits;
use godwit_protocol::policy::mobility::Mobility;
use godwit_protocol::site::{Config, Load, Site, Use};
use godwit_protocol::vehicle::Coverage;
use godwit_protocol::version::Capabilities;
use godwit_protocol::{Address, Bytes, ContainerId, MilliCpu, Millis, SiteId, Time};

use crate::alone::{Alone, Memory};
use crate::byzantine::Byzantine;
use crate::disk::Disk;
use crate::engine::{Copy, Engine};
use crate::fleet_host::{FleetHost, FleetMemory};
use crate::protection::HostProtection;

/// The longest interval between two gossips of a site.
const GOSSIP: Millis = Millis(5_000);

/// What every simulated site has.
pub const MEMORY: Bytes = Bytes(4096 << 20);
/// What every simulated site has.
pub const CPU: MilliCpu = MilliCpu(8_000);
/// What a simulated container takes.
pub const CONTAINER_MEMORY: Bytes = Bytes(400 << 20);
/// What a simulated container takes.
pub const CONTAINER_CPU: MilliCpu = MilliCpu(500);
/// The memory limit of a group's follower.
pub(crate) const FOLLOWER_MEMORY: Bytes = Bytes(20 << 20);

/// Blocks that a site keeps which is no archive: fewer than are made while one is away for long.
pub const RETAINED: u64 = 16;

/// What dies with the process.
pub struct Process {
    /// Decides.
    pub brain: Site,
    /// Agrees.
    pub replica: Replica,
    /// Holds leases and takes over.
    pub failover: Failover,
    /// Holds the replies of its protected containers.
    pub gates: Gates,
    /// Writes its records.
    pub author: Author,
    /// The replica's timers that are set.
    pub timers: BTreeSet<TimerToken>,
}

/// A site and what is under it.
pub struct Host {
    /// Its identity.
    pub id: SiteId,
    /// Its key.
    pub key: SigningKey,
    /// The key that is to take its place, once the ledger says so.
    pub next_key: Option<SigningKey>,
    /// How far its clock is ahead; negative if behind.
    pub skew: i64,
    /// How far it has jumped, besides.
    pub jump: i64,
    /// None while it is dead.
    pub process: Option<Process>,
    /// Counts the process's lives.
    pub life: u32,
    /// Survives the process.
    pub disk: Disk,
    /// Survives the process.
    pub engine: Engine,
    /// Survives the process.
    pub protection: HostProtection,
    /// Memory that other programs use.
    pub base: Bytes,
    /// How it lies, if it does.
    pub liar: Option<Box<dyn Byzantine>>,
    /// It lies, whether or not it is just at it.
    pub lies: bool,
    /// Nothing can be written.
    pub is_full: bool,
    /// It is gone for good, with all that was on it.
    pub is_lost: bool,
    /// How many blocks it keeps; none: all.
    pub retain: Option<u64>,
    /// Numbers what it forges.
    pub forged: u64,
    /// What it announces for vehicles.
    pub coverage: Coverage,
    pub(crate) alone: Alone,
    pub(crate) fleets: FleetHost,
    /// The setting `return_after_drain`.
    pub(crate) wants_back: bool,
    /// Whether it consents to early handoffs.
    pub(crate) hands_over_early: bool,
    /// The highest sequence number of its gossip. A node continues above it too, even if its clock was set back.
    gossiped: u64,
    config: Config,
    /// Of the installed release. A site restarts when it gets another.
    pub(crate) capabilities: Capabilities,
}

impl Host {
    /// A site that has not started.
    #[must_use]
    pub fn new(index: usize, key: SigningKey, skew: i64, capabilities: Capabilities) -> Self {
        let id: SiteId = key.verifying_key().into();
        let octet = u8::try_from(index % 250).expect("below 250") + 1;
        let config = Config {
            me: id,
            address: Address([192, 0, 2, octet].into()),
            network: Text::clipped(if index.is_multiple_of(2) { "even" } else { "odd" }),
            platform: Platform {
                architecture: Text::clipped("x86_64"),
                cpu_features: List::default(),
                kernel: (6, 1),
                criu: 31_700,
            },
            gpu_state: false,
            limits: Limits { dwell: Millis(5_000), retry: Millis(10_000), ..Limits::default() },
            patience: Timeouts { prepare: Millis(90_000), ..Timeouts::default() },
            window: Millis(1_000),
            gossip: GOSSIP,
            stale: Millis(3 * GOSSIP.0),
        };
        Self {
            id,
            key,
            next_key: None,
            skew,
            jump: 0,
            process: None,
            life: 0,
            disk: Disk::default(),
            engine: Engine::default(),
            protection: HostProtection::default(),
            base: Bytes(400 << 20),
            liar: None,
            lies: false,
            is_full: false,
            is_lost: false,
            retain: None,
            forged: 0,
            coverage: Coverage::default(),
            alone: Alone::default(),
            fleets: FleetHost::default(),
            wants_back: false,
            hands_over_early: false,
            gossiped: 0,
            config,
            capabilities,
        }
    }

    /// The time that it uses: its system clock, or the mesh's time.
    #[must_use]
    pub fn clock(&self, now: Time) -> Time {
        Time(now.0.saturating_add_signed(self.skew + self.jump + self.alone.correction))
    }

    /// Its wall clock and its uptime.
    #[must_use]
    pub fn clocks(&self, now: Time) -> Now {
        Now { wall: self.clock(now), uptime: self.protection.uptime(now) }
    }

    /// Starts the process from what survived, the state being that of the disk's height.
    ///
    /// # Errors
    /// [`BadWal`] if the replica refuses its own write-ahead log.
    pub fn start(&mut self, now: Time, state: &State) -> Result<(), BadWal> {
        let mut site = Site::new(self.config.clone(), self.clock(now).0.max(self.gossiped))
            .with_capabilities(self.capabilities.clone())
            .with_returns(self.wants_back)
            .with_coverage(self.coverage.clone())
            .with_mobility(Mobility::Predictive)
            .with_early_handoffs(self.hands_over_early);
        let (forgot, archives) = (self.disk.forgot, self.retain.is_none());
        let config = replica::Config { forgot, archives, ..replica::Config::new(self.key.clone()) };
        let mut replica = Replica::new(config, state.clone(), &self.disk.log)?;
        replica.accept(self.alone.accepted.clone());
        if let Some((plan, until)) = self.alone.pledge {
            replica.pledge(plan, until);
        }
        site.keep_here(self.alone.pending.containers());
        self.alone.memory = Memory { heard: now, ..Memory::default() };
        self.fleets.memory = FleetMemory::default();
        let author = Author::new(state, self.key.clone());
        self.life += 1;
        let nonce = u64::from(self.life) << 32;
        let failover = Failover::new(self.key.clone(), self.clocks(now), nonce, state, self.protection.stored())
            .with_verdicts(self.protection.verdicts.values().cloned())
            .with_exemptions(self.protection.exemptions.clone())
            .with_gates(self.protection.has_gates);
        self.protection.has_rebooted = false;
        let gates = Gates::new(self.id, nonce, self.protection.gates.keys().copied());
        self.process = Some(Process { brain: site, replica, failover, gates, author, timers: BTreeSet::new() });
        Ok(())
    }

    /// Notes the sequence numbers that an effect uses.
    pub(crate) fn note_gossip(&mut self, effect: &Effect) {
        self.gossiped = self.gossiped.max(match effect {
            Effect::Gossip(capacity) => capacity.sequence,
            Effect::Announce(announcement) => announcement.sequence,
            Effect::Summarise(announcement, summary) => announcement.sequence.max(summary.capacity.sequence),
            _ => 0,
        });
    }

    /// Recovers the site state machine once the replica is current, and returns its first effects.
    pub fn wake(&mut self, now: Time) -> Vec<Effect> {
        self.wake_if(now, Replica::is_current)
    }

    /// As [`Host::wake`], once the replica is `ready`. One that is not current leaves the arrivals for later.
    pub(crate) fn wake_if(&mut self, now: Time, ready: fn(&Replica) -> bool) -> Vec<Effect> {
        let may_wake = |process: &Process| !process.brain.is_awake() && ready(&process.replica);
        // Asked after every step of the replica: the journal is read only when the site state machine needs it.
        if !self.process.as_ref().is_some_and(may_wake) {
            return Vec::new();
        }
        let (clock, binding) = (self.clock(now), self.binding());
        let Some(Process { brain: site, replica, .. }) = &mut self.process else { return Vec::new() };
        if !replica.is_current() {
            site.defer_arrivals();
        }
        let state = replica.state();
        site.recover_extensions(state.site_extensions());
        site.recover_identities(state.identities());
        site.recover_trials(state.trials());
        site.recover_protections(state.protections().collect());
        site.recover(clock, state.roles(), state.known(clock), state.open(), &binding)
    }

    /// Whether it does not vote yet, or would not: its ledger was lost.
    #[must_use]
    pub fn has_forgotten(&self, state: &State) -> bool {
        let bound = Millis(state.founding().clock_bound_ms);
        self.disk.forgot.is_some_and(|forgot| state.time() <= forgot.after(bound).after(bound))
    }

    /// Whether the ledger may know it by this identity: its own, or the one that it is to have.
    #[must_use]
    pub fn is_known_as(&self, site: SiteId) -> bool {
        self.id == site || self.next_id() == Some(site)
    }

    /// The identity that it is to have.
    #[must_use]
    pub fn next_id(&self) -> Option<SiteId> {
        self.next_key.as_ref().map(|key| key.verifying_key().into())
    }

    /// Whether a state knows it by its next key already.
    #[must_use]
    pub fn is_renewed_in(&self, state: &State) -> bool {
        self.next_id().is_some_and(|next| state.member(&next).is_some())
    }

    /// Goes on under its next key, if this state knows it by that; gives the identity that it had.
    pub fn rotate(&mut self, state: &State) -> Option<SiteId> {
        if !self.is_renewed_in(state) {
            return None;
        }
        let key = self.next_key.take()?;
        let old = std::mem::replace(&mut self.id, key.verifying_key().into());
        (self.key, self.config.me) = (key, self.id);
        Some(old)
    }

    /// Whether promises can be expected of it: it neither lies nor is gone.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        !self.lies && !self.is_lost
    }

    /// Whether it tries to cut its neighbours off.
    pub(crate) fn isolates(&self) -> bool {
        self.liar.as_ref().is_some_and(|liar| liar.isolates())
    }

    /// Whether the process lives.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// The process dies.
    pub fn die(&mut self, now: Time) {
        self.process = None;
        if planted::is(Bug::CrashThaws) {
            self.engine.thaw_all(now);
        }
        self.engine.orphan();
    }

    /// The promises of offers that are not closed: what a rewritten journal holds.
    #[must_use]
    pub fn binding(&self) -> Vec<JournalEntry> {
        let mut last = BTreeMap::new();
        for promise in &self.disk.journal {
            last.insert(promise.offer(), matches!(promise, JournalEntry::Closed { .. }));
        }
        self.disk.journal.iter().filter(|promise| !last[&promise.offer()]).cloned().collect()
    }

    /// What the monitor measures now.
    #[must_use]
    pub fn load(&self) -> Load {
        // What stands still takes no processor, but its memory.
        let used = |(id, copy): (&ContainerId, &Copy)| {
            let cpu = match copy {
                _ if self.engine.sleepers.contains_key(id) => return None,
                Copy::Running { .. } => CONTAINER_CPU,
                Copy::Frozen { .. } | Copy::Fetched { held: true, .. } => MilliCpu(0),
                Copy::Prepared { .. } | Copy::Fetched { held: false, .. } | Copy::Exited => return None,
            };
            Some((*id, Use { cpu, memory: CONTAINER_MEMORY, layer: Bytes(1 << 20) }))
        };
        let containers: BTreeMap<ContainerId, Use> = self.engine.copies.iter().filter_map(used).collect();
        Load {
            cpu: Share {
                total: CPU,
                used: containers.values().fold(MilliCpu(0), |sum, used| sum.plus(used.cpu)),
                reserved: MilliCpu(0),
            },
            memory: Share {
                total: MEMORY,
                used: containers.values().fold(self.base, |sum, used| sum.plus(used.memory)),
                reserved: Bytes(0),
            },
            gpu: Share::default(),
            engine_absent: false,
            containers,
        }
    }

    /// What it says that it has, if it is up and has measured.
    #[must_use]
    pub fn capacity(&self, now: Time) -> Option<Capacity> {
        self.process.as_ref()?.brain.capacity(self.clock(now))
    }

    /// Whether it could offer this container now.
    #[must_use]
    pub fn may_offer(&self, now: Time, container: &ContainerId) -> bool {
        self.process.as_ref().is_some_and(|process| process.brain.may_offer(self.clock(now), container))
    }

    /// Whether it can give others this block.
    #[must_use]
    pub fn keeps(&self, height: Height) -> bool {
        self.is_sound() && self.disk.pruned < height && height <= self.disk.height
    }

    /// What its operator set.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Gives the host as many CPU features as a server of today has: a hundred, of which containers can depend on about half.
    pub(crate) fn add_cpu_features(&mut self) {
        let names = (0..100).map(|n| if n < 55 { format!("avx{n:03}") } else { format!("flag{n}") });
        self.config.platform.cpu_features = List::first(names.map(|name| Text::clipped(&name)));
    }
}
