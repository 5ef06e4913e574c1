//! Replaces a dead guard, or kills the tasks before they can read zeros.
//!
//! The service holds the same descriptors as the guard and has received every event, except those of a read in
//! progress, which are in the event page. It hands descriptors and events to a new guard and continues.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::MsgFlags;

use super::attach::attach;
use super::error::ServiceError;
use super::event_page::EventPage;
use super::guard::kill_task;
use super::guard_protocol::{GuardMessage, receive, send};
use super::shared::SharedSpace;
use super::uffd::{Event, RawEvent};
use super::worker::{TICK_MS, Worker};

/// Attempts to respawn the guard: a replacement may be killed during the takeover too.
const TRIES: u32 = 3;

/// Starts a replacement for a dead guard. The new guard listens when this returns.
pub type RespawnGuard = Box<dyn FnMut() -> io::Result<()> + Send>;

/// The resources for replacing a dead guard.
pub(super) struct Takeover {
    /// The guard's control socket.
    pub path: PathBuf,
    pub start: RespawnGuard,
    pub event_page: EventPage,
    /// The memfd through which a guard maps the event page.
    pub memory: OwnedFd,
    /// The marker file that is created before tasks are killed over lost pages.
    pub lost: PathBuf,
}

impl Takeover {
    /// The events of address space `id` that the dead guard read but did not forward. Faults are omitted, because their
    /// threads are woken and fault again.
    pub fn taken(&mut self, id: u64) -> Result<Vec<GuardMessage>, ServiceError> {
        let message = |told| match told {
            // The child's userfaultfd was closed when the guard died, so its missing pages read as zeros.
            RawEvent::Fork(_) | RawEvent::Event(Event::Fork(_)) => Err(ServiceError::GuardDied),
            RawEvent::Event(Event::Fault(_)) => Ok(None),
            RawEvent::Event(Event::Remap { from, to, bytes }) => Ok(Some(GuardMessage::Remap { id, from, to, bytes })),
            RawEvent::Event(Event::Remove(range)) => Ok(Some(GuardMessage::Remove { id, range })),
            RawEvent::Event(Event::Unmap(range)) => Ok(Some(GuardMessage::Unmap { id, range })),
        };
        self.event_page.taken().into_iter().filter_map(|told| message(told).transpose()).collect()
    }
}

impl Worker {
    /// Replaces a dead guard, and hands the new one the tasks' descriptors and the event log.
    ///
    /// # Errors
    /// [`ServiceError::GuardDied`] if no replacement starts, or if the tasks may not run yet: CRIU's restore fails then.
    pub(super) fn respawn_guard(&mut self) -> Result<(), ServiceError> {
        if !self.may_run()? || self.state.history > 0 || self.shared.stopped() {
            return Err(ServiceError::GuardDied);
        }
        let mut tries = 0;
        while let Err(error) = self.start_another() {
            tries += 1;
            if tries == TRIES {
                tracing::error!(error = &error as &dyn std::error::Error, "cannot respawn the guard");
                return Err(ServiceError::GuardDied);
            }
        }
        self.state.progress.guards += 1;
        for served in self.state.spaces.values_mut() {
            // Wake all threads, so that they repeat the faults that the dead guard consumed.
            served.waiting.clear();
            let woken = served.memory.wake_all();
            woken.map_err(|source| ServiceError::System { what: "wake waiting threads", source })?;
        }
        self.state.shared.iter_mut().for_each(SharedSpace::woken);
        // The new guard has no connection to CRIU, so it cannot report the end of the restore.
        self.state.progress.restored = true;
        self.all_is_mapped();
        Ok(())
    }

    /// Whether CRIU has handed over all tasks, and they run or will run unless CRIU kills them.
    fn may_run(&self) -> Result<bool, ServiceError> {
        Ok(self.state.progress.restored || self.shared.released() && self.all_are_here()?)
    }

    fn start_another(&mut self) -> Result<(), ServiceError> {
        tracing::warn!("the guard died; respawning it");
        (self.takeover.start)().map_err(|source| ServiceError::System {
            what: "respawn the guard",
            source: Errno::try_from(source).unwrap_or(Errno::UnknownErrno),
        })?;
        let (guard, _) = attach(&self.takeover.path)?;
        let told = |sent: Result<(), Errno>| sent.map_err(|_| ServiceError::GuardDied);
        // Discard the `Finished` that a guard without a CRIU socket sends to every service that attaches.
        told(receive(&guard, MsgFlags::empty()).map(drop))?;
        told(send(&guard, &[GuardMessage::EventPage], &[self.takeover.memory.as_fd()]))?;
        for message in &self.state.event_log {
            let (message, descriptor) = match *message {
                GuardMessage::Space { id, pid, parent } => match self.state.spaces.get(&id) {
                    Some(served) => (message.clone(), Some(served.memory.as_fd())),
                    None => (GuardMessage::Ghost { id, pid, parent }, None),
                },
                _ => (message.clone(), None),
            };
            told(send(&guard, &[message], descriptor.as_slice()))?;
        }
        told(send(&guard, &[GuardMessage::Finished { zombies: self.state.progress.zombies }], &[]))?;
        let mut guard_link = self.shared.guard_link();
        for task in &guard_link.tasks {
            told(send(&guard, &[GuardMessage::Protect], &[task.as_fd()]))?;
        }
        guard_link.guard = Arc::new(guard);
        Ok(())
    }

    /// Kills the tasks and waits for their death. With no guard, only the service's userfaultfds keep them from reading zeros.
    pub(super) fn kill_tasks(&mut self) {
        if let Err(error) = File::create(&self.takeover.lost) {
            tracing::error!(%error, "cannot create the marker file for tasks killed over lost pages");
        }
        for task in &self.shared.guard_link().tasks {
            if let Err(errno) = kill_task(task.as_fd()) {
                tracing::error!(%errno, "cannot kill a task with missing pages");
            }
        }
        while self.state.spaces.values().any(|served| served.memory.lives()) {
            std::thread::sleep(Duration::from_millis(TICK_MS.into()));
        }
    }
}
