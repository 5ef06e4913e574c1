//! Freezes a container at its source, and writes its checkpoint directory.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use godwit_checkpoint::criu::{Dump, Tree, packed, socket_bundle};
use godwit_checkpoint::inventory::{
    Carried, ConnectionSurvey, Databases, InotifyQueues, Obstacle, Terms, UnixBacklogs, fleeting_losses,
};
use godwit_checkpoint::pages::prefetch::MissingPages;
use godwit_checkpoint::precopy;
use godwit_dataplane::{NextHop, Range, mute, outbound, syn_hold};
use godwit_oci::external::left_out;
use godwit_oci::synced::SyncedTmpfs;
use godwit_options::error::chain;
use godwit_protocol::{Address, ContainerId, Millis};
use oci_spec::runtime::Spec as Bundle;

use super::checkpoint_dir::{self, CheckpointInfo, IMAGES};
use super::source::{FreezeRecord, Precopy};
use super::spec_dir::Stdio;
use super::{Containers, millis};
use crate::blocking::on_thread;
use crate::disk::free_bytes;
use crate::engine::{Container, Engine};
use crate::logs::Follower;
use crate::migration::connections;
use crate::migration::dump::{self, PreparedDump};
use crate::migration::file_sync::{FinalSync, tmpfs};
use crate::migration::preflight::{self, GHOST_MAX};
use crate::migration::process::Init;
use crate::migration::rehearsal::Rehearsal;
use crate::migration::throttle;
use crate::migration::work_dir::WorkDir;
use crate::{Deploy, ErrorKind, Frozen, Spec, State};

/// How often a dump is tried that fails for a reason that may pass, and for how long the container runs in between.
pub(super) const ATTEMPTS: (u32, Duration) = (3, Duration::from_millis(200));

/// A dump that has failed after longer than this is not tried again.
pub(super) const FAILED_SLOWLY: Duration = Duration::from_secs(2);

/// Free space that a checkpoint directory needs for images, log and last file changes.
pub const SPACE: u64 = 128 << 20;

impl Containers {
    pub(super) async fn freeze_into(&self, container: ContainerId, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if self.moves_as_files(&spec.deploy) && !self.is_frozen(container) {
            let stop_ms = self.stop_for_move(&found).await?;
            return self.collect_files(&found, dir, stop_ms).await;
        }
        if found.state != State::Running || FreezeRecord::read(&self.work_dir(container))?.is_some() {
            // Asked once more for what is done already, for example after a restart of godwit.
            return CheckpointInfo::read(&dir, container).map(|mark| mark.frozen).map_err(|_| ErrorKind::NotRunning);
        }
        // A reboot lost the frozen processes, and the container was restarted through the engine: it is a second copy.
        if self.is_frozen(container) {
            self.engine.stop(&found.with_short_stop()?).await?;
            return Err(ErrorKind::NotRunning);
        }
        self.freeze_stateful(found, &spec, dir).await
    }

    async fn freeze_stateful(&self, found: Container, spec: &Spec, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let container = spec.deploy.container;
        let (terms, mounts) = (self.terms_of(container), self.synced_tmpfs(container, &found).await?);
        let freeze =
            Freeze { containers: self, found, deploy: &spec.deploy, terms, mounts, dir, shared: Default::default() };

        // The container runs. After an error here the handoff is aborted, and the thaw cleans up.
        let _hooks = self.before_move(&spec.deploy, terms.has_gpu_state).await?;
        let _paused = (self.sessions.pause(vec![container]).await, self.api_sockets.suspend(vec![container]).await);
        let (init, databases) = freeze.preflight().await?;
        let unsent = freeze.finish_file_sync().await?;
        let job = freeze.prepare_dump(init, databases).await?;
        let precopy = freeze.pause_precopy().await?;
        // Before the downtime, because it syncs the disk.
        self.mark_frozen(&spec.deploy)?;

        let frozen = async {
            let captured = freeze.capture(job).await?;
            let stdio = captured.stdio.clone();
            let stop_ms = freeze.complete_images(captured, precopy).await?;
            freeze.complete_checkpoint(unsent, stdio, stop_ms).await
        };
        match frozen.await {
            Ok(frozen) => Ok(frozen),
            Err(cause) => Err(freeze.roll_back(cause).await),
        }
    }
}

