//! A validator that lost its disk follows, and votes only where it cannot have voted before.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::harness::Chance;
use crate::testing::done;

/// Submits records on a faulty network, while validators lose their disks one after another and restart with empty ones.
fn losses(seed: u64, told: bool) -> (Mesh, Network) {
    let (mut mesh, mut network) = network(4, Weather { crashes: 10, ..Weather::FOUL }, seed);
    let mut chance = Chance::new(seed);
    for n in 2..12 {
        submit(&mut mesh, &mut network, n);
        network.run(Millis(chance.below(60)));
        if n % 4 == 0 {
            let site = usize::try_from(chance.below(4)).expect("small");
            network.lose_disk(site, told);
            network.run(Millis(chance.below(20)));
            network.start(site);
        }
    }
    network.run(Millis(3000));
    (mesh, network)
}

/// A replica that has seen its clock, by which it judges the time of its last block.
pub(super) fn started(mesh: &Mesh, config: Config) -> Replica {
    let mut replica = Replica::new(config, mesh.state.clone(), &[]).expect("an empty log");
    replica.step(mesh.now, Input::Start);
    replica
}

#[test]
fn validators_that_lost_their_disks_never_contradict_what_they_said() {
    for seed in 200..240 {
        // The test network asserts that no validator equivocates.
        losses(seed, true);
    }
}

#[test]
fn those_who_are_not_told_of_the_loss_do() {
    let contradicts = |seed| catch_unwind(AssertUnwindSafe(|| drop(losses(seed, false)))).is_err();
    assert!((200..240).any(contradicts), "the losses above are a test of little");
}

#[test]
fn it_follows_and_votes_again_after_the_first_block_that_was_built_without_it() {
    for lost in 0..4 {
        let (mut mesh, mut network) = network(4, Weather::FAIR, 9);
        let others = |network: &Network, count| (0..4).filter(|n| *n != lost).all(|n| containers(network, n) == count);
        let mut n = 1;
        let mut next = |mesh: &mut Mesh, network: &mut Network, count: usize| {
            n += 1;
            if usize::from(n % 4) == lost {
                n += 1;
            }
            submit(mesh, network, n);
            assert!(network.run_until(Millis(20_000), |network| others(network, count)), "site {lost}, {count}");
        };
        next(&mut mesh, &mut network, 1);
        network.lose_disk(lost, true);
        network.start(lost);
        // Wait for more than twice the clock bound, so that later blocks were provably built after the loss.
        network.run(Millis(2 * mesh.genesis.clock_bound_ms + 100));
        assert_eq!(network.height(lost), Height(1), "it has fetched what there is");
        next(&mut mesh, &mut network, 2);
        assert!(network.run_until(Millis(20_000), |network| network.height(lost) == Height(2)), "it hears the votes");
        assert!(!network.has_signed(lost, Height(2)), "site {lost}");
        next(&mut mesh, &mut network, 3);
        assert!(network.run_until(Millis(20_000), |network| network.height(lost) == Height(3)));
        assert!(network.has_signed(lost, Height(3)), "site {lost}");
    }
}

#[test]
fn without_its_vote_nothing_is_decided_rather_than_something_twice() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 10);
    network.crash(0);
    network.lose_disk(1, true);
    network.start(1);
    submit(&mut mesh, &mut network, 2);
    assert!(!network.run_until(Millis(20_000), |network| (1..4).any(|n| containers(network, n) > 0)));
    assert!(!network.has_signed(1, Height(1)));
    network.start(0);
    assert!(network.run_until(Millis(60_000), |network| all_know(network, 0..4, 1)), "with the fourth it goes on");
}

#[test]
fn only_a_validator_abstains_and_only_for_as_long_as_it_must() {
    let mut mesh = Mesh::new();
    let bound = mesh.genesis.clock_bound_ms;
    let abstains = |mesh: &Mesh, by: u8, forgot: u64| {
        let config = Config { forgot: Some(Time(forgot)), ..Config::new(key(by)) };
        started(mesh, config).abstains()
    };
    let founded = mesh.genesis.founded.0;
    assert!(abstains(&mesh, 0, founded) && !abstains(&mesh, 4, founded), "a member has no vote to withhold");
    mesh.say(0, Message::Register(register(1)));
    let time = mesh.state.time().0;
    assert!(abstains(&mesh, 0, time - 2 * bound) && !abstains(&mesh, 0, time - 2 * bound - 1));
    assert!(abstains(&mesh, 0, u64::MAX));
}

