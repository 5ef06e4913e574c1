//! The nftables tables in which 0.4.0 had its ports. They outlast its daemon, until the first [`PortTable`](super::PortTable)
//! replaces them.

use std::net::SocketAddrV4;

use godwit_protocol::Address;

use crate::{Port, Protocol, nft};

/// The table of the ports of containers that have left. Nothing else records them.
const FORWARDS: &str = "godwit-doors";

/// Whether a table, such as `ip godwit-doors`, is one of them.
pub(super) fn is_table(table: &str) -> bool {
    let Some(name) = table.strip_prefix("ip ") else { return false };
    [FORWARDS, "godwit-entries"].contains(&name)
        || ["godwit-late-", "godwit-runc-", "godwit-sleep-"].iter().any(|prefix| name.starts_with(prefix))
}

/// The ports that 0.4.0 forwards at all of this site's addresses, each with its container's address. Empty without that table.
pub async fn forwards() -> Vec<(Address, Port)> {
    let listing = nft::run(&["list", "table", "ip", FORWARDS], "").await.unwrap_or_default();
    listing.lines().filter_map(forward).collect()
}

fn forward(rule: &str) -> Option<(Address, Port)> {
    let words = Vec::from_iter(rule.split_whitespace());
    let [.., protocol, "dport", site, "dnat", "to", server] = words[..] else { return None };
    let protocol = [Protocol::Tcp, Protocol::Udp].into_iter().find(|one| one.to_string() == protocol)?;
    let server: SocketAddrV4 = server.parse().ok()?;
    Some((Address(*server.ip()), Port { site: site.parse().ok()?, container: server.port(), protocol }))
}