/// One freeze of a stateful container. Its methods are the phases, in their order.
pub(super) struct Freeze<'a> {
    pub containers: &'a Containers,
    pub found: Container,
    pub deploy: &'a Deploy,
    pub terms: Terms,
    /// The tmpfs mounts that move by file sync.
    pub mounts: Vec<SyncedTmpfs>,
    /// The checkpoint directory.
    pub dir: PathBuf,
    /// Set once the pre-copy is paused, if the target needs all shared memory before it resumes.
    pub shared: OnceLock<precopy::SharedComparison>,
}

/// The trees and the log, from the point up to which the target has them.
pub(super) struct Unsent {
    trees: Vec<FinalSync>,
    mounts: Vec<FinalSync>,
    log: Follower,
}

/// A dump that is ready to run, with what is needed to check the container again once it is frozen.
pub(super) struct DumpJob {
    prepared: PreparedDump,
    pub init: Init,
    range: Range,
    address: Address,
    databases: Databases,
    pub backlogs: UnixBacklogs,
    inotify: InotifyQueues,
    bundle: Bundle,
    /// The mounts that the dump leaves out, other than the synced tmpfs mounts.
    external: Vec<String>,
    stdio: [String; 3],
    /// The pipes of its standard output and standard error.
    output: Vec<File>,
    rehearsal: Option<Rehearsal>,
    work_dir: WorkDir,
    dir: PathBuf,
}

/// A container that is dumped and frozen.
pub(super) struct Captured {
    pub init: Init,
    pub stdio: Stdio,
    output: Vec<File>,
    rehearsal: Option<Rehearsal>,
    /// The beginning of the downtime.
    started: Instant,
}

