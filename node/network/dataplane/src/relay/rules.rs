//! The nftables table for the relay's own connections to containers.

use crate::Range;
use crate::firewall::{Table, hook, mark};
use crate::ports::PortTable;

/// The mark of the relay's sockets, and the bit of a connection's mark that follows from it.
pub(crate) const MARK: u32 = 0x0400_0000;

/// Over IPv4 the relay gets the site's address, to which replies return from any site. Over IPv6 its source is not the host's, so
/// a policy rule has to keep the replies here.
pub(crate) fn table(range: Range, ports: &PortTable) -> Table {
    let site = ports.source(range);
    let (six, gateway, is_marked) = (format!("{}/64", range.six), range.gateway(), format!("mark & {MARK} != 0"));
    let body = format!(
        "chain note-connections {{\n{}\nip6 daddr {six} meta {is_marked} ct mark set ct mark | {MARK}\n}}\n\
         chain keep-replies {{\n{}\nip6 saddr {six} ct {is_marked} meta mark set meta mark & {} | {}\n}}\n\
         chain site-as-source {{\n{}\nip saddr {gateway} ip daddr {range} meta {is_marked} snat ip to {site}\n}}\n",
        hook::RELAY_OUTPUT,
        hook::RELAY_REPLIES,
        !mark::REPLY,
        mark::RELAYED,
        hook::PORT_SOURCES,
    );
    Table::new("inet godwit-relay", if ports.rows.is_empty() { String::new() } else { body })
        .optional("clients of published ports over IPv6 do not reach containers at other sites")
}
