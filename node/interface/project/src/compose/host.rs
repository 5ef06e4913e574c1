//! Reads a service's access to its host, its sysctls, and its names and addresses.

use std::net::Ipv4Addr;

use data_encoding::BASE64;
use godwit_options::{HOST_GATEWAY, HostDevice, HostNamespace, NetworkOptions, RunOptions, is_name};
use serde_json::json;

use super::keys::{Findings, Keys};
use super::{Service, networks};
use crate::deployment::host_options::{extra_host, set_namespace, set_security_option};

const NAMESPACES: [(&str, HostNamespace); 5] = [
    ("network_mode", HostNamespace::Network),
    ("pid", HostNamespace::Pid),
    ("ipc", HostNamespace::Ipc),
    ("uts", HostNamespace::Uts),
    ("cgroup", HostNamespace::Cgroup),
];

const DERIVED: &str = "the service gets another, which follows from its IPv4 address";

/// Reads the keys, and notes why the service is pinned. Follows the readers of mounts and ports.
pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>) {
    let names = read_access(&mut service.deploy.options, keys);
    super::devices::add(service, keys, "devices", &names);
    let options = &mut service.deploy.options;
    read_names(&mut options.network, keys);
    options.group_add = keys.texts("group_add");
    options.sysctls =
        keys.pairs("sysctls").into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect();
    if let Some(reason) = options.pinned_because() {
        keys.note("", &format!("pinned to its site, because {reason}"));
    } else if options.network.extra_hosts.iter().any(|entry| entry.ends_with(HOST_GATEWAY)) {
        keys.note("extra_hosts", "host-gateway is the site that runs the service; if it must be this host, pin it");
    }
}

/// Returns the CDI names among the devices.
fn read_access(options: &mut RunOptions, keys: &mut Keys<'_>) -> Vec<String> {
    for (key, namespace) in NAMESPACES {
        keys.parse(key, |mode| set_namespace(options, namespace, mode));
    }
    keys.parse("userns_mode", |mode| {
        matches!(mode, "" | "host").then_some(()).ok_or("expected host: containers have no user namespace")
    });
    for option in keys.texts("security_opt") {
        keys.ok("security_opt", set_security_option(options, &option));
    }
    options.host.privileged = keys.flag("privileged") == Some(true);
    options.host.device_rules = keys.texts("device_cgroup_rules");
    let mut names = Vec::new();
    for item in keys.items("devices") {
        let mut device = keys.nested("devices", item);
        match ["source", "target", "permissions"].map(|key| device.text(key).filter(|text| !text.is_empty())) {
            [Some(source), target, permissions] if source.starts_with('/') => {
                options.host.devices.push(HostDevice::new(source, target, permissions));
            }
            [source, ..] => names.push(source.unwrap_or_default()),
        }
    }
    names
}

fn read_names(network: &mut NetworkOptions, keys: &mut Keys<'_>) {
    network.extra_hosts = keys.texts("extra_hosts").iter().map(|entry| extra_host(entry)).collect();
    [network.dns, network.dns_search, network.dns_options] = ["dns", "dns_search", "dns_opt"]
        .map(|key| keys.texts(key).into_iter().filter(|word| !word.is_empty()).collect());
}

/// Reads the addresses of a service on one network, and returns its IPv4 address.
pub(super) fn read_network(network: &mut Keys<'_>) -> Option<Ipv4Addr> {
    ["ipv6_address", "link_local_ips", "mac_address"].iter().for_each(|key| network.lose(key, DERIVED));
    network.parse("ipv4_address", str::parse)
}

/// Notes the services that other sites would decline.
pub(super) fn note_limits_to_moves(services: &[Service], findings: &Findings) {
    for Service { name, deploy, .. } in services.iter().filter(|it| it.deploy.constraints.pin != Some(true)) {
        if let Some(note) = deploy.options.capability_note() {
            findings.note(format!("services.{name}.cap_add: {note}"));
        }
        if deploy.ports.iter().any(|port| port.host == godwit_dns::PORT) {
            findings.note(format!(
                "services.{name}.ports: only its home may publish port 53, so {name} cannot move; \
                 `x-godwit.lan_address` serves that port at any site of a LAN"
            ));
        }
    }
}

/// Notes a project that is made for nginx-proxy. Docker's socket shows it no addresses, and the mesh's no environments.
pub(super) fn note_virtual_hosts(services: &[Service], findings: &Findings) {
    let has_host = |it: &&Service| it.deploy.env.iter().any(|variable| variable.as_str().starts_with("VIRTUAL_HOST="));
    if let Some(Service { name, .. }) = services.iter().find(has_host) {
        findings.note(format!(
            "services.{name}.environment: nginx-proxy finds no container by `VIRTUAL_HOST`, with either Docker socket; name the \
             service in the proxy's own configuration, or use Traefik or caddy-docker-proxy with `x-godwit.docker_api`"
        ));
    }
}

