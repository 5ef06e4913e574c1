//! Tests of replicas in a seeded network. The network checks safety: agreement, no equivocation, and that signed
//! messages are on disk before they are sent. The tests add the liveness checks.

mod answers;
mod assembling;
mod evidence;

use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::{Change, Role};
use godwit_protocol::{Hash, MeshId, Message, Millis, Signature, Signed};

mod absence;
mod certified;
mod fetching;
mod forgetting;
mod recovering;
mod two_of_three;

use super::*;
use crate::block::{Vote, VoteKind};
use crate::harness::{Network, Weather};
use crate::refusal::Refusal;
use crate::rules::{self, BadBlock};
use crate::testing::{Mesh, container, key, member, offer, register, site};

/// A mesh of 4 validators, a member (4) and an observer (5), and the network of its first sites.
fn network(sites: u8, weather: Weather, seed: u64) -> (Mesh, Network) {
    let mesh = Mesh::new();
    let network = Network::new(&mesh.versioned(), (0..sites).map(key).collect(), weather, seed);
    (mesh, network)
}

/// The registration of a container by one of the first four sites in turn.
fn registration(mesh: &mut Mesh, network: &Network, n: u8) -> (usize, VerifiedRecord) {
    mesh.now = network.now();
    let by = n % 4;
    (usize::from(by), mesh.sign(by, Message::Register(register(n))))
}

fn submit(mesh: &mut Mesh, network: &mut Network, n: u8) {
    let (by, record) = registration(mesh, network, n);
    network.submit(by, record);
}

fn containers(network: &Network, site: usize) -> usize {
    network.state(site).containers().count()
}

/// Whether each of these sites has `count` containers in its state.
fn all_know(network: &Network, sites: std::ops::Range<usize>, count: usize) -> bool {
    sites.into_iter().all(|site| containers(network, site) == count)
}

#[test]
fn four_validators_decide_and_then_are_silent() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 1);
    network.run(Millis(1000));
    assert!(network.is_silent(), "nothing to decide, nothing said");
    for n in 2..12 {
        submit(&mut mesh, &mut network, n);
        assert!(network.run_until(Millis(1000), |network| all_know(network, 0..4, usize::from(n) - 1)));
    }
    assert!(network.run_until(Millis(2000), Network::is_silent), "no timer is left after the last block");
    let messages = network.messages;
    network.run(Millis(600_000));
    assert_eq!(network.messages, messages, "an idle mesh says nothing");
    assert!(network.chain(0).iter().all(|committed| committed.certificate.round == 0));
    assert!(network.chain(0).iter().all(|committed| !committed.block.records.is_empty()));
}

#[test]
fn a_block_takes_four_delays_from_the_submission_at_a_site_that_does_not_propose() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 1);
    let proposer = network.state(0).validators()[0];
    let n = (2..6).find(|n| site(n % 4) != proposer).expect("three do not propose");
    let began = network.now();
    submit(&mut mesh, &mut network, n);
    assert!(network.run_until(Millis(1000), |network| (0..4).any(|site| containers(network, site) == 1)));
    assert_eq!(network.now().since(began), Millis(4 * Weather::FAIR.delay.0));
}

#[test]
fn the_others_go_on_without_a_dead_validator_whichever_it_is() {
    for dead in 0..4 {
        let (mut mesh, mut network) = network(4, Weather::FAIR, 2);
        network.crash(dead);
        let alive: Vec<u8> = (2..10).filter(|n| usize::from(n % 4) != dead).collect();
        for (count, n) in (1..).zip(alive) {
            submit(&mut mesh, &mut network, n);
            let known =
                |network: &Network| (0..4).filter(|site| *site != dead).all(|site| containers(network, site) == count);
            assert!(network.run_until(Millis(10_000), known), "container {n} without site {dead}");
        }
    }
}

#[test]
fn without_a_quorum_nothing_is_decided_and_with_it_again_everything_is() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 3);
    network.cut(0);
    network.cut(1);
    submit(&mut mesh, &mut network, 2);
    assert!(!network.run_until(Millis(20_000), |network| (0..4).any(|site| containers(network, site) > 0)));
    network.heal(0);
    assert!(network.run_until(Millis(20_000), |network| all_know(network, 0..1, 1) && all_know(network, 2..4, 1)));
    network.heal(1);
    assert!(network.run_until(Millis(20_000), |network| all_know(network, 0..4, 1)), "the last one catches up");
}

