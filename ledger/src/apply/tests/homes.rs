//! The `Home` of a `Register`, and names that are unique within their tenant.

use godwit_protocol::attributes::{Attribute, Attributes, Tag};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::operator::{Home, Mandate, Realm};
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{MeshId, Message, Signed};

use super::refuses;
use crate::refusal::Refusal;
use crate::state::State;
use crate::testing::{Mesh, container, key, register, site};

fn mandate(mesh: &MeshId, operator: u8, of: u8) -> Option<Signed<Mandate>> {
    Some(Signed::sign(mesh, &key(operator), Mandate { site: site(of), commands: true }).unwrap().into_signed())
}

fn home(mesh: &Mesh, of: u8, operator: Option<u8>, tenant: Option<&str>) -> Home {
    let mandate = operator.and_then(|operator| mandate(&mesh.state.mesh(), operator, of));
    Home { site: site(of), mandate, tenant: tenant.map(Text::clipped) }
}

/// Container `n`, which has the same name as all others.
fn at(home: &Home, n: u8) -> Message {
    Message::Register(register(n)).with_attributes(Attributes::default().with(home))
}

fn taken() -> Refusal {
    Refusal::NameTaken(register(1).name)
}

#[test]
fn a_home_is_the_authors_with_a_valid_mandate_for_it() {
    let mut mesh = Mesh::founded_at(2);
    let own = home(&mesh, 0, Some(20), None);
    let lent = Home { mandate: mandate(&mesh.state.mesh(), 20, 1), ..own.clone() };
    let of_other_mesh = Home { mandate: mandate(&MeshId([7; 32]), 20, 0), ..own.clone() };
    let garbled = Attribute { tag: Home::TAG, critical: false, value: List::first([1, 2, 3]) };
    let garbled = Message::Register(register(1)).with_attributes(Attributes::new(vec![garbled]).unwrap());
    let cases = vec![
        (1, at(&own, 1), Refusal::HomeNotAuthor(site(0))),
        (0, at(&lent, 1), Refusal::MandateOfOther(site(1))),
        (0, at(&of_other_mesh, 1), Refusal::MandateForged),
        (0, at(&home(&mesh, 0, None, Some("")), 1), Refusal::MalformedHome),
        (0, garbled, Refusal::MalformedHome),
    ];
    refuses(&mut mesh, cases);
    mesh.say(0, at(&own, 1));
    assert_eq!(mesh.state.home(&container(1)), Some(own));
}

#[test]
fn a_name_is_unique_within_its_realm_and_tenant_also_after_a_snapshot() {
    let mut mesh = Mesh::founded_at(2);
    // Site, operator and tenant of a first container, and the site from which its name is refused.
    let scopes = [
        (0, None, None, 1),
        (0, None, Some("acme"), 0),
        (1, None, Some("acme"), 1),
        (0, Some(20), None, 1),
        (0, Some(21), None, 1),
        (0, Some(20), Some("acme"), 1),
        (0, Some(20), Some("zenith"), 1),
    ];
    for (n, (first, operator, tenant, second)) in (1..).zip(scopes) {
        let (first_home, second_home) = (home(&mesh, first, operator, tenant), home(&mesh, second, operator, tenant));
        mesh.say(first, at(&first_home, n));
        refuses(&mut mesh, vec![(second, at(&second_home, 30), taken())]);
        let decoded = State::decode(&mesh.genesis, &mesh.state.encode()).unwrap();
        assert!(decoded.is_name_taken(&second_home, "counter") && !decoded.is_name_taken(&second_home, "other"));
    }
    mesh.say(0, Message::Retire(Retire { container: container(1) }));
    let freed = at(&home(&mesh, 1, None, None), 30);
    mesh.say(1, freed);
}

#[test]
fn a_name_of_rules_1_is_taken_until_its_last_container_is_retired() {
    let mut mesh = Mesh::founded_at(1);
    for n in [1, 2] {
        mesh.say(0, Message::Register(register(n)));
    }
    let upgrade = mesh.amendment(MeshChange::Upgrade { rules: 2 }, &[0, 1, 2]);
    mesh.say(0, upgrade);
    let third = at(&home(&mesh, 1, None, None), 3);
    for n in [1, 2] {
        refuses(&mut mesh, vec![(1, third.clone(), taken())]);
        mesh.say(0, Message::Retire(Retire { container: container(n) }));
    }
    mesh.say(1, third);
}

#[test]
fn a_home_follows_its_sites_key_and_outlives_its_membership() {
    let mut mesh = Mesh::founded_at(2);
    let (alone, operated) = (home(&mesh, 4, None, Some("acme")), home(&mesh, 4, Some(20), Some("acme")));
    mesh.say(4, at(&alone, 1));
    mesh.say(4, at(&operated, 2));
    let rotation = mesh.membership(0, mesh.rotation(4, 9), &[0, 1, 2]);
    mesh.say(0, rotation);
    let homes = |mesh: &Mesh| [1, 2].map(|n| mesh.state.home(&container(n)).map(|home| (home.site, home.realm())));
    let rotated = [Some((site(9), Realm::Site(site(9)))), Some((site(9), operated.realm()))];
    assert_eq!(homes(&mesh), rotated);
    assert!(!mesh.state.is_name_taken(&alone, "counter"));
    let again = at(&home(&mesh, 9, None, Some("acme")), 3);
    refuses(&mut mesh, vec![(9, again, taken())]);

    let removal = mesh.membership(1, Change::Remove(site(9)), &[0, 1, 2]);
    mesh.say(0, removal);
    assert_eq!(homes(&mesh), rotated);
    // The second removal retires what the site still owns.
    let removal = mesh.membership(2, Change::Remove(site(9)), &[0, 1, 2]);
    mesh.say(0, removal);
    assert!(!mesh.state.is_name_taken(&operated, "counter"));
}
