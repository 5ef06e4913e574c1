//! Carries connections that wait in an accept queue, and open handshakes.
//!
//! They are accepted, and read with `TCP_REPAIR`. Only a handshake puts a connection into the queue, so that is replayed. A SYN
//! that reopens a socket in TIME-WAIT gets an initial sequence number at a fixed distance from that socket's (RFC 1122,
//! 4.2.2.13), which makes the listener choose the number that the client knows.
//!
//! The offset of the timestamp clock cannot be chosen, so a rebuilt connection sends no timestamps.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::{fs, io};

use libc::SOL_SOCKET;
use rustix::net::{Shutdown, SocketFlags, acceptfrom_with, listen, shutdown};

use super::diag::{self, CLOSE, CLOSE_WAIT, Listed, SYN_RECV, TcpInfo};
use super::repair::{self, Queue, number, set_number};
use super::wire::{ACK, FIN, Flow, Position, SYN, Segment, Wire, span};
use super::{Connection, Losses, orphans};

/// The kernel's distance from `SND.NXT` in TIME-WAIT to the next initial sequence number.
const REOPENING: u32 = 65_535 + 2;

/// The last of its three values determines the window scale. Each network namespace has its own.
const RECEIVE_BUFFERS: &str = "/proc/sys/net/ipv4/tcp_rmem";

const SO_BUF_LOCK: libc::c_int = 72;

/// A duplicate of a task's listening socket.
pub struct Listener {
    socket: OwnedFd,
    address: SocketAddr,
}

impl Listener {
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        Ok(Self { address: repair::local_address(&socket)?, socket })
    }

    pub fn port(&self) -> u16 {
        self.address.port()
    }

    pub fn serves(&self, flow: Flow) -> bool {
        let ip = self.address.ip().to_canonical();
        self.port() == flow.local.port() && (ip.is_unspecified() || ip == flow.local.ip())
    }

    /// The length of the accept queue, and its backlog.
    pub fn queue(&self) -> io::Result<(u32, u32)> {
        Ok(TcpInfo::of(&self.socket)?.accept_queue())
    }

    /// Removes the first connection from the queue, unnoticed by its peer.
    fn pop(&self) -> io::Result<Connection> {
        let (socket, peer) = acceptfrom_with(&self.socket, SocketFlags::CLOEXEC)?;
        repair::switch(&socket, true)?;
        set_number(&socket, SOL_SOCKET, libc::SO_OOBINLINE, 1)?;
        let flow = Flow::new(repair::local_address(&socket)?, peer.ok_or(io::ErrorKind::NotConnected)?.try_into()?);
        let (info, data) = (TcpInfo::of(&socket)?, repair::unread(&socket)?);
        let error = number(&socket, SOL_SOCKET, libc::SO_ERROR)?.cast_signed();
        let has_peer_fin = info.state() == CLOSE_WAIT || error == libc::EPIPE;
        let mss = number(&socket, libc::IPPROTO_TCP, libc::TCP_MAXSEG)?;
        Ok(Connection {
            snd_una: repair::sequence(&socket, Queue::Send)?,
            unread: repair::sequence(&socket, Queue::Receive)?.wrapping_sub(span(&data) + u32::from(has_peer_fin)),
            parameters: diag::Parameters { mss, ..info.parameters() },
            data,
            has_peer_fin,
            is_reset: info.state() == CLOSE,
            ..Connection::of(flow)
        })
    }
}

/// Reads and rebuilds the accept queues and the open handshakes.
pub fn take(
    wire: &Wire,
    mut listeners: Vec<Listener>,
    listed: &[Listed],
    losses: &mut Losses,
) -> io::Result<Vec<Connection>> {
    // A wrong acknowledgement would make the listener reset an open handshake.
    let positions = wire.probe(listed.iter().map(|one| (one.flow, if one.state == SYN_RECV { 0 } else { ACK })))?;
    // A socket that ignores forged packets, as with TCP-MD5, could not be rebuilt.
    let silent = listed.iter().filter(|one| one.state != SYN_RECV && !positions.contains_key(&one.flow));
    let filtered: BTreeSet<u16> = silent.map(|one| one.flow.local.port()).collect();
    for port in &filtered {
        losses.left(format!("has not accepted a connection to port {port}, which filters packets"));
    }
    listeners.retain(|listener| !filtered.contains(&listener.port()));
    let mut taken = Vec::new();
    if let Err(error) = pop_all(&listeners, &mut taken) {
        losses.damaged(format!("has unaccepted connections that cannot be read ({error})"));
    }
    for Listed { flow, .. } in
        listed.iter().filter(|one| one.state == SYN_RECV && !filtered.contains(&one.flow.local.port()))
    {
        let opening = format!("has an open handshake with {}", flow.peer);
        match positions.get(flow).map(|at| take_request(wire, &listeners, *flow, *at, &mut taken)) {
            None => losses.left(format!("{opening} (it does not answer)")),
            Some(Err(error)) => losses.damaged(format!("{opening} ({error})")),
            Some(Ok(())) => {}
        }
    }
    let count = taken.len();
    taken.retain(|one| rebuild(wire, &listeners, one).is_ok());
    let missing = missing(&taken)?;
    taken.retain(|one| one.flow().is_ok_and(|flow| !missing.contains(&flow)));
    if taken.len() < count {
        losses.damaged(format!("has {} unaccepted connections that cannot be rebuilt", count - taken.len()));
    }
    Ok(taken)
}

