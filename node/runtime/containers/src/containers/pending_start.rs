//! Starts a container in its engine before its checkpoint exists: `godwit-runtime` blocks inside the engine's start call.
//!
//! Meanwhile the engine has the container locked and answers no query about it. The last inspect result is therefore saved in the
//! work directory, as [`AWAITED`], and read from there. A sleeper may wait for months, so its start is *detached*: the call returns
//! at once, and the engine takes the waiting container for a running one.
//!
//! Fence renewals and queries run beside a container's tasks, so two rules keep the runtime's socket with one listener:
//!
//! Invariant: a start is registered in [`PendingStarts`] before its note is written, and until its cancellation has ended. A note
//! without an entry therefore belongs to no start of this process, and may be adopted.
//! Invariant: the socket is opened only with the container's [`Turn`], which is held until the start is registered or given up.

use std::collections::HashMap;
use std::fs;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::FutureExt;
use godwit_checkpoint::precopy;
use godwit_dataplane::lan::Occasion;
use godwit_dataplane::link_local;
use godwit_oci::AWAITED;
use godwit_oci::settings::Settings;
use godwit_os::deadline::scaled;
use godwit_protocol::ContainerId;
use tokio::sync::{Mutex, Notify, OwnedMutexGuard};
use tokio::time::timeout;

use super::Containers;
use super::needs::NeedsBook;
use crate::blocking::{QUICK, on_thread};
use crate::disk::{self, read_json, write_json};
use crate::engine::{Container, Engine, Starting};
use crate::logs::transfer::{self, LiveImport, Replay};
use crate::migration::file_sync::Syncing;
use crate::migration::file_sync::tmpfs::IncomingTmpfs;
use crate::migration::restore::PendingRestore;
use crate::migration::work_dir::WorkDir;
use crate::{ErrorKind, State};

/// An engine whose container's runtime has ended clears its network away: a second, on a busy machine many.
const ENDING: Duration = Duration::from_secs(30);

/// The containers that wait for their checkpoint in our OCI runtime.
#[derive(Default)]
pub(super) struct PendingStarts {
    registered: parking_lot::Mutex<HashMap<ContainerId, Arc<PendingStart>>>,
    turns: parking_lot::Mutex<HashMap<ContainerId, Weak<Mutex<()>>>>,
    /// Notified when a note was written, before the engine locks its container.
    noted: Notify,
}

/// The exclusive right to listen for one container's runtime. Blocking work owns it, because that outlives a cancelled caller.
struct Turn {
    _held: OwnedMutexGuard<()>,
}

impl PendingStarts {
    fn registered(&self) -> parking_lot::MutexGuard<'_, HashMap<ContainerId, Arc<PendingStart>>> {
        self.registered.lock()
    }

    pub(super) fn get(&self, container: ContainerId) -> Option<Arc<PendingStart>> {
        self.registered().get(&container).cloned()
    }

    pub(super) fn remove(&self, container: ContainerId) -> Option<Arc<PendingStart>> {
        self.registered().remove(&container)
    }

    fn register(&self, container: ContainerId, restore: PendingRestore, _: &Turn) -> Arc<PendingStart> {
        let pending = PendingStart::new(restore);
        self.registered().insert(container, Arc::clone(&pending));
        pending
    }

    async fn turn(&self, container: ContainerId) -> Turn {
        let lock = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| turn.strong_count() > 0);
            let lock = turns.get(&container).and_then(Weak::upgrade).unwrap_or_default();
            turns.insert(container, Arc::downgrade(&lock));
            lock
        };
        Turn { _held: lock.lock_owned().await }
    }
}

/// A start call to the engine that waits for the container's checkpoint.
pub(super) struct PendingStart {
    pub restore: PendingRestore,
    /// The pre-copied pages.
    precopy: parking_lot::Mutex<Option<precopy::Receiver>>,
    /// The import of its log, while it runs at the source.
    log: parking_lot::Mutex<Option<LiveImport>>,
    /// Its tmpfs mounts, until the restore.
    tmpfs: parking_lot::Mutex<Option<IncomingTmpfs>>,
    /// Its files, once they are all here.
    syncing: parking_lot::Mutex<Option<Syncing>>,
    /// Bytes of memory, files and log that were received before the freeze.
    pub precopy_bytes: AtomicU64,
    /// Whether this process has set up its network.
    is_connected: AtomicBool,
    /// The engine's start call; none if the previous process made it.
    started: Mutex<Option<Starting>>,
}

