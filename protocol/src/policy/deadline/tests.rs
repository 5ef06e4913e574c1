//! The three cases by hand, and the policy's properties.

use alloc::vec;

use proptest::prelude::*;

use super::*;
use crate::delay::Curve;

/// 100 ms on a whole core, 1 s on a tenth.
const MODEL: DelayModel = DelayModel::new(Curve::Inverse { a_us: 100_000, b_us: 0 }, MilliCpu(100), MilliCpu(1_000));

fn request(deadline: u64) -> Request {
    let (deadline, priority) = (Millis(deadline), Priority::default());
    Request { model: MODEL, deadline, priority, most_cpu: MilliCpu(1_000), memory: Bytes(100), gpu: 0 }
}

/// Two cores and a threshold of 50 %.
fn edge(n: u8, round_trip: u64, cpu: u32, containers: &[Running]) -> Candidate {
    Candidate {
        site: id(n),
        is_cloud: false,
        round_trip: Millis(round_trip),
        cpu: Share { total: MilliCpu(2_000), used: MilliCpu(cpu), reserved: MilliCpu(0) },
        memory: Share { total: Bytes(10_000), used: Bytes(500), reserved: Bytes(0) },
        gpu: Share::default(),
        cpu_limit: PerMille(500),
        memory_limit: PerMille(500),
        may_start: true,
        containers: containers.to_vec(),
    }
}

fn cloud() -> Candidate {
    Candidate { is_cloud: true, ..edge(9, 100, 0, &[]) }
}

fn id(n: u8) -> SiteId {
    SiteId([n; 32])
}

fn container(n: u8) -> ContainerId {
    ContainerId([n; 16])
}

/// Of another service. Its requests take 400 ms and its move 500 ms, so it needs a deadline of 1 s for the cloud.
fn other(n: u8, deadline: u64) -> Running {
    Running {
        container: container(n),
        serves: false,
        cpu: MilliCpu(250),
        memory: Bytes(100),
        gpu: 0,
        backlog: Millis(0),
        priority: Priority::default(),
        deadline: Millis(deadline),
        delay: Millis(400),
        move_time: Some(Millis(500)),
    }
}

fn started(site: u8, cpu: u32, predicted: u64) -> Plan {
    Plan { site: id(site), reuse: None, cpu: MilliCpu(cpu), predicted: Millis(predicted) }
}

#[test]
fn case_1_takes_the_most_used_edge_site_that_meets_the_deadline() {
    // Site 3 has no room for 0.25 CPUs, and site 4 is so far away that it would need 0.5.
    let sites = [edge(1, 0, 100, &[]), edge(2, 10, 600, &[]), edge(3, 10, 800, &[]), edge(4, 300, 700, &[]), cloud()];
    assert_eq!(decide(&request(500), &sites), Decision::Edge(started(2, 250, 410)));
    assert_eq!(plan(&request(500), &sites[3]), Err(Unfit::Cpu(MilliCpu(500))));
}

#[test]
fn case_3_moves_the_most_tolerant_container_to_the_cloud() {
    let sites = [edge(1, 0, 900, &[other(1, 2_000), other(2, 450)]), edge(2, 10, 800, &[other(3, 5_000)]), cloud()];
    let displaces = |plan, victim| Decision::Displace { plan, victim: container(victim), cloud: id(9) };
    assert_eq!(decide(&request(420), &sites), displaces(started(2, 250, 410), 3));
    let just_in_time = [edge(1, 0, 900, &[other(1, 1_000)]), cloud()];
    assert_eq!(decide(&request(420), &just_in_time), displaces(started(1, 250, 400), 1));
}

#[test]
fn case_2_sends_the_request_to_the_cloud_if_no_container_can_move() {
    for (what, victim) in [
        ("late by the round trip and the move", other(1, 999)),
        ("of a higher priority", Running { priority: Priority(6), ..other(1, 5_000) }),
        ("unable to move", Running { move_time: None, ..other(1, 5_000) }),
        ("too small to make room", Running { cpu: MilliCpu(100), ..other(1, 5_000) }),
        ("too large for the cloud", Running { memory: Bytes(4_600), ..other(1, 5_000) }),
        ("no more tolerant", Running { delay: Millis(1), move_time: Some(Millis(1)), ..other(1, 420) }),
    ] {
        // The round trip costs CPU: 0.35 in place of 0.25.
        let decision = decide(&request(420), &[edge(1, 0, 900, &[victim]), cloud()]);
        assert_eq!(decision, Decision::Cloud(started(9, 350, 386)), "{what}");
    }
}

#[test]
fn a_refusal_says_whether_time_or_room_is_short() {
    let sites = [edge(1, 5, 900, &[]), cloud()];
    assert_eq!(decide(&request(150), &sites), Decision::Refused(Refusal::NoRoom));
    assert_eq!(decide(&request(104), &sites), Decision::Refused(Refusal::TooTight(Millis(105))));
    assert_eq!(decide(&request(500), &[]), Decision::Refused(Refusal::NoRoom));
}

#[test]
fn a_container_is_reused_until_its_backlog_would_make_the_request_late() {
    let with = |backlog| {
        let running = Running { serves: true, backlog: Millis(backlog), ..other(1, 500) };
        decide(&request(500), &[edge(1, 0, 250, &[running]), edge(2, 0, 600, &[])])
    };
    assert_eq!(with(100), Decision::Edge(Plan { reuse: Some(container(1)), ..started(1, 250, 500) }));
    assert_eq!(with(101), Decision::Edge(started(2, 200, 500)));
}