#[test]
fn lost_doubled_and_reordered_messages_only_cost_time() {
    for seed in 0..8 {
        let (mut mesh, mut network) = network(4, Weather::FOUL, seed);
        for n in 2..12 {
            submit(&mut mesh, &mut network, n);
            network.run(Millis(40));
        }
        assert!(
            network.run_until(Millis(50_000), |network| (0..4).any(|site| containers(network, site) == 10)),
            "seed {seed}"
        );
        network.clear_up();
        assert!(network.run_until(Millis(30_000), |network| all_know(network, 0..4, 10)), "seed {seed}: all catch up");
        assert!(network.run_until(Millis(60_000), Network::is_silent), "seed {seed}: silent at the end");
        let misbehaved = network
            .sites
            .iter()
            .flat_map(|site| &site.offences)
            .find(|(_, what)| !matches!(what, Offence::Clock { .. }));
        assert_eq!(misbehaved, None, "seed {seed}: no correct site is blamed");
    }
}

#[test]
fn crashes_between_any_two_effects_neither_fork_nor_contradict_nor_halt() {
    let mut crashes = 0;
    for seed in 100..112 {
        let weather = Weather { crashes: 30, lost: 10, ..Weather::FOUL };
        let (mut mesh, mut network) = network(4, weather, seed);
        for n in 2..12 {
            submit(&mut mesh, &mut network, n);
            network.run(Millis(60));
        }
        network.run(Millis(3000));
        network.clear_up();
        network.run(Millis(1000));
        // Resubmit all records, as a host does after a restart. Those already committed are refused.
        for n in 2..12 {
            submit(&mut mesh, &mut network, n);
        }
        assert!(network.run_until(Millis(60_000), |network| all_know(network, 0..4, 10)), "seed {seed}");
        assert!(network.run_until(Millis(120_000), Network::is_silent), "seed {seed}: silent at the end");
        crashes += network.crashes;
    }
    assert!(crashes > 100, "{crashes} crashes are a test of little");
}

#[test]
fn one_seed_leads_to_one_history() {
    let run = |seed| {
        let weather = Weather { crashes: 20, ..Weather::FOUL };
        let (mut mesh, mut network) = network(5, weather, seed);
        for n in 2..8 {
            submit(&mut mesh, &mut network, n);
            network.run(Millis(100));
        }
        network.trace
    };
    assert_eq!(run(7), run(7));
    assert_ne!(run(7), run(8));
}

#[test]
fn members_and_late_sites_follow() {
    let (mut mesh, mut network) = network(6, Weather::FAIR, 4);
    network.cut(5);
    network.cut(3);
    // Commit more blocks than one answer holds.
    for n in (1..100).filter(|n| n % 4 != 3) {
        submit(&mut mesh, &mut network, n);
        let count = usize::from(n) - usize::from((n + 1) / 4);
        assert!(
            network
                .run_until(Millis(20_000), |network| all_know(network, 0..3, count) && containers(network, 4) == count),
            "{n}"
        );
    }
    assert_eq!((network.height(5).0, network.height(3).0), (0, 0));
    assert!(network.height(0).0 > MAX_BLOCKS as u64);
    network.heal(5);
    network.heal(3);
    let height = network.height(0);
    assert!(network.run_until(Millis(20_000), |network| (3..6).all(|site| network.height(site) == height)));
    assert!(network.run_until(Millis(10_000), Network::is_silent));
}

#[test]
fn a_member_without_a_vote_gets_its_record_committed() {
    let (mut mesh, mut network) = network(6, Weather::FAIR, 5);
    mesh.now = network.now();
    let record = mesh.sign(4, Message::Register(register(9)));
    network.submit(4, record);
    assert!(network.run_until(Millis(1000), |network| all_know(network, 0..6, 1)));
    assert!(network.run_until(Millis(5000), Network::is_silent));
}

#[test]
fn the_end_of_bidding_is_committed_by_a_block_without_records() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 6);
    submit(&mut mesh, &mut network, 4);
    assert!(network.run_until(Millis(1000), |network| all_know(network, 0..4, 1)));
    mesh.now = network.now();
    let record = mesh.sign(0, Message::Offer(offer(4, 1, &[])));
    network.submit(0, record);
    assert!(network.run_until(Millis(1000), |network| (0..4).all(|site| network.state(site).due().is_some())));
    let due = network.state(0).due().expect("bidding ends");
    assert!(network.run_until(Millis(10_000), |network| (0..4).all(|site| network.state(site).due().is_none())));
    let last = network.chain(0).last().expect("a block");
    assert!(last.block.records.is_empty());
    assert!(last.block.header.time >= due && last.block.header.time.since(due) < Millis(100));
    assert!(network.run_until(Millis(5000), Network::is_silent));
}

