//! Holds the packets that a restored container sends before it is released.
//!
//! Its kernel retransmits unacknowledged data as soon as the connections are restored, before the receipt is committed. While the
//! route to an arriving container does not lead to the bridge, nft diverts its TCP and UDP packets into a TUN device. They are
//! reinjected when the container runs here, and dropped when it goes on elsewhere.
//!
//! Invariant: if this process dies, the packets are dropped.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use rtnetlink::Handle;

use super::interface::BRIDGE;
use super::packet_buffer::{Keyed, PacketBuffer};
use super::{Range, accept_any_source, ipv6, nft};
use crate::Error;

/// The device.
pub const DEVICE: &str = "godwit-out";

/// The device, and the addresses whose packets the rules divert.
#[derive(Debug)]
pub(super) struct OutgoingHold {
    buffer: PacketBuffer,
    range: Range,
    arriving: BTreeSet<Ipv4Addr>,
}

/// The name of each address family in nft, the type of its addresses, and a next hop on the device.
fn families() -> impl Iterator<Item = [&'static str; 3]> {
    [["ip", "ipv4_addr", "169.254.0.1"]].into_iter().chain(ipv6::is_enabled().then_some([
        "ip6",
        "ipv6_addr",
        "fe80::1",
    ]))
}

impl OutgoingHold {
    /// Creates the device, and replaces the rules of the previous process.
    pub async fn open(handle: &Handle, range: Range) -> Result<Self, Error> {
        let failed = |error: std::io::Error| Error::Network(format!("create {DEVICE}: {error}"));
        let buffer = PacketBuffer::open_as(DEVICE, Keyed::BySource).map_err(failed)?;
        accept_any_source(handle, range, DEVICE, buffer.index().map_err(failed)?).await?;
        // After the FIN/RST filter, and before connections are tracked.
        let rules = families().map(|[ip, kind, next_hop]| {
            format!(
                "table {ip} {BRIDGE} {{\nset arriving {{ type {kind}; }}\n\
                 chain outgoing {{ type filter hook prerouting priority raw + 1; }}\n}}\n\
                 flush chain {ip} {BRIDGE} outgoing\n\
                 add rule {ip} {BRIDGE} outgoing iifname {BRIDGE} {ip} saddr @arriving meta l4proto {{ tcp, udp }} \
                 fib saddr . iif oif missing dup to {next_hop} device \"{DEVICE}\" drop\n"
            )
        });
        nft::apply(&rules.collect::<String>()).await?;
        Ok(Self { buffer, range, arriving: BTreeSet::new() })
    }

    /// Holds a container's packets from now on. Idempotent.
    pub async fn hold(&mut self, address: Ipv4Addr) -> Result<(), Error> {
        if self.arriving.insert(address) {
            self.buffer.hold(address);
            nft::apply(&self.elements(address, &["add"])).await?;
        }
        Ok(())
    }

    /// Drops the packets that were held so far.
    pub fn forget(&self, address: Ipv4Addr) {
        self.buffer.discard(address);
    }

    /// Reinjects the packets of a container that runs here now. Returns the nft commands that end the diversion.
    pub async fn release(&mut self, address: Ipv4Addr) -> Option<String> {
        self.arriving.take(&address)?;
        let (packets, dropped) = self.buffer.release(address).await;
        tracing::debug!(%address, packets, dropped, "network.outgoing_released");
        // To delete an element that is absent is an error.
        Some(self.elements(address, &["add", "delete"]))
    }

    fn elements(&self, address: Ipv4Addr, verbs: &[&str]) -> String {
        let both = families().zip([super::lan::nft_elements(address), self.range.to_ipv6(address).to_string()]);
        let lines = both.flat_map(|([ip, ..], address)| {
            verbs.iter().map(move |verb| format!("{verb} element {ip} {BRIDGE} arriving {{ {address} }}\n"))
        });
        lines.collect()
    }
}
