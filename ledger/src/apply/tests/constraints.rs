//! Rules 3: declarations, constraints, and the replacement of an operator key.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::List;
use godwit_protocol::constraints::{Constraints, Exclusion, HostBound};
use godwit_protocol::operator::{Home, Mandate, Realm};
use godwit_protocol::record::failover::FailoverChange::{Alive, Suspect};
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::trust::{Declaration, KeyReplacement, Revocation, TrustChange};
use godwit_protocol::{Message, OperatorId, Signed};

use super::refuses;
use crate::refusal::Refusal::{self, Excluded};
use crate::state::State;
use crate::testing::failover::{checkpoint, protected_at, seek, standby_bid, takeover};
use crate::testing::{Mesh, bid, container, done, key, offer, register, site};

pub(super) const OLD: u8 = 20;
pub(super) const NEW: u8 = 21;
pub(super) const OTHER: u8 = 22;

pub(super) fn operator(n: u8) -> OperatorId {
    key(n).verifying_key().into()
}

pub(super) fn mandate(mesh: &Mesh, by: u8, of: u8) -> Option<Signed<Mandate>> {
    Some(Signed::sign(&mesh.state.mesh(), &key(by), Mandate { site: site(of), commands: true }).ok()?.into_signed())
}

pub(super) fn declare(mesh: &Mesh, of: u8, by: u8, replaces: Option<u8>) -> Message {
    let replaced = List::first(replaces.map(|old| KeyReplacement { old: operator(old), new: operator(by) }));
    TrustChange::Declare(Declaration { mandate: mandate(mesh, by, of), labels: List::default(), replaced }).into()
}

fn of_operator(n: u8) -> Constraints {
    Constraints { operators: List::first([operator(n)]), ..Constraints::default() }
}

pub(super) fn at_sites(sites: &[u8]) -> Constraints {
    Constraints { sites: List::first(sites.iter().copied().map(site)), ..Constraints::default() }
}

pub(super) fn constrain(constraints: Constraints) -> Message {
    TrustChange::Constrain { container: container(1), constraints }.into()
}

fn registration(mesh: &Mesh, n: u8, at: u8, by: u8) -> Message {
    let home = Home { site: site(at), mandate: mandate(mesh, by, at), tenant: None };
    Message::Register(register(n)).with_attributes(Attributes::default().with(&home).with(&of_operator(OLD)))
}

/// Sites 0 to 2 are of one operator, to whom container 1 at site 0 is confined. Site 3 is another's.
pub(super) fn confined() -> Mesh {
    let mut mesh = Mesh::founded_at(3);
    for (of, by) in [(0, OLD), (1, OLD), (2, OLD), (3, OTHER)] {
        mesh.say(of, declare(&mesh, of, by, None));
    }
    mesh.say(0, registration(&mesh, 1, 0, OLD));
    mesh
}

fn move_to_site_1(mesh: &mut Mesh) {
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[])));
    mesh.say(1, bid(id, 0));
    mesh.commit_due();
    mesh.say(1, mesh.receipt(id, 1, 1));
    mesh.say(1, done(id));
}

#[test]
fn an_excluded_site_can_neither_bid_nor_pass_for_an_allowed_one() {
    let mut mesh = confined();
    // Two named sites are enough, because no third is allowed.
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2])));
    let forged = mandate(&mesh, OTHER, 3).map(|mandate| Signed { author: operator(OLD), ..mandate });
    let forged = TrustChange::Declare(Declaration { mandate: forged, ..Declaration::default() });
    let cases = vec![
        (3, bid(id, 0), Excluded(Exclusion::Operators)),
        (4, bid(id, 0), Excluded(Exclusion::Operators)),
        (3, registration(&mesh, 2, 3, OTHER), Excluded(Exclusion::Operators)),
        (3, declare(&mesh, 1, OLD, None), Refusal::MandateOfOther(site(1))),
        (3, forged.into(), Refusal::MandateForged),
        (3, declare(&mesh, 3, OTHER, None), Refusal::NoChange),
        (3, constrain(Constraints::default()), Refusal::ForeignContainer(site(0))),
    ];
    refuses(&mut mesh, cases);
    mesh.say(1, constrain(Constraints::default()));
    mesh.say(3, bid(id, 0));
}

