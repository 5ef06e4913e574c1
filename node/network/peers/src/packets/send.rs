//! Writes a member's [queue](super::queue) of packets to its streams, and opens those again when they end.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_packet::Packet;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, watch};
use tracing::debug;

use super::queue::Queue;
use super::{Lane, WHOLE};
use crate::metrics::{Channel, Metrics};
use crate::opener::Opener;
use crate::stream::{OpenError, PeerStream, Protocol};

/// How long packets wait for a member that takes no stream. After a restart of its daemon they arrive at once, where TCP would
/// retransmit them only after a pause that has doubled several times.
const HOLD: Duration = Duration::from_secs(3);
/// The pause before the streams are opened again.
const OPEN_AGAIN: Duration = Duration::from_millis(20);

/// What the streams of packets to and from one member share.
pub(crate) struct PacketLink {
    queue: Mutex<Queue>,
    /// Signals for each lane that a packet may leave.
    ready: [Notify; 2],
    /// Signals that the streams are to be opened anew.
    reopening: Notify,
    /// The number of the member's last express packet that this site has delivered.
    pub(super) delivered: watch::Sender<u64>,
    metrics: Metrics,
}

impl PacketLink {
    pub(crate) fn new(metrics: Metrics) -> Self {
        let queue = Mutex::new(Queue::new(Instant::now()));
        Self { queue, ready: Default::default(), reopening: Notify::new(), delivered: watch::Sender::new(0), metrics }
    }

    pub(super) fn push(&self, packet: Packet) {
        let lane = self.with_queue(|queue, now| queue.push(packet, now));
        self.ready[lane as usize].notify_one();
    }

    /// Ends the present streams, since the member has a better connection now.
    pub(crate) fn reopen(&self) {
        self.reopening.notify_waiters();
    }

    /// Sends the queue's packets, for ever.
    pub(crate) async fn pump(self: Arc<Self>, opener: Opener) {
        loop {
            self.await_waiting().await;
            tokio::select! {
                biased;
                () = self.reopening.notified() => {}
                ended = self.open_and_send(&opener) => if let Err(error) = ended {
                    debug!(net.peer = %opener.site, %error, "cannot send packets");
                },
            }
            tokio::time::sleep(OPEN_AGAIN).await;
            self.with_queue(|queue, now| {
                queue.forget_sent(now);
                queue.expire(HOLD, now);
            });
        }
    }

    /// Returns when one of the streams ends, or does not open.
    async fn open_and_send(&self, opener: &Opener) -> io::Result<()> {
        opener.note_use();
        let mut express = opener.open(WHOLE).await;
        if matches!(express, Err(OpenError::Unsupported { .. })) {
            let plain = opener.open(Protocol::Packet.into()).await.map_err(io::Error::other)?;
            // A starting site may have begun to serve both versions since its refusal.
            express = opener.open(WHOLE).await;
            if matches!(express, Err(OpenError::Unsupported { .. })) {
                return self.send_plain(plain, opener).await;
            }
        }
        let express = express.map_err(io::Error::other)?;
        let bulk = async {
            let stream = opener.open(WHOLE).await.map_err(io::Error::other)?;
            self.send_lane(Lane::Bulk, stream, opener).await
        };
        tokio::select! {
            biased;
            ended = self.send_lane(Lane::Express, express, opener) => ended,
            ended = bulk => ended,
        }
    }

    async fn send_lane(&self, lane: Lane, stream: PeerStream, opener: &Opener) -> io::Result<()> {
        let (read, write) = tokio::io::split(stream);
        tokio::select! {
            biased;
            ended = self.read_acknowledgements(lane, read) => ended,
            ended = self.write_lane(lane, write, opener) => ended,
        }
    }

    async fn read_acknowledgements(&self, lane: Lane, mut read: ReadHalf<PeerStream>) -> io::Result<()> {
        loop {
            let count = read.read_u32().await? as usize;
            if !self.with_queue(|queue, now| queue.acknowledge(lane, count, now)) {
                return Err(io::Error::other("the peer acknowledges packets that were not sent"));
            }
            self.ready[lane as usize].notify_one();
        }
    }

    async fn write_lane(&self, lane: Lane, mut write: WriteHalf<PeerStream>, opener: &Opener) -> io::Result<()> {
        write.write_u8(lane as u8).await?;
        write.flush().await?;
        loop {
            let packets = self.with_queue(|queue, now| queue.take(lane, now));
            if packets.is_empty() {
                self.ready[lane as usize].notified().await;
                continue;
            }
            let mut frames = Vec::with_capacity(packets.iter().map(|(_, packet)| packet.len() + 32).sum());
            for (mark, packet) in packets {
                append_frame(&mut frames, &mark.to_be_bytes(), packet.with_header());
            }
            self.write(&mut write, &frames, opener).await?;
        }
    }

    /// Sends to a site of 0.4.0.
    async fn send_plain(&self, stream: PeerStream, opener: &Opener) -> io::Result<()> {
        let (mut read, write) = tokio::io::split(stream);
        tokio::select! {
            biased;
            // That site never speaks after its greeting, so this is the stream's end.
            ended = read.read_u8() => ended.map(drop),
            ended = self.write_plain(write, opener) => ended,
        }
    }

    async fn write_plain(&self, mut write: WriteHalf<PeerStream>, opener: &Opener) -> io::Result<()> {
        loop {
            self.await_waiting().await;
            let lanes = self.with_queue(|queue, now| {
                let lanes = [queue.take(Lane::Express, now), queue.take(Lane::Bulk, now)];
                queue.forget_sent(now);
                lanes
            });
            let mut frames = Vec::new();
            for segment in lanes.into_iter().flatten().flat_map(|(_, packet)| packet.segments()) {
                append_frame(&mut frames, &[], &segment);
            }
            self.write(&mut write, &frames, opener).await?;
        }
    }

    async fn write(&self, write: &mut WriteHalf<PeerStream>, frames: &[u8], opener: &Opener) -> io::Result<()> {
        write.write_all(frames).await?;
        opener.note_use();
        self.metrics.send(Channel::Packet, frames.len());
        write.flush().await
    }

    async fn await_waiting(&self) {
        while !self.with_queue(|queue, _| queue.has_waiting()) {
            tokio::select! {
                () = self.ready[0].notified() => {}
                () = self.ready[1].notified() => {}
            }
        }
    }

    /// Uses the queue at the present time, and counts the packets that it drops.
    fn with_queue<T>(&self, action: impl FnOnce(&mut Queue, Instant) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = action(&mut queue, Instant::now());
        (0..queue.take_dropped()).for_each(|_| self.metrics.drop_frame(Channel::Packet));
        result
    }
}

fn append_frame(frames: &mut Vec<u8>, mark: &[u8], packet: &[u8]) {
    let length = u32::try_from(mark.len() + packet.len()).expect("a packet has at most 64 KiB");
    for part in [&length.to_be_bytes()[..], mark, packet] {
        frames.extend_from_slice(part);
    }
}
