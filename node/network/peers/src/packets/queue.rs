//! The packets for one member: which lane each takes, when it may leave, and when it is dropped.
//!
//! The bulk lane has a window, so that the connection holds little more than the path does. What waits behind the window is dropped
//! in the manner of CoDel (RFC 8289), which slows the containers' TCP before the queue grows long.
//!
//! Invariant: reads no clock.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use godwit_packet::Packet;
use quinn::congestion::Controller;

use super::Lane;
use crate::quic::DelayBased;

/// The most undelivered bytes of the express lane.
const EXPRESS_BYTES_MAX: usize = 128 << 10;
/// A flow may take one in this many of the express lane's free bytes, so the flows that send most leave that lane first.
const EXPRESS_SHARE: usize = 4;
/// The smallest window of the bulk lane, and the most bytes that leave it at once: two of the largest packets.
const BULK_BYTES_MIN: usize = 128 << 10;
/// The most bytes that wait in a lane: what has been held for a container that has just moved.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// And the most packets, however small they are.
const WAITING_MAX: usize = 16 * 1024;

/// Drops begin when all packets of a whole [`INTERVAL`] have waited longer than this.
const TARGET: Duration = Duration::from_millis(20);
const INTERVAL: Duration = Duration::from_millis(100);
/// Once drops have begun, every packet that has waited this long is dropped: its sender does not slow down.
const WAIT_MAX: Duration = Duration::from_millis(500);

pub(super) struct Queue {
    lanes: [Backlog; 2],
    /// The flows with undelivered packets, by their hash.
    flows: HashMap<u64, Flow>,
    hasher: RandomState,
    /// The number of the last express packet.
    numbered: u64,
    window: DelayBased,
    /// The time of the next drop, and the drops so far, while packets wait longer than [`TARGET`].
    dropping: Option<(Instant, u32)>,
    dropped: usize,
}

#[derive(Default)]
struct Flow {
    /// Its undelivered bytes in each lane.
    bytes: [usize; 2],
    /// The number of its last express packet.
    last_express: u64,
}

/// A lane's undelivered packets.
#[derive(Default)]
struct Backlog {
    /// Each with its number, which only express packets use.
    waiting: VecDeque<(Ticket, u64, Packet)>,
    waiting_bytes: usize,
    sent: VecDeque<Ticket>,
    sent_bytes: usize,
}

#[derive(Clone, Copy)]
struct Ticket {
    flow: u64,
    bytes: usize,
    /// When the packet began to wait, or was sent.
    since: Instant,
}

impl Queue {
    pub fn new(now: Instant) -> Self {
        let (lanes, flows, hasher) = Default::default();
        Self { lanes, flows, hasher, numbered: 0, window: DelayBased::stacked(now), dropping: None, dropped: 0 }
    }

