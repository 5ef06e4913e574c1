//! Names the UNIX sockets that would lose a path, a peer's credentials, a sender's address or a pending error.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::errno::Errno;
use nix::sys::socket::{SockType, UnixAddr, getpeername, getsockname, getsockopt, sockopt};
use rustix::event::PollFlags;
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::net::RecvFlags;

use super::NEEDS_PATCHES;
use super::fifos::events;
use crate::criu::Tree;
use crate::dirty::target::status_line;
use crate::inventory::descriptors::{self, Descriptor};
use crate::inventory::{Obstacle, ObstacleKind, Remedy, Terms, sockets, unix_backlog};

/// The ioctl that opens a socket's file with `O_PATH`.
const SIOCUNIXFILE: libc::Ioctl = 0x89E0;

const WAIT: Remedy<'static> = Remedy(ObstacleKind::Container, "try again later, or use `migrate --force`");

/// A socket, and the first process that holds it.
struct UnixSocket<'a> {
    descriptor: Descriptor<'a>,
    kind: SockType,
    name: UnixAddr,
    peer: Option<UnixAddr>,
    events: PollFlags,
}

pub(super) fn losses(tree: &Tree, terms: Terms) -> Vec<Obstacle> {
    let (first, mut seen) = (tree.pids().next().unwrap_or(0), BTreeSet::new());
    let open = tree.processes().flat_map(|(pid, process)| descriptors::open_in(pid, process));
    let all: Vec<_> =
        open.filter(|one| one.is_socket() && seen.insert(one.target.clone())).filter_map(UnixSocket::of).collect();
    let mut found = Vec::new();
    for socket in &all {
        if !terms.has_patches() {
            found.extend(socket.lost_path(first).or_else(|| socket.lost_credentials()));
        }
        if socket.events.contains(PollFlags::ERR) {
            found.push(socket.loss("has an unread error on a UNIX socket", WAIT).passing());
        } else if socket.events.contains(PollFlags::IN) && socket.peer.is_none() {
            let clients = all.iter().filter(|client| client.peer == Some(socket.name));
            found.extend(match socket.kind {
                SockType::Datagram => socket.lost_sender(clients, terms),
                _ => socket.lost_client(clients, terms),
            });
        }
    }
    found
}

impl<'a> UnixSocket<'a> {
    fn of(descriptor: Descriptor<'a>) -> Option<Self> {
        let socket = descriptor.duplicate().ok()?;
        Some(Self {
            descriptor,
            name: getsockname(socket.as_raw_fd()).ok()?,
            kind: getsockopt(&socket, sockopt::SockType).ok()?,
            peer: getpeername(socket.as_raw_fd()).ok(),
            events: events(&socket),
        })
    }

    fn loss<'r>(&self, object: impl Into<String>, remedy: impl Into<Remedy<'r>>) -> Obstacle {
        Obstacle::of(self.descriptor.pid, object, remedy)
    }

    fn is_connection(&self) -> bool {
        self.kind != SockType::Datagram && self.peer.is_some()
    }

    /// The effective uid of the process.
    fn user(&self) -> Option<u32> {
        let status = fs::read(format!("/proc/{}/status", self.descriptor.pid)).ok()?;
        status_line(&status, "Uid:")?.split_whitespace().nth(1)?.parse().ok()
    }

    /// An unpatched CRIU creates only the path that was given to bind(2), under the root of the process `first`.
    fn lost_path(&self, first: u32) -> Option<Obstacle> {
        let name = self.name.path().filter(|_| !self.is_connection())?;
        let file = file_of(&self.descriptor.duplicate().ok()?)?;
        let (meta, path) = (file.metadata().ok()?, fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()?);
        let is_in_place = if name.is_absolute() {
            path.file_name() == name.file_name() && inode_in_root(first, name) == Some(meta.ino())
        } else {
            path.ends_with(name.strip_prefix(".").unwrap_or(name))
        };
        (meta.nlink() > u64::from(is_in_place))
            .then(|| self.loss(format!("has renamed or linked its socket {}", self.name), NEEDS_PATCHES))
    }

    /// An unpatched CRIU makes each peer root. That counts where a server has accepted another user than its own.
    fn lost_credentials(&self) -> Option<Obstacle> {
        let socket = self.descriptor.duplicate().ok()?;
        if getsockopt(&socket, sockopt::PassCred).ok()? && rustix::io::ioctl_fionread(&socket).unwrap_or(0) > 0 {
            return Some(self.loss("has unread messages with credentials", NEEDS_PATCHES).passing());
        }
        let peer = getsockopt(&socket, sockopt::PeerCredentials).ok()?.uid();
        (self.is_connection() && !self.name.is_unnamed() && peer != 0 && peer != self.user()?)
            .then(|| self.loss(format!("would take user {peer} at {} for root", self.name), NEEDS_PATCHES).passing())
    }

    /// The kernel hides a client's credentials until accept(2), so our CRIU infers them from the client's socket and process.
    fn lost_client(&self, clients: impl Iterator<Item = &'a Self>, terms: Terms) -> Option<Obstacle> {
        let waiting = unix_backlog::clients(&self.descriptor);
        let waiting: BTreeSet<_> = waiting.iter().map(|inode| format!("socket:[{inode}]")).collect();
        let mut clients = clients.filter(|client| waiting.contains(&client.descriptor.target));
        let remedy = clients.find_map(|client| match (client.descriptor.metadata().ok()?.uid(), client.user()?) {
            (creator, user) if creator != user => Some(WAIT),
            (_, user) => (!terms.has_patches() && user != 0 && user != self.user()?).then_some(NEEDS_PATCHES),
        })?;
        Some(self.loss(format!("has a client waiting at {} whose user may change", self.name), remedy).passing())
    }

    /// CRIU queues all datagrams again through one socket; ours does so only if they hold descriptors.
    /// Only the first datagram can be seen without side effects.
    fn lost_sender(&self, clients: impl Iterator<Item = &'a Self>, terms: Terms) -> Option<Obstacle> {
        let remedy = match descriptors::field(&self.descriptor.info(), "scm_fds") {
            Some("0") if terms.has_patches() => return None,
            Some("0") => NEEDS_PATCHES,
            _ => WAIT,
        };
        let (socket, mut offset) = (self.descriptor.duplicate().ok()?, [0; 4]);
        sockets::get(socket.as_fd(), libc::SOL_SOCKET, libc::SO_PEEK_OFF, &mut offset).ok()?;
        // A peek would advance the program's peek offset, or hide an empty datagram from CRIU.
        if i32::from_ne_bytes(offset) >= 0 || rustix::io::ioctl_fionread(&socket).ok()? == 0 {
            return None;
        }
        let (.., sender) = rustix::net::recvfrom(&socket, &mut [0; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT).ok()?;
        let sender = sender.filter(|sender| sender.addr_len() as usize > size_of::<libc::sa_family_t>())?;
        let name = |client: &Self| rustix::net::getsockname(client.descriptor.duplicate().ok()?).ok();
        (!clients.map(name).eq([Some(sender)]))
            .then(|| self.loss(format!("has a datagram at {} that would lose its sender", self.name), remedy).passing())
    }
}

