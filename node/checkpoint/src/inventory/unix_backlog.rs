//! Lists the connections that a UNIX listener has not accepted, by sock_diag(7), and names those that CRIU cannot dump.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;

use nix::sys::socket::{UnixAddr, getsockname, getsockopt, sockopt};
use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

use super::descriptors::Descriptor;
use super::{Obstacle, connections};

/// `UNIX_DIAG_ICONS`: the inodes of a listener's waiting clients.
const CLIENTS: u16 = 3;

/// `UNIX_DIAG_RQLEN`: the lengths of the receive and send queues.
const QUEUES: u16 = 4;

/// The inodes of the clients that wait at a listener; 0 for one that has closed.
pub(super) fn clients(listener: &Descriptor<'_>) -> Vec<u32> {
    let inode = listener.metadata().ok().and_then(|socket| socket.ino().try_into().ok());
    inode.and_then(|inode| attribute(listener.pid, inode, CLIENTS).ok()).unwrap_or_default()
}

/// The data of a waiting client cannot be read without accepting it, which could not be undone after an abort.
pub(super) fn obstacle(listener: &Descriptor<'_>) -> Option<Obstacle> {
    let socket = listener.duplicate().ok().filter(|socket| getsockopt(socket, sockopt::AcceptConn) == Ok(true))?;
    let name: UnixAddr = getsockname(socket.as_raw_fd()).ok()?;
    let has_sent = |client| attribute(listener.pid, client, QUEUES).is_ok_and(|queues| queues.get(1) > Some(&0));
    clients(listener).into_iter().any(|client| client == 0 || has_sent(client)).then(|| {
        let object = format!("has not accepted a client at {name} that has sent or closed");
        Obstacle::of(listener.pid, object, "try again when it has")
    })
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
