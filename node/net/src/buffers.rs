//! Enlarges the UDP receive buffers, which hold datagrams while this process is not scheduled.
//!
//! The kernel's default holds about two milliseconds at 1 Gbit/s. Overflowing datagrams are dropped, which QUIC takes
//! for congestion. libp2p creates its sockets itself and has no setting for this, so they are found among the process's
//! descriptors.

use std::fs;
use std::io;
use std::os::fd::RawFd;

use nix::sys::socket::sockopt::{RcvBuf, RcvBufForce, SockType as Kind};
use nix::sys::socket::{SockType, SockaddrStorage, getsockname, getsockopt, setsockopt};
use rustix::process::{PidfdFlags, PidfdGetfdFlags, getpid, pidfd_getfd, pidfd_open};

/// Some 30 ms of 1 Gbit/s.
const BYTES: usize = 4 << 20;

/// Gives room to the UDP sockets at this port of the machine.
///
/// # Errors
/// When the process's descriptors cannot be looked at.
pub(super) fn widen(port: u16) -> io::Result<()> {
    let this = pidfd_open(getpid(), PidfdFlags::empty())?;
    for entry in fs::read_dir("/proc/self/fd")? {
        let Some(number) = entry?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        // A file must not even be copied: closing the copy ends every lock of this process on it, the ledger's too.
        if port_of(number) != Some(port) {
            continue;
        }
        // It may be closed by now.
        let Ok(socket) = pidfd_getfd(&this, number, PidfdGetfdFlags::empty()) else { continue };
        if getsockopt(&socket, Kind) == Ok(SockType::Datagram) {
            // Only root may exceed `net.core.rmem_max`.
            setsockopt(&socket, RcvBufForce, &BYTES).or_else(|_| setsockopt(&socket, RcvBuf, &BYTES))?;
        }
    }
    Ok(())
}

/// None for what is no socket of the Internet's.
fn port_of(descriptor: RawFd) -> Option<u16> {
    let address: SockaddrStorage = getsockname(descriptor).ok()?;
    let v4 = address.as_sockaddr_in().map(|v4| v4.port());
    v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.port()))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc::{F_UNLCK, F_WRLCK, SEEK_SET, flock};

    use super::*;

    #[test]
    fn the_sockets_of_a_port_are_given_room_and_no_others() {
        let [ours, other] = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let room = |socket: &UdpSocket| getsockopt(socket, RcvBuf).unwrap();
        let before = room(&other);
        widen(ours.local_addr().unwrap().port()).unwrap();
        assert!(room(&ours) > before);
        assert_eq!(room(&other), before);
    }

    #[test]
    fn a_file_that_this_process_has_locked_stays_locked() {
        let kind = |kind| i16::try_from(kind).unwrap();
        let mut lock = flock { l_type: kind(F_WRLCK), l_whence: kind(SEEK_SET), l_start: 0, l_len: 0, l_pid: 0 };
        let file = tempfile::NamedTempFile::new().unwrap();
        let other = file.reopen().unwrap();
        fcntl(&file, FcntlArg::F_SETLK(&lock)).unwrap();
        widen(UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()).unwrap();
        // An open file's own locks are refused by the process's, as another process's would be.
        fcntl(&other, FcntlArg::F_OFD_GETLK(&mut lock)).unwrap();
        assert_ne!(lock.l_type, kind(F_UNLCK));
    }
}