impl Freeze<'_> {
    /// Refuses a container that cannot migrate. Precedes the last round of file sync: what the container writes meanwhile
    /// would otherwise be sent during the downtime.
    pub(super) async fn preflight(&self) -> Result<(Init, Databases), ErrorKind> {
        let (pid, deploy, terms) = (self.found.pid.ok_or(ErrorKind::NotRunning)?, self.deploy.clone(), self.terms);
        let foreign = self.found.foreign_processes(&self.containers.engine);
        on_thread(move || {
            let init = Init::of(pid)?;
            foreign.end_sessions(init)?;
            Ok((init, preflight::refuse_under(init, &deploy, terms, &foreign)?))
        })
        .await
    }

    /// Sends one last round of file changes, and stops the streams.
    pub(super) async fn finish_file_sync(&self) -> Result<Unsent, ErrorKind> {
        let outgoing = self.containers.outgoing().remove(&self.deploy.container).unwrap_or_default();
        let (trees, mounts, log) = (self.found.trees()?, self.mounts.clone(), self.found.log.clone());
        let (trees, mounts, log) = on_thread(move || outgoing.stop_with_tmpfs(trees, &mounts, log)).await?;
        Ok(Unsent { trees, mounts, log })
    }

    /// Starts the holder and CRIU, and writes the [`FreezeRecord`].
    pub(super) async fn prepare_dump(&self, init: Init, databases: Databases) -> Result<DumpJob, ErrorKind> {
        let (criu, engine) = (self.containers.config.criu.clone(), self.containers.engine.clone());
        let work_dir = self.containers.work_dir(self.deploy.container);
        let (found, dir, terms, address) = (self.found.clone(), self.dir.clone(), self.terms, self.deploy.address);
        let synced: Vec<String> = self.mounts.iter().map(SyncedTmpfs::external).collect();
        let (run, range) = (self.containers.config.run.clone(), self.containers.config.range);
        on_thread(move || {
            checkpoint_dir::begin(&dir)?;
            check_space(&dir)?;
            let foreign = found.foreign_processes(&engine);
            preflight::refuse_foreign(init, &foreign)?;
            foreign.end_sessions(init)?;
            let stdio = engine.stdio(&found)?;
            let output = dump::output_pipes(init, &stdio)?;
            let bundle = Bundle::load(engine.bundle(&found)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
            let mut dump = dump_of(&bundle, init, dir.join(IMAGES), work_dir.work())?;
            dump.external.retain(|mount| !synced.contains(mount));
            let external = dump.external.clone();
            dump.external.extend(synced);
            dump.trust_root();
            dump.name_forked_pages(terms);
            dump.bundle_sockets(terms);
            let tree = Tree::of(init.pid)?;
            let (backlogs, inotify) = (UnixBacklogs::of(&tree), InotifyQueues::of(&tree));
            let rehearsal = Rehearsal::prepare(&bundle, init, terms, run)?;
            let prepared = PreparedDump::ready(&work_dir, &criu, &dump)?;
            FreezeRecord { init, started_at: found.started_at }.write(&work_dir)?;
            Ok(DumpJob {
                prepared,
                init,
                range,
                address,
                databases,
                backlogs,
                inotify,
                bundle,
                external,
                stdio,
                output,
                rehearsal,
                work_dir,
                dir,
            })
        })
        .await
    }

    /// Pauses the pre-copy, if one is running.
    pub(super) async fn pause_precopy(&self) -> Result<Option<precopy::Sender>, ErrorKind> {
        let precopy = self.containers.precopies().remove(&self.deploy.container);
        let paused = on_thread(move || match precopy {
            Some(Precopy::Running(sender)) => {
                sender.pause();
                Ok(Some(sender))
            }
            _ => Ok(None),
        })
        .await?;
        if let Some(comparison) = paused.as_ref().and_then(precopy::Sender::shared_comparison) {
            self.shared.get_or_init(|| comparison);
        }
        Ok(paused)
    }

    /// Holds new SYNs, and waits until the connections that are being set up are accepted.
    pub(super) async fn finish_handshakes(&self, init: Init) -> Result<(), ErrorKind> {
        self.containers.routes.hold_syns(self.deploy.address).await;
        on_thread(move || {
            syn_hold::await_handshakes(init.pid);
            Ok(())
        })
        .await
    }

    /// Freezes and dumps the container. After a failure that may pass, it runs for a moment and is dumped again.
    async fn capture(&self, mut job: DumpJob) -> Result<Captured, ErrorKind> {
        let (container, address, init) = (self.deploy.container, self.deploy.address, job.init);
        let mut attempt = 1;
        loop {
            self.finish_handshakes(init).await?;
            // The downtime begins.
            let started = Instant::now();
            self.containers.hold_packets(address).await?;
            let cause = match self.dump(job, started).await {
                Err(cause) if attempt < ATTEMPTS.0 && started.elapsed() < FAILED_SLOWLY && may_pass(&cause) => cause,
                last => return last,
            };
            tracing::info!(%container, %cause, attempt, "the dump failed: trying again");
            let work_dir = self.containers.work_dir(container);
            on_thread(move || dump::resume(&work_dir, init)).await?;
            self.containers.routes.set(address, NextHop::Here).await?;
            tokio::time::sleep(ATTEMPTS.1).await;
            (job, attempt) = (self.prepare_dump(init, self.preflight().await?.1).await?, attempt + 1);
        }
    }

    /// Dumps the container, and adds the connections that CRIU does not see.
    async fn dump(&self, job: DumpJob, started: Instant) -> Result<Captured, ErrorKind> {
        let (captured, survey) = self.run(job, started).await?;
        self.add_connections(captured, survey).await
    }

    pub(super) async fn run(&self, job: DumpJob, started: Instant) -> Result<(Captured, ConnectionSurvey), ErrorKind> {
        let (terms, shared) = (self.terms, self.shared.get().cloned());
        on_thread(move || job.run(started, terms, shared)).await
    }

    pub(super) async fn add_connections(
        &self,
        captured: Captured,
        survey: ConnectionSurvey,
    ) -> Result<Captured, ErrorKind> {
        let losses = if survey.is_empty() { Vec::new() } else { self.take_connections(captured.init).await? };
        preflight::refuse_losses(losses, self.terms).map(|()| captured)
    }

    /// Adds the connections without a descriptor to the checkpoint, and returns the losses.
    async fn take_connections(&self, init: Init) -> Result<Vec<Obstacle>, ErrorKind> {
        if let Err(error) = mute::mute(self.containers.routes.firewall(), self.deploy.address.0).await {
            tracing::warn!(container = %self.deploy.container, %error, "cannot mute the frozen container");
            let object = "has connections that are opening or closing, and nftables failed";
            return Ok(vec![Obstacle::of_container(object, "run `godwit doctor`, or use `migrate --force`").passing()]);
        }
        connections::take(init.pid, &self.containers.work_dir(self.deploy.container), &self.dir).await
    }

    /// Flushes the log and completes the images, side by side. Returns the downtime so far.
    pub(super) async fn complete_images(
        &self,
        captured: Captured,
        precopy: Option<precopy::Sender>,
    ) -> Result<Millis, ErrorKind> {
        let (container, started, log, dir) =
            (self.deploy.container, captured.started, self.found.log.clone(), self.dir.clone());
        let (engine, bundles_sockets) = (self.containers.engine.clone(), self.terms.bundles_sockets);
        let finished = on_thread(move || {
            let finished = captured.complete(&*engine, container, precopy, &log, &dir)?;
            if bundles_sockets {
                let images = dir.join(IMAGES);
                socket_bundle::pack(&images).map_err(ErrorKind::io("bundle the connections in", &images))?;
            }
            Ok(finished)
        })
        .await?;
        let stop_ms = millis(started);
        self.containers.precopies().extend(finished.map(|finished| (container, finished)));
        Ok(stop_ms)
    }

    /// Writes the last file changes, the rest of the log, and finally the file that marks the checkpoint as complete.
    pub(super) async fn complete_checkpoint(
        &self,
        unsent: Unsent,
        stdio: Stdio,
        stop_ms: Millis,
    ) -> Result<Frozen, ErrorKind> {
        let (container, dir) = (self.deploy.container, self.dir.clone());
        let volumes = self.found.volumes.iter().map(|(at, _)| at.clone()).collect();
        on_thread(move || {
            let began = Instant::now();
            tmpfs::collect(unsent.mounts, &dir)?;
            checkpoint_dir::collect(unsent.trees, unsent.log, &dir)?;
            let frozen = Frozen { stop_ms, copy_ms: millis(began) };
            CheckpointInfo { container, volumes, stdio: Some(stdio), frozen }.write(&dir)?;
            Ok(frozen)
        })
        .await
    }

    /// Resumes the container after a failed dump. Returns the error to report.
    async fn roll_back(&self, cause: ErrorKind) -> ErrorKind {
        let container = self.deploy.container;
        tracing::warn!(%container, %cause, "the freeze failed: resuming the container");
        match self.containers.thaw_from(container).await {
            Ok(_) => cause,
            Err(lost) => ErrorKind::StateLost { reason: format!("{cause}; resuming it failed too: {lost}") },
        }
    }
}

