//! Reads from the ledger which ports answer at this site wherever their containers run.

use std::collections::{BTreeMap, HashMap};

use godwit_containers::Port;
use godwit_containers::admission::PortRefusal;
use godwit_containers::containers::port_book::{Servers, WantedPort};
use godwit_daemon_core::context::SiteContext;
use godwit_daemon_core::ports::{PublishedPort, PublishedPorts, home_site, is_orphaned};
use godwit_daemon_core::states::ports::PortStatus;
use godwit_dataplane::ports::Server;
use godwit_ledger::state::State;
use godwit_protocol::ContainerId;
use godwit_protocol::bounded::List;
use godwit_protocol::operator::Home;

#[derive(Default)]
pub(super) struct Wanted {
    /// The state that it follows from.
    state: Option<State>,
    /// The ports of the containers that this site has deployed, and so has admitted.
    pub own: Vec<WantedPort>,
    /// The admitted entry ports of single containers, and the ports that were given this site as their home.
    pub entries: Vec<WantedPort>,
    /// The members behind each admitted entry port of a fleet.
    pub pooled: HashMap<(ContainerId, Port), Vec<Server>>,
    /// The ports that this site's settings exclude.
    pub refused: Vec<PortStatus>,
    /// The ports whose home has left the mesh.
    pub orphans: BTreeMap<ContainerId, Vec<WantedPort>>,
}

impl Wanted {
    /// Reads all containers only if more than their owners may have changed.
    pub fn follow(&mut self, context: &SiteContext, state: &State) {
        if !self.state.as_ref().is_some_and(|before| state.has_registry_of(before)) {
            *self = Self::read(context, state);
        }
        self.state = Some(state.clone());
    }

    fn read(context: &SiteContext, state: &State) -> Self {
        let (mut wanted, admission) = (Self::default(), context.admission_at(state));
        let Some(me) = state.member(&context.me) else { return wanted };
        let mut refused_to_fleets = Vec::new();
        for (id, known) in state.containers() {
            let Some((published, home)) = PublishedPorts::of(state, id).zip(state.home(id)) else { continue };
            let (attributes, address) = (state.container_attributes(id), known.register.address);
            let line = |port: &PublishedPort| {
                let (addresses, servers) = (port.addresses.to_vec(), Servers::Container(address));
                WantedPort { holder: *id, port: port.port, addresses, servers }
            };
            let admit =
                |home: &Home, port: &Port| admission.admit_entry_port(home, context.has_operator_of(home), port);

            let staying = published.ports.iter().filter(|port| published.stays(port)).map(line);
            match home_site(state, attributes).map(|its| its.site) {
                Some(site) if site != me.site => {}
                Some(site) if site == home.site => wanted.own.extend(staying),
                Some(site) => {
                    // A tenant may have any port of a site at which its container may run.
                    let home =
                        Home { tenant: home.tenant.clone().filter(|_| !state.allows(id, &site)), ..home.clone() };
                    staying.for_each(|line| wanted.add(admit(&home, &line.port), line));
                }
                None if is_orphaned(state, attributes) => drop(wanted.orphans.insert(*id, staying.collect())),
                None => {}
            }

            if !published.entry_test(state, attributes)(me) {
                continue;
            }
            for port in published.ports.iter().filter(|port| published.is_entry(port)) {
                let Some(fleet) = state.fleet_of(id) else {
                    wanted.add(admit(&home, &port.port), line(port));
                    continue;
                };
                // A fleet is its operator's, also after the revocation of the site that has defined it.
                let (is_own, home) = (context.has_operator_of(&home), Home { site: me.site, ..home.clone() });
                let shared = (fleet.id.port_holder(), Port { container: 0, ..port.port });
                let server = Server { container: *id, address, port: port.port.container };
                match admission.admit_entry_port(&home, is_own, &port.port) {
                    Ok(()) => wanted.pooled.entry(shared).or_default().push(server),
                    Err(refusal) => refused_to_fleets.push((shared, refusal)),
                }
            }
        }
        for ((holder, port), refusal) in refused_to_fleets {
            if !wanted.pooled.contains_key(&(holder, port)) {
                let port = PublishedPort { port, addresses: List::default() };
                wanted.refused.push(PortStatus { container: holder, port, refusal: Some(refusal) });
            }
        }
        wanted
    }

    fn add(&mut self, admitted: Result<(), PortRefusal>, port: WantedPort) {
        match admitted {
            Ok(()) => self.entries.push(port),
            Err(refusal) => self.refused.push(refused(&port, refusal)),
        }
    }
}

pub(super) fn refused(wanted: &WantedPort, refusal: PortRefusal) -> PortStatus {
    let port = PublishedPort { port: wanted.port, addresses: List::first(wanted.addresses.iter().copied()) };
    PortStatus { container: wanted.holder, port, refusal: Some(refusal) }
}