#[test]
fn a_block_that_was_dated_in_the_future_never_ends_the_abstention() {
    let mut mesh = Mesh::new();
    let forgot = mesh.now.after(Millis(1_000));
    let later = |ms| forgot.after(Millis(ms));
    let mut replica =
        Replica::new(Config { forgot: Some(forgot), ..Config::new(key(1)) }, mesh.state.clone(), &[]).unwrap();
    for (n, dated, now, abstains) in [
        (1, Some(600_000), 1_000, true),
        (2, None, 600_000, true),
        (3, None, 700_000, true),
        (4, Some(700_000), 700_000, false),
        (5, Some(86_400_000), 700_100, false),
    ] {
        let block = dated.map(|dated| {
            mesh.now = later(dated);
            mesh.say(0, Message::Register(register(n)));
            LedgerMessage::Blocks(List::first(mesh.chain.last().cloned()))
        });
        replica.step(later(now), block.map_or(Input::Tick, |message| Input::Message { from: site(0), message }));
        assert_eq!((replica.state().height(), replica.abstains()), (mesh.state.height(), abstains), "step {n}");
    }
}

#[test]
fn a_boot_with_the_clock_in_1970_prolongs_the_abstention_only_until_the_clock_is_set() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let config = Config { forgot: Some(mesh.genesis.founded), ..Config::new(key(1)) };
    let mut replica = Replica::new(config, mesh.state.clone(), &[]).unwrap();
    for (now, input, abstains) in [(Time(0), Input::Start, true), (mesh.now, Input::Tick, false)] {
        replica.step(now, input);
        assert_eq!(replica.abstains(), abstains, "at {now}");
    }
}

#[test]
fn validators_that_may_have_lost_their_ledgers_too_confirm_neither_the_genesis_nor_a_height_below_another_sites() {
    let mut mesh = Mesh::new();
    let lost = |mesh: &Mesh, further: Option<u8>| {
        let mut replica = started(mesh, Config { forgot: Some(mesh.now), ..Config::new(key(1)) });
        let (own, tip, mut effects) = (mesh.state.height(), mesh.state.tip(), Vec::new());
        for (from, height) in further.map(|from| (from, own.next())).into_iter().chain([(0, own), (2, own), (3, own)]) {
            let message = LedgerMessage::Status { height, tip };
            effects.extend(replica.step(mesh.now, Input::Message { from: site(from), message }));
        }
        (replica, effects)
    };
    assert!(!lost(&mesh, None).0.has_its_past(), "at the genesis");
    mesh.say(0, Message::Register(register(1)));
    assert!(lost(&mesh, None).0.has_its_past());
    let (mut replica, mut effects) = lost(&mesh, Some(4));
    assert!(!replica.has_its_past(), "a member is further");
    for seconds in 1..60 {
        for effect in std::mem::take(&mut effects) {
            if let Effect::SetTimer { token, .. } = effect {
                effects.extend(replica.step(mesh.now.after(Millis(seconds * 1000)), Input::Timer(token)));
            }
        }
    }
    assert!(replica.has_its_past(), "a claim without blocks does not hold the site for good");
}

#[test]
fn a_site_that_lost_its_ledger_knows_what_it_acted_on_by_a_later_block_or_by_what_enough_others_say() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let (height, tip, bound) = (mesh.state.height(), mesh.state.tip(), mesh.genesis.clock_bound_ms);
    let lost = |forgot: Option<Time>| {
        let config = Config { forgot, ..Config::new(key(1)) };
        started(&mesh, config)
    };
    assert!(lost(None).is_current(), "it has lost nothing");
    let time = mesh.state.time().0;
    assert!(lost(Some(Time(time - 2 * bound - 1))).is_current(), "the last block was built later");
    let mut replica = lost(Some(Time(time - 2 * bound)));
    let mut says = |from: u8, height: Height| {
        let message = LedgerMessage::Status { height, tip };
        replica.step(mesh.now, Input::Message { from: site(from), message });
        replica.is_current()
    };
    assert!(!says(0, height) && !says(2, height) && !says(2, height), "a third one may know more");
    assert!(!says(4, height), "who has no vote vouches for nothing");
    assert!(!says(3, height.next()), "one is further");
    let mut replica = lost(Some(Time(time)));
    let mut hears = |input: Input| {
        replica.step(mesh.now, input);
        replica.is_current()
    };
    for from in [0, 2, 3] {
        let message = LedgerMessage::Status { height, tip };
        assert_eq!(hears(Input::Message { from: site(from), message }), from == 3, "all that there are");
    }
    assert!(!hears(Input::Disconnected(site(3))), "what it said before is of no use now");
}

