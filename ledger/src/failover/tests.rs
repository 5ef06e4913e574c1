//! Four validators' state machines on one ledger, whose links a test cuts. Site 0 owns a container, and site 1 is its standby.

mod exemptions;
mod quorum;

use std::collections::{BTreeSet, VecDeque};

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Platform;
use godwit_protocol::record::failover::StandbyBid;
use godwit_protocol::record::recovery::RecoveryOutcome;
use godwit_protocol::site::Config;
use godwit_protocol::{Address, Message, PerMille};

use super::*;
use crate::testing::failover::{checkpoint, protected_at, seek, standby_bid};
use crate::testing::{Mesh, container, key, offer, register, site};

const TICK: Millis = Millis(200);

struct Bench {
    mesh: Mesh,
    machines: Vec<(Failover, Site)>,
    now: Now,
    cuts: BTreeSet<(u8, u8)>,
    /// Records that wait for their authors to reach a quorum.
    unsent: Vec<(u8, Message)>,
    /// Site 0's fence, and its orders.
    fence: Option<Lease>,
    copies: Vec<Option<Lease>>,
    /// The sites at which every recovery fails.
    broken: BTreeSet<u8>,
}

impl Bench {
    fn new() -> Self {
        Self::on(protected_at(3))
    }

    fn on(mesh: Mesh) -> Self {
        let now = Now { wall: mesh.now, uptime: Time(1_000_000) };
        let machine = |n: u8| {
            let copies = (n == 1).then(|| checkpoint(&mesh, 0)).into_iter().collect();
            (Failover::new(key(n), now, 0, &mesh.state, Stored { copies, ..Stored::default() }), idle_site(n))
        };
        let machines = (0..4).map(machine).collect();
        let (cuts, unsent, fence, copies, broken) = Default::default();
        let mut bench = Self { mesh, machines, now, cuts, unsent, fence, copies, broken };
        bench.run(10_000);
        bench
    }

    fn reaches(&self, from: u8, to: u8) -> bool {
        !self.cuts.contains(&(from.min(to), from.max(to)))
    }

    fn step(&mut self, at: u8, input: Input) {
        let mut queue = VecDeque::from([(at, input)]);
        while let Some((at, input)) = queue.pop_front() {
            let (machine, site_machine) = &mut self.machines[usize::from(at)];
            for effect in machine.step(self.now, &self.mesh.state, site_machine, input) {
                match effect {
                    Effect::Send(to, message) => {
                        let to = (0..4).find(|n| site(*n) == to && self.reaches(at, *n));
                        queue.extend(to.map(|to| (to, Input::Message(site(at), message))));
                    }
                    Effect::Append(change) => self.unsent.push((at, change.into())),
                    Effect::Fence(id, epoch, lease) => {
                        self.fence = if at == 0 { Some(lease) } else { self.fence };
                        queue.push_back((at, Input::Fenced(id, epoch, lease)));
                    }
                    Effect::Copy(order) => {
                        self.copies.push(self.fence);
                        queue.push_back((at, Input::Copied(order.container, Copied::Stored)));
                    }
                    Effect::Recover(order) => queue.push_back((at, Input::Attempted(order, self.attempt(at, order)))),
                    _ => {}
                }
            }
        }
    }

    /// Checkpoints resume, and a site's own copy has lost its processes.
    fn attempt(&self, at: u8, order: RecoveryOrder) -> RecoveryResult {
        match (self.broken.contains(&at), order.is_own_copy, order.may_restart) {
            (false, false, _) => RecoveryResult::Up(RecoveryOutcome::Resumed, None),
            (false, true, true) => RecoveryResult::Up(RecoveryOutcome::Restarted(Text::default()), None),
            _ => RecoveryResult::Failed(Text::default()),
        }
    }

    fn reboot(&mut self, at: u8) {
        self.step(at, Input::Rebooted { container: container(1), are_copies_stale: false });
    }

    /// Makes site 2 the standby, with a copy that the owner doubts.
    fn replace_standby(&mut self, doubt: StandbyDoubt) {
        self.mesh.say(0, seek(&[2]));
        self.mesh.say(2, standby_bid(self.mesh.state.height(), false, 0));
        self.machines[0].0.set_standby_doubts([(container(1), doubt)].into());
        self.step(2, Input::Stored(checkpoint(&self.mesh, 0)));
    }

