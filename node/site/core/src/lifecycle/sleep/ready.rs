//! Keeps the most recently used sleepers ready, so that they wake without their engine's start.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::error::ApiProblem;
use godwit_containers::containers::SleepOps;
use godwit_protocol::ContainerId;
use godwit_protocol::sleep::Phase;
use tracing::info;

use crate::activity::Request;
use crate::keeper::{Backoffs, Next, Outcome, Retry};
use crate::lifecycle::Lifecycle;
use crate::loop_core::Completion;
use crate::problem::engine;

/// The interval at which the ready sleepers are checked. A restart of the engine ends their starts.
const CHECK: Duration = Duration::from_secs(5);

/// The pause after a sleeper could not be made ready, or has lost its start.
const RETRY: Retry = Retry::every(Duration::from_secs(60));

impl Lifecycle {
    pub(super) fn keep_sleepers_ready(&self) {
        let keeper = self.context.keepers.define("ready-sleepers", "keep sleepers ready");
        keeper
            .woken_by(crate::keeper::changes(&self.context.sleepers().watch()))
            .retrying(Retry::every(CHECK))
            .spawn((self.clone(), Backoffs::default()), |(this, backoffs)| Box::pin(this.change_one_sleeper(backoffs)));
    }

    /// Cancels one start that is not wanted, or else begins one that is missing.
    async fn change_one_sleeper(&self, backoffs: &mut Backoffs<u64>) -> Outcome {
        let sleepers = self.context.sleepers();
        let mut sleeps = sleepers.all();
        backoffs.retain(|nonce| sleeps.iter().any(|sleep| sleep.nonce == *nonce));
        if sleeps.is_empty() {
            return Ok(Next::Idle);
        }
        let started = self.context.runtime.ready_sleepers().await.map_err(engine)?;
        // A waking keeps its place until it is over, because another start would slow it down.
        let waking = sleeps.iter().filter(|sleep| sleep.phase == Phase::Waking).map(|sleep| sleep.running().len());
        let in_use: usize = waking.sum();
        sleeps.retain(|sleep| sleepers.is_asleep(&sleep.leader()) && !sleep.ends_at_boot);
        sleeps.retain(|sleep| sleepers.stuck(&sleep.leader()).is_none());
        sleeps.sort_by_cached_key(|sleep| Reverse(sleepers.asleep_since(sleep)));
        let (mut room, mut changes) = (self.context.config.ready_sleepers, Vec::new());
        for sleep in &sleeps {
            let (leader, size) = (sleep.leader(), sleep.running().len());
            let is_paused = backoffs.is_paused(&sleep.nonce, Instant::now());
            let is_wanted = size <= room && !is_paused;
            room -= if is_wanted { size } else { 0 };
            match started.get(&leader) {
                _ if !self.context.allows(&leader, Request::Wake) => {}
                Some(&is_ready) if !(is_wanted && is_ready) => changes.insert(0, (sleep, false, !is_ready)),
                None if is_wanted && room >= in_use => changes.push((sleep, true, false)),
                _ => {}
            }
        }
        for (sleep, is_wanted, has_died) in changes {
            let changed = self.set_ready(sleep.leader(), is_wanted).await;
            if has_died || changed.is_err() {
                backoffs.fail(sleep.nonce, RETRY, Instant::now());
            }
            match changed {
                Ok(true) => return Ok(Next::After(Duration::from_millis(100))),
                Ok(false) => {}
                Err(problem) => {
                    info!(container = %sleep.leader(), error = problem.error, "cannot keep a sleeper ready")
                }
            }
        }
        Ok(Next::After(CHECK))
    }

    /// Works in the container's queue of tasks. Returns false if the sleeper could not wake now.
    async fn set_ready(&self, leader: ContainerId, is_wanted: bool) -> Result<bool, ApiProblem> {
        let queued = self.event_loop.core(move |core| {
            let may_wake = core.allows(&leader, Request::Wake) && core.owns(&leader) && core.doubt(&leader).is_none();
            (may_wake || !is_wanted).then(|| {
                let (runtime, platform) = (Arc::clone(&core.context.runtime), core.site.platform().clone());
                let (work, completion) = Completion::of(async move {
                    if is_wanted { runtime.make_ready(leader, platform) } else { runtime.make_unready(leader) }
                        .await
                        .map_err(engine)
                });
                core.queue_for(leader, work);
                completion
            })
        });
        let Some(completion) = queued.await? else { return Ok(false) };
        completion.wait().await.map(|()| true)
    }
}
