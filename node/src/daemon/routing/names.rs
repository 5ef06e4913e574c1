//! The site's DNS server, at the gateway's address. It resolves a container's name for the containers of the same tenant, from the
//! ledger. An address never changes in a move, so neither does an answer.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use godwit_deadline::scaled;
use godwit_dns::{Names, PORT, Server, name_servers};
use godwit_ledger::state::State;
use godwit_protocol::application::Naming;
use godwit_protocol::bounded::Text;
use godwit_protocol::{Address, ContainerId, Hash};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::zones;
use crate::api::view::Problem;
use crate::daemon::registry_index::RegistryIndex;
use crate::runtime::Range;
use crate::runtime::network::bridge_ports::BridgePorts;

/// The interval between tries to bind the DNS address, which exists only once the engine has created the bridge.
const BINDING: Duration = Duration::from_millis(250);

/// How long a query waits for its container's `Register`: a container starts before that record is committed.
const REGISTERING: Duration = Duration::from_secs(3);

/// A handle to the DNS server's task, which holds its last bind error.
#[derive(Clone, Debug, Default)]
pub(in crate::daemon) struct NameService(Arc<Mutex<Option<String>>>);

impl NameService {
    pub fn start(range: Range, ledger: watch::Receiver<State>) -> Self {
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
            server.run(Directory { range, ledger, index: RegistryIndex::default() }).await;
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

/// The scope in which a name resolves: a tenant, and for an alias also the project within that tenant.
type Scope = (Hash, Option<Option<Text<63>>>);

type Index = HashMap<(Scope, String), Vec<Ipv4Addr>>;

struct Directory {
    range: Range,
    ledger: watch::Receiver<State>,
    index: RegistryIndex<Index>,
}

impl Names for Directory {
    fn admits(&self, asker: IpAddr) -> bool {
        self.range.holds(asker)
    }

    async fn resolve(&self, asker: IpAddr, name: &str) -> Vec<Ipv4Addr> {
        let Some(asker) = self.range.to_ipv4(asker).map(Address) else { return Vec::new() };
        let mut ledger = self.ledger.clone();
        if self.range.admits(asker.0) && !name.contains('.') {
            drop(timeout(scaled(REGISTERING), ledger.wait_for(|state| state.container_at(&asker).is_some())).await);
        }
        let state = ledger.borrow().clone();
        let Some(container) = state.container_at(&asker) else { return Vec::new() };
        let ((tenant, project), _) = scope_of(&state, &container);
        self.index.read(&state, index, |index| {
            let find = |project| index.get(&((tenant, project), name.to_owned()));
            [project, None].into_iter().find_map(find).cloned().unwrap_or_default()
        })
    }

    fn is_own(&self, address: IpAddr) -> bool {
        self.range.holds(address)
    }

    fn name_at(&self, asker: IpAddr, address: IpAddr) -> Option<String> {
        let state = self.ledger.borrow();
        let at = |address| state.container_at(&Address(self.range.to_ipv4(address)?));
        let (asker, named) = (at(asker)?, at(address)?);
        let [own, its] = [asker, named].map(|id| zones::scope(&state, state.container_attributes(&id)));
        state.container(&named).filter(|_| own == its).map(|known| known.register.name.to_string())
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

/// Returns the scope of a container's aliases, and the aliases.
fn scope_of(state: &State, container: &ContainerId) -> (Scope, Vec<Text<63>>) {
    let Naming { project, aliases, .. } = state.container_attributes(container).get().unwrap_or_default();
    ((zones::scope(state, state.container_attributes(container)), Some(project)), aliases.into_inner())
}

fn index(state: &State) -> Index {
    let mut index = Index::new();
    for (id, known) in state.containers() {
        let (scope, aliases) = scope_of(state, id);
        for (scope, name) in
            aliases.iter().map(|alias| (scope.clone(), alias)).chain([((scope.0, None), &known.register.name)])
        {
            index.entry((scope, name.as_str().to_lowercase())).or_default().push(known.register.address.0);
        }
    }
    index
}
