//! Buffers packets for frozen containers until they can be delivered.
//!
//! A dropped packet stalls its connection for at least 200 ms, until TCP retransmits it; a buffered one only for as long as it waits.
//! The container's address is therefore routed into a TUN device. When the address has a new route, the packets are written back, and
//! the kernel forwards them as if they had just arrived.
//!
//! Invariant: no sender gets an answer. Packets that do not fit are dropped. If this process dies, the device disappears, and the
//! blackhole route behind it applies.

use std::collections::{BTreeMap, VecDeque};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tun_rs::{AsyncDevice, DeviceBuilder};

/// The device.
pub const DEVICE: &str = "godwit-hold";

/// What waits for one container: 30 ms at 1 Gbit/s, or the windows of some sixty connections at rest.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// What each packet costs beside its bytes: else empty ones would take a hundred times their size.
const OVERHEAD: usize = 128;

/// No packet is longer, so none is refused for its length: a refusal is an answer.
const MTU: u16 = 65_535;

/// Packets that wait in the kernel while this process is not scheduled: some milliseconds of full-sized ones at 1 Gbit/s.
const KERNEL_QUEUE: u32 = 4_096;

/// The address by which packets are held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Keyed {
    /// A packet for an address that is not held passes.
    #[default]
    ByDestination,
    /// A packet from an address that is not held passes only if that address was the last to be released.
    BySource,
}

/// A way for copies of held packets to the next site of their container.
#[derive(Clone)]
pub struct PacketSink(Arc<SendPacket>);

type SendPacket = dyn Fn(&[u8]) -> bool + Send + Sync;

impl PacketSink {
    /// `send` must not block, and returns whether it has taken the packet.
    pub fn new(send: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }
}

impl fmt::Debug for PacketSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PacketSink")
    }
}

/// The device, and what came out of it.
pub(crate) struct PacketBuffer {
    device: Arc<AsyncDevice>,
    queues: Arc<Mutex<Queues>>,
    reader: JoinHandle<()>,
}

impl PacketBuffer {
    /// Makes the device, on the current tokio runtime.
    ///
    /// # Errors
    /// Without `/dev/net/tun`, the permission, or if another process has the device.
    pub fn open() -> io::Result<Self> {
        Self::open_as(DEVICE, Keyed::ByDestination)
    }

    /// As [`Self::open`], for another device.
    pub fn open_as(name: &str, keyed: Keyed) -> io::Result<Self> {
        let device = DeviceBuilder::new().name(name).mtu(MTU).with(|device| {
            device.tx_queue_len(KERNEL_QUEUE);
        });
        let device = Arc::new(device.build_async()?);
        let queues = Arc::new(Mutex::new(Queues { keyed, ..Queues::default() }));
        let reader = tokio::spawn(read(Arc::clone(&device), Arc::clone(&queues)));
        Ok(Self { device, queues, reader })
    }

    /// The device's index.
    ///
    /// # Errors
    /// If it is gone.
    pub fn index(&self) -> io::Result<u32> {
        self.device.if_index()
    }

    /// Keeps packets for this address from now on.
    pub fn hold(&self, address: Ipv4Addr) {
        self.queues.lock().hold(address);
    }

    /// The addresses with a packet that asks for an answer, and the signal of the next such address.
    pub fn awaited(&self) -> (Vec<Ipv4Addr>, Arc<Notify>) {
        let queues = self.queues.lock();
        let awaited = queues.waiting.iter().filter(|(_, queue)| queue.is_awaited).map(|(address, _)| *address);
        (awaited.collect(), Arc::clone(&queues.awaited))
    }

    /// Sends a copy of each packet that is held for this address, now and until its release.
    pub fn send_ahead(&self, address: Ipv4Addr, sink: PacketSink) {
        self.queues.lock().waiting.entry(address).and_modify(|queue| queue.send_ahead(sink));
    }

    /// Drops the packets that were sent ahead, because their container has left.
    pub fn drop_sent(&self, address: Ipv4Addr) {
        self.queues.lock().waiting.entry(address).and_modify(|queue| (queue.sent, queue.sink) = Default::default());
    }

