//! Reassembly of proposed blocks, including parts that a peer has tampered with.

use super::*;
use crate::block::{Block, Header};
use crate::merkle::records_root;
use crate::testing::fat_offers;

/// The first proposer, and another validator.
fn leader_and_voter(mesh: &Mesh) -> (u8, u8) {
    let leader = (0..4).find(|n| site(*n) == mesh.state.validators()[0]).expect("one leads");
    (leader, (leader + 1) % 4)
}

fn hears(mesh: &Mesh, replica: &mut Replica, from: u8, message: LedgerMessage) -> Vec<Effect> {
    replica.step(mesh.now, Input::Message { from: site(from), message })
}

/// The proposal of a first block with this many records.
fn first_block(mesh: &mut Mesh, by: u8, records: u8) -> Proposed {
    let records: Vec<_> = (1..=records).map(|n| mesh.sign(by, Message::Register(register(n)))).collect();
    let (block, ..) = rules::build(&mesh.state, site(by), mesh.now, records);
    proposed(mesh, by, block)
}

/// The signed proposal of a block in round 0.
fn proposed(mesh: &Mesh, by: u8, block: Block) -> Proposed {
    let (height, hash) = (block.header.height, block.header.hash());
    let body = Proposal { height, round: 0, block: hash, polka: None, proposer: site(by) };
    let proposal = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
    Proposed::whole(proposal, block)
}

/// The same proposal, with a corrupted signature on its first record.
fn bent(proposed: &Proposed) -> Proposed {
    let mut block = proposed.block().expect("whole");
    let mut records = block.records.into_inner();
    records[0].signature.0[3] ^= 1;
    block.records = List::first(records);
    Proposed::whole(proposed.proposal.clone(), block)
}

/// The same proposal, with every record replaced by its id.
fn named(mesh: &Mesh, proposed: &Proposed) -> Proposed {
    let records = proposed.block().expect("whole").records.into_inner();
    let names = records.iter().map(|record| Mention::Known(mesh.id_of(record)));
    Proposed { records: List::first(names), ..proposed.clone() }
}

fn says(proposed: &Proposed) -> LedgerMessage {
    LedgerMessage::Proposal(Box::new(proposed.clone()))
}

/// The value of the first prevote among the effects.
fn prevote(effects: &[Effect]) -> Option<Option<Hash>> {
    effects.iter().find_map(|effect| match effect {
        Effect::Broadcast(LedgerMessage::Vote { vote, .. }) if vote.body.kind == VoteKind::Prevote => {
            Some(vote.body.block)
        }
        _ => None,
    })
}

#[test]
fn a_block_that_another_bent_on_its_way_is_taken_from_its_proposer() {
    let (mut mesh, _) = alone(0);
    let (leader, voter) = leader_and_voter(&mesh);
    let mut replica = alone(voter).1;
    let (good, liar) = (first_block(&mut mesh, leader, 2), (leader + 2) % 4);
    let effects = hears(&mesh, &mut replica, liar, says(&bent(&good)));
    let blamed = effects.iter().find_map(|effect| match effect {
        Effect::Misbehaved { site, what: Offence::BadBlock(BadBlock::Forged { index: 0, .. }) } => Some(*site),
        _ => None,
    });
    assert_eq!((blamed, prevote(&effects)), (Some(site(liar)), None));
    let effects = hears(&mesh, &mut replica, leader, says(&good));
    assert_eq!(prevote(&effects), Some(Some(good.header.hash())));
}

#[test]
fn a_block_that_its_proposer_bent_for_one_is_committed_there_when_it_comes_whole() {
    let (mut mesh, _) = alone(0);
    let (leader, voter) = leader_and_voter(&mesh);
    let mut replica = alone(voter).1;
    let good = first_block(&mut mesh, leader, 2);
    let hash = good.header.hash();
    let effects = hears(&mesh, &mut replica, leader, says(&bent(&good)));
    assert_eq!((offences(&effects).len(), prevote(&effects)), (1, Some(None)));
    let mut effects = hears(&mesh, &mut replica, leader, says(&good));
    assert_eq!(offences(&effects), []);
    for kind in [VoteKind::Prevote, VoteKind::Precommit] {
        for by in (0..4).filter(|by| *by != voter) {
            let body = Vote { kind, height: Height(1), round: 0, block: Some(hash), validator: site(by) };
            let vote = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
            effects.extend(hears(&mesh, &mut replica, by, LedgerMessage::Vote { vote, eager: false }));
        }
    }
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Commit(_))));
}

