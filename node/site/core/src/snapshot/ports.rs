//! Builds the views of published ports, from the ledger and the sites' reports.

use godwit_api::view::{ContainerState, PortRefusalView, PortView, Problem};
use godwit_ledger::state::Container;
use godwit_options::ALL_SITES;
use godwit_protocol::bounded::List;
use godwit_protocol::{ContainerId, SiteId};

use super::Snapshot;
use crate::ports::{PublishedPort, PublishedPorts, entry_holder};
use crate::spec::request_port;
use crate::states::StateTable;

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
                answers_at,
                refused,
            }
        };
        published.ports.iter().map(view).collect()
    }

    /// The entry sites that have all of a container's entry ports open; without such ports, its owner if it has ordinary ones.
    pub fn serving_sites(&self, id: &ContainerId, states: &StateTable) -> Vec<SiteId> {
        let Some(known) = self.state.container(id) else { return Vec::new() };
        let published = self.published(id, known, states);
        let public = published.ports.iter().filter(|port| port.addresses.is_empty());
        let mut open = public.map(|port| self.port_sites(id, known, &published, port, states).open);
        let mut sites = open.next().unwrap_or_default();
        open.for_each(|further| sites.retain(|site| further.contains(site)));
        sites.retain(|site| !published.entry_sites.is_empty() || *site == known.owner);
        sites
    }

    /// The problems of the entry ports that this site cannot open, and notes for those that its settings exclude.
    pub fn judge_entry_ports(&self, states: &StateTable) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes) = (Vec::new(), Vec::new());
        for status in states.ports_at(&self.me) {
            let Some(refusal) = status.refusal else { continue };
            let fleet =
                self.state.fleet(&godwit_protocol::FleetId(status.container.0)).map(|fleet| fleet.name.to_string());
            if fleet.is_some()
                || PublishedPorts::of(&self.state, &status.container).is_some_and(|its| its.is_entry(&status.port))
            {
                let (key, name) =
                    (status.port.port.key(), fleet.unwrap_or_else(|| self.history.container(&status.container)));
                let list = if refusal.is_by_admission() { &mut notes } else { &mut problems };
                list.push(Problem {
                    problem: format!("the entry port {key} of {name} is closed here: {refusal}"),
                    remedy: Some(format!(
                        "remove the cause, and the site opens it; or leave this site out: godwit update {name} --publish-at SITES"
                    )),
                });
            }
        }
        (problems, notes)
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
        let (mut sites, mut named) = (PortSites::default(), Vec::new());
        let home = published.is_entry(port).then(|| self.home(id)).flatten();
        let mut refuse = |site: &str, reason| sites.refused.push(PortRefusalView { site: site.to_owned(), reason });
        let members: Vec<_> = if home.is_some() {
            self.state.members().collect()
        } else {
            let former = states.sites_with_ports_of(id).filter(|site| **site != known.owner);
            former.chain([&known.owner]).filter_map(|site| self.state.member(site)).collect()
        };
        let enters_at = published.entry_test(&self.state, self.state.container_attributes(id));
        let holder = if home.is_some() { entry_holder(&self.state, id) } else { *id };
        for member in members {
            let is_due = match &home {
                Some(_) if !enters_at(member) => continue,
                Some(_) => true,
                None => member.site == known.owner,
            };
            named.push(&member.name);
            if !self.is_heard(&member.site) || !states.has_report(&member.site) {
                if home.is_some() {
                    refuse(member.name.as_str(), "the site does not answer".to_owned());
                }
                continue;
            }
            let status = states.ports_of(&member.site, &holder).find(|status| status.port.port.is_at(&port.port));
            match status.map(|status| status.refusal) {
                Some(Some(refusal)) if is_due => refuse(member.name.as_str(), refusal.to_string()),
                Some(None) => sites.open.push(member.site),
                // An owner reports only the ordinary ports that it lacks.
                None if is_due && home.is_none() => sites.open.push(member.site),
                _ => {}
            }
        }
        for name in published.entry_sites.iter().filter(|name| home.is_some() && name.as_str() != ALL_SITES) {
            if !named.contains(&name) {
                refuse(name.as_str(), "the container's operator has no such site".to_owned());
            }
        }
        sites.refused.sort_by(|one, other| one.site.cmp(&other.site));
        sites
    }
}
