//! The page service at the target: fills the missing pages of restored tasks, faulted pages first.
//!
//! This is the caller's handle; the service's thread is in `worker`.

use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, channel, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::errno::Errno;

use super::attach::attach;
use super::connection::Connect;
use super::error::ServiceError;
use super::event_page::EventPage;
use super::guard_protocol::{GuardMessage, send};
use super::link::{Breaker, LinkEvent, Outbox, inbox};
use super::state::{Event, Progress, Shared};
use super::store::Store;
use super::takeover::{RespawnGuard, Takeover};
use super::worker::{State, Worker};

/// Batches from the source that wait for the service: 17 MiB at most.
const LINK_EVENTS_MAX: usize = 64;

/// How often a caller who waits looks whether the service has ended.
const LOOK: Duration = Duration::from_millis(50);

/// What a service needs.
pub struct Options {
    /// The directory of the images that the tasks are restored from.
    pub images: PathBuf,
    /// The guard's control socket.
    pub guard: PathBuf,
    /// Starts another guard at the same control socket, one that takes over, when the first has died.
    pub regard: RespawnGuard,
    /// A file that is made before tasks are killed for lack of pages, as the guard does.
    pub lost: PathBuf,
    /// Pages that are here already.
    pub store: Box<dyn Store>,
    /// Makes a connection to the source. It must end in bounded time.
    pub connect: Connect,
    /// A connection over which nothing came for so long is recreated; a living source sends something twice a second.
    pub stale: Duration,
    /// The source counts as silent when nothing came for so long, over any connection.
    pub silence: Duration,
}

/// A running service.
pub struct Service {
    shared: Arc<Shared>,
    breaker: Breaker,
    bell: Outbox<LinkEvent>,
    events: Receiver<Event>,
    thread: Option<JoinHandle<Result<(), ServiceError>>>,
}

impl Service {
    /// Attaches to the guard and serves until no page is missing. When another service served before, goes on where it ended.
    ///
    /// # Errors
    /// When no guard listens, it has another service, or is of another version.
    pub fn start(options: Options) -> Result<Self, ServiceError> {
        let (socket, history) = attach(&options.guard)?;
        let system = |what| {
            move |errno: rustix::io::Errno| ServiceError::System { what, source: Errno::from_raw(errno.raw_os_error()) }
        };
        let (event_page, memory) = EventPage::new().map_err(system("create the event page for the guard"))?;
        send(&socket, &[GuardMessage::EventPage], &[memory.as_fd()]).map_err(|_| ServiceError::GuardDied)?;
        let made = inbox(LINK_EVENTS_MAX);
        let (outbox, inbox) = made.map_err(|source| ServiceError::System { what: "create an eventfd", source })?;
        let (shared, breaker, (tell, events)) = (Arc::new(Shared::new(socket)), Breaker::default(), channel());
        let (link, bell) = (breaker.clone(), outbox.clone());
        let connect = options.connect;
        spawn("pages-link", move || super::link::run(connect, &outbox, &link))?;
        let work = Worker {
            images: options.images,
            store: options.store,
            stored: Vec::new(),
            stale: options.stale,
            silence: options.silence,
            takeover: Takeover { path: options.guard, start: options.regard, event_page, memory, lost: options.lost },
            shared: shared.clone(),
            breaker: breaker.clone(),
            inbox,
            tell,
            state: State::new(history),
        };
        let thread = spawn("pages", move || work.run())?;
        Ok(Self { shared, breaker, bell, events, thread: Some(thread) })
    }

    /// Names a task that is killed, with all that die with it, when pages are missing for good. Name the first process of the
    /// restored pid namespace, as soon as it is there: without it the guard can only keep threads waiting.
    ///
    /// # Errors
    /// When the guard cannot be told.
    pub fn protect(&self, pidfd: OwnedFd) -> Result<(), ServiceError> {
        let mut guard_link = self.shared.guard_link();
        send(&*guard_link.guard, &[GuardMessage::Protect], &[pidfd.as_fd()]).map_err(|_| ServiceError::GuardDied)?;
        guard_link.tasks.push(pidfd);
        Ok(())
    }

    /// Sees to it that tasks wait for missing pages of memory that they share, too: CRIU asks the kernel for that with private
    /// memory alone. To be called when CRIU holds all tasks at `post-restore`, before they may run.
    ///
    /// # Errors
    /// When the service has ended or ends for it: the tasks must not run.
    pub fn watch_shared(&self) -> Result<(), ServiceError> {
        let (tell, watched) = sync_channel(1);
        // Not through the link's queue: it may be long, and the tasks are frozen.
        *self.shared.caller() = Some(tell);
        self.bell.ring();
        while watched.recv_timeout(LOOK).is_err() {
            if self.ended() {
                return Err(ServiceError::Stopped);
            }
        }
        Ok(())
    }

    /// Tells that CRIU holds all tasks at `post-restore`: all their memory is mapped by then, and they can be given every page
    /// before they run. [`Progress::whole`] says when they have: from then on nobody asks the source for anything, whoever is
    /// restarted. Without this, pages that nobody waits for come when the tasks run.
    pub fn tasks_are_held(&self) {
        self.shared.held.store(true, Ordering::Release);
    }

    /// Tells that CRIU is about to let the held tasks run. What it says of that to a guard that dies is lost: from here on the tasks
    /// may run, and another guard takes over. If they do not, since CRIU saw its death, CRIU ends them.
    pub fn tasks_may_run(&self) {
        self.shared.released.store(true, Ordering::Release);
    }

    /// How far it is.
    pub fn progress(&self) -> Progress {
        self.shared.progress()
    }

    /// The next event, if one comes within `wait`.
    pub fn event(&self, wait: Duration) -> Option<Event> {
        self.events.recv_timeout(wait).ok()
    }

    /// Whether it has ended, well or not.
    pub fn ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until no page is missing. The caller bounds the wait by [`Service::ended`], or ends it by [`Service::abandon`].
    ///
    /// # Errors
    /// Why pages are missing still.
    pub fn wait(mut self) -> Result<Progress, ServiceError> {
        self.join()?;
        Ok(self.progress())
    }

    /// Gives the tasks up: the guard kills them.
    pub fn abandon(mut self) {
        // First, so that the guard's hanging up is not taken for its death.
        self.shared.stopped.store(true, Ordering::Release);
        let _ = send(&*self.shared.guard(), &[GuardMessage::Abandon], &[]);
        self.stop();
    }

    fn join(&mut self) -> Result<(), ServiceError> {
        let ended = self.thread.take().map(JoinHandle::join);
        // A panic in our own code: the guard does the rest.
        ended.unwrap_or(Ok(Ok(()))).unwrap_or(Err(ServiceError::Stopped))
    }

    fn stop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        let _ = self.join();
        self.breaker.stop();
    }
}

impl Drop for Service {
    /// Stops it. The guard waits for another service then.
    fn drop(&mut self) {
        self.stop();
    }
}

fn spawn<T: Send + 'static>(
    name: &str,
    run: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, ServiceError> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(run);
    thread.map_err(|error| ServiceError::System {
        what: "start a thread",
        source: Errno::from_raw(error.raw_os_error().unwrap_or(libc::EAGAIN)),
    })
}