    /// The owner after a complete recovery, and whether the container has its memory.
    fn outcome(&self) -> (SiteId, bool) {
        let succession = self.mesh.state.succession(&container(1)).unwrap();
        assert_eq!(succession.recovery, None);
        (self.owner(), succession.memory_loss.is_none())
    }

    /// A record is committed if its author reaches a site that reaches a quorum.
    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK.0 {
            self.now = self.now.after(TICK);
            (0..4).for_each(|at| self.step(at, Input::Tick));
            for (by, message) in std::mem::take(&mut self.unsent) {
                let has_quorum = |at: u8| {
                    let reached = self.mesh.numbers().into_iter().filter(|to| self.reaches(at, *to));
                    self.mesh.state.quorum().is_met(reached.count())
                };
                if (0..4).any(|over| self.reaches(by, over) && has_quorum(over)) {
                    let record = self.mesh.sign(by, message);
                    self.mesh.commit_what_holds(self.mesh.now.after(Millis(1)).max(self.now.wall), vec![record]);
                } else {
                    self.unsent.push((by, message));
                }
            }
        }
    }

    fn owner(&self) -> SiteId {
        self.mesh.state.container(&container(1)).unwrap().owner
    }

    fn lease_left(&self) -> Millis {
        self.fence.unwrap().until.uptime.since(self.now.uptime)
    }
}

fn idle_site(n: u8) -> Site {
    let platform = Platform { architecture: Text::default(), cpu_features: List::default(), kernel: (6, 1), criu: 1 };
    let config = Config {
        me: site(n),
        address: Address([192, 0, 2, n].into()),
        network: Text::default(),
        platform,
        gpu_state: false,
        limits: Default::default(),
        patience: Default::default(),
        window: Millis(1_000),
        gossip: Millis(5_000),
        stale: Millis(15_000),
    };
    Site::new(config, 0)
}

#[test]
fn an_owner_that_can_get_no_lease_does_not_refute_and_is_taken_over() {
    let mut bench = Bench::new();
    bench.cuts = BTreeSet::from([(0, 2), (0, 3)]);
    bench.run(16_000);
    assert_eq!(bench.owner(), site(1));
}

#[test]
fn a_suspected_owner_refutes_once_a_quorum_answers_it_again() {
    let mut bench = Bench::new();
    bench.cuts = BTreeSet::from([(0, 2), (0, 3)]);
    bench.run(8_000);
    assert!(bench.mesh.state.suspicion(&site(0)).is_some());
    bench.cuts.clear();
    bench.run(1_000);
    assert_eq!((bench.owner(), bench.mesh.state.suspicion(&site(0))), (site(0), None));
    assert!(bench.lease_left() > Millis(3_000));
}

#[test]
fn after_a_general_outage_an_owner_has_time_to_reconnect_but_not_for_ever() {
    for (late, owner) in [(2_000, 0), (20_000, 1)] {
        let mut bench = Bench::new();
        bench.cuts = (0..4).flat_map(|from| (from + 1..4).map(move |to| (from, to))).collect();
        bench.run(15_000);
        bench.cuts.retain(|(from, _)| *from == 0);
        bench.run(late);
        bench.cuts.clear();
        bench.run(20_000);
        assert_eq!(bench.owner(), site(owner), "{late} ms after the others");
    }
}

#[test]
fn a_standby_that_has_booted_gives_a_silent_owner_time_to_boot_but_not_for_ever() {
    for (late, owner) in [(80_000, 0), (100_000, 1)] {
        let mut bench = Bench::new();
        let stored = Stored { has_rebooted: true, copies: vec![checkpoint(&bench.mesh, 0)], ..Stored::default() };
        bench.machines[1].0 = Failover::new(key(1), bench.now, 1, &bench.mesh.state, stored);
        bench.cuts = BTreeSet::from([(0, 1), (0, 2), (0, 3)]);
        bench.run(late);
        let cuts = std::mem::take(&mut bench.cuts);
        bench.run(4_000);
        assert_eq!(bench.owner(), site(owner), "{late} ms after the others");
        bench.cuts = cuts;
        bench.run(16_000);
        assert_eq!(bench.owner(), site(1), "the grace ends with the owner's return");
    }
}

#[test]
fn a_rebooted_owner_with_newer_files_restarts_from_them_unless_that_fails() {
    for (broken, outcome) in [(None, (site(0), false)), (Some(0), (site(1), true))] {
        let mut bench = Bench::new();
        bench.broken.extend(broken);
        bench.step(0, Input::Rebooted { container: container(1), are_copies_stale: true });
        bench.run(10_000);
        assert_eq!(bench.outcome(), outcome);
    }
}

