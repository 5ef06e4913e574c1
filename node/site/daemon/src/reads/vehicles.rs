//! Builds the views of vehicles. A vehicle's reports reach only the sites of its containers, so one of those is asked.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures::{StreamExt, stream};
use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_api::resolve::{Candidate, one};
use godwit_api::view::{LatLon, VehicleContainer, VehiclePage, VehicleSignal, VehicleView};
use godwit_daemon_core::loop_core::LoopCore;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_daemon_core::states::StateTable;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::List;
use godwit_protocol::report::Signal;
use godwit_protocol::vehicle::Position;
use godwit_protocol::{ClientId, ContainerId, SiteId};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::Reads;

/// The longest wait for other sites, for a whole page.
const ASK_WAIT: Duration = Duration::from_secs(4);

/// Questions in flight for one page. They share a site's 64 command streams with everything else.
const ASKS_MAX: usize = 4;

const HANDOVERS_SHOWN: usize = 20;

/// The answer to [`Operation::Vehicle`].
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Reception {
    serving: Option<SiteId>,
    position: Option<Position>,
    signals: List<Signal, 16>,
}

impl Reception {
    /// A client as this site hears it. The command is authorised for a container, so it tells nothing of other clients.
    pub fn of(core: &LoopCore, container: &ContainerId, client: &ClientId) -> Result<Self, ApiProblem> {
        core.check_owned(container)?;
        let known = core.ledger.state().container(container).filter(|known| known.register.clients.contains(client));
        let heard = known.and_then(|_| core.site.reception(now(), client));
        Ok(heard.map_or_else(Self::default, |(sighting, signals)| Self {
            serving: sighting.serving,
            position: sighting.position,
            signals: List::first(signals.iter().copied()),
        }))
    }
}

impl Reads {
    pub(super) async fn vehicles(self, caller: Caller, page: Range<usize>) -> Result<VehiclePage, ApiProblem> {
        let (all, snapshot) = (self.known_vehicles(caller.clone()).await?, self.snapshots.latest().await?);
        let (total, deadline) = (all.len(), Instant::now() + scaled(ASK_WAIT));
        let shown = all.into_iter().take(page.end).skip(page.start);
        let asks: Vec<_> = shown.map(|view| self.complete(&snapshot, &caller, view, deadline)).collect();
        let mut vehicles: Vec<_> = stream::iter(asks).buffer_unordered(ASKS_MAX).collect().await;
        sort(&mut vehicles);
        Ok(VehiclePage { total, vehicles })
    }

    pub(super) async fn vehicle(self, caller: Caller, name: String) -> Result<VehicleView, ApiProblem> {
        let (mut all, snapshot) = (self.known_vehicles(caller.clone()).await?, self.snapshots.latest().await?);
        let names: Vec<_> = all.iter().map(|view| Candidate { id: view.client, name: view.name.clone() }).collect();
        let client = one("client", &name, &names)?;
        all.retain(|view| view.client == client);
        Ok(self.complete(&snapshot, &caller, all.remove(0), Instant::now() + scaled(ASK_WAIT)).await)
    }

    async fn known_vehicles(&self, caller: Caller) -> Result<Vec<VehicleView>, ApiProblem> {
        self.run(&self.from_memory, move |snapshot, parts| known(snapshot, &caller, &parts.states.table())).await
    }

    /// Adds a vehicle's handovers, and its reception at the site of one of its containers.
    async fn complete(
        &self,
        snapshot: &Snapshot,
        caller: &Caller,
        mut view: VehicleView,
        until: Instant,
    ) -> VehicleView {
        let leaders: Vec<_> = view.containers.iter().map(|one| snapshot.state.leader(&one.container)).collect();
        view.handovers = snapshot.history.moves_after(&view.client, &leaders, HANDOVERS_SHOWN);
        match self.reception(snapshot, caller, &view, until).await {
            Ok(Reception { serving, position, signals }) => {
                (view.serving, view.position) = (serving.or(view.serving), position.and_then(LatLon::of));
                let signal =
                    |&Signal { site, dbm }: &Signal| VehicleSignal { site, name: snapshot.history.site(&site), dbm };
                view.signals = signals.iter().map(signal).collect();
                view.signals.sort_by_key(|signal| Reverse(signal.dbm));
                view.note = signals.is_empty().then(|| "it has reported no signal in the last minute".to_owned());
            }
            Err(why) => view.note = Some(why),
        }
        VehicleView { serving_name: view.serving.map(|site| snapshot.history.site(&site)), ..view }
    }

    async fn reception(
        &self,
        snapshot: &Snapshot,
        caller: &Caller,
        view: &VehicleView,
        until: Instant,
    ) -> Result<Reception, String> {
        let is_ours = |one: &&VehicleContainer| {
            one.owner == snapshot.me || snapshot.home(&one.container).is_none_or(|home| !snapshot.is_foreign(&home))
        };
        let nearest = |one: &&VehicleContainer| (one.owner == snapshot.me, snapshot.is_heard(&one.owner));
        let bound = view.containers.iter().filter(is_ours).max_by_key(nearest);
        let bound = bound.ok_or("it reports to the sites of its containers, and has none of this operator's")?;
        let silent = format!("{} does not answer", bound.owner_name);
        if !snapshot.is_heard(&bound.owner) {
            return Err(silent);
        }
        let asked = self.parts.remote.ask(Target::Container(bound.container), caller, Operation::Vehicle(view.client));
        timeout_at(until, asked).await.map_err(|_| silent)?.map_err(|problem| problem.error)
    }
}

/// The vehicles that a caller may see, with what this site knows of them, sorted by name.
pub(super) fn known(snapshot: &Snapshot, caller: &Caller, states: &StateTable) -> Vec<VehicleView> {
    let enrolled = snapshot.state.clients().filter(|_| caller.tenant.is_none());
    let mut bound: BTreeMap<ClientId, Vec<VehicleContainer>> = enrolled.map(|(id, _)| (*id, Vec::new())).collect();
    for (id, known) in snapshot.state.containers() {
        for client in known.register.clients.iter().filter(|_| snapshot.shows(caller, id)) {
            bound.entry(*client).or_default().push(VehicleContainer {
                container: *id,
                name: known.register.name.to_string(),
                owner: known.owner,
                owner_name: snapshot.history.site(&known.owner),
                state: states.state(id, known, snapshot.is_heard(&known.owner)).0,
            });
        }
    }
    let view = |(client, containers): (ClientId, _)| {
        let (enrolled, heard) = (snapshot.state.client(&client), snapshot.observed.clients.get(&client));
        VehicleView {
            client,
            name: enrolled.map_or_else(|| client.short(), |enrolled| enrolled.name.to_string()),
            address: enrolled.map(|enrolled| enrolled.address),
            serving: heard.and_then(|sighting| sighting.serving),
            serving_name: None,
            position: heard.and_then(|sighting| LatLon::of(sighting.position?)),
            signals: Vec::new(),
            containers,
            handovers: Vec::new(),
            note: None,
        }
    };
    let mut vehicles: Vec<_> = bound.into_iter().map(view).collect();
    sort(&mut vehicles);
    vehicles
}

fn sort(vehicles: &mut [VehicleView]) {
    vehicles.sort_by(|one, other| (&one.name, one.client).cmp(&(&other.name, other.client)));
}
