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

use super::checkpoint_dir::{self, CheckpointInfo, IMAGES, JSON_MAX};
use super::pending_start::PendingStart;
use super::{Containers, millis, spec_dir};
use crate::runtime::blocking::{QUICK, on_thread};
use crate::runtime::disk::{self, read_at_most, read_json, write_json};
use crate::runtime::engine::{Container, Engine, Starting};
use crate::runtime::logs::transfer::{self, LiveImport, Replay};
use crate::runtime::migration::file_sync::{self, Incoming, Syncing, follow_log};
use crate::runtime::migration::restore::{PendingRestore, SourceEvent};
use crate::runtime::migration::work_dir::WorkDir;
use crate::runtime::{ErrorKind, Filled, Resumed, Spec, State};

/// For how long memory is received ahead at most: 16 GB at 1 Gbit/s, several times.
const PRECOPY: Duration = Duration::from_secs(600);

/// What was sent last is on its way while the container is captured: a few milliseconds. It waits no longer for it.
const LAST_PAGES: Duration = Duration::from_millis(50);

/// How one ends that is removed while it runs: by SIGKILL, as engines count it.
const KILLED: i64 = 137;

impl<E: Engine> Containers<E> {
    pub(super) fn target_work_dir(&self, container: ContainerId) -> WorkDir {
        WorkDir::arriving(&self.config.run, &self.config.state, container)
    }