fn file_of(socket: &OwnedFd) -> Option<File> {
    // SAFETY: the ioctl takes no argument, and the descriptor that it returns is new and has no other owner.
    unsafe { Errno::result(libc::ioctl(socket.as_raw_fd(), SIOCUNIXFILE)).ok().map(|fd| File::from_raw_fd(fd)) }
}

fn inode_in_root(pid: u32, path: &Path) -> Option<u64> {
    let (root, flags) = (File::open(format!("/proc/{pid}/root")).ok()?, OFlags::PATH | OFlags::CLOEXEC);
    let file = rustix::fs::openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT).ok()?;
    Some(rustix::fs::fstat(file).ok()?.st_ino)
}

#[cfg(test)]
mod tests {
    use super::super::fifos::tests::counts;

    #[test]
    fn a_waiting_client_is_an_obstacle_once_it_has_sent_or_closed() {
        let waiting = "s = create_server('a', family=AF_UNIX); c = socket(AF_UNIX); c.connect('a')";
        for (script, wanted) in
            [("pass", 0), ("c.send(b'x')", 1), ("c.close()", 1), ("c.send(b'x'); a = s.accept()", 0)]
        {
            let found = counts(&format!("{waiting}; {script}"), |tree, _| crate::inventory::failures(tree));
            assert_eq!(found, [wanted; 2], "{script}");
        }
    }

    #[test]
    fn only_sockets_that_would_be_damaged_are_named() {
        let server = "s = create_server(abspath('a'), family=AF_UNIX); chmod('a', 0o777)";
        let client = "seteuid(9); c = socket(AF_UNIX); c.connect('a'); seteuid(0)";
        let datagrams = "r, c = (socket(AF_UNIX, SOCK_DGRAM) for _ in 'rc'); r.bind('r')";
        for (script, wanted) in [
            ("seteuid(9); pair = socketpair(); seteuid(0); pair[0].send(b'x')", [0, 0]),
            ("symlink('.', 'l'); t = create_server(abspath('l/b'), family=AF_UNIX)", [0, 0]),
            ("unlink('a')", [0, 0]),
            ("rename('a', 'b')", [1, 0]),
            ("link('a', 'b'); unlink('a')", [1, 0]),
            (&format!("{client}; a = s.accept()"), [1, 0]),
            (client, [1, 1]),
            (&format!("{datagrams}; c.sendto(b'x', 'r')"), [0, 0]),
            (&format!("{datagrams}; r.setsockopt(SOL_SOCKET, SO_PASSCRED, 1); c.sendto(b'x', 'r')"), [1, 0]),
            (&format!("{datagrams}; c.bind('c'); c.sendto(b'x', 'r')"), [1, 0]),
            ("a, b = socketpair(); a.send(b'x'); b.close()", [1, 1]),
            (&format!("{datagrams}; c.bind('c'); c.connect('r'); c.send(b'x')"), [0, 0]),
        ] {
            assert_eq!(counts(&format!("{server}; {script}"), super::losses), wanted, "{script}");
        }
    }
}
