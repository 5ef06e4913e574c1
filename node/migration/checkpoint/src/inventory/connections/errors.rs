//! Carries the pending errors of TCP and UDP sockets. Reading `SO_ERROR` clears it and no call sets it, so its cause is replayed:
//! a reset, or an ICMP error.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::Errno;

use super::diag::{CLOSE, TcpInfo};
use super::repair::{self, Queue, number, set_number};
use super::wire::{ACK, FIN, Flow, Segment, TCP, TTL, UDP, Wire, field, scoped, span};
use super::{Losses, TaskSocket};
use crate::inventory::sockets;

/// Each error's code of "destination unreachable" in ICMP and in ICMPv6.
const CODES: [(i32, Option<u8>, Option<u8>); 7] = [
    (libc::ECONNREFUSED, Some(3), Some(4)),
    (libc::EHOSTUNREACH, Some(10), Some(3)),
    (libc::ENETUNREACH, Some(9), Some(0)),
    (libc::ENOPROTOOPT, Some(2), None),
    (libc::EHOSTDOWN, Some(7), None),
    (libc::ENONET, Some(8), None),
    (libc::EACCES, None, Some(1)),
];

/// The first sequence number of a replayed connection. The kernel would replace 0.
const SEQ: u32 = 1;

/// The error of one descriptor.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PendingError {
    #[prost(uint32, tag = "1")]
    pid: u32,
    #[prost(int32, tag = "2")]
    descriptor: i32,
    #[prost(int32, tag = "3")]
    errno: i32,
}

impl PendingError {
    pub fn place(&self) -> (u32, i32) {
        (self.pid, self.descriptor)
    }
}

/// Whether a socket has an error. A live TCP connection polls alike for its queue of timestamps and zero-copy completions.
pub fn is_pending(socket: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(socket.as_fd(), PollFlags::empty())];
    poll(&mut polled, PollTimeout::ZERO).is_ok()
        && polled[0].revents().is_some_and(|events| events.contains(PollFlags::POLLERR))
        && !TcpInfo::of(socket).is_ok_and(|info| info.state() != CLOSE)
}

/// Whether a datagram socket has errors in the queue of `IP_RECVERR`, which cannot be filled again.
pub fn is_queued(socket: &OwnedFd) -> bool {
    let is_set = |level, option| number(socket, level, option).is_ok_and(|value| value != 0);
    is_pending(socket)
        && !is_tcp(socket)
        && (is_set(IPPROTO_IP, libc::IP_RECVERR) || is_set(IPPROTO_IPV6, libc::IPV6_RECVERR))
}

/// Reads the errors, and raises them again.
pub fn take(wire: &Wire, failed: &[TaskSocket], losses: &mut Losses) -> Vec<PendingError> {
    let take_one = |TaskSocket { place: (pid, descriptor), socket }: &TaskSocket| match number(
        socket,
        SOL_SOCKET,
        libc::SO_ERROR,
    )?
    .cast_signed()
    {
        0 => Ok(None),
        errno => raise(wire, socket, errno).map(|()| Some(PendingError { pid: *pid, descriptor: *descriptor, errno })),
    };
    let each = failed.iter().filter_map(|one| {
        if is_queued(&one.socket) {
            losses.left(format!("{} (in the queue of IP_RECVERR)", one.describe_error()));
            return None;
        }
        take_one(one).inspect_err(|error| losses.damaged(format!("{} ({error})", one.describe_error()))).ok()?
    });
    each.collect()
}

pub fn rebuild(wire: &Wire, sockets: &[TaskSocket], errors: &[PendingError]) -> io::Result<()> {
    errors.iter().try_for_each(|error| {
        let found = sockets.iter().find(|one| one.place == error.place()).ok_or(Errno::NOTSOCK)?;
        raise(wire, &found.socket, error.errno)
    })
}

fn is_tcp(socket: &OwnedFd) -> bool {
    TcpInfo::of(socket).is_ok()
}

