//! The firewall rules of a LAN address, in an nftables table of its own.

use std::net::Ipv4Addr;

use super::segment::Segment;
use crate::Error;
use crate::firewall::{Firewall, Table, hook, mark};
use crate::host_firewall::firewalld;
use crate::upkeep::Checked;
use crate::{BRIDGE, Range, iptables, outgoing, syn_hold, sysctl, tunnel};

fn section(address: Ipv4Addr) -> String {
    format!("godwit-lan-{address}")
}

/// Lets the host forward an address's packets. Idempotent. `checked` spares the programs of the host's firewall while that stays the same.
pub(super) async fn open(
    firewall: &Firewall,
    segment: &Segment,
    address: Ipv4Addr,
    checked: &mut Checked,
) -> Result<(), Error> {
    set_parameters(segment)?;
    set_segment(firewall, address, Some(segment.clone())).await?;
    let pass_host_firewall = async {
        iptables::accept_lan_packets().await?;
        firewalld::pass_address(address, true).await
    };
    checked.after_change(pass_host_firewall).await
}

pub(super) async fn close(firewall: &Firewall, address: Ipv4Addr) -> Result<(), Error> {
    set_segment(firewall, address, None).await?;
    firewalld::pass_address(address, false).await
}

async fn set_segment(firewall: &Firewall, address: Ipv4Addr, segment: Option<Segment>) -> Result<(), Error> {
    firewall.update(&section(address), |wanted| drop(wanted.lan_addresses.insert(address, segment))).await
}

fn set_parameters(Segment { interface, .. }: &Segment) -> Result<(), Error> {
    sysctl::set(&format!("net/ipv4/neigh/{interface}/proxy_delay"), "0")?;
    // A client that is redirected to the address's next owner would go on sending there when the address has moved again.
    sysctl::set(&format!("net/ipv4/conf/{interface}/send_redirects"), "0")
}

/// The table of an address, which is absent without a segment.
pub(crate) fn rules(range: Range, address: Ipv4Addr, segment: Option<&Segment>) -> Table {
    Table::new(format!("ip {}", section(address)), segment.map(|its| chains(range, address, its)).unwrap_or_default())
}

/// A local container's connections to the address get the host's source address, as they do when the address is at another site.
/// Conntrack calls a packet invalid if it sees only one direction, or remembers an earlier stay, and firewalld would drop that.
fn chains(range: Range, address: Ipv4Addr, Segment { index, own, .. }: &Segment) -> String {
    let (tunnel, lan, hold_syns) = (tunnel::DEVICE, mark::LAN, syn_hold::chain("ip", &address.to_string()));
    let accept = format!("meta mark set meta mark | {lan}");
    let sent = format!("ip saddr {address} iifname {{ {BRIDGE}, {} }}", outgoing::DEVICE);
    format!(
        "{hold_syns}chain pass-iptables {{\n{}\n\
         ip daddr {address} {accept}\n{sent} oif {index} {accept}\n\
         {sent} ct state established,related {accept}\n{sent} ct status dnat {accept}\n}}\n\
         chain untrack-invalid {{\n{}\n\
         ct state invalid ip daddr {address} notrack\nct state invalid ip saddr {address} meta mark & {lan} != 0 notrack\n}}\n\
         chain local-clients {{\n{}\n\
         ip saddr {range} ip daddr {address} oifname != {tunnel} snat to {own}\n}}\n",
        hook::BEFORE_IPTABLES_FORWARD,
        hook::BEFORE_FIREWALLD_FORWARD,
        hook::LAN_SOURCES
    )
}
