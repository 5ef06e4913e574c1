//! Drops the TCP segments of a frozen container while its connections are read by forged packets. The answers lie outside the
//! peers' windows, and a NAT on the way could turn them into resets.
//!
//! Invariant: the rule matches only while the container's route does not lead to the bridge, so resuming it ends the effect.

use std::net::Ipv4Addr;

use super::interface::BRIDGE;
use super::{Range, ipv6, nft};
use crate::Error;

/// The nft commands that install the rule, and end an earlier freeze's [`mute`] of this address.
pub(super) fn rules(range: Range, address: Ipv4Addr) -> String {
    // After the hold of an arriving container's packets. To delete an element that is absent is an error.
    each_family(range, address, |ip, kind, address| {
        format!(
            "table {ip} {BRIDGE} {{\nset muted {{ type {kind}; timeout 2m; }}\n\
             chain mute {{ type filter hook prerouting priority raw + 2; }}\n}}\n\
             flush chain {ip} {BRIDGE} mute\n\
             add rule {ip} {BRIDGE} mute iifname {BRIDGE} {ip} saddr @muted meta l4proto tcp fib saddr . iif oif missing drop\n\
             add element {ip} {BRIDGE} muted {{ {address} }}\n\
             delete element {ip} {BRIDGE} muted {{ {address} }}\n"
        )
    })
}

/// Drops what a frozen container sends from now on.
pub async fn mute(range: Range, address: Ipv4Addr) -> Result<(), Error> {
    let add =
        each_family(range, address, |ip, _, address| format!("add element {ip} {BRIDGE} muted {{ {address} }}\n"));
    match nft::apply(&add).await {
        // The rules were not installed, or a reload of the host's firewall has removed them.
        Err(_) => nft::apply(&(rules(range, address) + &add)).await,
        muted => muted,
    }
}

/// Joins the commands for each family's name in nft, its type of addresses, and the container's address.
fn each_family(range: Range, address: Ipv4Addr, commands: impl Fn(&str, &str, String) -> String) -> String {
    let six = ipv6::is_enabled().then(|| commands("ip6", "ipv6_addr", range.to_ipv6(address).to_string()));
    commands("ip", "ipv4_addr", super::lan::nft_elements(address)) + &six.unwrap_or_default()
}
