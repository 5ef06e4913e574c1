//! Records a container's named networks in the ledger, and derives from there who is on which, for the firewall and for DNS.
//!
//! A network is no record of its own: it exists while a container names it, and its name counts within a tenant or an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{Deploy, Transport};
use godwit_containers::Protocol;
use godwit_dataplane::internal::ServedPorts;
use godwit_dataplane::zone::{Network, Networks, OperatorNetwork};
use godwit_ledger::state::State;
use godwit_options::{DEFAULT_NETWORK, project_network};
use godwit_protocol::Hash;
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::group::GroupMember;
use godwit_protocol::operator::Home;
use serde::{Deserialize, Serialize};

use super::zones;

/// The most pairs in one project of a container without named networks and one that is linked to it. Each pair is an element of the
/// firewall and of the DNS index at every site.
const LINKED_PAIRS_MAX: usize = 4096;

/// A container's named networks. Without this attribute it is on the default network, and on its project's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedNetworks {
    pub networks: Vec<Attachment>,
    /// The ports in the container that it publishes, each with whether it is UDP. They stay open on internal networks.
    pub served: Vec<(u16, bool)>,
}

impl NamedNetworks {
    /// Whether all of the networks were internal when they were recorded.
    pub fn are_internal(&self) -> bool {
        self.networks.iter().all(|network| network.is_internal)
    }
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by each site: the names count only in the container's scope, and not for another operator's service instance.
impl Tag for NamedNetworks {
    const TAG: u16 = 80;
    const CRITICAL: bool = false;
}

/// A container's place on one network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    name: String,
    /// Whether the container leaves it to others to say if the network is internal.
    is_external: bool,
    /// For an external network, what the others said when it was recorded. That counts while none of them is left.
    is_internal: bool,
    aliases: Vec<String>,
}

/// Refuses named networks about which projects would disagree.
pub fn check(state: &State, deploy: &Deploy, home: Option<&Home>) -> Result<(), ApiProblem> {
    let wanted = &deploy.options.network.networks;
    if wanted.is_empty() {
        return Ok(());
    }
    let scope = zones::scope(state, &home.into_iter().fold(Attributes::default(), Attributes::with));
    for other in recorded(state, &[]).values().filter(|its| its.scope == scope && its.naming.project != deploy.project)
    {
        for its in other.named.iter().flat_map(|named| &named.networks).filter(|its| its.name != DEFAULT_NETWORK) {
            let (state, remedy) = match wanted.get(&its.name).and_then(|wanted| wanted.internal) {
                Some(true) if !its.is_internal => {
                    ("not internal", "take that off the network first, or choose another name")
                }
                Some(false) if its.is_internal && !its.is_external => {
                    ("internal", "declare it as `external` or `internal` here")
                }
                _ => continue,
            };
            let whom = other.project().map_or("a container".to_owned(), |(_, name)| format!("the project {name}"));
            let error = format!("the network `{}` is {state} for {whom}", its.name);
            return Err(ApiProblem::new(Kind::Conflict, error).remedy(remedy));
        }
    }
    Ok(())
}

/// Sets or removes the attribute of a new or revised container. `attributes` have its home.
pub fn attach(state: &State, attributes: Attributes, deploy: &Deploy) -> Result<Attributes, ApiProblem> {
    let wanted = &deploy.options.network.networks;
    if wanted.is_empty() {
        return Ok(attributes.without::<NamedNetworks>());
    }
    let (scope, internal) = (zones::scope(state, &attributes), internal_networks(&recorded(state, &[])));
    let networks = wanted.iter().map(|(name, wanted)| Attachment {
        name: name.clone(),
        is_external: wanted.internal.is_none(),
        is_internal: wanted.internal.unwrap_or_else(|| internal.contains(&named(scope, name))),
        aliases: wanted.aliases.clone(),
    });
    let ports = deploy.ports.iter().map(|port| (port.container, port.protocol == Transport::Udp));
    attributes.try_with(&NamedNetworks { networks: networks.collect(), served: ports.collect() }).map_err(|_| {
        ApiProblem::new(Kind::Invalid, "the container's networks, aliases and volumes exceed its record")
            .remedy("give it fewer aliases, or the project a shorter name")
    })
}