impl PendingStart {
    pub(super) fn new(restore: PendingRestore) -> Arc<Self> {
        let (precopy, log, tmpfs, syncing, precopy_bytes, is_connected) = Default::default();
        Arc::new(Self { restore, precopy, log, tmpfs, syncing, precopy_bytes, is_connected, started: Mutex::default() })
    }

    pub(super) fn precopy(&self) -> parking_lot::MutexGuard<'_, Option<precopy::Receiver>> {
        self.precopy.lock()
    }

    pub(super) fn log(&self) -> parking_lot::MutexGuard<'_, Option<LiveImport>> {
        self.log.lock()
    }

    pub(super) fn tmpfs(&self) -> parking_lot::MutexGuard<'_, Option<IncomingTmpfs>> {
        self.tmpfs.lock()
    }

    pub(super) fn syncing(&self) -> parking_lot::MutexGuard<'_, Option<Syncing>> {
        self.syncing.lock()
    }

    /// Lets the processes run, once the data that they consider synced is on disk.
    pub(super) fn release(&self, found: &Container) -> Result<(), ErrorKind> {
        let began = Instant::now();
        self.await_files(found)?;
        tracing::debug!(synced = ?began.elapsed(), "containers.released");
        self.restore.release()
    }

    /// Waits until its files are on disk. Later calls return at once.
    pub(super) fn await_files(&self, found: &Container) -> Result<(), ErrorKind> {
        let mut state = self.syncing();
        match state.take() {
            Some(syncing) => syncing.wait()?,
            // The previous process has laid them out.
            None => disk::sync(&found.folders())?,
        }
        *state = Some(Syncing::default());
        Ok(())
    }

    /// For what it has written elsewhere; none once it is restored.
    pub(super) fn replay(
        &self,
        engine: &dyn Engine,
        found: &Container,
        work_dir: &WorkDir,
    ) -> Result<Option<Replay>, ErrorKind> {
        let Some(output) = self.restore.output()? else { return Ok(None) };
        Replay::new(engine.replay_to(found, output)?, work_dir.root()).map(Some)
    }
}

impl Container {
    /// What was known of a container before the engine locked it.
    pub(super) fn read_awaited(work_dir: &WorkDir) -> Result<Option<Self>, ErrorKind> {
        read_json(&work_dir.root().join(AWAITED))
    }

    /// Our OCI runtime sees it, too: from here on the container is not started from its beginning.
    fn mark_awaited(&self, work_dir: &WorkDir) -> Result<(), ErrorKind> {
        write_json(&work_dir.root().join(AWAITED), self)
    }

    /// From here on the engine is asked again.
    pub(super) fn clear_awaited(work_dir: &WorkDir) {
        let _ = fs::remove_file(work_dir.root().join(AWAITED));
    }
}

impl Containers {
    /// Has the engine start a created container, up to the point where our OCI runtime waits for the checkpoint.
    pub(super) async fn begin_start(
        &self,
        container: ContainerId,
        stdio: &[String; 3],
    ) -> Result<Arc<PendingStart>, ErrorKind> {
        let (turn, adopted) = self.adopt_start(container, self.pending_starts.turn(container).await).await?;
        if let Some(pending) = adopted {
            drop(turn);
            let (waits, stdio) = (Arc::clone(&pending), stdio.clone());
            on_thread(move || waits.restore.expect(&stdio)).await?;
            self.connect(container, &self.expect(container).await?, &pending).await?;
            return Ok(pending);
        }
        let found = self.engine.renew(self.expect(container).await?).await?;
        self.ready_devices(container).await?;
        let needs = NeedsBook(&self.config);
        needs.plan(container, needs.expected(container)?).await?;
        self.ready_member(container, &found).await?;
        let pending = self.register_start(container, &found, turn).await?;
        match self.enter(container, &found, &pending, stdio.clone()).await {
            Ok(Ok(())) => self.connect(container, &found, &pending).await.map(|()| pending),
            Ok(Err(unprepared)) => {
                self.cancel_start(container, &pending).await;
                Err(unprepared)
            }
            Err(refused) => {
                Container::clear_awaited(&self.work_dir(container));
                self.pending_starts.remove(container);
                Err(refused)
            }
        }
    }

