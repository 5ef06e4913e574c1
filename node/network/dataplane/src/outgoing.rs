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

use super::firewall::{Family, Firewall, Table, hook};
use super::interface::BRIDGE;
use super::mute::element_commands;
use super::packet_buffer::{Keyed, PacketBuffer};
use super::{Range, accept_any_source};
use crate::Error;

/// The device.
pub const DEVICE: &str = "godwit-out";

const SECTION: &str = "godwit-arrivals";

/// The device, and the addresses whose packets the rules divert.
#[derive(Debug)]
pub(super) struct OutgoingHold {
    buffer: PacketBuffer,
    firewall: Firewall,
    arriving: BTreeSet<Ipv4Addr>,
}

/// The table of one address family. Its set keeps the elements of the previous process, whose arrivals must stay silent.
pub(crate) fn table(range: Range, family: &Family, arriving: &BTreeSet<Ipv4Addr>) -> Table {
    let (Family { ip, address, .. }, header) = (family, hook::HOLD_OUTGOING);
    let next_hop = family.next_hop();
    let body = format!(
        "set arriving {{ type {address}; flags timeout; }}\nchain hold-outgoing {{\n{header}\n\
         iifname {BRIDGE} {ip} saddr @arriving meta l4proto {{ tcp, udp }} \
         fib saddr . iif oif missing dup to {next_hop} device \"{DEVICE}\" drop\n}}\n"
    );
    let elements = arriving.iter().map(|one| element_commands(range, family, (SECTION, "arriving"), *one, &["add"]));
    Table::new(format!("{ip} {SECTION}"), body)
        .with_elements(elements.collect())
        .optional("the peers of an arriving container may get a retransmission early")
}

impl OutgoingHold {
    /// Creates the device, and replaces the rules of the previous process.
    pub async fn open(handle: &Handle, firewall: &Firewall) -> Result<Self, Error> {
        let failed = |error: std::io::Error| Error::Network(format!("create {DEVICE}: {error}"));
        let buffer = PacketBuffer::open_as(DEVICE, Keyed::BySource).map_err(failed)?;
        accept_any_source(handle, firewall.range(), DEVICE, buffer.index().map_err(failed)?).await?;
        firewall.open(SECTION, |wanted| wanted.arriving = Some(BTreeSet::new())).await?;
        Ok(Self { buffer, firewall: firewall.clone(), arriving: BTreeSet::new() })
    }

    /// Holds a container's packets from now on. Idempotent.
    pub async fn hold(&mut self, address: Ipv4Addr) -> Result<(), Error> {
        if self.arriving.insert(address) {
            self.buffer.hold(address);
            self.change(address, &["add"]).await?;
        }
        Ok(())
    }

    /// Drops the packets that were held so far.
    pub fn forget(&self, address: Ipv4Addr) {
        self.buffer.discard(address);
    }

    /// Reinjects the packets of a container that runs here now. Returns whether they were held, so that [`Self::end`] is due.
    pub async fn release(&mut self, address: Ipv4Addr) -> bool {
        if !self.arriving.remove(&address) {
            return false;
        }
        let (packets, dropped) = self.buffer.release(address).await;
        tracing::debug!(%address, packets, dropped, "network.outgoing_released");
        true
    }

    /// Ends the diversion of a released container's packets.
    pub async fn end(&self, address: Ipv4Addr) -> Result<(), Error> {
        // To delete an element that is absent is an error.
        self.change(address, &["add", "delete"]).await
    }

    async fn change(&self, address: Ipv4Addr, verbs: &[&str]) -> Result<(), Error> {
        self.firewall.note(|wanted| wanted.arriving = Some(self.arriving.clone()));
        let range = self.firewall.range();
        let each = |family: &Family| element_commands(range, family, (SECTION, "arriving"), address, verbs);
        let commands: String = Family::enabled(range).iter().map(each).collect();
        self.firewall.change_elements(SECTION, &commands).await
    }
}
