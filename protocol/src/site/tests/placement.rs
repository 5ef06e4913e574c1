//! The placement policies, through real sites and the real award. The threshold is 50 %, and a container takes 10 %.

use proptest::prelude::*;

use super::mesh::{CLOUD, Mesh, Spec, edge, member};
use super::*;
use crate::effect::Power;
use crate::policy::Policy;
use crate::policy::facts::{ImageVariants, RoundTrips, SiteClass};
use crate::policy::room::GpuUse;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;

const BALANCE: &[(&str, &str)] = &[("policy", "balance")];
const ECO: &[(&str, &str)] = &[("policy", "eco")];
const QUICK_ECO: &[(&str, &str)] = &[("policy", "eco"), ("eco.idle_ms", "5000")];

const fn far(base: u32) -> Spec {
    Spec { network: "far", ..edge(base) }
}

fn observe(mesh: &mut Mesh, at: usize, observation: Observation) {
    mesh.input(at, Input::Observed(observation));
}

#[test]
fn balance_fills_the_network_then_another_then_the_cloud() {
    let mut mesh = Mesh::new(BALANCE, &[edge(45), edge(38), far(35), CLOUD]);
    assert_eq!(mesh.deploy(A, 3).run(120).targets(), [B, C, D]);
}

#[test]
fn balance_sends_all_to_the_cloud_when_the_edge_is_red() {
    let mut mesh = Mesh::new(BALANCE, &[edge(45), edge(60), far(60), CLOUD]);
    assert_eq!(mesh.deploy(A, 3).run(120).targets(), [D, D, D]);
}

#[test]
fn eco_fills_the_most_used_site_first() {
    let mut mesh = Mesh::new(ECO, &[edge(45), member(10), member(20), CLOUD]);
    assert_eq!(mesh.deploy(A, 4).run(120).targets(), [C, C, C, B]);
}

#[test]
fn classic_ignores_classes_and_offers_one_container_at_a_time() {
    let mut mesh = Mesh::new(&[("policy", "classic")], &[edge(45), edge(38), far(35), CLOUD]);
    assert_eq!((mesh.deploy(A, 3).run(120).targets(), mesh.most_open), (vec![B, D, D], 1));
}

#[test]
fn eco_empties_light_sites_which_sleep_until_they_win() {
    let mut mesh = Mesh::new(QUICK_ECO, &[edge(0), member(1), member(2), CLOUD]);
    mesh.deploy(B, 1).deploy(C, 1).run(120);
    assert_eq!((mesh.asleep(), mesh.targets()), (vec![B, C], vec![A, A]), "no container moves twice");
    assert!(mesh.moves.iter().all(|(why, _)| matches!(why, OfferReason::Consolidate { .. })), "{:?}", mesh.moves);
    assert_eq!(mesh.sites[A].traits(&site(1)).map(|traits| traits.asleep), Some(true));

    mesh.specs[A].base = 45;
    mesh.run(10);
    assert_eq!(mesh.targets()[2..], [C, C], "a sleeper goes before the cloud, and an awake site before a sleeper");
    assert_eq!((mesh.asleep(), &mesh.power[2..]), (vec![B], &[(C, Power::Wake)][..]));
}

#[test]
fn eco_moves_nothing_from_a_site_that_it_cannot_empty() {
    let parameters = [("policy", "eco"), ("eco.idle_ms", "5000"), ("eco.light_percent", "25")];
    let mut mesh = Mesh::new(&parameters, &[edge(30), member(0), CLOUD]);
    assert_eq!(mesh.deploy(B, 2).run(120).targets(), []);
}

#[test]
fn a_source_wakes_a_suspended_sleeper_and_the_container_comes_back_to_it() {
    let mut mesh = Mesh::new(QUICK_ECO, &[edge(0), member(20), edge(45), edge(45), CLOUD]);
    assert_eq!(mesh.deploy(A, 1).run(30).asleep(), [B]);
    mesh.suspended.insert(B);
    mesh.run(20).specs[A].base = 45;
    mesh.run(10);
    assert_eq!((mesh.targets(), &mesh.power[1..]), (vec![4], &[(A, Power::WakePeer(site(1)))][..]));
    mesh.suspended.clear();
    mesh.commit(Event::Registered { owner: site(4), register: mesh.sites[4].containers[&id(1)].register.clone() });
    mesh.commit(Event::Received { offer: offer_id(0), attempt: 1, container: id(1), owner: site(4), epoch: Epoch(2) });
    assert_eq!(mesh.run(1).asleep(), [], "a gap in time shows that it was resumed");
    assert_eq!(mesh.run(60).targets(), [4, B]);
}

