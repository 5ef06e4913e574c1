//! Out of this engine: freeze, thaw when it came to nothing, release.
//!
//! The engine learns of none of it: to it a frozen container runs, until it is released and has ended by a signal. So what
//! is frozen is written down beside the container's sockets, [`Leaving`], and asked for before the engine is.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use godwit_checkpoint::criu::{Dump, packed};
use godwit_checkpoint::precopy;
use godwit_oci::external::left_out;
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Address, ContainerId, Millis};
use oci_spec::runtime::Spec as Bundle;
use serde::{Deserialize, Serialize};

use super::checkpoint_dir::{self, IMAGES, Mark};
use super::{Containers, on_thread, read_json, write_json};
use crate::error::chain;
use crate::runtime::engine::{Container, Engine};
use crate::runtime::migration::dump::{self, Departure, Init};
use crate::runtime::migration::file_sync::free_bytes;
use crate::runtime::migration::work_dir::Place;
use crate::runtime::network::syn_hold;
use crate::runtime::{ErrorKind, Frozen, NextHop, Resumed, Spec, State};

/// A deleted file that is still open travels in the images up to this size.
const GHOST_MAX: u32 = 256 << 20;

/// What the images, logs and last changes of a container take.
pub(crate) const SPACE: u64 = 128 << 20;

/// What has been sent of a container's memory.
pub(super) enum Ahead {
    /// It runs.
    Copying(precopy::Sender),
    /// It is frozen, and the last of what was sent is on its way.
    Told(precopy::Tail),
}

/// Written before a container is stopped; gone when it runs again or is no more.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Leaving {
    init: Init,
    /// In the engine's words: another run has another start.
    started_at: String,
}

impl Leaving {
    const FILE: &str = "leaving.json";

    pub fn read(place: &Place) -> Result<Option<Self>, ErrorKind> {
        read_json(&place.root().join(Self::FILE))
    }

    fn write(&self, place: &Place) -> Result<(), ErrorKind> {
        write_json(&place.root().join(Self::FILE), self)
    }
}

impl<E: Engine> Containers<E> {
    pub(super) async fn freeze_into(&self, container: ContainerId, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if found.state != State::Running || Leaving::read(&self.place(container))?.is_some() {
            // Asked once more for what is done already, for example after a restart of godwit.
            return Mark::read(&dir, container).map(|mark| mark.frozen).map_err(|_| ErrorKind::NotRunning);
        }
        match spec.deploy.kind {
            Kind::Stateless => self.freeze_stateless(&found, &spec, dir).await,
            // What was frozen went with the machine, and somebody has had the engine start it from its beginning: a second copy.
            Kind::Stateful if self.is_frozen(container) => {
                self.engine.stop(&found).await?;
                Err(ErrorKind::NotRunning)
            }
            Kind::Stateful => self.freeze_stateful(found, &spec, dir).await,
        }
    }

    async fn freeze_stateless(&self, found: &Container, spec: &Spec, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let (container, started) = (spec.deploy.container, Instant::now());
        self.mark_frozen(&spec.deploy)?;
        self.hold(spec.deploy.address).await?;
        // The engine forgets them with its last process.
        self.routes.keep_open(spec.deploy.address, &spec.deploy.ports).await;
        self.engine.stop(found).await?;
        let frozen = Frozen { stop_ms: millis(started), copy_ms: Millis(0) };
        on_thread(move || {
            checkpoint_dir::begin(&dir)?;
            Mark { container, volumes: Vec::new(), stdio: None, frozen }.write(&dir)
        })
        .await?;
        Ok(frozen)
    }