    /// The log into which a start imports that of another site. A sleeper continues its own.
    fn imported_log(&self, container: ContainerId, found: &Container) -> Option<std::path::PathBuf> {
        self.sleepers.of(&container).is_none().then(|| found.log.clone())
    }

    /// Listens for the runtime of a new start.
    async fn register_start(
        &self,
        container: ContainerId,
        found: &Container,
        turn: Turn,
    ) -> Result<Arc<PendingStart>, ErrorKind> {
        let (at, log) = (self.target_work_dir(container), self.imported_log(container, found));
        let settings = Settings { criu: self.config.criu.clone(), deadline_scale: godwit_os::deadline::scale() };
        let is_detached = self.sleepers.is_asleep(&container);
        // A sleeper's checkpoint is this site's own: one that would have to be verified is not taken.
        let verifies =
            self.config.site_limits(container)?.verifies_checkpoint && self.sleepers.of(&container).is_none();
        let (restore, turn) = on_thread(move || {
            let restore = PendingRestore::open(at.clone())?;
            restore.begin();
            let _ = fs::remove_file(at.verify());
            if verifies {
                fs::write(at.verify(), "").map_err(ErrorKind::io("write in", at.root()))?;
            }
            if is_detached {
                // The mark of an earlier waking would keep this one from being released.
                let _ = fs::remove_file(at.ran());
                fs::write(at.detached(), "").map_err(ErrorKind::io("write in", at.root()))?;
            }
            settings.write(at.root()).map_err(ErrorKind::io("write the runtime's settings in", at.root()))?;
            // It never ran: what it has logged is from a restore that failed.
            log.map_or(Ok(()), |log| transfer::begin_again(&log, at.root()))?;
            Ok((restore, turn))
        })
        .await?;
        Ok(self.pending_starts.register(container, restore, &turn))
    }

    /// Writes the note, calls the engine, and waits for the runtime. After the outer error no start call is under way; the inner
    /// one is the runtime's.
    async fn enter(
        &self,
        container: ContainerId,
        found: &Container,
        pending: &Arc<PendingStart>,
        stdio: [String; 3],
    ) -> Result<Result<(), ErrorKind>, ErrorKind> {
        let mut started = pending.started.lock().await;
        found.mark_awaited(&self.work_dir(container))?;
        self.pending_starts.noted.notify_waiters();
        let (starting, waits) = (started.insert(self.engine.enter(found).await?), Arc::clone(pending));
        let mut preparing = pin!(on_thread(move || waits.restore.expect(&stdio)));
        let answer = tokio::select! {
            biased;
            answer = starting => answer,
            prepared = &mut preparing => return Ok(prepared),
        };
        *started = None;
        answer??;
        if self.work_dir(container).detached().exists() {
            return Ok(preparing.await);
        }
        Err(ErrorKind::Runtime { reason: "the engine started the container without waiting for its checkpoint".into() })
    }

    /// Inspects a container, or reads its note as soon as it has one: the engine may lock it while the query is on its way.
    pub(super) async fn inspect_or_note(&self, container: ContainerId, id: &str) -> Result<Container, ErrorKind> {
        let mut inspected = pin!(self.engine.inspect(id));
        loop {
            let noted = self.pending_starts.noted.notified();
            if let Some(entering) = Container::read_awaited(&self.work_dir(container))? {
                return Ok(entering);
            }
            tokio::select! {
                answer = &mut inspected => return answer.map(|found| self.with_stopped_flag(container, found)),
                () = noted => {}
            }
        }
    }

