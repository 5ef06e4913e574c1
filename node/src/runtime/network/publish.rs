//! Publishes the ports of a local container by DNAT, in an nftables table that is replaced and removed as a whole.

use std::fmt::Write as _;

use godwit_protocol::Address;

use super::nft;
use crate::runtime::{ErrorKind, Port};

/// Makes the table lead these ports to the address, and no others. DNAT does not keep a server of the host from binding
/// such a port later, and that server then gets the clients from other machines.
pub(in crate::runtime) async fn publish(table: &str, address: Address, ports: &[Port]) -> Result<(), ErrorKind> {
    let mut to = String::new();
    for port in ports {
        let Port { site, container, protocol } = port;
        // Writing to a string does not fail.
        let _ = writeln!(to, "fib daddr type local {protocol} dport {site} dnat to {address}:{container}");
    }
    let own = to.lines().map(|rule| format!("ip daddr != 127.0.0.0/8 {rule}\n")).collect::<String>();
    let rules = |first: &str| {
        format!(
            "table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n\
         chain others {{\ntype nat hook prerouting priority dstnat; policy accept;\n{first}{to}}}\n\
         chain own {{\ntype nat hook output priority -100; policy accept;\n{own}}}\n}}\n"
        )
    };
    match nft::apply(&rules("fib daddr type local socket wildcard { 0, 1 } accept\n")).await {
        // Not every kernel looks up sockets for its firewall (NFT_SOCKET).
        Err(_) => nft::apply(&rules("")).await,
        done => done,
    }
}

/// Removes the table, if it exists.
pub(in crate::runtime) async fn unpublish(table: &str) -> Result<(), ErrorKind> {
    nft::apply(&format!("table ip {table}\ndelete table ip {table}\n")).await
}
