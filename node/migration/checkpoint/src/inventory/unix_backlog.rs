//! Lists the connections that a UNIX listener has not accepted, by sock_diag(7), and names those that CRIU cannot dump.

use std::collections::BTreeMap;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::unix::nlas::Nla;
use netlink_packet_sock_diag::unix::{ShowFlags, StateFlags, UnixRequest, UnixResponse};
use nix::sys::socket::{UnixAddr, getsockname, getsockopt, sockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use super::descriptors::{self, Descriptor};
use super::{Obstacle, connections};
use crate::criu::Tree;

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
    inode(listener).and_then(|inode| waiting_at(listener.pid, inode)).unwrap_or_default()
}

/// The inode of the socket to which a UNIX socket is connected.
pub(super) fn peer(socket: &Descriptor<'_>) -> Option<u32> {
    query(socket.pid, inode(socket)?, ShowFlags::PEER)?.peer()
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
    // The library's `send_queue_size` answers only for a listener.
    let is_queued = |attribute: &Nla| matches!(attribute, Nla::ReceiveQueueLength(_, sent) if *sent > 0);
    let has_sent = |client| query(pid, client, ShowFlags::RQLEN).is_some_and(|it| it.nlas.iter().any(is_queued));
    waiting_at(pid, listener).unwrap_or_default().into_iter().any(|client| client == 0 || has_sent(client))
}

fn waiting_at(pid: u32, listener: u32) -> Option<Vec<u32>> {
    query(pid, listener, ShowFlags::ICONS)?.pending_connections().map(<[u32]>::to_vec)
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

/// Asks the kernel about one socket in the network namespace of a process. None if either is gone.
fn query(pid: u32, inode: u32, show_flags: ShowFlags) -> Option<Box<UnixResponse>> {
    const NO_COOKIE: [u8; 8] = [0xff; 8];
    let open = || socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG));
    let kernel = connections::inside(pid, || Ok(open()?)).ok()?;
    let request = UnixRequest { state_flags: StateFlags::all(), inode, show_flags, cookie: NO_COOKIE };
    let mut request = NetlinkMessage::from(SockDiagMessage::UnixRequest(request));
    request.header.flags = NLM_F_REQUEST;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    rustix::io::write(&kernel, &bytes).ok()?;
    let mut answer = vec![0; 1 << 16];
    let length = rustix::io::read(&kernel, &mut answer[..]).ok()?;
    match NetlinkMessage::deserialize(&answer[..length]).ok()?.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::UnixResponse(response)) => Some(response),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::{UnixListener, UnixStream};

    use super::*;

    /// As root.
    #[test]
    fn the_kernel_names_waiting_clients_their_data_and_their_peers() {
        let (dir, pid) = (tempfile::tempdir().unwrap(), std::process::id());
        let inode = |fd: &dyn AsRawFd| {
            u32::try_from(std::fs::metadata(format!("/proc/self/fd/{}", fd.as_raw_fd())).unwrap().ino()).unwrap()
        };
        let listener = UnixListener::bind(dir.path().join("socket")).unwrap();
        assert_eq!(waiting_at(pid, inode(&listener)), Some(vec![]));
        let mut client = UnixStream::connect(dir.path().join("socket")).unwrap();
        assert_eq!(waiting_at(pid, inode(&listener)), Some(vec![inode(&client)]));
        assert!(!has_data(pid, inode(&listener)));
        client.write_all(b"x").unwrap();
        assert!(has_data(pid, inode(&listener)));
        let (accepted, _) = listener.accept().unwrap();
        assert_eq!(query(pid, inode(&client), ShowFlags::PEER).unwrap().peer(), Some(inode(&accepted)));
        assert!(query(pid, u32::MAX, ShowFlags::PEER).is_none());
    }
}