#[test]
fn a_process_that_replaces_itself_gets_a_long_lease_also_after_the_rotation_of_its_key() {
    let mut bench = Bench::new();
    bench.step(0, Input::Reexecuting(Millis(30_000), None));
    assert_eq!(bench.lease_left(), Millis(30_000));

    let mut bench = Bench::new();
    bench.mesh.say(1, bench.mesh.membership(0, bench.mesh.rotation(0, 9), &[1, 2, 3]));
    bench.step(0, Input::Reexecuting(Millis(30_000), Some(site(9))));
    assert_eq!(bench.lease_left(), Millis(30_000));
}

#[test]
fn a_site_that_stops_for_good_takes_its_last_checkpoint_behind_a_closed_fence() {
    let mut bench = Bench::new();
    bench.copies.clear();
    bench.step(0, Input::Stopping);
    assert!(bench.machines[0].0.has_last_copies());
    assert_eq!(bench.copies.iter().map(|fence| fence.unwrap().until).collect::<Vec<_>>(), [bench.now]);
    bench.run(4_000);
    assert_eq!(bench.lease_left(), Millis(0));
}

#[test]
fn a_rebooted_owner_whose_engine_does_not_start_is_taken_over() {
    let mut bench = Bench::new();
    bench.machines[0].0.set_awaits_engine(true);
    bench.run(20_000);
    assert_eq!(bench.outcome(), (site(1), true));
}

#[test]
fn a_former_standby_keeps_its_copy_until_the_next_reports_that_it_is_ready() {
    for doubt in [StandbyDoubt::Unreported, StandbyDoubt::Unready] {
        let mut bench = Bench::new();
        bench.replace_standby(doubt);
        bench.run(6_000);
        assert!(bench.mesh.state.keeps_checkpoint(&site(1), &container(1)), "{doubt:?}");
        bench.machines[0].0.set_standby_doubts(BTreeMap::new());
        bench.run(400);
        assert!(!bench.mesh.state.keeps_checkpoint(&site(1), &container(1)), "{doubt:?}");
    }
}

#[test]
fn the_newer_of_two_checkpoints_is_taken() {
    let mut bench = Bench::new();
    bench.replace_standby(StandbyDoubt::Unready);
    bench.cuts = BTreeSet::from([(0, 1), (0, 2), (0, 3)]);
    bench.run(16_000);
    assert_eq!(bench.outcome(), (site(2), true));
}

#[test]
fn the_last_copy_with_memory_outlasts_a_short_failure_of_its_site() {
    for (lasts, outcome) in [(10_000, (site(1), true)), (20_000, (site(0), false))] {
        let mut bench = Bench::new();
        bench.broken.insert(1);
        bench.reboot(0);
        bench.run(lasts);
        bench.broken.clear();
        bench.run(10_000);
        assert_eq!(bench.outcome(), outcome, "{lasts} ms");
    }
}

#[test]
fn a_restart_without_memory_waits_for_a_suspected_standby_but_not_for_ever() {
    for (away, outcome) in [(10_000, (site(1), true)), (20_000, (site(0), false))] {
        let mut bench = Bench::new();
        // The standby can be suspected because it owns another protected container.
        let (mesh, other) = (&mut bench.mesh, container(2));
        let protection = mesh.state.protected(&container(1)).map(|its| its.protection);
        mesh.say(1, Message::Register(register(2)));
        mesh.say(1, FailoverChange::Protect { container: other, protection }.into());
        let (needs, named) = (offer(2, 1, &[]).needs, List::first([site(2)]));
        mesh.say(1, FailoverChange::SeekStandby { container: other, needs, named }.into());
        let (round, bid) = (mesh.state.height(), StandbyBid { same_network: false, load: PerMille(0) });
        mesh.say(2, FailoverChange::StandbyBid { container: other, round, bid }.into());
        mesh.say(2, FailoverChange::Suspect { site: site(1) }.into());

        bench.cuts = BTreeSet::from([(0, 1), (1, 2), (1, 3)]);
        bench.reboot(0);
        bench.run(away);
        bench.cuts.clear();
        bench.run(5_000);
        assert_eq!(bench.outcome(), outcome, "{away} ms");
    }
}