#[test]
fn rules_2_has_no_constraints() {
    let mut mesh = Mesh::founded_at(2);
    assert_eq!(mesh.refusal(0, declare(&mesh, 0, OLD, None)), Refusal::NeedsRules { needed: 3, rules: 2 });
    mesh.say(0, registration(&mesh, 1, 0, OLD));
    move_to_site_1(&mut mesh);
}

#[test]
fn tightening_ends_the_attempt_of_an_excluded_winner_and_a_pin_ends_the_offer() {
    let mut mesh = confined();
    let id = mesh.say(0, Message::Offer(offer(1, 1, &[1, 2])));
    mesh.say(1, bid(id, 0));
    mesh.say(2, bid(id, 900));
    mesh.say(0, constrain(at_sites(&[0, 2])));
    assert_eq!(mesh.state.offer(&id).unwrap().winner(), Some(site(2)));
    assert_eq!(mesh.refusal(1, mesh.receipt(id, 1, 1)), Refusal::WrongAttempt { current: 2, got: 1 });
    assert!(!mesh.state.must_stay(&container(1)));
    mesh.say(0, constrain(Constraints { pinned: true, ..Constraints::default() }));
    assert!(mesh.state.offer(&id).is_none() && mesh.state.must_stay(&container(1)));
    assert_eq!(mesh.refusal(0, Message::Offer(offer(1, 1, &[]))), Excluded(Exclusion::Pinned));
}

#[test]
fn tightening_removes_an_excluded_standby_unless_it_may_have_the_only_copy() {
    let mut mesh = protected_at(3);
    let copy = checkpoint(&mesh, 0);
    mesh.say(1, Suspect { site: site(0) }.into());
    mesh.say(0, constrain(at_sites(&[0, 2])));
    assert!(mesh.state.keeps_checkpoint(&site(1), &container(1)));
    assert_eq!(mesh.refusal(1, takeover(&mesh, &copy, &[1, 2, 3])), Excluded(Exclusion::Sites));
    mesh.say(0, Alive { suspicion: mesh.state.suspicion(&site(0)).unwrap() }.into());
    assert_eq!(mesh.state.holders(&container(1)), []);

    mesh.say(0, seek(&[1, 2]));
    assert_eq!(mesh.refusal(1, standby_bid(mesh.state.height(), false, 0)), Excluded(Exclusion::Sites));
    let pinned = Constraints { pinned: true, ..Constraints::default() };
    assert_eq!(mesh.refusal(0, constrain(pinned)), Refusal::PinnedAndProtected);
}

#[test]
fn an_abandoned_container_restarts_only_at_a_home_that_it_allows() {
    let mut mesh = confined();
    move_to_site_1(&mut mesh);
    assert_eq!(mesh.state.abandoned(site(1), true), [(container(1), Some(site(0)))]);
    mesh.say(0, constrain(at_sites(&[1, 2])));
    assert_eq!(mesh.state.abandoned(site(1), true), []);
}

#[test]
fn a_replacement_carries_the_sites_containers_over_and_leaves_the_thief_nothing() {
    let (mut mesh, id) = (confined(), container(1));
    let scope = State::name_scope(mesh.state.home(&id).as_ref());
    // The thief has site 3, and declares a successor first.
    mesh.say(3, declare(&mesh, 3, OLD, None));
    mesh.say(3, declare(&mesh, 3, OTHER, Some(OLD)));
    assert_eq!(mesh.state.constraints(&id), Some(of_operator(OLD)));

    for of in [0, 1] {
        mesh.say(of, declare(&mesh, of, NEW, Some(OLD)));
    }
    let home = mesh.state.home(&id).unwrap();
    assert_eq!((home.realm(), mesh.state.first_name_scope(&id)), (Realm::Operator(operator(NEW)), scope));
    assert!(mesh.state.is_name_taken(&home, "counter"));
    assert_eq!([1, 2, 3].map(|n| mesh.state.allows(&id, &site(n))), [true, false, false]);
    let cases = vec![
        (2, constrain(Constraints::default()), Refusal::ForeignContainer(site(0))),
        (3, declare(&mesh, 3, OLD, None), Refusal::MandateVoid),
        (4, registration(&mesh, 2, 4, OLD), Refusal::MandateVoid),
    ];
    refuses(&mut mesh, cases);
}