    /// Sets up the network of a prepared container, once: that runs `nft`, which takes a fifth of a downtime.
    async fn connect(
        &self,
        container: ContainerId,
        found: &Container,
        pending: &Arc<PendingStart>,
    ) -> Result<(), ErrorKind> {
        let holder = pending.restore.holder().filter(|_| !pending.is_connected.load(Ordering::Relaxed));
        let Some(holder) = holder else { return Ok(()) };
        let connected = async {
            self.fence_prepared(container, holder).await?;
            let deploy = found.spec()?.deploy;
            self.routes
                .add_lan_address(
                    &self.config.run,
                    (deploy.container, deploy.address),
                    &deploy.options.network,
                    Occasion::Preparation,
                )
                .await?;
            let address = deploy.address;
            self.routes.hold_outgoing(address).await;
            tokio::join!(self.engine.connect(found, holder), self.routes.forget_stale(address)).0?;
            link_local::settle(holder, address).await.map_err(ErrorKind::from)
        }
        .await;
        pending.is_connected.store(connected.is_ok(), Ordering::Relaxed);
        if connected.is_err() {
            self.cancel_start(container, pending).await;
        }
        connected
    }

    /// The container's start, from its registration on; also one of the previous process, whose runtime still waits.
    ///
    /// It waits for neither the engine nor the runtime, unless it has to adopt a start.
    pub(super) async fn pending_start(&self, container: ContainerId) -> Result<Option<Arc<PendingStart>>, ErrorKind> {
        let is_noted = self.work_dir(container).root().join(AWAITED).exists();
        match self.pending_starts.get(container) {
            None if is_noted => Ok(self.adopt_start(container, self.pending_starts.turn(container).await).await?.1),
            registered => Ok(registered),
        }
    }

    /// The registered start, or else the one that the note tells of. Removes a note whose start has ended.
    async fn adopt_start(
        &self,
        container: ContainerId,
        turn: Turn,
    ) -> Result<(Turn, Option<Arc<PendingStart>>), ErrorKind> {
        if let Some(pending) = self.pending_starts.get(container) {
            return Ok((turn, Some(pending)));
        }
        let work_dir = self.target_work_dir(container);
        let Some(known) = Container::read_awaited(&work_dir)? else { return Ok((turn, None)) };
        let (at, log) = (work_dir.clone(), self.imported_log(container, &known));
        let (restore, awaited, turn) = on_thread(move || {
            let restore = PendingRestore::open(at.clone())?;
            let mut awaited = restore.is_awaited();
            if restore.is_ready_or_held() && !log.map_or(Ok(true), |log| transfer::is_settled(&log, at.root()))? {
                // What that process told the engine last is lost, or has still to come.
                restore.give_up();
                awaited = false;
            }
            Ok((restore, awaited, turn))
        })
        .await?;
        if !awaited {
            // An engine that is late has still to call the runtime, which without the note would start the container from its
            // beginning. It answers nothing about the container before that call has ended.
            let answer = timeout(scaled(QUICK), self.engine.inspect(&known.id)).await;
            match answer.unwrap_or(Err(ErrorKind::Deadline(scaled(QUICK)))) {
                Ok(_) if self.sleepers.is_asleep(&container) => self.end_detached(container).await?,
                Ok(_) | Err(ErrorKind::Absent) => {}
                Err(cause) => return Err(cause),
            }
            Container::clear_awaited(&work_dir);
            return Ok((turn, None));
        }
        let pending = self.pending_starts.register(container, restore, &turn);
        Ok((turn, Some(pending)))
    }

    /// Guards work on the starts of some containers: if it fails, they are cancelled before its error is returned.
    ///
    /// Dropping the future cancels nothing, because blocking work outlives it and may yet release the processes. The starts then stay
    /// registered for the next call, as they stay noted for the next process after a kill.
    pub(super) async fn cancel_on_failure<T>(
        &self,
        containers: &[ContainerId],
        work: impl Future<Output = Result<T, ErrorKind>>,
    ) -> Result<T, ErrorKind> {
        let result = work.await;
        if result.is_err() {
            self.cancel_starts(containers).await;
        }
        result
    }

    /// Cancels the registered starts of some containers side by side.
    pub(super) async fn cancel_starts(&self, containers: &[ContainerId]) {
        let mut cancellations = Vec::new();
        for &container in containers {
            if let Some(pending) = self.pending_starts.get(container) {
                cancellations.push(async move { self.cancel_start(container, &pending).await });
            }
        }
        futures::future::join_all(cancellations).await;
    }

    /// Returns once a container has no start, not even one of the previous process.
    pub(super) async fn end_starts(&self, container: ContainerId) -> Result<(), ErrorKind> {
        while let Some(pending) = self.pending_start(container).await? {
            self.cancel_start(container, &pending).await;
        }
        Ok(())
    }

