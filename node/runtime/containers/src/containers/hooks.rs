//! Runs a container's `before-move` hook ahead of each dump, and its `after-move` hook wherever its processes go on.
//!
//! The file `RUN/owed/ID` says that `after-move` is owed, and has the reason of its last failure. It is written before `before-move`
//! starts and before restored processes run. It is in memory, because a reboot ends the processes too. A GPU that an interrupted
//! dump has left suspended is resumed under the same record.
//!
//! Invariant: `after-move` does not run between `before-move` and the end of its dump, or the thaw.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use godwit_checkpoint::criu::Tree;
use godwit_checkpoint::inventory::{Obstacle, ObstacleKind};
use godwit_protocol::ContainerId;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};
use tracing::{info, warn};

use super::Containers;
use super::frozen_flag::named_in;
use crate::config::Config;
use crate::monitor::gpu;
use crate::{Deploy, ErrorKind};

const OWED: &str = "owed";

/// The first and the longest pause after an `after-move` that has failed, or whose container does not run.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The remedy of an obstacle that the container's `before-move` hook may end.
const LEFT_TO_HOOK: &str = "its before-move hook must end this";

#[derive(Default)]
pub(super) struct Hooks {
    locks: Mutex<HashMap<ContainerId, Arc<tokio::sync::Mutex<()>>>>,
    /// The time of each container's next attempt, and the pause before it.
    pauses: Mutex<HashMap<ContainerId, (Instant, Duration)>>,
    due: Arc<Notify>,
}

/// Keeps a container's `after-move` from running.
pub(super) struct HookTurn {
    lock: Option<OwnedMutexGuard<()>>,
    due: Arc<Notify>,
}

impl Drop for HookTurn {
    fn drop(&mut self) {
        self.lock = None;
        self.due.notify_one();
    }
}

impl Hooks {
    /// Has a container's `after-move` run at once, if it is owed.
    pub fn wake(&self, container: ContainerId) {
        self.pauses.lock().remove(&container);
        self.due.notify_one();
    }

    fn lock_of(&self, container: ContainerId) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(container).or_default())
    }

    /// Whether a container's next attempt is due. If it is, this doubles the pause before the one after it.
    fn begin_attempt(&self, container: ContainerId) -> bool {
        let (mut pauses, now) = (self.pauses.lock(), Instant::now());
        let (next, pause) = pauses.entry(container).or_insert((now, Duration::ZERO));
        if now < *next {
            return false;
        }
        *pause = (*pause * 2).clamp(PAUSES.0, PAUSES.1);
        *next = now + *pause;
        true
    }
}

impl Config {
    fn owed_file(&self, container: ContainerId) -> PathBuf {
        self.run.join(OWED).join(container.to_string())
    }

    /// The containers whose `after-move` has failed, each with a clause that says how.
    pub fn failing_hooks(&self) -> Vec<(ContainerId, String)> {
        let owed = named_in(&self.run.join(OWED)).into_iter();
        let reasons =
            owed.filter_map(|container| Some((container, fs::read_to_string(self.owed_file(container)).ok()?)));
        reasons.filter(|(_, reason)| !reason.is_empty()).collect()
    }
}

/// Gives the obstacles in a container's processes the remedy [`LEFT_TO_HOOK`], if it has a `before-move` hook.
pub(super) fn leave_to_hook(deploy: &Deploy, obstacles: &mut [Obstacle]) {
    let has_hook = !deploy.options.host.hooks.before_move.is_empty();
    for obstacle in obstacles.iter_mut().filter(|obstacle| has_hook && obstacle.process.is_some()) {
        (obstacle.kind, obstacle.remedy) = (ObstacleKind::Hook, LEFT_TO_HOOK.to_owned());
    }
}

pub(super) fn has_steps(deploy: &Deploy) -> bool {
    deploy.gpu > 0 || !deploy.options.host.hooks.is_empty()
}