#[test]
fn a_sleeper_wakes_for_a_deployment_and_when_the_policy_changes() {
    let mut mesh = Mesh::new(QUICK_ECO, &[edge(0), member(0), member(0)]);
    assert_eq!(mesh.run(10).asleep(), [B, C]);
    assert_eq!(mesh.deploy(B, 1).run(1).asleep(), [C]);
    let unset = crate::parameters::Setting { key: Text::clipped("policy"), value: None };
    mesh.commit(Event::Amended { change: MeshChange::Parameters(List::first([unset])) });
    assert_eq!(mesh.run(10).asleep(), []);
}

#[test]
fn a_container_returns_from_the_cloud_only_with_a_margin_and_later_after_each_bounce() {
    let mut mesh = Mesh::new(&[], &[edge(45), edge(60), CLOUD]);
    assert_eq!(mesh.deploy(A, 1).run(40).targets(), [C]);
    mesh.specs[A].base = 38;
    assert_eq!(mesh.run(60).targets(), [C], "48 % is within the hysteresis");
    let mut stays = vec![];
    for _ in 0..3 {
        mesh.specs[A].base = 30;
        stays.push((0..300).take_while(|_| mesh.run(1).running[&id(1)] == C).count());
        assert_eq!(mesh.moves.last(), Some(&(OfferReason::Return, A)));
        mesh.specs[A].base = 45;
        assert!((0..60).any(|_| mesh.run(1).running[&id(1)] == C));
    }
    assert!(stays[0] < 5 && (58..=61).contains(&stays[1]) && (118..=121).contains(&stays[2]), "{stays:?}");
}

#[test]
fn an_operators_preference_wins_and_holds_under_every_policy() {
    for policy in Policy::ALL {
        let parameters = [("policy", policy.name()), ("eco.idle_ms", "5000")];
        let mut mesh = Mesh::new(&parameters, &[edge(0), edge(10), Spec { network: "far", ..member(0) }, CLOUD]);
        mesh.deploy(A, 2).deploy(D, 1).run(10);
        assert_eq!(mesh.migrate(1, Some(C)).migrate(2, Some(D)).run(70).targets(), [C, D], "{policy}");
    }
}

#[test]
fn a_moving_client_takes_its_container_along_under_every_policy() {
    for policy in Policy::ALL {
        let mut mesh =
            Mesh::new(&[("policy", policy.name()), ("eco.idle_ms", "5000")], &[edge(0), edge(10), member(30), CLOUD]);
        mesh.deploy(A, 1).run(31);
        let signals =
            List::first([(0, -100), (1, -80), (2, -60)].map(|(n, dbm)| Signal { site: site(n), dbm: Dbm(dbm) }));
        mesh.input(
            A,
            Input::Report(Signed::sign(&MESH, &client(), Report { sequence: 1, at: mesh.now, signals }).unwrap()),
        );
        assert_eq!(mesh.run(1).targets(), [C], "{policy}");
    }
}

#[test]
fn the_default_offers_several_containers_at_once_and_the_cloud_gets_only_the_rest() {
    let mut mesh = Mesh::new(&[], &[edge(45), edge(20), edge(28), far(35), CLOUD]);
    let mut targets = mesh.deploy(A, 7).run(120).targets();
    assert_eq!(targets.pop(), Some(4));
    targets.sort_unstable();
    assert_eq!((targets, mesh.most_open), (vec![B, B, B, C, C, D], 3));
}

