//! A replica follows a recovery only if its site has accepted it, and a pledged one leaves the former validators alone.

use super::forgetting::started;
use super::*;
use crate::recover::{Accepted, Break};
use crate::testing::seats::{OURS, THEIRS, operator};

fn push(mesh: &Mesh, replica: &mut Replica, committed: &Committed) -> Vec<Effect> {
    hear(mesh, replica, LedgerMessage::Blocks(List::first([committed.clone()])))
}

fn speaks(effects: &[Effect]) -> bool {
    effects.iter().any(|it| matches!(it, Effect::Broadcast(LedgerMessage::Vote { .. } | LedgerMessage::Proposal(_))))
}

#[test]
fn a_member_follows_a_recovery_that_it_has_accepted_unless_it_hears_the_old_quorum() {
    let mesh = Mesh::founded_at(4);
    let (three, two) = (mesh.recovery(&[1, 2, 3], &[0]), mesh.recovery(&[2, 3], &[0, 1]));
    let (at, plan) = (Break::at(&three.block.header), mesh.plan(&[1, 2, 3]).id(&mesh.state.mesh()));
    let ours = Accepted::new([], [operator(OURS)]);
    for (recovery, accepted, connected, unfollowed) in [
        (&three, Accepted::default(), &[0][..], Some(Unfollowed::Unaccepted(at))),
        (&three, Accepted::new([Hash::ZERO], [operator(THEIRS)]), &[0], Some(Unfollowed::Unaccepted(at))),
        (&three, Accepted::new([plan], []), &[0], None),
        (&three, Accepted::new([at.block], []), &[0], None),
        (&three, ours.clone(), &[0], None),
        (&three, ours.clone(), &[0, 1, 2, 3], Some(Unfollowed::QuorumHeard(at))),
        // Those that have signed the recovery belong to no old quorum.
        (&three, ours.clone(), &[0, 1, 2], None),
        (&two, ours.clone(), &[0, 1, 2, 3], None),
    ] {
        let mut replica = started(&mesh, Config::new(key(4)));
        replica.accept(accepted.clone());
        connected.iter().for_each(|n| drop(replica.step(mesh.now, Input::Connected(site(*n)))));
        let offences = offences(&push(&mesh, &mut replica, recovery));
        let seen = (replica.unfollowed(), replica.state().height(), offences);
        assert_eq!(seen, (unfollowed, Height(unfollowed.is_none().into()), vec![]), "{accepted:?}, {connected:?}");
    }
}

#[test]
fn an_accepted_recovery_needs_the_signatures_of_all_new_validators() {
    let mesh = Mesh::founded_at(4);
    let mut recovery = mesh.recovery(&[2, 3], &[0, 1]);
    recovery.certificate.signatures = List::first(recovery.certificate.signatures.iter().take(1).copied());
    let mut replica = started(&mesh, Config::new(key(4)));
    replica.accept(Accepted::new([], [operator(OURS)]));
    assert!(matches!(offences(&push(&mesh, &mut replica, &recovery))[..], [Offence::BadCertificate { .. }]));
}

#[test]
fn a_proposer_gets_no_vote_for_a_recovery_that_makes_it_the_sole_validator() {
    let mesh = Mesh::founded_at(4);
    let committee = proposer::committee(&mesh.state);
    let leader = (0..4).find(|n| site(*n) == committee.proposer(0)).unwrap();
    let others = (0..4).filter(|n| *n != leader).map(site).collect();
    let plan = crate::recover::plan(&mesh.state, site(leader), &others).unwrap();
    let tips = vec![crate::recover::sign_tip(&mesh.state, &key(leader), &plan)];
    let block = crate::recover::build(&mesh.state, &key(leader), mesh.now, (plan, vec![]), tips).unwrap();
    let body =
        Proposal { height: Height(1), round: 0, block: block.header.hash(), polka: None, proposer: site(leader) };
    let proposal = Signed::sign(&mesh.state.mesh(), &key(leader), body).unwrap().into_signed();
    let message = LedgerMessage::Proposal(Box::new(Proposed::whole(proposal, block)));
    let mut voter = started(&mesh, Config::new(key((leader + 1) % 4)));
    let effects = voter.step(mesh.now, Input::Message { from: site(leader), message });
    let votes = effects.iter().filter_map(|effect| match effect {
        Effect::Broadcast(LedgerMessage::Vote { vote, .. }) => Some(vote.body.block),
        _ => None,
    });
    assert_eq!(votes.collect::<Vec<_>>(), [None]);
    let offences = offences(&effects);
    assert!(matches!(offences[..], [Offence::BadBlock(BadBlock::Refused { source: Refusal::NotByConsensus, .. })]));
}

