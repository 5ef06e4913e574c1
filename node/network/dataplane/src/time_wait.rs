//! Shortens the life of conntrack entries of containers' closed TCP connections.
//!
//! A client may use one source port towards two sites' ports. At the container's site both connections then have the same reply
//! tuple, and while the first one's entry exists, NAT gives the second another source port. No other site knows that translation,
//! so the container's next move would reset the connection.

use super::interface::BRIDGE;
use super::{Range, nft};
use crate::Error;

/// Long enough for a retransmitted FIN. The kernel's default is 120.
const TIME_WAIT_S: u32 = 2;

/// Sets the rule, in place of the previous process's.
pub(super) async fn install(range: Range) -> Result<(), Error> {
    let rules = format!(
        "table ip {BRIDGE} {{ chain time-wait {{ type filter hook postrouting priority filter; }}\n\
         ct timeout closed {{ protocol tcp; l3proto ip; policy = {{ time_wait: {TIME_WAIT_S} }}; }}\n}}\n\
         flush chain ip {BRIDGE} time-wait\n\
         add rule ip {BRIDGE} time-wait ct state new ip daddr {range} meta l4proto tcp ct timeout set \"closed\"\n"
    );
    nft::apply(&rules).await
}