#[test]
fn a_site_whose_clock_is_decades_behind_waits_for_the_end_of_bidding_in_steps_that_hosts_can_time() {
    let mut mesh = Mesh::new();
    mesh.now = Time(1_800_000_000_000);
    mesh.offered(1);
    let mut replica = Replica::new(Config::new(key(0)), mesh.state.clone(), &[]).expect("an empty log");
    let timer = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::SetTimer { token, after } => Some((*token, *after)),
            _ => None,
        })
    };
    let mut now = Time(0);
    let mut effects = replica.step(now, Input::Start);
    for _ in 0..3 {
        let (token, after) = timer(&effects).expect("bidding ends some day");
        assert!(after < Millis(1 << 36), "{after}");
        now = now.after(after);
        effects = replica.step(now, Input::Timer(token));
    }
}

#[test]
fn an_offer_whose_client_is_ahead_is_committed_once_the_clocks_have_caught_up_though_nothing_else_happens() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 1);
    submit(&mut mesh, &mut network, 4); // Site 0 owns container 4.
    assert!(network.run_until(Millis(1000), |network| all_know(network, 0..4, 1)));
    assert!(network.run_until(Millis(5000), Network::is_silent));
    mesh.now = network.now();
    let ahead = mesh.now.after(Millis(mesh.genesis.clock_bound_ms + 500));
    let message = mesh.mobility(4, mesh.report(0, ahead, &[(1, -60)]));
    let record = mesh.sign(0, message);
    network.submit(0, record);
    let is_open = |network: &Network| (0..4).all(|site| network.state(site).offers().count() == 1);
    assert!(network.run_until(Millis(3000), is_open));
}

#[test]
fn a_height_that_lost_its_reason_stops_and_goes_on_with_the_next_record() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 7);
    let proposer = network.state(0).validators()[0];
    let other = (0..4).find(|n| site(*n) != proposer).expect("three do not propose");
    mesh.now = network.now();
    // The height's only record expires before its site can propose, and no other site has seen it.
    network.cut(usize::from(other));
    let record = mesh.sign_as(other, 900, network.now().after(Millis(5)), Message::Register(register(50)));
    network.submit(usize::from(other), record);
    network.run(Millis(20));
    network.heal(usize::from(other));
    assert!(network.run_until(Millis(120_000), Network::is_silent), "rounds without a reason end");
    assert_eq!(network.sites[usize::from(other)].refused.len(), 1, "the site was told");
    submit(&mut mesh, &mut network, 8);
    assert!(network.run_until(Millis(60_000), |network| all_know(network, 0..4, 1)));
    assert!(network.run_until(Millis(60_000), Network::is_silent));
}

#[test]
fn a_record_is_not_refused_because_it_has_expired_while_a_block_may_still_hold_it() {
    let is_final = |refusal: Refusal| NotAppended::from(refusal).is_final(Time(2));
    assert!(!is_final(Refusal::Expired { expires: Time(1), at: Time(2) }));
    assert!(is_final(Refusal::UnknownContainer(container(1))));
}

#[test]
fn a_site_whose_clock_is_far_behind_the_last_block_is_told_that_its_records_come_too_late() {
    let too_late = Refusal::Expired { expires: Time(30_002), at: Time(40_000) };
    assert!(NotAppended::from(too_late).is_final(Time(2)));
}

#[test]
fn a_validator_is_added_by_a_record_and_votes_from_the_next_height() {
    let (mut mesh, mut network) = network(5, Weather::FAIR, 8);
    mesh.now = network.now();
    let change = mesh.membership(0, Change::Put(member(4, Role::Validator)), &[0, 1, 2]);
    let record = mesh.sign(0, change);
    network.submit(0, record);
    assert!(network.run_until(Millis(5000), |network| (0..5).all(|site| network.state(site).validators().len() == 5)));
    for dead in [0, 1] {
        network.crash(dead);
        submit(&mut mesh, &mut network, 2 + 4 * u8::from(dead == 0));
        let alive = |network: &Network| (dead + 1..5).all(|site| containers(network, site) == dead + 1);
        assert_eq!(network.run_until(Millis(30_000), alive), dead == 0, "4 of 5 are a quorum, 3 are not");
    }
}