    /// Cancels the restore. The engine answers queries about the container again once its start call has returned.
    async fn cancel_start(&self, container: ContainerId, pending: &Arc<PendingStart>) {
        let ends = Arc::clone(pending);
        if let Err(cause) = on_thread(move || {
            // The engine waits until nobody can write to its container's output.
            drop(ends.log().take());
            // The allocator would keep the container's cgroup from being removed.
            drop(ends.tmpfs().take());
            ends.restore.cancel();
            Ok(())
        })
        .await
        {
            tracing::warn!(%container, %cause, "cannot cancel the restore: its page guard may remain");
        }
        // Else the note stays, and `pending_start` looks again.
        let ended = self.await_engine(container, pending).then(|()| self.end_detached(container));
        if let Ok(Ok(())) = timeout(scaled(ENDING), ended).await {
            Container::clear_awaited(&self.work_dir(container));
        }
        self.pending_starts.remove(container);
    }

    /// Returns once the engine knows that a detached start has ended without a restore.
    async fn end_detached(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let work_dir = self.work_dir(container);
        let Some(known) = Container::read_awaited(&work_dir)?.filter(|_| work_dir.detached().exists()) else {
            return Ok(());
        };
        match self.engine.inspect(&known.id).await {
            Ok(found) if found.state == State::Running => self.engine.stop(&found.with_short_stop()?).await,
            Ok(_) | Err(ErrorKind::Absent) => Ok(()),
            Err(cause) => Err(cause),
        }
    }

    pub(super) async fn await_engine(&self, container: ContainerId, pending: &PendingStart) {
        let mut started = pending.started.lock().await;
        let Some(starting) = started.as_mut() else { return };
        let answer = starting.await;
        *started = None;
        match answer {
            Ok(Ok(())) => {}
            Ok(Err(cause)) => tracing::info!(%container, %cause, "the engine failed to start the container"),
            Err(error) => tracing::warn!(%container, %error, "the task that starts the container failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::{Path, PathBuf};
    use std::thread;

    use godwit_oci::fence::{Deadline, MARKERS};
    use godwit_oci::link::{Link, RuntimeStatus, SiteCommand};
    use godwit_oci::{LOCK, SOCKET};
    use tokio::sync::oneshot;

    use super::*;
    use crate::State;
    use crate::containers::fence::Fences;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;
    use crate::traits::StateOps;

    /// More than all takes but the engine's answer, which does not come.
    const SOON: Duration = Duration::from_millis(500);

    #[tokio::test]
    async fn a_container_stays_awaited_for_as_long_as_its_engine_starts_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut containers = containers(dir.path(), State::Prepared);
        let container = spec().deploy.container;
        let work_dir = containers.work_dir(container);
        work_dir.make().unwrap();
        // The previous process has asked for it, and no runtime calls.
        containers.idle().found.mark_awaited(&work_dir).unwrap();
        File::create(work_dir.root().join(LOCK)).unwrap();
        containers.idle_mut().is_starting = true;
        assert!(timeout(SOON, containers.pending_start(container)).await.is_err());
        assert!(Container::read_awaited(&work_dir).unwrap().is_some());
        containers.idle_mut().is_starting = false;
        assert!(containers.pending_start(container).await.unwrap().is_none());
        assert!(Container::read_awaited(&work_dir).unwrap().is_none());
    }

    #[tokio::test]
    async fn a_container_that_the_previous_process_has_released_is_running() {
        let dir = tempfile::tempdir().unwrap();
        let (containers, container) = (containers(dir.path(), State::Running), spec().deploy.container);
        let work_dir = containers.work_dir(container);
        work_dir.make().unwrap();
        Container { state: State::Prepared, ..containers.idle().found.clone() }.mark_awaited(&work_dir).unwrap();
        File::create(work_dir.root().join(LOCK)).unwrap();
        assert_eq!(containers.state(container).await.unwrap(), State::Running);
    }

    #[tokio::test]
    async fn a_container_stays_awaited_until_its_engine_knows_that_its_runtime_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Prepared);
        let container = spec().deploy.container;
        let work_dir = containers.work_dir(container);
        let (at, (speaks, spoken)) = (work_dir.clone(), oneshot::channel());
        let runtime = thread::spawn(move || {
            while Container::read_awaited(&at).unwrap().is_none() {
                thread::sleep(Duration::from_millis(1));
            }
            File::create(at.root().join(LOCK)).unwrap();
            let mut site = Link::call(&at.root().join(SOCKET), None).unwrap();
            site.say(&RuntimeStatus::Failed { why: "no CRIU".into() }).unwrap();
            speaks.send(()).unwrap();
        });
        let stdio = ["/dev/null"; 3].map(str::to_owned);
        let mut enters = pin!(containers.begin_start(container, &stdio));
        // The runtime finds nobody when this has ended.
        tokio::select! {
            _ = &mut enters => panic!("its engine has not answered"),
            spoken = spoken => spoken.unwrap(),
        }
        assert!(timeout(SOON, enters).await.is_err());
        runtime.join().unwrap();
        assert!(Container::read_awaited(&work_dir).unwrap().is_some());
    }

