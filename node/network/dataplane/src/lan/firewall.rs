//! The firewall rules of a LAN address, in an nftables table of its own.

use std::net::Ipv4Addr;

use super::segment::Segment;
use crate::Error;
use crate::host_firewall::firewalld;
use crate::iptables::{self, LAN_MARK};
use crate::upkeep::{Checked, Installed};
use crate::{BRIDGE, Range, nft, outgoing, syn_hold, sysctl, tunnel};

fn table(address: Ipv4Addr) -> String {
    format!("ip godwit-lan-{address}")
}

/// Lets the host forward an address's packets. Idempotent.
pub(super) async fn open(range: Range, segment: &Segment, address: Ipv4Addr) -> Result<(), Error> {
    set_parameters(segment)?;
    install(range, segment, address).await?;
    pass_host_firewall(address).await
}

/// Repeats those steps of [`open`] that a change of the firewall has undone. It serves one address on one segment.
#[derive(Default)]
pub(super) struct Upkeep {
    checked: Checked,
    installed: Installed,
}

impl Upkeep {
    pub async fn reopen(&mut self, range: Range, segment: &Segment, address: Ipv4Addr) -> Result<(), Error> {
        set_parameters(segment)?;
        let Self { checked, installed } = self;
        let check = async {
            installed.restore(&table(address), install(range, segment, address)).await?;
            pass_host_firewall(address).await
        };
        checked.after_change(check).await
    }
}

fn set_parameters(Segment { interface, .. }: &Segment) -> Result<(), Error> {
    sysctl::set(&format!("net/ipv4/neigh/{interface}/proxy_delay"), "0")?;
    // A client that is redirected to the address's next owner would go on sending there when the address has moved again.
    sysctl::set(&format!("net/ipv4/conf/{interface}/send_redirects"), "0")
}

/// Replaces the address's table.
///
/// A local container's connections to the address get the host's source address, as they do when the address is at another site.
/// Conntrack calls a packet invalid if it sees only one direction, or remembers an earlier stay, and firewalld would drop that.
async fn install(range: Range, segment: &Segment, address: Ipv4Addr) -> Result<(), Error> {
    let Segment { index, own, .. } = segment;
    let (table, accept) = (table(address), format!("meta mark set meta mark | {LAN_MARK}"));
    let sent = format!("ip saddr {address} iifname {{ {BRIDGE}, {} }}", outgoing::DEVICE);
    let (tunnel, knock) = (tunnel::DEVICE, syn_hold::rule("ip", &address.to_string()));
    nft::apply(&format!(
        "table {table}\nflush table {table}\ntable {table} {{\n\
         chain knock {{\ntype filter hook prerouting priority dstnat + 11;\n{knock}\n}}\n\
         chain passing {{\ntype filter hook forward priority filter - 5;\n\
         ip daddr {address} {accept}\n{sent} oif {index} {accept}\n\
         {sent} ct state established,related {accept}\n{sent} ct status dnat {accept}\n}}\n\
         chain one-way {{\ntype filter hook forward priority filter + 9;\n\
         ct state invalid meta mark & {LAN_MARK} != 0 notrack\n}}\n\
         chain neighbours {{\ntype nat hook postrouting priority srcnat - 3;\n\
         ip saddr {range} ip daddr {address} oifname != {tunnel} snat to {own}\n}}\n}}\n"
    ))
    .await
}

async fn pass_host_firewall(address: Ipv4Addr) -> Result<(), Error> {
    iptables::accept_lan_packets().await?;
    firewalld::pass_address(address, true).await
}

pub(super) async fn close(address: Ipv4Addr) -> Result<(), Error> {
    nft::apply(&format!("table {0}\ndelete table {0}\n", table(address))).await?;
    firewalld::pass_address(address, false).await
}
