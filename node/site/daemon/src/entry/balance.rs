//! Turns the choice of each fleet's members into the pools of its entry ports, into detours, and into the answers for its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::ports::PublishedPorts;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_daemon_core::states::StateTable;
use godwit_daemon_routing::balancing::Round;
use godwit_dataplane::detour::{Detour, Detours};
use godwit_dataplane::entry::{EntryPort, Pool};
use godwit_ledger::state::State;
use godwit_protocol::{ContainerId, FleetId};
use tracing::warn;

use super::heartbeats::Heartbeats;
use super::members::{Candidate, Candidates};

pub(super) struct Balancer {
    context: Arc<SiteContext>,
    heartbeats: Heartbeats,
    detours: Detours,
    has_failed: bool,
    fleets: BTreeMap<FleetId, Candidates>,
}

impl Balancer {
    pub fn new(context: &Arc<SiteContext>, remote: &Arc<Remote>) -> Self {
        let heartbeats = Heartbeats::new(Arc::clone(remote), Arc::clone(&context.balancing));
        Self {
            context: Arc::clone(context),
            heartbeats,
            detours: Detours::default(),
            has_failed: false,
            fleets: BTreeMap::new(),
        }
    }

    /// Begins a round: judges the members of all fleets.
    pub fn review(&mut self, state: &State, snapshot: Option<&Snapshot>, states: &StateTable) {
        let judged = state
            .fleets()
            .filter_map(|it| Some((it.id, Candidates::of(it, state, snapshot?, (states, &self.heartbeats)))));
        self.fleets = judged.collect();
    }

    /// The pool of a fleet's entry port. During a rollout some members may lack the port.
    pub fn pool(&self, shared: &EntryPort, members: &[EntryPort]) -> Pool {
        let ports: BTreeMap<_, _> = members.iter().map(|entry| (entry.container, *entry)).collect();
        let mut candidates = self.fleets.get(&FleetId(shared.container.0)).cloned().unwrap_or_default();
        candidates.0.retain(|one| ports.contains_key(&one.container));
        let port = |one: &Candidate| ports[&one.container];
        let serving = candidates.0.iter().filter(|one| candidates.is_in_service(one)).map(port).collect();
        Pool { members: members.to_vec(), serving, chosen: candidates.chosen().into_iter().map(port).collect() }
    }

    /// Ends a round that began at this time, once the entry ports have their pools.
    pub async fn finish(&mut self, state: &State, open: &[EntryPort], began: Instant) {
        let substitutes = self.context.balancing.substitutes.lock().clone();
        let mut detours: Vec<_> =
            substitutes.iter().filter_map(|(from, to)| substitute(state, from, to, open)).collect();
        detours.extend(self.fleets.iter().filter_map(|(id, candidates)| Some(candidates.detour(state.fleet(id)?))));
        let failure = self.detours.set(&detours).await.err();
        if !std::mem::replace(&mut self.has_failed, failure.is_some())
            && let Some(error) = failure
        {
            warn!(%error, "cannot lead clients past the containers that are out of service");
        }
        self.watch_sites(state, open);
        let chosen =
            self.fleets.iter().map(|(id, its)| (*id, its.chosen().iter().map(|one| one.address).collect())).collect();
        self.context.balancing.last.send_replace(Round { basis: Some((state.height().0, began)), chosen });
    }

    /// Only a site that may have clients of a fleet asks for heartbeats, and only over connections that it has anyway.
    fn watch_sites(&mut self, state: &State, open: &[EntryPort]) {
        let (mut sites, has_containers) = (BTreeSet::new(), state.container_count_of(&self.context.me) > 0);
        for (id, candidates) in &self.fleets {
            if has_containers || open.iter().any(|entry| entry.container == id.port_holder()) {
                sites.extend(
                    candidates.chosen().iter().map(|one| one.site).filter(|site| self.context.net.is_connected(site)),
                );
            }
            let silent = candidates.0.iter().filter(|one| !one.is_down() && self.heartbeats.is_silent(&one.site));
            sites.extend(silent.map(|one| one.site));
        }
        self.heartbeats.watch(sites);
    }
}

fn substitute(state: &State, from: &ContainerId, to: &ContainerId, open: &[EntryPort]) -> Option<Detour> {
    let published = PublishedPorts::of(state, from).unwrap_or_default();
    let ordinary =
        published.ports.iter().filter(|it| it.addresses.is_empty() && !published.is_entry(it)).map(|it| it.port);
    let entries = open.iter().filter(|entry| entry.container == *from).map(|entry| entry.port);
    // A rule for that port would take the queries of the site's own DNS server.
    let ports = ordinary.chain(entries).filter(|port| port.site != godwit_dns::PORT).collect();
    let [from, to] = [from, to].map(|id| state.container(id).map(|known| known.register.address.0));
    Some(Detour::Substitute { from: from?, to: to?, ports })
}