/// Whether a deployment has exactly the networks and aliases of these attributes.
pub fn are_recorded(attributes: &Attributes, deploy: &Deploy) -> bool {
    let networks = attributes.get().map(|its: NamedNetworks| its.networks).unwrap_or_default();
    let recorded = networks.iter().map(|its| (&its.name, (!its.is_external).then_some(its.is_internal), &its.aliases));
    recorded.eq(deploy.options.network.networks.iter().map(|(name, its)| (name, its.internal, &its.aliases)))
}

/// A container's interface. The members of a group that join its namespace have none of their own.
#[derive(Debug)]
pub(super) struct Interface {
    pub scope: Hash,
    /// Its networks with its aliases on each, in the order in which it looks up a name.
    pub networks: Vec<(Network, Vec<String>)>,
    /// Its published ports, if all of its networks are internal.
    pub internal: Option<ServedPorts>,
    /// Whether it is an instance of another operator's service. It has no name in that operator's scope.
    pub is_guest: bool,
}

impl Interface {
    pub fn networks(&self) -> Networks {
        Networks(self.networks.iter().map(|(network, _)| network.clone()).collect())
    }
}

/// What the ledger says of an interface.
struct Recorded {
    scope: Hash,
    naming: Naming,
    named: Option<NamedNetworks>,
    is_shared: bool,
    is_guest: bool,
}

impl Recorded {
    fn project(&self) -> Option<(Hash, &str)> {
        Some((self.scope, self.naming.project.as_ref()?.as_str()))
    }

    fn project_network(&self) -> String {
        project_network(self.project().map_or("", |(_, name)| name))
    }

    fn is_on_project_network(&self) -> bool {
        self.named.as_ref().is_none_or(|named| named.networks.iter().any(|its| its.name == self.project_network()))
    }

    fn aliases(&self) -> Vec<String> {
        self.naming.aliases.iter().map(ToString::to_string).collect()
    }

    fn interface(&self, internal: &BTreeSet<Network>) -> Interface {
        let (scope, is_guest, default) = (self.scope, self.is_guest, (Network::Default, Vec::new()));
        let Some(NamedNetworks { networks, served }) = &self.named else {
            let own = named(scope, &self.project_network());
            return Interface { scope, networks: vec![(own, self.aliases()), default], internal: None, is_guest };
        };
        let is_internal = |its: &Attachment| {
            if its.is_external { internal.contains(&named(scope, &its.name)) } else { its.is_internal }
        };
        // Docker asks the networks with a route to the outside first, and equal ones in the order of their names.
        let mut ordered: Vec<_> = networks.iter().collect();
        ordered.sort_by_key(|its| (its.name == DEFAULT_NETWORK, is_internal(its)));
        let ordered = ordered.into_iter().map(|its| (named(scope, &its.name), its.aliases.clone()));
        let ports = served.iter().map(|(port, is_udp)| (if *is_udp { Protocol::Udp } else { Protocol::Tcp }, *port));
        Interface {
            scope,
            networks: ordered.chain(self.is_shared.then_some(default)).collect(),
            internal: networks.iter().all(is_internal).then(|| ports.collect()),
            is_guest,
        }
    }
}

/// The interfaces of the ledger's containers, and of those that are `noted` because they run outside their registration.
pub(super) fn interfaces(state: &State, noted: &[(Ipv4Addr, Attributes)]) -> BTreeMap<Ipv4Addr, Interface> {
    let all = recorded(state, noted);
    let internal = internal_networks(&all);
    let mut interfaces: BTreeMap<_, _> =
        all.iter().map(|(address, its)| (*address, its.interface(&internal))).collect();
    // A project gets or loses its networks service by service. Meanwhile those without any keep reaching all the others.
    let mut without = BTreeMap::<_, Vec<Ipv4Addr>>::new();
    for (address, its) in all.iter().filter(|(_, its)| its.named.is_none() && its.project().is_some()) {
        without.entry(its.project()).or_default().push(*address);
    }
    let mut pairs = BTreeMap::<_, usize>::new();
    for (address, its) in all.iter().filter(|(_, its)| !its.is_on_project_network()) {
        let Some(others) = without.get(&its.project()) else { continue };
        let count = pairs.entry(its.project()).or_default();
        *count += others.len();
        if *count > LINKED_PAIRS_MAX {
            continue;
        }
        for member in others.iter().chain([address]) {
            let link = (Network::Link(*address), all[member].aliases());
            interfaces.entry(*member).and_modify(|interface| interface.networks.insert(0, link));
        }
    }
    interfaces
}

