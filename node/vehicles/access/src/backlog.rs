//! A queue of packets that wait for an acknowledgement or a route, bounded in bytes and in time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::Bytes;

/// 40 ms at 100 Mbit/s. The oldest packets are dropped first.
const BYTES_MAX: usize = 512 * 1024;

/// The cost of a packet beside its bytes, which bounds the number of small ones.
const OVERHEAD: usize = 128;

/// After this long the sender has retransmitted a packet or no use for it.
const AGE_MAX: Duration = Duration::from_secs(2);

/// Packets in the order of their arrival, each with a label.
#[derive(Debug, Default)]
pub struct Backlog<T = ()> {
    packets: VecDeque<(T, Instant, Bytes)>,
    bytes: usize,
}

impl<T: Copy> Backlog<T> {
    /// Appends a packet.
    pub fn push(&mut self, label: T, packet: Bytes) {
        self.bytes += packet.len() + OVERHEAD;
        self.packets.push_back((label, Instant::now(), packet));
        self.trim();
    }

    /// Removes the packets whose label `is_done`.
    pub fn remove(&mut self, is_done: impl Fn(T) -> bool) {
        self.packets.retain(|(label, _, packet)| {
            let is_done = is_done(*label);
            self.bytes -= if is_done { packet.len() + OVERHEAD } else { 0 };
            !is_done
        });
    }

    /// The packets that have not expired.
    pub fn iter(&mut self) -> impl Iterator<Item = (T, &Bytes)> {
        self.trim();
        self.packets.iter().map(|(label, _, packet)| (*label, packet))
    }

    /// Empties the queue, and returns the packets that have not expired.
    pub fn take(&mut self) -> Vec<Bytes> {
        self.trim();
        self.bytes = 0;
        std::mem::take(&mut self.packets).into_iter().map(|(_, _, packet)| packet).collect()
    }

    /// Drops the packets that have expired or exceed the bound.
    pub fn trim(&mut self) {
        while let Some((_, at, packet)) = self.packets.front()
            && (self.bytes > BYTES_MAX || at.elapsed() > AGE_MAX)
        {
            self.bytes -= packet.len() + OVERHEAD;
            self.packets.pop_front();
        }
    }
}
