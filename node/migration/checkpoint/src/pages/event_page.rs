//! A page of memory, shared with the service, into which the guard reads userfaultfd events so that they survive its
//! death.
//!
//! Reading an event consumes it and unblocks the process that caused it, so a guard killed between reading and
//! forwarding would lose it. The kernel copies the event into this page before the read returns, even with a signal
//! pending, and the service finds it there. Only a forked child's descriptor is lost, since the kernel installs it in
//! the reader.

use std::ffi::c_void;
use std::os::fd::{AsFd, OwnedFd};
use std::ptr::NonNull;

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mlock, mmap, munmap};

use super::uffd::{MESSAGE, MESSAGES_MAX, RawEvent, raw_event};

const BYTES: usize = MESSAGE * MESSAGES_MAX;

/// This process's mapping of the event page.
pub(super) struct EventPage {
    at: NonNull<c_void>,
}

// SAFETY: an `EventPage` is the only owner of its mapping in this process, and a mapping is not tied to a thread.
unsafe impl Send for EventPage {}

impl EventPage {
    /// Creates an empty event page. Also returns the memfd through which a guard maps it.
    pub fn new() -> Result<(Self, OwnedFd), Errno> {
        let memory = memfd_create("desk", MemfdFlags::CLOEXEC)?;
        ftruncate(&memory, BYTES as u64)?;
        Ok((Self::open(&memory)?, memory))
    }

    /// Maps the event page in `memory`. A file of another size is refused before it is mapped.
    pub fn open(memory: impl AsFd) -> Result<Self, Errno> {
        if rustix::fs::fstat(&memory)?.st_size != i64::try_from(BYTES).unwrap_or(i64::MAX) {
            return Err(Errno::INVAL);
        }
        let (rights, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED);
        // SAFETY: the kernel chooses the address, so the new mapping replaces no memory in use.
        let at = unsafe { mmap(std::ptr::null_mut(), BYTES, rights, flags, memory, 0) }?;
        let event_page = Self { at: NonNull::new(at).ok_or(Errno::INVAL)? };
        // Lock the page: otherwise the kernel's write to it could need an allocation in a process that is being killed.
        // SAFETY: `at` points to the live mapping of `BYTES` bytes created above.
        if let Err(errno) = unsafe { mlock(event_page.at.as_ptr(), BYTES) } {
            tracing::debug!(%errno, "cannot lock the event page in memory");
        }
        Ok(event_page)
    }

    /// The buffer into which userfaultfd messages are read.
    pub fn messages(&mut self) -> &mut [u8] {
        // SAFETY: the mapping is `BYTES` long and lives as long as `self`, which is borrowed exclusively. The guard
        // uses it only between a `Read` and its reply, while the service waits. Every bit pattern is a valid `u8`.
        unsafe { std::slice::from_raw_parts_mut(self.at.as_ptr().cast(), BYTES) }
    }

    /// Zeroes the page. The service calls this before each `Read` request.
    pub fn clear(&mut self) {
        self.messages().fill(0);
    }

    /// The events that the guard has read since the last [`EventPage::clear`].
    pub fn taken(&mut self) -> Vec<RawEvent> {
        let (messages, _) = self.messages().as_chunks();
        messages.iter().map_while(raw_event).collect()
    }
}

impl Drop for EventPage {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and no reference into it remains, since each borrows `self`.
        let _ = unsafe { munmap(self.at.as_ptr(), BYTES) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pages::uffd::Event;

    #[test]
    fn what_one_process_takes_another_finds() {
        let (mut service, memory) = EventPage::new().unwrap();
        let mut guard = EventPage::open(&memory).unwrap();
        assert!(service.taken().is_empty());
        let words = |kind: u64, words: [u64; 3]| [kind, words[0], words[1], words[2]].map(u64::to_ne_bytes).concat();
        let messages = [words(0x14, [1, 2, 3]), words(0x12, [0, 0x1234, 0]), words(0x13, [7, 0, 0])].concat();
        guard.messages()[..messages.len()].copy_from_slice(&messages);
        let taken = service.taken();
        assert!(matches!(taken[0], RawEvent::Event(Event::Remap { from: 1, to: 2, bytes: 3 })));
        assert!(matches!(taken[1], RawEvent::Event(Event::Fault(0x1000))));
        assert!(matches!(taken[2], RawEvent::Fork(7)));
        assert_eq!(taken.len(), 3);
        service.clear();
        assert!(guard.taken().is_empty());
    }

    #[test]
    fn a_file_of_another_size_is_refused() {
        let memory = memfd_create("short", MemfdFlags::CLOEXEC).unwrap();
        assert!(EventPage::open(&memory).is_err());
    }
}
