//! Keeps this site's home ports, entry ports and detours in step with the ledger and the members' health, and reports which
//! published ports answer here.

mod balance;
mod heartbeats;
mod inherited;
pub(crate) mod lan_names;
mod members;
mod wanted;

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use balance::Balancer;
use futures::StreamExt;
use godwit_containers::Port;
use godwit_containers::admission::PortRefusal;
use godwit_containers::containers::port_book::{
    BookedPort, PortConflict, PortOps, Reason, Servers, WantedPort, WantedPorts,
};
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::keeper::{Next, Outcome, changes, notifications};
use godwit_daemon_core::port_conflicts::member_for;
use godwit_daemon_core::ports::PublishedPort;
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::Snapshots;
use godwit_daemon_core::states::States;
use godwit_daemon_core::states::ports::PortStatus;
use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use inherited::Inherited;
use tokio::time::sleep;
use tracing::warn;
use wanted::Wanted;

/// The shortest and the longest pause between two rounds. A block ends the pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The most ports of a site for containers that it has not deployed. Each holds a socket.
const PORTS_MAX: usize = 1024;

/// The task that opens and closes home ports and entry ports.
pub(super) struct EntryKeeper {
    context: Arc<SiteContext>,
    runtime: Arc<dyn PortOps>,
    snapshots: Snapshots,
    states: States,
    wanted: Wanted,
    inherited: Inherited,
    balancer: Balancer,
    has_failed: bool,
}

impl EntryKeeper {
    pub fn start(
        context: &Arc<SiteContext>,
        runtime: Arc<dyn PortOps>,
        remote: &Arc<Remote>,
        snapshots: Snapshots,
        states: States,
    ) {
        let ledger = context.ledger.clone();
        let reports = changes(&states.subscribe()).filter(move |()| {
            let has_fleets = ledger.borrow().fleets().next().is_some();
            std::future::ready(has_fleets)
        });
        let this = Self {
            context: Arc::clone(context),
            runtime,
            snapshots,
            states,
            wanted: Wanted::default(),
            inherited: Inherited::open(&context.config.data_dir),
            balancer: Balancer::new(context, remote),
            has_failed: false,
        };
        let keeper = context.keepers.define("ports", "follow the published ports").woken_by(reports);
        let keeper = keeper.woken_by(changes(&context.ledger)).woken_by(notifications(&context.balancing.changed));
        keeper.spawn(this, |this| Box::pin(this.run()));
    }

    async fn run(&mut self) -> Outcome {
        let (began, state) = (Instant::now(), self.context.ledger.borrow().clone());
        let has_fleets = state.fleets().next().is_some();
        // Until the first snapshot the kernel keeps the members that the last process has chosen.
        let snapshot = if has_fleets { self.snapshots.latest().await.ok() } else { None };
        let table = self.states.table();
        self.balancer.review(&state, snapshot.as_deref(), &table);
        self.wanted.follow(&self.context, &state);
        // A ledger that is catching up may show a home that has left since, or lack the container.
        if self.snapshots.0.borrow().as_ref().is_some_and(|snapshot| snapshot.is_awake) {
            self.inherited.follow(&self.context, &state, &table, &self.wanted.orphans);
        }
        // In a large mesh that reading takes at most a hundredth of the time.
        let pause = (began.elapsed() * 100).clamp(PAUSE.0, PAUSE.1);
        let statuses = self.open_ports(&state).await;
        let open = statuses.iter().filter(|status| status.refusal.is_none()).map(|status| status.container).collect();
        self.balancer.finish(&state, &open, began).await;
        self.states.set_own_ports(statuses);
        sleep(pause).await;
        Ok(Next::After(PAUSE.1))
    }

    /// Has the runtime open the wanted ports, and returns the status of each port of this site.
    async fn open_ports(&mut self, state: &State) -> Vec<PortStatus> {
        let (mut entries, mut statuses) = (self.entries(), self.wanted.refused.clone());
        if entries.len() > PORTS_MAX {
            let booked = self.runtime.booked_ports().into_iter().filter(|line| line.conflict.is_none());
            let open: HashSet<_> = booked.map(|line| (line.holder, line.port)).collect();
            entries.sort_by_cached_key(|entry| {
                let is_guests = state.home(&member_for(state, entry.holder)).is_some_and(|home| home.tenant.is_some());
                (is_guests, !open.contains(&(entry.holder, entry.port)))
            });
            statuses.extend(entries.drain(PORTS_MAX..).map(|entry| wanted::refused(&entry, PortRefusal::TooMany)));
        }
        let inherited = self.wanted.orphans.iter().filter(|(id, _)| self.inherited.has(id)).flat_map(|(_, its)| its);
        let ports: Vec<_> = self.wanted.own.iter().chain(inherited).cloned().chain(entries).collect();
        let wanted = WantedPorts {
            ports: ports.clone(),
            substitutes: self.balancer.substitutes(state),
            source: self.context.config.net.address.0,
            hosts: self.hosts(state),
        };
        let failure = self.runtime.set_wanted_ports(wanted).await.err().filter(|_| !ports.is_empty());
        if !std::mem::replace(&mut self.has_failed, failure.is_some())
            && let Some(error) = &failure
        {
            warn!(%error, cause = %error.cause, "cannot open the published ports");
        }
        statuses.extend(self.runtime.booked_ports().into_iter().filter_map(status));
        // Of two statuses the first counts, so these are only for the ports that the book lacks.
        statuses
            .extend(ports.iter().filter(|_| self.has_failed).map(|port| wanted::refused(port, PortRefusal::Failed)));
        statuses
    }

    /// The ports for other sites' containers and for fleets, in a stable order.
    fn entries(&self) -> Vec<WantedPort> {
        let pooled = self.wanted.pooled.iter().map(|(&(holder, port), members)| {
            let servers = Servers::Fleet(self.balancer.pool(holder, members));
            WantedPort { holder, port, addresses: Vec::new(), servers }
        });
        let mut all: Vec<_> = self.wanted.entries.iter().cloned().chain(pooled).collect();
        all.sort_by_key(|entry| (entry.holder, entry.port.site, entry.port.protocol));
        all
    }

    /// The addresses of all sites, from their member lines and their gossip.
    fn hosts(&self, state: &State) -> BTreeSet<IpAddr> {
        let lines = state.members().flat_map(|member| member.addresses.iter());
        let listed = lines.filter_map(|line| line.as_str().split('/').nth(2)?.parse().ok());
        let snapshot = self.snapshots.0.borrow().clone();
        let peers = snapshot.iter().flat_map(|snapshot| snapshot.observed.sites.values());
        peers.filter_map(|peer| Some(peer.resources.as_ref()?.address.0.into())).chain(listed).collect()
    }
}

/// The report of a line of the book; none for one that neither answers nor should.
fn status(BookedPort { holder, port, addresses, reason, conflict }: BookedPort) -> Option<PortStatus> {
    let port = match reason {
        Reason::Here | Reason::Wanted => port,
        Reason::Left if conflict.is_none() => Port { container: 0, ..port },
        Reason::Left | Reason::Standby => return None,
    };
    let port = PublishedPort { port, addresses: List::first(addresses) };
    Some(PortStatus { container: holder, port, refusal: conflict.as_ref().map(PortConflict::refusal) })
}