    #[tokio::test]
    async fn a_container_that_an_earlier_life_has_restored_is_kept_only_if_its_log_is_settled() {
        for (logged, is_kept) in [("", true), ("t stdout F nobody has seen this written\n", false)] {
            let dir = tempfile::tempdir().unwrap();
            let containers = containers(dir.path(), State::Prepared);
            let container = spec().deploy.container;
            let work_dir = containers.work_dir(container);
            work_dir.make().unwrap();
            containers.idle().found.mark_awaited(&work_dir).unwrap();
            fs::write(&containers.idle().found.log, logged).unwrap();
            let runtime = thread::spawn(move || {
                let mut site = Link::call(&work_dir.root().join(SOCKET), None).unwrap();
                site.say(&RuntimeStatus::Held { pid: 1 }).unwrap();
                site.hear::<SiteCommand>(None).ok()
            });
            assert_eq!(containers.pending_start(container).await.unwrap().is_some(), is_kept, "{logged:?}");
            drop(containers);
            assert_eq!(runtime.join().unwrap(), (!is_kept).then_some(SiteCommand::Cancel));
        }
    }

    /// Containers with a fence, on an engine whose start call never returns.
    fn fenced(directory: &Path) -> (Containers, ContainerId, WorkDir) {
        let (mut containers, container) = (containers(directory, State::Prepared), spec().deploy.container);
        containers.fences = Fences::new(directory);
        fs::create_dir(directory.join(MARKERS)).unwrap();
        File::create(directory.join(MARKERS).join(container.to_string())).unwrap();
        let work_dir = containers.work_dir(container);
        work_dir.make().unwrap();
        (containers, container, work_dir)
    }

    /// Acts as an OCI runtime that has prepared its container. Returns the site's first command.
    async fn call_site(work_dir: &WorkDir) -> Option<SiteCommand> {
        let socket = work_dir.root().join(SOCKET);
        let call = move || {
            let mut site = Link::call(&socket, None).unwrap();
            site.say(&RuntimeStatus::Prepared { container: "here".into(), holder: 1 }).unwrap();
            site.hear(Some(QUICK)).ok()
        };
        tokio::task::spawn_blocking(call).await.unwrap()
    }

