//! The site's DNS server, at the gateway's address. It resolves a container's name for those that share a network with it, from the
//! ledger. An address never changes in a move, so neither does an answer. A fleet's name has the nearest healthy members.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::view::Problem;
use godwit_config::storage::markers::Markers;
use godwit_containers::Range;
use godwit_containers::lazy::LazyRuntime;
use godwit_containers::traits::LifecycleOps;
use godwit_dataplane::bridge_ports::BridgePorts;
use godwit_dataplane::zone::{Network, Reach};
use godwit_dns::{Names, PORT, Server, name_servers};
use godwit_ledger::state::State;
use godwit_os::deadline::scaled;
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::Rule;
use godwit_protocol::{Address, FleetId, Hash};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::networks::{self, Interface, NamedNetworks};
use super::tenants;
use crate::balancing::Balancing;
use crate::registry_index::RegistryIndex;

/// The interval between tries to bind the DNS address, which exists only once the engine has created the bridge.
const BINDING: Duration = Duration::from_millis(250);

/// How long a query waits for its container's `Register`: a container starts before that record is committed.
const REGISTERING: Duration = Duration::from_secs(3);

/// The address of Docker's DNS server in a container. Queries for it arrive here.
const EMBEDDED: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// A handle to the DNS server's task, which holds its last bind error.
#[derive(Clone, Debug, Default)]
pub struct NameService(Arc<Mutex<Option<String>>>);

impl NameService {
    pub fn start(
        range: Range,
        ledger: watch::Receiver<State>,
        unsettled: Markers,
        balancing: Arc<Balancing>,
        runtime: Arc<LazyRuntime>,
    ) -> Self {
        let (service, address) = (Self::default(), SocketAddr::from((range.gateway(), PORT)));
        let failure = Arc::clone(&service.0);
        tokio::spawn(async move {
            let server = loop {
                let bound = if BridgePorts::has_bridge() { Some(Server::bind(address).await) } else { None };
                let refused = bound
                    .as_ref()
                    .and_then(|bound| bound.as_ref().err())
                    .filter(|error| error.kind() != io::ErrorKind::AddrNotAvailable);
                *failure.lock() = refused.map(|error| format!("{address}: {error}"));
                match bound {
                    Some(Ok(server)) => break server,
                    _ => sleep(BINDING).await,
                }
            };
            let (runtime, index) = (Some(runtime), RegistryIndex::default());
            server.run(Directory { range, ledger, unsettled, balancing, runtime, index }).await;
        });
        service
    }

    /// The problem to report if the DNS server cannot bind its address.
    pub fn problem(&self) -> Option<Problem> {
        self.0.lock().as_ref().map(|failure| Problem {
            problem: format!("containers cannot resolve each other's names: {failure}"),
            remedy: Some("have the host's DNS server listen on its own addresses only (dnsmasq: bind-dynamic, except-interface=godwit0)".to_owned()),
        })
    }
}

/// The containers' interfaces, and the addresses of each name on each network of a tenant or an operator.
#[derive(Default)]
struct Index {
    interfaces: BTreeMap<Ipv4Addr, Interface>,
    names: HashMap<(Hash, Network, String), Vec<Named>>,
}

/// The bearer of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Named {
    Container(Ipv4Addr),
    Fleet(FleetId),
}

struct Directory {
    range: Range,
    ledger: watch::Receiver<State>,
    unsettled: Markers,
    balancing: Arc<Balancing>,
    /// Knows the containers' own name servers.
    runtime: Option<Arc<LazyRuntime>>,
    index: RegistryIndex<Index>,
}

impl Directory {
    fn read<R>(&self, read: impl FnOnce(&State, &Index) -> R) -> R {
        let state = self.ledger.borrow().clone();
        self.index.read(&state, Index::of, |index| read(&state, index))
    }

    /// A member gets all members of its own fleet, because it may need its peers to become healthy.
    fn addresses(&self, state: &State, asker: Address, named: Named) -> Vec<Ipv4Addr> {
        match (named, state.container_at(&asker).and_then(|id| state.fleet_of(&id))) {
            (Named::Container(address), _) => vec![address],
            (Named::Fleet(id), Some(own)) if own.id == id => {
                own.members.keys().filter_map(|member| Some(state.container(member)?.register.address.0)).collect()
            }
            (Named::Fleet(id), _) => self.balancing.addresses(&id),
        }
    }

