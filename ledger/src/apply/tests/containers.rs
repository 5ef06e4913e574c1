//! `Register` and `Retire`.

use godwit_protocol::bounded::List;
use godwit_protocol::container::{Kind, Mode, Profile};
use godwit_protocol::record::abort::Then;
use godwit_protocol::record::membership::Role;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::{Address, ContainerId, Event, Message, Millis, OfferId};

use super::refuses;
use crate::apply::containers::MAX_CONTAINERS;
use crate::genesis::Genesis;
use crate::refusal::Refusal;
use crate::rules::build;
use crate::testing::{Mesh, abort, container, done, member, offer, register, site};

fn retire(n: u8) -> Message {
    Message::Retire(Retire { container: container(n) })
}

fn at(address: [u8; 4]) -> Message {
    Message::Register(Register { address: Address(address.into()), ..register(2) })
}

#[test]
fn a_container_is_registered_once_with_an_address_of_its_own() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let client = register(1).clients[0];
    let outside = |address: [u8; 4]| Refusal::AddressOutside(Address(address.into()));
    let taken = Refusal::AddressTaken { address: register(1).address, container: container(1) };
    refuses(
        &mut mesh,
        vec![
            (0, Message::Register(register(1)), Refusal::ContainerKnown(container(1))),
            (1, Message::Register(register(1)), Refusal::ContainerKnown(container(1))),
            (1, at([10, 77, 1, 1]), taken),
            (1, at([10, 77, 0, 0]), outside([10, 77, 0, 0])),
            (1, at([10, 77, 0, 1]), outside([10, 77, 0, 1])),
            (1, at([10, 77, 255, 255]), outside([10, 77, 255, 255])),
            (1, at([10, 78, 0, 5]), outside([10, 78, 0, 5])),
            (1, at([10, 76, 255, 255]), outside([10, 76, 255, 255])),
            (
                1,
                Message::Register(Register { clients: List::first([client, client]), ..register(2) }),
                Refusal::ClientTwice(client),
            ),
        ],
    );
    assert_eq!(mesh.state.container_at(&register(1).address), Some(container(1)));
}

#[test]
fn a_profile_that_makes_no_sense_is_refused_by_name() {
    let mut mesh = Mesh::new();
    let with = |kind, mode, max_dependency_ms| {
        let max_dependency_ms = Millis(max_dependency_ms);
        let profile = Profile { kind, mode, max_dependency_ms, ..register(2).profile };
        Message::Register(Register { profile, ..register(2) })
    };
    let wrong = |stateful, mode| Refusal::ModeOfKind { stateful, mode };
    refuses(
        &mut mesh,
        vec![
            (0, with(Kind::Stateful, Mode::Restart, 0), wrong(true, Mode::Restart)),
            (0, with(Kind::Stateless, Mode::Hybrid, 0), wrong(false, Mode::Hybrid)),
            (0, with(Kind::Stateless, Mode::Restart, 5), Refusal::NothingDepends(Mode::Restart)),
            (0, with(Kind::Stateful, Mode::PreCopy, 5), Refusal::NothingDepends(Mode::PreCopy)),
            (0, with(Kind::Stateful, Mode::StopAndCopy, 5), Refusal::NothingDepends(Mode::StopAndCopy)),
        ],
    );
    mesh.say(0, with(Kind::Stateful, Mode::PostCopy, 5));
}

#[test]
fn two_containers_of_one_block_cannot_have_one_address() {
    let mut mesh = Mesh::new();
    let second = Register { container: container(2), ..register(1) };
    let records = vec![mesh.sign(0, Message::Register(register(1))), mesh.sign(1, Message::Register(second))];
    let (block, _, refused) = build(&mesh.state, site(0), mesh.now, records);
    assert_eq!(block.records.len(), 1);
    let taken = Refusal::AddressTaken { address: register(1).address, container: container(1) };
    assert_eq!(refused.into_iter().map(|(_, refusal)| refusal).collect::<Vec<_>>(), vec![taken]);
}

#[test]
fn the_owner_retires_a_container_and_its_address_is_free_again() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    refuses(
        &mut mesh,
        vec![(1, retire(1), Refusal::NotTheOwner(site(0))), (0, retire(2), Refusal::UnknownContainer(container(2)))],
    );
    let record = mesh.sign(0, retire(1));
    let events = mesh.commit(vec![record]);
    assert_eq!(events, vec![Event::Retired { owner: site(0), container: container(1) }]);
    refuses(
        &mut mesh,
        vec![
            (0, retire(1), Refusal::UnknownContainer(container(1))),
            (0, Message::Offer(offer(1, 1, &[])), Refusal::UnknownContainer(container(1))),
        ],
    );
    mesh.say(3, Message::Register(Register { container: ContainerId([77; 16]), ..register(1) }));
}

