//! Recovers the TCP connections of tasks that resume at the source after a dump, and resets those of an old checkpoint.
//!
//! A connection that a dead CRIU left in repair mode sends nothing until it is taken out of it. CRIU reads a
//! connection's queues without consuming them, so no data is lost. Only the original `SO_REUSEADDR`, which CRIU sets
//! back before it exits, is unknown here; it affects nothing but a later `bind`.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::sys::socket::{SockaddrStorage, getpeername, getsockopt, setsockopt, sockopt};
use nix::{getsockopt_impl, setsockopt_impl, sockopt_impl};
use rustix::process::{PidfdGetfdFlags, pidfd_getfd};

use super::Error;
use super::timestamp::{TcpInfo, an_hour_later};
use super::tree::Tree;

/// `TCP_REPAIR_OFF`: leaves repair mode, and sends the peer a window probe.
const REPAIR_OFF: u32 = 0;
const REPAIR_ON: u32 = 1;

sockopt_impl!(
    /// A connection's TCP timestamp clock. It can be set only in repair mode.
    Clock,
    Both,
    libc::IPPROTO_TCP,
    libc::TCP_TIMESTAMP,
    u32
);

sockopt_impl!(
    /// Removes a socket's filter.
    DetachFilter,
    SetOnly,
    libc::SOL_SOCKET,
    libc::SO_DETACH_FILTER,
    u32
);

/// `SOCCR_MARK`: the mark of the packets that pass CRIU's filter on a dumped connection.
pub(crate) const SHIELD_MARK: u32 = 0xC114;

/// The TCP connections of tasks restored from an old checkpoint, whose state is behind that of their peers.
#[derive(Debug)]
pub struct StaleConnections(Vec<OwnedFd>);

impl StaleConnections {
    /// Collects the TCP connections of held tasks, except those to loopback and to the `own` addresses.
    ///
    /// # Errors
    /// If a socket cannot be duplicated.
    pub fn of(tree: &Tree, own: &[IpAddr]) -> Result<Self, Error> {
        let mut stale = Vec::new();
        for_each(tree, "find the connections of a restored task", |socket, _| {
            if ends(socket).is_some_and(|[_, (peer, _)]| !peer.is_loopback() && !own.contains(&peer)) {
                stale.push(socket.try_clone().map_err(|_| Errno::EMFILE)?);
            }
            Ok(())
        })?;
        Ok(Self(stale))
    }

    /// Collects the connections of each held tree of a group, except those whose other end is in one of the trees, or has sent
    /// everything. A checkpoint lacks an end that was closed, or not accepted yet.
    ///
    /// # Errors
    /// If a socket cannot be duplicated.
    pub fn of_group(trees: &[Tree], own: &[IpAddr]) -> Result<Vec<Self>, Error> {
        const ACTION: &str = "find the connections of a restored task";
        const CLOSE_WAIT: u8 = 8;
        let mut present = BTreeSet::new();
        for tree in trees {
            for_each(tree, ACTION, |socket, _| {
                present.extend(ends(socket));
                Ok(())
            })?;
        }
        let of_member = |tree| {
            let Self(mut stale) = Self::of(tree, own)?;
            for_each(tree, ACTION, |socket, _| {
                if let Some([local, peer]) = ends(socket)
                    && (peer.0.is_loopback() || own.contains(&peer.0))
                    && !present.contains(&[peer, local])
                    && info(socket)?[0] != CLOSE_WAIT
                {
                    stale.push(socket.try_clone().map_err(|_| Errno::EMFILE)?);
                }
                Ok(())
            })?;
            Ok(Self(stale))
        };
        trees.iter().map(of_member).collect()
    }

    /// Resets the connections, so that their programs get `ECONNRESET`. Call it after CRIU has taken them out of repair mode.
    pub fn reset(self) {
        for socket in self.0 {
            // Some kernels refuse `connect(AF_UNSPEC)` while a thread waits on the socket; fall back to `shutdown`.
            let _ = rustix::net::connect_unspec(&socket)
                .or_else(|_| rustix::net::shutdown(&socket, rustix::net::Shutdown::Both));
        }
    }
}

/// The local and the remote end of a connected socket.
fn ends(socket: &OwnedFd) -> Option<[(IpAddr, u16); 2]> {
    let both = [rustix::net::getsockname(socket).ok()?, rustix::net::getpeername(socket).ok()??];
    let [local, peer] = both.map(|end| SocketAddr::try_from(end).ok().map(|end| (end.ip().to_canonical(), end.port())));
    Some([local?, peer?])
}

impl Tree {
    /// Resumes tasks that a dead holder left stopped. First advances their TCP timestamp clocks, because a restored copy may have
    /// sent segments, and ends any repair mode that CRIU left on.
    ///
    /// # Errors
    /// If a connection could not be recovered. The tasks resume even then.
    pub fn recover(&self) -> Result<(), Error> {
        // Setting a clock needs repair mode for a moment, which would make a running task's socket calls fail.
        let caught_up = if self.is_stopped() { catch_up(self) } else { Ok(()) };
        let repair_ended = end_repair(self);
        self.resume();
        caught_up.and(repair_ended)
    }
}

