//! Gives the connections from a cluster to a mesh container the site's address as their source.
//!
//! A Pod's or a bridge's address means something else in the next cluster, so the container's answers would be lost after a move.
//! The rules precede the masquerading of kube-proxy and of the CNI, which would choose the bridge's address. Clients that only use the
//! site as their router keep their own.

use std::net::Ipv4Addr;

use godwit_dataplane::Range;

/// The interfaces by which the CNIs pass their Pods' packets to the node. An address range would not do: Calico and Cilium do not use
/// the Node's `podCIDR`.
const POD_INTERFACES: [&str; 6] = ["cni0", "cbr0", "kube-bridge", "cali*", "lxc*", "antrea-gw0"];

/// The nftables script, which replaces the table.
pub(super) fn rules(range: Range, site: Ipv4Addr) -> String {
    let through_service = "ct status dnat".to_owned();
    let from_host = format!("ip saddr {} tcp flags & (syn | ack) == syn", range.gateway());
    // Ingress controllers and the clients of headless Services dial a Pod's own address.
    let from_pods = POD_INTERFACES.map(|name| format!("iifname \"{name}\""));
    let clients = [through_service, from_host].into_iter().chain(from_pods);
    let rules: Vec<_> =
        clients.map(|client| format!("ip daddr {range} {client} snat to {site} fully-random")).collect();
    format!(
        "table ip godwit-services\ndelete table ip godwit-services\ntable ip godwit-services {{\n\
         chain sources {{\ntype nat hook postrouting priority srcnat - 3; policy accept;\n{}\n}}\n}}\n",
        rules.join("\n")
    )
}
