//! Builds the views of published ports, from the ledger and the sites' reports.

use std::collections::BTreeSet;

use godwit_api::view::{ContainerState, PortRefusalView, PortView, Problem};
use godwit_ledger::state::Container;
use godwit_options::ALL_SITES;
use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, SiteId};

use super::Snapshot;
use crate::ports::{PublishedPort, PublishedPorts, entry_holder, home_site, is_orphaned};
use crate::spec::request_port;
use crate::states::StateTable;
use crate::states::ports::PortStatus;

/// The sites that have a port open, and those that should.
#[derive(Default)]
struct PortSites {
    open: Vec<SiteId>,
    refused: Vec<PortRefusalView>,
}

impl Snapshot {
    pub fn ports(&self, id: &ContainerId, known: &Container, states: &StateTable) -> Vec<PortView> {
        let published = self.published(id, known, states);
        let view = |port: &PublishedPort| {
            let PortSites { open, refused } = self.port_sites(id, known, &published, port, states);
            let state = states.state(id, known, self.is_heard(&known.owner)).0;
            let runs = matches!(state, ContainerState::Running | ContainerState::Moving | ContainerState::Frozen);
            let mut answers_at: Vec<_> = open.iter().filter(|_| runs).map(|site| self.history.site(site)).collect();
            answers_at.sort();
            let entry_sites = published.entry_sites.iter().filter(|_| published.is_entry(port));
            PortView {
                host: port.port.site,
                container: port.port.container,
                protocol: request_port(port.port).protocol,
                addresses: port.addresses.to_vec(),
                entry_sites: entry_sites.map(ToString::to_string).collect(),
                home: self.home_of(id, known, &published, port, states).map(|site| self.history.site(&site)),
                answers_at,
                refused,
            }
        };
        published.ports.iter().map(view).collect()
    }

    /// The sites at which all of a container's ports without an address answer, apart from those that it has only left.
    pub fn serving_sites(&self, id: &ContainerId, states: &StateTable) -> Vec<SiteId> {
        let Some(known) = self.state.container(id) else { return Vec::new() };
        let published = self.published(id, known, states);
        let public = published.ports.iter().filter(|port| port.addresses.is_empty());
        let mut open = public.map(|port| self.port_sites(id, known, &published, port, states).open);
        let mut sites = open.next().unwrap_or_default();
        open.for_each(|further| sites.retain(|site| further.contains(site)));
        let home = published.ports.iter().find_map(|port| self.home_of(id, known, &published, port, states));
        sites.retain(|site| !published.entry_sites.is_empty() || *site == known.owner || Some(*site) == home);
        sites
    }

    /// The problems of the entry ports and of the ports of absent containers that this site cannot open, and notes for those that
    /// its settings exclude or that depend on a draining site.
    pub fn judge_entry_ports(&self, states: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes, mut kept) = (Vec::new(), Vec::new(), Vec::new());
        for PortStatus { container: id, port, refusal } in states.ports_at(&self.me) {
            let fleet = self.state.fleet(&godwit_protocol::FleetId(id.0)).map(|fleet| fleet.name.to_string());
            let published = PublishedPorts::of(&self.state, id).unwrap_or_default();
            let away = self.state.container(id).filter(|known| known.owner != self.me);
            let (kind, change) = if fleet.is_some() || published.is_entry(port) {
                ("entry port", "--publish-at SITES")
            } else if away.is_some_and(|known| self.home_of(id, known, &published, port, states) == Some(self.me)) {
                ("port", "--port-home SITE")
            } else {
                continue;
            };
            let (key, name) = (port.port.key(), fleet.unwrap_or_else(|| self.history.container(id)));
            let Some(refusal) = refusal else {
                kept.extend((self.draining && kind == "port").then(|| format!("{key} of {name}")));
                continue;
            };
            let list = if refusal.is_by_admission() { &mut notes } else { &mut problems };
            list.push(Problem {
                problem: format!("the {kind} {key} of {name} is closed here: {refusal}"),
                remedy: Some(format!(
                    "remove the cause, and the site opens it; or leave this site out: godwit update {name} {change}"
                )),
            });
        }
        notes.extend((!kept.is_empty()).then(|| Problem {
            problem: format!(
                "this site is the home of ports that do not answer here while it is off: {}",
                kept.join(", ")
            ),
            remedy: Some("to give them another home, run `godwit update NAME --port-home SITE`".to_owned()),
        }));
        (problems, notes)
    }

    /// The site at which a port that is no entry port answers wherever its container runs.
    fn home_of(
        &self,
        id: &ContainerId,
        known: &Container,
        published: &PublishedPorts,
        port: &PublishedPort,
        states: &StateTable,
    ) -> Option<SiteId> {
        let attributes = self.state.container_attributes(id);
        if !attributes.has::<PublishedPorts>() || !published.stays(port) {
            None
        } else if is_orphaned(&self.state, attributes) {
            states.heir_of(id, &known.owner, published)
        } else {
            home_site(&self.state, attributes).map(|home| home.site)
        }
    }

    /// A container's attribute, or else the ports that its owner reports.
    fn published(&self, id: &ContainerId, known: &Container, states: &StateTable) -> PublishedPorts {
        PublishedPorts::of(&self.state, id).unwrap_or_else(|| PublishedPorts {
            ports: List::first(states.ports_of(&known.owner, id).map(|status| status.port.clone())),
            entry_sites: List::default(),
        })
    }

    fn port_sites(
        &self,
        id: &ContainerId,
        known: &Container,
        published: &PublishedPorts,
        port: &PublishedPort,
        states: &StateTable,
    ) -> PortSites {
        let (mut sites, mut named, is_entry) = (PortSites::default(), Vec::new(), published.is_entry(port));
        let home = self.home_of(id, known, published, port, states);
        let mut refuse = |site: &str, reason| sites.refused.push(PortRefusalView { site: site.to_owned(), reason });
        let members: Vec<_> = if is_entry {
            self.state.members().collect()
        } else {
            let all: BTreeSet<_> = states.sites_with_ports_of(id).copied().chain([known.owner]).chain(home).collect();
            all.iter().filter_map(|site| self.state.member(site)).collect()
        };
        let enters_at = published.entry_test(&self.state, self.state.container_attributes(id));
        let holder = if is_entry { entry_holder(&self.state, id) } else { *id };
        for member in members {
            let is_owner = !is_entry && member.site == known.owner;
            let is_due = if is_entry { enters_at(member) } else { is_owner || Some(member.site) == home };
            named.extend(is_due.then_some(&member.name));
            if !self.is_heard(&member.site) || !states.has_report(&member.site) {
                if is_due && !is_owner {
                    refuse(member.name.as_str(), "the site does not answer".to_owned());
                }
                continue;
            }
            let status = states.ports_of(&member.site, &holder).find(|status| status.port.port.is_at(&port.port));
            match status.map(|status| status.refusal) {
                Some(Some(refusal)) if is_due => refuse(member.name.as_str(), refusal.to_string()),
                Some(None) => sites.open.push(member.site),
                // The owner's report may be older than the container's arrival.
                None if is_owner => sites.open.push(member.site),
                _ => {}
            }
        }
        for name in published.entry_sites.iter().filter(|name| is_entry && name.as_str() != ALL_SITES) {
            if !named.contains(&name) {
                refuse(name.as_str(), "the container's operator has no such site".to_owned());
            }
        }
        sites.refused.sort_by(|one, other| one.site.cmp(&other.site));
        sites
    }
}
