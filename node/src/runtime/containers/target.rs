//! Into this engine: a container is prepared and started before there is anything to run; our OCI runtime waits in the
//! engine's call until its images are here.
//!
//! Meanwhile the engine has the container locked and answers no question about it. What there is to know is written down
//! beside the container's sockets, [`Entering`], and taken from there instead.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::packed;
use godwit_checkpoint::pages::{self, Connection};
use godwit_checkpoint::precopy;
use godwit_deadline::scaled;
use godwit_oci::AWAITED;
use godwit_oci::external::ContainerView;
use godwit_oci::settings::Settings;
use godwit_protocol::container::Kind;
use godwit_protocol::{Bytes, ContainerId, Hash};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::checkpoint_dir::{self, IMAGES, JSON_MAX, Mark};
use super::source::millis;
use super::{Containers, QUICK, on_thread, read_at_most, read_json, write_json};
use crate::runtime::engine::{Container, Engine, Starting};
use crate::runtime::logs::transfer::{self, Ahead, Replay};
use crate::runtime::migration::file_sync::{self, Incoming, Syncing, follow_log};
use crate::runtime::migration::restore::{Arrival, News};
use crate::runtime::migration::work_dir::Place;
use crate::runtime::{ErrorKind, Filled, Resumed, Spec, State};

/// For how long memory is received ahead at most: 16 GB at 1 Gbit/s, several times.
const PRECOPY: Duration = Duration::from_secs(600);

/// What was sent last is on its way while the container is captured: a few milliseconds. It waits no longer for it.
const LAST_PAGES: Duration = Duration::from_millis(50);

/// An engine whose container's runtime has ended clears its network away: a second, on a busy machine many.
const ENDING: Duration = Duration::from_secs(30);

/// How one ends that is removed while it runs: by SIGKILL, as engines count it.
const KILLED: i64 = 137;

/// An engine that does not answer is asked again this often.
const AGAIN: Duration = Duration::from_secs(1);

/// The container's streams at the source, in the folder that it is prepared from.
const STDIO: &str = "stdio.json";

/// A container that the engine is being asked to start.
pub(super) struct Entrance {
    arrival: Arrival,
    /// What has come of its memory while it runs at the source.
    ahead: std::sync::Mutex<Option<precopy::Receiver>>,
    /// What it has written there is said once more.
    log: std::sync::Mutex<Option<Ahead>>,
    /// Its files, once they are all here.
    syncing: std::sync::Mutex<Option<Syncing>>,
    /// How many bytes travelled for its memory, and for its files.
    ahead_bytes: AtomicU64,
    /// The engine's answer; none after a restart of godwit, when another has asked.
    started: Mutex<Option<Starting>>,
}

impl Entrance {
    fn new(arrival: Arrival) -> Arc<Self> {
        let (ahead, log, syncing) = Default::default();
        Arc::new(Self { arrival, ahead, log, syncing, ahead_bytes: AtomicU64::new(0), started: Mutex::default() })
    }

    fn ahead(&self) -> std::sync::MutexGuard<'_, Option<precopy::Receiver>> {
        self.ahead.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn log(&self) -> std::sync::MutexGuard<'_, Option<Ahead>> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn syncing(&self) -> std::sync::MutexGuard<'_, Option<Syncing>> {
        self.syncing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its programs go on where they stood: what they had been told to be on disk is there.
    fn release(&self, found: &Container) -> Result<(), ErrorKind> {
        let began = Instant::now();
        match self.syncing().take() {
            Some(syncing) => syncing.wait()?,
            // An earlier life of godwit has laid them out.
            None => file_sync::sync(&found.folders())?,
        }
        tracing::debug!(synced = ?began.elapsed(), "containers.released");
        self.arrival.release()
    }

    /// For what it has written elsewhere; none once it is restored.
    fn replay(&self, engine: &impl Engine, found: &Container, place: &Place) -> Result<Option<Replay>, ErrorKind> {
        let Some(output) = self.arrival.output()? else { return Ok(None) };
        Replay::new(engine.replay_to(found, output)?, place.root()).map(Some)
    }
}

impl Container {
    /// What was known of a container before the engine locked it.
    pub(super) fn entering(place: &Place) -> Result<Option<Self>, ErrorKind> {
        read_json(&place.root().join(AWAITED))
    }