    /// Drops the packets that wait for this address, and goes on holding.
    pub fn discard(&self, address: Ipv4Addr) {
        let mut queues = self.queues.lock();
        queues.waiting.entry(address).and_modify(|queue| *queue = Queue::default());
    }

    /// Gives packets for this address back to the kernel, which knows another way for them by now; how many, and how many
    /// did not fit.
    pub async fn release(&self, address: Ipv4Addr) -> (usize, u64) {
        let queue = self.queues.lock().release(address);
        let packets = queue.sent.len() + queue.packets.len();
        for packet in queue.sent.into_iter().chain(queue.packets) {
            give_back(&self.device, &packet).await;
        }
        (packets, queue.dropped)
    }
}

impl fmt::Debug for PacketBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hold").field("queues", &self.queues).finish_non_exhaustive()
    }
}

impl Drop for PacketBuffer {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

async fn read(device: Arc<AsyncDevice>, queues: Arc<Mutex<Queues>>) {
    let mut buffer = vec![0; usize::from(MTU)];
    loop {
        let packet = match device.recv(&mut buffer).await {
            Ok(length) => buffer.get(..length).unwrap_or_default(),
            Err(error) => {
                tracing::error!(%error, "cannot read {DEVICE}: packets for frozen containers are dropped");
                return;
            }
        };
        let passes = queues.lock().arrive(packet);
        if passes {
            give_back(&device, packet).await;
        }
    }
}

async fn give_back(device: &AsyncDevice, packet: &[u8]) {
    if let Err(error) = device.send(packet).await {
        // As any packet may be lost.
        tracing::debug!(%error, "cannot reinject a held packet");
    }
}

/// What waits, by the address that it is for.
#[derive(Debug, Default)]
struct Queues {
    waiting: BTreeMap<Ipv4Addr, Queue>,
    keyed: Keyed,
    released: Option<Ipv4Addr>,
    awaited: Arc<Notify>,
}

/// What waits for one address.
#[derive(Debug, Default)]
struct Queue {
    packets: VecDeque<Vec<u8>>,
    /// Further packets, which `sink` has taken. They are needed if the container stays.
    sent: VecDeque<Vec<u8>>,
    sink: Option<PacketSink>,
    bytes: usize,
    dropped: u64,
    is_awaited: bool,
}

impl Queues {
    /// Keeps what is kept for it already.
    fn hold(&mut self, address: Ipv4Addr) {
        self.waiting.entry(address).or_default();
    }

    /// Whether the packet goes back at once: it was on its way through the device when its address got another way.
    fn arrive(&mut self, packet: &[u8]) -> bool {
        let Some(address) = key(packet, self.keyed) else { return false };
        let address = super::lan::mesh_address_of(address).unwrap_or(address);
        match self.waiting.get_mut(&address) {
            Some(queue) => {
                queue.push(packet);
                if !is_refusal(packet) && !std::mem::replace(&mut queue.is_awaited, true) {
                    self.awaited.notify_one();
                }
                false
            }
            None => self.keyed == Keyed::ByDestination || self.released == Some(address),
        }
    }

    fn release(&mut self, address: Ipv4Addr) -> Queue {
        self.released = Some(address);
        self.waiting.remove(&address).unwrap_or_default()
    }
}

impl Queue {
    fn push(&mut self, packet: &[u8]) {
        let (bytes, is_sent) = (packet.len() + OVERHEAD, self.sink.as_ref().is_some_and(|sink| sink.0(packet)));
        if self.bytes + bytes > BYTES_MAX {
            self.dropped += 1;
            return;
        }
        self.bytes += bytes;
        if is_sent { &mut self.sent } else { &mut self.packets }.push_back(packet.to_vec());
    }

