//! The target's side of a migration: prepares a container, restores it, and resumes or discards it.
//!
//! Every step is idempotent, and finds the work of a previous process through its [`PendingStart`].

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{packed, socket_bundle};
use godwit_checkpoint::pages;
use godwit_dataplane::{Range, outbound};
use godwit_options::error::chain;
use godwit_protocol::container::Kind;
use godwit_protocol::{Address, ContainerId, Millis};

use super::checkpoint_dir::{self, CheckpointInfo, IMAGES};
use super::needs::NeedsBook;
use super::pending_start::PendingStart;
use super::restore::{Origin, Restore};
use super::{Containers, millis, spec_dir};
use crate::blocking::on_thread;
use crate::engine::{Container, Engine};
use crate::logs::transfer::{self, LiveImport, Replay};
use crate::migration::file_sync::tmpfs::IncomingTmpfs;
use crate::migration::file_sync::{Incoming, follow_log};
use crate::migration::work_dir::WorkDir;
use crate::{Deploy, ErrorKind, Resumed, Spec, State};

/// The exit code of a container that was removed while it ran: 128 + SIGKILL.
pub(super) const KILLED: i64 = 137;

/// A restored container that waits for its `Receipt` for this long gets its missing pages meanwhile. An earlier start would only
/// compete with CRIU's last steps.
const FETCH_AHEAD_AFTER: Duration = Duration::from_millis(8);

impl Containers {
    pub(super) fn target_work_dir(&self, container: ContainerId) -> WorkDir {
        WorkDir::arriving(&self.config.run, &self.config.state, container)
    }

