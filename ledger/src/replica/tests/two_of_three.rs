//! Three validators of one operator survive the loss of one, in a mesh that was founded at rules 4.

use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::seats::Seating;

use super::*;
use crate::light::validator_chain::Validators;
use crate::testing::seats::{OURS, TRIOS};

fn network_of(mesh: &Mesh, weather: Weather, seed: u64) -> Network {
    Network::continuing(&mesh.state, &mesh.chain, (0..4).map(key).collect(), weather, seed)
}

#[test]
fn two_of_three_commit_unless_the_genesis_is_old_or_the_operators_are_several() {
    for (rules, operators, two_decide) in TRIOS {
        for dead in 0..3 {
            let mut mesh = Mesh::trio(rules, operators);
            let mut network = network_of(&mesh, Weather::FAIR, 1);
            network.crash(dead);
            submit(&mut mesh, &mut network, 3);
            let is_known = |network: &Network| (0..4).all(|site| site == dead || containers(network, site) == 1);
            assert_eq!(network.run_until(Millis(20_000), is_known), two_decide, "{rules}, {operators:?}, {dead}");
            network.start(dead);
            assert!(network.run_until(Millis(30_000), |network| all_know(network, 0..4, 1)), "all three decide");
        }
    }
}

#[test]
fn approvals_certificates_and_light_clients_count_as_consensus_does() {
    for (rules, operators, two_decide) in TRIOS {
        for (signers, is_enough) in [(&[0][..], false), (&[0, 2], two_decide), (&[0, 1, 2], true)] {
            let mut mesh = Mesh::trio(rules, operators);
            let approved = mesh.sign(0, mesh.amendment(MeshChange::SetTimeBack, signers));
            let approved = mesh.state.check(&approved, mesh.now).is_ok();
            let (before, light) = (mesh.state.clone(), mesh.lineage().follow(&mesh.versioned()).unwrap());
            mesh.signers = signers.to_vec();
            mesh.say(0, Message::Register(register(1)));
            let last = mesh.chain.last().unwrap().clone();
            let accepts = |validators: Validators| validators.check(&last.block.header, &last.certificate).is_ok();
            let audited =
                crate::audit::Auditor::since(before.clone()).run([Ok::<_, std::io::Error>(last.clone())], &mut |_| ());
            let mut follower = Replica::new(Config::new(key(3)), before.clone(), &[]).unwrap();
            hear(&mesh, &mut follower, LedgerMessage::Blocks(List::first([last.clone()])));
            let follows = follower.state().height() == mesh.state.height();
            let all = [approved, accepts(light), accepts(Validators::of(&before)), audited.is_ok(), follows];
            assert_eq!(all, [is_enough; 5], "rules {rules}, {operators:?}, {signers:?}");
        }
    }
}

#[test]
fn two_validators_of_an_old_genesis_cannot_claim_the_lower_quorum_in_a_header() {
    let mut mesh = Mesh::trio(3, [OURS; 3]);
    let light = Validators::of(&mesh.state);
    mesh.say(0, Message::Register(register(1)));
    let mut block = mesh.chain.last().unwrap().block.clone();
    block.header.validators = crate::quorum::Quorum::two_thirds(3).hash(mesh.state.validators());
    assert!(light.check(&block.header, &mesh.certify(&block, &[0, 1])).is_err());
}

#[test]
fn one_of_three_decides_nothing_and_the_other_two_go_on() {
    let mut mesh = Mesh::trio(4, [OURS; 3]);
    let mut network = network_of(&mesh, Weather::FAIR, 2);
    network.cut(0);
    submit(&mut mesh, &mut network, 4);
    submit(&mut mesh, &mut network, 5);
    network.run(Millis(20_000));
    assert_eq!([0, 1, 2].map(|site| containers(&network, site)), [0, 1, 1]);
}

#[test]
fn running_replicas_change_their_count_with_the_block_that_seats_three() {
    let mut mesh = Mesh::operated(4, &[OURS; 4]);
    let mut network = network_of(&mesh, Weather::FAIR, 3);
    let seating = Seating { seated: List::first([site(1), site(2)]), unseated: List::default() };
    let record = mesh.sign(0, mesh.amendment(MeshChange::Seats(seating), &[0]));
    network.submit(0, record);
    assert!(network.run_until(Millis(5_000), |network| (0..4).all(|site| network.state(site).validators().len() == 3)));
    network.crash(0);
    submit(&mut mesh, &mut network, 3);
    assert!(network.run_until(Millis(20_000), |network| all_know(network, 1..4, 1)));
}

#[test]
fn crashes_and_lost_disks_among_three_neither_fork_nor_contradict() {
    for seed in 300..312 {
        let mut mesh = Mesh::trio(4, [OURS; 3]);
        let mut network = network_of(&mesh, Weather { crashes: 20, ..Weather::FOUL }, seed);
        for n in 2..12 {
            submit(&mut mesh, &mut network, n);
            network.run(Millis(60));
            if n == 6 {
                let site = usize::try_from(seed % 3).unwrap();
                network.lose_disk(site, true);
                network.start(site);
            }
        }
        network.clear_up();
        network.run(Millis(1_000));
        // A new record shows a follower the blocks whose announcements were lost.
        (2..13).for_each(|n| submit(&mut mesh, &mut network, n));
        network.run_until(Millis(60_000), |network| all_know(network, 0..4, 11));
        assert_eq!([0, 1, 2, 3].map(|site| containers(&network, site)), [11; 4], "seed {seed}");
    }
}

#[test]
fn validators_whose_block_time_is_a_day_ahead_set_it_back_and_go_on() {
    let mut mesh = Mesh::trio(4, [OURS; 3]);
    let now = mesh.now;
    mesh.now = now.after(Millis(86_400_000));
    mesh.say(0, Message::Register(register(1)));
    mesh.now = now;
    let mut replicas: Vec<_> = (0..2).map(|n| forgetting::started(&mesh, Config::new(key(n)))).collect();
    let mut inputs = std::collections::VecDeque::new();
    let back = mesh.sign(0, mesh.amendment(MeshChange::SetTimeBack, &[0, 1]));
    inputs.extend([(0, Input::Submit(back.clone())), (1, Input::Record(back))]);
    // Site 2 is down. Timers fire when no message is under way.
    let mut timers = BTreeMap::new();
    let mut clock = now;
    while replicas.iter().any(|replica| replica.state().height() == mesh.state.height()) {
        let (at, input) = inputs.pop_front().unwrap_or_else(|| {
            let ((due, at, _), token) = timers.pop_first().expect("they go on");
            clock = clock.max(due);
            (at, Input::Timer(token))
        });
        assert!(clock.since(now) < Millis(30_000));
        let from = replicas[at].site();
        for effect in replicas[at].step(clock, input) {
            match effect {
                Effect::Broadcast(message) => inputs.push_back((1 - at, Input::Message { from, message })),
                Effect::SetTimer { token, after } => drop(timers.insert((clock.after(after), at, token), token)),
                _ => {}
            }
        }
    }
    assert!(replicas.iter().all(|replica| replica.state().time() <= clock));
}