    /// Our OCI runtime sees it, too: from here on the container is not started from its beginning.
    fn enters(&self, place: &Place) -> Result<(), ErrorKind> {
        write_json(&place.root().join(AWAITED), self)
    }

    /// From here on the engine is asked again.
    fn entered(place: &Place) {
        let _ = fs::remove_file(place.root().join(AWAITED));
    }
}

/// Writes what a target must know of the streams of a container that runs here.
pub(super) fn write_stdio(dir: &Path, stdio: &[String; 3]) -> Result<(), ErrorKind> {
    write_json(&dir.join(STDIO), stdio)
}

impl<E: Engine> Containers<E> {
    pub(super) fn arrives_at(&self, container: ContainerId) -> Place {
        Place::arriving(&self.config.run, &self.config.state, container)
    }

    pub(super) async fn prepare_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        files: PathBuf,
    ) -> Result<Spec, ErrorKind> {
        let spec = Spec::read(&dir, container)?;
        // What an earlier life has begun may be given up by this, and its layer unmounted: all below sees it as it is then.
        self.entrance(container).await?;
        let is_new = match self.find(container).await? {
            None => true,
            Some(Container { state: State::Running, .. }) => return Err(ErrorKind::StillRunning),
            Some(Container { state: State::Ended { code }, .. }) => return Err(ErrorKind::AlreadyRan { code }),
            Some(found) if found.spec().is_ok_and(|before| before == spec) => false,
            Some(_) => return Err(ErrorKind::Occupied),
        };
        if spec.deploy.kind == Kind::Stateful {
            self.engine.can_enter().await?;
        }
        if is_new {
            self.engine.create(&spec).await?;
        }
        if spec.deploy.kind == Kind::Stateful {
            let path = dir.join(STDIO);
            let stdio = read_at_most(&path, JSON_MAX).map_err(ErrorKind::io("read", &path))?;
            let stdio = serde_json::from_slice(&stdio).map_err(|e| ErrorKind::io("read", &path)(e.into()))?;
            let found = self.expect(container).await?;
            if found.merged.is_some() && found.upper().is_none() {
                // Where this layer is can be seen only once it is mounted.
                self.enter(container, &stdio).await?;
            }
            // From its start on the layer is mounted, and what lies there belongs to the kernel: files come before, if they can.
            self.receive_files(container, files.clone()).await?;
            let entrance = self.enter(container, &stdio).await?;
            if let Err(cause) = self.receive_log(container, Arc::clone(&entrance), files).await {
                // Its engine has it in part, and begins again.
                self.leave_entrance(container, &entrance).await;
                return Err(cause);
            }
            let merged = self.expect(container).await?.merged()?.clone();
            if let Some(files) = self.incoming().get(&container) {
                files.go_on(&merged);
            }
        }
        Ok(spec)
    }

    /// Its files come into their places until little changes at the source, and are kept up to date from then on.
    async fn receive_files(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        let is_mounted = self.entrance(container).await?.is_some();
        let (found, earlier) = (self.expect(container).await?, self.incoming().remove(&container));
        let mut files = on_thread(move || {
            drop(earlier);
            let merged = is_mounted.then(|| found.merged()).transpose()?;
            Incoming::start(found.trees()?, merged.map(PathBuf::as_path), &source)
        })
        .await?;
        let settling = files.settling();
        // From here on a discard ends it.
        self.incoming().insert(container, files);
        on_thread(move || settling.wait()).await
    }

    /// What it has written until now is in the engine's log, and what it writes follows.
    async fn receive_log(
        &self,
        container: ContainerId,
        entrance: Arc<Entrance>,
        source: PathBuf,
    ) -> Result<(), ErrorKind> {
        let (engine, found, place) = (self.engine.clone(), self.expect(container).await?, self.place(container));
        on_thread(move || {
            // An earlier call has begun with it; after a restart the rest of it comes when the container stands.
            if entrance.log().is_some() || transfer::is_begun(place.root()) {
                return Ok(());
            }
            let Some(replay) = entrance.replay(&engine, &found, &place)? else { return Ok(()) };
            let (ahead, settling) = follow_log(replay, &source)?;
            // From here on a discard ends it.
            *entrance.log() = Some(ahead);
            settling.wait()
        })
        .await
    }