    /// Creates the container, and starts it as far as that goes without a checkpoint. Idempotent.
    pub(super) async fn prepare_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        files: PathBuf,
    ) -> Result<Spec, ErrorKind> {
        let spec = Spec::read(&dir, container)?;
        // First, because this may cancel a start of the previous process, which unmounts the layer.
        self.pending_start(container).await?;
        self.create_if_absent(&spec, &dir).await?;
        if self.adopt_plan(&self.expect(container).await?, &dir).await? {
            return self.receive_trees(container, &files).await.map(|()| spec);
        }
        self.check_driver(container)?;
        let stdio = spec_dir::read_stdio(&dir)?;
        self.locate_layer(container, &stdio).await?;
        // Before the start, if possible: it mounts the overlay, whose upper directory then belongs to the kernel.
        self.receive_files(container, files.clone()).await?;
        let pending = self.begin_start(container, &stdio).await?;
        self.follow_source(container, pending, dir, files).await.map(|()| spec)
    }

    /// Receives the log and the tmpfs mounts of a container whose start has begun, and continues its file sync.
    pub(super) async fn follow_source(
        &self,
        container: ContainerId,
        pending: Arc<PendingStart>,
        dir: PathBuf,
        files: PathBuf,
    ) -> Result<(), ErrorKind> {
        // After a failure the engine has part of the log, and must start over.
        self.cancel_on_failure(&[container], self.receive_log(container, Arc::clone(&pending), files.clone())).await?;
        self.continue_file_sync(container).await?;
        self.receive_tmpfs(container, pending, dir, files).await
    }

    /// Creates the container unless an earlier call has. Refuses if it has run here, or has another specification.
    pub(super) async fn create_if_absent(&self, spec: &Spec, dir: &Path) -> Result<(), ErrorKind> {
        let is_new = match self.find(spec.deploy.container).await? {
            None => true,
            Some(Container { state: State::Running, .. }) => return Err(ErrorKind::StillRunning),
            Some(Container { state: State::Ended { code }, .. }) => return Err(ErrorKind::AlreadyRan { code }),
            Some(found) if found.spec().is_ok_and(|existing| existing == *spec) && self.verifies_enough(spec)? => false,
            Some(_) => return Err(ErrorKind::Occupied),
        };
        if spec.deploy.kind == Kind::Stateful {
            self.engine.can_enter().await?;
            NeedsBook(&self.config).admit_sent(spec.deploy.container, dir).await?;
        }
        if is_new {
            // An earlier takeover may have failed here. A handoff needs all its ports.
            self.takeovers().remove(&spec.deploy.container);
            self.engine.check_arrival(spec).await?;
            self.create(spec, Some(dir.to_owned())).await?;
        }
        let mark = self.release_mark(spec.deploy.container);
        on_thread(move || mark.create()).await
    }

    /// Whether a container that an earlier call has created verifies its checkpoint, if the present source calls for that.
    fn verifies_enough(&self, spec: &Spec) -> Result<bool, ErrorKind> {
        let admitted = self.gate.as_ref().and_then(|gate| gate.proof_of(&spec.deploy).ok());
        let is_due = admitted.is_some_and(|admitted| admitted.limits().verifies_checkpoint);
        Ok(!is_due || self.config.site_limits(spec.deploy.container)?.verifies_checkpoint)
    }

    /// Begins the start early if only the mounted overlay shows where the writable layer is, as with containerd's store.
    pub(super) async fn locate_layer(&self, container: ContainerId, stdio: &[String; 3]) -> Result<(), ErrorKind> {
        let found = self.expect(container).await?;
        if found.merged.is_some() && found.upper().is_none() {
            self.begin_start(container, stdio).await?;
        }
        Ok(())
    }

    /// Receives the container's files until little changes at the source, and keeps them in sync afterwards.
    pub(super) async fn receive_files(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        self.with_room(|| self.receive_files_once(container, source.clone())).await
    }

    async fn receive_files_once(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        let is_mounted = self.pending_start(container).await?.is_some();
        let (found, earlier) = (self.expect_carried(container).await?, self.incoming().remove(&container));
        let warm = self.warm.files(container);
        let mut files = on_thread(move || {
            drop(earlier);
            let merged = is_mounted.then(|| found.merged()).transpose()?;
            Incoming::start_warm(found.trees()?, merged.map(PathBuf::as_path), &source, warm.as_ref())
        })
        .await?;
        let settling = files.settling();
        // From here on a discard ends it.
        self.incoming().insert(container, files);
        on_thread(move || settling.wait()).await
    }

    /// Imports the container's log so far into the engine, and keeps following it.
    async fn receive_log(
        &self,
        container: ContainerId,
        pending: Arc<PendingStart>,
        source: PathBuf,
    ) -> Result<(), ErrorKind> {
        let (engine, found, work_dir) = (self.engine.clone(), self.expect(container).await?, self.work_dir(container));
        let known = self.warm.log(container);
        on_thread(move || {
            // An earlier call has begun with it; after a restart the rest of it comes when the container is frozen.
            if pending.log().is_some() || transfer::is_begun(work_dir.root()) {
                return Ok(());
            }
            let Some(replay) = pending.replay(&*engine, &found, &work_dir)? else { return Ok(()) };
            let (import, settling) = follow_log(replay, &source, known)?;
            // From here on a discard ends it.
            *pending.log() = Some(import);
            settling.wait()
        })
        .await
    }

    /// Continues the file sync through the overlay, which the start has mounted.
    async fn continue_file_sync(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let merged = self.expect(container).await?.merged()?.clone();
        if let Some(files) = self.incoming().get(&container) {
            files.go_on(&merged);
        }
        Ok(())
    }

    /// Restores what was prepared, and holds it.
    pub(super) async fn restore_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<(), ErrorKind> {
        self.pending_start(container).await?;
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if found.state != State::Prepared {
            return Ok(());
        }
        // Both ways hold packets before the source forwards them: they would otherwise loop until their TTL ends.
        if self.moves_as_files(&spec.deploy) {
            self.hold_packets(spec.deploy.address).await?;
            return self.complete_files(&found, &dir).await;
        }
        let pending = Arc::downgrade(&self.restore_and_hold(&found, &spec, dir, pages).await?);
        tokio::spawn(async move {
            tokio::time::sleep(FETCH_AHEAD_AFTER).await;
            pending.upgrade().inspect(|pending| pending.restore.fetch_ahead());
        });
        Ok(())
    }

    /// Restores the container up to its first instruction and holds its packets, unless that is done. A failure cancels the start.
    async fn restore_and_hold(
        &self,
        found: &Container,
        spec: &Spec,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Arc<PendingStart>, ErrorKind> {
        let container = spec.deploy.container;
        if let Some(pending) = self.pending_starts.get(container).filter(|pending| pending.restore.is_restored()) {
            return Ok(pending);
        }
        let restore = self.restore_of_move(found, &spec.deploy, dir, pages).await?;
        let pending = Arc::clone(&restore.start);
        let restored = async {
            let restoring = self.restore_processes(vec![restore], async { Ok(()) });
            let (restored, held) = tokio::join!(restoring, self.hold_packets(spec.deploy.address));
            restored.and(held)
        };
        match self.cancel_on_failure(&[container], restored).await {
            Ok(()) => Ok(pending),
            Err(cause) => Err(root_cause(&self.work_dir(container), cause)),
        }
    }

    pub(super) async fn restore_of_move(
        &self,
        found: &Container,
        deploy: &Deploy,
        dir: PathBuf,
        socket: PathBuf,
    ) -> Result<Restore, ErrorKind> {
        let arrival = Box::new(self.arrival(found, deploy.container, dir.clone()).await?);
        let start = Arc::clone(&arrival.pending);
        Ok(Restore { deploy: deploy.clone(), start, dir, socket, slept: None, origin: Origin::Move(arrival) })
    }

    /// Begins the start for a checkpoint directory, unless the container is prepared.
    pub(super) async fn arrival(
        &self,
        found: &Container,
        container: ContainerId,
        dir: PathBuf,
    ) -> Result<Arrival, ErrorKind> {
        let info = CheckpointInfo::read(&dir, container)?;
        let stdio = info.stdio.clone().ok_or_else(|| ErrorKind::Incomplete(dir.clone()))?.streams();
        let pending = self.begin_start(container, &stdio).await?;
        let (engine, found, work_dir) = (self.engine.clone(), found.clone(), self.work_dir(container));
        Ok(Arrival { engine, found, work_dir, pending, info, range: self.config.range, dir })
    }

    /// Lets the container run, unless it runs or has run.
    pub(super) async fn resume_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Resumed, ErrorKind> {
        // First, so that a container that the previous process released is looked up in the engine.
        self.pending_start(container).await?;
        let Some(found) = self.find(container).await? else {
            // One that ran, and that somebody has removed since, is not to be given back.
            let ran = self.work_dir(container).ran().exists();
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
        if self.moves_as_files(&spec.deploy) {
            return self.resume_files(&found, &spec, &dir).await;
        }
        self.start_stateful(container, &found, &spec, dir, pages).await
    }

    async fn start_stateful(
        &self,
        container: ContainerId,
        found: &Container,
        spec: &Spec,
        dir: PathBuf,
        pages: PathBuf,
    ) -> Result<Resumed, ErrorKind> {
        let started = Instant::now();
        let pending = self.restore_and_hold(found, spec, dir, pages).await?;
        let copy_ms = millis(started);
        self.cancel_on_failure(&[container], self.mark_release(container, found)).await?;
        self.release_processes(container, found, &pending).await?;

        // The container runs, whatever fails below.
        self.record_running(container);
        self.let_packets_in(spec).await?;
        self.engine.adopt(&found.id).await;
        Ok(Resumed { copy_ms, start_ms: Millis(millis(started).0.saturating_sub(copy_ms.0)) })
    }

    /// Notes that the container has run here. Queries go to the engine again, which answers once the OCI runtime has returned.
    pub(super) fn record_running(&self, container: ContainerId) {
        let work_dir = self.work_dir(container);
        Container::clear_awaited(&work_dir);
        let _ = fs::write(work_dir.ran(), "");
    }

    /// Routes packets to a running container. A failure is no failed restore, so it is [`ErrorKind::Deadline`], and the caller retries.
    pub(super) async fn let_packets_in(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let began = Instant::now();
        self.mark_running(spec).await.map_err(|cause| {
            tracing::warn!(container = %spec.deploy.container, %cause, "the container runs, but cannot be reached yet");
            ErrorKind::Deadline(began.elapsed())
        })
    }

    pub(super) async fn discard_prepared(&self, container: ContainerId, elsewhere: bool) -> Result<(), ErrorKind> {
        let work_dir = self.target_work_dir(container);
        let files = self.incoming().remove(&container);
        on_thread(move || {
            drop(files);
            Ok(())
        })
        .await?;
        self.end_early_memory(container).await?;
        self.keep_prepared(container).await;
        self.end_starts(container).await?;
        match self.find(container).await?.map(|found| found.state) {
            Some(State::Running) if !elsewhere => return Err(ErrorKind::StillRunning),
            Some(State::Ended { code }) if !elsewhere => return Err(ErrorKind::AlreadyRan { code }),
            _ => self.remove_found(container).await?,
        }
        on_thread(move || {
            // One that was to guard a restore which died with its site waits for hours.
            pages::dismiss(&work_dir.guard());
            work_dir.clear();
            Ok(())
        })
        .await
    }
}

/// A restore that fails takes the tmpfs mounts with it, and may leave CRIU's files in the other trees. If the last changes then
/// do not apply in the next one, the first failure is the cause.
pub(super) fn root_cause(work_dir: &WorkDir, cause: ErrorKind) -> ErrorKind {
    let note = work_dir.root().join("restore-failure");
    match (cause, fs::read_to_string(&note)) {
        (ErrorKind::Session(_), Ok(reason)) => ErrorKind::Criu { reason },
        (cause @ ErrorKind::Session(_), Err(_)) => cause,
        (cause, _) => {
            let reason = if let ErrorKind::Criu { reason } = &cause { reason.clone() } else { chain(&cause) };
            let _ = fs::write(note, reason);
            cause
        }
    }
}

/// A container at its target, whose checkpoint has arrived. All calls block.
pub(super) struct Arrival {
    engine: Arc<dyn Engine>,
    found: Container,
    work_dir: WorkDir,
    pending: Arc<PendingStart>,
    info: CheckpointInfo,
    range: Range,
    /// The checkpoint directory.
    dir: PathBuf,
}

impl Arrival {
    /// Puts files and images in place. Returns the import of the log, and the pages that are here.
    pub(super) fn load(&self, files: Option<Incoming>) -> Result<(Option<Replay>, Box<dyn pages::Store>), ErrorKind> {
        let images = self.dir.join(IMAGES);
        std::thread::scope(|scope| {
            let unpacking = scope.spawn(|| packed::unpack(&images).and_then(|()| socket_bundle::unpack(&images)));
            let filling = scope.spawn(|| self.apply_tmpfs());
            let loaded = (self.apply_files_and_log(files)?, self.load_local_pages()?);
            filling.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            let unpacked = unpacking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            unpacked.map_err(ErrorKind::io("unpack the images in", &images)).map(|()| loaded)
        })
    }

    pub(super) fn check_mounts(&self) -> Result<(), ErrorKind> {
        self.engine.check_mounts(&self.found.id)
    }

    pub(super) fn adopt_flows(&self, address: Address) -> Result<(), ErrorKind> {
        if let Some(flows) = checkpoint_dir::read_flows(&self.dir)?
            && let Err(error) = outbound::adopt(self.range, address.0, &flows)
        {
            tracing::warn!(%error, "cannot create conntrack entries: UDP flows to the outside get a new address");
        }
        Ok(())
    }

    /// Applies the last file changes and the rest of the log. Returns none if the container is restored already.
    pub(super) fn apply_files_and_log(&self, files: Option<Incoming>) -> Result<Option<Replay>, ErrorKind> {
        self.count(files.as_ref().map_or(0, Incoming::bytes));
        let import = self.pending.log().take();
        let mut replay = match import.map(LiveImport::stop).transpose()? {
            Some(replay) => Some(replay),
            None => self.pending.replay(&*self.engine, &self.found, &self.work_dir)?,
        };
        if let Some(replay) = &mut replay {
            self.count(replay.bytes());
            *self.pending.syncing() = Some(checkpoint_dir::apply(&self.dir, &self.info, &self.found, files, replay)?);
        }
        Ok(replay)
    }

    /// Applies the last changes of the tmpfs mounts, unless the container is restored already.
    fn apply_tmpfs(&self) -> Result<(), ErrorKind> {
        let followed = self.pending.tmpfs().take();
        let Some(holder) = self.pending.restore.holder() else { return Ok(()) };
        let mounts = followed.map_or_else(|| IncomingTmpfs::open(self.work_dir.root(), holder), Ok)?;
        self.count(mounts.bytes());
        mounts.apply(&self.dir)
    }

    /// The pre-copied pages that are still valid, and the prefetched ones.
    fn load_local_pages(&self) -> Result<Box<dyn pages::Store>, ErrorKind> {
        let precopy = self.pending.precopy().take();
        self.count(precopy.as_ref().map_or(0, |precopy| precopy.progress().0));
        checkpoint_dir::local_pages(&self.dir, precopy)
    }

    /// Adds to the bytes that were received before the freeze.
    fn count(&self, bytes: u64) {
        self.pending.precopy_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
#[cfg(test)]
mod tests {

    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    #[test]
    fn a_second_restore_that_lacks_its_files_reports_why_the_first_failed() {
        let dir = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::of(dir.path(), spec().deploy.container);
        work_dir.make().unwrap();
        let damaged = || root_cause(&work_dir, godwit_layer::SessionError::Damaged.into());
        assert!(matches!(damaged(), ErrorKind::Session(_)));
        let first = root_cause(&work_dir, ErrorKind::Criu { reason: "cannot open a file".into() });
        assert_eq!(damaged().to_string(), first.to_string());
    }

    #[tokio::test]
    async fn a_container_that_runs_and_is_not_reached_is_no_failed_restore() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let resumed = containers.resume_from(spec().deploy.container, PathBuf::new(), PathBuf::new()).await;
        assert!(matches!(resumed, Err(ErrorKind::Deadline(_))), "{resumed:?}");
    }
}
