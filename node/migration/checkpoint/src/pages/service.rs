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

/// The most batches from the source that queue for the service: 17 MiB.
const LINK_EVENTS_MAX: usize = 64;

/// How often a blocked caller checks whether the service has ended.
const LOOK: Duration = Duration::from_millis(50);

/// The settings and resources of a page service.
pub struct Options {
    /// The directory of the images that the tasks are restored from.
    pub images: PathBuf,
    /// The guard's control socket.
    pub guard: PathBuf,
    /// Starts a replacement guard at the same control socket after the guard has died.
    pub regard: RespawnGuard,
    /// The marker file that the service, like the guard, creates before it kills tasks over lost pages.
    pub lost: PathBuf,
    /// The pages that the target already has.
    pub store: Box<dyn Store>,
    /// Connects to the source. The call must return in bounded time.
    pub connect: Connect,
    /// Reconnect after this long without data on a connection. A live source sends at least twice a second.
    pub stale: Duration,
    /// Report the source as silent after this long without data on any connection.
    pub silence: Duration,
}

/// The handle of a running page service.
pub struct Service {
    shared: Arc<Shared>,
    breaker: Breaker,
    bell: Outbox<LinkEvent>,
    events: Receiver<Event>,
    thread: Option<JoinHandle<Result<(), ServiceError>>>,
}

impl Service {
    /// Attaches to the guard and starts threads that serve until no page is missing, continuing the work of any earlier service.
    ///
    /// # Errors
    /// When no guard listens, or the guard has another service or another protocol version.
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

    /// Registers a task to kill if pages are lost. Pass the init process of the restored pid namespace, whose death
    /// kills the others, as soon as it exists: without it the guard can only keep threads blocked.
    ///
    /// # Errors
    /// When the message cannot be sent to the guard.
    pub fn protect(&self, pidfd: OwnedFd) -> Result<(), ServiceError> {
        let mut guard_link = self.shared.guard_link();
        send(&*guard_link.guard, &[GuardMessage::Protect], &[pidfd.as_fd()]).map_err(|_| ServiceError::GuardDied)?;
        guard_link.tasks.push(pidfd);
        Ok(())
    }

    /// Registers the tasks' shared memory with userfaultfd, since CRIU registers only private memory. Call this while
    /// CRIU holds all tasks at `post-restore`, before they may run.
    ///
    /// # Errors
    /// When the service has ended, or the registration fails. The tasks must not run then.
    pub fn watch_shared(&self) -> Result<(), ServiceError> {
        let (tell, watched) = sync_channel(1);
        // Bypass the link's queue: it may be long, and this wait adds to the downtime.
        *self.shared.caller() = Some(tell);
        self.bell.ring();
        while watched.recv_timeout(LOOK).is_err() {
            if self.ended() {
                return Err(ServiceError::Stopped);
            }
        }
        Ok(())
    }

    /// Tells the service that CRIU holds all tasks at `post-restore`, with all memory mapped, so that every page can be
    /// fetched before they run. Without this call, background fetching starts when the tasks run.
    pub fn tasks_are_held(&self) {
        if !self.shared.held.swap(true, Ordering::Release) {
            self.bell.ring();
        }
    }

    /// Has the held tasks get their stored shared memory too, which otherwise waits until they run. [`Progress::whole`] reports
    /// completion; after that not even a restarted service needs the source.
    pub fn place_all(&self) {
        if !self.shared.awaits_all.swap(true, Ordering::Release) {
            self.bell.ring();
        }
    }

    /// Tells the service that CRIU is about to release the held tasks. CRIU's own notice is lost if the guard dies, so
    /// after this call the service assumes that the tasks may run, and replaces a dead guard. If CRIU notices the
    /// guard's death instead, it kills the tasks.
    pub fn tasks_may_run(&self) {
        self.shared.released.store(true, Ordering::Release);
    }

    /// Whether the tasks cannot wait for a page, because the kernel has no userfaultfd. Nothing may read their memory, and they must
    /// not be released, before [`Progress::whole`]. Known once [`Service::watch_shared`] has returned.
    pub fn needs_all_pages(&self) -> bool {
        self.shared.needs_all_pages.load(Ordering::Acquire)
    }

    /// The service's current counters and status.
    pub fn progress(&self) -> Progress {
        self.shared.progress()
    }

    /// The pages that must still come from the source, as opposed to the local store. None until all tasks are held or run.
    pub fn remote_pages(&self) -> Option<u64> {
        *self.shared.remote.lock()
    }

    /// The next event, if one comes within `wait`.
    pub fn event(&self, wait: Duration) -> Option<Event> {
        self.events.recv_timeout(wait).ok()
    }

    /// Whether the service's thread has ended, successfully or not.
    pub fn ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until no page is missing. The caller bounds the wait by [`Service::ended`], or ends it by [`Service::abandon`].
    ///
    /// # Errors
    /// The error that ended the service while pages were missing.
    pub fn wait(mut self) -> Result<Progress, ServiceError> {
        self.join()?;
        Ok(self.progress())
    }

    /// Stops the service, and has the guard kill the tasks.
    pub fn abandon(mut self) {
        // Set the flag first, so that the guard's hangup is not mistaken for its death.
        self.shared.stopped.store(true, Ordering::Release);
        let _ = send(&*self.shared.guard(), &[GuardMessage::Abandon], &[]);
        self.stop();
    }

    fn join(&mut self) -> Result<(), ServiceError> {
        let ended = self.thread.take().map(JoinHandle::join);
        // A panic of the thread counts as a stop: the guard still protects the tasks.
        ended.unwrap_or(Ok(Ok(()))).unwrap_or(Err(ServiceError::Stopped))
    }

    fn stop(&mut self) {
        self.shared.stopped.store(true, Ordering::Release);
        let _ = self.join();
        self.breaker.stop();
    }
}

impl Drop for Service {
    /// Stops the service. The guard then waits for another one.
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
