//! Drives a restore through our OCI runtime: the prepared container waits for its checkpoint, is restored and held, is released, and
//! receives its missing pages by post-copy.
//!
//! The OCI runtime blocks inside the engine's start call, and a guard process holds the memory that lacks pages. Both outlive the
//! site's process, which finds them again by their sockets in the container's [`WorkDir`].
//!
//! All calls block, each with a deadline.

mod completion;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::ops::{Deref, DerefMut};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use godwit_checkpoint::inventory::Carried;
use godwit_checkpoint::pages::{self, Connection, MemoryStore, Progress, Service, Store, guard};
use godwit_oci::SOCKET;
use godwit_oci::link::{Link, Listener, RuntimeStatus, SiteCommand};
use godwit_os::deadline::scaled;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};

pub(crate) use self::completion::Completion;
use super::helpers::start_guard;
use super::runtime_link::{as_failed_restore, ask, unexpected_state};
use super::work_dir::WorkDir;
use crate::ErrorKind;
use crate::admission::SiteLimits;

/// The engine makes namespaces, network and mounts: half a second, on a busy machine many.
const PREPARING: Duration = Duration::from_secs(60);

/// A runtime that waits calls again ten times a second. One that was restoring ends CRIU before, and tells.
const CALLING: Duration = Duration::from_secs(10);

/// Between two looks whether there is a runtime that may call.
const AGAIN: Duration = Duration::from_millis(100);

/// Restoring takes tens of milliseconds; the runtime itself gives up after 15 s.
const RESTORING: Duration = Duration::from_secs(25);

/// The last steps of a restore; the runtime itself gives up after ten seconds.
const RELEASING: Duration = Duration::from_secs(20);

/// From the preparation until the images are here: the runtime waits as long.
const GUARD_RESTORE: Duration = godwit_oci::COMING;

/// A site that was ended is back by then, or its container lacks pages that nobody will ever bring.
const GUARD_TIMEOUT: Duration = Duration::from_secs(600);

/// A source that lives sends something twice a second.
const STALE: Duration = Duration::from_secs(2);

/// After this the container is stopped until its source is back: half a state serves nobody.
const SILENCE: Duration = Duration::from_secs(5);

/// As [`LOOK`], while the container stands.
const SOON: Duration = Duration::from_millis(1);

/// How often it is looked whether all pages are here.
const LOOK: Duration = Duration::from_millis(20);

/// The site's side of one restore: its link to our OCI runtime, and the page service.
pub struct PendingRestore {
    work_dir: WorkDir,
    /// None for a container whose runtime has returned.
    listener: Option<Listener>,
    /// Locked for as long as the runtime takes to answer.
    link: Mutex<Option<(Link, RuntimeStatus)>>,
    /// The process in the link's status when that was last unlocked.
    process: Mutex<Option<u32>>,
    service: Mutex<Option<Service>>,
    /// The directory of the images that the container is restored from.
    images: Mutex<PathBuf>,
    is_repaired: AtomicBool,
    has_connections: AtomicBool,
}

impl std::fmt::Debug for PendingRestore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Arrival").field("place", &self.work_dir).finish_non_exhaustive()
    }
}

/// The locked link. Unlocking it publishes the container's process.
struct LinkGuard<'a> {
    link: MutexGuard<'a, Option<(Link, RuntimeStatus)>>,
    process: &'a Mutex<Option<u32>>,
}

impl Deref for LinkGuard<'_> {
    type Target = Option<(Link, RuntimeStatus)>;

    fn deref(&self) -> &Self::Target {
        &self.link
    }
}

impl DerefMut for LinkGuard<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.link
    }
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        *self.process.lock() = match &*self.link {
            Some((_, RuntimeStatus::Ready { holder: pid } | RuntimeStatus::Running { pid })) => {
                u32::try_from(*pid).ok()
            }
            Some((_, RuntimeStatus::Held { pid })) => Some(*pid),
            _ => None,
        };
    }
}

/// A change in the source's reachability during post-copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SourceEvent {
    /// It is silent: the container should stand until it is back.
    SourceSilent,
    /// It is back.
    SourceBack,
}