/// The networks that the firewall must tell apart. A container that the default network describes is left out.
pub(super) fn separated(interfaces: &BTreeMap<Ipv4Addr, Interface>) -> BTreeMap<Ipv4Addr, Networks> {
    let mut all: BTreeMap<_, _> = interfaces.iter().map(|(address, its)| (*address, its.networks())).collect();
    let confined = all.values().filter(|its| !its.0.contains(&Network::Default));
    let counting: BTreeSet<Network> =
        confined.flat_map(|its| its.0.iter().cloned()).chain([Network::Default]).collect();
    all.retain(|_, Networks(its)| {
        its.retain(|network| counting.contains(network));
        !its.iter().eq([&Network::Default])
    });
    all
}

fn named(scope: Hash, name: &str) -> Network {
    if name == DEFAULT_NETWORK { Network::Default } else { Network::Named(scope, name.to_owned()) }
}

/// For a registered address, the ledger overrides a note.
fn recorded(state: &State, noted: &[(Ipv4Addr, Attributes)]) -> BTreeMap<Ipv4Addr, Recorded> {
    let registered = state.containers().map(|(id, known)| (known.register.address.0, state.container_attributes(id)));
    let all = noted.iter().map(|(address, attributes)| (*address, attributes)).chain(registered);
    let has_own = |attributes| GroupMember::of(attributes, state.rules()).is_none_or(|its| its.network.is_none());
    let read = |attributes: &Attributes| {
        let OperatorNetwork { shared, guest } = attributes.get().unwrap_or_default();
        // A guest is in another operator's scope, where its home has no say about names and networks.
        Recorded {
            scope: zones::scope(state, attributes),
            naming: attributes.get::<Naming>().filter(|_| !guest).unwrap_or_default(),
            named: attributes.get::<NamedNetworks>().filter(|_| !guest),
            is_shared: shared,
            is_guest: guest,
        }
    };
    all.filter(|(_, attributes)| has_own(*attributes))
        .map(|(address, attributes)| (address, read(attributes)))
        .collect()
}

/// A network is internal if a container declares it so. Without any that declares it, the others' records decide.
fn internal_networks(all: &BTreeMap<Ipv4Addr, Recorded>) -> BTreeSet<Network> {
    let mut strongest = BTreeMap::<Network, (bool, bool)>::new();
    for recorded in all.values() {
        for its in recorded.named.iter().flat_map(|named| &named.networks) {
            let said = strongest.entry(named(recorded.scope, &its.name)).or_default();
            *said = (*said).max((!its.is_external, its.is_internal));
        }
    }
    strongest.remove(&Network::Default);
    strongest.into_iter().filter(|(_, (_, is_internal))| *is_internal).map(|(network, _)| network).collect()
}

#[cfg(test)]
mod tests {
    use godwit_dataplane::zone::Reach;
    use godwit_ledger::testing::{Mesh, register};
    use godwit_protocol::bounded::Text;
    use godwit_protocol::{Bytes, Message, MilliCpu, Millis};
    use serde_json::{Value, json};

    use super::*;
    use crate::zones::tests::{add_service, homed};

    fn on(state: &State, tenant: Option<&str>, project: &str, networks: Value) -> Attributes {
        let mut deploy = Deploy::new(Text::clipped("image"), MilliCpu(0), Bytes(0), Millis(100));
        deploy.options.network.networks = serde_json::from_value(networks).unwrap();
        let naming = Naming { project: Some(Text::clipped(project)), ..Naming::default() };
        let attributes = attach(state, homed(state, 0, None, tenant).with(&naming), &deploy).unwrap();
        assert!(are_recorded(&attributes, &deploy));
        attributes
    }

    fn of(state: &State, all: impl IntoIterator<Item = Attributes>) -> BTreeMap<Ipv4Addr, Interface> {
        interfaces(state, &(1..).map(Ipv4Addr::from_bits).zip(all).collect::<Vec<_>>())
    }

