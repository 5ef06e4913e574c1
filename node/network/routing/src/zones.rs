//! Derives a container's name scope and [`Zone`] from its attributes. Nothing is cached, so both follow a change of its home.

use godwit_dataplane::zone::{OperatorNetwork, Zone};
use godwit_ledger::state::State;
use godwit_protocol::Hash;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::constraints::Constraints;
use godwit_protocol::operator::Home;
use godwit_protocol::profile::Instance;

/// Completes a new container's attributes.
pub fn with_network(state: &State, attributes: Attributes, shared: bool) -> Attributes {
    let home = attributes.get::<Home>().filter(|home| home.tenant.is_none());
    if home.is_none() {
        return attributes;
    }
    let guest = attributes.has::<Instance>() && service_scope(state, &attributes) != State::name_scope(home.as_ref());
    attributes.with(&OperatorNetwork { shared, guest })
}

/// The scope in which a container has its names, and resolves those of others.
pub(super) fn scope(state: &State, attributes: &Attributes) -> Hash {
    match attributes.get() {
        Some(OperatorNetwork { guest: true, .. }) => service_scope(state, attributes),
        _ => State::name_scope(attributes.get().as_ref()),
    }
}

pub fn zone(state: &State, attributes: &Attributes) -> Zone {
    let Some(home) = attributes.get::<Home>() else { return Zone::Homeless };
    match attributes.get() {
        _ if home.tenant.is_some() => Zone::Tenant(State::name_scope(Some(&home))),
        Some(OperatorNetwork { shared: false, .. }) => Zone::Operator(scope(state, attributes)),
        _ => Zone::Shared(scope(state, attributes)),
    }
}

/// The scope of whoever defined an instance's service. An instance of a changed or removed service gets one of its own,
/// because another operator may have taken the service's name. So does one whose home the service's constraints exclude: the
/// ledger lets any member claim to run an instance.
fn service_scope(state: &State, attributes: &Attributes) -> Hash {
    let Some(Instance { profile, revision, .. }) = attributes.get() else { return Hash::ZERO };
    let allows_home = |constraints: Constraints| {
        attributes.get().is_some_and(|Home { site, .. }| state.check_constraints(&constraints, &site, &site).is_ok())
    };
    let stored = state.profile(&profile).filter(|stored| {
        stored.profile.revision() == revision && allows_home(stored.attributes.get().unwrap_or_default())
    });
    stored.map_or_else(
        || Hash::of_parts("godwit/former service", &[&revision.0]),
        |stored| State::name_scope(Some(&stored.home)),
    )
}

#[cfg(test)]
pub(super) mod tests {
    use godwit_dataplane::zone::Reach;
    use godwit_ledger::testing::{Mesh, key, site};
    use godwit_protocol::bounded::{List, Text};
    use godwit_protocol::container::Kind;
    use godwit_protocol::operator::Mandate;
    use godwit_protocol::profile::{NamedProfile, Priority, profile_id};
    use godwit_protocol::record::profile::{ProfileChange, ProfileRecord};
    use godwit_protocol::{Bytes, Message, MilliCpu, Millis, Signed};

    use super::*;

    /// The attributes of a container that site `n` of this operator has registered without a network.
    pub fn homed(state: &State, n: u8, operator: Option<u8>, tenant: Option<&str>) -> Attributes {
        let sign = |operator| Signed::sign(&state.mesh(), &key(operator), Mandate { site: site(n), commands: true });
        let mandate = operator.map(|operator| sign(operator).unwrap().into_signed());
        Attributes::default().with(&Home { site: site(n), mandate, tenant: tenant.map(Text::clipped) })
    }

    /// Lets site 0 of operator 20 add a profile. Returns the attribute of its instances.
    pub fn add_service(mesh: &mut Mesh, constraints: &Constraints) -> Instance {
        let profile = NamedProfile {
            name: Text::clipped("detect"),
            cpu: MilliCpu(100),
            memory: Bytes(1 << 20),
            gpu: 0,
            kind: Kind::Stateful,
            priority: Priority::default(),
            deadline: Millis(100),
            service: None,
        };
        let home: Home = homed(&mesh.state, 0, Some(20), None).get().unwrap();
        let instance =
            Instance { profile: profile_id(&home, "detect"), revision: profile.revision(), delay: Millis(1) };
        let change = ProfileChange::Add(Box::new(profile));
        mesh.say(
            0,
            Message::Profile(Box::new(ProfileRecord {
                home,
                change,
                attributes: Attributes::default().with(constraints),
            })),
        );
        instance
    }

    #[test]
    fn containers_reach_their_own_operators_and_on_the_shared_network_each_other() {
        let state = &Mesh::new().state;
        let old = |n, operator| homed(state, n, operator, None);
        let new = |n, operator, shared| with_network(state, old(n, operator), shared);
        let rekeyed = new(0, Some(20), false).with(&old(0, Some(21)).get::<Home>().unwrap());
        let rows = [
            (new(0, Some(20), false), "xx.....x."),
            (old(1, Some(20)), "xx.x...x."),
            (new(2, Some(21), false), "..xxx..x."),
            (new(2, Some(21), true), ".xxxx..x."),
            (rekeyed, "..xxx..x."),
            (new(3, None, false), ".....xxx."),
            (new(4, None, false), ".....xxx."),
            (Attributes::default(), "xxxxxxxx."),
            (with_network(state, homed(state, 0, Some(20), Some("acme")), true), "........x"),
        ];
        for (from, expected) in &rows {
            let from = zone(state, from);
            let reached: String =
                rows.iter().map(|(to, _)| if from.reaches(&zone(state, to)) { 'x' } else { '.' }).collect();
            assert_eq!((reached.as_str(), Zone::parse(&from.to_string())), (*expected, Some(from)));
        }
    }

    #[test]
    fn an_instance_is_on_the_network_of_its_services_operator_and_never_on_its_hosts() {
        let mut mesh = Mesh::new();
        let [author, host] = [(0, 20), (1, 21)].map(|(n, operator)| homed(&mesh.state, n, Some(operator), None));
        let without = mesh.state.clone();
        let instance = add_service(&mut mesh, &Constraints::default());
        let [own, guest] = [&author, &host].map(|at| with_network(&mesh.state, at.clone().with(&instance), false));
        let reached = |state, from| [&author, &host].map(|to| zone(state, from).reaches(&zone(state, to)));
        assert_eq!([reached(&mesh.state, &guest), reached(&without, &own)], [[true, false]; 2]);
        assert_eq!(reached(&without, &guest), [false; 2]);
    }

    #[test]
    fn an_instance_from_a_site_that_its_service_excludes_is_not_on_that_services_network() {
        let mut mesh = Mesh::new();
        let instance = add_service(&mut mesh, &Constraints { sites: List::first([site(1)]), ..Constraints::default() });
        let state = &mesh.state;
        let author = zone(state, &homed(state, 0, Some(20), None));
        let guests = [1, 2].map(|n| with_network(state, homed(state, n, Some(21), None).with(&instance), false));
        assert_eq!(guests.map(|guest| zone(state, &guest).reaches(&author)), [true, false]);
    }
}
