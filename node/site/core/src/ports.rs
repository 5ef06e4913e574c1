//! Records a container's published ports and entry sites in the ledger, and refuses the conflicts that the ledger shows.

use std::net::IpAddr;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::Port;
use godwit_ledger::state::State;
use godwit_options::{ALL_SITES, ENTRY_SITES_MAX, NetworkOptions};
use godwit_protocol::application::Naming;
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Constraints;
use godwit_protocol::fleet::{FleetSlot, Slot};
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{ContainerId, SiteId};
use serde::{Deserialize, Serialize};

use super::context::SiteContext;
use super::spec::engine_port;

/// A container's published ports, and the sites at which they answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPorts {
    pub ports: List<PublishedPort, 64>,
    /// The names of sites of its operator, or `all`. A name outlives the replacement of a site or of its key.
    pub entry_sites: List<Text<63>, ENTRY_SITES_MAX>,
}

// Asserted by the site that registers the container; then its home or a commanding site of its operator, or its fleet.
// Checked by each entry site: the home has its operator, and the port is allowed. Another operator's ports block none.
impl Tag for PublishedPorts {
    const TAG: u16 = 55;
    const CRITICAL: bool = false;
}

/// A port, with the first of the addresses that it is limited to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    pub port: Port,
    pub addresses: List<IpAddr, 4>,
}

impl PublishedPort {
    pub fn new(port: Port, network: &NetworkOptions) -> Self {
        Self { port, addresses: List::first(port.addresses(network).into_iter().flatten()) }
    }
}

impl PublishedPorts {
    pub fn wanted_by(deploy: &Deploy) -> Self {
        let network = &deploy.options.network;
        Self {
            ports: List::first(deploy.ports.iter().map(|port| PublishedPort::new(engine_port(*port), network))),
            entry_sites: List::first(network.entry_sites.iter().map(|name| Text::clipped(name))),
        }
    }

    pub fn of(state: &State, container: &ContainerId) -> Option<Self> {
        state.container_attributes(container).get()
    }

    /// Whether a port answers at the entry sites, and not at the container's owner.
    pub fn is_entry(&self, port: &PublishedPort) -> bool {
        !self.entry_sites.is_empty() && port.addresses.is_empty()
    }

    /// The test of whether a member is an entry site of a container with these attributes. For a fleet of every site, `all` are
    /// the sites that run it.
    pub fn entry_test<'a>(&'a self, state: &'a State, attributes: &Attributes) -> impl Fn(&Member) -> bool + use<'a> {
        let is_everywhere = matches!(attributes.get(), Some(FleetSlot { slot: Slot::Site(_), .. }));
        let (home, within) = (attributes.get::<Home>(), attributes.get::<Constraints>().filter(|_| is_everywhere));
        // `may_be_entry` judges the operator, whose key may be in the midst of its replacement.
        let within = within.map(|its| Constraints { operators: List::default(), ..its });
        move |member @ Member { site, .. }| {
            let is_within = || within.as_ref().is_none_or(|its| state.check_constraints(its, site, site).is_ok());
            self.entry_sites.iter().any(|name| name.as_str() == ALL_SITES && is_within() || *name == member.name)
                && home.as_ref().is_some_and(|home| may_be_entry(state, home, member))
        }
    }
}

/// The id under which sites reserve and report a container's entry ports: its fleet's, or its own.
pub(super) fn entry_holder(state: &State, container: &ContainerId) -> ContainerId {
    state.fleet_of(container).map_or(*container, |fleet| fleet.id.port_holder())
}

fn may_be_entry(state: &State, home: &Home, member: &Member) -> bool {
    let has_operator = |operator| {
        // Sites accept a new operator key one by one. The entry site itself verifies the succession.
        let succeeds = |site: &SiteId, old| {
            let replaced = state.declaration(site).is_some_and(|its| its.replaced.iter().any(|one| one.old == old));
            replaced && state.is_replaced(old)
        };
        matches!(home.realm(), Realm::Operator(its)
            if its == operator || succeeds(&member.site, its) || succeeds(&home.site, operator))
    };
    member.role != Role::Observer
        && (member.site == home.site || state.operator_of(&member.site).is_some_and(has_operator))
}

/// Sets or removes the attribute of a new or revised container. One without a home gets none.
pub fn attach(context: &SiteContext, attributes: Attributes, deploy: &Deploy) -> Result<Attributes, ApiProblem> {
    let (wanted, attributes) = (PublishedPorts::wanted_by(deploy), attributes.without::<PublishedPorts>());
    if wanted.ports.is_empty() || !attributes.has::<Home>() {
        return Ok(attributes);
    }
    let state = context.ledger.borrow().clone();
    // `apply` checks a fleet while the containers that it replaces still run.
    check_entries(&state, &attributes, deploy, attributes.has::<FleetSlot>())?;
    match attributes.clone().try_with(&wanted) {
        Ok(attributes) => Ok(attributes),
        // The owner reports the ports of a container without the attribute.
        Err(_) if wanted.entry_sites.is_empty() => Ok(attributes),
        Err(_) => Err(ApiProblem::new(Kind::Invalid, "the container's ports, names and constraints exceed its record")
            .remedy("publish fewer ports, or name fewer entry sites")),
    }
}

