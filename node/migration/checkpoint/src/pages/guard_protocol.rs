//! The protocol between the guard and the page service, over a local `SOCK_SEQPACKET` Unix socket.
//!
//! A packet holds up to [`PACKET_MAX`] messages of five native-endian u64: the kind, the address space, three values.
//! Descriptors are attached in the order of the messages that carry one (unix(7), `SCM_RIGHTS`).

use std::io::{IoSlice, IoSliceMut};
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::cmsg_space;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};

use super::uffd::MESSAGES_MAX;

/// The protocol version. Raise it whenever a message changes: after an upgrade, a new service attaches to an old guard.
pub(super) const VERSION: u64 = 2;
/// The most messages in a packet: the reply to a `Read` has its `Events` header and all events of one read.
pub(super) const PACKET_MAX: usize = MESSAGES_MAX + 1;
const MESSAGE_BYTES: usize = 40;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum GuardMessage {
    /// The guard's first message: its protocol version, and the number of event log entries that follow.
    Hello {
        version: u64,
        history: u64,
    },
    /// A new address space, with its userfaultfd; `parent` is set for a fork. Sent by the guard, or to a replacement guard.
    Space {
        id: u64,
        pid: i32,
        parent: Option<u64>,
    },
    /// Replaces `Space` in a replayed log if the address space is closed, since others may have been forked from it.
    Ghost {
        id: u64,
        pid: i32,
        parent: Option<u64>,
    },
    /// The guard's reply to `Read`: `count` events follow in the same packet.
    Events {
        id: u64,
        count: u64,
    },
    Fault {
        id: u64,
        address: u64,
    },
    Remap {
        id: u64,
        from: u64,
        to: u64,
        bytes: u64,
    },
    Remove {
        id: u64,
        range: Range<u64>,
    },
    Unmap {
        id: u64,
        range: Range<u64>,
    },
    /// CRIU has handed over all tasks, of which `zombies` were zombies. Sent by the guard, or by a service after a replay.
    Finished {
        zombies: u64,
    },
    /// From the guard: CRIU disconnected or timed out before it had handed over all tasks.
    Broken,
    /// From the service: read and forward the events of this address space.
    Read {
        id: u64,
    },
    /// From the service: this address space is dead or has all its pages, so close its userfaultfd.
    Gone {
        id: u64,
    },
    /// From the service: the pidfd of a task to kill if pages are lost.
    Protect,
    /// The service's first message: the memfd into which the guard reads events (see `event_page`).
    EventPage,
    /// From the service: no page is missing, so the guard may exit.
    Done,
    /// From the service: kill the tasks, because their pages will never arrive.
    Abandon,
}

impl GuardMessage {
    fn encode(&self) -> [u8; MESSAGE_BYTES] {
        let words = match *self {
            Self::Hello { version, history } => [1, 0, version, history, 0],
            Self::Space { id, pid, parent } => [2, id, u64::from(pid.cast_unsigned()), parent.map_or(0, |p| p + 1), 0],
            Self::Events { id, count } => [3, id, count, 0, 0],
            Self::Fault { id, address } => [4, id, address, 0, 0],
            Self::Remap { id, from, to, bytes } => [5, id, from, to, bytes],
            Self::Remove { id, ref range } => [6, id, range.start, range.end, 0],
            Self::Unmap { id, ref range } => [7, id, range.start, range.end, 0],
            Self::Finished { zombies } => [8, 0, zombies, 0, 0],
            Self::Broken => [9, 0, 0, 0, 0],
            Self::Read { id } => [10, id, 0, 0, 0],
            Self::Protect => [11, 0, 0, 0, 0],
            Self::Done => [12, 0, 0, 0, 0],
            Self::Abandon => [13, 0, 0, 0, 0],
            Self::Ghost { id, pid, parent } => [14, id, u64::from(pid.cast_unsigned()), parent.map_or(0, |p| p + 1), 0],
            Self::Gone { id } => [15, id, 0, 0, 0],
            Self::EventPage => [16, 0, 0, 0, 0],
        };
        let mut bytes = [0; MESSAGE_BYTES];
        for (into, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
            *into = word.to_ne_bytes();
        }
        bytes
    }

    fn decode(bytes: &[u8; MESSAGE_BYTES]) -> Option<Self> {
        let word = |index: usize| bytes.as_chunks().0.get(index).copied().map_or(0, u64::from_ne_bytes);
        let (id, a, b, c) = (word(1), word(2), word(3), word(4));
        Some(match word(0) {
            1 => Self::Hello { version: a, history: b },
            2 => Self::Space { id, pid: u32::try_from(a).ok()?.cast_signed(), parent: b.checked_sub(1) },
            3 => Self::Events { id, count: a },
            4 => Self::Fault { id, address: a },
            5 => Self::Remap { id, from: a, to: b, bytes: c },
            6 => Self::Remove { id, range: a..b },
            7 => Self::Unmap { id, range: a..b },
            8 => Self::Finished { zombies: a },
            9 => Self::Broken,
            10 => Self::Read { id },
            11 => Self::Protect,
            12 => Self::Done,
            13 => Self::Abandon,
            14 => Self::Ghost { id, pid: u32::try_from(a).ok()?.cast_signed(), parent: b.checked_sub(1) },
            15 => Self::Gone { id },
            16 => Self::EventPage,
            _ => return None,
        })
    }