pub(super) fn may_pass(cause: &ErrorKind) -> bool {
    matches!(cause, ErrorKind::Criu { .. }) || matches!(cause, ErrorKind::Obstacle(obstacle) if obstacle.may_pass)
}

impl DumpJob {
    /// Freezes the container ahead of its dump. Blocks.
    pub(super) fn freeze(mut self) -> Result<Self, ErrorKind> {
        std::mem::take(&mut self.backlogs).drain();
        self.prepared.freeze().map(|()| self)
    }

    /// Dumps the container, and takes the state that CRIU loses. Blocks.
    fn run(
        self,
        started: Instant,
        terms: Terms,
        shared: Option<precopy::SharedComparison>,
    ) -> Result<(Captured, ConnectionSurvey), ErrorKind> {
        let Self {
            mut prepared,
            init,
            range,
            address,
            mut databases,
            backlogs,
            inotify,
            bundle,
            external,
            stdio,
            output,
            rehearsal,
            work_dir,
            dir,
        } = self;
        backlogs.drain();
        let pid = init.pid;
        let listing = std::thread::spawn(move || outbound::of(range, address.0, outbound::has_ipv6_sockets(pid)));
        if shared.is_some() || !inotify.is_empty() || throttle::is_lowered(&work_dir) {
            prepared.freeze()?;
            // CRIU's parasite runs within the container's quota. Before the freeze, a container would catch up on its writes.
            throttle::lift(&work_dir)?;
            preflight::refuse_losses(inotify.losses(), terms)?;
            shared.iter().for_each(precopy::SharedComparison::begin);
        }
        prepared.capture()?;
        let surveying = std::thread::spawn(move || {
            let tree = Tree::of(init.pid)?;
            // Since the preflight it may have created a file in a tmpfs.
            still_left_out(&bundle, init, &external)?;
            preflight::refuse_losses(fleeting_losses(&tree), terms)?;
            Ok::<_, ErrorKind>(ConnectionSurvey::of(&tree)?)
        });
        let carried = Carried::take(&Tree::of(init.pid)?, &mut databases)?;
        checkpoint_dir::write_carried(&dir, &carried)?;
        match listing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)) {
            Ok(flows) => checkpoint_dir::write_flows(&dir, &flows)?,
            Err(error) => {
                tracing::warn!(%address, %error, "cannot list conntrack entries: UDP flows to the outside get a new address")
            }
        }
        let survey = surveying.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok((Captured { init, stdio: Stdio::new(stdio), output, rehearsal, started }, survey))
    }
}