    /// Has the engine start a container that was created, as far as it goes without images.
    async fn enter(&self, container: ContainerId, stdio: &[String; 3]) -> Result<Arc<Entrance>, ErrorKind> {
        let stdio = stdio.clone();
        if let Some(entrance) = self.entrance(container).await? {
            let waits = Arc::clone(&entrance);
            on_thread(move || waits.arrival.expect(&stdio)).await?;
            self.connect(container, &self.expect(container).await?, &entrance).await?;
            return Ok(entrance);
        }
        let found = self.expect(container).await?;
        let place = self.arrives_at(container);
        let (at, known) = (place.clone(), found.clone());
        let settings = Settings { criu: self.config.criu.clone(), deadline_scale: godwit_deadline::scale() };
        let arrival = on_thread(move || {
            let arrival = Arrival::open(at.clone())?;
            arrival.begin();
            settings.write(at.root()).map_err(ErrorKind::io("write the runtime's settings in", at.root()))?;
            // It never ran: what it has logged is from a restore that failed.
            transfer::begin_again(&known.log, at.root())?;
            known.enters(&at)?;
            Ok(arrival)
        })
        .await?;
        let mut starting = match self.engine.enter(&found).await {
            Ok(starting) => starting,
            Err(cause) => {
                Container::entered(&place);
                return Err(cause);
            }
        };
        let entrance = Entrance::new(arrival);
        let waits = Arc::clone(&entrance);
        let prepared = tokio::select! {
            biased;
            refused = &mut starting => {
                Container::entered(&place);
                return Err(match refused? {
                    Ok(()) => ErrorKind::Runtime { reason: "the engine started it without asking for images".into() },
                    Err(cause) => cause,
                });
            }
            prepared = on_thread(move || waits.arrival.expect(&stdio)) => prepared,
        };
        *entrance.started.lock().await = Some(starting);
        if let Err(cause) = prepared {
            self.leave_entrance(container, &entrance).await;
            return Err(cause);
        }
        self.entrances().insert(container, Arc::clone(&entrance));
        self.connect(container, &found, &entrance).await?;
        Ok(entrance)
    }

    /// It has a network once it is prepared.
    async fn connect(
        &self,
        container: ContainerId,
        found: &Container,
        entrance: &Arc<Entrance>,
    ) -> Result<(), ErrorKind> {
        let Some(holder) = entrance.arrival.holder() else { return Ok(()) };
        let connected = self.engine.connect(found, holder).await;
        if connected.is_err() {
            self.leave_entrance(container, entrance).await;
        }
        connected
    }

    /// The container that waits in our OCI runtime, if it does; also since an earlier life of godwit.
    async fn entrance(&self, container: ContainerId) -> Result<Option<Arc<Entrance>>, ErrorKind> {
        if let Some(entrance) = self.entrances().get(&container) {
            return Ok(Some(Arc::clone(entrance)));
        }
        let place = self.arrives_at(container);
        let Some(known) = Container::entering(&place)? else { return Ok(None) };
        let (at, log) = (place.clone(), known.log.clone());
        let (arrival, awaited) = on_thread(move || {
            let arrival = Arrival::open(at.clone())?;
            let mut awaited = arrival.is_awaited();
            if arrival.is_ready_or_held() && !transfer::is_settled(&log, at.root())? {
                // What that life told the engine last is lost, or has still to come.
                arrival.give_up();
                awaited = false;
            }
            Ok((arrival, awaited))
        })
        .await?;
        if !awaited {
            // An engine that is late has still to call the runtime, which without the note would start the container from its
            // beginning. It answers nothing about the container before that call has ended.
            let answer = timeout(scaled(QUICK), self.engine.inspect(&known.id)).await;
            match answer.unwrap_or(Err(ErrorKind::Deadline(scaled(QUICK)))) {
                Ok(_) | Err(ErrorKind::Absent) => Container::entered(&place),
                Err(cause) => return Err(cause),
            }
            return Ok(None);
        }
        let entrance = Entrance::new(arrival);
        self.entrances().insert(container, Arc::clone(&entrance));
        Ok(Some(entrance))
    }

