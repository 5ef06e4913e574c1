//! Freezes a container at its source, and writes its checkpoint directory.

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

use super::checkpoint_dir::{self, CheckpointInfo, IMAGES};
use super::source::{FreezeRecord, Precopy};
use super::{Containers, millis};
use crate::error::chain;
use crate::runtime::blocking::on_thread;
use crate::runtime::disk::{free_bytes, read_json, write_json};
use crate::runtime::engine::{Container, Engine};
use crate::runtime::migration::dump::{self, PreparedDump};
use crate::runtime::migration::preflight;
use crate::runtime::migration::process::Init;
use crate::runtime::migration::work_dir::WorkDir;
use crate::runtime::network::syn_hold;
use crate::runtime::{ErrorKind, Frozen, NextHop, Resumed, Spec, State};

/// A deleted file that is still open travels in the images up to this size.
const GHOST_MAX: u32 = 256 << 20;

/// What the images, logs and last changes of a container take.
pub(crate) const SPACE: u64 = 128 << 20;

impl<E: Engine> Containers<E> {
    pub(super) async fn freeze_into(&self, container: ContainerId, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let found = self.expect(container).await?;
        let spec = found.spec()?;
        if found.state != State::Running || FreezeRecord::read(&self.work_dir(container))?.is_some() {
            // Asked once more for what is done already, for example after a restart of godwit.
            return CheckpointInfo::read(&dir, container).map(|mark| mark.frozen).map_err(|_| ErrorKind::NotRunning);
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
        self.hold_packets(spec.deploy.address).await?;
        // The engine forgets them with its last process.
        self.routes.forward_ports(spec.deploy.address, &spec.deploy.ports).await;
        self.engine.stop(found).await?;
        let frozen = Frozen { stop_ms: millis(started), copy_ms: Millis(0) };
        on_thread(move || {
            checkpoint_dir::begin(&dir)?;
            CheckpointInfo { container, volumes: Vec::new(), stdio: None, frozen }.write(&dir)
        })
        .await?;
        Ok(frozen)
    }

    async fn freeze_stateful(&self, found: Container, spec: &Spec, dir: PathBuf) -> Result<Frozen, ErrorKind> {
        let container = spec.deploy.container;
        let work_dir = self.work_dir(container);
        let pid = found.pid.ok_or(ErrorKind::NotRunning)?;
        // Before the last round of its files: what is written meanwhile would travel while it stands.
        let limit = spec.deploy.memory;
        let (init, mut known_files) = on_thread(move || {
            let init = Init::of(pid)?;
            Ok((init, preflight::check(init, limit)?))
        })
        .await?;
        // All of this while it runs.
        let (criu, directory, known) = (self.config.criu.clone(), dir.clone(), found.clone());
        let (at, engine) = (work_dir.clone(), self.engine.clone());
        let (outgoing, trees) = (self.outgoing().remove(&container).unwrap_or_default(), found.trees()?);
        let log = found.log.clone();
        let (trees, log) = on_thread(move || outgoing.stop(trees, log)).await?;
        let (prepared, stdio, output, bundle, external) = on_thread(move || {
            checkpoint_dir::begin(&directory)?;
            check_space(&directory)?;
            preflight::await_no_foreign_processes(init)?;
            let stdio = engine.stdio(&known)?;
            let output = dump::output_pipes(init, &stdio)?;
            let bundle = Bundle::load(engine.bundle(&known)?).map_err(|error| ErrorKind::Unsupported(chain(&error)))?;
            let dump = dump_of(&bundle, init, directory.join(IMAGES), at.work())?;
            let prepared = PreparedDump::ready(&at, &criu, &dump)?;
            FreezeRecord { init, started_at: known.started_at }.write(&at)?;
            Ok((prepared, stdio, output, bundle, dump.external))
        })
        .await?;

        let ahead = self.precopies().remove(&container);
        let copying = on_thread(move || match ahead {
            Some(Precopy::Running(sender)) => {
                sender.pause();
                Ok(Some(sender))
            }
            _ => Ok(None),
        })
        .await?;
        // A disk takes its time.
        self.mark_frozen(&spec.deploy)?;
        self.routes.hold_syns(spec.deploy.address).await;
        on_thread(move || {
            syn_hold::await_handshakes(init.pid);
            Ok(())
        })
        .await?;
        let started = Instant::now();
        self.hold_packets(spec.deploy.address).await?;
        let directory = dir.clone();
        let captured = on_thread(move || {
            prepared.capture()?;
            let captured = started.elapsed();
            let mut may_leave = Ok(());
            let told = std::thread::scope(|scope| {
                // A database may have been opened since, and a file made in memory. To look at all that is open takes a
                // while, and the rest does not wait for it.
                scope.spawn(|| {
                    let looked = preflight::check_databases(init, &mut known_files);
                    may_leave = looked.and_then(|()| still_left_out(&bundle, init, &external));
                });
                scope.spawn(|| {
                    // A site whose engine is stuck is one to leave.
                    if let Err(error) = E::drain(&output, &found.log) {
                        tracing::warn!(%container, %error, "the last that it wrote may be missing from its log");
                    }
                });
                let told = copying.map_or(Ok(None), |sender| tell(sender, &directory))?;
                let compared = started.elapsed();
                send_along(init, &directory, told.as_ref().map(|(told, _)| told));
                let images = directory.join(IMAGES);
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
                self.precopies().extend(told.map(|tail| (container, Precopy::Finished(tail))));
                let directory = dir.clone();
                on_thread(move || {
                    let began = Instant::now();
                    checkpoint_dir::collect(trees, log, &directory)?;
                    let frozen = Frozen { stop_ms, copy_ms: millis(began) };
                    let volumes = found.volumes.iter().map(|(at, _)| at.clone()).collect();
                    CheckpointInfo { container, volumes, stdio: Some(stdio), frozen }.write(&directory)?;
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
}

/// Says what of the pages that were sent the frozen container still has; without them the handoff goes on.
fn tell(sender: precopy::Sender, dir: &Path) -> Result<Option<(precopy::Final, precopy::Tail)>, ErrorKind> {
    let progress = sender.progress();
    match sender.finish() {
        Ok((told, tail)) => {
            let (copied, valid) = (progress.copied, told.bytes());
            tracing::info!(rounds = progress.rounds, copied, valid, "memory was sent ahead");
            checkpoint_dir::write_precopy_summary(dir, &told)?;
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
        dump::pack_prefetch(init, &dir.join(IMAGES), told).and_then(|pages| checkpoint_dir::write_prefetch(dir, &pages))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::containers::testing::containers;
    use crate::runtime::spec::tests::spec;
    use std::fs;
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Command, Stdio};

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