    async fn freeze_stateful(&self, found: Container, spec: &Spec, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let container = spec.deploy.container;
        let place = self.place(container);
        let pid = found.pid.ok_or(ErrorKind::NotRunning)?;
        // Before the last round of its files: what is written meanwhile would travel while it stands.
        let limit = spec.deploy.memory;
        let (init, mut known_files) = on_thread(move || {
            let init = Init::of(pid)?;
            Ok((init, dump::can_leave(init, limit)?))
        })
        .await?;
        // All of this while it runs.
        let (criu, folder, known) = (self.config.criu.clone(), dir.clone(), found.clone());
        let (at, engine) = (place.clone(), self.engine.clone());
        let (outgoing, trees) = (self.outgoing().remove(&container).unwrap_or_default(), found.trees()?);
        let log = found.log.clone();
        let (trees, log) = on_thread(move || outgoing.stop(trees, log)).await?;
        let (departure, stdio, output, bundle, external) = on_thread(move || {
            checkpoint_dir::begin(&folder)?;
            check_space(&folder)?;
            dump::alone(init)?;
            let stdio = engine.stdio(&known)?;
            let output = dump::output(init, &stdio)?;
            let bundle = Bundle::load(engine.bundle(&known)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
            let dump = dump_of(&bundle, init, folder.join(IMAGES), at.work())?;
            let departure = Departure::ready(&at, &criu, &dump)?;
            Leaving { init, started_at: known.started_at }.write(&at)?;
            Ok((departure, stdio, output, bundle, dump.external))
        })
        .await?;

        let ahead = self.departures().remove(&container);
        let copying = on_thread(move || match ahead {
            Some(Ahead::Copying(sender)) => {
                sender.pause();
                Ok(Some(sender))
            }
            _ => Ok(None),
        })
        .await?;
        // A disk takes its time.
        self.mark_frozen(&spec.deploy)?;
        self.routes.keep_new(spec.deploy.address).await;
        on_thread(move || {
            syn_hold::let_in(init.pid);
            Ok(())
        })
        .await?;
        let started = Instant::now();
        self.hold(spec.deploy.address).await?;
        let folder = dir.clone();
        let captured = on_thread(move || {
            departure.capture()?;
            let captured = started.elapsed();
            let mut may_leave = Ok(());
            let told = std::thread::scope(|scope| {
                // A database may have been opened since, and a file made in memory. To look at all that is open takes a
                // while, and the rest does not wait for it.
                scope.spawn(|| {
                    let looked = dump::databases(init, &mut known_files);
                    may_leave = looked.and_then(|()| still_left_out(&bundle, init, &external));
                });
                scope.spawn(|| {
                    // A site whose engine is stuck is one to leave.
                    if let Err(error) = E::drain(&output, &found.log) {
                        tracing::warn!(%container, %error, "the last that it wrote may be missing from its log");
                    }
                });
                let told = copying.map_or(Ok(None), |sender| tell(sender, &folder))?;
                let compared = started.elapsed();
                send_along(init, &folder, told.as_ref().map(|(told, _)| told));
                let images = folder.join(IMAGES);
                packed::pack(&images).map_err(ErrorKind::io("pack the images in", &images))?;
                tracing::debug!(?captured, ?compared, packed = ?started.elapsed(), "containers.captured");
                Ok(told.map(|(_, tail)| tail))
            });
            may_leave.and(told)
        })
        .await;
        let stop_ms = millis(started);
        let collected = match captured {
            Ok(told) => {
                self.departures().extend(told.map(|tail| (container, Ahead::Told(tail))));
                let folder = dir.clone();
                on_thread(move || {
                    let began = Instant::now();
                    checkpoint_dir::collect(trees, log, &folder)?;
                    let frozen = Frozen { stop_ms, copy_ms: millis(began) };
                    let volumes = found.volumes.iter().map(|(at, _)| at.clone()).collect();
                    Mark { container, volumes, stdio: Some(stdio), frozen }.write(&folder)?;
                    Ok(frozen)
                })
                .await
            }
            Err(cause) => Err(cause),
        };
        match collected {
            Ok(frozen) => Ok(frozen),
            Err(cause) => {
                tracing::warn!(%container, %cause, "containers.freeze_undone");
                match self.thaw_from(container).await {
                    Ok(_) => Err(cause),
                    Err(lost) => Err(ErrorKind::StateLost { reason: format!("{cause}; and then: {lost}") }),
                }
            }
        }
    }

    /// A stream on which the memory of a running container is sent ahead, in place of an earlier one.
    pub(super) async fn ahead_of(&self, container: ContainerId, mode: Mode) -> Result<UnixStream, ErrorKind> {
        let found = self.expect(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        let earlier = self.departures().remove(&container);
        let pid = found.pid.ok_or(ErrorKind::NotRunning)?;
        let ahead = move || {
            // Its end takes a while.
            drop(earlier);
            dump::ahead(Init::of(pid)?, mode)
        };
        let (stream, sender) = on_thread(ahead).await?;
        self.departures().insert(container, Ahead::Copying(sender));
        Ok(stream)
    }

    /// How long it would take to look once more and send what the target still lacks of memory that was sent ahead, as of the
    /// last look.
    pub(super) fn left_of(&self, container: ContainerId) -> Option<Millis> {
        let departures = self.departures();
        let Some(Ahead::Copying(sender)) = departures.get(&container) else { return None };
        let progress = sender.progress();
        let look = Millis(progress.look.as_millis().try_into().unwrap_or(u64::MAX));
        (progress.link > 0).then(|| look.plus(Millis(progress.remaining.saturating_mul(1000) / progress.link)))
    }

    /// A stream on which one of the trees of a running container is sent, and kept up to date.
    pub(super) async fn files_of(&self, container: ContainerId) -> Result<UnixStream, ErrorKind> {
        let found = self.expect(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        if found.state != State::Running {
            return Err(ErrorKind::NotRunning);
        }
        self.outgoing().entry(container).or_default().add(found.trees()?, found.log)
    }

    /// Nothing of it is sent any more. That takes a while.
    pub(super) async fn forget_ahead(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let (ahead, files) = (self.departures().remove(&container), self.outgoing().remove(&container));
        on_thread(move || {
            drop((ahead, files));
            Ok(())
        })
        .await
    }

    pub(super) async fn thaw_from(&self, container: ContainerId) -> Result<Resumed, ErrorKind> {
        self.forget_ahead(container).await?;
        let place = self.place(container);
        let Some(found) = self.find(container).await? else {
            // Somebody has removed it, to whom it had stopped: `docker system prune` does.
            self.set_frozen(container, false)?;
            place.clear();
            return Err(ErrorKind::Absent);
        };
        let spec = found.spec()?;
        let started = Instant::now();
        let leaving = Leaving::read(&place);
        let same_run = |leaving: &Leaving| leaving.started_at == found.started_at;
        match (found.state, leaving) {
            (State::Prepared | State::Absent, _) => return Err(ErrorKind::NotRunning),
            // Held, or about to be; or it was let go already.
            (_, Ok(Some(leaving))) if same_run(&leaving) => {
                let at = place.clone();
                if let Err(cause) = on_thread(move || dump::let_go(&at, leaving.init)).await {
                    if matches!(cause, ErrorKind::StateLost { .. }) {
                        // Nothing is left to go on from: it may be started from its beginning.
                        self.set_frozen(container, false)?;
                        place.clear();
                    }
                    return Err(cause);
                }
            }
            (State::Running, leaving) => {
                let at = place.clone();
                if !on_thread(move || dump::dismiss(&at)).await? {
                    // If that cannot be read, nobody knows whether it stands.
                    leaving?;
                }
            }
            (State::Ended { .. }, _) if spec.deploy.kind == Kind::Stateless && self.is_frozen(container) => {
                self.engine.start(&found).await?;
            }
            (State::Ended { code }, _) => {
                // As after a restart of the machine. It may be started from its beginning.
                self.set_frozen(container, false)?;
                return Err(ErrorKind::AlreadyRan { code });
            }
        }
        self.runs_here(&spec).await?;
        place.clear();
        Ok(Resumed { copy_ms: Millis(0), start_ms: millis(started) })
    }

    pub(super) async fn release_ended(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let place = self.place(container);
        let found = self.find(container).await?;
        let leaving = Leaving::read(&place)?;
        let runs = found.as_ref().is_some_and(|found| found.state == State::Running);
        // One that is marked as frozen was started by somebody since: a second copy.
        if runs && leaving.is_none() && !self.is_frozen(container) {
            return Err(ErrorKind::StillRunning);
        }
        let deploy = found.and_then(|found| found.spec().ok()).map(|spec| spec.deploy);
        if let Some(deploy) = &deploy {
            self.routes.keep_open(deploy.address, &deploy.ports).await;
        }
        if let Some(leaving) = leaving {
            let at = place.clone();
            on_thread(move || dump::end(&at, leaving.init)).await?;
        }
        self.forget_ahead(container).await?;
        self.remove_found(container).await?;
        if let Some(deploy) = &deploy {
            self.routes.give_way(deploy.address, &deploy.ports).await;
        }
        place.clear();
        Ok(())
    }

    /// A stream on which the memory of a frozen container is served.
    pub(super) async fn pages_of(&self, container: ContainerId) -> Result<UnixStream, ErrorKind> {
        let leaving = Leaving::read(&self.place(container))?.ok_or(ErrorKind::NotRunning)?;
        let sent = match self.departures().get(&container) {
            Some(Ahead::Told(tail)) => tail.sent(),
            _ => Arc::default(),
        };
        on_thread(move || dump::pages(leaving.init, sent)).await
    }

    /// It is frozen no more, and packets reach it again.
    pub(super) async fn runs_here(&self, spec: &Spec) -> Result<(), ErrorKind> {
        // First: a route that is set by the flag after this one would have them wait again, and nobody would let them in.
        let unmarked = self.set_frozen(spec.deploy.container, false);
        self.routes.set(spec.deploy.address, NextHop::Here).await?;
        self.routes.has_ports(&spec.deploy.ports).await;
        unmarked
    }

    pub(super) async fn hold(&self, address: Address) -> Result<(), ErrorKind> {
        self.routes.set(address, NextHop::Nowhere).await
    }
}

/// Says what of the pages that were sent the frozen container still has; without them the handoff goes on.
fn tell(sender: precopy::Sender, dir: &Path) -> Result<Option<(precopy::Final, precopy::Tail)>, ErrorKind> {
    let progress = sender.progress();
    match sender.finish() {
        Ok((told, tail)) => {
            let (copied, valid) = (progress.copied, told.bytes());
            tracing::info!(rounds = progress.rounds, copied, valid, "memory was sent ahead");
            checkpoint_dir::tell_ahead(dir, &told)?;
            Ok(Some((told, tail)))
        }
        Err(error) => {
            tracing::info!(error = chain(&error), "memory was not sent ahead");
            Ok(None)
        }
    }
}

/// Puts pages that are likely to be touched first beside the images; without them the handoff goes on, slower.
fn send_along(init: Init, dir: &Path, told: Option<&precopy::Final>) {
    if let Err(cause) =
        dump::along(init, &dir.join(IMAGES), told).and_then(|pages| checkpoint_dir::keep_along(dir, &pages))
    {
        tracing::info!(%cause, "no pages go along");
    }
}

/// What CRIU captures of a container, and what it leaves out.
fn dump_of(bundle: &Bundle, init: Init, images: PathBuf, work: PathBuf) -> Result<Dump, ErrorKind> {
    let (external, skipped) = left_out(init.pid, bundle).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
    Ok(Dump { pid: init.pid, images, work, lazy: true, external, skipped, ghost_limit: GHOST_MAX })
}

/// Refuses a container, which stands, if a file system in memory was left out since it was empty, and is not any more.
fn still_left_out(bundle: &Bundle, init: Init, external: &[String]) -> Result<(), ErrorKind> {
    let (now, _) = left_out(init.pid, bundle).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
    if external.iter().all(|mount| now.contains(mount)) {
        return Ok(());
    }
    let reason = "it made its first file in a file system in memory as it was captured; the next time that travels";
    Err(ErrorKind::Criu { reason: reason.into() })
}

/// What is captured is written while the container stands: full memory then would cost the move.
fn check_space(dir: &Path) -> Result<(), ErrorKind> {
    let free = free_bytes(dir)?;
    if free < SPACE {
        return Err(ErrorKind::DiskFull { path: dir.to_owned(), needed: SPACE, free });
    }
    Ok(())
}

pub(super) fn millis(since: Instant) -> Millis {
    Millis(since.elapsed().as_millis().try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

    use super::*;
    use crate::runtime::containers::testing::containers;
    use crate::runtime::spec::tests::spec;

    #[tokio::test]
    async fn what_an_engine_started_in_place_of_a_frozen_container_is_stopped_and_not_captured() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let container = spec().deploy.container;
        containers.set_frozen(container, true).unwrap();
        let frozen = containers.freeze_into(container, dir.path().join("f")).await;
        assert!(matches!(&frozen, Err(ErrorKind::Unsupported(what)) if what == "stop"), "{frozen:?}");
    }

    #[tokio::test]
    async fn what_an_engine_started_in_place_of_a_container_that_has_left_is_removed_and_nothing_else_that_runs() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let container = spec().deploy.container;
        let released = containers.release_ended(container).await;
        assert!(matches!(released, Err(ErrorKind::StillRunning)), "{released:?}");
        containers.set_frozen(container, true).unwrap();
        let released = containers.release_ended(container).await;
        assert!(matches!(&released, Err(ErrorKind::Unsupported(what)) if what == "remove"), "{released:?}");
    }

    /// Written by one version, and read by the next when a site is upgraded meanwhile.
    #[test]
    fn what_is_known_of_a_container_that_leaves_outlives_an_upgrade() {
        let dir = tempfile::tempdir().unwrap();
        let place = Place::of(dir.path(), spec().deploy.container);
        place.make().unwrap();
        let written = r#"{"init":{"pid":4711,"started":123456},"started_at":"2026-11-22T04:12:56Z"}"#;
        fs::write(place.root().join(Leaving::FILE), written).unwrap();
        let leaving = Leaving::read(&place).unwrap().unwrap();
        assert_eq!(leaving.init, Init { pid: 4711, started: 123_456 });
        assert_eq!(leaving.started_at, "2026-11-22T04:12:56Z");
    }

    #[tokio::test]
    async fn a_container_that_may_stand_is_not_taken_for_one_that_runs() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let container = spec().deploy.container;
        let place = containers.place(container);
        place.make().unwrap();
        fs::write(place.root().join(Leaving::FILE), "{}").unwrap();
        let thawed = containers.thaw_from(container).await;
        assert!(matches!(&thawed, Err(ErrorKind::Io { path, .. }) if path.ends_with(Leaving::FILE)), "{thawed:?}");
        assert!(place.root().exists());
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

    #[tokio::test]
    async fn a_container_that_was_frozen_when_its_machine_went_down_is_free_after_an_abort() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Ended { code: 255 });
        let container = spec().deploy.container;
        containers.set_frozen(container, true).unwrap();
        let thawed = containers.thaw_from(container).await;
        assert!(matches!(thawed, Err(ErrorKind::AlreadyRan { code: 255 })), "{thawed:?}");
        assert!(!containers.is_frozen(container));
    }
}
