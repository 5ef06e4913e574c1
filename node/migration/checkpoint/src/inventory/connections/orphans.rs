//! Carries connections that their program has closed, and whose data or FIN is not acknowledged yet.
//!
//! No call reads an orphan's send queue, so forged acknowledgements make it send everything. It is rebuilt with `TCP_REPAIR`, and
//! closed again.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use rustix::net::{Shutdown, shutdown};

use super::diag::{self, FIN_WAIT1, Listed};
use super::wire::{ACK, FIN, Flow, Position, Progress, Segment, TCP, Wire, span};
use super::{Connection, Losses, repair};
use crate::criu::timestamp::an_hour_later;

/// Data in flight comes again only with the retransmission timer, which is 200 ms more than a round trip.
const RETRANSMISSION: Duration = Duration::from_millis(1500);

/// The further wait for an orphan that is partly read, and would lose that part.
const LAST_RETRANSMISSION: Duration = Duration::from_secs(15);

/// How often an orphan is probed whose timers send data between the probe and the listing.
const PROBES: usize = 3;

/// An orphan whose send queue is being read.
struct Drain {
    listed: Listed,
    position: Position,
    snd_una: u32,
    data: Vec<u8>,
    /// Segments behind a gap, by their offset.
    ahead: BTreeMap<u32, Vec<u8>>,
}

/// Reads and rebuilds the orphans.
pub fn take(wire: &Wire, orphans: &[Listed], losses: &mut Losses) -> io::Result<Vec<Connection>> {
    let closed = |flow: Flow, why: &str| format!("has closed a connection to {} with data unsent ({why})", flow.peer);
    let (drains, silent) = locate(wire, orphans.to_vec())?;
    silent.iter().for_each(|one| losses.left(closed(one.flow, "it does not answer")));
    let (mut open, complete): (BTreeMap<_, _>, _) = drains.into_iter().partition(|(_, drain)| !drain.is_complete());
    let mut taken: Vec<Connection> = complete.into_values().map(Drain::into_connection).collect();
    if open.is_empty() {
        return Ok(taken);
    }
    open.values().try_for_each(|drain| drain.start(wire))?;
    // Its probes must not consume the captured data.
    let aside = Wire::open()?;
    let mut receive = |open: &mut BTreeMap<Flow, Drain>, flow, segment: Segment<'_>| {
        let Some(drain) = open.get_mut(&flow) else { return Ok(Progress::None) };
        let progress = drain.receive(wire, segment)?;
        if drain.is_complete()
            && let Some(drain) = open.remove(&flow)
        {
            match drain.replace(&aside) {
                Ok(orphan) => taken.push(orphan),
                Err(error) => losses.damaged(closed(flow, &error.to_string())),
            }
        }
        Ok(if open.is_empty() { Progress::Done } else { progress })
    };
    wire.capture(RETRANSMISSION, |flow, segment| receive(&mut open, flow, segment))?;
    if open.values().any(Drain::has_begun) {
        wire.capture(LAST_RETRANSMISSION, |flow, segment| receive(&mut open, flow, segment))?;
    }
    for (flow, drain) in open {
        let lose = if drain.has_begun() { Losses::damaged } else { Losses::left };
        lose(losses, closed(flow, "it does not retransmit"));
    }
    Ok(taken)
}

/// Finds the orphans' sequence numbers. Also returns the orphans for which that fails.
fn locate(wire: &Wire, mut open: Vec<Listed>) -> io::Result<(BTreeMap<Flow, Drain>, Vec<Listed>)> {
    let mut drains = BTreeMap::new();
    for _ in 0..PROBES {
        if open.is_empty() {
            break;
        }
        let (positions, mut now) = (wire.probe(open.iter().map(|one| (one.flow, ACK)))?, diag::by_flow()?);
        for before in std::mem::take(&mut open) {
            let Some(listed) = now.remove(&before.flow) else { continue };
            let is_steady = (listed.bytes(), listed.in_flight()) == (before.bytes(), before.in_flight());
            match positions.get(&listed.flow).filter(|_| is_steady) {
                Some(position) => drains.extend([(listed.flow, Drain::new(listed, *position))]),
                None => open.push(listed),
            }
        }
    }
    Ok((drains, open))
}

impl Drain {
    fn new(listed: Listed, position: Position) -> Self {
        // Inverts the kernel's `tcp_acceptable_seq`.
        let (parameters, in_flight) = (listed.info.parameters(), listed.in_flight());
        let has_shrunk = in_flight.saturating_sub(parameters.snd_wnd) >= 1 << parameters.own_scale;
        let snd_una = position.seq.wrapping_sub(if has_shrunk { parameters.snd_wnd } else { in_flight });
        Self { listed, position, snd_una, data: Vec::new(), ahead: BTreeMap::new() }
    }

    fn has_begun(&self) -> bool {
        !self.data.is_empty() || !self.ahead.is_empty()
    }

    /// Whether only the FIN is left.
    fn is_complete(&self) -> bool {
        span(&self.data) + 1 >= self.listed.unacknowledged
    }

    /// Opens the window. Each ICMP error undoes one doubling of the retransmission timeout (RFC 6069).
    fn start(&self, wire: &Wire) -> io::Result<()> {
        self.acknowledge(wire)?;
        (0..self.listed.info.backoff()).try_for_each(|_| wire.unreachable(self.listed.flow, TCP, self.snd_una, 0))
    }