    /// The interface of a container that runs before its `Register`, or after its `Retire`, and whether it has named networks.
    fn unregistered(&self, asker: Ipv4Addr) -> Option<(Interface, bool)> {
        let state = Some(self.ledger.borrow().clone()).filter(|state| state.container_at(&Address(asker)).is_none())?;
        let noted = tenants::noted_attributes(&self.unsettled.notes()).into_iter().find(|(its, _)| *its == asker)?;
        let has_named = noted.1.has::<NamedNetworks>();
        Some((networks::interfaces(&state, &[noted]).remove(&asker)?, has_named))
    }
}

impl Names for Directory {
    fn admits(&self, asker: IpAddr) -> bool {
        self.range.holds(asker)
    }

    async fn resolve(&self, asker: IpAddr, name: &str) -> Vec<Ipv4Addr> {
        let Some(asker) = self.range.to_ipv4(asker).map(Address) else { return Vec::new() };
        if self.range.admits(asker.0)
            && (!name.contains('.') || self.unregistered(asker.0).is_some_and(|(_, has_named)| has_named))
        {
            let mut ledger = self.ledger.clone();
            drop(timeout(scaled(REGISTERING), ledger.wait_for(|state| state.container_at(&asker).is_some())).await);
        }
        // A busy ledger takes longer than a resolver waits, and many programs exit if a name is unknown at their start.
        let noted = self.unregistered(asker.0).map(|(interface, _)| interface);
        self.read(|state, index| {
            match index.interfaces.get(&asker.0).or(noted.as_ref()).and_then(|its| index.find(its, name)) {
                Some(all) => all.iter().flat_map(|named| self.addresses(state, asker, *named)).collect(),
                None => Vec::from_iter((name == super::notices::HOST).then(|| self.range.gateway())),
            }
        })
    }

    fn is_own(&self, address: IpAddr) -> bool {
        self.range.holds(address)
    }

    fn name_at(&self, asker: IpAddr, address: IpAddr) -> Option<String> {
        let (asker, address) = (self.range.to_ipv4(asker)?, self.range.to_ipv4(address)?);
        self.read(|state, index| {
            let (own, its) =
                (index.interfaces.get(&asker)?, index.interfaces.get(&address).filter(|its| !its.is_guest)?);
            let known = state.container(&state.container_at(&Address(address))?)?;
            (own.scope == its.scope && own.networks().reaches(&its.networks())).then(|| known.register.name.to_string())
        })
    }

    fn forwards_for(&self, asker: IpAddr) -> bool {
        let is_open = |interface: &Interface| interface.internal.is_none();
        self.range.to_ipv4(asker).is_none_or(|asker| {
            self.unregistered(asker).is_none_or(|(interface, _)| is_open(&interface))
                && self.read(|_, index| index.interfaces.get(&asker).is_none_or(is_open))
        })
    }

    async fn own_upstream(&self, asker: IpAddr, by_tcp: bool) -> Option<Vec<(SocketAddr, OwnedFd)>> {
        let runtime = self.runtime.as_ref()?;
        let own = runtime.name_servers(self.range.to_ipv4(asker)?)?;
        let mut sockets = Vec::new();
        for server in own.servers {
            let address = match server.parse::<IpAddr>() {
                // The query would come back to this server.
                Ok(address) if address == EMBEDDED || address == self.range.gateway() => None,
                Ok(address) => Some(address),
                Err(_) => self.resolve(asker, &server.to_lowercase()).await.first().map(|address| (*address).into()),
            };
            let Some(server) = address.map(|address| SocketAddr::new(address, PORT)) else { continue };
            sockets.extend(runtime.socket_for(own.container, server, by_tcp).await.map(|socket| (server, socket)));
        }
        Some(sockets)
    }

    fn upstream(&self) -> Vec<SocketAddr> {
        let servers = name_servers(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default());
        servers
            .into_iter()
            .filter(|server| !self.range.holds(*server))
            .take(2)
            .map(|server| (server, PORT).into())
            .collect()
    }
}

