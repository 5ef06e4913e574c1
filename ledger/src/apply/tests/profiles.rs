//! Adding, replacing and removing named profiles.

use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::container::Kind;
use godwit_protocol::operator::{Home, Mandate};
use godwit_protocol::profile::{BadProfile, NamedProfile, Priority, profile_id};
use godwit_protocol::record::profile::{ProfileChange, ProfileRecord};
use godwit_protocol::{Bytes, Message, MilliCpu, Millis, Signed};

use super::refuses;
use crate::refusal::Refusal;
use crate::rules::build;
use crate::state::State;
use crate::testing::{Mesh, key, site};

fn profile(name: &str, cpu: u32) -> Box<NamedProfile> {
    Box::new(NamedProfile {
        name: Text::clipped(name),
        cpu: MilliCpu(cpu),
        memory: Bytes(1 << 20),
        gpu: 0,
        kind: Kind::Stateful,
        priority: Priority::default(),
        deadline: Millis(100),
        service: None,
    })
}

fn home(n: u8) -> Home {
    Home { site: site(n), mandate: None, tenant: None }
}

fn mandated(mesh: &Mesh, n: u8, operator: u8, commands: bool) -> Home {
    let mandate = Signed::sign(&mesh.state.mesh(), &key(operator), Mandate { site: site(n), commands }).expect("small");
    Home { mandate: Some(mandate.into_signed()), ..home(n) }
}

fn record(home: Home, change: ProfileChange) -> Message {
    Message::Profile(Box::new(ProfileRecord { home, change, attributes: Attributes::default() }))
}

#[test]
fn a_new_profile_needs_rules_2_its_authors_home_valid_fields_and_a_free_name() {
    let add = |home, name, cpu| record(home, ProfileChange::Add(profile(name, cpu)));
    refuses(&mut Mesh::founded_at(1), vec![(0, add(home(0), "a", 100), Refusal::NeedsRules { needed: 2, rules: 1 })]);
    let mut mesh = Mesh::founded_at(2);
    mesh.say(4, add(home(4), "a", 100));
    let mut forged = mandated(&mesh, 0, 20, false);
    forged.mandate.as_mut().expect("it has one").body.commands = true;
    let cases = vec![
        (0, add(home(0), "a", 200), Refusal::ProfileKnown),
        (0, add(home(0), "b", 0), Refusal::Profile(BadProfile::Quota)),
        (0, add(home(1), "b", 100), Refusal::ProfileHome),
        (0, add(Home { site: site(0), ..mandated(&mesh, 1, 20, true) }, "b", 100), Refusal::ProfileHome),
        (0, add(forged, "b", 100), Refusal::ProfileHome),
    ];
    refuses(&mut mesh, cases);
    mesh.say(0, add(Home { tenant: Some(Text::clipped("acme")), ..home(0) }, "a", 200));
    let back = State::decode(&mesh.genesis, &mesh.state.encode()).expect("a snapshot");
    assert!(back.profiles().count() == 2 && back.profiles().eq(mesh.state.profiles()));
}

#[test]
fn only_its_home_or_its_operator_replaces_a_profile_and_a_validator_may_also_remove_it() {
    let mut mesh = Mesh::founded_at(2);
    let id = profile_id(&home(0), "a");
    let replace = |home, cpu| record(home, ProfileChange::Replace(profile("a", cpu)));
    let remove = |home| record(home, ProfileChange::Remove(id));
    mesh.say(0, record(mandated(&mesh, 0, 20, false), ProfileChange::Add(profile("a", 100))));
    let foreign = Refusal::ForeignProfile(site(0));
    let cases = vec![
        (1, replace(home(1), 200), foreign.clone()),
        (4, replace(mandated(&mesh, 4, 20, false), 200), foreign.clone()),
        (4, replace(mandated(&mesh, 4, 21, true), 200), foreign.clone()),
        (4, remove(home(4)), foreign),
    ];
    refuses(&mut mesh, cases);
    mesh.say(0, replace(home(0), 200));
    mesh.say(4, replace(mandated(&mesh, 4, 20, true), 300));
    let stored = mesh.state.profile(&id).expect("it stays");
    assert_eq!((stored.home.site, stored.profile.cpu), (site(0), MilliCpu(300)));
    mesh.say(1, remove(home(1)));
    refuses(
        &mut mesh,
        vec![(0, remove(home(0)), Refusal::UnknownProfile), (0, replace(home(0), 100), Refusal::UnknownProfile)],
    );
}

#[test]
fn a_tenant_has_at_most_64_profiles_at_a_site() {
    let mut mesh = Mesh::founded_at(2);
    let tenant = Home { tenant: Some(Text::clipped("acme")), ..home(0) };
    let add = |n| record(tenant.clone(), ProfileChange::Add(profile(&format!("p{n}"), 100)));
    let records: Vec<_> = (0..=64).map(|n| mesh.sign(0, add(n))).collect();
    let (_, _, refused) = build(&mesh.state, site(0), mesh.now, records);
    assert!(matches!(refused[..], [(_, Refusal::TooManyProfiles(64))]), "{refused:?}");
}
