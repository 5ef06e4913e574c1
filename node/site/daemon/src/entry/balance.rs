//! Turns the choice of each fleet's members into the pools of its entry ports, into detours, and into the answers for its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use godwit_containers::containers::port_book::Substitute;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_daemon_core::states::StateTable;
use godwit_daemon_routing::balancing::Round;
use godwit_dataplane::detour::{Detour, Detours};
use godwit_dataplane::ports::{Pool, Server};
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
            detours: Detours::new(context.runtime.firewall().clone()),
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
    pub fn pool(&self, holder: ContainerId, members: &[Server]) -> Pool {
        let servers: BTreeMap<_, _> = members.iter().map(|server| (server.container, *server)).collect();
        let mut candidates = self.fleets.get(&FleetId(holder.0)).cloned().unwrap_or_default();
        candidates.0.retain(|one| servers.contains_key(&one.container));
        let server = |one: &Candidate| servers[&one.container];
        let serving = candidates.0.iter().filter(|one| candidates.is_in_service(one)).map(server).collect();
        Pool { members: members.to_vec(), serving, chosen: candidates.chosen().into_iter().map(server).collect() }
    }

    /// The containers that get the new connections of others during their updates.
    pub fn substitutes(&self, state: &State) -> Vec<Substitute> {
        let substitute = |(of, container): (&ContainerId, &ContainerId)| {
            Some(Substitute { of: *of, container: *container, address: state.container(container)?.register.address })
        };
        self.context.balancing.substitutes.lock().iter().filter_map(substitute).collect()
    }

    /// Ends a round that began at this time, once the ports have their pools. `open` are the holders of this site's open ports.
    pub async fn finish(&mut self, state: &State, open: &BTreeSet<ContainerId>, began: Instant) {
        let detour = |Substitute { of, address, .. }: Substitute| {
            Some(Detour::Substitute { from: state.container(&of)?.register.address.0, to: address.0 })
        };
        let mut detours: Vec<_> = self.substitutes(state).into_iter().filter_map(detour).collect();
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
    fn watch_sites(&mut self, state: &State, open: &BTreeSet<ContainerId>) {
        let (mut sites, has_containers) = (BTreeSet::new(), state.container_count_of(&self.context.me) > 0);
        for (id, candidates) in &self.fleets {
            if has_containers || open.contains(&id.port_holder()) {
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