/// A single replica without a network. The test supplies the other validators' messages.
fn alone(by: u8) -> (Mesh, Replica) {
    let mesh = Mesh::new();
    let replica = Replica::new(Config::new(key(by)), mesh.state.clone(), &[]).expect("an empty log");
    (mesh, replica)
}

fn offences(effects: &[Effect]) -> Vec<Offence> {
    let of = |effect: &Effect| match effect {
        Effect::Misbehaved { what, .. } => Some(what.clone()),
        _ => None,
    };
    effects.iter().filter_map(of).collect()
}

fn hear(mesh: &Mesh, replica: &mut Replica, message: LedgerMessage) -> Vec<Effect> {
    replica.step(mesh.now, Input::Message { from: site(1), message })
}

fn vote(mesh: &Mesh, by: u8, of: &MeshId, height: u64) -> SignedVote {
    let vote = Vote { kind: VoteKind::Prevote, height: Height(height), round: 0, block: None, validator: site(by) };
    let _ = mesh;
    Signed::sign(of, &key(by), vote).expect("small").into_signed()
}

#[test]
fn forged_votes_are_refused_by_name_and_begin_nothing() {
    let (mesh, mut replica) = alone(0);
    let (own, other) = (mesh.state.mesh(), MeshId([9; 32]));
    let say = |vote| LedgerMessage::Vote { vote, eager: true };
    let forged = SignedVote { signature: Signature([7; 64]), ..vote(&mesh, 1, &own, 1) };
    for (message, want) in [
        (say(forged), Offence::ForgedVote),
        (say(vote(&mesh, 1, &other, 1)), Offence::ForgedVote),
        (say(vote(&mesh, 4, &own, 1)), Offence::NotAValidator(site(4))),
        (say(SignedVote { author: site(2), ..vote(&mesh, 1, &own, 1) }), Offence::NotAValidator(site(2))),
    ] {
        let effects = hear(&mesh, &mut replica, message);
        assert_eq!(offences(&effects), vec![want]);
        assert_eq!(effects.len(), 1, "nothing else happens: {effects:?}");
    }
    assert!(!hear(&mesh, &mut replica, say(vote(&mesh, 1, &own, 1))).is_empty(), "a true vote begins the height");
}

#[test]
fn false_certificates_are_refused_by_name() {
    let (mesh, mut replica) = alone(0);
    let block = Hash::of(b"block");
    let polka = Polka { height: Height(1), round: 0, block, signatures: List::first([(site(1), Signature([1; 64]))]) };
    let effects = hear(&mesh, &mut replica, LedgerMessage::Polka(polka));
    assert!(matches!(offences(&effects)[..], [Offence::BadPolka(_)]));
    let one = vote(&mesh, 1, &mesh.state.mesh(), 1);
    for skip in [false, true] {
        let rounds = Rounds { height: Height(1), round: 0, skip, votes: List::first([one.clone()]) };
        let effects = hear(&mesh, &mut replica, LedgerMessage::Rounds(rounds));
        assert!(matches!(offences(&effects)[..], [Offence::BadRounds(_)]));
    }
}

#[test]
fn blocks_are_believed_only_with_a_certificate_that_holds() {
    let (mut mesh, mut follower) = alone(4);
    mesh.say(0, Message::Register(register(1)));
    let honest = mesh.chain[0].clone();
    let two = Committed { certificate: mesh.certify(&honest.block, &[0, 1]), ..honest.clone() };
    let mut stranger = honest.clone();
    stranger.certificate = mesh.certify(&honest.block, &[0, 1, 4]);
    let mut bent = honest.clone();
    bent.block.header.state = Hash::of(b"another");
    bent.certificate = mesh.certify(&bent.block, &[0, 1, 2]);
    for false_block in [two, stranger, bent] {
        let effects = hear(&mesh, &mut follower, LedgerMessage::Blocks(List::first([false_block])));
        assert!(matches!(offences(&effects)[..], [Offence::BadCertificate { .. } | Offence::BadCommitted { .. }]));
        assert_eq!(follower.state().height(), Height(0));
    }
    let effects = hear(&mesh, &mut follower, LedgerMessage::Blocks(List::first([honest])));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Commit(_))));
    assert_eq!(follower.state().root(), mesh.state.root());
}