fn raise(wire: &Wire, socket: &OwnedFd, errno: i32) -> io::Result<()> {
    let (local, peer) = ends(socket)?;
    let flow = Flow::new(local, peer);
    let code = CODES.iter().find(|row| row.0 == errno).and_then(|row| if flow.local.is_ipv4() { row.1 } else { row.2 });
    if !is_tcp(socket) {
        match errno {
            libc::EMSGSIZE => wire.too_big(flow)?,
            _ => wire.unreachable(flow, UDP, 0, code.ok_or(io::Error::from_raw_os_error(errno))?)?,
        }
        return repair::until(|| Ok(is_pending(socket)));
    }
    let was_in_repair = number(socket, IPPROTO_TCP, libc::TCP_REPAIR)? != 0;
    let (reuses, flags) = (number(socket, SOL_SOCKET, libc::SO_REUSEADDR)?, fcntl_getfl(socket)?);
    fcntl_setfl(socket, flags | OFlags::NONBLOCK)?;
    // ICMP errors through loopback do not reach a connection of another interface.
    let is_scoped = matches!(local, SocketAddr::V6(local) if local.scope_id() != 0);
    let raised = disconnect(socket, local).and_then(|unread| match code {
        _ if unread.is_empty() && errno == libc::ECONNREFUSED => connect_nowhere(socket, local).map(drop),
        Some(code) if unread.is_empty() && !is_scoped => fail_to_connect(wire, socket, local, code),
        _ => reset(wire, socket, peer, &unread, errno),
    });
    fcntl_setfl(socket, flags)?;
    repair::switch(socket, was_in_repair)?;
    if !was_in_repair {
        set_number(socket, SOL_SOCKET, libc::SO_REUSEADDR, reuses)?;
    }
    raised.and_then(|()| repair::until(|| Ok(is_pending(socket))))
}

/// A socket's last addresses, in its own family. Loopback stands in for those that it has forgotten.
fn ends(socket: &OwnedFd) -> io::Result<(SocketAddr, SocketAddr)> {
    let mut local = repair::local_address(socket)?;
    let (bytes, loopback): (usize, IpAddr) = match local {
        SocketAddr::V4(_) => (size_of::<libc::sockaddr_in>(), Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => (size_of::<libc::sockaddr_in6>(), Ipv6Addr::LOCALHOST.into()),
    };
    if local.ip().is_unspecified() {
        local.set_ip(loopback);
    }
    // Unlike getpeername(2), this answers for a closed connection.
    let mut name = vec![0; bytes];
    let ip = match sockets::get(socket.as_fd(), SOL_SOCKET, libc::SO_PEERNAME, &mut name) {
        Ok(_) if local.is_ipv4() => field::<4>(&name, 4).into(),
        Ok(_) => field::<16>(&name, 8).into(),
        Err(_) => local.ip(),
    };
    Ok((local, SocketAddr::new(ip, u16::from_be_bytes(field(&name, 2)))))
}

/// Readies a closed socket for another connection, in repair mode. Returns its unread data.
fn disconnect(socket: &OwnedFd, local: SocketAddr) -> io::Result<Vec<u8>> {
    repair::switch(socket, true)?;
    let unread = repair::unread(socket)?;
    rustix::net::connect_unspec(socket)?;
    number(socket, SOL_SOCKET, libc::SO_ERROR)?;
    repair::set_sequences(socket, SEQ, SEQ)?;
    match rustix::net::bind(socket, &local) {
        // It is bound already.
        Ok(()) | Err(Errno::INVAL) => Ok(unread),
        Err(errno) => Err(errno.into()),
    }
}

/// Connects to port 0 of the socket's own address, so that no SYN leaves, and the kernel refuses it.
fn connect_nowhere(socket: &OwnedFd, local: SocketAddr) -> io::Result<Flow> {
    let nowhere = scoped(SocketAddr::new(local.ip(), 0))?;
    repair::switch(socket, false)?;
    match rustix::net::connect(socket, &nowhere) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(Flow::new(repair::local_address(socket)?, nowhere)),
        Err(errno) => Err(errno.into()),
    }
}

/// Ends a connect by an ICMP error. A minimum TTL keeps the kernel's reset out.
fn fail_to_connect(wire: &Wire, socket: &OwnedFd, local: SocketAddr, code: u8) -> io::Result<()> {
    let (level, option) = match local.ip().to_canonical() {
        IpAddr::V4(_) => (IPPROTO_IP, libc::IP_MINTTL),
        IpAddr::V6(_) => (IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT),
    };
    let minimum = number(socket, level, option)?;
    set_number(socket, level, option, TTL.into())?;
    let failed = connect_nowhere(socket, local).and_then(|flow| wire.unreachable(flow, TCP, SEQ, code));
    set_number(socket, level, option, minimum).and(failed)
}

/// A reset gives `EPIPE` after a FIN, and else `ECONNRESET`.
fn reset(wire: &Wire, socket: &OwnedFd, peer: SocketAddr, unread: &[u8], errno: i32) -> io::Result<()> {
    rustix::net::connect(socket, &scoped(peer)?)?;
    repair::select(socket, Queue::Receive)?;
    repair::append(socket, unread)?;
    let (flow, mut seq) = (Flow::new(repair::local_address(socket)?, peer), SEQ + span(unread));
    if errno == libc::EPIPE {
        wire.send(flow, Segment { seq, ack: SEQ, flags: FIN | ACK, ..Segment::default() })?;
        seq += 1;
    } else if errno != libc::ECONNRESET {
        let error = io::Error::from_raw_os_error(errno);
        tracing::warn!(%peer, %error, "a dead connection will report ECONNRESET in place of its error");
    }
    wire.send(flow, Segment::reset(seq))
}
