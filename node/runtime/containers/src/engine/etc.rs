//! The files in a container's `/etc` that name hosts.

use std::fs;
use std::net::Ipv4Addr;

use godwit_dataplane::resolver::resolv_conf;
use godwit_options::HostNamespace;

use crate::Deploy;

/// The files' names.
pub(crate) const NAMES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];

/// The name and content of each file.
pub(crate) fn files(deploy: &Deploy, name_servers: &[String], gateway: Ipv4Addr) -> [(&'static str, String); 3] {
    let own = &deploy.options.network.dns;
    let resolver = match of_host(deploy, "/etc/resolv.conf") {
        Some(hosts) if own.is_empty() => hosts,
        Some(_) => resolv_conf(own),
        None => resolv_conf(name_servers),
    };
    [
        ("hosts", hosts(deploy, gateway)),
        ("hostname", hostname(deploy) + "\n"),
        ("resolv.conf", resolver + &deploy.options.network.resolver_lines()),
    ]
}

pub(crate) fn hostname(deploy: &Deploy) -> String {
    let sites = nix::unistd::gethostname().ok().filter(|_| deploy.has_hosts_name());
    sites.and_then(|name| name.into_string().ok()).unwrap_or_else(|| deploy.hostname())
}

fn hosts(deploy: &Deploy, gateway: Ipv4Addr) -> String {
    let usual = of_host(deploy, "/etc/hosts").unwrap_or_else(|| {
        let (address, name) = (deploy.address, hostname(deploy));
        let short = name.split_once('.').map(|(short, _)| format!(" {short}")).unwrap_or_default();
        format!("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{address}\t{name}{short}\n")
    });
    deploy.options.network.hosts(gateway).fold(usual, |text, (name, address)| format!("{text}{address}\t{name}\n"))
}

/// The host's own file, for a container on its network.
fn of_host(deploy: &Deploy, path: &str) -> Option<String> {
    deploy.options.host.shares(HostNamespace::Network).then(|| fs::read_to_string(path).unwrap_or_default() + "\n")
}
