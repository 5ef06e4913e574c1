//! Lists the connections that a UNIX listener has not accepted, by sock_diag(7), and names those that CRIU cannot dump.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use godwit_deadline::scaled;
use nix::sys::socket::{UnixAddr, getsockname, getsockopt, sockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use super::descriptors::{self, Descriptor};
use super::{Obstacle, connections};
use crate::criu::Tree;

/// `UNIX_DIAG_ICONS`: the inodes of a listener's waiting clients.
const CLIENTS: u16 = 3;

/// `UNIX_DIAG_RQLEN`: the lengths of the receive and send queues.
const QUEUES: u16 = 4;

/// How long a backlog may take to advance, or to drain once no request arrives.
const ACCEPTING: Duration = Duration::from_secs(1);

/// The listening UNIX sockets of a container, by inode, each with the pid of a process that has it.
#[derive(Debug, Default)]
pub struct UnixBacklogs(BTreeMap<u32, u32>);

impl UnixBacklogs {
    /// Finds the listeners of a running container.
    #[must_use]
    pub fn of(tree: &Tree) -> Self {
        let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
        Self(open.filter(|one| name(one).is_some()).filter_map(|one| Some((inode(&one)?, one.pid))).collect())
    }

    /// Whether the container has no listener.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Waits up to a second until CRIU can dump all backlogs. Those of a busy server drain only while its packets are held.
    pub fn drain(&self) {
        soon(|| !self.0.iter().any(|(inode, pid)| has_data(*pid, *inode)));
    }
}

/// The inodes of the clients that wait at a listener; 0 for one that has closed.
pub(super) fn clients(listener: &Descriptor<'_>) -> Vec<u32> {
    inode(listener).and_then(|inode| attribute(listener.pid, inode, CLIENTS).ok()).unwrap_or_default()
}

/// The inode of the socket to which a UNIX socket is connected.
pub(super) fn peer(socket: &Descriptor<'_>) -> Option<u32> {
    const UNIX_DIAG_PEER: u16 = 2;
    attribute(socket.pid, inode(socket)?, UNIX_DIAG_PEER).ok()?.first().copied()
}

/// Names a backlog that has data and stands still. That data cannot be read without an accept, which an abort could not undo.
pub(super) fn obstacle(listener: &Descriptor<'_>) -> Option<Obstacle> {
    let (name, waiting) = (name(listener)?, clients(listener));
    let is_stuck = !waiting.is_empty()
        && has_data(listener.pid, inode(listener)?)
        && !soon(|| !clients(listener).starts_with(&waiting));
    let object = format!("has not accepted a client at {name} that has sent or closed");
    is_stuck.then(|| Obstacle::of(listener.pid, object, "try again once it is accepted"))
}

/// The name of a descriptor that is a listening UNIX socket.
fn name(descriptor: &Descriptor<'_>) -> Option<UnixAddr> {
    let socket = descriptor.is_socket().then(|| descriptor.duplicate())?.ok()?;
    getsockname(socket.as_raw_fd()).ok().filter(|_| getsockopt(&socket, sockopt::AcceptConn) == Ok(true))
}

fn inode(socket: &Descriptor<'_>) -> Option<u32> {
    socket.metadata().ok()?.ino().try_into().ok()
}

/// Whether a client that waits at this listener has sent or closed.
fn has_data(pid: u32, listener: u32) -> bool {
    let has_sent = |client| attribute(pid, client, QUEUES).is_ok_and(|queues| queues.get(1) > Some(&0));
    attribute(pid, listener, CLIENTS).unwrap_or_default().into_iter().any(|client| client == 0 || has_sent(client))
}

/// Whether a condition comes to hold within [`ACCEPTING`].
fn soon(holds: impl Fn() -> bool) -> bool {
    let until = Instant::now() + scaled(ACCEPTING);
    while !holds() {
        if Instant::now() > until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    true
}

/// The numbers in one attribute of a socket in the network namespace of a process.
fn attribute(pid: u32, inode: u32, kind: u16) -> io::Result<Vec<u32>> {
    const SOCK_DIAG_BY_FAMILY: [u8; 2] = 20u16.to_ne_bytes();
    const NLM_F_REQUEST: [u8; 2] = 1u16.to_ne_bytes();
    const AF_UNIX: u8 = 1;
    /// The bytes of `struct nlmsghdr` and `struct unix_diag_msg`.
    const HEADERS: usize = 32;
    let open = || socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG));
    let kernel = connections::inside(pid, || Ok(open()?))?;
    let header = [&40u32.to_ne_bytes()[..], &SOCK_DIAG_BY_FAMILY, &NLM_F_REQUEST, &[0; 8], &[AF_UNIX, 0, 0, 0]];
    // All states, and no cookie.
    let request = [u32::MAX, inode, 1 << kind, u32::MAX, u32::MAX].map(u32::to_ne_bytes);
    rustix::io::write(&kernel, &[header.concat(), request.concat()].concat())?;
    let mut answer = vec![0; 1 << 16];
    rustix::io::read(&kernel, &mut answer[..])?;
    // The attribute that was asked for comes first.
    let attribute = &answer[HEADERS..];
    let is_found = answer[4..6] == SOCK_DIAG_BY_FAMILY && attribute[2..4] == kind.to_ne_bytes();
    let value = attribute.get(4..u16::from_ne_bytes([attribute[0], attribute[1]]).into()).filter(|_| is_found);
    Ok(value.unwrap_or_default().as_chunks().0.iter().copied().map(u32::from_ne_bytes).collect())
}