    pub fn has_waiting(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.waiting.is_empty())
    }

    /// The number of packets that were dropped since the last call.
    pub fn take_dropped(&mut self) -> usize {
        std::mem::take(&mut self.dropped)
    }

    /// Adds a packet, and returns its lane. The oldest packets of a full lane give way.
    pub fn push(&mut self, packet: Packet, now: Instant) -> Lane {
        let ticket =
            Ticket { flow: self.hasher.hash_one(packet.flow()), bytes: packet.with_header().len(), since: now };
        let express = &self.lanes[Lane::Express as usize];
        let share = EXPRESS_BYTES_MAX.saturating_sub(express.waiting_bytes + express.sent_bytes) / EXPRESS_SHARE;
        let flow = self.flows.entry(ticket.flow).or_default();
        let lane = match flow.bytes {
            [express, 0] if express + ticket.bytes <= share => {
                self.numbered += 1;
                flow.last_express = self.numbered;
                Lane::Express
            }
            _ => Lane::Bulk,
        };
        flow.bytes[lane as usize] += ticket.bytes;
        let backlog = &mut self.lanes[lane as usize];
        backlog.waiting.push_back((ticket, self.numbered, packet));
        backlog.waiting_bytes += ticket.bytes;
        self.drop_while(lane, |backlog| {
            backlog.waiting.len() > WAITING_MAX || backlog.waiting_bytes > WAITING_BYTES_MAX
        });
        lane
    }

    /// Takes the packets that may leave now, each with its mark.
    pub fn take(&mut self, lane: Lane, now: Instant) -> Vec<(u64, Packet)> {
        let sent = self.lanes[lane as usize].sent_bytes;
        let limit =
            if lane == Lane::Bulk { self.window().clamp(BULK_BYTES_MIN, sent + BULK_BYTES_MIN) } else { usize::MAX };
        let mut taken = Vec::new();
        while self.lanes[lane as usize].sent_bytes < limit
            && let Some((ticket, number, packet)) = self.lanes[lane as usize].pop_waiting()
        {
            if lane == Lane::Bulk && self.is_to_drop(ticket, now) {
                self.release(lane, ticket);
                self.dropped += 1;
                continue;
            }
            let ahead = || self.flows.get(&ticket.flow).filter(|flow| flow.bytes[Lane::Express as usize] > 0);
            let mark = if lane == Lane::Bulk { ahead().map_or(0, |flow| flow.last_express) } else { number };
            taken.push((mark, packet));
            let backlog = &mut self.lanes[lane as usize];
            backlog.sent.push_back(Ticket { since: now, ..ticket });
            backlog.sent_bytes += ticket.bytes;
        }
        taken
    }

    /// Records that the next `count` sent packets of a lane were delivered. Returns false if that is none, or more than were sent.
    pub fn acknowledge(&mut self, lane: Lane, count: usize, now: Instant) -> bool {
        let backlog = &self.lanes[lane as usize];
        let Some(last) = count.checked_sub(1).and_then(|last| backlog.sent.get(last)).copied() else { return false };
        let is_app_limited = 2 * backlog.sent_bytes < self.window();
        let bytes = self.release_sent(lane, count);
        if lane == Lane::Bulk {
            self.window.acknowledged(now, last.since, bytes as u64, is_app_limited);
        }
        true
    }

    /// Forgets the sent packets, for which no acknowledgement will come, and the path that they took.
    pub fn forget_sent(&mut self, now: Instant) {
        for lane in [Lane::Express, Lane::Bulk] {
            self.release_sent(lane, usize::MAX);
        }
        self.window = DelayBased::stacked(now);
    }

    /// Drops the packets that have waited for longer than `age`.
    pub fn expire(&mut self, age: Duration, now: Instant) {
        let is_old = |ticket: &Ticket| now.saturating_duration_since(ticket.since) > age;
        for lane in [Lane::Express, Lane::Bulk] {
            self.drop_while(lane, |backlog| backlog.waiting.front().is_some_and(|(ticket, ..)| is_old(ticket)));
        }
    }

    fn window(&self) -> usize {
        usize::try_from(self.window.window()).unwrap_or(usize::MAX)
    }

    /// Whether to drop the bulk packet that has just left the queue. The drops come ever faster while the queue stays long.
    fn is_to_drop(&mut self, ticket: Ticket, now: Instant) -> bool {
        let waited = now.saturating_duration_since(ticket.since);
        if waited < TARGET || self.lanes[Lane::Bulk as usize].waiting.is_empty() {
            self.dropping = None;
            return false;
        }
        let (due, drops) = self.dropping.get_or_insert((now + INTERVAL, 0));
        if now < *due {
            return *drops > 0 && waited > WAIT_MAX;
        }
        *drops = drops.saturating_add(1);
        *due = now + INTERVAL / drops.isqrt();
        true
    }

    fn drop_while(&mut self, lane: Lane, is_due: impl Fn(&Backlog) -> bool) {
        while is_due(&self.lanes[lane as usize])
            && let Some((ticket, ..)) = self.lanes[lane as usize].pop_waiting()
        {
            self.release(lane, ticket);
            self.dropped += 1;
        }
    }

    /// Releases the first `count` sent packets, and returns their bytes.
    fn release_sent(&mut self, lane: Lane, count: usize) -> usize {
        let mut bytes = 0;
        for _ in 0..count {
            let Some(ticket) = self.lanes[lane as usize].sent.pop_front() else { break };
            self.release(lane, ticket);
            bytes += ticket.bytes;
        }
        self.lanes[lane as usize].sent_bytes -= bytes;
        bytes
    }

    /// Takes a packet that is delivered or lost off its flow's account.
    fn release(&mut self, lane: Lane, ticket: Ticket) {
        if let Entry::Occupied(mut flow) = self.flows.entry(ticket.flow) {
            flow.get_mut().bytes[lane as usize] -= ticket.bytes;
            if flow.get().bytes == [0; 2] {
                flow.remove();
            }
        }
    }
}

impl Backlog {
    fn pop_waiting(&mut self) -> Option<(Ticket, u64, Packet)> {
        self.waiting.pop_front().inspect(|(ticket, ..)| self.waiting_bytes -= ticket.bytes)
    }
}

#[cfg(test)]
mod tests {
    use godwit_packet::testing::tcp;

    use super::*;

