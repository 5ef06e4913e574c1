//! The source's side of a move of files: sends the trees, stops the container, and starts it again after an abort.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use godwit_checkpoint::inventory::Obstacle;
use godwit_protocol::container::Kind;
use godwit_protocol::{ContainerId, Millis};

use crate::blocking::on_thread;
use crate::containers::checkpoint_dir::{self, CheckpointInfo};
use crate::containers::{Containers, millis};
use crate::engine::Container;
use crate::{ErrorKind, Frozen, State};

/// The longest stop timeout of a container with files, and the time to send what it writes as it stops. Together they stay below the
/// two minutes for which the target awaits the `Yield`.
const STOP_MAX_S: u16 = 60;
const LAST_ROUND: Duration = Duration::from_secs(45);

fn changed_since_offer(object: &str) -> ErrorKind {
    Obstacle::of_container(format!("{object} since it was offered"), "migrate it again").into()
}

impl Containers {
    /// Refuses a container or group that runs and was offered as stopped, or the reverse, as after a reboot.
    pub(in crate::containers) fn check_as_offered(&self, container: ContainerId, runs: bool) -> Result<(), ErrorKind> {
        match (self.move_record(container)?.is_some_and(|record| record.is_stopped), runs) {
            (true, true) => Err(changed_since_offer("was started")),
            (false, false) => Err(changed_since_offer("has stopped")),
            _ => Ok(()),
        }
    }

    /// Refuses a container that has fallen asleep or woken since its offer, or whose checkpoint the target could not resume.
    pub(super) async fn check_sleeps_as_offered(
        &self,
        container: ContainerId,
        plan: Option<super::SleepPlan>,
        dir: &std::path::Path,
    ) -> Result<(), ErrorKind> {
        let (sleep, plan) = match (self.sleepers.of(&container), plan) {
            (None, None) => return Ok(()),
            (Some(sleep), Some(plan)) if self.sleepers.is_asleep(&container) => (sleep, plan),
            (Some(_), None) => return Err(changed_since_offer("has fallen asleep")),
            _ => return Err(changed_since_offer("has woken")),
        };
        if let Some(stuck) = self.sleepers.stuck(&container).filter(|stuck| !stuck.may_move) {
            return Err(stuck.into());
        }
        let agreed = crate::containers::read_terms(dir)?.forced(false);
        let needed = self.sleepers.checkpoint(container).processes()?.map(|its| its.terms);
        if plan.keeps_memory && needed.is_some_and(|needed| needed.common(agreed) != needed) {
            let object = "sleeps in a checkpoint that the target's CRIU cannot resume";
            return Err(Obstacle::of_container(object, "`godwit wake` it first").into());
        }
        // The target takes the files that it gets for those of the checkpoint.
        if sleep.leader() == container { self.check_files_unchanged(&sleep).await } else { Ok(()) }
    }

    /// A stream on which one of the trees is sent, and kept up to date.
    pub(in crate::containers) fn serve_trees(
        &self,
        container: ContainerId,
        found: Container,
    ) -> Result<UnixStream, ErrorKind> {
        let trees = self.move_record(container)?.unwrap_or_default().trees();
        self.outgoing().entry(container).or_default().add(trees, found.log)
    }

    /// Bars a container's start, and stops it if it runs. Returns the time that this took.
    pub(in crate::containers) async fn stop_for_move(&self, found: &Container) -> Result<Millis, ErrorKind> {
        let deploy = found.spec()?.deploy;
        let (container, work_dir) = (deploy.container, self.work_dir(deploy.container));
        match found.state {
            State::Running => self.check_as_offered(container, true)?,
            State::Ended { .. } => return self.mark_frozen(&deploy).map(|()| Millis(0)),
            State::Prepared | State::Absent => return Err(ErrorKind::NotRunning),
        }
        work_dir.make()?;
        fs::write(work_dir.stopping(), "").map_err(ErrorKind::io("write in", work_dir.root()))?;
        if deploy.options.group.is_none() {
            self.run_pre_stop(&[container]).await;
        }
        let started = Instant::now();
        self.mark_frozen(&deploy)?;
        self.hold_packets(deploy.address).await?;
        self.stop_in_time(container, found).await.map(|()| millis(started))
    }

    async fn stop_in_time(&self, container: ContainerId, found: &Container) -> Result<(), ErrorKind> {
        let has_files = self.move_record(container)?.is_some_and(|record| !record.trees().is_empty());
        let found = if has_files { found.with_stop_within(STOP_MAX_S) } else { found.with_short_stop() }?;
        self.unpause(container).await?;
        self.engine.stop(&found).await
    }

    /// Writes the checkpoint directory of a container that has stopped. `found` is from before that.
    pub(in crate::containers) async fn collect_files(
        &self,
        found: &Container,
        dir: PathBuf,
        stop_ms: Millis,
    ) -> Result<Frozen, ErrorKind> {
        let (deploy, state, log, began) = (found.spec()?.deploy, found.state, found.log.clone(), Instant::now());
        let (container, record) = (deploy.container, self.move_record(deploy.container)?.unwrap_or_default());
        let outgoing = self.outgoing().remove(&container).unwrap_or_default();
        on_thread(move || {
            checkpoint_dir::begin(&dir)?;
            if let State::Ended { code } = state {
                checkpoint_dir::write_exit_code(&dir, code)?;
            }
            let (trees, _, log) = outgoing.stop_within(LAST_ROUND, record.trees(), &[], log)?;
            match deploy.kind {
                Kind::Stateful => checkpoint_dir::collect(trees, log, &dir)?,
                Kind::Stateless => checkpoint_dir::collect_trees(trees, &dir)?,
            }
            let frozen = Frozen { stop_ms, copy_ms: millis(began) };
            let volumes = record.volumes.into_iter().map(|(at, _)| at).collect();
            CheckpointInfo { container, volumes, stdio: None, frozen }.write(&dir).map(|()| frozen)
        })
        .await
    }

    /// Starts a container that an aborted move has stopped. If it still runs, the stop signal of a previous process may yet end it.
    pub(in crate::containers) async fn start_after_abort(
        &self,
        container: ContainerId,
        found: &Container,
    ) -> Result<(), ErrorKind> {
        if found.state == State::Running {
            self.stop_in_time(container, found).await?;
        }
        self.start_fenced(container, &self.expect(container).await?).await?;
        let marker = self.work_dir(container).stopping();
        fs::remove_file(&marker).map_err(ErrorKind::io("remove", &marker))
    }
}
