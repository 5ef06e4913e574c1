//! Builds the overview of the mesh for one caller, and streams its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::query::Audience;
use godwit_api::view::{
    ContainerState, ContainerTotals, LatLon, Overview, OverviewChanges, OverviewContainer, OverviewEvent,
    OverviewRemoved, OverviewSite, OverviewVehicle, SiteCondition,
};
use godwit_daemon_core::snapshot::{Peer, Snapshot};
use godwit_daemon_core::states::StateTable;
use godwit_ledger::block::Height;
use godwit_options::clock::now;
use godwit_protocol::cluster::ClusterNode;
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::vehicle::Coverage;
use godwit_protocol::version::SiteStatus;
use godwit_protocol::{Bytes, ClientId, ContainerId, MilliCpu, PerMille, SiteId, Time};
use tokio::sync::mpsc;

use super::{Reads, WATCHERS_MAX};

/// Minimum interval between two events of an overview stream. Changes within it are coalesced.
const COALESCE: Duration = Duration::from_millis(250);

/// A handoff stays in the overview for this many ms after its end, because a fast one ends between two events.
const LINGER_MS: u64 = 10_000;

impl Reads {
    pub(super) fn watch(&self, audience: Audience) -> Result<mpsc::Receiver<OverviewEvent>, ApiProblem> {
        let place = Arc::clone(&self.watchers).try_acquire_owned().map_err(|_| {
            ApiProblem::new(Kind::Unavailable, format!("{WATCHERS_MAX} dashboards are watching this site already"))
                .remedy("close one, or open the dashboard of another site")
        })?;
        let ((events, receiver), reads) = (mpsc::channel(1), self.clone());
        tokio::spawn(async move {
            let (_place, mut watcher) = (place, Watcher::new(audience));
            // An event is built when its reader has room for it, so a slow reader costs no memory.
            while let Ok(room) = events.reserve().await {
                let next = reads.run(&reads.from_memory, move |snapshot, parts| {
                    let event = watcher.next(snapshot, &parts.states.table(), now());
                    (watcher, event)
                });
                let Ok((returned, event)) = next.await else { return };
                watcher = returned;
                if let Some(event) = event {
                    room.send(event);
                }
                tokio::time::sleep(COALESCE).await;
            }
        });
        Ok(receiver)
    }
}

/// Builds one caller's overview, and remembers the last one sent in order to compute changes.
pub(super) struct Watcher {
    audience: Audience,
    census: Option<Arc<Census>>,
    /// The overview that was last sent, without its containers, which are in `census`.
    sent: Option<Overview>,
}

/// The part of an overview that takes a pass over all containers. It is kept until one of its inputs changes.
struct Census {
    height: Height,
    standing: Arc<godwit_daemon_core::loop_core::Standing>,
    states: Arc<StateTable>,
    heard: BTreeSet<SiteId>,
    containers: Vec<OverviewContainer>,
    totals: ContainerTotals,
    owned: BTreeMap<SiteId, u32>,
    bound: BTreeMap<ClientId, Vec<ContainerId>>,
}

impl Watcher {
    pub fn new(audience: Audience) -> Self {
        Self { audience, census: None, sent: None }
    }

    pub fn overview(&mut self, snapshot: &Snapshot, states: &Arc<StateTable>, now: Time) -> Overview {
        let census = self.census(snapshot, states);
        Overview { containers: census.containers.clone(), ..self.frame(snapshot, &census, now) }
    }

    /// Returns the next event: the whole overview on the first call, later the changes, or `None` if nothing changed.
    pub fn next(&mut self, snapshot: &Snapshot, states: &Arc<StateTable>, now: Time) -> Option<OverviewEvent> {
        let (counted, census) = (self.census.clone(), self.census(snapshot, states));
        let new = self.frame(snapshot, &census, now);
        let (Some(old), Some(counted)) = (self.sent.replace(new.clone()), counted) else {
            return Some(OverviewEvent::Overview(Overview { containers: census.containers.clone(), ..new }));
        };
        let mut removed = OverviewRemoved::default();
        let containers = if Arc::ptr_eq(&counted, &census) {
            Vec::new()
        } else {
            changed(&counted.containers, &census.containers, |one| one.container, &mut removed.containers)
        };
        let sites = changed(&old.sites, &new.sites, |one| one.site, &mut removed.sites);
        let vehicles = changed(&old.vehicles, &new.vehicles, |one| one.client, &mut removed.vehicles);
        let handoffs = changed(&old.handoffs, &new.handoffs, |one| one.offer, &mut removed.handoffs);
        let is_same = (old.height, old.totals) == (new.height, new.totals)
            && sites.len() + containers.len() + vehicles.len() + handoffs.len() == 0
            && removed == OverviewRemoved::default();
        let Overview { now_ms, height, rules, totals, .. } = new;
        let changes = OverviewChanges { now_ms, height, rules, totals, sites, containers, vehicles, handoffs, removed };
        (!is_same).then_some(OverviewEvent::Changes(changes))
    }