impl Captured {
    /// Blocks.
    fn complete(
        self,
        engine: &dyn Engine,
        container: ContainerId,
        precopy: Option<precopy::Sender>,
        log: &Path,
        dir: &Path,
    ) -> Result<Option<Precopy>, ErrorKind> {
        let Self { init, output, rehearsal, started, .. } = self;
        let captured = started.elapsed();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                // Only a warning: containers must be able to leave a site whose engine is stuck.
                if let Err(error) = engine.drain(&output, log) {
                    tracing::warn!(%container, %error, "cannot flush the container's output: its last lines may be missing from the log");
                }
            });
            let images = dir.join(IMAGES);
            let packing = scope.spawn(|| packed::pack(&dir.join(IMAGES)));
            let verifying = rehearsal.map(|rehearsal| scope.spawn(move || rehearsal.check(&dir.join(IMAGES))));
            let finished = precopy.map_or(Ok(None), |sender| finish_precopy(sender, dir))?;
            let compared = started.elapsed();
            let missing = add_prefetch(init, dir, finished.as_ref().map(|(summary, _)| summary));
            let packed = packing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            packed.map_err(ErrorKind::io("pack the images in", &images))?;
            verifying.map_or(Ok(()), |it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))?;
            tracing::debug!(?captured, ?compared, packed = ?started.elapsed(), "containers.captured");
            Ok(finished.map(|(_, tail)| Precopy::Finished(tail, missing)))
        })
    }
}

/// Records which pre-copied pages are still valid. If the pre-copy has failed, the handoff continues without it.
fn finish_precopy(sender: precopy::Sender, dir: &Path) -> Result<Option<(precopy::Final, precopy::Tail)>, ErrorKind> {
    let progress = sender.progress();
    match sender.finish() {
        Ok((summary, tail)) => {
            let (copied, valid) = (progress.copied, summary.bytes());
            tracing::info!(rounds = progress.rounds, copied, valid, "pre-copy finished");
            checkpoint_dir::write_precopy_summary(dir, &summary)?;
            Ok(Some((summary, tail)))
        }
        Err(error) => {
            tracing::info!(error = chain(&error), "pre-copy failed: continuing without it");
            Ok(None)
        }
    }
}