    fn send_ahead(&mut self, sink: PacketSink) {
        let (sent, rest): (VecDeque<_>, _) = self.packets.drain(..).partition(|packet| sink.0(packet));
        self.sent.extend(sent);
        (self.packets, self.sink) = (rest, Some(sink));
    }
}

/// Whether a packet is a TCP reset or says that a destination is unreachable. Nobody waits for an answer to those.
fn is_refusal(packet: &[u8]) -> bool {
    let (protocol, payload) = match packet.first() {
        Some(first) if first >> 4 == 4 => (packet.get(9), packet.get(usize::from(first & 15) * 4..)),
        _ => (packet.get(6), packet.get(40..)),
    };
    match (protocol, payload.unwrap_or_default()) {
        (Some(6), tcp) => tcp.get(13).is_some_and(|flags| flags & 4 != 0),
        (Some(1), [3, ..]) | (Some(58), [1, ..]) => true,
        _ => false,
    }
}

/// Which container a packet is for or from, by its IPv4 address; its [other one](crate::Range::to_ipv6) ends in that (RFC 791, section 3.1; RFC
/// 8200, section 3).
fn key(packet: &[u8], keyed: Keyed) -> Option<Ipv4Addr> {
    let at = match (packet.first()? >> 4, keyed) {
        (4, Keyed::BySource) => 12,
        (4, Keyed::ByDestination) => 16,
        (6, Keyed::BySource) => 20,
        (6, Keyed::ByDestination) => 36,
        _ => return None,
    };
    Some(Ipv4Addr::from(*packet.get(at..)?.first_chunk::<4>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HELD: Ipv4Addr = Ipv4Addr::new(10, 50, 0, 2);

    fn packet(to: Ipv4Addr, number: u8, length: usize) -> Vec<u8> {
        let mut packet = vec![number; length];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&to.octets());
        packet
    }

    #[test]
    fn what_is_held_comes_out_once_in_its_order() {
        let mut queues = Queues::default();
        queues.hold(HELD);
        for number in 0..5 {
            assert!(!queues.arrive(&packet(HELD, number, 40)));
        }
        queues.hold(HELD);
        let queue = queues.release(HELD);
        let numbers: Vec<u8> = queue.packets.iter().map(|packet| packet[1]).collect();
        assert_eq!((numbers, queue.dropped), (vec![0, 1, 2, 3, 4], 0));
        assert!(queues.release(HELD).packets.is_empty());
    }

    #[test]
    fn each_packet_is_sent_ahead_once_and_kept_for_an_abort() {
        let (mut queue, (sender, sent)) = (Queue::default(), std::sync::mpsc::channel());
        let sink = PacketSink::new(move |packet| packet[1] != 1 && sender.send(packet[1]).is_ok());
        for number in 0..3 {
            queue.push(&packet(HELD, number, 40));
            queue.send_ahead(sink.clone());
        }
        assert_eq!((Vec::from_iter(sent.try_iter()), queue.sent.len(), queue.packets.len()), (vec![0, 2], 2, 1));
    }

    #[test]
    fn what_comes_late_or_is_for_others_passes_and_what_is_no_packet_does_not() {
        let mut queues = Queues::default();
        queues.hold(HELD);
        assert!(queues.arrive(&packet(Ipv4Addr::new(10, 50, 0, 3), 0, 40)));
        queues.release(HELD);
        assert!(queues.arrive(&packet(HELD, 0, 40)));
        for short in 0..20 {
            assert!(!queues.arrive(&packet(HELD, 0, 20)[..short]));
        }
        let version_5 = [&[0x50][..], &[0; 39]].concat();
        assert!(!queues.arrive(&version_5));
    }

    #[test]
    fn a_container_waits_for_what_comes_to_either_of_its_addresses() {
        let mut queues = Queues::default();
        queues.hold(HELD);
        let version_6 = [&[0x60][..], &[0; 35], &HELD.octets()].concat();
        assert!(!queues.arrive(&version_6) && !queues.arrive(&packet(HELD, 0, 40)));
        assert_eq!(queues.release(HELD).packets.len(), 2);
    }

    #[test]
    fn what_waits_is_bounded_however_small_the_packets() {
        for length in [20, 1_500, usize::from(MTU)] {
            let mut queues = Queues::default();
            queues.hold(HELD);
            let many = BYTES_MAX / length + 1;
            for _ in 0..many {
                queues.arrive(&packet(HELD, 0, length));
            }
            let queue = queues.release(HELD);
            assert!(queue.bytes <= BYTES_MAX && queue.dropped > 0, "{length}");
            assert_eq!(queue.packets.len() as u64 + queue.dropped, many as u64);
        }
    }
}