#[test]
fn records_that_are_known_are_not_sent_again_and_those_that_are_not_are_asked_for() {
    let (mut mesh, _) = alone(0);
    let (leader, voter) = leader_and_voter(&mesh);
    let mut replica = alone(voter).1;
    let whole = first_block(&mut mesh, leader, 3);
    let records = whole.block().expect("whole").records;
    let known = records[1].clone().verify(&mesh.state.mesh()).expect("just signed");
    replica.step(mesh.now, Input::Record(known));
    let effects = hears(&mesh, &mut replica, leader, says(&named(&mesh, &whole)));
    let wanted = effects.iter().find_map(|effect| match effect {
        Effect::Send { to, message: LedgerMessage::RecordsWanted { block, places } } => {
            Some((*to, *block, places.to_vec()))
        }
        _ => None,
    });
    let hash = whole.header.hash();
    assert_eq!((wanted, prevote(&effects)), (Some((site(leader), hash, vec![0, 2])), None));
    let give = |places: &[usize]| {
        let records = List::first(places.iter().map(|place| records[*place].clone()));
        LedgerMessage::RecordsGiven { block: hash, records }
    };
    let stray = mesh.sign(leader, Message::Register(register(9))).into_signed();
    let others = LedgerMessage::RecordsGiven { block: hash, records: List::first([records[0].clone(), stray]) };
    assert_eq!(offences(&hears(&mesh, &mut replica, leader, others)), [Offence::OtherRecords]);
    // The proposal arrives again after one of the two missing records. The answer to the first request is still accepted.
    replica.step(mesh.now, Input::Record(records[2].clone().verify(&mesh.state.mesh()).expect("just signed")));
    assert_eq!(offences(&hears(&mesh, &mut replica, leader, says(&named(&mesh, &whole)))), []);
    let effects = hears(&mesh, &mut replica, leader, give(&[0, 2]));
    assert_eq!((offences(&effects), prevote(&effects)), (vec![], Some(Some(hash))));
    assert_eq!(hears(&mesh, &mut replica, leader, give(&[0, 2])).len(), 0, "nothing waits any more");
}

#[test]
fn records_that_another_bent_do_not_end_the_wait_for_the_proposers() {
    let (mut mesh, _) = alone(0);
    let (leader, voter) = leader_and_voter(&mesh);
    let (liar, mut replica) = ((leader + 2) % 4, alone(voter).1);
    let whole = first_block(&mut mesh, leader, 2);
    let hash = whole.header.hash();
    hears(&mesh, &mut replica, leader, says(&named(&mesh, &whole)));
    let given = |proposed: &Proposed| {
        let records = List::first(proposed.block().expect("whole").records.into_inner());
        LedgerMessage::RecordsGiven { block: hash, records }
    };
    let effects = hears(&mesh, &mut replica, liar, given(&bent(&whole)));
    assert_eq!((offences(&effects).len(), prevote(&effects)), (1, None));
    assert_eq!(prevote(&hears(&mesh, &mut replica, leader, given(&whole))), Some(Some(hash)));
}

#[test]
fn a_full_block_is_put_together_and_one_that_outgrows_it_is_dropped() {
    let (mesh, offers) = fat_offers();
    let (leader, voter) = (0, 1);
    let mut replica = Replica::new(Config::new(key(voter)), mesh.state.clone(), &[]).expect("an empty log");
    let (block, ..) = rules::build(&mesh.state, site(leader), mesh.now, offers.clone());
    let full = proposed(&mesh, leader, block);
    let ids: Vec<RecordId> = offers.iter().map(|record| mesh.id(record)).collect();
    let header = Header { records: records_root(&ids), ..full.header.clone() };
    let records = List::first(offers.iter().map(|record| record.clone().into_signed()));
    let over = proposed(&mesh, leader, Block { header, records });
    let half = over.records.len() / 2;
    let given = |proposed: &Proposed, from: usize| {
        let records = proposed.block().expect("whole").records.into_inner().into_iter().skip(from);
        LedgerMessage::RecordsGiven { block: proposed.header.hash(), records: List::first(records) }
    };

    // Half of the records come with the proposal, and the other half on request.
    let names = named(&mesh, &over).records.into_inner().into_iter().skip(half);
    let records = List::first(over.records.iter().take(half).cloned().chain(names));
    let effects = hears(&mesh, &mut replica, leader, says(&Proposed { records, ..over.clone() }));
    assert_eq!(offences(&effects), []);
    let outgrown = hears(&mesh, &mut replica, leader, given(&over, half));
    // A proposal references one record of the mempool as many times as a block can have records.
    replica.step(mesh.now, Input::Record(offers[0].clone()));
    let records = List::first(std::iter::repeat(Mention::Known(ids[0])));
    let repeated = hears(&mesh, &mut replica, leader, says(&Proposed { records, ..over.clone() }));
    for effects in [outgrown, repeated] {
        assert!(matches!(offences(&effects)[..], [Offence::BadBlock(BadBlock::TooLarge(_))]));
        assert_eq!(prevote(&effects), None);
    }
    assert_eq!(hears(&mesh, &mut replica, leader, given(&over, half)).len(), 0, "nothing waits any more");

    hears(&mesh, &mut replica, leader, says(&named(&mesh, &full)));
    let effects = hears(&mesh, &mut replica, leader, given(&full, 0));
    assert_eq!((offences(&effects), prevote(&effects)), (vec![], Some(Some(full.header.hash()))));
}

