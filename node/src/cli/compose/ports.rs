//! Reads a service's published ports.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Service;
use super::keys::{Findings, Keys};
use crate::cli::ports::PortMapping;

pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>) {
    if matches!(keys.peek("network_mode"), Some("host" | "none")) {
        return keys.ignore("ports", "the service has no network of its own");
    }
    for item in keys.items("ports") {
        let added = mapping(keys.nested("ports", item)).and_then(|mapping| mapping.add_to(&mut service.deploy));
        if keys.ok("ports", added).is_none() {
            return;
        }
    }
    let options = &service.deploy.options;
    for port in &options.network.any_ports {
        let (port, name) = (port.container, service.container_name());
        keys.note("ports", &format!("{port} gets a free host port, which `godwit inspect {name}` shows"));
    }
    if options.network.bound_addresses().iter().any(IpAddr::is_loopback) {
        keys.findings.note(
            "a port on a loopback address answers only at the site that runs its service; if a program of this host \
             needs it, pin the service"
                .to_owned(),
        );
    }
}

fn mapping(mut port: Keys<'_>) -> Result<PortMapping, String> {
    // These have no effect outside Swarm.
    ["app_protocol", "mode", "name"].iter().for_each(|key| drop(port.take(key)));
    let [address, host, container] = ["host_ip", "published", "target"].map(|key| port.text(key).unwrap_or_default());
    PortMapping::of(&address, &host, &container, port.text("protocol").as_deref().unwrap_or("tcp"))
}

/// Refuses a host port that two services publish.
pub(super) fn check_conflicts(services: &[Service], findings: &Findings) {
    let mut users = BTreeMap::new();
    for service in services {
        for port in service.deploy.ports.iter() {
            if let Some(other) = users.insert(port.key(), &service.name) {
                findings.error(
                    &format!("services.{}", service.name),
                    &format!("{other} has the host port {} too, and only one container can", port.key()),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;

    #[test]
    fn ports_without_a_host_part_take_no_fixed_port_and_do_not_collide() {
        let file = b"name: p\nservices: { a: { image: a, ports: ['80'] }, b: { image: a, ports: [80] } }";
        for service in load(&[("compose.yaml", file)]).unwrap().services {
            assert!(service.deploy.ports.is_empty());
            assert_eq!(service.deploy.options.network.any_ports[0].container, 80);
        }
    }
}