#[test]
fn a_proposal_whose_clock_is_off_gets_no_vote_and_one_by_another_is_refused() {
    let (mut mesh, _) = alone(0);
    let proposer = (0..4).find(|n| site(*n) == mesh.state.validators()[0]).expect("one leads");
    let voter = (proposer + 1) % 4;
    let record = mesh.sign(proposer, Message::Register(register(1)));
    let propose = |mesh: &Mesh, by: u8, time: Time| {
        let (block, _, _) = rules::build(&mesh.state, site(by), time, [record.clone()]);
        let (height, hash) = (block.header.height, block.header.hash());
        let body = Proposal { height, round: 0, block: hash, polka: None, proposer: site(by) };
        let proposal = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
        LedgerMessage::Proposal(Box::new(Proposed::whole(proposal, block)))
    };
    let prevote = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::Broadcast(LedgerMessage::Vote { vote, .. }) => Some(vote.body.block),
            _ => None,
        })
    };
    let bound = mesh.genesis.clock_bound_ms;
    let (_, mut fresh) = alone(voter);
    let effects = hear(&mesh, &mut fresh, propose(&mesh, proposer, mesh.now.after(Millis(bound + 1))));
    assert!(matches!(offences(&effects)[..], [Offence::Clock { .. }]));
    assert_eq!(prevote(&effects), Some(None), "it votes for nothing");

    let (_, mut fresh) = alone(voter);
    let effects = hear(&mesh, &mut fresh, propose(&mesh, proposer, mesh.now.after(Millis(bound))));
    assert!(matches!(prevote(&effects), Some(Some(_))), "within the bound it votes for the block");

    let (_, mut fresh) = alone(voter);
    let effects = hear(&mesh, &mut fresh, propose(&mesh, (proposer + 2) % 4, mesh.now));
    assert!(matches!(offences(&effects)[..], [Offence::NotTheProposer(_)]));
    assert_eq!(prevote(&effects), None);
}

#[test]
fn a_polka_that_is_only_claimed_excuses_no_clock() {
    let (mut mesh, _) = alone(0);
    let committee = proposer::committee(&mesh.state);
    let leader = committee.proposer(0);
    let proposer = (0..4).find(|n| site(*n) == leader).expect("one leads");
    let again = (1..10).find(|round| committee.proposer(*round) == leader).expect("it leads once more");
    let (_, mut voter) = alone((proposer + 1) % 4);
    let record = mesh.sign(proposer, Message::Register(register(1)));
    let far = mesh.now.after(Millis(mesh.genesis.clock_bound_ms + 1));
    let (block, _, _) = rules::build(&mesh.state, leader, far, [record]);
    let mut effects = Vec::new();
    for (round, polka) in [(again, Some(0)), (0, None)] {
        let (height, hash) = (block.header.height, block.header.hash());
        let body = Proposal { height, round, block: hash, polka, proposer: leader };
        let proposal = Signed::sign(&mesh.state.mesh(), &key(proposer), body).expect("small").into_signed();
        let proposed = LedgerMessage::Proposal(Box::new(Proposed::whole(proposal, block.clone())));
        effects.extend(voter.step(mesh.now, Input::Message { from: leader, message: proposed }));
    }
    let prevotes = effects.iter().filter_map(|effect| match effect {
        Effect::Broadcast(LedgerMessage::Vote { vote, .. }) => Some(vote.body.block),
        _ => None,
    });
    assert_eq!(prevotes.collect::<Vec<_>>(), [None], "it votes for nothing");
}

#[test]
fn a_proposer_that_floods_its_round_does_not_crowd_out_the_block_that_is_decided() {
    let (mut mesh, _) = alone(0);
    let committee = proposer::committee(&mesh.state);
    let place = |id: SiteId| (0..4).find(|n| site(*n) == id).expect("a validator");
    let (leader, liar) = (place(committee.proposer(0)), place(committee.proposer(1)));
    let voter = (0..4).find(|n| ![leader, liar].contains(n)).expect("two others");
    let (_, mut replica) = alone(voter);
    let record = mesh.sign(leader, Message::Register(register(1)));
    let mut propose = |by: u8, round: u32, late: u64| {
        let time = mesh.now.after(Millis(late));
        let (block, _, _) = rules::build(&mesh.state, site(by), time, [record.clone()]);
        let hash = block.header.hash();
        let body = Proposal { height: Height(1), round, block: hash, polka: None, proposer: site(by) };
        let proposal = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
        let message = LedgerMessage::Proposal(Box::new(Proposed::whole(proposal, block)));
        replica.step(mesh.now, Input::Message { from: site(by), message });
        hash
    };
    let honest = propose(leader, 0, 0);
    for late in 1..40 {
        propose(liar, 1, late);
    }
    let mut effects = Vec::new();
    for kind in [VoteKind::Prevote, VoteKind::Precommit] {
        for by in (0..4).filter(|by| *by != voter) {
            let body = Vote { kind, height: Height(1), round: 0, block: Some(honest), validator: site(by) };
            let vote = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
            let message = LedgerMessage::Vote { vote, eager: false };
            effects.extend(replica.step(mesh.now, Input::Message { from: site(by), message }));
        }
    }
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Commit(_))));
}