#[test]
fn who_proposes_leaves_out_what_went_round_and_gives_it_to_a_validator_once_a_round() {
    let mut mesh = Mesh::new();
    let (leader, voter) = leader_and_voter(&mesh);
    let mut replica = alone(leader).1;
    let proposed = |effects: &[Effect]| {
        effects.iter().find_map(|effect| match effect {
            Effect::Broadcast(LedgerMessage::Proposal(proposed)) => Some((**proposed).clone()),
            _ => None,
        })
    };
    let (first, second) =
        (mesh.sign(voter, Message::Register(register(1))), mesh.sign(voter, Message::Register(register(2))));
    let one = proposed(&replica.step(mesh.now, Input::Record(first.clone()))).expect("there is a reason");
    assert!(one.block().is_some(), "it has only just come");
    replica.step(mesh.now, Input::Record(second.clone()));
    // While the first block is decided, gossip has time to deliver the second record.
    mesh.now = mesh.now.after(Millis(100));
    let (hash, mut effects) = (one.header.hash(), Vec::new());
    for kind in [VoteKind::Prevote, VoteKind::Precommit] {
        for by in (0..4).filter(|by| *by != leader) {
            let body = Vote { kind, height: Height(1), round: 0, block: Some(hash), validator: site(by) };
            let vote = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
            effects.extend(hears(&mesh, &mut replica, by, LedgerMessage::Vote { vote, eager: false }));
        }
    }
    let two = proposed(&effects).expect("there is more to decide");
    assert_eq!(two.records.to_vec(), [Mention::Known(mesh.id(&second))]);
    let ask = |block| LedgerMessage::RecordsWanted { block, places: List::first([0, 0, 7]) };
    let answers = |effects: &[Effect]| -> Vec<LedgerMessage> {
        let sent = |effect: &Effect| match effect {
            Effect::Send { to, message } if *to == site(voter) => Some(message.clone()),
            _ => None,
        };
        effects.iter().filter_map(sent).collect()
    };
    let block = two.header.hash();
    assert_eq!(answers(&hears(&mesh, &mut replica, 4, ask(block))), [], "a member has no vote");
    let given = LedgerMessage::RecordsGiven { block, records: List::first([second.into_signed()]) };
    assert_eq!(answers(&hears(&mesh, &mut replica, voter, ask(block))), std::slice::from_ref(&given));
    assert_eq!(answers(&hears(&mesh, &mut replica, voter, ask(block))), [], "once");
    // A new round allows a new answer: the first may have been lost, and this block may be the only one that can be decided.
    for by in (0..4).filter(|by| *by != leader) {
        let body = Vote { kind: VoteKind::Prevote, height: Height(2), round: 1, block: None, validator: site(by) };
        let vote = Signed::sign(&mesh.state.mesh(), &key(by), body).expect("small").into_signed();
        hears(&mesh, &mut replica, by, LedgerMessage::Vote { vote, eager: false });
    }
    assert_eq!(answers(&hears(&mesh, &mut replica, voter, ask(block))), [given], "once a round");
    let late = answers(&hears(&mesh, &mut replica, voter, ask(hash)));
    assert!(matches!(late[..], [LedgerMessage::Status { height: Height(1), .. }]), "it was decided: {late:?}");
}
