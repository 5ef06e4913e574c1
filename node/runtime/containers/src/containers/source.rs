//! The source's side of a migration, around the [freeze](super::freeze): the streams for files, pre-copy and post-copy, the thaw
//! after an abort, and the release.
//!
//! The engine is not involved: it reports a frozen container as running, until the release kills it. The freeze is therefore
//! recorded in the work directory, as a [`FreezeRecord`], which takes precedence over the engine's answer.

use std::os::unix::net::UnixStream;
use std::time::Instant;

use godwit_checkpoint::pages::prefetch::MissingPages;
use godwit_checkpoint::precopy;
use godwit_dataplane::NextHop;
use godwit_protocol::container::Mode;
use godwit_protocol::{Address, ContainerId, Millis};
use serde::{Deserialize, Serialize};

use super::{Containers, millis};
use crate::blocking::on_thread;
use crate::disk::{read_json, write_json};
use crate::migration::process::Init;
use crate::migration::work_dir::WorkDir;
use crate::migration::{dump, throttle};
use crate::{ErrorKind, Resumed, Spec, State};

/// The state of a pre-copy from this site.
pub(super) enum Precopy {
    /// It runs.
    Running(precopy::Sender),
    /// The container is frozen, and the last pre-copied pages are on their way. The checkpoint lacks these pages.
    Finished(precopy::Tail, MissingPages),
}

/// Written before a container is frozen; removed when it is resumed or released.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct FreezeRecord {
    pub init: Init,
    /// The engine's start time, which tells this run from a later one.
    pub started_at: String,
}

impl FreezeRecord {
    const FILE: &str = "leaving.json";

    pub fn read(work_dir: &WorkDir) -> Result<Option<Self>, ErrorKind> {
        read_json(&work_dir.root().join(Self::FILE))
    }

    pub fn write(&self, work_dir: &WorkDir) -> Result<(), ErrorKind> {
        write_json(&work_dir.root().join(Self::FILE), self)
    }
}