#[test]
fn a_pledged_validator_neither_proposes_nor_votes() {
    let mut mesh = Mesh::founded_at(4);
    let leader = (0..4).find(|n| site(*n) == proposer::committee(&mesh.state).proposer(0)).unwrap();
    let record = mesh.sign(leader, Message::Register(register(1)));
    for is_pledged in [false, true] {
        let mut replica = started(&mesh, Config::new(key(leader)));
        if is_pledged {
            replica.pledge(Hash::ZERO, Height(0));
        }
        let mut effects = replica.step(mesh.now, Input::Submit(record.clone()));
        for by in (0..4).filter(|n| *n != leader) {
            let message = LedgerMessage::Vote { vote: vote(&mesh, by, &mesh.state.mesh(), 1), eager: true };
            effects.extend(replica.step(mesh.now, Input::Message { from: site(by), message }));
        }
        assert_eq!(speaks(&effects), !is_pledged);
    }
}

#[test]
fn a_pledged_replica_follows_only_up_to_the_highest_tip_and_then_its_own_recovery() {
    let mut mesh = Mesh::founded_at(4);
    let mut replica = started(&mesh, Config::new(key(1)));
    replica.accept(Accepted::new([], [operator(OURS)]));
    replica.pledge(mesh.plan(&[2, 3]).id(&mesh.state.mesh()), Height(1));
    mesh.say(2, Message::Register(register(1)));
    let (own, other) = (mesh.recovery(&[2, 3], &[0, 1]), mesh.recovery(&[1, 2, 3], &[0]));
    mesh.say(2, Message::Register(register(2)));
    for (block, height, is_pledged) in
        [(&mesh.chain[0], 1, true), (&mesh.chain[1], 1, true), (&other, 1, true), (&own, 2, false)]
    {
        let offences = offences(&push(&mesh, &mut replica, block));
        assert_eq!((replica.state().height(), replica.is_pledged(), offences), (Height(height), is_pledged, vec![]));
    }
}

#[test]
fn a_sole_validator_that_was_restored_from_a_backup_decides_again_after_its_recovery() {
    // In the second case its host stops after it has stored the block, and repeats the pledge.
    for restarts in [false, true] {
        let mut mesh = Mesh::operated(4, &[OURS]);
        let (forgot, tip, plan) = (Some(mesh.now), mesh.state.height(), mesh.plan(&[]).id(&mesh.state.mesh()));
        let pledged = |mesh: &Mesh| {
            let mut replica = Replica::new(Config { forgot, ..Config::new(key(0)) }, mesh.state.clone(), &[]).unwrap();
            replica.pledge(plan, tip);
            replica.step(mesh.now, Input::Start);
            replica
        };
        let mut replica = pledged(&mesh);
        assert!(replica.abstains());
        mesh.recover(&[], &[0]);
        if restarts {
            replica = pledged(&mesh);
        } else {
            push(&mesh, &mut replica, mesh.chain.last().unwrap());
        }
        let record = mesh.sign(0, Message::Register(register(1)));
        replica.step(mesh.now, Input::Submit(record));
        assert_eq!((replica.has_forgotten(), replica.state().container_count()), (false, 1), "restarts: {restarts}");
    }
}