#[test]
fn a_block_whose_time_was_set_back_later_does_not_end_the_loss_when_that_time_has_come() {
    let mut mesh = Mesh::founded_at(4);
    let (right, hour) = (mesh.now, Millis(3_600_000));
    let config = Config { forgot: Some(right.after(Millis(60_000))), ..Config::new(key(1)) };
    let mut replica = started(&mesh, config);
    mesh.now = right.after(hour);
    mesh.say(0, Message::Register(register(1)));
    let (later, postdated) = (mesh.now.after(hour), LedgerMessage::Blocks(List::first(mesh.chain.last().cloned())));
    mesh.now = right;
    mesh.agree(godwit_protocol::record::amendment::MeshChange::SetTimeBack);
    let status = LedgerMessage::Status { height: mesh.state.height(), tip: mesh.state.tip() };
    let hears = |message| Input::Message { from: site(0), message };
    for input in [Input::Connected(site(0)), hears(status), hears(postdated), Input::Disconnected(site(0)), Input::Tick]
    {
        replica.step(later, input);
    }
    assert_eq!((replica.state().height(), replica.has_forgotten()), (Height(1), true));
}

#[test]
fn a_site_that_is_taking_a_container_over_asks_the_others_whether_it_still_is() {
    let mut mesh = Mesh::new();
    let offer = mesh.received(1);
    let (height, tip) = (mesh.state.height(), mesh.state.tip());
    let restarted =
        |mesh: &Mesh, by: u8| Replica::new(Config::new(key(by)), mesh.state.clone(), &[]).expect("an empty log");
    assert!(restarted(&mesh, 0).is_current() && restarted(&mesh, 2).is_current(), "they take nothing over");
    let mut replica = restarted(&mesh, 1);
    let mut says = |from: u8, height: Height| {
        let message = LedgerMessage::Status { height, tip };
        replica.step(mesh.now, Input::Message { from: site(from), message });
        replica.is_current()
    };
    assert!(!says(0, height), "he may lie, and the other two may have decided with him");
    assert!(!says(2, height.next()), "one is further");
    assert!(says(3, height), "without these two nothing was decided");
    mesh.say(1, done(offer));
    assert!(restarted(&mesh, 1).is_current(), "nobody can take it back any more");
}

#[test]
fn whose_word_of_how_far_it_is_was_lost_is_asked() {
    let mut mesh = Mesh::new();
    mesh.received(1);
    let mut replica = Replica::new(Config::new(key(1)), mesh.state.clone(), &[]).expect("an empty log");
    // The peers only answer requests, and send no status of their own.
    let mut hears = |now: &mut Time, inputs: Vec<Input>, answers: bool| {
        let mut inputs = VecDeque::from(inputs);
        for _ in 0..50 {
            let Some(input) = inputs.pop_front() else { break };
            *now = now.after(Millis(100));
            inputs.extend(replica.step(*now, input).into_iter().filter_map(|effect| match effect {
                Effect::SetTimer { token, .. } => Some(Input::Timer(token)),
                Effect::Send { to, message: LedgerMessage::Fetch { .. } } if answers => {
                    Some(Input::Message { from: to, message: LedgerMessage::Blocks(List::default()) })
                }
                _ => None,
            }));
        }
        replica.is_current()
    };
    let mut now = mesh.now;
    let connected = [0, 2, 3].map(|n| Input::Connected(site(n)));
    assert!(!hears(&mut now, connected.into(), false), "the questions are lost, too");
    mesh.say(0, Message::Register(register(2)));
    let block = LedgerMessage::Blocks(List::first(mesh.chain.last().cloned()));
    assert!(hears(&mut now, vec![Input::Message { from: site(0), message: block }], true), "it asks again");
}
