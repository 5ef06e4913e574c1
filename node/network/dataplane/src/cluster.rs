//! Gives the connections from a Kubernetes cluster to a mesh container the site's address as their source.
//!
//! A Pod's or a bridge's address means something else in the next cluster, so the container's answers would be lost after a move.
//! The rules precede the masquerading of kube-proxy and of the CNI, which would choose the bridge's address. Clients that only use the
//! site as their router keep their own.

use std::net::Ipv4Addr;

use crate::Range;
use crate::firewall::{Table, hook};

/// The interfaces by which the CNIs pass their Pods' packets to the node. An address range would not do: Calico and Cilium do not use
/// the Node's `podCIDR`.
pub(crate) const POD_INTERFACES: [&str; 10] =
    ["cni0", "cbr0", "kube-bridge", "cali*", "lxc*", "antrea-gw0", "veth*", "eni*", "gke*", "azv*"];

/// The rules of a site with this address, if it is a node.
pub(crate) fn table(range: Range, node: Option<Ipv4Addr>) -> Table {
    Table::new("ip godwit-services", node.map(|site| chain(range, site)).unwrap_or_default())
}

fn chain(range: Range, site: Ipv4Addr) -> String {
    let through_service = "ct status dnat".to_owned();
    let from_host = format!("ip saddr {} tcp flags & (syn | ack) == syn", range.gateway());
    // Ingress controllers and the clients of headless Services dial a Pod's own address.
    let from_pods = POD_INTERFACES.map(|name| format!("iifname \"{name}\""));
    let clients = [through_service, from_host].into_iter().chain(from_pods);
    let rules: Vec<_> =
        clients.map(|client| format!("ip daddr {range} {client} snat to {site} fully-random")).collect();
    format!("chain sources {{\n{}\n{}\n}}\n", hook::CLUSTER_SOURCES, rules.join("\n"))
}
