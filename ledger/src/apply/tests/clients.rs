//! Enrolment and binding of clients.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::record::register::Register;
use godwit_protocol::{Address, ClientId, Message};

use super::refuses;
use crate::genesis::{Genesis, VersionedGenesis};
use crate::refusal::Refusal;
use crate::rules::build;
use crate::state::State;
use crate::testing::{Mesh, container, done, ready, register, site};

fn client(n: u8) -> ClientId {
    ClientId([n; 32])
}

fn address(n: u8) -> Address {
    Address([10, 77, 0, n].into())
}

fn record(change: ClientChange) -> Message {
    Message::Client(ClientRecord { change, attributes: Attributes::default() })
}

fn enroll(n: u8, address: Address) -> Message {
    record(ClientChange::Enroll { client: client(n), name: Text::clipped("bus"), address })
}

fn unenroll(n: u8) -> Message {
    record(ClientChange::Unenroll { client: client(n) })
}

fn bind(n: u8, clients: &[u8]) -> Message {
    record(ClientChange::Bind { container: container(n), clients: List::first(clients.iter().copied().map(client)) })
}

#[test]
fn an_enrolment_needs_rules_2_a_new_client_and_a_free_address() {
    refuses(&mut Mesh::founded_at(1), vec![(0, enroll(1, address(9)), Refusal::NeedsRules { needed: 2, rules: 1 })]);
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, Message::Register(register(1)));
    mesh.say(4, enroll(1, address(9)));
    let (taken, outside) = (register(1).address, Address([10, 78, 0, 9].into()));
    let of_client = Refusal::AddressOfClient { address: address(9), client: client(1) };
    let cases = vec![
        (0, enroll(1, address(10)), Refusal::ClientKnown(client(1))),
        (0, enroll(2, outside), Refusal::AddressOutside(outside)),
        (0, enroll(2, taken), Refusal::AddressTaken { address: taken, container: container(1) }),
        (0, enroll(2, address(9)), of_client.clone()),
        (0, Message::Register(Register { address: address(9), ..register(2) }), of_client),
        (5, enroll(2, address(10)), Refusal::Observer(site(5))),
    ];
    refuses(&mut mesh, cases);
}

#[test]
fn clients_get_at_most_half_of_the_addresses() {
    let mut mesh = Mesh::new();
    mesh.state = State::founded(&VersionedGenesis { rules: 2, body: Genesis { prefix: 24, ..mesh.genesis.clone() } });
    let records: Vec<_> = (2..=130).map(|n| mesh.sign(0, enroll(n, address(n)))).collect();
    let (_, applied, refused) = build(&mesh.state, site(0), mesh.now, records);
    assert!(matches!(refused[..], [(_, Refusal::TooManyClients(128))]), "{refused:?}");
    assert_eq!(applied.state.clients().count(), 128);
}

#[test]
fn its_home_or_a_validator_unenrols_a_client_and_frees_its_address() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(0, enroll(1, address(9)));
    let cases =
        vec![(4, unenroll(1), Refusal::NotItsHome(site(0))), (0, unenroll(2), Refusal::UnknownClient(client(2)))];
    refuses(&mut mesh, cases);
    mesh.say(1, unenroll(1));
    mesh.say(4, enroll(2, address(9)));
    mesh.say(4, unenroll(2));
    assert_eq!((mesh.state.clients().count(), mesh.state.client_at(&address(9))), (0, None));
}

#[test]
fn only_the_owner_binds_clients_and_may_while_an_offer_is_open() {
    let mut mesh = Mesh::founded_at(2);
    let offer = mesh.awarded(1);
    mesh.say(0, bind(1, &[1, 2]));
    let cases = vec![
        (1, bind(1, &[1]), Refusal::NotTheOwner(site(0))),
        (0, bind(2, &[1]), Refusal::UnknownContainer(container(2))),
        (0, bind(1, &[1, 2]), Refusal::NoChange),
        (0, bind(1, &[3, 3]), Refusal::ClientTwice(client(3))),
    ];
    refuses(&mut mesh, cases);
    mesh.say(1, ready(offer, 1));
    mesh.say(1, mesh.receipt(offer, 1, 1));
    refuses(&mut mesh, vec![(0, bind(1, &[]), Refusal::NotTheOwner(site(1)))]);
    mesh.say(1, done(offer));
    let moved = mesh.state.container(&container(1)).expect("it is registered");
    assert_eq!(moved.register.clients[..], [client(1), client(2)]);
}

#[test]
fn a_snapshot_keeps_clients_and_their_addresses() {
    let mut mesh = Mesh::founded_at(2);
    mesh.say(4, enroll(1, address(9)));
    let back = State::decode(&mesh.genesis, &mesh.state.encode()).expect("a snapshot");
    assert_eq!((back.root(), back.client_at(&address(9))), (mesh.state.root(), Some(client(1))));
    let enrolled = back.client(&client(1)).expect("it is enrolled");
    assert_eq!((enrolled.name.as_str(), enrolled.address, enrolled.home), ("bus", address(9), site(4)));
}
