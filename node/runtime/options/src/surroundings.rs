//! The rules that span a container's host access, network and kernel parameters.

use super::{HostNamespace, RunOptions, capability_names, is_name, sysctl};

impl RunOptions {
    /// A noun phrase for each option that ties the container to its first site.
    pub fn pin_reasons(&self) -> Vec<String> {
        let addresses = self.network.bound_addresses().into_iter().filter(|address| !address.is_loopback());
        (self.host.reasons().into_iter())
            .chain(addresses.map(|address| format!("the host address {address}")))
            .chain(self.network.disabled.then(|| "the network `none`".to_owned()))
            .collect()
    }

    /// The reason why the container cannot leave its first site, as a clause; none if it can.
    pub fn pinned_because(&self) -> Option<String> {
        let reasons = self.pin_reasons();
        (!reasons.is_empty()).then(|| format!("it uses {}", reasons.join(", ")))
    }

    /// A note for whoever deploys a container that could move but for its added capabilities.
    pub fn capability_note(&self) -> Option<String> {
        let names = capability_names(self.added_capabilities().0).join(", ");
        (!names.is_empty() && self.pin_reasons().is_empty()).then(|| {
            format!(
                "it will not move to a site with default settings, because it adds {names}; add that to the site's \
                 `deployer_capabilities` (for a guest `guest_capabilities`), or this site to its `admins_from`"
            )
        })
    }

    /// Whether the container has an interface with its mesh address.
    pub fn has_mesh_network(&self) -> bool {
        !self.network.disabled && !self.host.shares(HostNamespace::Network)
    }

    /// Whether it has host access, network options, sysctls, added groups or a stop timeout. A Pod cannot have those.
    pub fn shapes_surroundings(&self) -> bool {
        let host = super::HostAccess { hooks: Default::default(), ..self.host.clone() };
        !(host.is_empty() && self.network.is_empty() && self.sysctls.is_empty() && self.group_add.is_empty())
            || self.stop_timeout_s.is_some()
    }

    /// Checks the options against the keys of the container's host ports.
    pub fn check_ports(&self, published: &[String]) -> Result<(), String> {
        if !self.has_mesh_network() && published.len() + self.network.any_ports.len() > 0 {
            return Err("a container on the network `host` or `none` cannot publish ports".to_owned());
        }
        self.network.check_entry_sites(published)?;
        // A misspelt key would leave its port open on all addresses.
        match self.network.port_addresses.keys().find(|key| !published.contains(key)) {
            Some(key) => Err(format!("`{key}` has an address, and is no published host port such as 8080/tcp")),
            None => Ok(()),
        }
    }

    pub(super) fn check_surroundings(&self) -> Result<(), String> {
        self.network.check()?;
        self.sysctls.iter().try_for_each(|(name, value)| sysctl::check(name, value, &self.host))?;
        let (shares_network, is_joiner) = (
            self.host.shares(HostNamespace::Network),
            self.group.as_ref().is_some_and(|group| group.network.is_some()),
        );
        let sharing_ipc = self.group.as_ref().filter(|group| group.shares_ipc());
        let has_other_shm = self.host.shares(HostNamespace::Ipc)
            || self.host.binds_at("/dev/shm")
            || self.tmpfs.keys().chain(self.mounted_volumes().map(|(at, _)| at)).any(|at| at == "/dev/shm");
        let conflicts = [
            (
                sharing_ipc.and_then(|group| group.ipc.as_ref()).is_some_and(|name| !is_name(name)),
                "it joins an IPC namespace, and needs the name of the member that has it",
            ),
            (
                sharing_ipc.is_some() && has_other_shm,
                "it shares /dev/shm with other members, so mount nothing else there",
            ),
            (!self.group_add.iter().all(|group| is_name(group)), "an added group needs a name or a number"),
            (
                self.pod.is_some() && self.shapes_surroundings(),
                "a Pod cannot have the options `host`, `network`, `sysctls`, `group_add` and `stop_timeout_s`",
            ),
            (
                is_joiner && (shares_network || !self.network.is_empty()),
                "it joins another container's network, so give its ports, networks, extra hosts and addresses to that one",
            ),
            (
                !self.has_mesh_network() && self.group.as_ref().is_some_and(|group| group.provides_network),
                "no container can join one on the network `host` or `none`: give each that network itself",
            ),
            (
                self.network.lan_address.is_some() && !self.has_mesh_network(),
                "a container on the network `host` or `none` cannot have a LAN address",
            ),
            (
                !self.has_mesh_network() && self.network.dns.iter().any(|it| it.parse::<std::net::IpAddr>().is_err()),
                "a container on the network `host` or `none` needs the addresses of its name servers",
            ),
            (shares_network && self.network.disabled, "choose one of the networks `host` and `none`"),
            (self.init && self.host.binds_at("/dev"), "`init` would be put into the host's /dev: leave it out"),
        ];
        conflicts.into_iter().find(|(is_wrong, _)| *is_wrong).map_or(Ok(()), |(_, reason)| Err(reason.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_option_that_would_reach_further_than_it_says_is_refused() {
        let bind = |source: &str, target: &str| json!({ "binds": [{ "source": source, "target": target }] });
        for (options, reason) in [
            (json!({ "group": { "name": "g", "ipc": "a/../../b" } }), "name of the member"),
            (json!({ "group": { "name": "g", "ipc": "a" }, "tmpfs": { "/dev/shm": "" } }), "nothing else"),
            (json!({ "sysctls": { "vm.max_map_count": "1" } }), "on each host"),
            (json!({ "sysctls": { "net.ipv4/../../vm": "1" } }), "NAME=VALUE"),
            (json!({ "sysctls": { "net.ipv4.ip_forward": "1" }, "host": { "namespaces": ["network"] } }), "shares"),
            (json!({ "host": bind("volume", "/a") }), "absolute"),
            (json!({ "host": bind("/a", "/a:rw") }), "absolute"),
            (json!({ "host": bind("/a", "/a"), "tmpfs": { "/a": "" } }), "two mounts"),
            (json!({ "host": bind("/dev", "/dev"), "init": true }), "`init`"),
            (json!({ "host": { "device_rules": ["c 1 rw"] } }), "no device rule"),
            (json!({ "network": { "extra_hosts": ["a\nb=192.0.2.1"] } }), "extra host"),
            (json!({ "network": { "dns": ["192.0.2.300"] } }), "name server"),
            (json!({ "host": { "docker_api": "/proc/docker.sock" } }), "outside of /proc"),
            (json!({ "network": { "port_addresses": { "80/tcp": [] } } }), "its site's"),
            (json!({ "network": { "port_addresses": { "80": ["127.0.0.1"] } } }), "no published"),
        ] {
            let options: RunOptions = serde_json::from_value(options).unwrap();
            let refusal = options.check([].into_iter()).and(options.check_ports(&["80/tcp".to_owned()])).unwrap_err();
            assert!(refusal.contains(reason), "{refusal}");
        }
    }
}
