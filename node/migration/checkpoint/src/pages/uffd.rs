//! The userfaultfd ioctls and events that the page service uses (kernel:
//! `Documentation/admin-guide/mm/userfaultfd.rst`, `include/uapi/linux/userfaultfd.h`; ioctl_userfaultfd(2)).

use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};

use super::{page_size, zero_page};
use crate::dirty::kernel::abi;

/// The size of `struct uffd_msg` in bytes.
pub(super) const MESSAGE: usize = 32;
/// The most messages in one read: a fork event carries a descriptor, and a socket passes at most 253 at once (unix(7)).
pub(super) const MESSAGES_MAX: usize = 64;

mod ioctl {
    use super::{Copied, Span, Zeroed};

    nix::ioctl_readwrite!(copy, 0xaa, 0x03, Copied);
    nix::ioctl_readwrite!(zeropage, 0xaa, 0x04, Zeroed);
    nix::ioctl_read!(wake, 0xaa, 0x02, Span);
}

/// `struct uffdio_range`.
#[repr(C)]
pub struct Span {
    start: u64,
    len: u64,
}

/// `struct uffdio_copy`.
#[repr(C)]
pub struct Copied {
    dst: u64,
    src: u64,
    len: u64,
    mode: u64,
    copy: i64,
}

/// `struct uffdio_zeropage`.
#[repr(C)]
pub struct Zeroed {
    range: Span,
    mode: u64,
    zeropage: i64,
}

/// A userfaultfd event of one address space.
#[derive(Debug)]
pub(super) enum Event {
    /// A thread waits for the page at this address.
    Fault(u64),
    /// The process forked: the child's address space has this descriptor.
    Fork(OwnedFd),
    /// The process moved a mapping (`mremap`).
    Remap { from: u64, to: u64, bytes: u64 },
    /// The process freed pages (`madvise`); private ones read as zeros afterwards.
    Remove(Range<u64>),
    /// The process unmapped a range.
    Unmap(Range<u64>),
}

/// The result of one `UFFDIO_COPY` or `UFFDIO_ZEROPAGE`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Filled {
    /// This many bytes from the start of the run were filled, and their waiters woken.
    Bytes(u64),
    /// The first page was present already (`EEXIST`).
    There,
    /// The process has a pending event (`EAGAIN`): read the event, then retry.
    Again,
    /// No single mapping registered with this userfaultfd contains the whole run (`ENOENT`).
    NotMapped,
    /// The process is at its cgroup's memory limit (`ENOMEM`): retry later.
    NoMemory,
    /// The address space is gone: its process has exited or called `exec`.
    Dead,
}

/// The userfaultfd of one address space.
#[derive(Debug)]
pub(super) struct Uffd(OwnedFd);

impl Uffd {
    pub fn new(fd: OwnedFd) -> Result<Self, Errno> {
        // A blocking userfaultfd cannot be polled.
        let flags = OFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GETFL)?);
        fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        Ok(Self(fd))
    }

    /// Registers the mapped `range` in missing mode, so that a thread that touches a missing page blocks.
    pub fn watch(&self, range: Range<u64>) -> Result<(), Errno> {
        const MISSING: u64 = 1;
        let mut call = abi::Register { start: range.start, length: range.end - range.start, mode: MISSING, ioctls: 0 };
        // SAFETY: `call` is a valid `uffdio_register` during the ioctl, and the kernel writes no other memory of this process.
        unsafe { abi::register(self.0.as_raw_fd(), &raw mut call) }.map(drop)
    }

    /// Fills the pages from `address` on with `content`, a whole number of pages.
    pub fn copy(&self, address: u64, content: &[u8]) -> Result<Filled, Errno> {
        debug_assert!((content.len() as u64).is_multiple_of(page_size()) && !content.is_empty());
        let mut call =
            Copied { dst: address, src: content.as_ptr() as u64, len: content.len() as u64, mode: 0, copy: 0 };
        // SAFETY: `src` and `len` describe `content`, which is borrowed during the ioctl. In this process the kernel
        // writes only `call`, a valid `uffdio_copy`; `dst` names missing pages of the other process.
        let done = unsafe { ioctl::copy(self.0.as_raw_fd(), &raw mut call) };
        outcome(done, call.copy)
    }

    /// Fills `bytes` from `address` on with zero pages.
    pub fn zero(&self, address: u64, bytes: u64) -> Result<Filled, Errno> {
        let mut call = Zeroed { range: Span { start: address, len: bytes }, mode: 0, zeropage: 0 };
        // SAFETY: `call` is a valid `uffdio_zeropage` during the ioctl, and the kernel writes no other memory of this process.
        let done = unsafe { ioctl::zeropage(self.0.as_raw_fd(), &raw mut call) };
        outcome(done, call.zeropage)
    }

    /// Fills pages from `address` on with `content`, or with zeros.
    pub fn fill(&self, address: u64, pages: u64, content: Option<&[u8]>) -> Result<Filled, Errno> {
        let call = || match content {
            Some(content) => self.copy(address, content),
            None => self.zero(address, pages * page_size()),
        };
        match call()? {
            // The page may have moved during the call: since Linux 6.9 the kernel looks up the mapping before it checks
            // for pending events. If a remap event is unread, the second call returns `Again`.
            Filled::NotMapped if pages == 1 => call(),
            filled => Ok(filled),
        }
    }

    /// Wakes all threads that wait for a page in `range`, so that they retry the access.
    pub fn wake(&self, range: Range<u64>) -> Result<(), Errno> {
        let mut span = Span { start: range.start, len: range.end - range.start };
        // SAFETY: `span` is a valid `uffdio_range` during the ioctl, and the kernel only reads it.
        unsafe { ioctl::wake(self.0.as_raw_fd(), &raw mut span) }.map(drop)
    }

    /// Wakes all threads that wait for a page of this address space, so that they retry the access.
    pub fn wake_all(&self) -> Result<(), Errno> {
        // The range starts at the lowest address that may be mapped (`vm.mmap_min_addr`).
        to_the_end(|end| self.wake(0x1_0000..end))
    }

    /// Whether the address space still exists.
    pub fn lives(&self) -> bool {
        // Probe an address below any that linkers use: nothing is registered there, so a live process gives `NotMapped`.
        !matches!(self.copy(0x1_0000, zero_page()), Ok(Filled::Dead))
    }

    /// Reads as many pending events as fit into `messages`, without blocking.
    pub fn read(&self, messages: &mut [u8]) -> Result<Vec<Event>, Errno> {
        match nix::unistd::read(&self.0, messages) {
            Ok(bytes) => Ok(messages[..bytes].as_chunks().0.iter().filter_map(event).collect()),
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(Vec::new()),
            Err(errno) => Err(errno),
        }
    }
}

