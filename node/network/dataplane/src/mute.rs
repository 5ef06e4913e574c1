//! Drops the TCP segments of a frozen container while its connections are read by forged packets. The answers lie outside the
//! peers' windows, and a NAT on the way could turn them into resets.
//!
//! Invariant: the rule matches only while the container's route does not lead to the bridge, so resuming it ends the effect.

use std::net::Ipv4Addr;

use super::firewall::{Family, Firewall, hook};
use super::interface::BRIDGE;
use super::syn_hold::SECTION;
use super::{Range, lan};
use crate::Error;

/// The set and the chain of one address family.
pub(super) fn chain(Family { ip, address, .. }: &Family) -> String {
    format!(
        "set muted {{ type {address}; timeout 2m; }}\nchain mute-frozen {{\n{}\n\
         iifname {BRIDGE} {ip} saddr @muted meta l4proto tcp fib saddr . iif oif missing drop\n}}\n",
        hook::MUTE
    )
}

/// Drops what a frozen container sends from now on.
pub async fn mute(firewall: &Firewall, address: Ipv4Addr) -> Result<(), Error> {
    firewall.change_elements(SECTION, &commands(firewall.range(), address, &["add"])).await
}

/// Ends an earlier freeze's [`mute`] of this address.
pub(super) async fn unmute(firewall: &Firewall, address: Ipv4Addr) -> Result<(), Error> {
    // To delete an element that is absent is an error.
    firewall.change_elements(SECTION, &commands(firewall.range(), address, &["add", "delete"])).await
}

fn commands(range: Range, address: Ipv4Addr, verbs: &[&str]) -> String {
    let each = |family: &Family| element_commands(range, family, (SECTION, "muted"), address, verbs);
    Family::enabled(range).iter().map(each).collect()
}

/// The nft commands that apply these verbs to a container's addresses of one family, in a set of one of the site's tables.
pub(super) fn element_commands(
    range: Range,
    family: &Family,
    (section, set): (&str, &str),
    address: Ipv4Addr,
    verbs: &[&str],
) -> String {
    let elements = if family.is_ipv6() { range.to_ipv6(address).to_string() } else { lan::nft_elements(address) };
    String::from_iter(
        verbs.iter().map(|verb| format!("{verb} element {} {section} {set} {{ {elements} }}\n", family.ip)),
    )
}