    #[tokio::test]
    async fn a_renewal_of_the_fence_leaves_a_start_that_waits_for_its_runtime_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (containers, container, work_dir) = fenced(dir.path());
        let meanwhile = async {
            while Container::read_awaited(&work_dir).unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            // The runtime calls only after the renewal, which therefore cannot have waited for it.
            containers.set_fence(container, Deadline::default()).await.unwrap();
            assert!(Container::read_awaited(&work_dir).unwrap().is_some(), "the renewal has removed the note");
            call_site(&work_dir).await
        };
        let stdio = ["/dev/null"; 3].map(str::to_owned);
        tokio::select! {
            _ = containers.begin_start(container, &stdio) => panic!("its engine has not answered"),
            command = meanwhile => assert!(matches!(command, Some(SiteCommand::Expect { .. })), "{command:?}"),
        }
    }

    #[tokio::test]
    async fn a_renewal_of_the_fence_leaves_a_start_that_is_being_cancelled_alone() {
        let dir = tempfile::tempdir().unwrap();
        let (containers, container, work_dir) = fenced(dir.path());
        containers.idle().found.mark_awaited(&work_dir).unwrap();
        let adopted = async {
            let pending = containers.pending_start(container).await.unwrap().unwrap();
            *pending.started.lock().await = Some(tokio::spawn(std::future::pending()));
            containers.cancel_start(container, &pending).await;
        };
        let meanwhile = async {
            assert_eq!(call_site(&work_dir).await, Some(SiteCommand::Cancel));
            File::create(work_dir.root().join(LOCK)).unwrap();
            containers.set_fence(container, Deadline::default()).await.unwrap();
        };
        tokio::select! {
            () = adopted => panic!("its engine has not answered"),
            () = meanwhile => assert!(Container::read_awaited(&work_dir).unwrap().is_some(), "the note is gone"),
        }
    }

    #[tokio::test]
    async fn a_guarded_start_is_cancelled_by_a_failure_and_outlives_a_dropped_future() {
        let dir = tempfile::tempdir().unwrap();
        let (containers, container, work_dir) = fenced(dir.path());
        containers.idle().found.mark_awaited(&work_dir).unwrap();
        let guarded = async {
            let ids = [container];
            assert!(containers.pending_start(container).await.unwrap().is_some());
            containers.cancel_on_failure(&ids, async { Ok(()) }).await.unwrap();
            assert!(containers.cancel_on_failure::<()>(&ids, std::future::pending()).now_or_never().is_none());
            assert!(containers.pending_starts.get(container).is_some());
            containers.cancel_on_failure::<()>(&ids, async { Err(ErrorKind::NotRunning) }).await.unwrap_err();
            assert!(containers.pending_starts.get(container).is_none());
        };
        assert_eq!(tokio::join!(guarded, call_site(&work_dir)).1, Some(SiteCommand::Cancel));
    }

    #[tokio::test]
    async fn a_query_does_not_wait_for_an_engine_that_has_locked_the_container_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let (mut containers, container, work_dir) = fenced(dir.path());
        containers.idle_mut().is_starting = true;
        let mut query = pin!(containers.find(container));
        assert!(futures::poll!(&mut query).is_pending());
        let found = containers.idle().found.clone();
        let turn = containers.pending_starts.turn(container).await;
        let pending = containers.register_start(container, &found, turn).await.unwrap();
        let mut enters = pin!(containers.enter(container, &found, &pending, Default::default()));
        assert!(futures::poll!(&mut enters).is_pending());
        let answer = futures::poll!(&mut query);
        call_site(&work_dir).await;
        assert!(matches!(answer, std::task::Poll::Ready(Ok(Some(_)))), "{answer:?}");
    }

    #[tokio::test]
    async fn two_callers_adopt_the_same_start_of_the_previous_process() {
        let dir = tempfile::tempdir().unwrap();
        let (containers, container, work_dir) = fenced(dir.path());
        containers.idle().found.mark_awaited(&work_dir).unwrap();
        let adopt = || async { containers.pending_start(container).await.unwrap().expect("its runtime waits") };
        tokio::select! {
            (one, other) = async { tokio::join!(adopt(), adopt()) } => assert!(Arc::ptr_eq(&one, &other)),
            command = call_site(&work_dir) => panic!("the runtime was dropped, or told {command:?}"),
        }
    }

    /// Written by one version, and read by the next when a site is upgraded meanwhile.
    #[test]
    fn what_is_known_of_a_container_that_enters_outlives_an_upgrade() {
        let dir = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(dir.path(), spec().deploy.container);
        work_dir.make().unwrap();
        let written = r#"{"id":"ab","state":"prepared","pid":null,"started_at":"","upper":"/upper","merged":null,
            "volumes":[["/data","/volume"]],"log":"/log","spec":"{}"}"#;
        fs::write(work_dir.root().join(AWAITED), written).unwrap();
        let found = Container::read_awaited(&work_dir).unwrap().unwrap();
        assert_eq!((found.id.as_str(), found.state), ("ab", State::Prepared));
        assert_eq!(found.volumes, [("/data".to_owned(), PathBuf::from("/volume"))]);
        fs::write(work_dir.root().join(AWAITED), "{}").unwrap();
        assert!(matches!(Container::read_awaited(&work_dir), Err(ErrorKind::Io { .. })));
    }
}
