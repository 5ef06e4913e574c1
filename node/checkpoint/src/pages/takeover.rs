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

/// A guard that takes over may be killed meanwhile, as the one before was.
const TRIES: u32 = 3;

/// Starts a replacement for a dead guard. The new guard listens when this returns.
pub type RespawnGuard = Box<dyn FnMut() -> io::Result<()> + Send>;

/// The resources for replacing a dead guard.
pub(super) struct Takeover {
    /// The control socket of guards.
    pub path: PathBuf,
    pub start: RespawnGuard,
    pub event_page: EventPage,
    /// By which a guard opens the event page.
    pub memory: OwnedFd,
    /// Made before tasks are killed.
    pub lost: PathBuf,
}

impl Takeover {
    /// What the guard took of a space's events and could not tell any more. Faults are not among it: who waits is woken.
    pub fn taken(&mut self, id: u64) -> Result<Vec<GuardMessage>, ServiceError> {
        let message = |told| match told {
            // The child's descriptor was closed with the guard: its missing pages are zeros now.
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
    /// The guard has died: starts another, and hands it the tasks and what has happened to them.
    ///
    /// # Errors
    /// [`ServiceError::GuardDied`] when there is no other, and before the tasks may run: CRIU fails then.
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
            // Faults that the dead guard took are told again.
            served.waiting.clear();
            let woken = served.uffd.wake_all();
            woken.map_err(|source| ServiceError::System { what: "wake waiting threads", source })?;
        }
        self.state.shared.iter_mut().for_each(SharedSpace::woken);
        // Nobody else would say it.
        self.state.progress.restored = true;
        self.all_is_mapped();
        Ok(())
    }

    /// Whether the tasks run, or will unless CRIU ends them, and all of them are known.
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
        // It says that restore has finished, with nothing to go by.
        told(receive(&guard, MsgFlags::empty()).map(drop))?;
        told(send(&guard, &[GuardMessage::EventPage], &[self.takeover.memory.as_fd()]))?;
        for message in &self.state.event_log {
            let (message, descriptor) = match *message {
                GuardMessage::Space { id, pid, parent } => match self.state.spaces.get(&id) {
                    Some(served) => (message.clone(), Some(served.uffd.as_fd())),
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

    /// Nobody holds the tasks' descriptors but we: ours stay open until the tasks are dead.
    pub(super) fn kill_tasks(&mut self) {
        if let Err(error) = File::create(&self.takeover.lost) {
            tracing::error!(%error, "cannot create the marker file for tasks killed over lost pages");
        }
        for task in &self.shared.guard_link().tasks {
            if let Err(errno) = kill_task(task.as_fd()) {
                tracing::error!(%errno, "cannot kill a task with missing pages");
            }
        }
        while self.state.spaces.values().any(|served| served.uffd.lives()) {
            std::thread::sleep(Duration::from_millis(TICK_MS.into()));
        }
    }
}
