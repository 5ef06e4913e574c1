//! Keeps this site's entry ports and detours in step with the ledger and the members' health, and reports which published ports answer here.

mod balance;
mod heartbeats;
pub(crate) mod lan_names;
mod members;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use balance::Balancer;
use futures::StreamExt;
use godwit_config::storage::layout::ENGINE;
use godwit_containers::Port;
use godwit_containers::admission::PortRefusal;
use godwit_containers::containers::{EntryOps, PortRefusals, taken_ports};
use godwit_containers::traits::LifecycleOps;
use godwit_daemon_core::activity::Request;
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::keeper::{Next, Outcome, changes, notifications};
use godwit_daemon_core::ports::{PublishedPort, PublishedPorts};
use godwit_daemon_core::remote::Remote;
use godwit_daemon_core::snapshot::Snapshots;
use godwit_daemon_core::states::States;
use godwit_daemon_core::states::ports::PortStatus;
use godwit_daemon_routing::overlay::return_path_notice;
use godwit_dataplane::entry::{self, EntryPort, EntryRules};
use godwit_ledger::state::State;
use godwit_protocol::bounded::List;
use godwit_protocol::operator::Home;
use godwit_protocol::{Address, ContainerId, Epoch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

/// The shortest and the longest pause between two rounds. A block ends the pause.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

/// The most entry ports of a site. Each holds two sockets.
const PORTS_MAX: usize = 1024;

/// The interval at which owners are told of connections again, because a restart of theirs forgets them.
const RENOTIFY: Duration = Duration::from_secs(60);

/// The most connections that one round announces: half of a site's queue of packets.
const NOTICES_MAX: usize = 8 * 1024;

/// The task that opens and closes entry ports.
pub(super) struct EntryKeeper {
    context: Arc<SiteContext>,
    runtime: Arc<dyn EntryOps>,
    snapshots: Snapshots,
    states: States,
    wanted: Wanted,
    /// The ports that the runtime has open.
    open: Vec<EntryPort>,
    /// The same, with its members in place of each fleet.
    served: Vec<EntryPort>,
    balancer: Balancer,
    has_failed: bool,
    /// The ports of this site's containers that lack the attribute, as the engine has them.
    unrecorded: BTreeMap<ContainerId, Vec<PublishedPort>>,
    /// Each container's epoch and whether it had an offer, when its owner was last told of its connections.
    notified: BTreeMap<ContainerId, ((Epoch, bool), Instant)>,
}

/// The work that follows from the ledger.
#[derive(Default)]
struct Wanted {
    /// The state that it follows from.
    state: Option<State>,
    admitted: Vec<EntryPort>,
    refused: PortRefusals,
    /// The members' ports for each admitted one that stands for a fleet.
    pooled: HashMap<EntryPort, Vec<EntryPort>>,
    /// This site's containers that have neither the attribute nor a revision.
    unrecorded: BTreeSet<ContainerId>,
}

impl Wanted {
    /// Reads all containers only if more than their owners may have changed.
    fn follow(&mut self, context: &SiteContext, state: &State) {
        if !self.state.as_ref().is_some_and(|before| state.has_registry_of(before)) {
            *self = Self::entry_ports(context, state);
        }
        let is_unrecorded = |id: &ContainerId| PublishedPorts::of(state, id).is_none() && state.revision(id) == 1;
        let own = state.member(&context.me).into_iter().flat_map(|me| state.containers_of(&me.site));
        (self.unrecorded, self.state) = (own.map(|(id, _)| *id).filter(is_unrecorded).collect(), Some(state.clone()));
    }

    fn entry_ports(context: &SiteContext, state: &State) -> Self {
        let (mut wanted, admission) = (Self::default(), context.admission_at(state));
        let Some(me) = state.member(&context.me) else { return wanted };
        for (id, known) in state.containers() {
            let Some(published) = PublishedPorts::of(state, id) else { continue };
            let Some(home) = state.home(id).filter(|_| published.entry_test(state, state.container_attributes(id))(me))
            else {
                continue;
            };
            let is_own = context.has_operator_of(&home);
            // A fleet is its operator's, also after the revocation of the site that has defined it.
            let home = if state.fleet_of(id).is_some() { Home { site: context.me, ..home } } else { home };
            for port in published.ports.iter().filter(|port| published.is_entry(port)) {
                let entry = EntryPort { container: *id, address: known.register.address, port: port.port };
                let shared = state.fleet_of(id).map(|fleet| EntryPort {
                    container: fleet.id.port_holder(),
                    address: Address(Ipv4Addr::UNSPECIFIED),
                    port: Port { container: 0, ..port.port },
                });
                match (admission.admit_entry_port(&home, is_own, &port.port), shared) {
                    (Ok(()), None) => wanted.admitted.push(entry),
                    (Ok(()), Some(shared)) => wanted.pooled.entry(shared).or_default().push(entry),
                    (Err(refusal), _) => drop(wanted.refused.insert(shared.unwrap_or(entry), refusal)),
                }
            }
        }
        wanted.refused.retain(|entry, _| !wanted.pooled.contains_key(entry));
        wanted.admitted.extend(wanted.pooled.keys());
        wanted.admitted.sort_by_key(|entry| (entry.container, entry.port.site, entry.port.protocol));
        wanted
    }
}

impl EntryKeeper {
    pub fn start(
        context: &Arc<SiteContext>,
        runtime: Arc<dyn EntryOps>,
        remote: &Arc<Remote>,
        snapshots: Snapshots,
        states: States,
    ) {
        let balancer = Balancer::new(context, remote);
        let (wanted, open, served, has_failed, unrecorded, notified) = Default::default();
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
            wanted,
            open,
            served,
            balancer,
            has_failed,
            unrecorded,
            notified,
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
        if self.wanted.state.as_ref().map(State::height) != Some(state.height()) {
            self.wanted.follow(&self.context, &state);
        }
        // In a large mesh that reading takes at most a hundredth of the time.
        let pause = (began.elapsed() * 100).clamp(PAUSE.0, PAUSE.1);
        self.notify_owners(&state).await;
        let mut statuses = self.open_ports(&state).await;
        self.balancer.finish(&state, &self.open, began).await;
        statuses.extend(self.ordinary_ports(&state).await);
        self.states.set_own_ports(statuses);
        sleep(pause).await;
        Ok(Next::After(PAUSE.1))
    }

    /// Has the runtime open the admitted ports, and returns the status of each entry port.
    async fn open_ports(&mut self, state: &State) -> Vec<PortStatus> {
        let (mut ports, mut refused) = (self.wanted.admitted.clone(), self.wanted.refused.clone());
        if ports.len() > PORTS_MAX {
            let is_guests = |entry: &EntryPort| {
                let member = self.wanted.pooled.get(entry).and_then(|members| members.first()).unwrap_or(entry);
                state.home(&member.container).is_some_and(|home| home.tenant.is_some())
            };
            ports.sort_by_cached_key(|entry| (is_guests(entry), !self.open.contains(entry)));
            refused.extend(ports.drain(PORTS_MAX..).map(|entry| (entry, PortRefusal::TooMany)));
        }
        let is_here = |it: &&EntryPort| state.container(&it.container).is_some_and(|its| its.owner == self.context.me);
        let hosts = if ports.is_empty() { BTreeSet::new() } else { self.hosts(state) };
        let pools =
            self.wanted.pooled.iter().map(|(shared, members)| (*shared, self.balancer.pool(shared, members))).collect();
        let mut rules = EntryRules { ports: ports.clone(), pools, source: self.context.config.net.address.0, hosts };
        let local = rules.expanded(|pool| &pool.members).iter().filter(is_here).map(|entry| entry.address.0).collect();
        let outcome = self.runtime.set_entry_ports(rules.clone(), local).await;
        let had_failed = std::mem::replace(&mut self.has_failed, outcome.is_err() && !ports.is_empty());
        refused.extend(outcome.unwrap_or_else(|error| {
            if self.has_failed && !had_failed {
                warn!(%error, cause = %error.cause, "cannot open the entry ports");
            }
            ports.iter().filter(|entry| !self.open.contains(entry)).map(|entry| (*entry, PortRefusal::Failed)).collect()
        }));
        rules.ports.retain(|entry| !refused.contains_key(entry));
        (self.served, self.open) = (rules.expanded(|pool| &pool.members), rules.ports);
        refused.retain(|_, why| *why != PortRefusal::Unrouted);
        let open = self.open.iter().map(|entry| status(entry.container, entry.port, None));
        open.chain(refused.iter().map(|(entry, why)| status(entry.container, entry.port, Some(*why)))).collect()
    }

    /// The addresses of all sites, from their member lines and their gossip.
    fn hosts(&self, state: &State) -> BTreeSet<Ipv4Addr> {
        let lines = state.members().flat_map(|member| member.addresses.iter());
        let listed = lines.filter_map(|line| line.as_str().strip_prefix("/ip4/")?.split('/').next()?.parse().ok());
        let snapshot = self.snapshots.0.borrow().clone();
        let peers = snapshot.iter().flat_map(|snapshot| snapshot.observed.sites.values());
        peers.filter_map(|peer| Some(peer.resources.as_ref()?.address.0)).chain(listed).collect()
    }

    /// The status of the ordinary ports that the ledger does not imply: taken ones, unrecorded ones, and forwards.
    async fn ordinary_ports(&mut self, state: &State) -> Vec<PortStatus> {
        let Ok(forwards) = self.runtime.port_forwards().await else { return Vec::new() };
        self.unrecorded.retain(|id, _| self.wanted.unrecorded.contains(id));
        // The engine is asked once for each container, and not during its arrival.
        let unknown: Vec<_> = self.wanted.unrecorded.iter().filter(|id| !self.unrecorded.contains_key(id)).collect();
        if !unknown.is_empty()
            && unknown.iter().all(|id| self.context.allows_at(state, id, Request::Access))
            && let Ok(Ok(listed)) = timeout(PAUSE.1, self.context.runtime.list()).await
        {
            for id in unknown {
                let found = listed.iter().map(|one| &one.spec.deploy).filter(|deploy| deploy.container == *id);
                let ports =
                    found.flat_map(|it| it.ports.iter().map(|port| PublishedPort::new(*port, &it.options.network)));
                self.unrecorded.insert(*id, ports.collect());
            }
        }
        let mut statuses = Vec::new();
        for (id, ports) in taken_ports(&self.context.config.data_dir.join(ENGINE)) {
            statuses.extend(ports.into_iter().map(|port| status(id, port, Some(PortRefusal::Taken))));
        }
        for (id, ports) in &self.unrecorded {
            statuses.extend(ports.iter().map(|port| PortStatus { container: *id, port: port.clone(), refusal: None }));
        }
        for (address, (protocol, site)) in forwards {
            let has_left = |id: &ContainerId| state.container(id).is_some_and(|known| known.owner != self.context.me);
            let port = Port { site, container: 0, protocol };
            statuses.extend(state.container_at(&address).filter(has_left).map(|id| status(id, port, None)));
        }
        statuses
    }

    /// Tells a container's new owner which connections enter here. Until their clients send, it would otherwise pass the
    /// container's segments to the previous site, which may be gone.
    async fn notify_owners(&mut self, state: &State) {
        let place =
            |id: &ContainerId| state.container(&state.leader(id)).filter(|known| known.owner != self.context.me);
        let stage = |id: &ContainerId| place(id).map(|known| (known.epoch, known.open.is_some()));
        self.notified.retain(|id, (told, at)| stage(id) == Some(*told) && at.elapsed() < RENOTIFY);
        let is_due =
            |entry: &EntryPort| place(&entry.container).is_some() && !self.notified.contains_key(&entry.container);
        let due: Vec<_> = self.served.iter().copied().filter(is_due).collect();
        if due.is_empty() {
            return;
        }
        self.notified.extend(due.iter().filter_map(|it| Some((it.container, (stage(&it.container)?, Instant::now())))));
        let Ok(Ok(connections)) = spawn_blocking(move || entry::connections(&due)).await else {
            return debug!("cannot list the connections through entry ports");
        };
        for (container, [client, server]) in connections.into_iter().take(NOTICES_MAX) {
            if let Some(known) = place(&container) {
                drop(self.context.net.send_packet(known.owner, return_path_notice(client, server)));
            }
        }
    }
}

fn status(container: ContainerId, port: Port, refusal: Option<PortRefusal>) -> PortStatus {
    PortStatus { container, port: PublishedPort { port, addresses: List::default() }, refusal }
}
