//! The options of a container's network: addresses of its ports, entries of `/etc/hosts`, and its own address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::named_networks::{self, NetworkAttachment};

/// The address in `extra_hosts` that stands for the host on which the container runs.
pub const HOST_GATEWAY: &str = "host-gateway";

/// The entry of [`NetworkOptions::entry_sites`] that stands for all of the operator's sites.
pub const ALL_SITES: &str = "all";

/// The label with the name of the site that keeps a container's ports, in place of the site that deployed it.
pub const PORT_HOME: &str = "godwit.port-home";

/// The most entry sites that a container names. The ledger stores their names.
pub const ENTRY_SITES_MAX: usize = 16;

/// The most name servers of a container. The site asks them in turn, and a resolver waits for only a few.
const SERVERS_MAX: usize = 8;

/// The most entries of each list. Ports take firewall rules, and the others a line in a file.
const ENTRIES_MAX: usize = 256;

/// The options of a container's network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NetworkOptions {
    /// The site's only addresses at which a published port answers, by host port, such as `8080/tcp`.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub port_addresses: BTreeMap<String, BTreeSet<IpAddr>>,
    /// Ports for which the first site chooses a free host port. The container keeps that at every site.
    pub any_ports: Vec<AnyPort>,
    /// The names of its operator's sites, or `all`. Its ports without an address answer there, and at no other site.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub entry_sites: Vec<String>,
    /// Further entries of `/etc/hosts`: `NAME=ADDRESS` or `NAME=host-gateway`.
    pub extra_hosts: Vec<String>,
    /// The name servers for all names but containers', in place of the host's: addresses, or the names of containers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns: Vec<String>,
    /// Search domains, in place of the host's.
    pub dns_search: Vec<String>,
    /// Further options of `/etc/resolv.conf`.
    pub dns_options: Vec<String>,
    /// The address that it gets if that is in the mesh's range.
    #[schema(value_type = Option<String>)]
    pub address: Option<Ipv4Addr>,
    /// The setting that depends on `address`. With one, an address that it cannot get is refused.
    pub address_needed_by: Option<String>,
    /// The address of its predecessor, which it gets if that is free and it has no tenant. The site does not store this.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub former_address: Option<Ipv4Addr>,
    /// A further address, on its site's LAN. It moves with the container, and all of the container's ports answer there.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub lan_address: Option<Ipv4Addr>,
    /// Whether it has only a loopback interface.
    pub disabled: bool,
    /// Its networks by name. It resolves and reaches only the containers that share one. Without any it is on `bridge`, and with
    /// the deployment's `aliases` on `PROJECT_default`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub networks: BTreeMap<String, NetworkAttachment>,
}

/// A port to publish at any free host port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AnyPort {
    /// The port in the container.
    pub container: u16,
    /// Whether its protocol is UDP, and not TCP.
    #[serde(default)]
    pub udp: bool,
    /// The first and the last host port to choose from.
    #[serde(default)]
    #[schema(value_type = Option<Vec<u16>>)]
    pub among: Option<[u16; 2]>,
    /// The site's only address at which it answers.
    #[serde(default)]
    #[schema(value_type = Option<String>)]
    pub address: Option<IpAddr>,
}

impl AnyPort {
    #[must_use]
    pub fn from_fields(container: u16, udp: bool, among: Option<[u16; 2]>, address: Option<IpAddr>) -> Self {
        Self { container, udp, among, address }
    }
}

/// The key of a host port in [`NetworkOptions::port_addresses`].
pub fn port_key(port: u16, is_udp: bool) -> String {
    format!("{port}/{}", if is_udp { "udp" } else { "tcp" })
}

impl NetworkOptions {
    /// Whether no option is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The addresses that any port is limited to.
    pub fn bound_addresses(&self) -> BTreeSet<IpAddr> {
        let chosen = self.any_ports.iter().filter_map(|port| port.address);
        self.port_addresses.values().flatten().copied().chain(chosen).collect()
    }

    /// Each further name in `/etc/hosts`, with its address.
    pub fn hosts(&self, gateway: Ipv4Addr) -> impl Iterator<Item = (&str, IpAddr)> {
        let entries = self.extra_hosts.iter().filter_map(|entry| entry.split_once('='));
        entries.map(move |(name, address)| (name, address.parse().unwrap_or(gateway.into())))
    }

