//! Shortens the life of conntrack entries of containers' closed TCP connections.
//!
//! A client may use one source port towards two sites' ports. At the container's site both connections then have the same reply
//! tuple, and while the first one's entry exists, NAT gives the second another source port. No other site knows that translation,
//! so the container's next move would reset the connection.

use super::Range;
use super::firewall::{Table, hook};

/// Long enough for a retransmitted FIN. The kernel's default is 120.
const TIME_WAIT_S: u32 = 2;

pub(crate) fn table(range: Range) -> Table {
    let body = format!(
        "ct timeout closed {{ protocol tcp; l3proto ip; policy = {{ time_wait: {TIME_WAIT_S} }}; }}\n\
         chain shorten-time-wait {{\n{}\nct state new ip daddr {range} meta l4proto tcp ct timeout set \"closed\"\n}}\n",
        hook::BEFORE_SOURCE_NAT
    );
    Table::new("ip godwit-time-wait", body).optional("a move may reset a connection that reuses a port")
}