#[test]
fn a_neighbour_serves_for_a_site_that_is_short_of_memory() {
    let containers = [Running { serves: true, ..other(1, 5_000) }];
    for (used, containers) in [(5_100, &containers[..]), (4_950, &[other(1, 5_000)][..])] {
        let mut short = edge(1, 0, 600, containers);
        short.memory.used = Bytes(used);
        assert_eq!(decide(&request(500), &[short, edge(2, 10, 0, &[]), cloud()]), Decision::Edge(started(2, 250, 410)));
    }
}

fn running() -> impl Strategy<Value = Running> {
    let limits = (50..600_u32, 0..2_000_u64, 0..2_u16);
    let times = (0..300_u64, 100..3_000_u64, 0..600_u64, prop::option::weighted(0.9, 0..500_u64));
    (prop::bool::weighted(0.2), limits, 3..7_u8, times).prop_map(
        |(serves, (cpu, memory, gpu), priority, (backlog, deadline, delay, move_time))| Running {
            container: container(0),
            serves,
            cpu: MilliCpu(cpu),
            memory: Bytes(memory),
            gpu,
            backlog: Millis(backlog),
            priority: Priority(priority),
            deadline: Millis(deadline),
            delay: Millis(delay),
            move_time: move_time.map(Millis),
        },
    )
}

fn meshes() -> impl Strategy<Value = Vec<Candidate>> {
    let used = (0..900_u32, 0..4_000_u64, 0..2_u16);
    let site = (any::<bool>(), 0..150_u64, used, prop::bool::weighted(0.9), prop::collection::vec(running(), 0..4));
    prop::collection::vec(site, 0..6).prop_map(|sites| {
        let build =
            |(n, (is_cloud, round_trip, (cpu, memory, gpu), may_start, containers)): (u8, (_, _, _, _, Vec<_>))| {
                let mut site = Candidate { is_cloud, may_start, ..edge(n, round_trip, cpu, &containers) };
                (site.memory.used, site.gpu.total) = (Bytes(memory), gpu);
                for (index, running) in (0..).zip(&mut site.containers) {
                    running.container = container(n * 8 + index);
                    site.cpu.reserved.0 += running.cpu.0;
                    site.memory.reserved.0 += running.memory.0;
                    site.gpu.total += running.gpu;
                    site.gpu.used += running.gpu;
                }
                site
            };
        (0..).zip(sites).map(build).collect()
    })
}

fn requests() -> impl Strategy<Value = Request> {
    (50..1_200_u64, 100..1_200_u32, prop::bool::weighted(0.2)).prop_map(|(deadline, quota, gpu)| Request {
        most_cpu: MilliCpu(quota),
        gpu: gpu.into(),
        ..request(deadline)
    })
}

/// Whether a site stays within its thresholds of 50 % after a change of its CPU, memory and GPUs.
fn holds(site: &Candidate, add: (u32, u64, u16), remove: (u32, u64, u16)) -> bool {
    site.cpu.used.0 + site.cpu.reserved.0 + add.0 - remove.0 <= 1_000
        && site.memory.used.0 + site.memory.reserved.0 + add.1 - remove.1 <= 5_000
        && site.gpu.used + add.2 - remove.2 <= site.gpu.total
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn no_site_is_overcommitted_or_unfit_and_no_deadline_is_missed(request in requests(), sites in meshes()) {
        let site = |id| sites.iter().find(|site| site.site == id).expect("a known site");
        let running = |at, id| site(at).containers.iter().find(|running| running.container == id).expect("a container there");
        let decision = decide(&request, &sites);
        let (chosen, freed) = match decision {
            Decision::Edge(plan) | Decision::Cloud(plan) => (plan, (0, 0, 0)),
            Decision::Displace { plan, victim, cloud } => {
                let (victim, cloud) = (running(plan.site, victim), site(cloud));
                let needs = (victim.cpu.0, victim.memory.0, victim.gpu);
                prop_assert!(cloud.is_cloud && holds(cloud, needs, (0, 0, 0)) && victim.priority <= request.priority);
                let moved = victim.delay.0 + cloud.round_trip.0 + victim.move_time.expect("it can move").0;
                prop_assert!(moved <= victim.deadline.0);
                (plan, needs)
            }
            Decision::Refused(_) => {
                prop_assert!(sites.iter().all(|site| plan(&request, site).is_err()));
                return Ok(());
            }
        };
        let at = site(chosen.site);
        prop_assert_eq!(at.is_cloud, matches!(decision, Decision::Cloud(_)));
        let backlog = if let Some(id) = chosen.reuse {
            prop_assert!(running(at.site, id).serves && running(at.site, id).cpu == chosen.cpu);
            running(at.site, id).backlog.0
        } else {
            prop_assert!(at.may_start && chosen.cpu <= request.most_cpu);
            prop_assert!(holds(at, (chosen.cpu.0, request.memory.0, request.gpu), freed));
            0
        };
        prop_assert_eq!(chosen.predicted.0, at.round_trip.0 + backlog + MODEL.delay(chosen.cpu).0);
        prop_assert!(chosen.predicted <= request.deadline);
        let edge_serves = sites.iter().any(|site| !site.is_cloud && plan(&request, site).is_ok());
        prop_assert_eq!(edge_serves, matches!(decision, Decision::Edge(_)));
    }

    #[test]
    fn the_order_of_sites_and_containers_does_not_matter(request in requests(), sites in meshes()) {
        let mut reversed = vec![];
        for mut site in sites.iter().rev().cloned() {
            site.containers.reverse();
            reversed.push(site);
        }
        prop_assert_eq!(decide(&request, &sites), decide(&request, &reversed));
    }
}
