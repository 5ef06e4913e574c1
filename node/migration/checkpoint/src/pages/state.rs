//! State that the page service's thread shares with its caller: progress, events, flags and the connection to the guard.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::error::WireError;

/// The counters and status of a page service. Pages have the kernel's size; a forked child's pages count separately.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Progress {
    /// Pages that were missing when their tasks were handed to the service.
    pub lazy: u64,
    /// Pages still missing, in all tasks.
    pub missing: u64,
    /// Pages filled from the local store.
    pub by_store: u64,
    /// Pages fetched from the source because a thread faulted on them.
    pub by_fault: u64,
    /// Pages fetched from the source in the background.
    pub by_push: u64,
    /// Pages that the kernel reported as already present when the service tried to fill them.
    pub there: u64,
    /// Bytes received from the source, as they came over the wire.
    pub wire_bytes: u64,
    /// A hash chain over the batches received since the tasks were released: each link is the BLAKE3 of the previous
    /// link and the batch's hash. Zeros if there was no such batch.
    pub late_root: [u8; 32],
    /// The number of completed waits of threads for a missing page.
    pub stalls: u64,
    /// The total duration of the waits in `stalls`.
    pub stalled: Duration,
    /// The longest of the waits in `stalls`.
    pub longest_stall: Duration,
    /// Times that a task forked, or moved, unmapped or freed memory while pages were missing.
    pub changes: u64,
    /// The number of times that a dead guard was replaced.
    pub guards: u64,
    /// Restored tasks that were zombies.
    pub zombies: u64,
    /// CRIU has handed over all tasks.
    pub restored: bool,
    /// No page is missing, though CRIU may still hold the tasks: see [`Service::place_all`](super::Service::place_all).
    pub whole: bool,
    /// No page is missing, and the tasks run without the service and the guard.
    pub finished: bool,
}

/// Where a page came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Store,
    Fault,
    Push,
}

impl Progress {
    pub(super) fn count(&mut self, origin: Origin, pages: u64) {
        match origin {
            Origin::Store => self.by_store += pages,
            Origin::Fault => self.by_fault += pages,
            Origin::Push => self.by_push += pages,
        }
    }

    pub(super) fn waited(&mut self, stalled: Duration) {
        self.stalls += 1;
        self.stalled += stalled;
        self.longest_stall = self.longest_stall.max(stalled);
    }
}

/// A change in the connection to the source, which the service reports to its caller.
#[derive(Debug)]
pub enum Event {
    /// The source sent nothing for `Options::silence` while pages are missing. The caller should freeze the tasks until
    /// it is back.
    SourceSilent,
    /// The source is back after a silence.
    SourceBack,
    /// A connection to the source ended; the service reconnects.
    ConnectionLost(WireError),
}

/// The state that the caller and the service thread share.
pub(super) struct Shared {
    progress: Mutex<Progress>,
    guard_link: Mutex<GuardLink>,
    pub held: AtomicBool,
    /// The caller waits until the held tasks have all their pages.
    pub awaits_all: AtomicBool,
    pub released: AtomicBool,
    pub stopped: AtomicBool,
    /// CRIU has handed over a task without a userfaultfd.
    pub needs_all_pages: AtomicBool,
    /// The pages that must still come from the source; none until CRIU has mapped all memory.
    pub remote: Mutex<Option<u64>>,
    /// The reply channel of a caller that waits for shared memory to be registered with userfaultfd.
    caller: Mutex<Option<SyncSender<()>>>,
}

/// The connection to the current guard, and the tasks registered with it.
pub(super) struct GuardLink {
    pub guard: Arc<OwnedFd>,
    /// The pidfds of the tasks to kill when pages are missing for good.
    pub tasks: Vec<OwnedFd>,
}

impl Shared {
    pub fn new(guard: OwnedFd) -> Self {
        Self {
            progress: Mutex::default(),
            guard_link: Mutex::new(GuardLink { guard: Arc::new(guard), tasks: Vec::new() }),
            held: AtomicBool::default(),
            awaits_all: AtomicBool::default(),
            released: AtomicBool::default(),
            stopped: AtomicBool::default(),
            needs_all_pages: AtomicBool::default(),
            remote: Mutex::default(),
            caller: Mutex::default(),
        }
    }

    pub fn publish(&self, progress: &Progress) {
        self.progress.lock().clone_from(progress);
    }

    pub fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    pub fn stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    pub fn held(&self) -> bool {
        self.held.load(Ordering::Acquire)
    }

    pub fn released(&self) -> bool {
        self.released.load(Ordering::Acquire)
    }

    /// The caller that waits for shared memory to be registered; the thread that takes it must reply.
    pub fn caller(&self) -> MutexGuard<'_, Option<SyncSender<()>>> {
        self.caller.lock()
    }

    /// Locks the connection to the guard. The guard cannot be replaced while the lock is held.
    pub fn guard_link(&self) -> MutexGuard<'_, GuardLink> {
        self.guard_link.lock()
    }

    /// The guard's socket.
    pub fn guard(&self) -> Arc<OwnedFd> {
        self.guard_link().guard.clone()
    }
}