/// Checks the entry ports of a deployment at this site. Its sender answers for conflicts within its project.
pub fn check(context: &SiteContext, deploy: &Deploy) -> Result<(), ApiProblem> {
    let state = context.ledger.borrow().clone();
    check_entries(&state, &Attributes::default().with(&context.home(deploy.tenant.clone())), deploy, true)
}

fn check_entries(
    state: &State,
    attributes: &Attributes,
    deploy: &Deploy,
    skips_project: bool,
) -> Result<(), ApiProblem> {
    let wanted = PublishedPorts::wanted_by(deploy);
    let Some(home) = &attributes.get::<Home>().filter(|_| !wanted.entry_sites.is_empty()) else { return Ok(()) };
    let (enters_at, fleet) =
        (wanted.entry_test(state, attributes), attributes.get().map(|its: FleetSlot| its.fleet.port_holder()));
    let is_kin = |id: &ContainerId| State::name_scope(state.home(id).as_ref()) == State::name_scope(Some(home));
    let mut namesakes = state.containers().filter(|(_, known)| deploy.name.as_ref() == Some(&known.register.name));
    let itself = namesakes.find(|(id, _)| is_kin(id)).map(|(id, _)| id);
    // A later rival, or an entry site that has left the mesh, does not block an update of something else.
    if itself.and_then(|id| PublishedPorts::of(state, id)).as_ref() == Some(&wanted) {
        return Ok(());
    }
    let sites: Vec<&Member> = state.members().filter(|member| enters_at(member)).collect();
    let known_names: Vec<_> = sites.iter().map(|site| site.name.clone()).chain([Text::clipped(ALL_SITES)]).collect();
    for (id, other) in state.containers() {
        let Some(theirs) = PublishedPorts::of(state, id) else { continue };
        let Some(their_home) = state.home(id) else { continue };
        let is_kin = is_kin(id);
        let project = || state.container_attributes(id).get::<Naming>().and_then(|naming| naming.project);
        let is_own = Some(id) == itself || fleet == Some(entry_holder(state, id));
        if is_own || is_kin && skips_project && deploy.project.is_some() && project() == deploy.project {
            continue;
        }
        let enters_at = theirs.entry_test(state, state.container_attributes(id));
        let is_wanted =
            |its: &&PublishedPort| wanted.ports.iter().any(|it| wanted.is_entry(it) && it.port.is_at(&its.port));
        for port in theirs.ports.iter().filter(is_wanted) {
            let has_it = |site: &&&Member| {
                if theirs.is_entry(port) {
                    // A tenant's mere wish must not keep the operator from a port.
                    let counts =
                        their_home.realm() == home.realm() && (their_home.tenant.is_none() || home.tenant.is_some());
                    counts && enters_at(site)
                } else {
                    // The ledger does not check another operator's claim. The entry site reports a port that is really taken.
                    let operator = |home: &Home| home.mandate.as_ref().map(|mandate| mandate.author);
                    site.site == other.owner && operator(&their_home) == operator(home)
                }
            };
            if let Some(site) = sites.iter().find(has_it) {
                let holder = if is_kin { other.register.name.as_str() } else { "another container" };
                let error = format!("{holder} has the port {} at {}", port.port.key(), site.name);
                return Err(
                    ApiProblem::new(Kind::Conflict, error).remedy("choose another host port, or other entry sites")
                );
            }
        }
    }
    match wanted.entry_sites.iter().find(|name| !known_names.contains(name)) {
        Some(name) => Err(ApiProblem::new(Kind::Invalid, format!("the container's operator has no site `{name}`"))
            .remedy("`godwit sites` shows names and operators; an observer cannot be an entry site")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, key, register, site};
    use godwit_protocol::operator::Mandate;
    use godwit_protocol::{Bytes, Message, MilliCpu, Millis, Signed};

    use super::*;

    #[test]
    fn a_port_that_another_operators_container_claims_does_not_block_an_entry_port() {
        for (operator, is_refused) in [(20, true), (21, false)] {
            let mut mesh = Mesh::new();
            let [own, other] = [20, operator].map(|n| {
                let mandate = Signed::sign(&mesh.state.mesh(), &key(n), Mandate { site: site(0), commands: true });
                let home = Home { site: site(0), mandate: Some(mandate.unwrap().into_signed()), tenant: None };
                Attributes::default().with(&home)
            });
            let mut deploy = Deploy::new(Text::clipped("image"), MilliCpu(0), Bytes(0), Millis(100));
            deploy.ports = serde_json::from_str(r#"[{ "host": 9000, "container": 80 }]"#).unwrap();
            mesh.say(
                0,
                Message::Register(register(1)).with_attributes(other.with(&PublishedPorts::wanted_by(&deploy))),
            );
            deploy.options.network.entry_sites = vec!["site-0".to_owned()];
            assert_eq!(check_entries(&mesh.state, &own, &deploy, false).is_err(), is_refused);
        }
    }
}