    /// Receives memory of the container that still runs at the source, until that says that waiting longer would gain nothing.
    pub(super) async fn receive_from(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        // A stateless container does not wait.
        let Some(entrance) = self.entrance(container).await? else { return Ok(()) };
        let most = self.expect(container).await?.spec()?.deploy.memory.0;
        on_thread(move || {
            let limits = precopy::Limits { bytes: most, patience: LAST_PAGES };
            let stream = UnixStream::connect(&source).map_err(ErrorKind::io("connect to", &source))?;
            let connection = Connection::unix(stream).map_err(ErrorKind::io("share", &source))?;
            let receiver = precopy::Receiver::start(connection, limits)?;
            let settled = receiver.wait(scaled(PRECOPY));
            if settled? {
                *entrance.ahead() = Some(receiver);
            }
            Ok(())
        })
        .await
    }

    /// Restores what was prepared, and holds it.
    pub(super) async fn restore_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<(), ErrorKind> {
        self.entrance(container).await?;
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if found.state != State::Prepared {
            return Ok(());
        }
        // Before the source can know that it is ours: what it sends on then would go back and forth until it is dropped.
        self.hold(spec.deploy.address).await?;
        if spec.deploy.kind == Kind::Stateless {
            return Ok(());
        }
        self.restored(&found, container, dir, pages).await.map(drop)
    }

