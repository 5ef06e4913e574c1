//! Decides for each neighbouring site whether its containers get a direct route, by a probe after each of its capacities.
//!
//! Invariant: a route that has worked gives way to the tunnel only when its site is heard after a failed probe. A stopped daemon
//! answers no probe, but its containers still run, and only the direct route reaches them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use futures::FutureExt;
use godwit_containers::{NextHop, Range};
use godwit_dataplane::probe::RouteProbes;
use godwit_protocol::SiteId;
use tokio_util::task::AbortOnDropHandle;

/// The default sends no probe and answers none, so that all packets take the tunnel.
#[derive(Debug, Default)]
pub struct DirectRoutes {
    probes: Option<Arc<RouteProbes>>,
    neighbours: BTreeMap<SiteId, Neighbour>,
}

#[derive(Debug)]
struct Neighbour {
    address: Ipv4Addr,
    /// The result of the last probe.
    has_passed: Option<bool>,
    probe: Option<AbortOnDropHandle<bool>>,
}

impl DirectRoutes {
    pub fn start(range: Range, own: Ipv4Addr) -> Self {
        let probes = RouteProbes::start(range, own).inspect_err(
            |error| tracing::info!(%error, "cannot probe direct routes: containers' packets take the tunnel"),
        );
        Self { probes: probes.ok().map(Arc::new), neighbours: BTreeMap::new() }
    }

    /// Probes a site that has just been heard at a neighbouring address. Returns its next hop, or none before the first result.
    pub(super) fn heard(&mut self, site: SiteId, address: Ipv4Addr) -> Option<NextHop> {
        let Some(probes) = self.probes.clone() else { return Some(NextHop::Tunnel) };
        let new = || Neighbour { address, has_passed: None, probe: None };
        let neighbour = self.neighbours.entry(site).or_insert_with(new);
        if neighbour.address != address {
            *neighbour = new();
        }
        let probe = async move { probes.passes(address).await };
        neighbour.probe.get_or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(probe)));
        neighbour.has_passed.map(|has_passed| hop(address, has_passed))
    }

    pub(super) fn ignore(&self, address: Ipv4Addr, is_ignored: bool) {
        self.probes.iter().for_each(|probes| probes.ignore(address, is_ignored));
    }

    pub(super) fn forget(&mut self, site: &SiteId) {
        self.neighbours.remove(site);
    }

    /// The next hops that the probes which have ended decide.
    pub(super) fn results(&mut self) -> Vec<(SiteId, NextHop)> {
        let result = |(site, neighbour): (&SiteId, &mut Neighbour)| {
            let has_passed = neighbour.probe.take_if(|probe| probe.is_finished())?.now_or_never()?.ok()?;
            let is_first = neighbour.has_passed.replace(has_passed).is_none();
            (has_passed || is_first).then(|| (*site, hop(neighbour.address, has_passed)))
        };
        self.neighbours.iter_mut().filter_map(result).collect()
    }
}

const fn hop(address: Ipv4Addr, is_direct: bool) -> NextHop {
    if is_direct { NextHop::Via(address) } else { NextHop::Tunnel }
}
