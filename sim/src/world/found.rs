//! The start and end of a run: creates the mesh, and lets it settle after the faults.

use ed25519_dalek::SigningKey;
use godwit_ledger::genesis::{Genesis, MAX_FOUNDERS, VersionedGenesis};
use godwit_ledger::recover::Accepted;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Image, Kind, Mode, Profile};
use godwit_protocol::record::membership::{Change, Member, Role};
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::site::OperatorCommand;
use godwit_protocol::version::NEWEST_RULES;
use godwit_protocol::{Address, Bytes, ContainerId, ImageId, Message, Millis};

use super::rollout::{LAST_RULES, capabilities};
use super::vehicle::Vehicle;
use super::{CLOCK_BOUND, FOUNDED, Happening, Summary, World, container};
use crate::check::{Checker, Violation};
use crate::engine::Copy;
use crate::host::{CONTAINER_CPU, CONTAINER_MEMORY, Host, RETAINED};
use crate::links::Links;
use crate::plan::{Dice, Faults, Plan};
use crate::witness::Witness;

/// Every so many containers one is stateless.
const STATELESS: usize = 4;

/// A block takes some hundred ms: how far admissions are apart.
const ADMISSION: Millis = Millis(200);

/// After what a record of which the end must hear is submitted again: longer than any lives.
const PROBE_AGAIN: Millis = Millis(40_000);

impl World {
    /// A mesh before its first block.
    ///
    /// # Panics
    /// If there are more sites or containers than addresses.
    #[must_use]
    pub fn new(plan: Plan, with_trace: bool) -> Self {
        let mut dice = Dice::new(plan.seed);
        let skew = u64::from(plan.faults.skew);
        let rules = if plan.upgrades() { LAST_RULES } else { NEWEST_RULES };
        let mut hosts: Vec<Host> = (0..plan.sites)
            .map(|index| {
                let off = i64::try_from(dice.below(2 * skew + 1)).expect("small") - i64::try_from(skew).expect("small");
                Host::new(index, key(b"site", index), off, capabilities(rules))
            })
            .collect();
        hosts.sort_by_key(|host| host.id);
        for (site, behaviour) in &plan.liars {
            if let Some(host) = hosts.get_mut(*site) {
                (host.liar, host.lies) = (Some(behaviour.liar()), true);
            }
        }
        // In some meshes nobody keeps all blocks, in some only few do.
        let archives = *dice.pick(&[0, 2_500, 10_000]);
        for host in &mut hosts {
            host.retain = (!dice.chance(archives)).then_some(RETAINED);
            host.wants_back = plan.has_reboots();
            host.protection.has_gates = plan.syncs_writes();
            host.hands_over_early = plan.has_early_handoffs() && dice.chance(9_000);
        }
        for host in hosts.iter_mut().filter(|_| plan.protected && plan.faults != Faults::NONE) {
            host.protection.drift = dice.below(41).cast_signed() - 20;
        }
        let founders = if plan.works_alone() { 1 } else { plan.validators };
        let body = Genesis {
            name: Text::clipped("simulated"),
            founded: FOUNDED,
            network: Address([10, 77, 0, 0].into()),
            prefix: if plan.has_stranger() { super::strangers::PREFIX } else { 16 },
            clock_bound_ms: CLOCK_BOUND.0,
            members: List::first(hosts.iter().enumerate().map(|(at, host)| member(host, at < founders))),
        };
        let genesis = VersionedGenesis { rules, body };
        let mut world = Self {
            // The seats of such a mesh are its own, and its operator's mandates name keys.
            faults: if plan.works_alone() {
                Faults { change: 0, rotate: 0, ..plan.faults }
            } else if plan.has_reboots() || plan.has_stranger() {
                Faults { change: 0, rotate: 0, lose: 0, ..plan.faults }
            } else {
                plan.faults
            },
            dice,
            now: FOUNDED,
            until: FOUNDED.after(plan.active),
            queue: std::collections::BTreeMap::new(),
            mesh: genesis.mesh(),
            places: hosts.iter().enumerate().map(|(at, host)| (host.id, at)).collect(),
            clients: (0..plan.containers).map(|index| key(b"client", index)).collect(),
            reports: 0,
            vehicle: Vehicle::new(&plan),
            links: Links::new(hosts.len()),
            near: hosts.iter().map(|host| super::neighbours::Near::new(host, plan.seed)).collect(),
            received: None,
            hosts,
            approved: Vec::new(),
            reformed: Vec::new(),
            offered: std::collections::BTreeMap::new(),
            requested: std::collections::BTreeSet::new(),
            awarded: Vec::new(),
            witness: Witness::founded(&genesis),
            checker: Checker::default(),
            groups: super::groups::Groups::default(),
            revisions: super::revisions::Revisions::default(),
            promises: super::promises::Promises::default(),
            writes: super::writes::Writes::default(),
            fleets: super::fleets::Fleets::default(),
            reboots: super::reboots::Reboots::default(),
            returns: super::returns::Returns::default(),
            strangers: super::strangers::Strangers::default(),
            last_outage: FOUNDED,
            entrusted: super::warm::Entrusted::default(),
            deployments: super::pending::Deployments::default(),
            lost_quorum: super::lost_quorum::LostQuorum::default(),
            lost_sites: super::lost_sites::LostSites::default(),
            early: super::early::EarlyAttempts::default(),
            seat_changes: 0,
            hasher: blake3::Hasher::new(),
            trace: with_trace.then(Vec::new),
            summary: Summary { seed: plan.seed, ..Summary::default() },
            plan,
        };
        world.links.thin_out(world.faults.thin, &mut world.dice);
        if world.plan.has_stranger() {
            world.plan_stranger();
        }
        world.found();
        world.plan_rollout();
        if !world.plan.has_reboots() && !world.plan.has_stranger() {
            world.plan_road();
        }
        world
    }