impl Containers {
    /// Runs a container's `before-move`. Keep the result until the container is marked as frozen, or its dump has ended.
    pub(super) async fn before_move(&self, deploy: &Deploy, by_driver: bool) -> Result<Option<HookTurn>, ErrorKind> {
        let container = deploy.container;
        if !has_steps(deploy) {
            return Ok(None);
        }
        let lock = Some(self.hooks.lock_of(container).lock_owned().await);
        let turn = HookTurn { lock, due: Arc::clone(&self.hooks.due) };
        if self.fences.is_paused(container) {
            return Err(ErrorKind::NoLease);
        }
        // Hooks alternate, unless `after-move` fails.
        if fs::read(self.config.owed_file(container)).is_ok_and(|failure| failure.is_empty()) {
            self.settle(container).await;
        }
        self.owe_after_move(deploy)?;
        let env = vec![format!("GODWIT_MOVE={}", if by_driver { "driver" } else { "hooks" })];
        match self.run_hook(deploy, "before-move", &deploy.options.host.hooks.before_move, env).await? {
            Ok(()) => Ok(Some(turn)),
            Err(why) => {
                Err(Obstacle::of_container(format!("stays, because {why}"), "its site's log has its output").into())
            }
        }
    }

    pub(super) fn owe_after_move(&self, deploy: &Deploy) -> Result<(), ErrorKind> {
        let file = self.config.owed_file(deploy.container);
        if has_steps(deploy) {
            let opened = || fs::File::options().create(true).append(true).open(&file);
            fs::create_dir_all(file.with_file_name(""))
                .and_then(|()| opened())
                .map_err(ErrorKind::io("write", &file))?;
            self.hooks.wake(deploy.container);
        }
        Ok(())
    }

    /// Forgets what was owed to processes that have ended.
    pub(super) fn forget_after_move(&self, container: ContainerId) {
        drop(fs::remove_file(self.config.owed_file(container)));
        self.hooks.pauses.lock().remove(&container);
    }

    /// Runs each `after-move` that is owed, until it succeeds. Never returns.
    pub(crate) async fn run_owed_hooks(self: Arc<Self>) {
        let (this, mut running) = (&*self, FuturesUnordered::new());
        loop {
            let owed = named_in(&this.config.run.join(OWED));
            for container in owed.iter().copied() {
                if let Ok(lock) = this.hooks.lock_of(container).try_lock_owned()
                    && !this.is_frozen(container)
                    && this.hooks.begin_attempt(container)
                {
                    running.push(async move {
                        this.settle(container).await;
                        drop(lock);
                    });
                }
            }
            tokio::select! {
                () = this.hooks.due.notified() => {}
                Some(()) = running.next() => {}
                () = tokio::time::sleep(PAUSES.0), if !owed.is_empty() => {}
            }
        }
    }

    /// Makes one attempt at what is owed. The caller has the container's lock.
    async fn settle(&self, container: ContainerId) {
        let failure = match self.after_move(container).await {
            Ok(Ok(())) => return self.forget_after_move(container),
            Ok(Err(why)) => why,
            Err(_) => String::new(),
        };
        // The container may have been started anew meanwhile, so the file is not created.
        let file = fs::File::options().write(true).truncate(true).open(self.config.owed_file(container));
        drop(file.and_then(|mut file| std::io::Write::write_all(&mut file, failure.as_bytes())));
    }

    async fn after_move(&self, container: ContainerId) -> Result<Result<(), String>, ErrorKind> {
        let found = self.expect_awake(container).await?;
        let deploy = found.spec()?.deploy;
        if deploy.gpu > 0 && self.has_cuda_checkpoints().await {
            for pid in Vec::from_iter(Tree::of(found.pid.ok_or(ErrorKind::NotRunning)?)?.pids()) {
                if let Err(why) = gpu::resume(pid).await {
                    return Ok(Err(format!("its GPU stays suspended: {why}")));
                }
            }
        }
        self.run_hook(&deploy, "after-move", &deploy.options.host.hooks.after_move, Vec::new()).await
    }

    /// The reason of a failure may reach the ledger, so it leaves out the hook's output.
    async fn run_hook(
        &self,
        deploy: &Deploy,
        name: &str,
        command: &[String],
        env: Vec<String>,
    ) -> Result<Result<(), String>, ErrorKind> {
        let (container, limit) = (deploy.container, Duration::from_millis(deploy.options.host.hooks.timeout().0));
        if command.is_empty() {
            return Ok(Ok(()));
        }
        let began = Instant::now();
        let verdict = self.run_command(container, command.to_vec(), env, limit).await?;
        match &verdict {
            Ok(()) => info!(%container, took = ?began.elapsed(), "ran the {name} hook"),
            Err(why) => warn!(%container, ?why, "the {name} hook has failed"),
        }
        Ok(verdict.map_err(|why| format!("its {name} hook failed ({})", why.split(". ").next().unwrap_or_default())))
    }
}
