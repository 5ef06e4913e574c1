//! Reads a project's networks, and puts its services on them with their names.
//!
//! Invariant: a service's `deploy.aliases` do not depend on its networks, so it keeps its digest in a mesh that has none.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use godwit_options::{DEFAULT_NETWORK, NetworkAttachment, is_name, project_network};
use serde_json::Value;

use super::keys::{Findings, Keys, boolean};
use super::{LanTest, Service, host};
use crate::deployment::networks::set_aliases;

/// The key of the network of the services that name none.
const DEFAULT_KEY: &str = "default";

/// The networks that a service's own keys name.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    /// Its aliases, by each network's key in the file.
    networks: BTreeMap<String, Vec<String>>,
    /// Its `ipv4_address` on each network that has one.
    addresses: Vec<(String, Ipv4Addr)>,
    /// Its `network_mode`.
    mode: Option<String>,
}

/// Reads a service's `networks`, and returns its aliases on all of them.
pub(super) fn read(service: &mut Service, keys: &mut Keys<'_>) -> Vec<String> {
    let mut all = Vec::new();
    for (key, mut network) in keys.children("networks") {
        let aliases = network.texts("aliases");
        all.extend(aliases.iter().cloned());
        service.networks.networks.insert(key.clone(), aliases);
        for key in ["priority", "gw_priority"] {
            network.ignore(key, "a container has one interface for all of its networks");
        }
        network.lose("interface_name", "the container's one interface is eth0");
        network.lose("driver_opts", "the container's interface has the default settings");
        service.networks.addresses.extend(host::read_network(&mut network).map(|address| (key, address)));
    }
    service.networks.mode = keys.peek("network_mode").filter(|mode| !mode.is_empty()).map(str::to_owned);
    if service.networks.mode.is_some() && !service.networks.networks.is_empty() {
        keys.fail("networks", "it excludes `network_mode`");
    }
    all
}

/// Puts the active services on their networks, if the file declares any.
pub(super) fn attach(
    project: &str,
    declared: Option<Value>,
    services: &mut [Service],
    is_on_lan: &LanTest,
    findings: &Findings,
) {
    let mut declared = Keys::new("networks".to_owned(), declared.unwrap_or_default(), findings);
    let keys: Vec<String> = declared.names().into_iter().filter(|key| !key.starts_with("x-")).collect();
    for Service { networks: Written { networks, mode, .. }, .. } in services.iter_mut() {
        if networks.is_empty() && mode.is_none() {
            networks.insert(DEFAULT_KEY.to_owned(), Vec::new());
        }
    }
    let used: BTreeSet<String> =
        services.iter().flat_map(|service| service.networks.networks.keys()).cloned().collect();
    let mut known = BTreeMap::from([(DEFAULT_KEY, (project_network(project), Some(false)))]);
    for key in &keys {
        if used.contains(key) {
            let mut network = declared.child(key);
            read_driver(&mut network, key, services, is_on_lan);
            known.insert(key, definition(network));
        }
        declared.take(key);
    }
    services.iter_mut().for_each(|service| assign_address(service, findings));
    for Service { name, deploy, networks: Written { networks, mode, .. }, .. } in services {
        let mut attached = BTreeMap::<String, NetworkAttachment>::new();
        for (key, aliases) in networks.iter() {
            let Some((network, internal)) = known.get(key.as_str()) else {
                let reason = format!("`{key}` is not declared: add it to the file's `networks`");
                findings.error(&format!("services.{name}.networks"), &reason);
                continue;
            };
            let attachment = attached.entry(network.clone()).or_default();
            attachment.internal = attachment.internal.max(*internal);
            // A service's name on the default network would resolve in every project.
            let own = [&*name].into_iter().chain(&deploy.hostname).filter(|_| network != DEFAULT_NETWORK);
            own.chain(aliases).for_each(|alias| add(&mut attachment.aliases, alias));
        }
        match mode.as_deref() {
            Some("default") => drop(attached.insert(DEFAULT_NETWORK.to_owned(), NetworkAttachment::default())),
            Some(mode) if !mode.contains(':') => drop(attached.insert(mode.to_owned(), NetworkAttachment::default())),
            _ => {}
        }
        if !keys.is_empty() {
            deploy.options.network.networks = attached;
        }
    }
}

pub(super) fn is_lan_driver(driver: &str) -> bool {
    matches!(driver, "macvlan" | "ipvlan")
}