#[test]
fn what_is_said_of_the_next_height_is_written_after_the_log_was_emptied_for_the_last() {
    let (mut mesh, mut replica) = alone(0);
    mesh.say(1, Message::Register(register(1)));
    let next = vote(&mesh, 1, &mesh.state.mesh(), 2);
    let mut effects = hear(&mesh, &mut replica, LedgerMessage::Vote { vote: next, eager: true });
    let asks = |effect: &Effect| matches!(effect, Effect::Send { message: LedgerMessage::Fetch { .. }, .. });
    while !effects.iter().any(asks) {
        let timer = effects.iter().find_map(|effect| match effect {
            Effect::SetTimer { token, after } => Some((*token, *after)),
            _ => None,
        });
        let (token, after) = timer.expect("it asks for the block that it lacks");
        mesh.now = mesh.now.after(after);
        effects = replica.step(mesh.now, Input::Timer(token));
    }
    let effects = hear(&mesh, &mut replica, LedgerMessage::Blocks(List::first([mesh.chain[0].clone()])));
    let emptied = effects.iter().position(|effect| matches!(effect, Effect::StoreSync)).expect("it followed");
    let written = effects.iter().position(|effect| matches!(effect, Effect::WalAppend(_))).expect("the vote");
    assert!(emptied < written, "{effects:?}");
}

#[test]
fn the_end_of_bidding_is_committed_though_rounds_had_stopped_at_a_dead_proposer() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 6);
    submit(&mut mesh, &mut network, 4);
    assert!(network.run_until(Millis(1000), |network| all_know(network, 0..4, 1)));
    mesh.now = network.now();
    let long = godwit_protocol::record::offer::Offer { window: Millis(60_000), ..offer(4, 1, &[]) };
    let record = mesh.sign(0, Message::Offer(long));
    network.submit(0, record);
    assert!(network.run_until(Millis(1000), |network| (0..4).all(|site| network.state(site).due().is_some())));
    // A vote without pending work starts the height. Rounds pause once each validator has had its turn.
    let height = network.height(0).next();
    let stray = vote(&mesh, 1, &mesh.state.mesh(), height.0);
    for at in [0, 2, 3] {
        let message = LedgerMessage::Vote { vote: stray.clone(), eager: false };
        network.input(at, Input::Message { from: site(1), message });
    }
    network.run(Millis(50_000));
    let waits = proposer::committee(network.state(0)).proposer(4);
    let dead = (0..4).find(|n| site(*n) == waits).expect("a validator");
    network.crash(usize::from(dead));
    let is_over = |network: &Network| {
        (0..4).filter(|site| *site != usize::from(dead)).all(|site| network.state(site).due().is_none())
    };
    assert!(network.run_until(Millis(30_000), is_over));
}

#[test]
fn a_log_of_a_later_height_than_the_store_is_refused() {
    let mesh = Mesh::new();
    let entry = Entry::Vote(vote(&mesh, 0, &mesh.state.mesh(), 5)).encode();
    let refused = Replica::new(Config::new(key(0)), mesh.state.clone(), &[entry]).err();
    assert_eq!(refused, Some(BadWal::StoreBehind { index: 0, found: Height(5), stored: Height(0) }));
    assert!(matches!(
        Replica::new(Config::new(key(0)), mesh.state, &[vec![1, 2, 3]]).err(),
        Some(BadWal::Malformed { index: 0, .. })
    ));
}