#[test]
fn the_default_weighs_latency_warm_copies_and_availability_against_load() {
    let winner = |at, observation: Option<Observation>| {
        let mut mesh = Mesh::new(&[], &[edge(0), edge(10), edge(15)]);
        observation.into_iter().for_each(|observation| observe(&mut mesh, at, observation));
        mesh.deploy(A, 1).run(1).migrate(1, None).targets()
    };
    assert_eq!(winner(B, None), [B]);
    assert_eq!(winner(B, Some(Observation::RoundTrip { site: site(0), micros: 60_000 })), [C]);
    assert_eq!(winner(A, Some(Observation::RoundTrip { site: site(1), micros: 60_000 })), [C], "by gossip");
    assert_eq!(winner(B, Some(failing(1, 100_000))), [C], "by its own claim");
    assert_eq!(winner(A, Some(failing(1, 100_000))), [C], "by the source's log");
    assert_eq!(winner(C, Some(Observation::Warm(BTreeMap::from([(id(1), Bytes(1 << 20))])))), [C]);
}

#[test]
fn under_the_default_a_container_returns_to_the_site_that_it_had_to_leave() {
    let mut mesh = Mesh::new(&[], &[edge(60), edge(0), edge(20)]);
    assert_eq!(mesh.deploy(A, 1).run(120).targets(), [B]);
    mesh.specs[B].base = 60;
    assert_eq!(mesh.run(120).targets(), [B, C]);
    (mesh.specs[A].base, mesh.specs[B].base) = (30, 0);
    assert_eq!(mesh.run(300).targets(), [B, C, A]);
    assert_eq!(mesh.migrate(1, None).run(300).targets(), [B, C, A, B], "an operator's move is final");
}

/// The forecast that a site fails daily, and is down for this share of the time.
fn failing(number: u8, down_ppm: u32) -> Observation {
    Observation::Outlooks(BTreeMap::from([(site(number), crate::availability::Outlook { failures: 1_000, down_ppm })]))
}

#[test]
fn reliable_prefers_an_available_site_to_an_empty_one() {
    let mut mesh = Mesh::new(&[("policy", "reliable")], &[edge(0), edge(0), edge(30)]);
    observe(&mut mesh, A, failing(1, 5_000));
    assert_eq!(mesh.deploy(A, 1).run(1).migrate(1, None).targets(), [C]);
}

#[test]
fn reliable_empties_a_site_whose_forecast_falls_and_nothing_comes_back() {
    let mut mesh = Mesh::new(&[("policy", "reliable")], &[edge(0), edge(0), edge(10), CLOUD]);
    observe(&mut mesh, A, failing(0, 100));
    observe(&mut mesh, B, failing(1, 15_000));
    assert_eq!(mesh.deploy(A, 2).run(60).targets(), [0; 0], "a move costs more than it saves");
    observe(&mut mesh, A, failing(0, 20_000));
    assert_eq!(mesh.run(300).moves, [(OfferReason::Unreliable, C), (OfferReason::Unreliable, C)]);
}

#[test]
fn a_displaced_container_goes_to_the_cloud_and_returns_when_the_edge_has_room() {
    let mut mesh = Mesh::new(&[("policy", "deadline")], &[edge(38), CLOUD]);
    mesh.deploy(A, 1).run(1).input(A, Input::Displace(id(1)));
    assert_eq!(mesh.run(60).targets(), [B]);
    mesh.specs[A].base = 0;
    assert_eq!(mesh.run(60).targets(), [B, A]);
}

#[test]
fn a_site_announces_the_least_recent_round_trips_of_the_cloud_and_its_nearest_peers() {
    let mut mesh = Mesh::new(&[], &[&[edge(0); 20][..], &[CLOUD]].concat());
    mesh.run(1);
    for n in 1..=20 {
        for micros in [1, 9_000, 9_000, 9_000, 1_000 + u32::from(n), 9_000] {
            observe(&mut mesh, A, Observation::RoundTrip { site: site(n), micros });
        }
    }
    mesh.run(5);
    let announced: RoundTrips = mesh.sites[B].announced(mesh.now, &site(0)).unwrap().get().unwrap();
    assert_eq!([1, 15, 16, 20].map(|n| announced.to(&site(n))), [Some(1_001), Some(1_015), None, Some(1_020)]);
    assert_eq!(mesh.sites[B].round_trip_us(&site(2), &site(0)), Some(1_002));
}

