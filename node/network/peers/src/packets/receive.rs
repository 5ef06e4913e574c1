//! Reads one of a member's streams of packets, checks their virtio headers, and acknowledges them.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use godwit_os::deadline::scaled;
use godwit_packet::{HEADER_BYTES, IP_BYTES_MAX, Packet};
use godwit_protocol::SiteId;
use libp2p::bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use super::{Lane, MARK_BYTES, PacketLink};
use crate::metrics::Channel;
use crate::refusal::{Refusal, Refusals};
use crate::stream::{PeerStream, framing, greet, next_frame};

/// A batch ends with this many packets or bytes, which bounds the time for which it holds a thread.
const BATCH_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Express packets are acknowledged only after this many bytes, so that a request and its answer cause no further datagram.
const EXPRESS_UNACKNOWLEDGED_MAX: usize = 8 << 10;

/// The longest wait of a bulk packet for its flow's express packets, whose stream may have ended.
const ORDER_WAIT: Duration = Duration::from_millis(500);

/// A member's stream of packets.
pub struct IncomingPackets {
    site: SiteId,
    frames: FramedRead<PeerStream, LengthDelimitedCodec>,
    /// `None` for a site of 0.4.0.
    lane: Option<Lane>,
    link: Arc<PacketLink>,
    refusals: Refusals,
    /// The greatest mark of the last batch.
    mark: u64,
    /// The packets and bytes since the last acknowledgement.
    unacknowledged: (u32, usize),
    has_ended: bool,
}

impl IncomingPackets {
    pub(super) async fn accept(
        site: SiteId,
        mut stream: PeerStream,
        has_lanes: bool,
        link: Arc<PacketLink>,
        refusals: Refusals,
    ) -> io::Result<Self> {
        greet(&mut stream).await?;
        let (lane, limit) = if has_lanes {
            let lane = if stream.read_u8().await? == Lane::Express as u8 { Lane::Express } else { Lane::Bulk };
            (Some(lane), MARK_BYTES + HEADER_BYTES + IP_BYTES_MAX)
        } else {
            (None, IP_BYTES_MAX)
        };
        let frames = FramedRead::new(stream, framing(limit));
        Ok(Self { site, frames, lane, link, refusals, mark: 0, unacknowledged: (0, 0), has_ended: false })
    }

    /// The packets that have arrived, at least one, or `None` at the stream's end. Those of the last call now count as delivered.
    pub async fn next_batch(&mut self) -> Option<Vec<Packet>> {
        self.report_delivery().await.ok()?;
        let (mut packets, mut bytes) = (Vec::new(), 0);
        while !self.has_ended && packets.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
            let next = next_frame(&mut self.frames);
            let next = if packets.is_empty() { Some(next.await) } else { next.now_or_never() };
            let Some(frame) = next else { break };
            match frame.and_then(|frame| self.check(frame)) {
                Some(packet) => {
                    bytes += packet.with_header().len();
                    self.unacknowledged.0 = self.unacknowledged.0.saturating_add(1);
                    packets.push(packet);
                }
                None => self.has_ended = true,
            }
        }
        self.unacknowledged.1 = self.unacknowledged.1.saturating_add(bytes);
        self.refusals.metrics().receive(Channel::Packet, bytes);
        if self.lane == Some(Lane::Bulk) {
            await_express(&self.link, self.mark).await;
        }
        (!packets.is_empty()).then_some(packets)
    }

    /// The packet of a frame. Any other frame is counted as a refusal.
    fn check(&mut self, frame: io::Result<BytesMut>) -> Option<Packet> {
        let packet = frame.ok().and_then(|mut frame| {
            if self.lane.is_none() {
                return Some(Packet::from(&frame[..]));
            }
            self.mark = self.mark.max(frame.try_get_u64().ok()?);
            Packet::parse(frame.freeze())
        });
        if packet.is_none() {
            self.refusals.refuse(self.site, Refusal::Malformed);
        }
        packet
    }

    async fn report_delivery(&mut self) -> io::Result<()> {
        let (mark, (count, bytes)) = (std::mem::take(&mut self.mark), self.unacknowledged);
        if self.lane == Some(Lane::Express) {
            // A new stream begins with 0: its sender may have restarted, and numbers its packets anew.
            self.link.delivered.send_replace(mark);
        }
        let is_due = self.lane.is_some_and(|lane| lane == Lane::Bulk || bytes >= EXPRESS_UNACKNOWLEDGED_MAX);
        if is_due && count > 0 {
            self.unacknowledged = (0, 0);
            self.frames.get_mut().write_u32(count).await?;
            self.frames.get_mut().flush().await?;
        }
        Ok(())
    }
}

/// Waits until the express packet with this number is delivered, or is given up.
async fn await_express(link: &PacketLink, number: u64) {
    let mut delivered = link.delivered.subscribe();
    let is_late = timeout(scaled(ORDER_WAIT), delivered.wait_for(|last| *last >= number)).await.is_err();
    if is_late {
        link.delivered.send_replace(number);
    }
}