/// Adds the pages that are likely to be touched first to the checkpoint, and returns the others. A failure only slows the handoff.
fn add_prefetch(init: Init, dir: &Path, precopied: Option<&precopy::Final>) -> MissingPages {
    let added = dump::missing_pages(init, &dir.join(IMAGES), precopied)
        .and_then(|mut missing| checkpoint_dir::write_prefetch(dir, &missing.pack_shortest()?).map(|()| missing));
    added
        .inspect_err(|cause| tracing::info!(%cause, "cannot prefetch pages: continuing without them"))
        .unwrap_or_default()
}

/// CRIU's options for a container, with the mounts that the dump leaves out.
pub(super) fn dump_of(bundle: &Bundle, init: Init, images: PathBuf, work: PathBuf) -> Result<Dump, ErrorKind> {
    let (external, skipped) = left_out(init.pid, bundle).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
    let mut dump = Dump { pid: init.pid, images, work, lazy: true, external, skipped, ghost_limit: GHOST_MAX };
    godwit_oci::baseline::directory_of(bundle).into_iter().for_each(|supervisor| dump.borrow_from(supervisor));
    Ok(dump)
}

/// Refuses a frozen container if the dump left out a tmpfs that was empty before the freeze, and is not any more.
pub(super) fn still_left_out(bundle: &Bundle, init: Init, external: &[String]) -> Result<(), ErrorKind> {
    let (now, _) = left_out(init.pid, bundle).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
    if external.iter().filter(|resource| resource.starts_with("mnt[")).all(|mount| now.contains(mount)) {
        return Ok(());
    }
    let reason = "the container created the first file in a tmpfs during the dump; the next attempt includes it";
    Err(ErrorKind::Criu { reason: reason.into() })
}

/// The checkpoint is written during the downtime, when a full tmpfs would fail the migration.
pub(super) fn check_space(dir: &Path) -> Result<(), ErrorKind> {
    let free = free_bytes(dir)?;
    if free < SPACE {
        return Err(ErrorKind::DiskFull { path: dir.to_owned(), needed: SPACE, free });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

    #[tokio::test]
    async fn what_an_engine_started_in_place_of_a_frozen_container_is_stopped_and_not_captured() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let container = spec().deploy.container;
        containers.set_frozen(container, true).unwrap();
        let frozen = containers.freeze_into(container, dir.path().join("f")).await;
        assert!(matches!(&frozen, Err(ErrorKind::Unsupported(what)) if what == "stop"), "{frozen:?}");
    }

    /// As root.
    #[test]
    fn a_file_that_is_made_in_memory_as_a_container_is_captured_keeps_it_here() {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"mount -t tmpfs none "$0"; echo; read go; touch "$0/file"; echo; read end"#;
        let mut container = Command::new("unshare")
            .args(["--mount", "sh", "-euc", script])
            .arg(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut says = BufReader::new(container.stdout.take().unwrap()).lines();
        says.next().unwrap().unwrap();
        let (bundle, init) = (Bundle::default(), Init::of(container.id()).unwrap());
        let (mut external, _) = left_out(init.pid, &bundle).unwrap();
        // The machine's own are others' business.
        external.retain(|mount| mount.contains(dir.path().to_str().unwrap()));
        assert_eq!(external.len(), 1);
        still_left_out(&bundle, init, &external).unwrap();
        container.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        says.next().unwrap().unwrap();
        let refused = still_left_out(&bundle, init, &external);
        assert!(matches!(refused, Err(ErrorKind::Criu { .. })), "{refused:?}");
        drop(container.stdin.take());
        container.wait().unwrap();
    }
}
