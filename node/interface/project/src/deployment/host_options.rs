//! The flags of `godwit deploy` for host access, names and sysctls, and the parsers that Compose files use too.

use std::net::Ipv4Addr;

use clap::Args;
use godwit_options::{
    DEFAULT_NETWORK, DOCKER_SOCKET, GroupOptions, HostDevice, HostNamespace, RunOptions, SecurityLayer,
};

use crate::terminal::error::CliError;
use crate::terminal::input;

/// The arguments.
#[derive(Args, Debug)]
pub struct HostArgs {
    /// Set a kernel parameter of its own namespaces; repeatable
    #[arg(long = "sysctl", value_name = "NAME=VALUE", value_parser = input::setting)]
    sysctls: Vec<(String, String)>,
    /// Add an entry to /etc/hosts; the address host-gateway is the site that runs it; repeatable
    #[arg(long, value_name = "NAME=ADDRESS")]
    add_host: Vec<String>,
    /// A name server in place of the host's: an address, or a container's name; repeatable
    #[arg(long, value_name = "SERVER")]
    dns: Vec<String>,
    /// A search domain, in place of the host's; repeatable
    #[arg(long, value_name = "DOMAIN")]
    dns_search: Vec<String>,
    /// An option of /etc/resolv.conf; repeatable
    #[arg(long, value_name = "OPTION")]
    dns_option: Vec<String>,
    /// Its address, from the mesh's range [default: any free one]
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<Ipv4Addr>,
    /// Give it this address on its site's LAN too, which moves with it; the setting `lan_addresses` must allow it
    #[arg(long, value_name = "ADDRESS")]
    lan_address: Option<Ipv4Addr>,
    /// A further group of its user, by name or number; repeatable
    #[arg(long, value_name = "GROUP")]
    group_add: Vec<String>,
    /// no-new-privileges, or one that pins it: label=disable, or seccomp, apparmor or systempaths=unconfined; repeatable
    #[arg(long, value_name = "OPTION")]
    security_opt: Vec<String>,
    /// Give it the mesh's read-only Docker API at /var/run/docker.sock; does not pin it
    #[arg(long)]
    docker_api: bool,
    /// Give it all capabilities and devices of its site; pins it
    #[arg(long)]
    privileged: bool,
    /// Give it a device by a CDI name such as nvidia.com/gpu=0, or by a path of its site, which pins it; repeatable
    #[arg(long, value_name = "DEVICE[:PATH][:rwm]")]
    pub device: Vec<String>,
    /// Let it open devices by number, such as `c 189:* rw`; pins it; repeatable
    #[arg(long, value_name = "RULE")]
    device_cgroup_rule: Vec<String>,
    /// A network to join, such as PROJECT_NAME of a Compose file; repeatable. Or host or none, which pin it; in a group shared, or container:NAME of the member that has that [default: bridge]
    #[arg(long, alias = "net", value_name = "MODE")]
    network: Vec<String>,
    /// Found or join a group, whose members share volumes and move together
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// With `host`, share the site's processes; pins it
    #[arg(long, value_name = "MODE")]
    pid: Option<String>,
    /// host, which pins it; in a group shareable, or container:NAME of the member that has that [default: private]
    #[arg(long, value_name = "MODE")]
    ipc: Option<String>,
    /// With `host`, share the site's host name; pins it
    #[arg(long, value_name = "MODE")]
    uts: Option<String>,
    /// With `host`, show it the site's cgroup tree; pins it
    #[arg(long, value_name = "MODE")]
    cgroupns: Option<String>,
}