/// Takes all connections of the tasks, which are frozen, out of repair mode.
pub(super) fn end_repair(tree: &Tree) -> Result<(), Error> {
    for_each(tree, "take a connection out of repair mode", |socket, is_in_repair| match is_in_repair {
        true => unshield(socket).and(setsockopt(socket, sockopt::TcpRepair, &REPAIR_OFF)),
        false => Ok(()),
    })
}

/// Detaches the filter by which Godwit's CRIU keeps a connection within the container as it was dumped.
fn unshield(socket: &OwnedFd) -> Result<(), Errno> {
    let (mut program, mut length) = ([libc::sock_filter { code: 0, jt: 0, jf: 0, k: 0 }; 4], 4);
    // SAFETY: the length of this option counts instructions, and the kernel writes no more than that.
    let answer = unsafe {
        let buffer = program.as_mut_ptr().cast();
        libc::getsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_GET_FILTER, buffer, &raw mut length)
    };
    let shield = [(libc::SKF_AD_OFF + libc::SKF_AD_MARK).cast_unsigned(), SHIELD_MARK, u32::MAX, 0];
    if answer == 0 && program.map(|one| one.k) == shield { setsockopt(socket, DetachFilter, &0) } else { Ok(()) }
}

/// Advances the TCP timestamp clocks of the frozen tasks by the same hour as in their images.
///
/// A restored copy, even one that never ran, retransmits unacknowledged data with the advanced clock. The peer would then drop
/// the source's segments for an hour (PAWS, RFC 7323, section 5).
pub(super) fn catch_up(tree: &Tree) -> Result<(), Error> {
    for_each(tree, "advance a connection's TCP timestamp clock", |socket, is_in_repair| {
        let later = an_hour_later(getsockopt(socket, Clock)?, info(socket)?);
        let Some(later) = later.filter(|_| getpeername::<SockaddrStorage>(socket.as_raw_fd()).is_ok()) else {
            return Ok(());
        };
        let set = || setsockopt(socket, Clock, &later);
        if is_in_repair {
            return set();
        }
        // Leaving repair mode clears `SO_REUSEADDR`, so save it.
        let reuses = getsockopt(socket, sockopt::ReuseAddr)?;
        setsockopt(socket, sockopt::TcpRepair, &REPAIR_ON)?;
        let set = set();
        setsockopt(socket, sockopt::TcpRepair, &REPAIR_OFF)?;
        set.and(setsockopt(socket, sockopt::ReuseAddr, &reuses))
    })
}

fn info(socket: &OwnedFd) -> Result<TcpInfo, Errno> {
    let mut info = TcpInfo::default();
    let mut size = libc::socklen_t::try_from(info.len()).expect("a few bytes");
    // SAFETY: the kernel writes at most `size` bytes to `info`.
    let answer = unsafe {
        libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, info.as_mut_ptr().cast(), &raw mut size)
    };
    Errno::result(answer).map(|_| info)
}

/// Calls `act` once with each TCP socket of the tasks and whether it is in repair mode. Continues after errors;
/// returns the first.
fn for_each(
    tree: &Tree,
    action: &'static str,
    mut act: impl FnMut(&OwnedFd, bool) -> Result<(), Errno>,
) -> Result<(), Error> {
    let (mut first, mut seen) = (Ok(()), BTreeSet::new());
    for (pid, process) in tree.processes() {
        for (number, _) in sockets(pid).into_iter().filter(|(_, name)| seen.insert(name.clone())) {
            let done = match pidfd_getfd(process, number, PidfdGetfdFlags::empty()) {
                Ok(socket) => match getsockopt(&socket, sockopt::TcpRepair) {
                    Ok(mode) => act(&socket, mode != REPAIR_OFF),
                    // Not a TCP socket.
                    Err(Errno::ENOPROTOOPT | Errno::EOPNOTSUPP) => Ok(()),
                    Err(errno) => Err(errno),
                },
                Err(rustix::io::Errno::SRCH | rustix::io::Errno::BADF) => Ok(()),
                Err(error) => Err(Errno::from_raw(error.raw_os_error())),
            };
            first = first.and(done.map_err(Error::system(action)));
        }
    }
    first
}

/// A process's socket descriptors: their numbers, and links such as `socket:[4711]`. Empty if the process has exited.
fn sockets(pid: u32) -> Vec<(i32, PathBuf)> {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return Vec::new() };
    let socket = |entry: fs::DirEntry| {
        let name = fs::read_link(entry.path()).ok().filter(|name| name.to_string_lossy().starts_with("socket:"))?;
        Some((entry.file_name().to_str()?.parse().ok()?, name))
    };
    entries.flatten().filter_map(socket).collect()
}
