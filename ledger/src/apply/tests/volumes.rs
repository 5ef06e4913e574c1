//! Rules 4: each named volume has one site.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::register::{Register, Retire};
use godwit_protocol::record::revision::RevisionChange;
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::record::volume::VolumeChange;
use godwit_protocol::record::volume::VolumeStep::{self, Abort, Forget, GiveUp, Receipt, Yield};
use godwit_protocol::volume::{VolumeId, with_names};
use godwit_protocol::{Message, Millis, Signed};

use super::constraints::{NEW, OLD, OTHER, declare, mandate, operator};
use crate::refusal::Refusal;
use crate::refusal::VolumeObstacle::{self, AlsoAt, BadName, Changed, KeptAt, LostAt, NotAllowed, UsedBy};
use crate::state::{State, VolumeStatus};
use crate::testing::{Mesh, bid, container, done, key, offer, ready, register, site};

/// Sites 0 to 2 are of one operator, and site 3 is another's.
fn mesh_at(rules: u16) -> Mesh {
    let mut mesh = Mesh::founded_at(rules);
    for (of, by) in [(0, OLD), (1, OLD), (2, OLD), (3, OTHER)] {
        mesh.say(of, declare(&mesh, of, by, None));
    }
    mesh
}

fn data() -> VolumeId {
    VolumeId::new(State::operator_scope(operator(OLD), None), "data")
}

fn naming(attributes: Attributes, volume: &str) -> Attributes {
    with_names(attributes, &[volume.to_owned()]).unwrap()
}

fn deploy_as(mesh: &Mesh, by: u8, at: u8, n: u8, volume: &str) -> Message {
    let home = Home { site: site(at), mandate: mandate(mesh, by, at), tenant: None };
    let register = Register { name: Text::clipped(&format!("c{n}")), ..register(n) };
    Message::Register(register).with_attributes(naming(Attributes::default().with(&home), volume))
}

fn deploy(mesh: &Mesh, at: u8, n: u8) -> Message {
    deploy_as(mesh, OLD, at, n, "data")
}

fn retire(n: u8) -> Message {
    Message::Retire(Retire { container: container(n) })
}

fn revise(mesh: &Mesh, by: u8, volume: &str) -> Message {
    let mut next = mesh.state.next_revision(&container(1), mesh.now.after(Millis(60_000))).unwrap();
    next.attributes = naming(next.attributes, volume);
    RevisionChange::Begin(Box::new(Signed::sign(&mesh.state.mesh(), &key(by), next).unwrap().into_signed())).into()
}

fn step(mesh: &Mesh, at: u8, step: VolumeStep) -> Message {
    mesh.state.kept_volume(&data(), &site(at)).unwrap().step(step)
}

fn declared(id: VolumeId) -> Message {
    VolumeChange::Declare { volumes: List::first([id]), is_complete: true }.into()
}

fn kept_at(at: u8) -> Mesh {
    let mut mesh = mesh_at(4);
    mesh.say(at, deploy(&mesh, at, 9));
    mesh.say(at, retire(9));
    mesh
}

/// Container 1 moves from site 0 to site 1.
fn hand_over(mesh: &mut Mesh) {
    let offer = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2, 3])));
    for by in 1..=3 {
        mesh.say(by, bid(offer, 100 * u16::from(by)));
    }
    let attempt = mesh.state.offer(&offer).unwrap().attempt;
    mesh.say(1, ready(offer, attempt));
    mesh.say(1, mesh.receipt(offer, attempt, 1));
    mesh.say(1, done(offer));
}

/// A site that has caught up by a snapshot refuses it too.
#[track_caller]
fn refused(mesh: &mut Mesh, by: u8, message: impl Fn(&Mesh) -> Message, why: VolumeObstacle) {
    for _ in 0..2 {
        assert!(matches!(mesh.refusal(by, message(mesh)), Refusal::Volume(_, its) if its == why));
        mesh.state = State::decode(mesh.state.founding(), &mesh.state.encode()).unwrap();
    }
}

#[test]
fn a_volume_follows_its_container_and_outlives_it() {
    let mut mesh = mesh_at(4);
    mesh.say(0, deploy(&mesh, 0, 1));
    refused(&mut mesh, 2, |mesh| deploy(mesh, 2, 2), UsedBy(container(1)));
    mesh.say(3, deploy_as(&mesh, OTHER, 3, 3, "data"));
    hand_over(&mut mesh);
    mesh.say(1, retire(1));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 2), KeptAt(site(1)));
    refused(&mut mesh, 0, |mesh| step(mesh, 1, Forget), NotAllowed);
    let late = step(&mesh, 1, Forget);
    mesh.say(1, deploy(&mesh, 1, 2));
    mesh.say(1, retire(2));
    refused(&mut mesh, 1, |_| late.clone(), Changed);
    mesh.say(1, step(&mesh, 1, Forget));
    mesh.say(0, deploy(&mesh, 0, 2));
}

#[test]
fn a_revision_leaves_a_volume_when_its_trial_ends_and_gets_none_from_another_site() {
    let mut mesh = mesh_at(4);
    mesh.say(0, deploy(&mesh, 0, 1));
    mesh.say(0, revise(&mesh, 0, "other"));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 2), UsedBy(container(1)));
    mesh.say(0, RevisionChange::Keep { container: container(1), number: 2 }.into());
    hand_over(&mut mesh);
    refused(&mut mesh, 1, |mesh| revise(mesh, 0, "data"), KeptAt(site(0)));
}