#[test]
fn one_author_cannot_crowd_out_the_others() {
    let (mut mesh, mut replica) = alone(4);
    for n in 0..1100 {
        let expires = mesh.now.after(Millis(60_000));
        let record = mesh.sign_as(4, 1 + n, expires, Message::Register(register(1)));
        replica.step(mesh.now, Input::Submit(record));
    }
    let mine = replica.mempool.candidates().count();
    assert!(mine <= 1024, "{mine} of one author wait");
    let record = mesh.sign(0, Message::Register(register(2)));
    let effects = replica.step(mesh.now, Input::Submit(record));
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Gossip(_))), "another's still finds room");
}

#[test]
fn what_strangers_say_takes_no_room() {
    let (mut mesh, mut replica) = alone(0);
    for by in [77, 78] {
        let record = mesh.sign_as(by, 1, mesh.now.after(Millis(60_000)), Message::Register(register(1)));
        replica.step(mesh.now, Input::Record(record.clone()));
        assert!(!replica.knows(&record.into_signed()));
    }
    let record = mesh.sign(4, Message::Register(register(1)));
    replica.step(mesh.now, Input::Record(record.clone()));
    assert!(replica.knows(&record.into_signed()), "a member's");
}

#[test]
fn a_record_goes_to_the_proposer_at_once_whatever_gossip_does() {
    let proposer = Mesh::new().state.validators()[0];
    for by in 0..5 {
        let (mut mesh, mut replica) = alone(by);
        let record = mesh.sign(by, Message::Register(register(1)));
        let sent = |effect: &Effect| match effect {
            Effect::Send { to, message: LedgerMessage::Records(records) } => Some((*to, records[0].clone())),
            _ => None,
        };
        let effects = replica.step(mesh.now, Input::Submit(record.clone()));
        let expected = (site(by) != proposer).then(|| (proposer, record.into_signed()));
        assert_eq!(effects.iter().find_map(sent), expected, "site {by}");
    }
}

#[test]
fn who_says_that_it_is_behind_is_told_how_far_the_others_are() {
    let (mut mesh, _) = alone(0);
    mesh.say(0, Message::Register(register(1)));
    let mut replica = Replica::new(Config::new(key(0)), mesh.state.clone(), &[]).expect("an empty log");
    let told = |effects: &[Effect]| {
        let is_status = |effect: &&Effect| {
            matches!(effect, Effect::Send { to, message: LedgerMessage::Status { height, .. } }
                if *to == site(1) && *height == Height(1))
        };
        effects.iter().filter(is_status).count()
    };
    for (height, count) in [(0, 1), (1, 0), (2, 0)] {
        let status = LedgerMessage::Status { height: Height(height), tip: Hash::ZERO };
        assert_eq!(told(&hear(&mesh, &mut replica, status)), count, "of height {height}");
    }
}

#[test]
fn a_mesh_of_one_validator_decides_alone_at_once() {
    let mut genesis = Mesh::new().genesis;
    genesis.members = List::first([member(0, Role::Validator)]);
    let mut mesh = Mesh::founded_by(genesis);
    let mut network = Network::new(&mesh.versioned(), vec![key(0)], Weather::FAIR, 1);
    mesh.now = network.now();
    for n in 1..4 {
        let record = mesh.sign(0, Message::Register(register(n)));
        network.submit(0, record);
        assert_eq!(containers(&network, 0), usize::from(n));
    }
    assert!(network.is_silent());
}

/// Measures throughput: `cargo test -p godwit-ledger --lib -- --ignored --nocapture records_a_second`
#[test]
#[ignore = "a measurement, not a check"]
fn records_a_second() {
    let (mut mesh, mut network) = network(4, Weather::FAIR, 1);
    mesh.now = network.now();
    let all: u16 = 4000;
    let began = std::time::Instant::now();
    for n in 0..all {
        let (by, [high, low]) = (u8::try_from(n % 4).expect("small"), n.to_be_bytes());
        let mut register = register(1);
        register.container.0[..2].copy_from_slice(&[high, low]);
        register.address = godwit_protocol::Address([10, 77, 16 + high, low].into());
        let record = mesh.sign(by, Message::Register(register));
        network.submit(usize::from(by), record);
        if n % 256 == 255 {
            network.run(Millis(4));
        }
    }
    assert!(network.run_until(Millis(60_000), |network| all_know(network, 0..4, usize::from(all))));
    let (span, blocks) = (began.elapsed(), network.height(0));
    println!("{all} records in {blocks} blocks at 4 replicas in one thread: {span:?}");
}
