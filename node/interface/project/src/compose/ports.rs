//! Reads a service's published ports.

use std::collections::BTreeMap;

use godwit_api::view::Port;
use godwit_options::ALL_SITES;

use super::Service;
use super::keys::{Findings, Keys};
use crate::deployment::ports::PortMapping;

pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>) {
    if matches!(keys.peek("network_mode"), Some("host" | "none")) {
        return keys.ignore("ports", "the service has no network of its own");
    }
    let mut fixed = Some(service.deploy.clone());
    for item in keys.items("ports") {
        let added = mappings(keys.nested("ports", item)).and_then(|(mapping, as_fixed)| {
            fixed.take_if(|deploy| as_fixed.add_to(deploy).is_err());
            mapping.add_to(&mut service.deploy)
        });
        if keys.ok("ports", added).is_none() {
            return;
        }
    }
    service.fixed_ports = fixed.filter(|deploy| deploy.options.network.is_empty()).map(|deploy| deploy.ports);
    let options = &service.deploy.options;
    for port in &options.network.any_ports {
        let (port, name) = (port.container, service.container_name());
        keys.note("ports", &format!("{port} gets a free host port, which `godwit inspect {name}` shows"));
    }
}

/// The port, and the same with its own number for an absent host part.
fn mappings(mut port: Keys<'_>) -> Result<(PortMapping, PortMapping), String> {
    // These have no effect outside Swarm.
    ["app_protocol", "mode", "name"].iter().for_each(|key| drop(port.take(key)));
    let [address, host, container] = ["host_ip", "published", "target"].map(|key| port.text(key).unwrap_or_default());
    let protocol = port.text("protocol");
    let at = |host: &str| PortMapping::of(&address, host, &container, protocol.as_deref().unwrap_or("tcp"));
    Ok((at(&host)?, at(if host.is_empty() { &container } else { &host })?))
}

/// Refuses a host port that two services may publish at one site.
pub(super) fn check_conflicts(services: &mut [Service], findings: &Findings) {
    let mut publishers = BTreeMap::<String, Vec<&Service>>::new();
    for service in &*services {
        for key in service.deploy.ports.iter().map(Port::key) {
            let may_meet = |other: &&&Service| {
                let both = sites_of(service, &key).zip(sites_of(other, &key));
                both.is_none_or(|(own, others)| own.iter().any(|site| others.contains(site)))
            };
            let earlier = publishers.entry(key.clone()).or_default();
            if let Some(other) = earlier.iter().find(may_meet) {
                findings.error(
                    &format!("services.{}", service.name),
                    &format!("{} has the host port {key} too, and only one container can", other.name),
                );
            }
            earlier.push(service);
        }
    }
    let mut users: BTreeMap<_, _> = publishers.into_iter().map(|(key, all)| (key, all[0].name.clone())).collect();
    for Service { name, fixed_ports, .. } in services {
        fixed_ports.take_if(|ports| ports.iter().any(|port| users.entry(port.key()).or_insert(name.clone()) != name));
    }
}

/// The only sites at which a service publishes a port; none if it may be any.
fn sites_of<'a>(Service { deploy, .. }: &'a Service, key: &str) -> Option<&'a [String]> {
    let network = &deploy.options.network;
    if network.is_entry(key) {
        return (network.entry_sites != [ALL_SITES]).then_some(&network.entry_sites);
    }
    deploy.site.as_ref().filter(|_| deploy.constraints.pin == Some(true)).map(std::slice::from_ref)
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;

    #[test]
    fn services_share_a_host_port_only_at_different_sites() {
        for (second, is_apart) in [
            ("site: faro, pin: true", true),
            ("publish_at: [faro, porto]", true),
            ("site: faro", false),
            ("publish_at: all", false),
            ("publish_at: lisbon", false),
        ] {
            let [a, b] = ["site: lisbon, pin: true", second]
                .map(|own| format!("{{ image: a, ports: ['80:80'], x-godwit: {{ {own} }} }}"));
            let file = format!("name: p\nservices: {{ a: {a}, b: {b} }}");
            assert_eq!(load(&[("compose.yaml", file.as_bytes())]).is_ok(), is_apart, "{second}");
        }
    }

    #[test]
    fn ports_without_a_host_part_take_no_fixed_port_and_do_not_collide() {
        let file = b"name: p\nservices: { a: { image: a, ports: ['80'] }, b: { image: a, ports: [80] } }";
        for service in load(&[("compose.yaml", file)]).unwrap().services {
            assert!(service.deploy.ports.is_empty());
            assert_eq!(service.fixed_ports.map(|ports| ports[0].host), (service.name == "a").then_some(80));
            assert_eq!(service.deploy.options.network.any_ports[0].container, 80);
        }
    }
}