/// Reads a network's driver. On a LAN's network, it makes each service's address its LAN address if the service can have that.
fn read_driver(network: &mut Keys<'_>, key: &str, services: &mut [Service], is_on_lan: &LanTest) {
    match network.text("driver").unwrap_or_default().as_str() {
        "" | "bridge" | "overlay" => return,
        driver if !is_lan_driver(driver) => {
            return network.loss("driver", "its services get addresses of the mesh, and none on the driver's network");
        }
        _ => {}
    }
    for option in ["driver_opts", "ipam"] {
        network.ignore(option, "each site finds the LAN's interface by the subnet of a service's address");
    }
    for Service { name, networks: written, deploy, .. } in
        services.iter_mut().filter(|it| it.networks.networks.contains_key(key))
    {
        let own = &mut deploy.options.network.lan_address;
        let can_have = |address| own.map_or_else(|| is_on_lan(deploy.site.as_deref(), address), |own| own == address);
        match written.addresses.iter().position(|(its, _)| its == key) {
            Some(index) if can_have(written.addresses[index].1) => *own = Some(written.addresses.remove(index).1),
            None if own.is_some() => {}
            _ => network.loss(
                "driver",
                &format!(
                    "{name} gets no address on the LAN: it needs one `ipv4_address`, and its site `lan_addresses`"
                ),
            ),
        }
    }
}

/// Gives a service the first of its remaining addresses as its mesh address, and notes the limits of its addresses.
fn assign_address(Service { name, deploy, networks, .. }: &mut Service, findings: &Findings) {
    let options = &mut deploy.options.network;
    for (key, address) in &networks.addresses {
        let path = format!("services.{name}.networks.{key}.ipv4_address");
        if options.address.is_some() {
            findings
                .note(format!("{path}: ignored, because a container has one address; have its clients use its name"));
        } else {
            options.address = Some(*address);
            findings.note(format!(
                "{path}: it holds only within the mesh's range; otherwise clients must use the service's name"
            ));
        }
    }
    if let Some(address) = options.lan_address {
        findings.note(format!("services.{name}: its LAN address {address} carries no broadcast, multicast or IPv6"));
    }
}

/// A network's name, and whether it is internal, unless it is external.
fn definition(mut keys: Keys<'_>) -> (String, Option<bool>) {
    let (name, is_internal) = (keys.text("name").unwrap_or_default(), keys.flag("internal") == Some(true));
    let is_external = keys.flag("external") == Some(true);
    if matches!(name.as_str(), "host" | "none") {
        keys.fail("name", format!("give the services `network_mode: {name}` instead"));
    } else if is_external && name != DEFAULT_NETWORK {
        keys.note(
            "external",
            &format!("`{name}` is a network of the mesh; containers that Docker alone runs are not on it"),
        );
    }

    if keys.flag("enable_ipv4") == Some(false) {
        keys.loss("enable_ipv4", "its services have IPv4 addresses, and their names resolve only to those");
    }
    if keys.flag("enable_ipv6") == Some(true) {
        keys.note("enable_ipv6", "services have IPv6 addresses within the mesh, and their names resolve to IPv4");
    }
    for (option, value) in keys.pairs("driver_opts") {
        match lost_with(&option, &value.unwrap_or_default()) {
            Some(lost) => keys.loss(&format!("driver_opts.{option}"), lost),
            None => keys.note(&format!("driver_opts.{option}"), "ignored, because all networks use the mesh's bridge"),
        }
    }
    keys.ignore("ipam", "addresses come from the mesh's range; a setting that names the subnet needs that range");
    keys.ignore("labels", "a network is no object of the engine");
    keys.flag("attachable");
    (name, (is_internal || !is_external).then_some(is_internal))
}

/// The isolation that an option of Docker's drivers would give.
fn lost_with(option: &str, value: &str) -> Option<&'static str> {
    let is_off = boolean(value) == Ok(false) || value == "0";
    match option.trim_start_matches("com.docker.network.").trim_start_matches("bridge.") {
        "enable_icc" if is_off => Some("its services reach each other; give each a network of its own"),
        "enable_ip_masquerade" if is_off => Some("its services reach the outside; `internal: true` prevents that"),
        "inhibit_ipv4" if !is_off => {
            Some("its services reach the host and the outside; `internal: true` prevents that")
        }
        "host_binding_ipv4" if value != "0.0.0.0" => Some("ports answer at all addresses; name the address in `ports`"),
        "host_ipv4" | "host_ipv6" => Some("outgoing connections have the site's default address"),
        "gateway_mode_ipv4" | "gateway_mode_ipv6" if !value.starts_with("nat") => {
            Some("the host reaches its services, and translates their addresses")
        }
        _ => None,
    }
}