impl HostArgs {
    /// Adds the flags to a container's other options.
    pub fn added_to(self, mut options: RunOptions) -> Result<RunOptions, CliError> {
        let refused = |flag: &str, reason| CliError::Input {
            what: flag.to_owned(),
            reason,
            remedy: "`godwit deploy --help` shows the forms".to_owned(),
        };
        let is_mode =
            |it: &&String| matches!(it.as_str(), "" | "default" | "host" | "none" | "shared") || it.contains(':');
        let (modes, networks): (Vec<_>, Vec<_>) = self.network.iter().partition(is_mode);
        let mode = modes.first().copied();
        let provides_network = mode.is_some_and(|mode| mode == "shared");
        if modes.len() > 1 || mode.is_some() && !provides_network && !networks.is_empty() {
            return Err(refused("--network", format!("`{}` goes with no other network", modes[modes.len() - 1])));
        }
        if networks.iter().any(|name| *name != DEFAULT_NETWORK) {
            options.network.networks = networks.into_iter().map(|name| (name.clone(), Default::default())).collect();
        }
        let joined = mode.and_then(|mode| mode.strip_prefix("container:"));
        let is_shared = provides_network || joined.is_some();
        if is_shared && self.group.is_none() {
            return Err(refused(
                "--network",
                "only the members of a group share a network: add `--group NAME`".to_owned(),
            ));
        }
        let ipc = self.ipc.as_ref().and_then(|mode| mode.strip_prefix("container:")).filter(|_| self.group.is_some());
        options.group = self.group.clone().map(|name| GroupOptions {
            provides_network,
            ipc: ipc.map(str::to_owned),
            provides_ipc: self.ipc.as_deref() == Some("shareable"),
            ..GroupOptions::new(name, joined.map(str::to_owned))
        });
        for (flag, namespace, mode) in [
            ("--network", HostNamespace::Network, mode.filter(|_| !is_shared)),
            ("--pid", HostNamespace::Pid, self.pid.as_ref()),
            ("--ipc", HostNamespace::Ipc, self.ipc.as_ref().filter(|_| ipc.is_none())),
            ("--uts", HostNamespace::Uts, self.uts.as_ref()),
            ("--cgroupns", HostNamespace::Cgroup, self.cgroupns.as_ref()),
        ] {
            set_namespace(&mut options, namespace, mode.map_or("", String::as_str))
                .map_err(|why| refused(flag, why))?;
        }
        for option in &self.security_opt {
            set_security_option(&mut options, option).map_err(|why| refused("--security-opt", why))?;
        }
        let RunOptions { host, network, sysctls, group_add, .. } = &mut options;
        (*sysctls, *group_add) = (self.sysctls.into_iter().collect(), self.group_add);
        (host.privileged, host.device_rules) = (self.privileged, self.device_cgroup_rule);
        host.devices =
            self.device.iter().filter(|text| !super::devices::is_cdi_name(text)).map(|text| device(text)).collect();
        network.extra_hosts = self.add_host.iter().map(|text| extra_host(text)).collect();
        host.docker_api = self.docker_api.then(|| DOCKER_SOCKET.to_owned());
        (network.dns, network.dns_search, network.dns_options) = (self.dns, self.dns_search, self.dns_option);
        network.lan_address = self.lan_address;
        (network.address, network.address_needed_by) = (self.ip, self.ip.map(|_| "--ip".to_owned()));
        Ok(options)
    }
}

/// Applies the mode of a namespace, such as `host`.
pub fn set_namespace(options: &mut RunOptions, namespace: HostNamespace, mode: &str) -> Result<(), String> {
    match (namespace, mode) {
        (_, "host") => options.host.namespaces.extend([namespace]),
        (HostNamespace::Network, "none") => options.network.disabled = true,
        (HostNamespace::Network, "" | "bridge" | "default") => {}
        (HostNamespace::Network, _) => {
            return Err("expected host, none or bridge; in Compose, name any other network under `networks`".to_owned());
        }
        (_, "" | "private") | (HostNamespace::Ipc, "shareable") => {}
        (HostNamespace::Ipc, _) => {
            return Err("expected host, private, shareable, or another member of its group".to_owned());
        }
        (HostNamespace::Pid, _) => {
            return Err("expected host or private: CRIU cannot move containers that share a PID namespace".to_owned());
        }
        _ => return Err("expected host or private: CRIU cannot move containers that share this namespace".to_owned()),
    }
    Ok(())
}

/// Applies a `--security-opt`, whose name ends with `=` or `:`.
pub fn set_security_option(options: &mut RunOptions, text: &str) -> Result<(), String> {
    match text.replacen(':', "=", 1).as_str() {
        "no-new-privileges" | "no-new-privileges=true" => options.no_new_privileges = true,
        "no-new-privileges=false" => options.no_new_privileges = false,
        "seccomp=builtin" | "apparmor=docker-default" => {}
        option => {
            let layer = SecurityLayer::ALL.into_iter().find(|layer| layer.option() == option).ok_or_else(|| {
                let known = SecurityLayer::ALL.map(SecurityLayer::option).join(", ");
                format!("`{text}`: each site applies its own profiles; expected one of no-new-privileges, {known}")
            })?;
            options.host.unconfined.insert(layer);
        }
    }
    Ok(())
}

/// `NAME=ADDRESS`, from any of Docker's spellings.
pub fn extra_host(text: &str) -> String {
    let (name, address) = text.split_once(['=', ':']).unwrap_or((text, ""));
    format!("{name}={}", address.trim_matches(['[', ']']))
}

fn device(text: &str) -> HostDevice {
    let mut parts = text.splitn(3, ':').map(str::to_owned);
    match (parts.next().unwrap_or_default(), parts.next(), parts.next()) {
        (source, Some(access), None) if !access.starts_with('/') => HostDevice::new(source, None, Some(access)),
        (source, target, access) => HostDevice::new(source, target, access),
    }
}