impl Containers {
    /// A stream on which the memory of a running container is pre-copied, in place of an earlier one.
    pub(super) async fn start_precopy(&self, container: ContainerId, mode: Mode) -> Result<UnixStream, ErrorKind> {
        let found = self.expect(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        let earlier = self.precopies().remove(&container);
        let pid = found.pid.ok_or(ErrorKind::NotRunning)?;
        let ahead = move || {
            // Its end takes a while.
            drop(earlier);
            dump::start_precopy(Init::of(pid)?, mode)
        };
        let (stream, sender) = on_thread(ahead).await?;
        self.precopies().insert(container, Precopy::Running(sender));
        Ok(stream)
    }

    /// The bytes of memory that the target has acknowledged, and those that it lacks; none before the first scan.
    pub(super) fn precopy_progress(&self, container: ContainerId) -> Option<(u64, u64)> {
        let precopies = self.precopies();
        let Some(Precopy::Running(sender)) = precopies.get(&container) else { return None };
        let progress = sender.progress();
        let in_flight = (progress.wire_bytes - progress.received).min(progress.copied);
        (progress.rounds > 0).then_some((progress.copied - in_flight, progress.remaining + in_flight))
    }

    /// A stream on which one of the trees of a running container is sent, and kept up to date.
    pub(super) async fn serve_files(&self, container: ContainerId) -> Result<UnixStream, ErrorKind> {
        let found = self.expect_carried(container).await?;
        if self.is_frozen(container) {
            return Err(ErrorKind::Frozen);
        }
        if self.moves_as_files(&found.spec()?.deploy) {
            return self.serve_trees(container, found);
        }
        let is_exited_member =
            matches!(found.state, State::Ended { .. }) && found.spec()?.deploy.options.group.is_some();
        if found.state != State::Running && !is_exited_member {
            return Err(ErrorKind::NotRunning);
        }
        let mounts = self.synced_tmpfs(container, &found).await?;
        self.outgoing().entry(container).or_default().add_with_tmpfs(found.trees()?, mounts, found.log)
    }

    /// Nothing of it is sent any more. That takes a while.
    pub(super) async fn stop_precopy(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let (ahead, files) = (self.precopies().remove(&container), self.outgoing().remove(&container));
        on_thread(move || {
            drop((ahead, files));
            Ok(())
        })
        .await
    }

    pub(super) async fn thaw_from(&self, container: ContainerId) -> Result<Resumed, ErrorKind> {
        let work_dir = self.work_dir(container);
        throttle::lift(&work_dir)?;
        self.stop_precopy(container).await?;
        let Some(found) = self.find(container).await? else {
            self.set_frozen(container, false)?;
            work_dir.clear();
            return Err(ErrorKind::Absent);
        };
        let spec = found.spec()?;
        let started = Instant::now();
        self.await_connection_readers(&spec.deploy).await?;
        let record = FreezeRecord::read(&work_dir);
        let same_run = |record: &FreezeRecord| record.started_at == found.started_at;
        match (found.state, record) {
            (State::Prepared | State::Absent, _) => return Err(ErrorKind::NotRunning),
            _ if work_dir.stopping().exists() => self.start_after_abort(container, &found).await?,
            // Held, or about to be; or it was let go already.
            (_, Ok(Some(record))) if same_run(&record) => {
                let at = work_dir.clone();
                if let Err(cause) = on_thread(move || dump::resume(&at, record.init)).await {
                    if matches!(cause, ErrorKind::StateLost { .. }) {
                        // Nothing is left to go on from: it may be started from its beginning.
                        self.set_frozen(container, false)?;
                        work_dir.clear();
                    }
                    return Err(cause);
                }
            }
            (State::Running, record) => {
                let at = work_dir.clone();
                if !on_thread(move || dump::dismiss(&at)).await? {
                    // If that cannot be read, nobody knows whether it stands.
                    record?;
                }
            }
            (State::Ended { code }, _) => {
                // As after a reboot. It may be started from its beginning.
                self.set_frozen(container, false)?;
                if spec.deploy.options.group.is_some() || self.moves_as_files(&spec.deploy) {
                    // Its flag may have held the packets for its address, which other members may share.
                    let address = spec.deploy.address;
                    self.routes.set_by(address, || self.next_hop(address, NextHop::Here)).await?;
                }
                if self.sleepers.is_asleep(&container) {
                    // A reboot during its handoff has taken its LAN address.
                    self.keep_neighbours(&spec.deploy).await;
                }
                return Err(ErrorKind::AlreadyRan { code });
            }
        }
        self.hold_loopback(&[&spec.deploy], false).await?;
        self.mark_running(&spec).await?;
        work_dir.clear();
        Ok(Resumed { copy_ms: Millis(0), start_ms: millis(started) })
    }

    pub(super) async fn release_ended(&self, container: ContainerId) -> Result<(), ErrorKind> {
        let work_dir = self.work_dir(container);
        let found = self.find(container).await?;
        let record = FreezeRecord::read(&work_dir)?;
        let runs = found.as_ref().is_some_and(|found| found.state == State::Running);
        // One that is marked as frozen was started by somebody since: a second copy.
        if runs && record.is_none() && !self.is_frozen(container) {
            return Err(ErrorKind::StillRunning);
        }
        self.keep_ports(container).await?;
        if let Some(record) = record {
            if let Some(found) = &found {
                self.keep_departed(container, found, record.init).await;
            }
            let at = work_dir.clone();
            on_thread(move || dump::kill(&at, record.init)).await?;
        }
        self.stop_precopy(container).await?;
        self.remove_found(container).await?;
        self.agreed().remove(&container);
        work_dir.clear();
        Ok(())
    }

    /// A stream on which the memory of a frozen container is served, beginning with up to `unasked` bytes of its dirty pages.
    pub(super) async fn serve_pages(&self, container: ContainerId, unasked: u64) -> Result<UnixStream, ErrorKind> {
        let record = FreezeRecord::read(&self.work_dir(container))?.ok_or(ErrorKind::NotRunning)?;
        let (sent, first) = match self.precopies().get(&container) {
            Some(Precopy::Finished(tail, missing)) => (tail.sent(), missing.first(unasked)),
            _ => Default::default(),
        };
        on_thread(move || dump::serve_pages(record.init, sent, first)).await
    }

    /// It is frozen no more, and packets reach it again, unless it has arrived asleep.
    pub(super) async fn mark_running(&self, spec: &Spec) -> Result<(), ErrorKind> {
        // First: a route that is set by the flag after this one would have them wait again, and nobody would let them in.
        let unmarked = self.set_frozen(spec.deploy.container, false);
        if !self.sleepers.is_asleep(&spec.deploy.container) {
            self.routes.set(spec.deploy.address, NextHop::Here).await?;
        }
        self.hooks.wake(spec.deploy.container);
        self.confirm_ports(spec.deploy.container);
        // A removal during its takeover has failed.
        drop(self.settle_staged(spec.deploy.container, State::Running).await);
        unmarked
    }

    pub(super) async fn hold_packets(&self, address: Address) -> Result<(), ErrorKind> {
        Ok(self.routes.set(address, NextHop::Nowhere).await?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::containers::testing::containers;
    use crate::spec::tests::spec;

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
        let work_dir = WorkDir::of(dir.path(), spec().deploy.container);
        work_dir.make().unwrap();
        let written = r#"{"init":{"pid":4711,"started":123456},"started_at":"2026-11-22T04:12:56Z"}"#;
        fs::write(work_dir.root().join(FreezeRecord::FILE), written).unwrap();
        let record = FreezeRecord::read(&work_dir).unwrap().unwrap();
        assert_eq!(record.init, Init { pid: 4711, started: 123_456 });
        assert_eq!(record.started_at, "2026-11-22T04:12:56Z");
    }

    #[tokio::test]
    async fn a_container_that_may_stand_is_not_taken_for_one_that_runs() {
        let dir = tempfile::tempdir().unwrap();
        let containers = containers(dir.path(), State::Running);
        let container = spec().deploy.container;
        let work_dir = containers.work_dir(container);
        work_dir.make().unwrap();
        fs::write(work_dir.root().join(FreezeRecord::FILE), "{}").unwrap();
        let thawed = containers.thaw_from(container).await;
        assert!(matches!(&thawed, Err(ErrorKind::Io { path, .. }) if path.ends_with(FreezeRecord::FILE)), "{thawed:?}");
        assert!(work_dir.root().exists());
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