    async fn restored(
        &self,
        found: &Container,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Arc<Entrance>, ErrorKind> {
        let mark = Mark::read(&dir, container)?;
        let stdio = mark.stdio.clone().ok_or_else(|| ErrorKind::Incomplete(dir.clone()))?;
        let entrance = self.enter(container, &stdio).await?;
        let (engine, restores, known) = (self.engine.clone(), Arc::clone(&entrance), found.clone());
        let (files, place) = (self.incoming().remove(&container), self.place(container));
        let restored = on_thread(move || {
            let began = Instant::now();
            restores.ahead_bytes.fetch_add(files.as_ref().map_or(0, Incoming::bytes), Ordering::Relaxed);
            let log = restores.log().take();
            let mut replay = match log.map(Ahead::stop).transpose()? {
                Some(replay) => Some(replay),
                None => restores.replay(&engine, &known, &place)?,
            };
            if let Some(replay) = &mut replay {
                restores.ahead_bytes.fetch_add(replay.bytes(), Ordering::Relaxed);
                *restores.syncing() = Some(checkpoint_dir::lay(&dir, &mark, &known, files, replay)?);
            }
            let laid = began.elapsed();
            let ahead = restores.ahead().take();
            let travelled = ahead.as_ref().map_or(0, |ahead| ahead.progress().0);
            restores.ahead_bytes.fetch_add(travelled, Ordering::Relaxed);
            let store = checkpoint_dir::pages_here(&dir, ahead)?;
            let kept = began.elapsed();
            let images = dir.join(IMAGES);
            packed::unpack(&images).map_err(ErrorKind::io("unpack the images in", &images))?;
            restores.arrival.restore(&images, &pages, store)?;
            // The engine had all that time for it.
            replay.map_or(Ok(()), Replay::written)?;
            tracing::debug!(?laid, ?kept, restored = ?began.elapsed(), "containers.restored");
            Ok(())
        })
        .await;
        match restored {
            Ok(()) => Ok(entrance),
            Err(cause) => {
                self.leave_entrance(container, &entrance).await;
                Err(cause)
            }
        }
    }

    pub(super) async fn resume_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Resumed, ErrorKind> {
        // What an earlier life has let run is the engine's by now.
        self.entrance(container).await?;
        let Some(found) = self.find(container).await? else {
            // One that ran, and that somebody has removed since, is not to be given back.
            let ran = self.place(container).ran().exists();
            return Err(if ran { ErrorKind::AlreadyRan { code: KILLED } } else { ErrorKind::Absent });
        };
        let spec = found.spec()?;
        match found.state {
            State::Running => {
                self.let_packets_in(&spec).await?;
                return Ok(Resumed::default());
            }
            State::Ended { code } => return Err(ErrorKind::AlreadyRan { code }),
            State::Prepared | State::Absent => {}
        }
        let started = Instant::now();
        if spec.deploy.kind == Kind::Stateless {
            self.engine.start(&found).await?;
            self.let_packets_in(&spec).await?;
            return Ok(Resumed { start_ms: millis(started), ..Resumed::default() });
        }
        self.hold(spec.deploy.address).await?;
        let entrance = self.restored(&found, container, dir, pages).await?;
        let copy_ms = millis(started);
        let (releases, known) = (Arc::clone(&entrance), found.clone());
        if let Err(cause) = on_thread(move || releases.release(&known)).await {
            match cause {
                // It may run. Whoever asks again finds out, as after a restart.
                ErrorKind::Deadline(_) => drop(self.entrances().remove(&container)),
                _ => self.leave_entrance(container, &entrance).await,
            }
            return Err(cause);
        }
        // It runs, whatever goes wrong below: from here on the engine is asked, which answers as soon as the runtime has told it.
        let place = self.place(container);
        Container::entered(&place);
        let _ = fs::write(place.ran(), "");
        self.let_packets_in(&spec).await?;
        self.engine.adopt(&found.id).await;
        let start_ms = godwit_protocol::Millis(millis(started).0.saturating_sub(copy_ms.0));
        Ok(Resumed { copy_ms, start_ms })
    }

    /// Of a container that runs. If that fails, the restore has not: [`ErrorKind::Deadline`] has whoever resumes it ask again.
    async fn let_packets_in(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let began = Instant::now();
        self.runs_here(spec).await.map_err(|cause| {
            tracing::warn!(container = %spec.deploy.container, %cause, "containers.not_reached");
            ErrorKind::Deadline(began.elapsed())
        })
    }

    /// Until the container that runs here lacks nothing, and what came of its files is on disk.
    pub(super) async fn fill_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Filled, ErrorKind> {
        let Some(found) = self.find(container).await? else {
            // Somebody has removed it, as `docker rm --force` does. It needs no page any more, unless it was for one that will
            // never come.
            let filled = self.give_pages(container, dir, pages, None, |_| ()).await?;
            self.entrances().remove(&container);
            self.arrives_at(container).clear();
            return Ok(filled);
        };
        if found.spec()?.deploy.kind == Kind::Stateless {
            return Ok(Filled::default());
        }
        if found.state == State::Prepared {
            return self.complete(container).await;
        }
        let (place, cgroups) = (self.arrives_at(container), cgroups_of(&found));
        let (engine, handle, known) = (self.engine.clone(), tokio::runtime::Handle::current(), found.clone());
        let silent = move |news| handle.block_on(stand(&engine, &known, news));
        let filled = self.give_pages(container, dir, pages, found.pid, silent).await;
        if found.pid.is_some_and(|first| ran_out_of_memory(first, &cgroups)) {
            // Its source has what it lacked, and keeps it, however often this is asked.
            let lost = place.lost();
            fs::write(&lost, "").map_err(ErrorKind::io("write", &lost))?;
            return Err(ErrorKind::PagesLost);
        }
        let filled = match filled {
            Ok(filled) => filled,
            Err(cause) => match self.engine.inspect(&found.id).await?.state {
                State::Running => return Err(cause),
                // Its source keeps what it has of it.
                _ if place.lost().exists() => return Err(ErrorKind::PagesLost),
                // By itself: it needs no page any more.
                state => {
                    tracing::warn!(%container, ?state, %cause, "containers.ended_before_it_was_whole");
                    Filled::default()
                }
            },
        };
        // Its source deletes its copy next, and the log with it.
        let folders = found.folders();
        on_thread(move || file_sync::sync(&folders)).await?;
        let entrance = self.entrances().remove(&container);
        if let Some(entrance) = entrance {
            self.engine_answered(container, &entrance).await;
        }
        self.engine.settle(&found.id).await?;
        place.clear();
        Ok(filled)
    }

    /// Gives a container, whose first process is `first`, the pages that it lacks; `news` is told of its source.
    async fn give_pages(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
        first: Option<u32>,
        news: impl FnMut(News) + Send + 'static,
    ) -> Result<Filled, ErrorKind> {
        let (known, place) = (self.entrances().get(&container).cloned(), self.arrives_at(container));
        on_thread(move || {
            let entrance = match known {
                Some(entrance) => entrance,
                None => Entrance::new(Arrival::open(place)?),
            };
            let filled = entrance.arrival.fill(&dir.join(IMAGES), &pages, first, news)?;
            let bytes = filled.wire_bytes + entrance.ahead_bytes.load(Ordering::Relaxed);
            Ok(Filled { bytes: Bytes(bytes), late_root: Hash(filled.late_root) })
        })
        .await
    }

    /// What is held here is given all that it lacks. What travels for it is counted when it runs.
    async fn complete(&self, container: ContainerId) -> Result<Filled, ErrorKind> {
        let entrance = self.entrance(container).await?.ok_or(ErrorKind::NotRunning)?;
        on_thread(move || entrance.arrival.complete()).await?;
        Ok(Filled::default())
    }

    pub(super) async fn discard_entered(&self, container: ContainerId, elsewhere: bool) -> Result<(), ErrorKind> {
        let place = self.arrives_at(container);
        let files = self.incoming().remove(&container);
        on_thread(move || {
            drop(files);
            Ok(())
        })
        .await?;
        while let Some(entrance) = self.entrance(container).await? {
            self.leave_entrance(container, &entrance).await;
        }
        match self.find(container).await?.map(|found| found.state) {
            Some(State::Running) if !elsewhere => return Err(ErrorKind::StillRunning),
            Some(State::Ended { code }) if !elsewhere => return Err(ErrorKind::AlreadyRan { code }),
            _ => self.remove_found(container).await?,
        }
        on_thread(move || {
            // One that was to guard a restore which died with its site waits for hours.
            pages::dismiss(&place.guard());
            place.clear();
            Ok(())
        })
        .await
    }

    /// Calls the runtime off. The engine may be asked about the container again when its own call has ended.
    async fn leave_entrance(&self, container: ContainerId, entrance: &Arc<Entrance>) {
        self.entrances().remove(&container);
        let ends = Arc::clone(entrance);
        if let Err(cause) = on_thread(move || {
            // The engine waits until nobody can write to its container's output.
            drop(ends.log().take());
            ends.arrival.cancel();
            Ok(())
        })
        .await
        {
            tracing::warn!(%container, %cause, "containers.guard_stays");
        }
        // Else the note stays, and `entrance` looks again.
        if timeout(scaled(ENDING), self.engine_answered(container, entrance)).await.is_ok() {
            Container::entered(&self.place(container));
        }
    }

    async fn engine_answered(&self, container: ContainerId, entrance: &Entrance) {
        let Some(started) = entrance.started.lock().await.take() else { return };
        match started.await {
            Ok(Ok(())) => {}
            Ok(Err(cause)) => tracing::info!(%container, %cause, "containers.start_refused"),
            Err(error) => tracing::warn!(%container, %error, "containers.start_lost"),
        }
    }
}

/// Half a state serves nobody: without its source the container stands, and the engine says so.
async fn stand(engine: &impl Engine, found: &Container, news: News) {
    let id = found.id.as_str();
    while let Err(cause) = engine.pause(id, news == News::SourceSilent).await {
        tracing::warn!(container = id, ?news, %cause, "containers.pages");
        if news == News::SourceSilent {
            return;
        }
        // Nobody else has it go on. An engine that says that it does has answered.
        if !cause.is_unclear() {
            return thaw(&cgroups_of(found));
        }
        tokio::time::sleep(AGAIN).await;
    }
    tracing::warn!(container = id, ?news, "containers.pages");
}

/// Who waits for a page inside a system call cannot be frozen. An engine that has given up on that takes the container
/// for one that runs, and runc may have left its cgroup to be frozen.
fn thaw(cgroups: &[PathBuf]) {
    for cgroup in cgroups {
        // By the version of cgroups: there is one of them at most.
        let _ = fs::write(cgroup.join("cgroup.freeze"), "0");
        let _ = fs::write(cgroup.join("freezer.state"), "THAWED");
    }
}

/// Of a container that runs.
fn cgroups_of(found: &Container) -> Vec<PathBuf> {
    let seen = found.pid.and_then(|first| ContainerView::by(first.cast_signed()).ok());
    seen.map_or_else(Vec::new, |seen| seen.cgroups())
}

/// Whether a container's first process has ended, and the kernel has killed in its cgroups for want of memory. They say
/// so until the engine clears them away.
fn ran_out_of_memory(first: u32, cgroups: &[PathBuf]) -> bool {
    // By the version of cgroups.
    let files = cgroups.iter().flat_map(|cgroup| ["memory.events", "memory.oom_control"].map(|file| cgroup.join(file)));
    let has_killed = |said: String| said.lines().any(|line| line.starts_with("oom_kill ") && line != "oom_kill 0");
    // Whoever is ending has no program any more.
    let has_ended = fs::read_link(format!("/proc/{first}/exe")).is_err();
    has_ended && files.filter_map(|file| fs::read_to_string(file).ok()).any(has_killed)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::pin::pin;
    use std::process::Command;
    use std::thread;

    use godwit_oci::link::{Link, RuntimeStatus, SiteCommand};
    use godwit_oci::{LOCK, SOCKET};
    use tokio::sync::oneshot;

    use super::*;
    use crate::runtime::containers::testing::containers;
    use crate::runtime::spec::tests::spec;

    /// More than all takes but the engine's answer, which does not come.
    const SOON: Duration = Duration::from_millis(500);

    #[tokio::test]
    async fn a_container_stays_awaited_for_as_long_as_its_engine_starts_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut containers = containers(dir.path(), State::Prepared);
        let container = spec().deploy.container;
        let place = containers.place(container);
        place.make().unwrap();
        // An earlier life has asked for it, and no runtime calls.
        containers.engine.found.enters(&place).unwrap();
        File::create(place.root().join(LOCK)).unwrap();
        containers.engine.is_starting = true;
        assert!(timeout(SOON, containers.entrance(container)).await.is_err());
        assert!(Container::entering(&place).unwrap().is_some());
        containers.engine.is_starting = false;
        assert!(containers.entrance(container).await.unwrap().is_none());
        assert!(Container::entering(&place).unwrap().is_none());
    }