impl Index {
    fn of(state: &State) -> Self {
        let (interfaces, mut names) = (networks::interfaces(state, &[]), HashMap::<_, Vec<_>>::new());
        let mut own_names = Vec::new();
        for (id, known) in state.containers() {
            let (address, name) = (known.register.address, known.register.name.to_string());
            let Some(Interface { scope, networks, is_guest: false, .. }) = interfaces.get(&address.0) else { continue };
            let Naming { project, aliases, .. } = state.container_attributes(id).get().unwrap_or_default();
            let (fleet, itself) =
                (state.fleet_of(id).filter(|its| its.terms.rule != Rule::EachClient), Named::Container(address.0));
            let service = fleet.map_or(itself, |fleet| Named::Fleet(fleet.id));
            // Compose numbers a service's first container too.
            let is_first = fleet.is_some_and(|fleet| fleet.name.as_str() == name)
                || project.zip(aliases.first()).is_some_and(|(project, key)| name == format!("{project}-{key}"));
            // A member that joins another's namespace has aliases only in a project without networks.
            let has_named = |holder| state.container_attributes(&holder).has::<NamedNetworks>();
            let keeps_aliases = !state.container_at(&address).is_some_and(has_named);
            for (network, on_network) in networks {
                let key = |name: &str| (*scope, network.clone(), name.to_lowercase());
                let kept = aliases.iter().filter(|_| keeps_aliases && *network != Network::Default);
                for alias in on_network.iter().map(String::as_str).chain(kept.map(Text::as_str)) {
                    let addresses = names.entry(key(alias)).or_default();
                    if !addresses.contains(&service) {
                        addresses.push(service);
                    }
                }
                own_names.extend(fleet.map(|fleet| (0, key(fleet.name.as_str()), service)));
                own_names.push((1, key(&name), itself));
                own_names.extend(is_first.then(|| (2, key(&format!("{name}-1")), itself)));
            }
        }
        // An alias comes first, then a fleet's name, a container's, and a numbered one.
        own_names.sort_by_key(|(rank, ..)| *rank);
        for (_, key, address) in own_names {
            names.entry(key).or_insert_with(|| vec![address]);
        }
        Self { interfaces, names }
    }

    /// The addresses on the asker's first network that has the name. `NAME.NETWORK` asks that network alone.
    fn find(&self, asker: &Interface, name: &str) -> Option<&Vec<Named>> {
        let Interface { scope, networks, .. } = asker;
        let on = |network: &Network, name: &str| self.names.get(&(*scope, network.clone(), name.to_owned()));
        let qualified = |network: &Network| match network {
            Network::Named(_, its) => on(network, name.strip_suffix(&its.to_lowercase())?.strip_suffix('.')?),
            _ => None,
        };
        let mut networks = networks.iter().map(|(network, _)| network);
        networks.clone().find_map(|network| on(network, name)).or_else(|| networks.find_map(qualified))
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, container, register};
    use godwit_protocol::Message;
    use godwit_protocol::attributes::Attributes;
    use godwit_protocol::bounded::List;

    use super::*;
    use crate::zones::tests::{add_service, homed};
    use crate::zones::with_network;

    #[tokio::test]
    async fn a_container_resolves_names_while_its_register_is_overdue() {
        let (mut mesh, data) = (Mesh::new(), tempfile::tempdir().unwrap());
        let [known, new, stranger] = [1, 2, 3].map(register);
        mesh.say(0, Message::Register(known.clone()));
        let unsettled = Markers(data.path().to_owned());
        unsettled.annotate(&container(2), &tenants::note(&mesh.state, new.address, &Attributes::default())).unwrap();
        let (range, (_blocks, ledger)) =
            (Range::of(&mesh.state.mesh(), [10, 77, 0, 0].into(), 16), watch::channel(mesh.state));
        let directory = Directory {
            range,
            ledger,
            unsettled,
            balancing: Arc::default(),
            runtime: None,
            index: RegistryIndex::default(),
        };
        assert_eq!(directory.resolve(new.address.0.into(), known.name.as_str()).await, [known.address.0]);
        assert!(directory.resolve(stranger.address.0.into(), known.name.as_str()).await.is_empty());
    }

    #[test]
    fn a_guest_gets_neither_its_name_nor_an_alias_in_its_operators_scope() {
        let mut mesh = Mesh::new();
        let instance = add_service(&mut mesh, &Default::default());
        let (own, mut guest) = (register(1), register(2));
        guest.name = Text::clipped("db");
        let naming = Naming { aliases: List::first([Text::clipped(own.name.as_str())]), ..Naming::default() };
        let claimed = homed(&mesh.state, 1, Some(21), None).with(&instance).with(&naming);
        let (author, claimed) = (homed(&mesh.state, 0, Some(20), None), with_network(&mesh.state, claimed, false));
        mesh.say(0, Message::Register(own.clone()).with_attributes(author));
        mesh.say(1, Message::Register(guest.clone()).with_attributes(claimed));
        let index = Index::of(&mesh.state);
        for asker in [&own, &guest].map(|its| &index.interfaces[&its.address.0]) {
            assert_eq!(index.find(asker, "db"), None);
            assert_eq!(index.find(asker, own.name.as_str()), Some(&vec![Named::Container(own.address.0)]));
        }
    }
}