    #[test]
    fn containers_reach_those_on_their_networks_and_those_of_their_project_that_have_none_yet() {
        let state = &Mesh::new().state;
        let rows = [
            (on(state, None, "shop", json!({ "front": {} })), "x.xx..."),
            (on(state, None, "shop", json!({ "back": {} })), ".xx...."),
            (on(state, None, "shop", json!({})), "xxx.xx."),
            (on(state, None, "proxy", json!({ "front": {}, "blog_default": {} })), "x..xx.."),
            (on(state, None, "blog", json!({})), "..xxxx."),
            (on(state, None, "tool", json!({ "bridge": {} })), "..x.xx."),
            (on(state, Some("acme"), "shop", json!({ "front": {} })), "......x"),
        ];
        let all = of(state, rows.iter().map(|(attributes, _)| attributes.clone()));
        let listed = separated(&all);
        let at = |address| listed.get(address).cloned().unwrap_or_else(Networks::unknown);
        for (from, (_, expected)) in all.keys().zip(&rows) {
            let reached: String = all.keys().map(|to| if at(from).reaches(&at(to)) { 'x' } else { '.' }).collect();
            assert_eq!(reached, *expected);
        }
        assert!(separated(&of(state, [2, 4, 5].map(|row| rows[row].0.clone()))).is_empty());
    }

    #[test]
    fn projects_cannot_disagree_about_internal() {
        for (first, project, second, agree) in [
            (Some(true), "b", Some(false), false),
            (Some(false), "b", Some(true), false),
            (None, "b", Some(true), false),
            (Some(true), "b", None, true),
            (Some(true), "b", Some(true), true),
            (Some(false), "a", Some(true), true),
        ] {
            let mut mesh = Mesh::new();
            let attributes = on(&mesh.state, None, "a", json!({ "back": { "internal": first } }));
            mesh.say(0, Message::Register(register(1)).with_attributes(attributes.clone()));
            let mut deploy = Deploy::new(Text::clipped("image"), MilliCpu(0), Bytes(0), Millis(100));
            deploy.project = Some(Text::clipped(project));
            deploy.options.network.networks =
                serde_json::from_value(json!({ "back": { "internal": second } })).unwrap();
            assert_eq!(check(&mesh.state, &deploy, attributes.get().as_ref()).is_ok(), agree, "{first:?} {second:?}");
        }
    }

    #[test]
    fn an_external_network_is_internal_as_its_project_says_and_stays_so_without_that() {
        let mut mesh = Mesh::new();
        let empty = &mesh.state.clone();
        let [closed, open] = [true, false].map(|it| on(empty, None, "db", json!({ "back": { "internal": it } })));
        let earlier = on(empty, None, "app", json!({ "back": {} }));
        mesh.say(0, Message::Register(register(1)).with_attributes(closed.clone()));
        let later = on(&mesh.state, None, "app", json!({ "back": {} }));
        let cases = [vec![&earlier], vec![&earlier, &closed], vec![&later], vec![&later, &open]];
        let first_is_internal =
            cases.map(|all| of(empty, all.into_iter().cloned()).pop_first().unwrap().1.internal.is_some());
        assert_eq!(first_is_internal, [false, true, true, false]);
    }

    #[test]
    fn a_guest_cannot_make_its_operators_network_internal() {
        let mut mesh = Mesh::new();
        let instance = add_service(&mut mesh, &Default::default());
        let state = &mesh.state;
        let [author, host] = [(0, 20), (1, 21)].map(|(n, key)| homed(state, n, Some(key), None).get::<Home>().unwrap());
        let own = on(state, None, "app", json!({ "back": {} })).with(&author);
        let guest = on(state, None, "db", json!({ "back": { "internal": true } })).with(&host).with(&instance);
        let all: Vec<_> = of(state, [own, zones::with_network(state, guest, false)]).into_values().collect();
        assert_eq!(all[0].scope, all[1].scope);
        assert!(all[0].internal.is_none() && !all[0].networks().reaches(&all[1].networks()));
    }

    #[test]
    fn the_links_of_a_project_are_bounded() {
        let state = &Mesh::new().state;
        let kinds = [json!({}), json!({ "back": {} })].map(|networks| on(state, None, "shop", networks));
        let all = of(state, kinds.into_iter().cycle().take(2 * 128));
        let links = all.values().flat_map(|its| &its.networks).filter(|(its, _)| matches!(its, Network::Link(_)));
        assert_eq!(links.count(), LINKED_PAIRS_MAX + LINKED_PAIRS_MAX / 128);
    }
}