#[test]
fn who_retires_a_container_twice_is_told_so_at_once() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let (first, second) = (mesh.sign(0, retire(1)), mesh.sign(0, retire(1)));
    mesh.commit(vec![first]);
    assert!(!mesh.refusal_of(second).may_pass_later());
}

#[test]
fn ids_never_run_out_and_what_was_said_of_a_retired_container_is_not_replayed() {
    let mut mesh = Mesh::new();
    let registers = mesh.sign(0, Message::Register(register(1)));
    let offers = mesh.sign(0, Message::Offer(offer(1, 1, &[])));
    mesh.commit(vec![registers.clone()]);
    mesh.commit(vec![offers.clone()]);
    mesh.say(0, abort(OfferId::from(mesh.id(&offers)), 0, Then::End));
    mesh.say(0, retire(1));
    let sequence = registers.body.sequence;
    assert_eq!(mesh.refusal_of(registers), Refusal::SequenceUsed { sequence });
    mesh.say(0, Message::Register(register(1)));
    let sequence = offers.body.sequence;
    assert_eq!(mesh.refusal_of(offers), Refusal::SequenceUsed { sequence });
}

#[test]
fn a_container_with_an_open_offer_is_not_retired() {
    let mut mesh = Mesh::new();
    let id = mesh.received(1);
    refuses(&mut mesh, vec![(1, retire(1), Refusal::OfferOpen(id)), (0, retire(1), Refusal::NotTheOwner(site(1)))]);
    mesh.say(1, done(id));
    mesh.say(1, retire(1));
    assert_eq!(mesh.state.container(&container(1)), None);
}

#[test]
fn a_mesh_holds_a_bounded_number_of_containers() {
    let mut mesh = Mesh::new();
    mesh.say(0, Message::Register(register(1)));
    let held = mesh.state.container(&container(1)).expect("registered").clone();
    for n in 1..u32::try_from(MAX_CONTAINERS).expect("small") {
        mesh.state.containers.insert(numbered(n), held.clone());
    }
    mesh.state.seal();
    refuses(&mut mesh, vec![(0, Message::Register(register(2)), Refusal::MeshFull(MAX_CONTAINERS))]);
    mesh.state.containers.remove(&numbered(1));
    mesh.state.seal();
    let record = mesh.sign(0, Message::Register(register(2)));
    assert_eq!(mesh.state.check(&record, mesh.now), Ok(()));
}

#[test]
fn no_member_takes_all_that_the_mesh_has_room_for() {
    let sixteen = Genesis { network: Address([10, 77, 1, 0].into()), prefix: 28, ..Mesh::new().genesis };
    let mut mesh = Mesh::founded_by(sixteen);
    let authors = [0, 0, 0, 0, 0, 1];
    let records: Vec<_> = (2..).zip(authors).map(|(n, by)| mesh.sign(by, Message::Register(register(n)))).collect();
    let fifth = mesh.id(&records[4]);
    let (block, _, refused) = build(&mesh.state, site(0), mesh.now, records);
    assert_eq!((block.records.len(), refused), (5, vec![(fifth, Refusal::TooManyContainers(4))]));
}

#[test]
fn a_site_without_others_has_all_addresses_for_its_containers() {
    let mut members = vec![member(0, Role::Validator), member(5, Role::Observer)];
    members.sort_by_key(|member| member.site);
    let (network, members) = (Address([10, 77, 1, 0].into()), List::first(members));
    let mut mesh = Mesh::founded_by(Genesis { network, prefix: 28, members, ..Mesh::new().genesis });
    let records: Vec<_> = (2..15).map(|n| mesh.sign(0, Message::Register(register(n)))).collect();
    let (block, _, refused) = build(&mesh.state, site(0), mesh.now, records);
    assert_eq!((block.records.len(), refused), (13, vec![]));
}

fn numbered(n: u32) -> ContainerId {
    let mut id = ContainerId([0xaa; 16]);
    id.0[..4].copy_from_slice(&n.to_le_bytes());
    id
}