fn pop_all(listeners: &[Listener], taken: &mut Vec<Connection>) -> io::Result<()> {
    for listener in listeners {
        while listener.queue()?.0 > 0 {
            taken.push(listener.pop()?);
        }
    }
    Ok(())
}

/// Completes a handshake, to read its options. The ACK is one ahead, or `TCP_DEFER_ACCEPT` would drop it.
fn take_request(
    wire: &Wire,
    listeners: &[Listener],
    flow: Flow,
    at: Position,
    taken: &mut Vec<Connection>,
) -> io::Result<()> {
    let is_wanted = |one: &Connection| one.flow().is_ok_and(|found| found == flow);
    let before = taken.len();
    wire.send(flow, Segment { seq: at.rcv_nxt.wrapping_add(1), ack: at.seq, flags: ACK, ..Segment::default() })?;
    repair::until(|| {
        pop_all(listeners, taken)?;
        Ok(taken[before..]
            .iter_mut()
            .find(|one| is_wanted(one))
            .map(|one| one.is_request = one.data.is_empty())
            .is_some())
    })
}

/// Replays a connection's handshake, and what followed it.
pub fn rebuild(wire: &Wire, listeners: &[Listener], connection: &Connection) -> io::Result<()> {
    let flow = connection.flow()?;
    let mut room = Room::default();
    room.scale_windows(connection.parameters.own_scale);
    let serving = || listeners.iter().filter(|listener| listener.serves(flow));
    serving().try_for_each(|listener| room.admit(listener))?;
    // The buffer grows after the SYN, where it may determine the window scale. But a client inside the container completes
    // the handshake at once.
    let is_inside = wire.is_own(flow.peer);
    if !is_inside {
        open(wire, flow, connection)?;
    }
    // A segment must fit the window of the smallest receive buffer.
    let mut bytes = 7000;
    for listener in serving() {
        bytes = bytes.min(room.hold(listener, span(&connection.data))? as usize / 8);
    }
    if is_inside {
        open(wire, flow, connection)?;
    }
    if connection.is_request { Ok(()) } else { complete(wire, flow, connection, bytes.max(256)) }
}

/// The rebuilt connections that the kernel does not have with all their data.
pub fn missing(connections: &[Connection]) -> io::Result<BTreeSet<Flow>> {
    let mut missing = BTreeSet::new();
    if connections.is_empty() {
        return Ok(missing);
    }
    let waited = repair::until(|| {
        let present = diag::by_flow()?;
        let unread = |one: &Connection| Some(present.get(&one.flow().ok()?)?.unread);
        let is_short = |one: &&Connection| unread(one) < Some(span(&one.data) + u32::from(one.has_peer_fin));
        let live = connections.iter().filter(|one| !one.is_reset);
        missing = live.filter(is_short).map(Connection::flow).collect::<io::Result<_>>()?;
        Ok(missing.is_empty())
    });
    if missing.is_empty() { waited.map(|()| missing) } else { Ok(missing) }
}

