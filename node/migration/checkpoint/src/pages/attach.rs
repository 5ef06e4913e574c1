//! Connects to a guard's control socket: to attach a service, to dismiss the guard, or to find its process.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

use godwit_os::deadline::scaled;
use nix::errno::Errno;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, UnixAddr, connect, getsockopt, socket};

use super::error::ServiceError;
use super::guard_protocol::{GuardMessage, VERSION, receive, send};

/// How long to retry until the guard notices that its previous service is gone: that takes milliseconds, or seconds under load.
const NOTICING: Duration = Duration::from_secs(10);

/// Connects to the guard at `path`. Returns the socket, and the number of event log entries that the guard will replay.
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
    /// The guard hung up: it has another service, or has not noticed yet that the previous one is gone.
    HungUp(Errno),
    Version(u64),
}

/// Tells a guard without a service to kill its tasks, if it has any, and exit. Does nothing if the guard is gone. When
/// this returns, another guard may listen at the same path.
pub fn dismiss(guard: &Path) {
    if let Ok((socket, _)) = greet_guard(guard) {
        // The send may fail if the guard is already exiting.
        let _ = send(&socket, &[GuardMessage::Abandon], &[]);
        // Drain the guard's messages until it hangs up.
        while receive(&socket, MsgFlags::empty()).is_ok_and(|(messages, _)| !messages.is_empty()) {}
    }
}

/// The pid of the guard that listens at this socket, whether or not it has a service. A guard that is being killed is
/// still found until it has exited.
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
