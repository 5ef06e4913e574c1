//! Rules 4: `SetTimeBack`, after a wrong clock has put the block time a day ahead.

use godwit_protocol::bounded::List;
use godwit_protocol::record::amendment::MeshChange::{SetTimeBack, Upgrade};
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{Message, Millis, Time};

use crate::merkle::records_root;
use crate::record::{SEQUENCE_WINDOW, VerifiedRecord};
use crate::refusal::Refusal;
use crate::rules::{BadBlock, build};
use crate::testing::{Mesh, container, offer, register, site};

const DAY: Millis = Millis(86_400_000);

/// Returns the right time. Container 1 was registered a day later.
fn go_ahead(mesh: &mut Mesh) -> Time {
    let now = mesh.now;
    mesh.now = now.after(DAY);
    mesh.say(0, Message::Register(register(1)));
    now
}

fn set_back(mesh: &mut Mesh, to: Time) {
    mesh.now = to;
    mesh.agree(SetTimeBack);
}

fn next(mesh: &Mesh, by: u8, message: Message) -> VerifiedRecord {
    mesh.sign_as(by, mesh.state.next_sequence(&site(by)), mesh.now.after(Millis(30_000)), message)
}

#[test]
fn records_with_the_right_time_are_committed_again_once_the_time_is_set_back() {
    let mut mesh = Mesh::founded_at(4);
    mesh.now = go_ahead(&mut mesh);
    let stuck = next(&mesh, 1, Message::Register(register(2)));
    assert!(matches!(mesh.state.check(&stuck, mesh.now), Err(Refusal::Expired { .. })));
    mesh.agree(SetTimeBack);
    mesh.commit(vec![next(&mesh, 1, Message::Register(register(2)))]);
    assert_eq!((mesh.state.time(), mesh.state.container_count()), (mesh.now, 2));
}

#[test]
fn no_record_from_before_is_valid_when_its_time_comes_again() {
    let mut mesh = Mesh::founded_at(4);
    let (soon, tomorrow) = (mesh.now.after(Millis(30_000)), mesh.now.after(DAY).after(Millis(30_000)));
    let committed = mesh.sign_as(1, 500, soon, Message::Register(register(2)));
    let retire = mesh.sign_as(1, 501, soon, Message::Retire(Retire { container: container(2) }));
    mesh.commit(vec![committed.clone(), retire]);
    let unsent = |by, sequence, expires| mesh.sign_as(by, sequence, expires, Message::Register(register(3)));
    let records = [
        committed,
        unsent(1, 499, soon),
        unsent(1, 502, soon),
        unsent(1, 501 + SEQUENCE_WINDOW, soon),
        unsent(1, 503, tomorrow),
        unsent(4, 1, soon),
    ];
    let now = go_ahead(&mut mesh);
    set_back(&mut mesh, now);
    for record in records {
        let refusal = mesh.state.check(&record, record.body.expires);
        let is_void = matches!(refusal, Err(Refusal::SequenceUsed { .. } | Refusal::SequenceOld { .. }));
        assert!(is_void, "{}: {refusal:?}", record.body.sequence);
    }
}

#[test]
fn its_approvals_do_not_expire_and_serve_in_one_membership_epoch() {
    type Between = fn(&mut Mesh);
    let wrong = Err(Refusal::WrongMembership { current: 1, got: 0 });
    let cases: [(Between, _); 3] = [
        (|mesh| mesh.now = mesh.now.after(DAY).after(DAY), Ok(())),
        (|mesh| drop(mesh.agree(SetTimeBack)), wrong.clone()),
        (|mesh| mesh.put(6, Role::Member), wrong),
    ];
    for (between, expected) in cases {
        let mut mesh = Mesh::founded_at(4);
        let (approved, expires) = (mesh.amendment(SetTimeBack, &[0, 1, 2]), mesh.now);
        go_ahead(&mut mesh);
        between(&mut mesh);
        let record = mesh.sign_as(1, mesh.state.next_sequence(&site(1)), expires, approved);
        assert_eq!(mesh.state.check(&record, mesh.now), expected);
    }
}

#[test]
fn it_needs_rules_4_and_a_quorum() {
    let mut mesh = Mesh::founded_at(3);
    assert_eq!(mesh.refusal(0, mesh.amendment(SetTimeBack, &[0, 1, 2])), Refusal::NeedsRules { needed: 4, rules: 3 });
    mesh.agree(Upgrade { rules: 4 });
    assert_eq!(mesh.refusal(0, mesh.amendment(SetTimeBack, &[0, 1])), Refusal::TooFewApprovals { votes: 2, of: 4 });
}

#[test]
fn only_a_block_with_nothing_else_goes_back_in_time() {
    let mut mesh = Mesh::founded_at(4);
    mesh.now = go_ahead(&mut mesh);
    let back = mesh.sign(0, mesh.amendment(SetTimeBack, &[0, 1, 2]));
    let other = mesh.sign(1, Message::Register(register(2)));
    let (block, ..) = build(&mesh.state, site(0), mesh.now, [other.clone(), back.clone()]);
    for (records, expected) in [
        (vec![&back], None),
        (vec![&other, &back], Some(BadBlock::NotAlone(1))),
        (vec![&other], Some(BadBlock::Time { parent: mesh.state.time(), got: mesh.now })),
    ] {
        let mut block = block.clone();
        block.header.records = records_root(&records.iter().map(|record| mesh.id(record)).collect::<Vec<_>>());
        block.records = List::first(records.into_iter().map(|record| record.clone().into_signed()));
        assert_eq!(mesh.judge(&block).err(), expected);
    }
}

#[test]
fn bidding_does_not_wait_for_the_wrong_date() {
    let mut mesh = Mesh::founded_at(4);
    let now = go_ahead(&mut mesh);
    mesh.say(0, Message::Offer(offer(1, 1, &[])));
    set_back(&mut mesh, now);
    assert_eq!(mesh.state.due(), Some(mesh.now));
    mesh.commit_what_holds(mesh.now.after(Millis(1)), vec![]);
    assert_eq!(mesh.state.offer_count(), 0);
}