/// Makes the listener answer the connection's SYN as it did before.
fn open(wire: &Wire, flow: Flow, connection: &Connection) -> io::Result<()> {
    let Connection { snd_una, unread, parameters, .. } = *connection;
    if wire.is_own(flow.peer) && (connection.has_peer_fin || connection.is_reset) {
        // If the client's socket is gone, the kernel would answer with a reset. Fails if it is there.
        let (snd_una, unread) = (unread.wrapping_add(span(&connection.data)), snd_una);
        let client = Connection { snd_una, unread, parameters, in_flight: 1, ..Connection::of(flow.reversed()) };
        let _ = orphans::rebuild(wire, &client);
    }
    let (snd_nxt, seq) = (snd_una.wrapping_sub(1 + REOPENING), unread.wrapping_sub(3));
    let earlier = repair::established(flow, snd_nxt.wrapping_sub(1), seq, parameters.mss)?;
    // Its last ACK is not for the client.
    match flow.local {
        SocketAddr::V4(_) => set_number(&earlier, libc::IPPROTO_IP, libc::IP_TTL, 1)?,
        SocketAddr::V6(_) => set_number(&earlier, libc::IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS, 1)?,
    }
    shutdown(&earlier, Shutdown::Write)?;
    wire.send(flow, Segment { seq, ack: snd_nxt, flags: FIN | ACK, window: u16::MAX, ..Segment::default() })?;
    repair::until(|| Ok(TcpInfo::of(&earlier)?.state() == CLOSE))?;

    let [.., high, low] = parameters.mss.to_be_bytes();
    let scale = parameters.peer_scale.map(|scale| [1, 3, 3, scale.to_le_bytes()[0]]);
    let options = [Some([2, 4, high, low]), scale, parameters.has_sack.then_some([1, 1, 4, 2])];
    let options = &options.into_iter().flatten().flatten().collect::<Vec<u8>>();
    wire.send(
        flow,
        Segment { seq: unread.wrapping_sub(1), flags: SYN, window: u16::MAX, options, ..Segment::default() },
    )
}

/// Replays what the client has sent since its SYN.
fn complete(wire: &Wire, flow: Flow, connection: &Connection, segment_bytes: usize) -> io::Result<()> {
    let Connection { snd_una: ack, unread: mut seq, parameters, ref data, .. } = *connection;
    let bare = Segment { ack, flags: ACK, window: parameters.window(), ..Segment::default() };
    wire.send(flow, Segment { seq, ..bare })?;
    for data in data.chunks(segment_bytes) {
        wire.send(flow, Segment { seq, data, ..bare })?;
        seq = seq.wrapping_add(span(data));
    }
    if connection.has_peer_fin {
        wire.send(flow, Segment { seq, flags: FIN | ACK, ..bare })?;
        seq = seq.wrapping_add(1);
    }
    if connection.is_reset { wire.send(flow, Segment::reset(seq)) } else { Ok(()) }
}

/// Limits that are changed for one handshake. Dropping this sets them back.
#[derive(Default)]
struct Room<'a>(Vec<Box<dyn FnOnce() -> io::Result<()> + 'a>>);

impl<'a> Room<'a> {
    /// Makes listeners choose this window scale. With another, the client misjudges the window, which costs only throughput.
    fn scale_windows(&mut self, scale: u32) {
        let before = fs::read_to_string(RECEIVE_BUFFERS).unwrap_or_default();
        let Some((rest, most)) = before.trim().rsplit_once('\t') else { return };
        let bits = 15 + scale.min(14);
        let differs = most.parse().ok().and_then(u32::checked_ilog2) != Some(bits);
        if scale > 3 && differs && fs::write(RECEIVE_BUFFERS, format!("{rest} {}", 1_u32 << bits)).is_ok() {
            self.0.push(Box::new(move || fs::write(RECEIVE_BUFFERS, before)));
        }
    }

    /// Lets a listener with a full queue take one more connection.
    fn admit(&mut self, listener: &'a Listener) -> io::Result<()> {
        let (length, backlog) = listener.queue()?;
        if length > backlog {
            listen(&listener.socket, length.cast_signed())?;
            self.0.push(Box::new(move || Ok(listen(&listener.socket, backlog.cast_signed())?)));
        }
        Ok(())
    }

    /// Lets a listener's next connection hold this many bytes, however they are segmented. Returns the former buffer size.
    fn hold(&mut self, Listener { socket, .. }: &'a Listener, bytes: u32) -> io::Result<u32> {
        let (size, locks) =
            (number(socket, SOL_SOCKET, libc::SO_RCVBUF)?, number(socket, SOL_SOCKET, SO_BUF_LOCK).ok());
        let resize = move |size: u32| {
            set_number(socket, SOL_SOCKET, libc::SO_RCVBUFFORCE, size / 2)?;
            locks.map_or(Ok(()), |locks| set_number(socket, SOL_SOCKET, SO_BUF_LOCK, locks))
        };
        if bytes > size / 4 {
            resize(bytes.saturating_mul(8))?;
            self.0.push(Box::new(move || resize(size)));
        }
        Ok(size)
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        for error in self.0.drain(..).filter_map(|undo| undo().err()) {
            tracing::warn!(%error, "cannot set back a limit of a container's listener");
        }
    }
}