#[test]
fn a_site_with_the_new_key_adopts_the_containers_of_a_removed_home() {
    let mut mesh = confined();
    move_to_site_1(&mut mesh);
    mesh.say(1, declare(&mesh, 1, NEW, Some(OLD)));
    assert_eq!(mesh.state.home(&container(1)).unwrap().site, site(0));
    mesh.say(1, mesh.membership(0, Change::Remove(site(0)), &[1, 2, 3]));
    assert_eq!(mesh.state.home(&container(1)).unwrap().site, site(1));
    assert_eq!(mesh.state.constraints(&container(1)), Some(of_operator(NEW)));
}

#[test]
fn a_revoked_mandate_counts_nowhere() {
    let mut mesh = confined();
    let revocation = Signed::sign(&mesh.state.mesh(), &key(OLD), Revocation { site: site(1) }).unwrap().into_signed();
    let altered = Signed { body: Revocation { site: site(2) }, ..revocation.clone() };
    assert_eq!(mesh.refusal(1, TrustChange::Revoke(altered).into()), Refusal::MandateForged);
    mesh.say(0, TrustChange::Revoke(revocation).into());
    assert!(!mesh.state.allows(&container(1), &site(1)));
    assert_eq!(mesh.refusal(1, declare(&mesh, 1, OLD, None)), Refusal::MandateVoid);
}

#[test]
fn a_site_stays_allowed_under_its_new_key() {
    let mut mesh = confined();
    mesh.say(0, constrain(Constraints { sites: at_sites(&[0, 2]).sites, ..of_operator(OLD) }));
    mesh.say(0, mesh.membership(0, mesh.rotation(2, 9), &[0, 1, 3]));
    assert_eq!([2, 9].map(|n| mesh.state.allows(&container(1), &site(n))), [false, true]);
}

#[test]
fn a_key_is_voided_by_a_site_that_gives_it_up_even_if_the_thief_has_revoked_its_mandate() {
    let mut mesh = confined();
    let replaced = List::first([KeyReplacement { old: operator(OLD), new: operator(OTHER) }]);
    let keeping = Declaration { mandate: mandate(&mesh, OLD, 1), labels: List::default(), replaced };
    mesh.say(1, TrustChange::Declare(keeping).into());
    assert!(!mesh.state.is_replaced(operator(OLD)));

    let revocation = Signed::sign(&mesh.state.mesh(), &key(OLD), Revocation { site: site(0) }).unwrap().into_signed();
    mesh.say(2, TrustChange::Revoke(revocation).into());
    mesh.say(0, declare(&mesh, 0, NEW, Some(OLD)));
    assert!(mesh.state.is_replaced(operator(OLD)));
    assert_eq!(mesh.state.constraints(&container(1)), Some(of_operator(NEW)));
}

#[test]
fn a_member_cannot_declare_without_end() {
    let mut mesh = Mesh::founded_at(3);
    for by in 30..39 {
        mesh.say(0, declare(&mesh, 0, by, None));
    }
    assert_eq!(mesh.refusal(0, declare(&mesh, 0, OLD, None)), Refusal::TooManyDeclarations);
}

#[test]
fn a_container_that_uses_its_host_is_never_unpinned() {
    let (mut mesh, pinned) = (Mesh::founded_at(3), Constraints { pinned: true, ..Constraints::default() });
    let attributes = Attributes::default().with(&pinned).with(&HostBound);
    mesh.say(0, Message::Register(register(1)).with_attributes(attributes));
    mesh.say(0, constrain(Constraints { pinned: true, ..at_sites(&[0]) }));
    assert_eq!(mesh.refusal(0, constrain(Constraints::default())), Refusal::HostBound);
}
