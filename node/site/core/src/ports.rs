//! Records a container's published ports in the ledger, with the sites at which they answer wherever it runs: its entry sites, or
//! else its ports' home.
//!
//! The home is the site that registered the container, unless [`PortHome`] names another. A fleet's member has none, because the
//! fleet's ports serve its clients.

use std::net::IpAddr;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::Port;
use godwit_ledger::state::State;
use godwit_options::{ALL_SITES, ENTRY_SITES_MAX, NetworkOptions, PORT_HOME};
use godwit_protocol::attributes::{Attributes, Tag};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::constraints::Constraints;
use godwit_protocol::fleet::{FleetSlot, Slot};
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{ContainerId, SiteId};
use serde::{Deserialize, Serialize};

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

/// The name of the site that keeps a container's ports, in place of the site that registered it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortHome(pub Text<63>);

// Asserted by the site that registers the container; then its home or a commanding site of its operator.
// Checked by the named site: the container has its operator, and the ports are allowed.
impl Tag for PortHome {
    const TAG: u16 = 221;
    const CRITICAL: bool = false;
}

impl PortHome {
    pub fn wanted_by(deploy: &Deploy) -> Option<Self> {
        deploy.options.labels.get(PORT_HOME).map(|name| Self(Text::clipped(name)))
    }

    /// The site of this name, if it may keep the ports of a container with this home.
    fn site<'a>(&self, state: &'a State, home: &Home) -> Option<&'a Member> {
        state.members().find(|member| member.name == self.0 && may_be_entry(state, home, member))
    }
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

    /// Whether a port answers at the ports' home too. A container with any other port that is no entry port cannot move.
    pub fn stays(&self, port: &PublishedPort) -> bool {
        !self.is_entry(port) && port.addresses.iter().all(IpAddr::is_loopback) && port.port.site != godwit_dns::PORT
    }

    /// Whether a port answers at the container's owner at all of these addresses; none means every address. Its port in the
    /// container is 0 if that is unknown.
    pub fn covers(&self, port: &Port, addresses: &[IpAddr]) -> bool {
        self.at(port).is_some_and(|its| {
            let is_among = !addresses.is_empty() && addresses.iter().all(|address| its.addresses.contains(address));
            [0, its.port.container].contains(&port.container)
                && !self.is_entry(its)
                && (its.addresses.is_empty() || is_among)
        })
    }

    /// The one of these ports that has the same port of the site.
    pub fn at(&self, port: &Port) -> Option<&PublishedPort> {
        self.ports.iter().find(|its| its.port.is_at(port))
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

/// The home of the ports of a container with these attributes. None for a fleet's member, and once that site has left the mesh.
pub fn home_site<'a>(state: &'a State, attributes: &Attributes) -> Option<&'a Member> {
    let home = attributes.get::<Home>().filter(|_| !attributes.has::<FleetSlot>())?;
    match attributes.get::<PortHome>() {
        Some(named) => named.site(state, &home),
        None => state.member(&home.site).filter(|member| member.role != Role::Observer),
    }
}

/// Whether the home of a container's ports has left the mesh. The site that has the container then inherits them.
pub fn is_orphaned(state: &State, attributes: &Attributes) -> bool {
    !attributes.has::<FleetSlot>() && home_site(state, attributes).is_none()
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

/// Sets or removes the attributes of a new or revised container. One without a home gets none.
pub fn attach(state: &State, attributes: Attributes, deploy: &Deploy) -> Result<Attributes, ApiProblem> {
    let (wanted, present) = (PublishedPorts::wanted_by(deploy), attributes.get::<PortHome>());
    let attributes = attributes.without::<PublishedPorts>().without::<PortHome>();
    let Some(home) = attributes.get::<Home>().filter(|_| !wanted.ports.is_empty()) else { return Ok(attributes) };
    // A backup may name a site that this mesh lacks. The ports then stay at the site that restores it.
    let named = PortHome::wanted_by(deploy)
        .filter(|named| present.as_ref() == Some(named) || named.site(state, &home).is_some());
    if named.is_some() && attributes.has::<FleetSlot>() {
        return Err(ApiProblem::new(Kind::Invalid, "a fleet's ports have no home").remedy("use `--publish-at`"));
    }
    let recorded =
        attributes.clone().try_with(&wanted).and_then(|all| named.iter().try_fold(all, Attributes::try_with));
    match recorded {
        Ok(attributes) => Ok(attributes),
        // The owner reports the ports of a container without the attribute, and a site that it leaves forwards them.
        Err(_) if wanted.entry_sites.is_empty() && named.is_none() => Ok(attributes),
        Err(_) => Err(ApiProblem::new(Kind::Invalid, "the container's ports, names and constraints exceed its record")
            .remedy("publish fewer ports, or name fewer entry sites")),
    }
}

/// Refuses a revision that names a new home which cannot keep the container's ports.
pub fn check_home(state: &State, home: Option<&Home>, present: &Deploy, new: &Deploy) -> Result<(), ApiProblem> {
    let before = PortHome::wanted_by(present);
    let Some(named) = PortHome::wanted_by(new).filter(|named| before.as_ref() != Some(named)) else { return Ok(()) };
    let wanted = PublishedPorts::wanted_by(new);
    if !wanted.ports.iter().any(|port| wanted.stays(port)) && new.options.network.any_ports.is_empty() {
        return Err(ApiProblem::new(Kind::Invalid, "the container has no port that answers at a home")
            .remedy("publish one with `-p`; `--publish-at` changes the sites of entry ports"));
    }
    home.and_then(|home| named.site(state, home)).map(drop).ok_or_else(|| unknown_site(named.0.as_str()))
}

pub(crate) fn unknown_site(name: &str) -> ApiProblem {
    ApiProblem::new(Kind::Invalid, format!("the container's operator has no site `{name}`"))
        .remedy("`godwit sites` shows names and operators; an observer has no ports")
}

/// Whether attributes record the ports of a deployment, and their sites.
pub fn are_recorded(attributes: &Attributes, deploy: &Deploy) -> bool {
    deploy.ports.is_empty()
        || (attributes.get(), attributes.get())
            == (Some(PublishedPorts::wanted_by(deploy)), PortHome::wanted_by(deploy))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use godwit_containers::Protocol;

    use super::*;

    #[test]
    fn an_update_that_limits_a_port_no_longer_covers_its_wider_forward() {
        let (port, loopback) =
            (Port { site: 5432, container: 5432, protocol: Protocol::Tcp }, Ipv4Addr::LOCALHOST.into());
        let published = |addresses: &[IpAddr], entry_sites: &[&str]| PublishedPorts {
            ports: List::first([PublishedPort { port, addresses: List::first(addresses.iter().copied()) }]),
            entry_sites: List::first(entry_sites.iter().map(|name| Text::clipped(name))),
        };
        assert!(published(&[], &[]).covers(&port, &[]));
        assert!(published(&[], &[]).covers(&port, &[loopback]));
        assert!(published(&[loopback], &["lisbon"]).covers(&port, &[loopback]));

        assert!(!published(&[loopback], &[]).covers(&port, &[]));
        assert!(!published(&[], &["lisbon"]).covers(&port, &[]));
        assert!(!published(&[], &[]).covers(&Port { container: 80, ..port }, &[]));
    }
}
