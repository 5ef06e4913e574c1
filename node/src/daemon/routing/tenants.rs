//! Keeps the firewall rules against spoofing and between tenants in step with the ledger and with the bridge's ports.
//!
//! A container runs before its `Register` is committed, and after its `Retire`. For those times its address and tenant are noted
//! in the marker of its unsettled deployment or removal, which outlives a crash.
//!
//! Invariant: this site starts or prepares a tenant's container only after [`Tenants::enforce`] has succeeded.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use godwit_ledger::state::State;
use godwit_protocol::operator::{Home, Realm};
use godwit_protocol::{Address, Hash};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};
use tracing::warn;

use crate::runtime::network::bridge_ports::BridgePorts;
use crate::runtime::network::isolation::{Isolation, Tenancy};
use crate::runtime::{self, ErrorKind, Range};
use crate::storage::markers::Markers;

/// The most calls of [`Tenants::enforce`] that one update of the rules answers.
const WAITING_MAX: usize = 64;

/// The interval and the total time for which an unidentified bridge port is polled after a link change.
const POLL: (Duration, Duration) = (Duration::from_millis(5), Duration::from_secs(10));

/// The interval at which the markers are read again while any holds a note, and a failure is retried.
const SOON: Duration = Duration::from_secs(2);

/// The interval between checks that the kernel still has the firewall rules.
const CHECK: Duration = Duration::from_secs(30);

type Waiting = oneshot::Sender<Result<(), String>>;

/// A handle to the task that maintains the firewall rules between tenants.
#[derive(Clone, Debug)]
pub(in crate::daemon) struct Tenants {
    waiting: mpsc::Sender<Waiting>,
    changed: Arc<Notify>,
}

impl Tenants {
    /// Starts the task. It changes nothing on a host without the mesh's bridge, unless it is asked to enforce the rules.
    pub fn start(range: Range, ledger: watch::Receiver<State>, unsettled: Markers) -> Result<Self, ErrorKind> {
        let (waiting, calls) = mpsc::channel(WAITING_MAX);
        let (changed, ports) = (Arc::new(Notify::new()), BridgePorts::watch(range)?);
        let keeper =
            Keeper { ledger, unsettled, ports, rules: Isolation::new(range), is_stale: true, has_notes: false };
        tokio::spawn(keeper.run(calls, Arc::clone(&changed)));
        Ok(Self { waiting, changed })
    }

    /// Notifies the task that containers, their homes or clients have changed in the ledger.
    pub fn changed(&self) {
        self.changed.notify_one();
    }

    /// Returns once the kernel has the rules for the present ledger and markers.
    pub async fn enforce(&self) -> Result<(), runtime::Error> {
        let (done, enforced) = oneshot::channel();
        drop(self.waiting.send(done).await);
        let enforced = enforced.await.unwrap_or_else(|_| Err("the site is stopping".to_owned()));
        enforced.map_err(|reason| runtime::Error {
            operation: "isolate the container's tenant",
            container: None,
            cause: ErrorKind::Network(reason),
        })
    }
}

/// The note for a container's marker file: its address and tenant. `None` for the default tenant.
pub(in crate::daemon) fn note(address: Address, home: &Home) -> Option<String> {
    Some(format!("{address} {}", tenant_of(home)?))
}

/// A hash of a tenant's realm and name, which is unique in the mesh. `None` for the default tenant.
fn tenant_of(home: &Home) -> Option<Hash> {
    let (kind, realm) = match home.realm() {
        Realm::Operator(operator) => ("godwit/operator's tenant", operator.0),
        Realm::Site(site) => ("godwit/site's tenant", site.0),
    };
    Some(Hash::of_parts(kind, &[&realm, home.tenant.as_ref()?.as_str().as_bytes()]))
}

fn tenancy(state: &State, notes: &[String]) -> Tenancy {
    let parse = |note: &String| -> Option<(Ipv4Addr, Hash)> {
        let (address, tenant) = note.split_once(' ')?;
        Some((address.parse().ok()?, tenant.parse().ok()?))
    };
    let mut tenants: BTreeMap<Ipv4Addr, Hash> = notes.iter().filter_map(parse).collect();
    // For a registered address, the ledger overrides a marker's note.
    tenants.retain(|address, _| state.container_at(&Address(*address)).is_none());
    let registered =
        state.containers().filter_map(|(id, known)| Some((known.register.address.0, tenant_of(&state.home(id)?)?)));
    tenants.extend(registered);
    let clients = state.clients().map(|(_, client)| client.address.0).filter(|address| !tenants.contains_key(address));
    Tenancy { clients: clients.collect(), tenants }
}

struct Keeper {
    ledger: watch::Receiver<State>,
    unsettled: Markers,
    ports: BridgePorts,
    rules: Isolation,
    /// Whether ledger or markers may have changed since they were read.
    is_stale: bool,
    has_notes: bool,
}

impl Keeper {
    async fn run(mut self, mut calls: mpsc::Receiver<Waiting>, changed: Arc<Notify>) {
        let (mut waiting, mut has_failed) = (Vec::<Waiting>::new(), false);
        let (mut linked, mut checked) = (Instant::now(), Instant::now());
        loop {
            if !waiting.is_empty() || checked.elapsed() >= CHECK {
                checked = Instant::now();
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
            tokio::select! {
                received = calls.recv_many(&mut waiting, WAITING_MAX) => match received {
                    0 => return,
                    _ => self.is_stale = true,
                },
                () = changed.notified() => self.is_stale = true,
                () = self.ports.changed() => linked = Instant::now(),
                () = sleep(pause) => self.is_stale |= self.has_notes && pause == SOON,
            }
        }
    }

    /// Updates the kernel's rules. Returns whether all ports are identified.
    async fn apply(&mut self) -> Result<bool, ErrorKind> {
        if std::mem::take(&mut self.is_stale) {
            // Read the markers before and after the ledger, so that no container is missed: a deployment's marker is removed
            // after the ledger changes, and a removal's marker is created before.
            let mut notes = self.unsettled.notes();
            let state = self.ledger.borrow().clone();
            notes.extend(self.unsettled.notes());
            self.has_notes = notes.iter().any(|note| !note.is_empty());
            self.rules.set(tenancy(&state, &notes));
        }
        let (ports, are_identified) = self.ports.scan().await;
        self.rules.apply(ports).await.map(|()| are_identified)
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, register, site};
    use godwit_protocol::Message;
    use godwit_protocol::attributes::Attributes;
    use godwit_protocol::bounded::Text;

    use super::*;

    #[test]
    fn a_tenant_is_its_realm_and_name_and_a_note_counts_only_for_an_unregistered_address() {
        let home =
            |n: u8, tenant: Option<&str>| Home { site: site(n), mandate: None, tenant: tenant.map(Text::clipped) };
        let mut mesh = Mesh::founded_at(2);
        for (n, by, tenant) in [(1, 0, Some("acme")), (2, 1, Some("acme")), (3, 0, None)] {
            mesh.say(by, Message::Register(register(n)).with_attributes(Attributes::default().with(&home(by, tenant))));
        }
        let notes = [3, 4].map(|n| note(register(n).address, &home(0, Some("acme"))).unwrap());
        let tenants = tenancy(&mesh.state, &[&notes[..], &[String::new()]].concat()).tenants;
        let [first, second, default, starting] = [1, 2, 3, 4].map(|n| tenants.get(&register(n).address.0));
        assert!(first.is_some() && second.is_some() && first != second);
        assert_eq!((default, starting), (None, first));
    }
}
