//! Keeps the firewall rules against spoofing and between tenants, operators and networks in step with the ledger and with the bridge's ports.
//!
//! A container runs before its `Register` is committed, and after its `Retire`. For those times its address and zone are noted
//! in the marker of its unsettled deployment or removal, which outlives a crash.
//!
//! Invariant: this site starts or prepares a container only after [`Tenants::enforce`] has succeeded.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use godwit_config::storage::markers::Markers;
use godwit_containers::ErrorKind;
use godwit_dataplane::Firewall;
use godwit_dataplane::bridge_ports::BridgePorts;
use godwit_dataplane::isolation::{Isolation, Tenancy};
use godwit_dataplane::zone::{Reach, Zone};
use godwit_ledger::state::State;
use godwit_protocol::Address;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::lan::LanAddress;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::networks::{self, NamedNetworks};
use super::zones::zone;

/// The most calls of [`Tenants::enforce`] that one update of the rules answers.
const WAITING_MAX: usize = 64;

/// The interval and the total time for which an unidentified bridge port is polled after a link change.
const POLL: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(10));

/// The interval at which the markers are read again while any holds a note, and a failure is retried.
const SOON: Duration = Duration::from_secs(2);

/// The longest pause between two looks at the bridge's ports.
const CHECK: Duration = Duration::from_secs(30);

/// The pause before the ledger's next change is followed, for each container of the mesh and at most: the rules list them all.
/// Meanwhile a new container of another site is kept apart by the rules there.
const REST: (Duration, Duration) = (Duration::from_micros(200), Duration::from_secs(5));

type Waiting = oneshot::Sender<Result<(), String>>;

/// A handle to the task that maintains the firewall rules between tenants.
#[derive(Clone, Debug)]
pub struct Tenants {
    waiting: mpsc::Sender<Waiting>,
    changed: Arc<Notify>,
}

impl Tenants {
    /// Starts the task. It changes nothing on a host without the mesh's bridge, unless it is asked to keep containers apart.
    pub fn start(firewall: Firewall, ledger: watch::Receiver<State>, unsettled: Markers) -> Result<Self, ErrorKind> {
        let (waiting, calls) = mpsc::channel(WAITING_MAX);
        let (changed, ports) = (Arc::new(Notify::new()), BridgePorts::watch(firewall.range())?);
        let (rules, rested) = (Isolation::new(firewall), Instant::now());
        let keeper = Keeper { ledger, unsettled, ports, rules, is_stale: true, has_notes: false, rested };
        tokio::spawn(keeper.run(calls, Arc::clone(&changed)));
        Ok(Self { waiting, changed })
    }

    /// Notifies the task that containers, their homes or clients have changed in the ledger.
    pub fn changed(&self) {
        self.changed.notify_one();
    }

    /// Returns once the kernel has the rules for the present ledger and markers, or at once if no containers are to be kept apart.
    pub async fn enforce(&self) -> Result<(), godwit_containers::Error> {
        let (done, enforced) = oneshot::channel();
        drop(self.waiting.send(done).await);
        let enforced = enforced.await.unwrap_or_else(|_| Err("the site is stopping".to_owned()));
        enforced.map_err(|reason| godwit_containers::Error {
            operation: "isolate the container",
            container: None,
            cause: ErrorKind::Network(reason),
        })
    }
}

/// The note for a container's marker file: its address and zone, and in a second line its attributes.
pub fn note(state: &State, address: Address, attributes: &Attributes) -> String {
    format!("{address} {}\n{}", zone(state, attributes), serde_json::json!(attributes))
}

/// The address and the zone that the marker of a container notes, while the ledger does not have it.
pub fn parse_note(note: &str) -> Option<(Ipv4Addr, Zone)> {
    let (address, zone) = note.lines().next()?.split_once(' ')?;
    Some((address.parse().ok()?, Zone::parse(zone)?))
}

/// The address and attributes of each noted container.
pub(super) fn noted_attributes(notes: &[String]) -> Vec<(Ipv4Addr, Attributes)> {
    let read = |note: &String| Some((parse_note(note)?.0, serde_json::from_str(note.lines().nth(1)?).ok()?));
    notes.iter().filter_map(read).collect()
}

fn tenancy(state: &State, notes: &[String]) -> Tenancy {
    let mut zones: BTreeMap<Ipv4Addr, Zone> = notes.iter().filter_map(|note| parse_note(note)).collect();
    // For a registered address, the ledger overrides a marker's note.
    zones.extend(
        state.containers().map(|(id, known)| (known.register.address.0, zone(state, state.container_attributes(id)))),
    );
    // Containers without a tenant need no rules while they all reach each other, as in a mesh of one operator.
    let others: BTreeSet<Zone> = zones.values().copied().filter(|zone| !zone.is_tenant()).collect();
    if others.iter().all(|one| one.is_open() || others.iter().all(|other| one.reaches(other))) {
        zones.retain(|_, zone| zone.is_tenant());
    }
    let clients = state.clients().map(|(_, client)| client.address.0).filter(|address| !zones.contains_key(address));
    let mut noted = noted_attributes(notes);
    let registered =
        state.lan_addresses().filter_map(|(id, its)| Some((state.container(&id)?.register.address.0, its)));
    let on_lans =
        noted.iter().filter_map(|(address, its)| Some((*address, its.get::<LanAddress>()?))).chain(registered);
    let lan_addresses = on_lans.map(|(address, its)| (address, its.address.0)).collect();
    noted.retain(|(_, attributes)| attributes.has::<NamedNetworks>());
    let interfaces = networks::interfaces(state, &noted);
    let networks = networks::separated(&interfaces);
    let internal = interfaces.into_iter().filter_map(|(address, its)| Some((address, its.internal?))).collect();
    Tenancy { clients: clients.collect(), zones, networks, internal, lan_addresses }
}