    fn census(&mut self, snapshot: &Snapshot, states: &Arc<StateTable>) -> Arc<Census> {
        let heard = snapshot.observed.sites.keys().copied().filter(|site| snapshot.is_heard(site)).collect();
        let kept = self.census.take().filter(|kept| {
            kept.height == snapshot.state.height()
                && Arc::ptr_eq(&kept.states, states)
                && kept.heard == heard
                && Arc::ptr_eq(&kept.standing, &snapshot.standing)
        });
        let census = kept.unwrap_or_else(|| Arc::new(Census::take(snapshot, states, heard, &self.audience)));
        Arc::clone(self.census.insert(census))
    }

    /// The overview without its containers.
    fn frame(&self, snapshot: &Snapshot, census: &Census, now: Time) -> Overview {
        let (state, caller) = (&snapshot.state, &self.audience.caller);
        let current = snapshot.history.current(Time(now.0.saturating_sub(LINGER_MS)));
        let mut handoffs: Vec<_> = current.filter(|handoff| snapshot.shows(caller, &handoff.container)).collect();
        handoffs.sort_by_key(|handoff| handoff.offer);
        let mut vehicles = vehicles(snapshot, census);
        vehicles.retain(|vehicle| caller.tenant.is_none() || !vehicle.containers.is_empty());
        Overview {
            now_ms: now,
            site: snapshot.me,
            mesh: state.mesh(),
            mesh_name: state.founding().name.to_string(),
            height: state.height().0,
            rules: state.rules(),
            totals: census.totals,
            sites: state.members().map(|member| site(snapshot, member, census)).collect(),
            containers: Vec::new(),
            vehicles,
            handoffs,
        }
    }
}

impl Census {
    fn take(snapshot: &Snapshot, states: &Arc<StateTable>, heard: BTreeSet<SiteId>, audience: &Audience) -> Self {
        let mut census = Self {
            height: snapshot.state.height(),
            standing: Arc::clone(&snapshot.standing),
            states: Arc::clone(states),
            heard,
            containers: Vec::new(),
            totals: ContainerTotals::default(),
            owned: BTreeMap::new(),
            bound: BTreeMap::new(),
        };
        for (id, known) in snapshot.state.containers().filter(|(id, _)| snapshot.shows(&audience.caller, id)) {
            let (state, _) = states.state(id, known, snapshot.is_heard(&known.owner));
            count(&mut census.totals, state);
            *census.owned.entry(known.owner).or_default() += 1;
            for client in known.register.clients.iter() {
                census.bound.entry(*client).or_default().push(*id);
            }
            if audience.lists_containers {
                // A whole view is costly, and no other container can be pending or waiting.
                let may_wait = known.owner == snapshot.me || state == ContainerState::Stopped;
                let view = may_wait.then(|| snapshot.container(id, known, states));
                let (pending_since_ms, waits_for) =
                    view.map(|view| (view.pending_since_ms, view.waits_for)).unwrap_or_default();
                let home = snapshot.home(id);
                census.containers.push(OverviewContainer {
                    updating: snapshot.state.trial(id).is_some(),
                    asleep: state == ContainerState::Running && states.is_asleep(known),
                    paused: states.is_paused(known, state),
                    foreign: home.as_ref().is_some_and(|home| snapshot.is_foreign(home)),
                    health: states.supervision(id, known).0.filter(|_| snapshot.is_heard(&known.owner)),
                    ports: snapshot.ports(id, known, states),
                    pending_since_ms,
                    waits_for,
                    container: *id,
                    name: known.register.name.to_string(),
                    image: known.register.image.reference.to_string(),
                    owner: known.owner,
                    state,
                    ending: snapshot.ending(id, known, states),
                    tenant: home.and_then(|home| home.tenant).map(|tenant| tenant.to_string()),
                });
            }
        }
        census
    }
}

fn count(totals: &mut ContainerTotals, state: ContainerState) {
    totals.containers += 1;
    *match state {
        ContainerState::Running => &mut totals.running,
        ContainerState::Moving => &mut totals.moving,
        ContainerState::Frozen => &mut totals.frozen,
        ContainerState::Stopped => &mut totals.stopped,
        ContainerState::Failed => &mut totals.failed,
        ContainerState::Unknown => &mut totals.unknown,
    } += 1;
}

