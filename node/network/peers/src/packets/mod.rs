//! Carries containers' packets to a member, whole, on two streams.
//!
//! ```text
//! sender                                                   receiver
//!   |-- u8 lane: 0 express, 1 bulk ------------------------->|
//!   |-- u32 length, u64 mark, virtio header, IP packet ----->|   for each packet
//!   |<- u32 number of further packets that were delivered ---|
//! ```
//!
//! A stream delivers in order, so a packet waits for all before it, and for their retransmissions. A flow that sends little therefore
//! takes the express lane, and the others share the bulk lane. The connection serves its streams in turn, a datagram each, so
//! neither lane waits for the other or for a transfer. The acknowledgements keep the bulk lane's queue at the [sender](queue), which
//! can drop from it, and out of the connection, which cannot.
//!
//! Invariant: a flow's packets arrive in their order. An express packet's mark is its number. A bulk packet's mark is the number of its
//! flow's last express packet, which the receiver delivers first, or 0. A flow returns to the express lane only when all of its bulk
//! packets are delivered.
//!
//! That is version 2 of the protocol. Version 1, which 0.4.0 speaks, has one stream of plain IP packets behind their lengths.

mod queue;
mod receive;
mod send;
#[cfg(test)]
mod tests;

use std::future::Future;
use std::sync::Arc;

use godwit_packet::Packet;
use godwit_protocol::SiteId;

pub use self::receive::IncomingPackets;
pub(crate) use self::send::PacketLink;
use crate::stream::{Protocol, Versioned, WHOLE_PACKETS};
use crate::{Endpoint, SendError};

const WHOLE: Versioned = Versioned(Protocol::Packet, WHOLE_PACKETS);

/// The bytes of a frame's mark.
const MARK_BYTES: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lane {
    Express = 0,
    Bulk = 1,
}

impl Endpoint {
    /// Puts a container's packet into a member's queue. It may be lost, as packets may.
    ///
    /// # Errors
    /// [`SendError::NotMember`], [`SendError::Closed`].
    pub fn send_packet(&self, to: SiteId, packet: impl Into<Packet>) -> Result<(), SendError> {
        self.0.links.packets(to).map(|link| link.push(packet.into()))
    }

    /// Serves members' streams of packets, each in a task of its own that ends with the network.
    ///
    /// # Panics
    /// If packets are served already.
    pub fn serve_packets<S, F>(&self, serve: S)
    where
        S: Fn(SiteId, IncomingPackets) -> F + Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        // The newer version comes first, so a sender that gets the older one finds that too.
        for (protocol, has_lanes) in [(WHOLE, true), (Protocol::Packet.into(), false)] {
            let (serve, links, refusals) = (serve.clone(), Arc::clone(&self.0.links), self.refusals());
            self.serve_version(protocol, move |site, stream| {
                let (serve, link, refusals) = (serve.clone(), links.packets(site).ok(), refusals.clone());
                async move {
                    let Some(link) = link else { return };
                    let Ok(packets) = IncomingPackets::accept(site, stream, has_lanes, link, refusals).await else {
                        return;
                    };
                    let served = serve(site, packets);
                    served.await;
                }
            });
        }
    }
}