    const LARGE: &[u8] = &[0; 60_000];

    #[test]
    fn a_flow_takes_the_bulk_lane_behind_its_express_packets_and_returns_when_all_is_delivered() {
        let (now, small) = (Instant::now(), tcp(1, b"small"));
        let mut queue = Queue::new(now);
        let lanes = [small.clone(), tcp(1, LARGE), small.clone(), tcp(2, b"other")].map(|it| queue.push(it, now));
        assert_eq!(lanes, [Lane::Express, Lane::Bulk, Lane::Bulk, Lane::Express]);
        let mut marks = |lane| queue.take(lane, now).iter().map(|(mark, _)| *mark).collect::<Vec<_>>();
        assert_eq!([marks(Lane::Express), marks(Lane::Bulk)], [[1, 2], [1, 1]]);
        assert!(!queue.acknowledge(Lane::Bulk, 3, now) && queue.acknowledge(Lane::Bulk, 2, now));
        assert_eq!(queue.push(small, now), Lane::Express);
    }

    #[test]
    fn a_small_flow_finds_room_in_the_express_lane_beside_many_that_send_more() {
        let now = Instant::now();
        let mut queue = Queue::new(now);
        for port in (0..100).cycle().take(2000) {
            queue.push(tcp(port, &[0; 1400]), now);
        }
        assert_eq!(queue.push(tcp(100, &[0; 200]), now), Lane::Express);
    }

    #[test]
    fn waiting_packets_are_bounded_in_bytes_and_in_age() {
        let now = Instant::now();
        let mut queue = Queue::new(now);
        for _ in 0..100 {
            queue.push(tcp(1, LARGE), now);
        }
        assert_eq!(queue.take_dropped(), 100 - WAITING_BYTES_MAX / tcp(1, LARGE).with_header().len());
        queue.expire(INTERVAL, now + WAIT_MAX);
        assert!(!queue.has_waiting() && queue.flows.is_empty());
    }

    /// Sends for 30 s of virtual time over a path of 20 Mbit/s and 40 ms. `sends` is given the sender's undelivered packets and the
    /// new drops. Returns the share of the path that the last half has used, and its longest delay.
    fn run(mut sends: impl FnMut(usize, usize) -> bool) -> (f64, Duration) {
        let (start, slot) = (Instant::now(), Duration::from_micros(420));
        let (mut queue, mut path, mut free_at) = (Queue::new(start), VecDeque::new(), start);
        let (mut undelivered, mut delivered, mut longest) = (1, 0_u32, Duration::ZERO);
        // The flow is in the bulk lane from its first packet on.
        queue.push(tcp(1, LARGE), start);
        queue.take(Lane::Bulk, start);
        path.push_back((start + Duration::from_millis(40), 0));
        for ms in 0..30_000_u32 {
            let now = start + Duration::from_millis(ms.into());
            let mut dropped = queue.take_dropped();
            undelivered -= dropped;
            for _ in 0..5 {
                if sends(undelivered, std::mem::take(&mut dropped)) {
                    queue.push(tcp(1, &[&ms.to_be_bytes()[..], &[0; 996]].concat()), now);
                    undelivered += 1;
                }
            }
            for (_, packet) in queue.take(Lane::Bulk, now) {
                free_at = free_at.max(now) + slot;
                let pushed = u32::from_be_bytes(packet[40..44].try_into().unwrap());
                path.push_back((free_at + Duration::from_millis(40), pushed));
            }
            while let Some((_, pushed)) = path.front().copied().filter(|(known, _)| *known <= now) {
                path.pop_front();
                assert!(queue.acknowledge(Lane::Bulk, 1, now));
                undelivered -= 1;
                if ms >= 15_000 {
                    delivered += 1;
                    longest = longest.max(Duration::from_millis((ms - pushed).into()));
                }
            }
        }
        ((slot * delivered).as_secs_f64() / 15.0, longest)
    }

    #[test]
    fn a_sender_that_slows_down_at_a_loss_fills_the_path_and_waits_little() {
        let mut window = 100.0_f64;
        let (share, longest) = run(|undelivered, dropped| {
            window = if dropped > 0 { (window * 0.7).max(10.0) } else { window + 0.01 };
            (undelivered as f64) < window
        });
        assert!(share > 0.8 && longest < Duration::from_millis(300), "{share} {longest:?}");
    }

    #[test]
    fn a_flood_builds_no_queue_of_seconds() {
        let (share, longest) = run(|_, _| true);
        assert!(share > 0.9 && longest < Duration::from_millis(800), "{share} {longest:?}");
    }
}