#[test]
fn gpu_load_and_gpu_memory_cause_an_overload_and_rule_out_a_site() {
    let gpu = |compute: u32, memory: u64| GpuUse {
        compute: Share { total: MilliCpu(2_000), used: MilliCpu(compute), reserved: MilliCpu(0) },
        memory: Share { total: Bytes(2_000), used: Bytes(memory), reserved: Bytes(0) },
    };
    for (red, busy) in [(gpu(1_900, 0), gpu(900, 0)), (gpu(0, 1_900), gpu(0, 900))] {
        let mut mesh = Mesh::new(ECO, &[edge(0), edge(30), edge(0)]);
        mesh.gpus = (2, 1);
        [red, busy, gpu(0, 0)]
            .into_iter()
            .enumerate()
            .for_each(|(at, gpu)| observe(&mut mesh, at, Observation::Gpu(gpu)));
        mesh.deploy(A, 2);
        assert!((0..40).any(|_| !mesh.run(1).moves.is_empty()));
        assert!(matches!(mesh.moves[..], [(OfferReason::Overload { .. }, C)]), "{:?}", mesh.moves);
    }
}

#[test]
fn only_a_stateless_container_with_an_image_for_it_crosses_to_another_architecture() {
    let image = |n| Image { id: ImageId([n; 32]), reference: Text::default() };
    let variants = ImageVariants(List::first([(Text::clipped("aarch64"), image(7))]));
    let specs = [edge(0), Spec { architecture: "aarch64", ..edge(0) }, Spec { architecture: "riscv64", ..edge(0) }];
    let mut mesh = Mesh::new(&[], &specs);
    mesh.deploy_as(A, Kind::Stateless, Attributes::default());
    mesh.deploy_as(A, Kind::Stateful, Attributes::default().with(&variants));
    mesh.deploy_as(A, Kind::Stateless, Attributes::default().with(&variants));
    mesh.run(1).migrate(1, None).migrate(2, None).migrate(3, Some(C));
    assert_eq!(mesh.running.values().copied().collect::<Vec<_>>(), [A, A, B]);
    assert_eq!([A, B].map(|at| mesh.sites[at].image_of(&id(3))), [Some(image(9)), Some(image(7))]);
}

fn any_site() -> impl Strategy<Value = (Spec, usize)> {
    (0..60_u32, 0..8_u8, any::<bool>(), 0..5_usize).prop_map(|(base, kind, is_far, containers)| {
        let spec = match kind {
            0 => Spec { base, ..CLOUD },
            1 => Spec { architecture: "aarch64", ..edge(base) },
            2 | 3 => edge(base),
            _ => member(base),
        };
        (if is_far { Spec { network: "far", ..spec } } else { spec }, containers)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// The mesh itself checks at each arrival that the site stays within its threshold, and is awake.
    #[test]
    fn no_policy_overcommits_or_chooses_an_unfit_site_and_all_are_deterministic(
        policy in prop::sample::select(&Policy::ALL[..]),
        sites in prop::collection::vec(any_site(), 2..6),
    ) {
        let specs: Vec<Spec> = sites.iter().map(|(spec, _)| *spec).collect();
        let run = || {
            let mut mesh = Mesh::new(&[("policy", policy.name()), ("eco.idle_ms", "5000")], &specs);
            sites.iter().enumerate().for_each(|(at, (_, containers))| { mesh.deploy(at, *containers); });
            let before = mesh.running.clone();
            mesh.run(70);
            (before, mesh)
        };
        let ((before, mesh), (_, again)) = (run(), run());
        for (container, at) in &mesh.running {
            prop_assert_eq!(specs[*at].architecture, specs[before[container]].architecture);
        }
        for at in mesh.asleep() {
            prop_assert_eq!((policy, specs[at].role, specs[at].class), (Policy::Eco, Role::Member, SiteClass::Edge));
            prop_assert!(!mesh.running.values().any(|site| *site == at));
        }
        prop_assert_eq!((mesh.moves, mesh.running, mesh.power), (again.moves, again.running, again.power));
    }
}