    /// Whether the message belongs in the event log, which is replayed to a new service or a replacement guard.
    pub fn is_history(&self) -> bool {
        matches!(
            self,
            Self::Space { .. } | Self::Ghost { .. } | Self::Remap { .. } | Self::Remove { .. } | Self::Unmap { .. }
        )
    }

    /// Whether the message carries a descriptor.
    pub fn carries(&self) -> bool {
        matches!(self, Self::Space { .. } | Self::Protect | Self::EventPage)
    }
}

/// Sends one packet; waits while the other side's queue is full.
pub(super) fn send(socket: impl AsFd, messages: &[GuardMessage], descriptors: &[BorrowedFd<'_>]) -> Result<(), Errno> {
    debug_assert!(messages.len() <= PACKET_MAX);
    debug_assert_eq!(messages.iter().filter(|message| message.carries()).count(), descriptors.len());
    let bytes: Vec<u8> = messages.iter().flat_map(GuardMessage::encode).collect();
    let raw: Vec<RawFd> = descriptors.iter().map(AsRawFd::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&raw)];
    let control = if raw.is_empty() { &rights[..0] } else { &rights[..] };
    loop {
        match sendmsg::<()>(socket.as_fd().as_raw_fd(), &[IoSlice::new(&bytes)], control, MsgFlags::MSG_NOSIGNAL, None)
        {
            Err(Errno::EINTR) => {}
            sent => return sent.map(drop),
        }
    }
}

/// Messages, and the descriptors that came with them.
pub(super) type Packet = (Vec<GuardMessage>, Vec<OwnedFd>);

/// Receives one packet with its descriptors. A packet without messages means that the peer has disconnected.
pub(super) fn receive(socket: impl AsFd, flags: MsgFlags) -> Result<Packet, Errno> {
    let mut bytes = [0; MESSAGE_BYTES * PACKET_MAX];
    let mut control = cmsg_space!([RawFd; MESSAGES_MAX]);
    let (length, whole, descriptors) = receive_raw(socket, &mut bytes, &mut control, flags)?;
    let (messages, rest) = bytes[..length].as_chunks();
    let messages: Option<Vec<_>> = messages.iter().map(GuardMessage::decode).collect();
    let messages = messages.filter(|_| whole && rest.is_empty()).ok_or(Errno::EBADMSG)?;
    if messages.iter().filter(|message| message.carries()).count() != descriptors.len() {
        return Err(Errno::EBADMSG);
    }
    Ok((messages, descriptors))
}

/// Calls `recvmsg`. Returns the number of bytes, whether nothing was truncated, and the descriptors.
pub(super) fn receive_raw(
    socket: impl AsFd,
    bytes: &mut [u8],
    control: &mut [u8],
    flags: MsgFlags,
) -> Result<(usize, bool, Vec<OwnedFd>), Errno> {
    let mut parts = [IoSliceMut::new(bytes)];
    let flags = flags | MsgFlags::MSG_CMSG_CLOEXEC;
    let message = loop {
        match recvmsg::<()>(socket.as_fd().as_raw_fd(), &mut parts, Some(control), flags) {
            Err(Errno::EINTR) => {}
            other => break other?,
        }
    };
    let mut descriptors = Vec::new();
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(rights) = control {
            // SAFETY: `recvmsg` has just installed these descriptors in this process, and nothing else owns them.
            descriptors.extend(rights.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
        }
    }
    let whole = !message.flags.intersects(MsgFlags::MSG_TRUNC | MsgFlags::MSG_CTRUNC);
    Ok((message.bytes, whole, descriptors))
}

#[cfg(test)]
mod released;

#[cfg(test)]
mod tests {
    use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};

    use super::*;

    #[test]
    fn notes_arrive_with_their_descriptors() {
        let (a, b) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC).unwrap();
        let messages = vec![
            GuardMessage::Hello { version: VERSION, history: 9 },
            GuardMessage::Ghost { id: 3, pid: 12, parent: None },
            GuardMessage::Gone { id: 3 },
            GuardMessage::Space { id: 3, pid: 12, parent: Some(0) },
            GuardMessage::Events { id: 3, count: 2 },
            GuardMessage::Fault { id: 3, address: 0x1000 },
            GuardMessage::Remap { id: 3, from: 1, to: 2, bytes: 3 },
            GuardMessage::Remove { id: 3, range: 1..2 },
            GuardMessage::Unmap { id: 3, range: 1..2 },
            GuardMessage::Finished { zombies: 2 },
            GuardMessage::Broken,
            GuardMessage::Read { id: 3 },
            GuardMessage::Protect,
            GuardMessage::EventPage,
            GuardMessage::Done,
            GuardMessage::Abandon,
        ];
        send(&a, &messages, &[a.as_fd(), b.as_fd(), a.as_fd()]).unwrap();
        let (arrived, descriptors) = receive(&b, MsgFlags::empty()).unwrap();
        assert_eq!((arrived, descriptors.len()), (messages, 3));
        drop((a, descriptors));
        assert_eq!(receive(&b, MsgFlags::empty()).unwrap().0, []);
    }
}
