//! Relates a project's active services to each other: their names, their order and their groups.

use std::collections::{BTreeMap, BTreeSet};

use godwit_protocol::bounded::Text;

use super::keys::Findings;
use super::{Condition, Service, groups, host, networks, ports};

/// Orders the services by their dependencies, which then name containers.
pub(super) fn arrange(mut services: Vec<Service>, findings: &Findings) -> Vec<Service> {
    add_links(&mut services, findings);
    add_hostnames(&mut services, findings);
    refuse_waiting_for_jobs(&services, findings);
    name_containers(&mut services, findings);
    let mut services = ordered(services, findings);
    ports::check_conflicts(&mut services, findings);
    host::link_addresses(&mut services, findings);
    services.iter_mut().for_each(Service::settle_aliases);
    host::note_limits_to_moves(&services, findings);
    host::note_virtual_hosts(&services, findings);
    groups::form(&mut services, findings);
    for Service { name, deploy, .. } in &services {
        if let Err(reason) = deploy.options.check(deploy.volumes.iter().map(Text::as_str)) {
            findings.error(&format!("services.{name}"), &reason);
        }
    }
    services
}

/// A link's alias resolves for other services too, so it must mean one service.
fn add_links(services: &mut [Service], findings: &Findings) {
    for index in 0..services.len() {
        let (path, links) = (format!("services.{}.links", services[index].name), services[index].links.clone());
        for (target, alias) in links.iter().filter_map(|link| link.split_once(':')) {
            let added = match services.iter().find(|other| other.name != target && other.is_called(alias)) {
                Some(other) => Err(format!("`{alias}` means {} in this project; choose another alias", other.name)),
                None => (0..services.len()).try_for_each(|one| {
                    if services[one].name != target || services[one].container_name() == alias {
                        return Ok(());
                    }
                    if !services[one].is_called(alias) {
                        services[one].written_aliases.push(alias.to_owned());
                    }
                    networks::link(services, index, one, alias)
                }),
            };
            added.unwrap_or_else(|reason| findings.error(&path, &reason));
        }
    }
}

/// Docker's name server answers for host names too.
fn add_hostnames(services: &mut [Service], findings: &Findings) {
    for index in 0..services.len() {
        let Some(hostname) = services[index].deploy.hostname.clone() else { continue };
        if services[index].deploy.options.has_mesh_network()
            && !services.iter().any(|service| service.is_called(&hostname))
            && let Err(reason) = services[index].add_alias(&hostname)
        {
            findings.note(format!("services.{}.hostname: {reason}", services[index].name));
        }
    }
}

/// `apply` does not run a job that has a schedule, so its health and its exit code say nothing.
fn refuse_waiting_for_jobs(services: &[Service], findings: &Findings) {
    let is_job =
        |name: &String| services.iter().any(|one| one.name == *name && one.deploy.options.host.schedule.is_some());
    for service in services {
        for (name, _) in
            service.depends_on.iter().filter(|(name, condition)| *condition != Condition::Started && is_job(name))
        {
            let reason = format!("{name} runs only by its schedule, so nothing can wait for it: remove the condition");
            findings.error(&format!("services.{}.depends_on", service.name), &reason);
        }
    }
}

fn name_containers(services: &mut [Service], findings: &Findings) {
    let containers: Vec<_> = services.iter().map(|one| (one.name.clone(), one.container_name())).collect();
    let mut users = BTreeMap::new();
    for service in services {
        for (name, condition) in std::mem::take(&mut service.depends_on) {
            let replicas = containers.iter().filter(|(service, _)| *service == name);
            service.depends_on.extend(replicas.map(|(_, container)| (container.clone(), condition)));
        }
        if let Some(other) = users.insert(service.container_name(), service.name.clone()) {
            let reason = format!("{other} has the container name `{}` too", service.container_name());
            findings.error(&format!("services.{}", service.name), &reason);
        }
    }
}

fn ordered(mut waiting: Vec<Service>, findings: &Findings) -> Vec<Service> {
    let (mut ordered, mut started) = (Vec::new(), BTreeSet::new());
    while let Some(next) = waiting.iter().position(|one| one.depends_on.iter().all(|(name, _)| started.contains(name)))
    {
        started.insert(waiting[next].container_name());
        ordered.push(waiting.remove(next));
    }
    if !waiting.is_empty() {
        let names: Vec<&str> = waiting.iter().map(|service| service.name.as_str()).collect();
        findings.error("depends_on", &format!("these services wait for each other: {}", names.join(", ")));
    }
    ordered
}