#[test]
fn a_site_that_gives_no_commands_mounts_no_volume_of_another_site() {
    let mut mesh = kept_at(1);
    mesh.say(0, deploy_as(&mesh, OLD, 0, 1, "own"));
    hand_over(&mut mesh);
    let silent = Signed::sign(&mesh.state.mesh(), &key(OLD), Mandate { site: site(0), commands: false }).unwrap();
    mesh.say(0, TrustChange::Declare(Declaration { mandate: Some(silent.into_signed()), ..Default::default() }).into());
    refused(&mut mesh, 1, |mesh| revise(mesh, 0, "data"), NotAllowed);
    refused(&mut mesh, 0, |mesh| step(mesh, 1, GiveUp(None)), NotAllowed);
    mesh.say(1, revise(&mesh, 2, "data"));
}

#[test]
fn the_first_of_receipt_abort_and_mount_decides_a_move() {
    let mut mesh = kept_at(0);
    refused(&mut mesh, 1, |mesh| step(mesh, 0, Yield(site(1))), NotAllowed);
    mesh.say(0, step(&mesh, 0, Yield(site(1))));
    let receipt = step(&mesh, 0, Receipt);
    refused(&mut mesh, 2, |_| receipt.clone(), NotAllowed);
    mesh.say(0, step(&mesh, 0, Abort));
    mesh.say(0, step(&mesh, 0, Yield(site(1))));
    refused(&mut mesh, 1, |_| receipt.clone(), Changed);
    let receipt = step(&mesh, 0, Receipt);
    mesh.say(0, deploy(&mesh, 0, 1));
    refused(&mut mesh, 1, |_| receipt.clone(), Changed);
    mesh.say(0, retire(1));

    mesh.say(0, step(&mesh, 0, Yield(site(1))));
    let abort = step(&mesh, 0, Abort);
    mesh.say(1, step(&mesh, 0, Receipt));
    refused(&mut mesh, 0, |_| abort.clone(), Changed);
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 1), KeptAt(site(1)));
    refused(&mut mesh, 1, |mesh| step(mesh, 1, Yield(site(0))), AlsoAt(site(0)));
    mesh.say(1, deploy(&mesh, 1, 1));
}

#[test]
fn a_lost_sites_volume_holds_its_name_until_it_is_given_up() {
    let mut mesh = mesh_at(4);
    mesh.say(0, deploy(&mesh, 0, 1));
    hand_over(&mut mesh);
    assert_eq!(mesh.state.abandoned(site(1), true), [], "it would start empty");
    mesh.say(0, mesh.amendment(MeshChange::Abandon { site: site(1), restart: false }, &[0, 2, 3]));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 2), LostAt(site(1)));
    refused(&mut mesh, 3, |mesh| step(mesh, 1, GiveUp(None)), NotAllowed);
    mesh.say(2, step(&mesh, 1, GiveUp(None)));
    mesh.say(0, deploy(&mesh, 0, 2));
    assert_eq!(mesh.state.kept_volume(&data(), &site(1)).unwrap().status, VolumeStatus::GivenUp);
}

#[test]
fn a_volume_follows_its_sites_key_and_outlasts_its_membership() {
    let mut mesh = kept_at(1);
    mesh.say(0, mesh.membership(mesh.state.membership_epoch(), mesh.rotation(1, 8), &[0, 2, 3]));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 1), KeptAt(site(8)));
    mesh.say(0, mesh.membership(mesh.state.membership_epoch(), Change::Remove(site(8)), &[0, 2, 3]));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 1), LostAt(site(8)));
    mesh.say(0, step(&mesh, 8, GiveUp(None)));
    assert_eq!(mesh.state.volumes_kept_at(&site(8)).count(), 0);
}

#[test]
fn a_new_operator_key_finds_the_volumes_of_the_old_one() {
    let mut mesh = kept_at(1);
    mesh.say(0, declare(&mesh, 0, NEW, Some(OLD)));
    refused(&mut mesh, 0, |mesh| deploy_as(mesh, NEW, 0, 1, "data"), KeptAt(site(1)));
    mesh.say(1, declare(&mesh, 1, NEW, Some(OLD)));
    mesh.say(1, VolumeChange::Rescope { from: data().scope, to: State::operator_scope(operator(NEW), None) }.into());
    refused(&mut mesh, 2, |mesh| deploy(mesh, 2, 1), KeptAt(site(1)));
    mesh.say(1, deploy_as(&mesh, NEW, 1, 1, "data"));
    assert_eq!(mesh.state.volumes_kept_at(&site(1)).count(), 0);
}

#[test]
fn of_two_volumes_from_before_the_upgrade_neither_is_used_until_one_is_given_up() {
    let mut mesh = mesh_at(3);
    assert_eq!(mesh.refusal(0, declared(data())), Refusal::NeedsRules { needed: 4, rules: 3 });
    mesh.say(0, mesh.amendment(MeshChange::Upgrade { rules: 4 }, &[0, 1, 2]));
    mesh.say(0, declared(data()));
    mesh.say(1, declared(data()));
    refused(&mut mesh, 0, |mesh| deploy(mesh, 0, 1), AlsoAt(site(1)));
    assert_eq!([0, 1, 2].map(|n| mesh.state.has_volumes_of(&site(n))), [true, true, false]);
    mesh.say(0, step(&mesh, 1, GiveUp(None)));
    mesh.say(0, deploy(&mesh, 0, 1));
    mesh.say(2, declared(data()));
    assert!(mesh.state.kept_volume(&data(), &site(2)).is_none(), "the one in use keeps its name");
}

#[test]
fn another_operators_declaration_takes_no_volume_and_names_no_path() {
    let mut mesh = kept_at(0);
    refused(&mut mesh, 3, |_| declared(VolumeId::new(data().scope, "../data")), BadName);
    mesh.say(3, declared(data()));
    mesh.say(0, deploy(&mesh, 0, 1));
}