    /// The lines to append to `/etc/resolv.conf`, in which the last `search` counts.
    pub fn resolver_lines(&self) -> String {
        let lines = [("search", &self.dns_search), ("options", &self.dns_options)];
        let given = lines.into_iter().filter(|(_, words)| !words.is_empty());
        given.map(|(key, words)| [key, " ", &words.join(" "), "\n"].concat()).collect()
    }

    /// Whether the host port with this key answers at the entry sites.
    pub fn is_entry(&self, key: &str) -> bool {
        !self.entry_sites.is_empty() && !self.port_addresses.contains_key(key)
    }

    /// Checks the entry sites against the keys of the container's host ports.
    pub(super) fn check_entry_sites(&self, published: &[String]) -> Result<(), String> {
        let (sites, mut ports) = (&self.entry_sites, published.iter().filter(|key| self.is_entry(key)).peekable());
        let is_name = |name: &String| (1..=63).contains(&name.len()) && !name.contains(char::is_control);
        if sites.len() > ENTRY_SITES_MAX
            || !sites.iter().all(is_name)
            || sites.len() > 1 && sites.contains(&ALL_SITES.into())
        {
            Err(format!("the entry sites are `{ALL_SITES}` alone, or the names of at most {ENTRY_SITES_MAX} sites"))
        } else if !sites.is_empty() && ports.peek().is_none() && self.any_ports.iter().all(|it| it.address.is_some()) {
            Err("entry sites need a published port without an address: add one, or use `--publish-at none`".to_owned())
        } else if ports.any(|key| key.starts_with("53/")) {
            Err("port 53 cannot be published at entry sites, whose DNS servers need it".to_owned())
        } else {
            Ok(())
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        named_networks::check(&self.networks)?;
        let (addresses, words) = (self.bound_addresses(), self.dns_search.iter().chain(&self.dns_options));
        let lengths = [addresses.len(), self.any_ports.len(), self.extra_hosts.len(), words.clone().count()];
        if lengths.into_iter().any(|length| length > ENTRIES_MAX) {
            return Err(format!("a list of ports, addresses or names has more than {ENTRIES_MAX} entries"));
        }
        if self.port_addresses.values().any(BTreeSet::is_empty)
            || addresses.iter().any(|address| address.is_unspecified() || address.is_multicast())
        {
            return Err("the address of a port must be one of its site's, such as 127.0.0.1".to_owned());
        }
        let is_range = |[first, last]: [u16; 2]| 0 < first && first <= last;
        if !self.any_ports.iter().all(|port| port.container > 0 && port.among.is_none_or(is_range)) {
            return Err("ports are 1 to 65535, and a range begins with its lowest".to_owned());
        }
        let is_word = |word: &str| (1..=253).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_graphic());
        let is_host = |(name, address): (&str, &str)| {
            is_word(name) && !name.contains(':') && (address == HOST_GATEWAY || address.parse::<IpAddr>().is_ok())
        };
        if let Some(entry) = self.extra_hosts.iter().find(|entry| !entry.split_once('=').is_some_and(is_host)) {
            return Err(format!("the extra host `{entry}`: expected NAME=ADDRESS or NAME={HOST_GATEWAY}"));
        }
        let is_name = |name: &str| super::is_name(name) && !name.contains('.');
        if let Some(server) = self.dns.iter().find(|server| server.parse::<IpAddr>().is_err() && !is_name(server)) {
            return Err(format!(
                "the name server `{}`: expected an address, or a container's name",
                server.escape_debug()
            ));
        }
        if self.dns.len() > SERVERS_MAX {
            return Err(format!("a container has at most {SERVERS_MAX} name servers"));
        }
        match words.into_iter().find(|word| !is_word(word)) {
            Some(word) => Err(format!("`{word}` is no search domain or resolver option")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_sites_need_names_and_a_port_that_they_can_serve() {
        let check = |sites: &str, port: &str| {
            let entry_sites = sites.split(',').map(str::to_owned).collect();
            let port_addresses = [("81/tcp".to_owned(), [Ipv4Addr::LOCALHOST.into()].into())].into();
            NetworkOptions { entry_sites, port_addresses, ..Default::default() }.check_entry_sites(&[port.to_owned()])
        };
        assert_eq!([check("all", "80/tcp"), check("porto,faro", "530/udp")], [Ok(()), Ok(())]);
        for (sites, port, reason) in [
            ("all,faro", "80/tcp", "alone"),
            ("faro,", "80/tcp", "names"),
            ("all", "81/tcp", "without an address"),
            ("all", "53/udp", "DNS"),
        ] {
            assert!(check(sites, port).unwrap_err().contains(reason), "{reason}");
        }
    }
}
