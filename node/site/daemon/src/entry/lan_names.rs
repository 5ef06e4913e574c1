//! Answers `NAME.godwit` for the site's host and its LAN, at the addresses of the setting `dns_listen`.
//!
//! The answer depends on the address that was asked, and not on the asker, who may be a forwarder for other machines.
//!
//! Invariant: no query is passed on, and only the operator's containers without a tenant have names.

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::view::Problem;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::snapshot::Snapshots;
use godwit_daemon_core::states::States;
use godwit_daemon_routing::registry_index::RegistryIndex;
use godwit_dataplane::is_neighbour;
use godwit_dataplane::zone::OperatorNetwork;
use godwit_dns::{Names, Server};
use godwit_ledger::state::{Container, State};
use godwit_protocol::ContainerId;
use parking_lot::{Mutex, MutexGuard};

/// The interval between tries to bind an address, which the host may get only later.
const BINDING: Duration = Duration::from_secs(2);

/// A handle to the servers' tasks, which holds their bind errors.
#[derive(Clone, Default)]
pub(crate) struct LanNames(Arc<Mutex<BTreeMap<SocketAddrV4, String>>>);

impl LanNames {
    pub fn start(context: &Arc<SiteContext>, snapshots: &Snapshots, states: &States) -> Self {
        let this = Self::default();
        for listen in context.config.dns_listen.iter().copied() {
            let (stopping, context) = (context.stopping.clone(), Arc::clone(context));
            let (snapshots, states) = (snapshots.clone(), states.clone());
            let directory = LanDirectory { context, snapshots, states, listen, index: RegistryIndex::default() };
            tokio::spawn(stopping.run_until_cancelled_owned(this.clone().serve(directory)));
        }
        this
    }

    pub fn problems(&self) -> Vec<Problem> {
        let problem = |(address, error)| Problem {
            problem: format!("cannot answer names at {address}: {error}"),
            remedy: Some("give the setting `dns_listen` an address of this host with a free port".to_owned()),
        };
        self.failures().iter().map(problem).collect()
    }

    async fn serve(self, directory: LanDirectory) {
        let server = loop {
            match Server::bind(directory.listen.into()).await {
                Ok(server) => break server,
                Err(error) => drop(self.failures().insert(directory.listen, error.to_string())),
            }
            tokio::time::sleep(BINDING).await;
        };
        self.failures().remove(&directory.listen);
        server.run(directory).await;
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<SocketAddrV4, String>> {
        self.0.lock()
    }
}

struct LanDirectory {
    context: Arc<SiteContext>,
    snapshots: Snapshots,
    states: States,
    listen: SocketAddrV4,
    /// The containers by their names in lower case.
    index: RegistryIndex<HashMap<String, ContainerId>>,
}

impl LanDirectory {
    fn find(&self, state: &State, name: &str) -> Option<ContainerId> {
        let build = |state: &State| {
            let own = state.containers().filter(|(id, _)| match state.home(id) {
                _ if matches!(state.container_attributes(id).get(), Some(OperatorNetwork { guest: true, .. })) => false,
                Some(home) => home.tenant.is_none() && self.context.has_operator_of(&home),
                None => false,
            });
            own.map(|(id, known)| (known.register.name.as_str().to_lowercase(), *id)).collect()
        };
        let is_own =
            |home: &godwit_protocol::operator::Home| home.tenant.is_none() && self.context.has_operator_of(home);
        if let Some(fleet) =
            state.fleets().find(|its| its.name.as_str().eq_ignore_ascii_case(name) && is_own(its.home()))
        {
            return state.container_at(&godwit_protocol::Address(self.context.balancing.addresses(&fleet.id).pop()?));
        }
        self.index.read(state, build, |index| index.get(name).copied()).or_else(|| {
            // A container without a home belongs to its owner.
            let is_named = |(id, known): &(&ContainerId, &Container)| {
                state.home(id).is_none() && known.register.name.as_str().to_lowercase() == name
            };
            state.containers_of(&self.context.me).find(is_named).map(|(id, _)| *id)
        })
    }
}

impl Names for LanDirectory {
    fn admits(&self, asker: IpAddr) -> bool {
        let is_near = |asker: Ipv4Addr| asker.is_loopback() || asker.is_private() || is_neighbour(asker);
        !self.context.range.holds(asker) && matches!(asker, IpAddr::V4(asker) if is_near(asker))
    }

    async fn resolve(&self, asker: IpAddr, name: &str) -> Vec<Ipv4Addr> {
        let Ok(snapshot) = self.snapshots.latest().await else { return Vec::new() };
        let Some(id) = self.find(&snapshot.state, name) else { return Vec::new() };
        let config = &self.context.config;
        let is_routed = config.dns_routed && config.routed_networks.iter().any(|network| network.contains(&asker));
        if self.listen.ip().is_loopback() || is_routed {
            return Vec::from_iter(snapshot.state.container(&id).map(|known| known.register.address.0));
        }
        let sites = snapshot.serving_sites(&id, &self.states.table());
        if sites.contains(&self.context.me) {
            return vec![*self.listen.ip()];
        }
        // A private address on another network is probably behind a NAT.
        let addresses = sites.iter().filter_map(|site| Some(snapshot.resources(site)?.address.0));
        addresses
            .filter(|address| !address.is_loopback() && (!address.is_private() || is_neighbour(*address)))
            .collect()
    }

    fn upstream(&self) -> Vec<SocketAddr> {
        Vec::new()
    }
}