    #[tokio::test]
    async fn a_container_stays_awaited_until_its_engine_knows_that_its_runtime_has_failed() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Prepared);
        let container = spec().deploy.container;
        let place = containers.place(container);
        let (at, (speaks, spoken)) = (place.clone(), oneshot::channel());
        let runtime = thread::spawn(move || {
            while Container::entering(&at).unwrap().is_none() {
                thread::sleep(Duration::from_millis(1));
            }
            File::create(at.root().join(LOCK)).unwrap();
            let mut site = Link::call(&at.root().join(SOCKET), None).unwrap();
            site.say(&RuntimeStatus::Failed { why: "no CRIU".into() }).unwrap();
            speaks.send(()).unwrap();
        });
        let stdio = ["/dev/null"; 3].map(str::to_owned);
        let mut enters = pin!(containers.enter(container, &stdio));
        // The runtime finds nobody when this has ended.
        tokio::select! {
            _ = &mut enters => panic!("its engine has not answered"),
            spoken = spoken => spoken.unwrap(),
        }
        assert!(timeout(SOON, enters).await.is_err());
        runtime.join().unwrap();
        assert!(Container::entering(&place).unwrap().is_some());
    }

    #[tokio::test]
    async fn a_container_that_an_earlier_life_has_restored_is_kept_only_if_its_log_is_settled() {
        for (logged, is_kept) in [("", true), ("t stdout F nobody has seen this written\n", false)] {
            let dir = tempfile::tempdir().unwrap();
            let containers = containers(dir.path(), State::Prepared);
            let container = spec().deploy.container;
            let place = containers.place(container);
            place.make().unwrap();
            containers.engine.found.enters(&place).unwrap();
            fs::write(&containers.engine.found.log, logged).unwrap();
            let runtime = thread::spawn(move || {
                let mut site = Link::call(&place.root().join(SOCKET), None).unwrap();
                site.say(&RuntimeStatus::Held { pid: 1 }).unwrap();
                site.hear::<SiteCommand>(None).ok()
            });
            assert_eq!(containers.entrance(container).await.unwrap().is_some(), is_kept, "{logged:?}");
            drop(containers);
            assert_eq!(runtime.join().unwrap(), (!is_kept).then_some(SiteCommand::Cancel));
        }
    }

    /// Written by one version, and read by the next when a site is upgraded meanwhile.
    #[test]
    fn what_is_known_of_a_container_that_enters_outlives_an_upgrade() {
        let dir = tempfile::tempdir().unwrap();
        let place = Place::of(dir.path(), spec().deploy.container);
        place.make().unwrap();
        let written = r#"{"id":"ab","state":"prepared","pid":null,"started_at":"","upper":"/upper","merged":null,
            "volumes":[["/data","/volume"]],"log":"/log","spec":"{}"}"#;
        fs::write(place.root().join(AWAITED), written).unwrap();
        let found = Container::entering(&place).unwrap().unwrap();
        assert_eq!((found.id.as_str(), found.state), ("ab", State::Prepared));
        assert_eq!(found.volumes, [("/data".to_owned(), PathBuf::from("/volume"))]);
        fs::write(place.root().join(AWAITED), "{}").unwrap();
        assert!(matches!(Container::entering(&place), Err(ErrorKind::Io { .. })));
    }

    /// As root.
    #[tokio::test]
    async fn a_container_that_its_engine_has_frozen_without_knowing_it_goes_on() {
        let ours = ContainerView::by(std::process::id().cast_signed()).unwrap().cgroups();
        // Of version 2 there is one.
        let ours = ours.iter().find(|cgroup| cgroup.starts_with("/sys/fs/cgroup/freezer")).unwrap_or(&ours[0]);
        let cgroup = ours.join(format!("godwit-test-{}", std::process::id()));
        fs::create_dir(&cgroup).unwrap();
        let mut first = Command::new("sleep").arg("60").spawn().unwrap();
        fs::write(cgroup.join("cgroup.procs"), first.id().to_string()).unwrap();
        let freezers = [("cgroup.freeze", "1"), ("freezer.state", "FROZEN")].map(|(file, to)| (cgroup.join(file), to));
        let (freezer, frozen) = freezers.iter().find(|(file, _)| file.exists()).unwrap();
        fs::write(freezer, frozen).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let mut engine = containers(dir.path(), State::Running).engine;
        engine.found.pid = Some(first.id());
        stand(&engine, &engine.found, News::SourceBack).await;
        let state = fs::read_to_string(freezer).unwrap();
        // Else it could not be ended.
        thaw(std::slice::from_ref(&cgroup));
        first.kill().unwrap();
        first.wait().unwrap();
        fs::remove_dir(&cgroup).unwrap();
        assert!(["0", "THAWED"].contains(&state.trim()), "{state}");
    }

    #[test]
    fn a_container_that_was_killed_for_want_of_memory_has_not_ended_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let cgroups = [dir.path().to_owned()];
        let said = [("memory.events", "oom 1\noom_kill"), ("memory.oom_control", "oom_kill_disable 0\noom_kill")];
        for (file, said) in said {
            let say = |kills: u32| fs::write(dir.path().join(file), format!("{said} {kills}\n")).unwrap();
            let mut first = Command::new("sleep").arg("60").spawn().unwrap();
            say(1);
            assert!(!ran_out_of_memory(first.id(), &cgroups), "another was killed, and it goes on");
            first.kill().unwrap();
            first.wait().unwrap();
            assert!(ran_out_of_memory(first.id(), &cgroups), "{file}");
            say(0);
            assert!(!ran_out_of_memory(first.id(), &cgroups), "somebody has ended it");
        }
    }

    #[tokio::test]
    async fn a_container_that_was_removed_lacks_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let mut containers = containers(dir.path(), State::Running);
        containers.engine.is_gone = true;
        let filled = containers.fill_from(spec().deploy.container, PathBuf::new(), PathBuf::new()).await;
        assert!(filled.is_ok(), "{filled:?}");
    }

    #[tokio::test]
    async fn a_container_that_lost_pages_is_not_whole_after_a_restart_of_the_machine_but_once_it_is_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Ended { code: KILLED });
        let container = spec().deploy.container;
        let place = containers.arrives_at(container);
        place.make().unwrap();
        File::create(place.lost()).unwrap();
        fs::remove_dir_all(place.root()).unwrap();
        let fill = || containers.fill_from(container, PathBuf::new(), PathBuf::new());
        assert!(matches!(fill().await, Err(ErrorKind::PagesLost)));
        containers.stop_found(container).await.unwrap();
        assert!(!matches!(fill().await, Err(ErrorKind::PagesLost)));
    }

    #[tokio::test]
    async fn a_container_that_runs_and_is_not_reached_is_no_failed_restore() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let resumed = containers.resume_from(spec().deploy.container, PathBuf::new(), PathBuf::new()).await;
        assert!(matches!(resumed, Err(ErrorKind::Deadline(_))), "{resumed:?}");
    }
}