impl PendingRestore {
    /// Listens for the runtime, which may be waiting since the previous process.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn open(work_dir: WorkDir) -> Result<Self, ErrorKind> {
        let (restore, path) = (Self::released(work_dir.clone())?, work_dir.root().join(SOCKET));
        let listener = Listener::at(&path).map_err(ErrorKind::io("listen at", &path))?;
        Ok(Self { listener: Some(listener), ..restore })
    }

    /// For the post-copy of a container that runs already. It leaves the runtime's socket alone.
    pub(crate) fn released(work_dir: WorkDir) -> Result<Self, ErrorKind> {
        work_dir.make()?;
        let (link, process, service, images, is_repaired, has_connections) = Default::default();
        Ok(Self { work_dir, listener: None, link, process, service, images, is_repaired, has_connections })
    }

    /// Waits until the container is prepared as far as it can be without its images. `stdio` names the standard streams that
    /// it had at the source.
    ///
    /// # Errors
    /// [`ErrorKind::Runtime`] with the runtime's words, or without any when the time has passed; [`ErrorKind::Program`] if it is gone.
    pub fn expect(&self, stdio: &[String; 3]) -> Result<(), ErrorKind> {
        let mut link = self.link();
        self.meet(&mut link, Instant::now() + scaled(PREPARING))?;
        if let Some((_, RuntimeStatus::Prepared { .. })) = &*link {
            let command = SiteCommand::Expect { stdio: stdio.clone(), work: self.work_dir.work(), lazy: true };
            ask(&mut link, &command, scaled(PREPARING))?;
        }
        if fs::metadata(self.work_dir.verify()).is_ok_and(|request| request.len() == 0)
            && matches!(&*link, Some((_, RuntimeStatus::Ready { .. })))
        {
            let reason = "it cannot verify a checkpoint: register this release's `godwit-runtime` with the engine";
            return Err(ErrorKind::Runtime { reason: reason.into() });
        }
        match &*link {
            // The guard is there before CRIU looks for it.
            Some((_, RuntimeStatus::Ready { .. })) => self.start_guard(),
            Some((_, RuntimeStatus::Held { .. })) => Ok(()),
            _ => Err(unexpected_state(&link)),
        }
    }

    /// Whether a runtime waits with this container.
    pub fn is_awaited(&self) -> bool {
        let mut link = self.link();
        let until = Instant::now() + scaled(CALLING);
        while link.is_none() && self.has_runtime() && Instant::now() < until {
            let _ = self.meet(&mut link, Instant::now() + AGAIN);
        }
        link.is_some()
    }

    /// Whether one lives, be it that it waits, restores or gives up, or is still to come.
    pub(crate) fn has_runtime(&self) -> bool {
        match File::open(self.lock()) {
            Ok(lock) => matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)),
            Err(_) => true,
        }
    }

    fn lock(&self) -> PathBuf {
        self.work_dir.root().join(godwit_oci::LOCK)
    }

    /// Whether its engine may have been told its output, and it has not run: it is ready for its images, or restored.
    pub fn is_ready_or_held(&self) -> bool {
        matches!(&*self.link(), Some((_, RuntimeStatus::Ready { .. } | RuntimeStatus::Held { .. })))
    }

    /// Whether the runtime and its holder are alive, and wait for the images. Does not wait for the runtime.
    pub(crate) fn is_ready(&self) -> bool {
        let Some(link) = self.link.try_lock() else { return false };
        let Some((link, RuntimeStatus::Ready { holder })) = &*link else { return false };
        // A runtime that waits sends nothing, so an event is its end.
        poll(&mut [PollFd::new(link.ear(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0)
            && fs::read_link(format!("/proc/{holder}/ns/net")).is_ok()
    }

    /// A process in the prepared container; none once it is restored.
    pub fn holder(&self) -> Option<u32> {
        match &*self.link() {
            Some((_, RuntimeStatus::Ready { holder })) => u32::try_from(*holder).ok(),
            _ => None,
        }
    }

    /// A process in the container, whether that is prepared, restored or released. Does not wait for the runtime.
    pub fn process(&self) -> Option<u32> {
        *self.process.lock()
    }

    /// Where the output of the prepared container goes, and its errors: the pipes that its process will have. None once it is
    /// restored.
    ///
    /// # Errors
    /// [`ErrorKind::Io`].
    pub fn output(&self) -> Result<Option<[File; 2]>, ErrorKind> {
        let Some(holder) = self.holder() else { return Ok(None) };
        let open = |stream: u8| {
            let path = PathBuf::from(format!("/proc/{holder}/fd/{stream}"));
            OpenOptions::new().write(true).open(&path).map_err(ErrorKind::io("open", &path))
        };
        Ok(Some([open(1)?, open(2)?]))
    }

    /// Restores the container and holds it before its first instruction; nothing to do if that is done. What it lacks is asked
    /// for at the Unix socket `source`, but for what `store` has. On a kernel without userfaultfd it gets all its pages here.
    ///
    /// # Errors
    /// [`ErrorKind::Criu`] with CRIU's reason, [`ErrorKind::Runtime`]: nothing of the restore is left.
    pub fn restore(&self, images: &Path, source: &Path, store: Box<dyn Store>) -> Result<(), ErrorKind> {
        let mut link = self.link();
        self.meet(&mut link, Instant::now() + scaled(CALLING))?;
        let began = Instant::now();
        images.clone_into(&mut self.images.lock());
        // If the container is held since the previous process, a service has filled what a store had.
        self.serve(images, source, store)?;
        let serves = began.elapsed();
        if let Some((_, RuntimeStatus::Ready { .. })) = &*link {
            let command = SiteCommand::Restore { images: images.to_owned() };
            ask(&mut link, &command, scaled(RESTORING)).map_err(as_failed_restore)?;
        }
        let Some((_, RuntimeStatus::Held { pid })) = &*link else { return Err(unexpected_state(&link)) };
        let progress = self.service().as_ref().map(Service::progress);
        tracing::debug!(?serves, held = ?began.elapsed(), ?progress, "restore.held");
        self.protect(*pid)?;
        drop(link);
        self.service().as_ref().map_or(Ok(()), Service::watch_shared)?;
        let needs_all_pages = self.service().as_ref().is_some_and(Service::needs_all_pages);
        if needs_all_pages { self.complete() } else { Ok(()) }
    }

    /// Whether this process serves the container's pages.
    pub(crate) fn is_served(&self) -> bool {
        self.service().is_some()
    }

    /// Has the pages that the held container lacks fetched in the background. Each would otherwise stop it for a round trip.
    /// Does nothing during the release, whose steps would wait for the pages' placement.
    pub(crate) fn fetch_ahead(&self) {
        self.service().iter().filter(|_| !self.link.is_locked()).for_each(Service::tasks_are_held);
    }

    /// Whether this process has done all steps before the release, and still serves the pages.
    pub(crate) fn is_restored(&self) -> bool {
        self.has_connections.load(Ordering::Relaxed) && self.service().as_ref().is_some_and(|service| !service.ended())
    }

    /// Gives the held container the kernel state that CRIU loses, unless that is done.
    ///
    /// # Errors
    /// [`ErrorKind::Repair`]: the container must not run.
    pub fn repair(&self, carried: impl FnOnce() -> Result<Carried, ErrorKind>) -> Result<(), ErrorKind> {
        let link = self.link();
        let Some((_, RuntimeStatus::Held { pid })) = &*link else { return Err(unexpected_state(&link)) };
        if !self.is_repaired.load(Ordering::Relaxed) {
            let (carried, tree) = (carried()?, godwit_checkpoint::criu::Tree::of(*pid)?);
            carried.check_places(&self.images.lock()).and_then(|()| carried.apply(&tree)).map_err(ErrorKind::Repair)?;
            self.is_repaired.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Gives the held container the connections of its checkpoint directory, unless that is done.
    pub(crate) fn rebuild_connections(&self, dir: &Path) -> Result<(), ErrorKind> {
        let link = self.link();
        let Some((_, RuntimeStatus::Held { pid })) = &*link else { return Err(unexpected_state(&link)) };
        if !self.has_connections.load(Ordering::Relaxed) {
            super::connections::rebuild(*pid, dir)?;
            self.has_connections.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Holds the restored processes to this site's limits, whatever their checkpoint says.
    pub(crate) fn confine(&self, limits: &SiteLimits) -> Result<(), ErrorKind> {
        if limits.ulimits.is_empty() {
            return Ok(());
        }
        let tree = godwit_checkpoint::criu::Tree::of(self.process().ok_or(ErrorKind::NotRunning)?)?;
        let confined = tree.pids().try_for_each(|pid| limits.confine(pid));
        confined.map_err(|error| ErrorKind::Unsupported(format!("cannot limit a restored process: {error}")))
    }

    /// Performs the steps of [`Self::release`] that can fail, and keeps the container frozen. Idempotent.
    pub fn finish(&self) -> Result<(), ErrorKind> {
        let mut link = self.link();
        self.service().iter().for_each(Service::tasks_may_run);
        ask(&mut link, &SiteCommand::Finish, scaled(RELEASING)).map_err(as_failed_restore)
    }

    /// Lets the restored container run. Whoever calls this has made sure that no other copy does.
    ///
    /// # Errors
    /// [`ErrorKind::Criu`]: it has failed in its last steps and does not run. [`ErrorKind::Deadline`]: it may run.
    pub fn release(&self) -> Result<(), ErrorKind> {
        let mut link = self.link();
        match &*link {
            Some((_, RuntimeStatus::Held { .. })) => {}
            Some((_, RuntimeStatus::Running { .. })) => return Ok(()),
            _ => return Err(unexpected_state(&link)),
        }
        if let Some(service) = &*self.service() {
            service.tasks_may_run();
        }
        match ask(&mut link, &SiteCommand::Release, scaled(RELEASING)) {
            Ok(()) => match &*link {
                Some((_, RuntimeStatus::Running { .. })) => Ok(()),
                _ => Err(unexpected_state(&link)),
            },
            Err(ErrorKind::Runtime { reason }) => Err(ErrorKind::Criu { reason }),
            Err(_) => Err(ErrorKind::Deadline(scaled(RELEASING))),
        }
    }

    /// Gives the running container what it still lacks, until it lacks nothing. `first` is its first process; `news` is
    /// told of the source.
    ///
    /// # Errors
    /// [`ErrorKind::Pages`]: why pages are missing still. Right to ask again. [`ErrorKind::PagesLost`]: it was ended for it.
    pub fn fill(
        &self,
        images: &Path,
        source: &Path,
        first: Option<u32>,
        mut news: impl FnMut(SourceEvent),
    ) -> Result<Progress, ErrorKind> {
        if self.work_dir.lost().exists() {
            return Err(ErrorKind::PagesLost);
        }
        let stands = self.work_dir.stands();
        let mut news = |what: SourceEvent| {
            // Before it stands, and after it goes on: whoever ends in between leaves word of it.
            if what == SourceEvent::SourceSilent {
                let _ = fs::write(&stands, "");
            }
            news(what);
            if what == SourceEvent::SourceBack {
                let _ = fs::remove_file(&stands);
            }
        };
        if !self.ensure_service(images, source, first, &mut news)? {
            return Ok(Progress { finished: true, ..Progress::default() });
        }
        loop {
            let mut service = self.service();
            let Some(running) = service.as_ref() else {
                return Err(ErrorKind::Pages("the page service is not running".into(), None));
            };
            if running.ended() {
                break;
            }
            if running.remote_pages().is_some_and(|pages| pages > 0) && self.work_dir.is_source_lost() {
                fs::write(self.work_dir.lost(), "").map_err(ErrorKind::io("write", &self.work_dir.lost()))?;
                // The guard kills the processes.
                service.take().into_iter().for_each(Service::abandon);
                return Err(ErrorKind::PagesLost);
            }
            let event = running.event(Duration::ZERO);
            // Before the wait: whoever gives the container up would hardly ever get it else.
            drop(service);
            match event {
                Some(pages::Event::SourceSilent) => news(SourceEvent::SourceSilent),
                Some(pages::Event::SourceBack) => news(SourceEvent::SourceBack),
                Some(pages::Event::ConnectionLost(error)) => {
                    tracing::debug!(%error, "pages.reconnect");
                }
                None => std::thread::sleep(LOOK),
            }
        }
        let ended = self.service().take().map(Service::wait);
        // The last page may have come before it was told that the source is back.
        if stands.exists() {
            news(SourceEvent::SourceBack);
        }
        Ok(ended.transpose()?.unwrap_or_default())
    }

    /// Has pages served, unless that is under way; false if none are missing.
    fn ensure_service(
        &self,
        images: &Path,
        source: &Path,
        first: Option<u32>,
        news: &mut impl FnMut(SourceEvent),
    ) -> Result<bool, ErrorKind> {
        if self.service().is_some() {
            return Ok(true);
        }
        // The previous process had it stand. If its source is silent still, that is found out again.
        if self.work_dir.stands().exists() {
            news(SourceEvent::SourceBack);
        }
        if !self.work_dir.guard().exists() {
            return Ok(false);
        }
        self.serve(images, source, Box::new(MemoryStore::default()))?;
        // The guard was told by that process. If it dies, the next one hears from this service whom to end.
        if let Err(cause) = first.map_or(Ok(()), |pid| self.protect(pid)) {
            // Whoever asks again begins again.
            drop(self.service().take());
            return Err(cause);
        }
        Ok(true)
    }

    /// Ends what was prepared or restored, also when its runtime has still to call.
    pub fn cancel(&self) {
        // One that does not call is gone.
        self.is_awaited();
        self.give_up();
    }

    /// Nothing of it may run from here on: calls the runtime off, which waits if what failed was none of its doing, and ends
    /// who guards its pages.
    pub fn give_up(&self) {
        let mut link = self.link();
        if link.is_some() {
            // It says that it was called off, or is gone.
            let _ = ask(&mut link, &SiteCommand::Cancel, scaled(RELEASING));
        }
        drop(link);
        if let Some(service) = self.service().take() {
            service.abandon();
        }
        pages::dismiss(&self.work_dir.guard());
    }

    /// What is left of an earlier try, whose runtime is gone, is no part of the next one.
    pub fn begin(&self) {
        let _ = fs::remove_file(self.lock());
        let _ = fs::remove_file(self.work_dir.detached());
        let _ = fs::remove_file(self.work_dir.source_lost());
        pages::dismiss(&self.work_dir.guard());
    }

    /// The runtime calls, and says where it stands.
    fn meet(&self, link: &mut Option<(Link, RuntimeStatus)>, until: Instant) -> Result<(), ErrorKind> {
        if link.is_some() {
            return Ok(());
        }
        let listener = self.listener.as_ref().ok_or_else(|| unexpected_state(link))?;
        loop {
            let called =
                listener.accept(until).map_err(ErrorKind::io("listen at", &self.work_dir.root().join(SOCKET)))?;
            let mut met = called.ok_or_else(|| ErrorKind::Runtime { reason: "it does not respond".into() })?;
            match met.hear::<RuntimeStatus>(Some(scaled(CALLING))) {
                Ok(RuntimeStatus::Failed { why }) => return Err(ErrorKind::Runtime { reason: why }),
                Ok(reported) => {
                    *link = Some((met, reported));
                    return Ok(());
                }
                // One that has hung up meanwhile calls again.
                Err(_) => {}
            }
        }
    }

    /// Unless there is one since the previous process. One that has died has left its socket, at which nobody answers.
    fn start_guard(&self) -> Result<(), ErrorKind> {
        let guard = self.guard(Some(self.work_dir.lazy_pages()));
        if pages::guard_at(&guard.control).is_some() {
            return Ok(());
        }
        // Of an earlier try, of which nothing is left.
        match fs::remove_file(&guard.lost) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(ErrorKind::io("remove", &guard.lost)(error));
            }
            _ => {}
        }
        start_guard(&guard).map_err(ErrorKind::io("start a guard at", &guard.control))
    }

    /// One that takes over waits for no CRIU.
    fn guard(&self, criu: Option<PathBuf>) -> guard::Config {
        guard::Config {
            criu,
            control: self.work_dir.guard(),
            restore: if self.work_dir.detached().exists() { Duration::MAX } else { scaled(GUARD_RESTORE) },
            patience: scaled(GUARD_TIMEOUT),
            lost: self.work_dir.lost(),
        }
    }

    /// Serves pages, unless that is under way.
    fn serve(&self, images: &Path, source: &Path, store: Box<dyn Store>) -> Result<(), ErrorKind> {
        let mut service = self.service();
        if service.as_ref().is_some_and(|service| !service.ended()) {
            return Ok(());
        }
        let source: PathBuf = source.to_owned();
        let another = self.guard(None);
        let options = pages::Options {
            images: images.to_owned(),
            guard: self.work_dir.guard(),
            regard: Box::new(move || start_guard(&another)),
            lost: self.work_dir.lost(),
            store,
            connect: Box::new(move || Connection::unix(UnixStream::connect(&source)?)),
            stale: scaled(STALE),
            silence: scaled(SILENCE),
        };
        *service = Some(Service::start(options)?);
        Ok(())
    }

    /// The container dies rather than read a zero.
    fn protect(&self, pid: u32) -> Result<(), ErrorKind> {
        let root = godwit_checkpoint::criu::Tree::of(pid).and_then(|tree| tree.root())?;
        Ok(self.service().as_ref().map_or(Ok(()), |service| service.protect(root))?)
    }

    fn link(&self) -> LinkGuard<'_> {
        LinkGuard { link: self.link.lock(), process: &self.process }
    }

    fn service(&self) -> MutexGuard<'_, Option<Service>> {
        self.service.lock()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::Command;

    use godwit_protocol::ContainerId;

    use super::*;

    /// In a thread, in place of a process of its own.
    fn guarded(arrival: &PendingRestore) {
        let guard = arrival.guard(Some(arrival.work_dir.lazy_pages()));
        std::thread::spawn(move || guard::run(&guard));
        while pages::guard_at(&arrival.work_dir.guard()).is_none() {
            std::thread::sleep(SOON);
        }
    }

    #[test]
    fn a_runtime_that_ignores_the_request_to_verify_gets_no_images() {
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        let arrival = PendingRestore::open(work_dir.clone()).unwrap();
        fs::write(work_dir.verify(), "").unwrap();
        let mut runtime = Link::call(&work_dir.root().join(SOCKET), None).unwrap();
        runtime.say(&RuntimeStatus::Ready { holder: 1 }).unwrap();
        let refused = arrival.expect(&Default::default()).unwrap_err().to_string();
        assert!(refused.contains("cannot verify"), "{refused}");
    }

    #[test]
    fn a_container_that_an_earlier_life_had_stand_goes_on() {
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        let arrival = PendingRestore::open(work_dir.clone()).unwrap();
        fs::write(work_dir.stands(), "").unwrap();
        let mut heard = Vec::new();
        arrival.fill(Path::new(""), Path::new(""), None, |news| heard.push(news)).unwrap();
        assert_eq!(heard, [SourceEvent::SourceBack]);
        assert!(!work_dir.stands().exists());
    }

    /// As root: a guard talks to nobody else.
    #[test]
    fn a_container_that_stands_for_its_silent_source_does_not_go_on_because_somebody_asks_again() {
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        let arrival = PendingRestore::open(work_dir.clone()).unwrap();
        guarded(&arrival);
        let nowhere = Path::new("/nowhere");
        arrival.serve(run.path(), nowhere, Box::new(MemoryStore::default())).unwrap();
        fs::write(work_dir.stands(), "").unwrap();
        let mut heard = Vec::new();
        assert!(arrival.ensure_service(run.path(), nowhere, None, &mut |news| heard.push(news)).unwrap());
        arrival.give_up();
        assert!(heard.is_empty(), "{heard:?}");
    }

    /// As root, too.
    #[test]
    fn a_container_that_is_filled_after_a_restart_is_ended_when_its_pages_are_given_up() {
        let run = tempfile::tempdir().unwrap();
        let arrival = PendingRestore::open(WorkDir::of(run.path(), ContainerId([1; 16]))).unwrap();
        guarded(&arrival);
        let mut container = Command::new("sleep").arg("60").spawn().unwrap();
        let first = Some(container.id());
        assert!(arrival.ensure_service(run.path(), Path::new("/nowhere"), first, &mut |_| ()).unwrap());
        arrival.give_up();
        assert_eq!(container.wait().unwrap().signal(), Some(9));
    }

    #[test]
    fn a_container_whose_runtime_goes_away_when_it_is_to_let_it_run_may_run() {
        let run = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(run.path(), ContainerId([1; 16]));
        let arrival = PendingRestore::open(work_dir.clone()).unwrap();
        let runtime = std::thread::spawn(move || {
            let mut site = Link::call(&work_dir.root().join(SOCKET), None).unwrap();
            site.say(&RuntimeStatus::Held { pid: 1 }).unwrap();
            site.hear::<SiteCommand>(None).unwrap()
        });
        assert!(arrival.is_awaited());
        let released = arrival.release();
        assert!(matches!(released, Err(ErrorKind::Deadline(_))), "{released:?}");
        assert_eq!(runtime.join().unwrap(), SiteCommand::Release);
    }
}