    pub(super) async fn prepare_from(
        &self,
        container: ContainerId,
        dir: PathBuf,
        files: PathBuf,
    ) -> Result<Spec, ErrorKind> {
        let spec = Spec::read(&dir, container)?;
        // What an earlier life has begun may be given up by this, and its layer unmounted: all below sees it as it is then.
        self.pending_start(container).await?;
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
            let stdio = spec_dir::read_stdio(&dir)?;
            let found = self.expect(container).await?;
            if found.merged.is_some() && found.upper().is_none() {
                // Where this layer is can be seen only once it is mounted.
                self.begin_start(container, &stdio).await?;
            }
            // From its start on the layer is mounted, and what lies there belongs to the kernel: files come before, if they can.
            self.receive_files(container, files.clone()).await?;
            let pending = self.begin_start(container, &stdio).await?;
            if let Err(cause) = self.receive_log(container, Arc::clone(&pending), files).await {
                // Its engine has it in part, and begins again.
                self.cancel_start(container, &pending).await;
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
        let is_mounted = self.pending_start(container).await?.is_some();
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
        pending: Arc<PendingStart>,
        source: PathBuf,
    ) -> Result<(), ErrorKind> {
        let (engine, found, work_dir) = (self.engine.clone(), self.expect(container).await?, self.work_dir(container));
        on_thread(move || {
            // An earlier call has begun with it; after a restart the rest of it comes when the container stands.
            if pending.log().is_some() || transfer::is_begun(work_dir.root()) {
                return Ok(());
            }
            let Some(replay) = pending.replay(&engine, &found, &work_dir)? else { return Ok(()) };
            let (precopy, settling) = follow_log(replay, &source)?;
            // From here on a discard ends it.
            *pending.log() = Some(precopy);
            settling.wait()
        })
        .await
    }

    /// Receives memory of the container that still runs at the source, until that says that waiting longer would gain nothing.
    pub(super) async fn receive_memory(&self, container: ContainerId, source: PathBuf) -> Result<(), ErrorKind> {
        // A stateless container does not wait.
        let Some(pending) = self.pending_start(container).await? else { return Ok(()) };
        let most = self.expect(container).await?.spec()?.deploy.memory.0;
        on_thread(move || {
            let limits = precopy::Limits { bytes: most, patience: LAST_PAGES };
            let stream = UnixStream::connect(&source).map_err(ErrorKind::io("connect to", &source))?;
            let connection = Connection::unix(stream).map_err(ErrorKind::io("share", &source))?;
            let receiver = precopy::Receiver::start(connection, limits)?;
            let settled = receiver.wait(scaled(PRECOPY));
            if settled? {
                *pending.precopy() = Some(receiver);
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
        self.pending_start(container).await?;
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if found.state != State::Prepared {
            return Ok(());
        }
        // Before the source can know that it is ours: what it sends on then would go back and forth until it is dropped.
        self.hold_packets(spec.deploy.address).await?;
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
    ) -> Result<Arc<PendingStart>, ErrorKind> {
        let mark = CheckpointInfo::read(&dir, container)?;
        let stdio = mark.stdio.clone().ok_or_else(|| ErrorKind::Incomplete(dir.clone()))?;
        let pending = self.begin_start(container, &stdio).await?;
        let (engine, restores, known) = (self.engine.clone(), Arc::clone(&pending), found.clone());
        let (files, work_dir) = (self.incoming().remove(&container), self.work_dir(container));
        let restored = on_thread(move || {
            let began = Instant::now();
            restores.precopy_bytes.fetch_add(files.as_ref().map_or(0, Incoming::bytes), Ordering::Relaxed);
            let log = restores.log().take();
            let mut replay = match log.map(LiveImport::stop).transpose()? {
                Some(replay) => Some(replay),
                None => restores.replay(&engine, &known, &work_dir)?,
            };
            if let Some(replay) = &mut replay {
                restores.precopy_bytes.fetch_add(replay.bytes(), Ordering::Relaxed);
                *restores.syncing() = Some(checkpoint_dir::apply(&dir, &mark, &known, files, replay)?);
            }
            let laid = began.elapsed();
            let precopy = restores.precopy().take();
            let travelled = precopy.as_ref().map_or(0, |precopy| precopy.progress().0);
            restores.precopy_bytes.fetch_add(travelled, Ordering::Relaxed);
            let store = checkpoint_dir::local_pages(&dir, precopy)?;
            let kept = began.elapsed();
            let images = dir.join(IMAGES);
            packed::unpack(&images).map_err(ErrorKind::io("unpack the images in", &images))?;
            restores.restore.restore(&images, &pages, store)?;
            // The engine had all that time for it.
            replay.map_or(Ok(()), Replay::written)?;
            tracing::debug!(?laid, ?kept, restored = ?began.elapsed(), "containers.restored");
            Ok(())
        })
        .await;
        match restored {
            Ok(()) => Ok(pending),
            Err(cause) => {
                self.cancel_start(container, &pending).await;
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
        let started = Instant::now();
        if spec.deploy.kind == Kind::Stateless {
            self.engine.start(&found).await?;
            self.let_packets_in(&spec).await?;
            return Ok(Resumed { start_ms: millis(started), ..Resumed::default() });
        }
        self.hold_packets(spec.deploy.address).await?;
        let pending = self.restored(&found, container, dir, pages).await?;
        let copy_ms = millis(started);
        let (releases, known) = (Arc::clone(&pending), found.clone());
        if let Err(cause) = on_thread(move || releases.release(&known)).await {
            match cause {
                // It may run. Whoever asks again finds out, as after a restart.
                ErrorKind::Deadline(_) => drop(self.pending_starts().remove(&container)),
                _ => self.cancel_start(container, &pending).await,
            }
            return Err(cause);
        }
        // It runs, whatever goes wrong below: from here on the engine is asked, which answers as soon as the runtime has told it.
        let work_dir = self.work_dir(container);
        Container::clear_awaited(&work_dir);
        let _ = fs::write(work_dir.ran(), "");
        self.let_packets_in(&spec).await?;
        self.engine.adopt(&found.id).await;
        let start_ms = godwit_protocol::Millis(millis(started).0.saturating_sub(copy_ms.0));
        Ok(Resumed { copy_ms, start_ms })
    }

    /// Of a container that runs. If that fails, the restore has not: [`ErrorKind::Deadline`] has whoever resumes it ask again.
    async fn let_packets_in(&self, spec: &Spec) -> Result<(), ErrorKind> {
        let began = Instant::now();
        self.mark_running(spec).await.map_err(|cause| {
            tracing::warn!(container = %spec.deploy.container, %cause, "containers.not_reached");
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
        while let Some(pending) = self.pending_start(container).await? {
            self.cancel_start(container, &pending).await;
        }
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

    #[tokio::test]
    async fn a_container_that_runs_and_is_not_reached_is_no_failed_restore() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let resumed = containers.resume_from(spec().deploy.container, PathBuf::new(), PathBuf::new()).await;
        assert!(matches!(resumed, Err(ErrorKind::Deadline(_))), "{resumed:?}");
    }
}
