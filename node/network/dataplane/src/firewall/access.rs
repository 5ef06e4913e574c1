//! Closes the mesh's range to the outside: only what is published is reachable.

use std::net::Ipv4Addr;

use ipnet::IpNet;

use super::{Family, Table, hook};
use crate::cluster::POD_INTERFACES;
use crate::{BRIDGE, Range, detour, outgoing, packet_buffer, tunnel};

pub(crate) const SECTION: &str = "godwit-access";

/// Who may send to containers' own addresses, besides the mesh and this host.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// The networks that may route to the range.
    pub routed: Vec<IpNet>,
    /// The site's address, if it is a Kubernetes node. The node's Pods may then.
    pub node: Option<Ipv4Addr>,
}

/// A vehicle's packets come from the tunnel's device. A LAN address lies outside the range. No packet from outside has a source in
/// the range, so one that claims to is dropped even if its flow exists.
///
/// With `br_netfilter`, the hook `forward` also sees the frames that another bridge of the host switches. Those are left alone.
pub(super) fn table(range: Range, access: &Access) -> Table {
    let devices = [BRIDGE, tunnel::DEVICE, packet_buffer::DEVICE, outgoing::DEVICE].join(", ");
    let each = |rule: &dyn Fn(&Family) -> String| Family::both(range).each_ref().map(rule).concat();
    let to_range = each(&|Family { ip, range, .. }| format!("{ip} daddr {range} jump from-outside\n"));
    let forged = each(&|Family { ip, range, .. }| format!("{ip} saddr {range} drop\n"));
    let pods = access.node.iter().flat_map(|_| POD_INTERFACES).map(|name| format!("iifname \"{name}\" accept\n"));
    let routed = access.routed.iter().map(|network| {
        format!("{} saddr {} accept\n", if network.addr().is_ipv6() { "ip6" } else { "ip" }, network.trunc())
    });
    let allowed = String::from_iter(pods.chain(routed));
    // A detour translates connections to a container's own address too, and must open none.
    let translated = detour::through_port();
    let (forward, input) = (hook::ACCESS_FORWARD, hook::ACCESS_INPUT);
    let body = format!(
        "chain from-outside {{\niifname {{ lo, {devices} }} accept\n{forged}\
         {translated} accept\nct direction reply accept\nct state related accept\n{allowed}drop\n}}\n\
         chain to-containers {{\n{forward}\noifname != {{ {devices} }} accept\n{to_range}}}\n\
         chain to-gateway {{\n{input}\n{to_range}}}\n"
    );
    Table::new(format!("inet {SECTION}"), body)
}