    fn receive(&mut self, wire: &Wire, segment: Segment<'_>) -> io::Result<Progress> {
        let (offset, before) = (segment.seq.wrapping_sub(self.snd_una), self.data.len());
        self.position.timestamp = segment.timestamp().or(self.position.timestamp);
        if !segment.data.is_empty() && offset < self.listed.unacknowledged {
            self.ahead.insert(offset, segment.data.to_vec());
        }
        while let Some(next) = self.ahead.first_entry().filter(|next| *next.key() <= span(&self.data)) {
            let (offset, data) = next.remove_entry();
            self.data.extend(data.get(self.data.len() - offset as usize..).unwrap_or_default());
        }
        // Also answers window probes: a peer inside the container closes the window again.
        if !self.is_complete() && (!segment.data.is_empty() || offset.wrapping_add(1) == span(&self.data)) {
            self.acknowledge(wire)?;
        }
        Ok(if self.data.len() > before { Progress::Some } else { Progress::None })
    }

    fn acknowledge(&self, wire: &Wire) -> io::Result<()> {
        let (seq, ack) = (self.position.rcv_nxt, self.snd_una.wrapping_add(span(&self.data)));
        // A SACK block has the gap before it retransmitted at once.
        let block = self.ahead.last_key_value().map(|(offset, data)| {
            let [left, right] = [*offset, offset + span(data)].map(|at| self.snd_una.wrapping_add(at).to_be_bytes());
            [[1, 1, 5, 10], left, right].concat()
        });
        let options = &block.unwrap_or_default();
        wire.send(self.listed.flow, Segment { seq, ack, flags: ACK, window: u16::MAX, options, ..Segment::default() })
    }

    /// Replaces the drained socket by one with the whole queue.
    fn replace(self, wire: &Wire) -> io::Result<Connection> {
        let (flow, clock) = (self.listed.flow, self.position.timestamp);
        let mut in_flight = self.listed.in_flight();
        if wire.is_own(flow.peer) {
            // A peer inside the container has seen the drain, and may have kept some of it.
            let peer = wire.probe([(flow.reversed(), ACK)].into_iter()).unwrap_or_default().into_values().next();
            in_flight = in_flight.max(peer.map_or(u32::MAX, |peer| peer.rcv_nxt.wrapping_sub(self.snd_una)));
        }
        wire.send(flow, Segment::reset(self.position.rcv_nxt))?;
        let orphan = self.into_connection();
        // The clock stays behind the target's. Its lowest bit is the unit.
        let timestamp = clock.zip(orphan.timestamp).map(|(now, later)| (now.wrapping_add(1000) & !1) | (later & 1));
        let copy = Connection { in_flight, timestamp, ..orphan.clone() };
        repair::until(|| match rebuild(wire, &copy) {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
            rebuilt => rebuilt.map(|()| true),
        })?;
        Ok(orphan)
    }

    fn into_connection(self) -> Connection {
        let Self { listed, position, snd_una, data, .. } = self;
        let has_peer_fin = listed.state != FIN_WAIT1;
        Connection {
            snd_una,
            unread: position.rcv_nxt.wrapping_sub(has_peer_fin.into()),
            parameters: listed.info.parameters(),
            data,
            in_flight: listed.in_flight(),
            timestamp: position.timestamp.map(|now| an_hour_later(now, listed.info.head()).unwrap_or(now | 1)),
            has_peer_fin,
            ..Connection::of(listed.flow)
        }
    }
}

pub fn rebuild(wire: &Wire, orphan: &Connection) -> io::Result<()> {
    let Connection { snd_una, unread, parameters, ref data, in_flight, .. } = *orphan;
    let flow = orphan.flow()?;
    // Without a measured round trip, data in flight would be retransmitted only after 3 s. So one earlier byte is sent,
    // as in a keep-alive, and acknowledged.
    let measures = in_flight > 0 && !wire.is_own(flow.peer);
    let socket = repair::established(flow, snd_una.wrapping_sub(measures.into()), unread, parameters.mss)?;
    // By their kinds in a TCP header.
    let options = [
        Some([2, parameters.mss]),
        parameters.peer_scale.map(|scale| [3, scale | parameters.own_scale << 16]),
        parameters.has_sack.then_some([4, 0]),
        orphan.timestamp.map(|_| [8, 0]),
    ];
    repair::set(&socket, libc::TCP_REPAIR_OPTIONS, &options.into_iter().flatten().flatten().collect::<Vec<_>>())?;
    orphan.timestamp.map_or(Ok(()), |clock| repair::set(&socket, libc::TCP_TIMESTAMP, &[clock]))?;
    let (window, usual) = (parameters.snd_wnd.max(measures.into()), u32::from(u16::MAX));
    repair::set(&socket, libc::TCP_REPAIR_WINDOW, &[unread, window, window.max(usual), usual, unread])?;
    repair::set(&socket, libc::TCP_NOTSENT_LOWAT, &[u32::MAX / 2])?;
    repair::set_number(&socket, libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, span(data).saturating_mul(4).max(usual))?;

    let answer = Segment { seq: unread, ack: snd_una, flags: ACK, window: parameters.window(), ..Segment::default() };
    if measures {
        // Unlike BBR, Reno does not size its window by that round trip.
        rustix::net::sockopt::set_tcp_congestion(&socket, "reno")?;
        repair::switch(&socket, false)?;
        repair::append(&socket, &[0])?;
        wire.send(flow, answer)?;
        repair::switch(&socket, true)?;
        repair::select(&socket, repair::Queue::Send)?;
    }
    let (sent, unsent) = data.split_at(data.len().min(in_flight as usize));
    repair::append(&socket, sent)?;
    if in_flight > span(data) {
        shutdown(&socket, Shutdown::Write)?;
    }
    repair::switch(&socket, false)?;
    // Or it would keep a restarted server from its port.
    repair::set_number(&socket, libc::SOL_SOCKET, libc::SO_REUSEADDR, 1)?;
    if orphan.has_peer_fin {
        wire.send(flow, Segment { flags: FIN | ACK, ..answer })?;
    }
    repair::append(&socket, unsent)
}