impl AsFd for Uffd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Tries `call` with each possible end of the user address space, since the kernel refuses a range beyond it: that of
/// arm64, of x86-64, and of arm64 with three-level page tables.
fn to_the_end(call: impl Fn(u64) -> Result<(), Errno>) -> Result<(), Errno> {
    let ends = [1 << 48, 0x7fff_ffff_f000, 1 << 39];
    ends.into_iter().map(call).find(|done| *done != Err(Errno::EINVAL)).unwrap_or(Err(Errno::EINVAL))
}

fn outcome(done: Result<i32, Errno>, filled: i64) -> Result<Filled, Errno> {
    // An ioctl that fills only part of the range fails, but reports the bytes that it filled.
    if let Ok(bytes @ 1..) = u64::try_from(filled) {
        return Ok(Filled::Bytes(bytes));
    }
    match done {
        Ok(_) => Ok(Filled::Bytes(0)),
        Err(Errno::EEXIST) => Ok(Filled::There),
        Err(Errno::EAGAIN | Errno::EINTR) => Ok(Filled::Again),
        Err(Errno::ENOENT) => Ok(Filled::NotMapped),
        Err(Errno::ENOMEM) => Ok(Filled::NoMemory),
        // Before Linux 4.13, a dead process gives ENOSPC in place of ESRCH.
        Err(Errno::ESRCH | Errno::ENOSPC) => Ok(Filled::Dead),
        Err(errno) => Err(errno),
    }
}

/// Decodes a `struct uffd_msg` that this process has read: an event number, seven reserved bytes, up to three words.
fn event(message: &[u8; MESSAGE]) -> Option<Event> {
    match raw_event(message)? {
        RawEvent::Fork(raw) => {
            // SAFETY: the kernel installed this descriptor when this process read the message, and nothing else owns it.
            Some(Event::Fork(unsafe { OwnedFd::from_raw_fd(raw) }))
        }
        RawEvent::Event(event) => Some(event),
    }
}

/// A decoded userfaultfd message, which another process may have read.
pub(super) enum RawEvent {
    Event(Event),
    /// A fork. The child's descriptor is valid only in the process that read the message.
    Fork(RawFd),
}

pub(super) fn raw_event(message: &[u8; MESSAGE]) -> Option<RawEvent> {
    let word = |index: usize| message.as_chunks().0.get(index + 1).copied().map_or(0, u64::from_ne_bytes);
    Some(RawEvent::Event(match message[0] {
        0x12 => Event::Fault(word(1) & !(page_size() - 1)),
        0x13 => {
            let [a, b, c, d, ..] = word(0).to_ne_bytes();
            return Some(RawEvent::Fork(RawFd::from_ne_bytes([a, b, c, d])));
        }
        0x14 => Event::Remap { from: word(0), to: word(1), bytes: word(2) },
        0x15 => Event::Remove(word(0)..word(1)),
        0x16 => Event::Unmap(word(0)..word(1)),
        _ => return None,
    }))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn whoever_waits_is_woken_up_to_the_last_address_of_his_processor() {
        for last in [1_u64 << 48, 0x7fff_ffff_f000, 1 << 39] {
            let asked = Cell::new(0);
            let kernel = |end: u64| {
                asked.set(end);
                if end > last { Err(Errno::EINVAL) } else { Ok(()) }
            };
            assert_eq!((to_the_end(kernel), asked.get()), (Ok(()), last));
        }
        assert_eq!(to_the_end(|_| Err(Errno::EBADF)), Err(Errno::EBADF));
    }
}
