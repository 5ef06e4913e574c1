//! Recognises the clients on a bridge that another program masquerades: Docker's own containers, and virtual machines.
//!
//! Linux ends a masqueraded connection when its route leads to another device, which every move and every freeze causes. So the
//! rules of the ports translate these clients first. They cannot keep their address: Docker drops the packets for it from other devices.

use std::collections::BTreeSet;

use crate::nft::list;

/// The default names of the bridges of Docker, Podman, libvirt, LXC, LXD and Incus.
const NAMES: [&str; 6] = ["docker*", "podman*", "virbr*", "lxcbr*", "lxdbr*", "incusbr*"];

/// Docker names the bridge of a further network by this prefix and 12 hexadecimal digits.
const DOCKER_PREFIX: &str = "br-";

/// The host's interfaces that have Docker's prefix but are not Docker's, such as `br-lan`. A rule can match only a name's prefix.
pub(super) fn lookalikes() -> BTreeSet<String> {
    let is_dockers = |rest: &str| rest.len() == 12 && rest.bytes().all(|digit| digit.is_ascii_hexdigit());
    let is_quotable = |rest: &str| !rest.contains(['"', '*', '\\']);
    let names = nix::ifaddrs::getifaddrs().into_iter().flatten().map(|interface| interface.interface_name);
    names.filter(|name| name.strip_prefix(DOCKER_PREFIX).is_some_and(|it| !is_dockers(it) && is_quotable(it))).collect()
}

/// The matches of these clients' packets.
pub(super) fn clients(lookalikes: &BTreeSet<String>) -> impl Iterator<Item = String> {
    let mut of_docker = format!("iifname \"{DOCKER_PREFIX}*\"");
    if !lookalikes.is_empty() {
        of_docker += &format!(" iifname != {}", list(lookalikes.iter().map(|name| format!("\"{name}\""))));
    }
    NAMES.into_iter().map(|name| format!("iifname \"{name}\"")).chain([of_docker])
}