/// Makes a further name of the service `target` resolve for the service `asker`, on one network that they share. The project's own
/// networks come first, because the name resolves for all of a network's containers.
pub(super) fn link(services: &mut [Service], asker: usize, target: usize, alias: &str) -> Result<(), String> {
    let askers = services[asker].deploy.options.network.networks.clone();
    let shared = services[target].deploy.options.network.networks.iter_mut().filter(|(it, _)| askers.contains_key(*it));
    if let Some((_, attachment)) = shared.max_by_key(|(_, attachment)| attachment.internal) {
        add(&mut attachment.aliases, alias);
    }
    services[target].add_alias(alias)
}

fn add(aliases: &mut Vec<String>, alias: &str) {
    if aliases.iter().all(|its| its != alias) {
        aliases.push(alias.to_owned());
    }
}

impl Service {
    pub(super) fn is_called(&self, name: &str) -> bool {
        self.aliases.iter().any(|its| its == name) || self.container_name() == name
    }

    /// Makes a name resolve to this service, within a project without networks.
    pub(super) fn add_alias(&mut self, alias: &str) -> Result<(), String> {
        if !is_name(alias) {
            return Err(format!("`{alias}` is no name: at most 63 letters, digits, `_`, `.` and `-`"));
        }
        add(&mut self.aliases, alias);
        Ok(())
    }

    /// Gives its deployment the aliases, once all are known.
    pub(super) fn settle_aliases(&mut self) {
        set_aliases(&mut self.deploy, &self.aliases);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::load;

    fn networks_of_first(file: &str) -> Result<serde_json::Value, String> {
        let project = load(&[("compose.yaml", file.as_bytes())])?;
        Ok(json!(project.services[0].deploy.options.network.networks))
    }

    #[test]
    fn a_service_has_its_names_on_each_of_its_networks() {
        let file = "networks: { back: { internal: true }, edge: { external: true }, unused: { driver: macvlan } }
services:
  a: { image: i, hostname: h, networks: { back: { aliases: [store] }, edge: } }
  b: { image: i, links: ['a:linked'], networks: [back, edge] }";
        let expected = json!({
            "shop_back": { "internal": true, "aliases": ["a", "h", "store", "linked"] },
            "edge": { "internal": null, "aliases": ["a", "h"] },
        });
        assert_eq!(networks_of_first(file), Ok(expected));
    }

    #[test]
    fn a_file_without_networks_stays_on_the_default_network_with_any_number_of_aliases() {
        let with = |aliases: &str| {
            networks_of_first(&format!(
                "services: {{ a: {{ image: i, networks: {{ default: {{ aliases: [{aliases}] }} }} }} }}"
            ))
        };
        assert_eq!(with("b, c, d"), Ok(json!({})));
        let many = with("b, c, d, e").unwrap();
        assert!(many["bridge"].is_object() && many["shop_default"]["aliases"] == json!(["a", "b", "c", "d", "e"]));
        let too_many: Vec<_> = (0..30).map(|number| format!("n{number:060}")).collect();
        assert!(with(&too_many.join(",")).unwrap_err().contains("use fewer"));
    }

    #[test]
    fn an_address_on_a_macvlan_network_is_a_lan_address_only_at_a_site_on_that_lan() {
        let file = "networks: { back: , lan: { driver: macvlan } }
services:
  a: { image: i, networks: { back: { ipv4_address: 10.77.0.9 }, lan: { ipv4_address: 192.168.1.50 } } }
  b: { image: i, x-godwit: { lan_address: 192.168.1.51 } }";
        let elsewhere = load(&[("compose.yaml", file.as_bytes())]).unwrap();
        assert_eq!(elsewhere.services[0].deploy.options.network.lan_address, None);
        assert_eq!(elsewhere.losses[0].key, "networks.lan.driver");

        let submitted = serde_json::from_value(json!({ "name": "shop", "compose": file })).unwrap();
        let opened = crate::compose::ProjectArgs::submitted(submitted).open(&[]).unwrap();
        assert!(opened.has_lan_network());
        let project = opened.load(&|_, _| true).unwrap();
        let networks = project.services.iter().map(|service| &service.deploy.options.network);
        let addresses: Vec<_> = networks.map(|its| [its.address, its.lan_address]).collect();
        assert_eq!(json!(addresses), json!([["10.77.0.9", "192.168.1.50"], [null, "192.168.1.51"]]));
        assert!(project.losses.is_empty());
        assert_eq!(project.notes.iter().filter(|note| note.contains("no broadcast")).count(), 2);
    }

    #[test]
    fn networks_that_compose_refuses_are_refused() {
        for (service, reason) in
            [("networks: [other]", "not declared"), ("networks: [n], network_mode: host", "excludes")]
        {
            let file = format!("networks: {{ n: }}\nservices: {{ a: {{ image: i, {service} }} }}");
            assert!(networks_of_first(&file).unwrap_err().contains(reason), "{reason}");
        }
    }
}