struct Keeper {
    ledger: watch::Receiver<State>,
    unsettled: Markers,
    ports: BridgePorts,
    rules: Isolation,
    /// Whether ledger or markers may have changed since they were read.
    is_stale: bool,
    has_notes: bool,
    /// The end of the pause after the ledger was read.
    rested: Instant,
}

impl Keeper {
    async fn run(mut self, mut calls: mpsc::Receiver<Waiting>, changed: Arc<Notify>) {
        let (mut waiting, mut has_failed) = (Vec::<Waiting>::new(), false);
        let mut linked = Instant::now();
        loop {
            if !waiting.is_empty() || BridgePorts::has_bridge() {
                self.refresh();
            }
            if !self.rules.is_active() {
                waiting.drain(..).for_each(|call| drop(call.send(Ok(()))));
            }
            if !waiting.is_empty() {
                self.rules.check().await;
            }
            let applied = if waiting.is_empty() && !BridgePorts::has_bridge() { Ok(true) } else { self.apply().await };
            if let (Err(error), false) = (&applied, std::mem::replace(&mut has_failed, applied.is_err())) {
                warn!(%error, "cannot update the rules that isolate tenants");
            }
            for call in waiting.drain(..) {
                drop(call.send(applied.as_ref().map(drop).map_err(ToString::to_string)));
            }
            let pause = match applied {
                Ok(false) if linked.elapsed() < POLL.1 => POLL.0,
                _ if self.has_notes || has_failed && self.rules.is_active() => SOON,
                _ => CHECK,
            };
            let rested = self.rested;
            let is_changed = async {
                sleep_until(rested).await;
                changed.notified().await;
            };
            tokio::select! {
                received = calls.recv_many(&mut waiting, WAITING_MAX) => match received {
                    0 => return,
                    _ => self.is_stale = true,
                },
                () = is_changed => self.is_stale = true,
                () = self.ports.changed() => linked = Instant::now(),
                () = sleep(pause) => self.is_stale |= self.has_notes && pause == SOON,
            }
        }
    }

    /// Reads the ledger and the markers, if they may have changed.
    fn refresh(&mut self) {
        if std::mem::take(&mut self.is_stale) {
            // Read the markers before and after the ledger, so that no container is missed: a deployment's marker is removed
            // after the ledger changes, and a removal's marker is created before.
            let mut notes = self.unsettled.notes();
            let state = self.ledger.borrow().clone();
            notes.extend(self.unsettled.notes());
            self.has_notes = notes.iter().any(|note| !note.is_empty());
            self.rules.set(tenancy(&state, &notes));
            let containers = u32::try_from(state.container_count()).unwrap_or(u32::MAX);
            self.rested = Instant::now() + (REST.0 * containers).min(REST.1);
        }
    }

    /// Updates the kernel's rules. Returns whether all ports are identified.
    async fn apply(&mut self) -> Result<bool, godwit_dataplane::Error> {
        self.refresh();
        let (ports, are_identified) = self.ports.scan().await;
        self.rules.apply(ports).await?;
        Ok(are_identified)
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, register};
    use godwit_protocol::Message;

    use super::*;
    use crate::zones::tests::homed;
    use crate::zones::with_network;

    #[test]
    fn a_tenant_is_its_realm_and_name_and_a_note_counts_only_for_an_unregistered_address() {
        let mut mesh = Mesh::new();
        for (n, by, tenant) in [(1, 0, Some("acme")), (2, 1, Some("acme")), (3, 0, None)] {
            mesh.say(by, Message::Register(register(n)).with_attributes(homed(&mesh.state, by, None, tenant)));
        }
        let notes = [3, 4].map(|n| note(&mesh.state, register(n).address, &homed(&mesh.state, 0, None, Some("acme"))));
        let zones = tenancy(&mesh.state, &[&notes[..], &[String::new()]].concat()).zones;
        let [first, second, default, starting] = [1, 2, 3, 4].map(|n| zones.get(&register(n).address.0));
        assert!(first.is_some() && second.is_some() && first != second);
        assert_eq!((default, starting), (None, first));
    }

    #[test]
    fn rules_between_operators_exist_from_before_the_second_ones_first_container_starts() {
        let state = &Mesh::new().state;
        let notes = [(1, 20, false), (2, 20, true), (3, 21, true)].map(|(n, operator, shared)| {
            note(state, register(n).address, &with_network(state, homed(state, n, Some(operator), None), shared))
        });
        assert_eq!([&notes[..2], &notes[1..], &notes].map(|notes| tenancy(state, notes).zones.len()), [0, 0, 3]);
    }
}
