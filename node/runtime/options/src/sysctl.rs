//! Classifies the kernel parameters that a container may set: those of its own namespaces.

use super::{HostAccess, HostNamespace};

/// The parameters of an IPC namespace below `kernel.`.
const IPC: [&str; 8] = ["msgmax", "msgmnb", "msgmni", "sem", "shm_rmid_forced", "shmall", "shmmax", "shmmni"];

/// The prefixes of the network parameters that need no privilege.
const CONFINED: [&str; 4] = ["net.core.somaxconn", "net.ipv4.", "net.ipv6.", "net.unix."];

/// Parts of the names among those that load modules, or lift a bound on memory that no cgroup is charged for.
const EXCEPTIONS: [&str; 6] = ["congestion_control", "hash_entries", "frag_", "max_tw_buckets", ".neigh.", ".route."];

fn namespace_of(name: &str) -> Option<HostNamespace> {
    match name.split_once('.')? {
        ("net", _) => Some(HostNamespace::Network),
        ("kernel", "domainname") => Some(HostNamespace::Uts),
        ("kernel", rest) if IPC.contains(&rest) => Some(HostNamespace::Ipc),
        ("fs", rest) if rest.starts_with("mqueue.") => Some(HostNamespace::Ipc),
        _ => None,
    }
}

/// Whether a parameter of a namespace can affect the host all the same.
pub fn affects_host(name: &str) -> bool {
    let is_confined = CONFINED.iter().any(|prefix| name.starts_with(prefix));
    name.starts_with("net.") && (!is_confined || EXCEPTIONS.iter().any(|part| name.contains(part)))
}

pub(super) fn check(name: &str, value: &str, host: &HostAccess) -> Result<(), String> {
    let is_part = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let reason = match namespace_of(name) {
        _ if !name.split('.').all(is_part) || value.is_empty() || value.contains(char::is_control) => {
            "expected NAME=VALUE, such as net.core.somaxconn=1024"
        }
        None => "it belongs to no namespace, so set it on each host",
        Some(namespace) if host.shares(namespace) => {
            "the container shares that namespace with its host, so set it there"
        }
        Some(_) if name.contains(".eth0.") => "it is set before eth0 exists, so name `default` or `all` instead",
        Some(_) => return Ok(()),
    };
    Err(format!("the sysctl `{name}`: {reason}"))
}