/// Makes the services independent of each other's fixed addresses where it can, and marks the addresses that stay needed.
pub(super) fn link_addresses(services: &mut [Service], findings: &Findings) {
    for owner in 0..services.len() {
        let Some(address) = services[owner].deploy.options.network.address else { continue };
        let path = format!("services.{}", services[owner].name);
        if let Some(other) = services[..owner].iter().find(|it| it.deploy.options.network.address == Some(address)) {
            findings.error(&path, &format!("{} has the address {address} too", other.name));
        }
        let container = services[owner].container_name();
        for asker in 0..services.len() {
            name_server(address, &container, &mut services[asker]);
            for name in take_names_of(address, &mut services[asker]) {
                networks::link(services, asker, owner, &name).unwrap_or_else(|reason| findings.error(&path, &reason));
            }
        }
        let user = services.iter().find(|service| mentions(service, address));
        services[owner].deploy.options.network.address_needed_by = user.map(|user| format!("services.{}", user.name));
    }
}

/// Replaces a name server's fixed address by the name of the container that may not get that.
fn name_server(address: Ipv4Addr, container: &str, service: &mut Service) {
    let (options, address) = (&mut service.deploy.options, address.to_string());
    if options.has_mesh_network() && !container.contains('.') {
        options
            .network
            .dns
            .iter_mut()
            .filter(|server| **server == address)
            .for_each(|server| container.clone_into(server));
    }
}

/// Removes a service's `extra_hosts` with this address that the site's DNS server can answer instead, and returns their names.
fn take_names_of(address: Ipv4Addr, service: &mut Service) -> Vec<String> {
    let (options, suffix, mut names) = (&mut service.deploy.options, format!("={address}"), Vec::new());
    if options.has_mesh_network() {
        options.network.extra_hosts.retain(|entry| {
            let name = entry.strip_suffix(&suffix).filter(|name| is_name(name));
            names.extend(name.map(str::to_owned));
            name.is_none()
        });
    }
    names
}

/// Whether a service's environment, commands, extra hosts, name servers or copied files contain the address.
fn mentions(Service { deploy, .. }: &Service, address: Ipv4Addr) -> bool {
    let (options, address) = (&deploy.options, address.to_string());
    let process = json!([deploy.env, deploy.multiline_env, deploy.command, deploy.multiline_command]);
    let settings =
        json!([process, options.entrypoint, options.health, options.network.extra_hosts, options.network.dns])
            .to_string();
    let files = options.files.iter().filter_map(|file| BASE64.decode(file.content.as_bytes()).ok());
    files.chain([settings.into_bytes()]).any(|text| {
        text.split(|byte| !byte.is_ascii_digit() && *byte != b'.').any(|number| number == address.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::load;

    #[test]
    fn a_service_that_should_not_or_will_not_move_gets_a_note() {
        let file = b"name: p
services:
  hub: { image: a, network_mode: host, cap_add: [NET_ADMIN] }
  dns: { image: a, ports: ['53:53/udp'] }
  broker: { image: a, ports: ['1883:1883'], cap_add: [CHOWN, SYS_NICE] }";
        let notes = load(&[("compose.yaml", file)]).unwrap().notes.join("\n");
        assert!(notes.contains("so dns cannot move") && !notes.contains("broker cannot"), "{notes}");
        assert!(notes.contains("it adds SYS_NICE;") && !notes.contains("NET_ADMIN"), "{notes}");
    }

    #[test]
    fn a_project_for_nginx_proxy_gets_a_note() {
        let file = b"services: { web: { image: a, environment: { VIRTUAL_HOST: shop.example } } }";
        assert!(load(&[("compose.yaml", file)]).unwrap().notes.concat().contains("nginx-proxy"));
    }

    #[test]
    fn a_fixed_address_is_needed_only_where_no_name_can_stand_for_it() {
        let file = b"networks: { n: {} }
services:
  a: { image: a, networks: { n: { ipv4_address: 172.20.0.2 } } }
  b: { image: a, networks: { n: { ipv4_address: 172.20.0.20 } } }
  c: { image: a, dns: [172.20.0.2, 192.0.2.1], extra_hosts: ['store:172.20.0.2', 'nas:192.0.2.1'], environment: ['DNS=172.20.0.20#53'] }";
        let services = load(&[("compose.yaml", file)]).unwrap().services;
        let [a, b, c] = ["a", "b", "c"].map(|name| &services.iter().find(|it| it.name == name).unwrap().deploy);
        assert!(a.aliases.iter().any(|alias| alias.as_str() == "store"));
        assert_eq!([a, b].map(|it| it.options.network.address_needed_by.as_deref()), [None, Some("services.c")]);
        assert_eq!(c.options.network.extra_hosts, ["nas=192.0.2.1"]);
        assert_eq!(c.options.network.dns, ["shop-a", "192.0.2.1"]);
    }
}
