//! Tests that a client follows a recovery only by its operator's consent or by its hash, and other changes of the validators by itself.

use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::{ValidatorChain, link};
use godwit_ledger::recover;
use godwit_ledger::testing::{Mesh, client_key, key, member, register, site};
use godwit_protocol::attributes::Attributes;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::parameters::Setting;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::quorum_recovery::Consent;
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::seats::Seating;
use godwit_protocol::version::NEWEST_RULES;
use godwit_protocol::{Address, Message};

use super::*;

const OPERATOR: u8 = 50;

fn client() -> ClientId {
    client_key(0).verifying_key().into()
}

fn declare(mesh: &mut Mesh, n: u8) {
    let mandate = Signed::sign(&mesh.state.mesh(), &key(OPERATOR), Mandate { site: site(n), commands: true });
    let declaration = Declaration { mandate: Some(mandate.unwrap().into_signed()), ..Declaration::default() };
    mesh.say(n, TrustChange::Declare(declaration).into());
}

/// Site 0's registration of container `n`, under a tenant of its own because all have one name.
fn registration(n: u8) -> Message {
    let home = Home { site: site(0), mandate: None, tenant: Some(Text::clipped(&format!("tenant-{n}"))) };
    Message::Register(register(n)).with_attributes(Attributes::default().with(&home))
}

fn enrolled() -> Mesh {
    let mut mesh = Mesh::founded_at(NEWEST_RULES);
    declare(&mut mesh, 0);
    let address = Address([10, 77, 9, 1].into());
    let change = ClientChange::Enroll { client: client(), name: Text::clipped("bus"), address };
    let attributes = Attributes::default().with(&EnrolledBy(key(OPERATOR).verifying_key().into()));
    mesh.say(0, Message::Client(ClientRecord { change, attributes }));
    mesh
}

fn genesis(mesh: &Mesh) -> VersionedGenesis {
    VersionedGenesis { rules: NEWEST_RULES, body: mesh.genesis.clone() }
}

fn response(state: &State, proof: Proof) -> Vec<u8> {
    Directory::new(state.clone(), Some(proof)).view_response(site(0), client(), &[], &Query::default()).unwrap()
}

/// The response for the last block, with the links of the blocks before it.
fn latest(mesh: &Mesh) -> Vec<u8> {
    let links = mesh.chain.windows(2).filter_map(|pair| link(&pair[0], pair[1].block.header.validators));
    let certificate = mesh.chain.last().unwrap().certificate.clone();
    response(&mesh.state, Proof { chain: ValidatorChain { links: List::first(links) }, certificate })
}

/// The hash and the response of a recovery by site 0 alone, to which a key has consented.
fn recovery(mesh: &Mesh, consenting: u8) -> (Hash, Vec<u8>) {
    let (state, id) = (&mesh.state, mesh.state.mesh());
    let plan = recover::plan(state, site(0), &[1, 2, 3].map(site).into()).unwrap();
    let consent = Signed::sign(&id, &key(consenting), Consent { plan: plan.id(&id) }).unwrap().into_signed();
    let tips = vec![recover::sign_tip(state, &key(0), &plan)];
    let block = recover::build(state, &key(0), mesh.now, (plan, vec![consent]), tips).unwrap();
    let (signature, after) = (recover::sign(state, &key(0), &block).unwrap(), mesh.judge(&block).unwrap().state);
    let committed = recover::certify(block, vec![signature]).unwrap();
    let chain = ValidatorChain { links: List::first(CertifiedRecord::of(&committed, 0)) };
    (committed.block.header.hash(), response(&after, Proof { chain, certificate: committed.certificate }))
}

fn view_of(mesh: &Mesh) -> View {
    let genesis = genesis(mesh);
    View::founded(&genesis, client()).updated(&genesis, &Query::default(), &latest(mesh)).unwrap().unwrap()
}

fn update(mesh: &Mesh, view: &View, response: &[u8], hash: Option<Hash>) -> Result<Option<View>, BadDirectory> {
    view.updated_accepting(&genesis(mesh), &Query::default(), response, &Accepted::new(hash, view.operator()))
}

#[test]
fn a_client_follows_its_operators_recovery_also_below_its_height_and_never_goes_back() {
    let mut mesh = enrolled();
    let (_, recovered) = recovery(&mesh, OPERATOR);
    mesh.say(0, registration(1));
    mesh.say(0, registration(2));
    let view = update(&mesh, &view_of(&mesh), &recovered, None).unwrap().unwrap();
    assert_eq!(view.height(), Height(3));
    assert!(view.updated(&genesis(&mesh), &Query::default(), &recovered).unwrap().is_some());
    assert!(matches!(update(&mesh, &view, &latest(&mesh), None), Err(BadDirectory::Fork)));
}

#[test]
fn a_recovery_without_its_operators_consent_needs_its_hash() {
    let mesh = enrolled();
    let ((hash, recovered), view) = (recovery(&mesh, OPERATOR + 1), view_of(&mesh));
    assert_eq!(update(&mesh, &view, &recovered, None).unwrap_err().recovery().unwrap().block, hash);
    assert!(update(&mesh, &view, &recovered, Some(hash)).unwrap().is_some());
}

#[test]
fn a_recovery_from_an_earlier_membership_needs_its_hash() {
    let mut mesh = enrolled();
    let (hash, recovered) = recovery(&mesh, OPERATOR);
    let promotion = mesh.membership(mesh.state.membership_epoch(), Change::Put(member(4, Role::Validator)), &[0, 1, 2]);
    mesh.say(0, promotion);
    mesh.signers = vec![0, 1, 2, 3];
    mesh.say(0, registration(1));
    let view = view_of(&mesh);
    assert!(update(&mesh, &view, &recovered, None).unwrap_err().recovery().is_some());
    assert!(update(&mesh, &view, &recovered, Some(hash)).unwrap().is_some());
}

#[test]
fn a_client_verifies_what_two_of_three_decide_after_a_seat_has_passed_on() {
    let mut mesh = enrolled();
    (1..5).for_each(|n| declare(&mut mesh, n));
    let wanted = Setting { key: Text::clipped("validators"), value: Some(Text::clipped("3")) };
    mesh.say(0, mesh.amendment(MeshChange::Parameters(List::first([wanted])), &[0, 1, 2]));
    mesh.say(0, mesh.membership(mesh.state.membership_epoch(), Change::Put(member(3, Role::Member)), &[0, 1, 2]));
    mesh.signers = vec![0, 1];
    let seating = Seating { seated: List::first([site(4)]), unseated: List::first([site(2)]) };
    mesh.say(0, mesh.amendment(MeshChange::Seats(seating), &[0, 1]));
    mesh.signers = vec![0, 4];
    mesh.say(0, registration(1));
    assert_eq!(view_of(&mesh).height(), mesh.state.height());
}
