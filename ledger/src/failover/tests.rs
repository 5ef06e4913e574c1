//! Four validators' state machines on one ledger, whose links a test cuts. Site 0 owns a container, and site 1 is its standby.

use std::collections::{BTreeSet, VecDeque};

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::Platform;
use godwit_protocol::site::Config;
use godwit_protocol::{Address, Message};

use super::*;
use crate::testing::failover::{checkpoint, protected_at};
use crate::testing::{Mesh, container, key, site};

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
}

impl Bench {
    fn new() -> Self {
        let mesh = protected_at(3);
        let now = Now { wall: mesh.now, uptime: Time(1_000_000) };
        let machine = |n: u8| {
            let copies = (n == 1).then(|| checkpoint(&mesh, 0)).into_iter().collect();
            (Failover::new(key(n), now, 0, &mesh.state, Stored { copies, ..Stored::default() }), idle_site(n))
        };
        let machines = (0..4).map(machine).collect();
        let (cuts, unsent, fence, copies) = Default::default();
        let mut bench = Self { mesh, machines, now, cuts, unsent, fence, copies };
        bench.run(10_000);
        bench
    }

    fn reaches(&self, from: u8, to: u8) -> bool {
        !self.cuts.contains(&(from.min(to), from.max(to)))
    }

    fn step(&mut self, at: u8, input: Input) {
        let mut queue = VecDeque::from([(at, input)]);
        while let Some((at, input)) = queue.pop_front() {
            let (machine, brain) = &mut self.machines[usize::from(at)];
            for effect in machine.step(self.now, &self.mesh.state, brain, input) {
                match effect {
                    Effect::Send(to, message) => {
                        let to = (0..4).find(|n| site(*n) == to && self.reaches(at, *n));
                        queue.extend(to.map(|to| (to, Input::Message(site(at), message))));
                    }
                    Effect::Append(change) => self.unsent.push((at, change.into())),
                    Effect::Fence(id, epoch, lease) if at == 0 => {
                        self.fence = Some(lease);
                        queue.push_back((at, Input::Fenced(id, epoch, lease)));
                    }
                    Effect::Copy(order) => {
                        self.copies.push(self.fence);
                        queue.push_back((at, Input::Copied(order.container, Copied::Stored)));
                    }
                    _ => {}
                }
            }
        }
    }

    /// A record is committed if its author reaches a site that reaches a quorum.
    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK.0 {
            self.now = self.now.after(TICK);
            (0..4).for_each(|at| self.step(at, Input::Tick));
            for (by, message) in std::mem::take(&mut self.unsent) {
                let has_quorum = |at: u8| (0..4).filter(|to| self.reaches(at, *to)).count() >= 3;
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