fn site(snapshot: &Snapshot, member: &Member, census: &Census) -> OverviewSite {
    let unobserved = Peer::default();
    let peer = snapshot.observed.sites.get(&member.site).unwrap_or(&unobserved);
    let attributes = peer.attributes.as_deref();
    let status = attributes.filter(|_| peer.announces).and_then(|attributes| attributes.get::<SiteStatus>());
    let (state, reason) = condition(snapshot, member, peer, status);
    OverviewSite {
        site: member.site,
        name: member.name.to_string(),
        role: member.role,
        state,
        reason,
        draining: status.is_some_and(|status| status.draining),
        position: attributes.and_then(|attributes| LatLon::of(attributes.get::<Coverage>()?.position?)),
        class: peer.traits.map(|traits| traits.class.to_string()),
        asleep: peer.traits.is_some_and(|traits| traits.asleep),
        cluster: attributes.and_then(|attributes| Some(attributes.get::<ClusterNode>()?.cluster.to_string())),
        foreign: snapshot.is_foreign_site(&member.site),
        operator: snapshot.state.operator_of(&member.site),
        labels: snapshot.state.identity(&member.site).labels.iter().map(ToString::to_string).collect(),
        containers: census.owned.get(&member.site).copied().unwrap_or(0),
        load: peer.resources.as_ref().map(|has| has.load()),
    }
}

/// Classifies a site as green, red or away, with the reason. If it announces no thresholds, the local ones apply.
fn condition(
    snapshot: &Snapshot,
    member: &Member,
    peer: &Peer,
    status: Option<SiteStatus>,
) -> (SiteCondition, Option<String>) {
    let is_observer = member.role == Role::Observer;
    let Some(has) = peer.resources.as_ref().filter(|_| !is_observer) else {
        let why = match peer.traits {
            Some(traits) if traits.asleep => "it sleeps",
            _ if peer.connected => "it is connected, but does not report its load",
            _ => "it is not connected",
        };
        let is_there = member.site == snapshot.me || (is_observer && (peer.connected || peer.resources.is_some()));
        return if is_there { (SiteCondition::Green, None) } else { (SiteCondition::Away, Some(why.to_owned())) };
    };
    let over = |resource: &str, load: PerMille, limit: PerMille| {
        (load > limit).then(|| format!("its {resource} load is above the threshold of {} %", f64::from(limit.0) / 10.0))
    };
    let own = (snapshot.limits.cpu, snapshot.limits.memory);
    let (cpu, memory) = peer.traits.map_or(own, |traits| (traits.thresholds.cpu, traits.thresholds.memory));
    let reason = match status {
        _ if snapshot.state.is_suspended(&member.site) => Some("it is suspended for equivocation".to_owned()),
        Some(status) if status.draining => Some("it is being drained".to_owned()),
        Some(status) if status.engine_absent => Some("its container engine does not answer".to_owned()),
        _ if !has.accepting => Some("it accepts no containers".to_owned()),
        _ => over("memory", has.memory.load_with(Bytes(0)), memory)
            .or_else(|| over("CPU", has.cpu.load_with(MilliCpu(0)), cpu)),
    };
    (if reason.is_some() { SiteCondition::Red } else { SiteCondition::Green }, reason)
}

fn vehicles(snapshot: &Snapshot, census: &Census) -> Vec<OverviewVehicle> {
    let (state, heard) = (&snapshot.state, &snapshot.observed.clients);
    let clients: BTreeSet<ClientId> = state.clients().map(|(client, _)| client).chain(heard.keys()).copied().collect();
    let view = |client: ClientId| OverviewVehicle {
        client,
        name: state.client(&client).map_or_else(|| client.short(), |enrolled| enrolled.name.to_string()),
        serving: heard.get(&client).and_then(|sighting| sighting.serving),
        position: heard.get(&client).and_then(|sighting| LatLon::of(sighting.position?)),
        containers: census.bound.get(&client).cloned().unwrap_or_default(),
    };
    clients.into_iter().map(view).collect()
}

/// The entries of `new` that differ from those of `old`. The ids that only `old` has are added to `removed`.
fn changed<T: Clone + PartialEq, I: Ord>(old: &[T], new: &[T], id: impl Fn(&T) -> I, removed: &mut Vec<I>) -> Vec<T> {
    let mut old: BTreeMap<I, &T> = old.iter().map(|entry| (id(entry), entry)).collect();
    let changed = new.iter().filter(|entry| old.remove(&id(entry)) != Some(*entry)).cloned().collect();
    removed.extend(old.into_keys());
    changed
}