    fn found(&mut self) {
        for at in 0..self.hosts.len() {
            self.put(Millis(at as u64), Happening::Start(at));
            if self.hosts[at].lies {
                self.put(Millis(1_000), Happening::Lie(at));
            }
            // A genesis has room for so many; the others are admitted, one by one: an approval serves for one membership.
            if self.witness.state().member(&self.hosts[at].id).is_none() {
                let change = Change::Put(member(&self.hosts[at], false));
                let turn = ADMISSION.0 * (at - MAX_FOUNDERS) as u64;
                self.put(Millis(2_000 + turn), Happening::Reform(Box::new(change)));
            }
        }
        for index in 0..self.plan.containers {
            let at = index % self.hosts.len();
            let id = container(index);
            let kind = if index % STATELESS == STATELESS - 1 { Kind::Stateless } else { Kind::Stateful };
            let octets = u16::try_from(index + 2).expect("few containers").to_be_bytes();
            let address = Address([10, 77, octets[0], octets[1]].into());
            let mode = if kind == Kind::Stateless { Mode::Restart } else { self.plan.mode(MODES[index % MODES.len()]) };
            let mut register = register(id, kind, mode, address, Millis(100 * index as u64));
            if self.plan.protected {
                register.profile = register.profile.protected();
            }
            register.clients = List::first([self.clients[index].verifying_key().into()]);
            self.hosts[at].engine.copies.insert(id, Copy::Running { count: 0, since: FOUNDED, lacks: None });
            self.put(Millis(10), Happening::Register(at, Box::new(register)));
        }
        self.put(Millis(1_000), Happening::Fate);
        if self.plan.works_alone() {
            let operator = key(b"operator", 0).verifying_key().into();
            self.hosts.iter_mut().for_each(|host| host.alone.accepted = Accepted::new([], [operator]));
        }
        if self.plan.works_alone() || self.plan.has_fleets() {
            self.put(Millis(1_000), Happening::Operate);
        }
    }

    /// Everything that went wrong is made whole, and nobody wants anything any more. Who lies goes on lying.
    pub(super) fn calm(&mut self) {
        self.faults = Faults { skew: self.faults.skew, ..Faults::NONE };
        self.links.open_all();
        self.returns.excuse_moves();
        for at in 0..self.hosts.len() {
            self.notice_all(at);
            self.put(Millis(0), Happening::Fill(at, false));
            self.put(Millis(0), Happening::Clock(at, 0));
            self.put(Millis(1), Happening::Start(at));
            self.put(Millis(2), Happening::Wished(at, OperatorCommand::Drain(false)));
            self.put(Millis(2), Happening::Press(at, Bytes(100 << 20)));
            self.put(Millis(100_000), Happening::Probe(at, false));
            self.put(Millis(200_000), Happening::Probe(at, true));
        }
        // An operator looks after what a site that lies or is lost has taken over and does not give back.
        for wait in [150_000, 250_000] {
            self.put(Millis(wait), Happening::Fate);
        }
    }

    /// Records are submitted of which the end must hear: first one that registers a container, then one that retires it. Any
    /// may expire, as the height that it waits for may take longer than a record lives; then it is submitted again, as an
    /// operator would do.
    pub(super) fn probe(&mut self, at: usize, retire: bool) -> Result<(), Violation> {
        let host = &self.hosts[at];
        let may_write = self.witness.state().is_eligible(&host.id);
        let mut id = [0xbe; 16];
        id[8..].copy_from_slice(&(at as u64).to_be_bytes());
        let id = ContainerId(id);
        // The range of a mesh with a stranger lacks the probes' addresses. There, the stranger's removal shows that the mesh is alive.
        if !host.is_sound() || !may_write || self.plan.has_stranger() {
            return Ok(());
        }
        if retire {
            if self.checker.probe(id) {
                return Ok(());
            }
            self.put(PROBE_AGAIN, Happening::Probe(at, true));
            if self.witness.state().container(&id).is_some() {
                return self.write(at, Message::Retire(Retire { container: id }));
            }
            // It was taking up a new key when it should have registered the container.
        }
        let octets = u16::try_from(0xf000 + at % 0x0f00).expect("below the end of the range").to_be_bytes();
        let address = Address([10, 77, octets[0], octets[1]].into());
        self.register(at, Box::new(register(id, Kind::Stateless, Mode::Restart, address, Millis(0))))
    }
}

pub(super) fn member(host: &Host, votes: bool) -> Member {
    let role = if votes { Role::Validator } else { Role::Member };
    Member { site: host.id, role, name: Text::default(), addresses: List::default() }
}

/// In turn.
const MODES: [Mode; 4] = [Mode::StopAndCopy, Mode::PostCopy, Mode::PreCopy, Mode::Hybrid];

pub(super) fn register(
    container: ContainerId,
    kind: Kind,
    mode: Mode,
    address: Address,
    max_delay_ms: Millis,
) -> Register {
    let (cpu, memory) = (CONTAINER_CPU, CONTAINER_MEMORY);
    Register {
        container,
        name: Text::clipped("counter"),
        image: Image { id: ImageId([9; 32]), reference: Text::clipped("counter:1") },
        profile: Profile {
            cpu,
            memory,
            gpu: 0,
            kind,
            mode,
            max_delay_ms,
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
        },
        address,
        clients: List::default(),
    }
}

pub(super) fn key(kind: &[u8], index: usize) -> SigningKey {
    let mut hasher = blake3::Hasher::new();
    hasher.update(kind).update(&(index as u64).to_le_bytes());
    SigningKey::from_bytes(hasher.finalize().as_bytes())
}
