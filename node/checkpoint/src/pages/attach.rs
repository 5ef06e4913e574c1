//! Connects to a guard's control socket: to attach a service, to dismiss the guard, or to find its process.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_deadline::scaled;
use nix::errno::Errno;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, socket};

use super::error::ServiceError;
use super::guard_protocol::{GuardMessage, VERSION, receive, send};

/// A guard notices within milliseconds that its service is gone; on a machine that is busy with everything else, within seconds.
const NOTICING: Duration = Duration::from_secs(10);

/// Connects to the guard that listens there. The socket, and how many messages of the history follow.
pub(super) fn attach(path: &Path) -> Result<(OwnedFd, u64), ServiceError> {
    let started = Instant::now();
    let failed = |source| ServiceError::Attach { path: path.to_owned(), source };
    loop {
        match greet_guard(path) {
            Ok(met) => break Ok(met),
            Err(AttachFailure::HungUp(_)) if started.elapsed() < scaled(NOTICING) => {
                std::thread::sleep(Duration::from_millis(1))
            }
            Err(AttachFailure::HungUp(errno) | AttachFailure::Nobody(errno)) => break Err(failed(errno)),
            Err(AttachFailure::Version(version)) => break Err(ServiceError::Version(version)),
        }
    }
}

enum AttachFailure {
    Nobody(Errno),
    /// It has another service, or has not noticed that it is gone.
    HungUp(Errno),
    Version(u64),
}

/// Ends a guard whose tasks have no service and are given up, or that never had any; nothing to do if it is gone. When this
/// returns, another may listen at its socket.
pub fn dismiss(guard: &Path) {
    if let Ok((socket, _)) = greet_guard(guard) {
        // It may end at this moment.
        let _ = send(&socket, &[GuardMessage::Abandon], &[]);
        // The rest of what it has to tell, and then it hangs up.
        while receive(&socket, MsgFlags::empty()).is_ok_and(|(messages, _)| !messages.is_empty()) {}
    }
}

/// The process of the guard that listens at this socket, if one does; it may have a service already. One that is being killed
/// listens until its last moment.
#[must_use]
pub fn guard_at(guard: &Path) -> Option<u32> {
    let peer = getsockopt(&dial(guard).ok()?, PeerCredentials).ok()?;
    u32::try_from(peer.pid()).ok()
}

fn dial(guard: &Path) -> Result<OwnedFd, Errno> {
    let socket = socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC, None)?;
    connect(socket.as_raw_fd(), &UnixAddr::new(guard)?)?;
    Ok(socket)
}

fn greet_guard(path: &Path) -> Result<(OwnedFd, u64), AttachFailure> {
    let socket = dial(path).map_err(AttachFailure::Nobody)?;
    let (messages, _) = receive(&socket, MsgFlags::empty()).map_err(AttachFailure::HungUp)?;
    match messages.first() {
        Some(GuardMessage::Hello { version: VERSION, history }) => Ok((socket, *history)),
        Some(GuardMessage::Hello { version, .. }) => Err(AttachFailure::Version(*version)),
        _ => Err(AttachFailure::HungUp(Errno::ECONNRESET)),
    }
}
