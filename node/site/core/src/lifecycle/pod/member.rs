//! The task that starts, attends and stops one container of a Pod.
//!
//! Invariant: nothing is started, probed or signalled during a handoff, so the progress that travels at its beginning stays true.
//! A hook that has begun is never cut short by one.

use std::time::Duration;

use godwit_containers::containers::pod::{
    MemberRun, PodOps, PodProgress, PodRun, RunExit, RunStage, RunStop, RunWarning, StopStep,
};
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_containers::{ErrorKind, State};
use godwit_kube::lifecycle::{ContainerLifecycle, Handler};
use godwit_options::Restart;
use godwit_options::clock::now;
use godwit_protocol::{ContainerId, Millis};
use tokio::time::sleep;
use tracing::{debug, warn};

use super::probe::Tallies;
use super::{age, from_now, until};
use crate::activity::{Request, StartCause};
use crate::lifecycle::supervisor::{SHORT_RUN, back_off};
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::LoopCore;

/// The time between two looks at a container that is starting or stopping, and at any other.
const TICKS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(1));

/// The time from the stop signal until SIGKILL, if the `preStop` hook has used up the grace period.
const GRACE_MIN: Duration = Duration::from_secs(2);

/// A `postStart` hook has failed after this time.
const POST_START_MAX: Duration = Duration::from_secs(3600);

/// The most characters of a warning, and the time before another with the same reason replaces it.
const WARNING_MAX: usize = 800;
const WARNING_PACE: Millis = Millis(30_000);

/// The exit code of a container that the engine has lost.
const LOST: i64 = 137;

pub(in crate::lifecycle) struct MemberTask {
    pub site: Lifecycle,
    pub container: ContainerId,
    pub lifecycle: ContainerLifecycle,
    pub policy: Restart,
}

/// The Pod at one instant.
struct Sight {
    own: MemberRun,
    pod: PodProgress,
    /// Whether it has no handoff, takeover or update.
    is_at_rest: bool,
    /// Whether an exit is the container's own, and not that of a reboot.
    is_settled: bool,
    /// Whether the site's last observation was an exit.
    seems_ended: bool,
}

impl Sight {
    fn tick(&self) -> Duration {
        let run = &self.own.run;
        let is_new = run.stage == RunStage::Running && !run.is_ready && age(run) < SHORT_RUN;
        if run.stage == RunStage::Waiting || run.stop.is_some() || is_new { TICKS.0 } else { TICKS.1 }
    }
}

impl MemberTask {
    /// Runs until it is dropped.
    pub async fn run(self) {
        let mut tallies = Tallies::default();
        loop {
            let Some(sight) = self.look().await else {
                sleep(TICKS.1).await;
                continue;
            };
            self.step(&sight, &mut tallies).await;
            if self.site.pod_runs().get(self.container).is_none_or(|own| own == sight.own) {
                sleep(sight.tick()).await;
            }
        }
    }

    /// Reads the Pod's progress, and passes the container's on to the site's report.
    async fn look(&self) -> Option<Sight> {
        let (container, context) = (self.container, &self.site.context);
        let members = context.ledger.borrow().group_members(&container);
        let (own, pod) = (self.site.pod_runs().get(container)?, self.site.pod_runs().progress(&members));
        let look = move |host: &mut LifecycleHost, core: &mut LoopCore| {
            host.follow_member(core, container, &own.run, pod.is_over());
            Sight {
                is_at_rest: core.allows(&container, Request::TendPod),
                is_settled: core.allows(&container, Request::JudgeExit),
                seems_ended: host.observed.has_ended(&container),
                own,
                pod,
            }
        };
        self.site.event_loop.ask(look).await.ok()
    }

    async fn step(&self, sight: &Sight, tallies: &mut Tallies) {
        let run = &sight.own.run;
        if run.stage == RunStage::Done || !(sight.is_at_rest || sight.seems_ended) {
            return;
        }
        let Ok(state) = self.site.context.runtime.state(self.container).await else { return };
        match (run.stage, state) {
            (RunStage::Running, State::Ended { code }) => self.note_exit(run, code).await,
            _ if !sight.is_at_rest => {}
            (RunStage::Running, State::Absent) => self.note_exit(run, LOST).await,
            (RunStage::Running, State::Running) => tokio::select! {
                () = self.attend(sight, tallies) => {}
                () = self.interruption(sight) => {}
            },
            (_, State::Running) => self.change(run, |run| run.begin(now())).await,
            _ if sight.pod.is_over() => self.change(run, |run| run.enter(RunStage::Done)).await,
            (_, State::Ended { .. }) if sight.is_settled && sight.pod.may_start(&sight.own) => self.start(run).await,
            _ => {}
        }
    }

    /// Changes the stored progress, unless the container has started or ended since it was `seen`.
    pub(super) async fn change(&self, seen: &PodRun, change: impl FnOnce(&mut PodRun) + Send + 'static) {
        let (container, seen) = (self.container, seen.clone());
        let guarded = move |run: &mut PodRun| {
            if run.continues(&seen) {
                change(run);
            }
        };
        if let Err(cause) = self.site.pod_runs().update(container, guarded).await {
            warn!(%container, %cause, "cannot store the progress of a Pod's container");
            sleep(SHORT_RUN).await;
        }
    }

    pub(super) async fn warn(&self, seen: &PodRun, reason: &str, message: &str) {
        let message = message.trim_end().chars().take(WARNING_MAX).collect();
        let new = RunWarning { reason: reason.to_owned(), message, at: now() };
        let replace = move |run: &mut PodRun| {
            run.warning.take_if(|old| old.reason != new.reason || new.at.since(old.at) > WARNING_PACE);
            run.warning.get_or_insert(new);
        };
        self.change(seen, replace).await;
    }

    async fn start(&self, seen: &PodRun) {
        // A longer wait than any back-off means that the clock was set back.
        if seen.due > now() && until(seen.due) <= back_off(u32::MAX) {
            return;
        }
        let (container, turn) = (self.container, seen.clone());
        let begin = move |host: &mut LifecycleHost, core: &mut LoopCore| {
            let claim = core.try_claim(&Request::PolicyStart.of(container)).ok()?;
            // The inspection has the last exit judged, whose evidence the start erases.
            let inspection = host.handle.inspection(core, container);
            let held = claim.clone();
            let start = async move { held.start_in_turn(turn).await };
            let starting = host.handle.launch(core, StartCause::Fresh, vec![container], start);
            Some(core.in_turn(claim, async move {
                inspection.await;
                Ok(starting.await)
            }))
        };
        let Ok(Some(begun)) = self.site.event_loop.ask(begin).await else { return };
        if let Ok(Err(error)) = begun.wait().await
            && !matches!(error.cause, ErrorKind::StillRunning)
        {
            warn!(%container, %error, "cannot start a Pod's container");
            self.warn(seen, super::report::START_FAILED, &error.cause.to_string()).await;
            match error.cause {
                ErrorKind::Command(_) => self.note_start_error(seen).await,
                _ => self.change(seen, |run| delay(run, true)).await,
            }
        }
    }

    /// Counts a command that could not be executed as a run that has failed. Any other failed start is the site's, and is repeated.
    async fn note_start_error(&self, seen: &PodRun) {
        let (at, code) = (now(), RunExit::START_ERROR);
        let restarts = self.policy.applies(code.into(), 0);
        let end = move |run: &mut PodRun| {
            let warning = run.warning.take();
            run.begin(at);
            run.warning = warning;
            finish(run, RunExit { code, was_oom_killed: false, is_start_error: true, started: at, at }, restarts, true);
        };
        self.change(seen, end).await;
    }

    async fn note_exit(&self, seen: &PodRun, code: i64) {
        let details = self.site.context.runtime.exit_details(self.container).await.unwrap_or_default();
        // A stateless move or a reboot may have ended it, and then starts it again.
        let Some(sight) = self.look().await.filter(|sight| sight.is_settled) else {
            return self.change(seen, |run| run.is_ready = false).await;
        };
        // After a failed probe or hook, even a clean exit is a failure.
        let restarts = !sight.pod.is_over() && self.policy.applies(if seen.stop.is_some() { 1 } else { code }, 0);
        let exit = RunExit {
            code: code.try_into().unwrap_or(i32::MAX),
            was_oom_killed: details.was_oom_killed,
            is_start_error: false,
            started: seen.started.unwrap_or_default(),
            at: now(),
        };
        let is_short = age(seen) < SHORT_RUN;
        self.change(seen, move |run| finish(run, exit, restarts, is_short)).await;
    }

    /// Takes a running container through its next phase.
    async fn attend(&self, sight: &Sight, tallies: &mut Tallies) {
        let run = &sight.own.run;
        match run.stop {
            Some(stop) => self.continue_stop(sight, stop).await,
            None if sight.pod.is_over() => self.begin_stop(run, None).await,
            None if !run.is_hooked => match self.hook(self.lifecycle.post_start.clone(), POST_START_MAX).await {
                Some(Ok(())) => self.change(run, |run| run.is_hooked = true).await,
                Some(Err(why)) => {
                    self.warn(run, "FailedPostStartHook", &format!("the postStart hook failed: {why}")).await;
                    self.begin_stop(run, None).await;
                }
                None => {}
            },
            None => self.probe(&sight.own, tallies).await,
        }
    }

    /// Ends when the phase that began with `then` is outdated.
    async fn interruption(&self, then: &Sight) {
        let (run, mut tick) = (&then.own.run, then.tick());
        let is_in_hook = run.stop.map_or(!run.is_hooked, |stop| stop.next == StopStep::Hook);
        loop {
            sleep(tick).await;
            let Some(sight) = self.look().await else { return };
            let is_same = sight.own.run.continues(run)
                && sight.own.run.stop == run.stop
                && (run.stop.is_some() || !sight.pod.is_over());
            if !is_same || !(sight.is_at_rest || is_in_hook) {
                return;
            }
            if self.site.context.runtime.state(self.container).await.is_ok_and(|state| state != State::Running) {
                return;
            }
            tick = sight.tick();
        }
    }

    /// Runs a handler, if there is one. None if the container could not be asked.
    pub(super) async fn hook(&self, handler: Option<Handler>, limit: Duration) -> Option<Result<(), String>> {
        let Some(handler) = handler else { return Some(Ok(())) };
        let verdict = self.site.context.runtime.run_handler(self.container, handler, limit).await;
        verdict.inspect_err(|error| debug!(%error, "pod.handler")).ok()
    }

    pub(super) async fn begin_stop(&self, seen: &PodRun, grace: Option<Duration>) {
        let by = from_now(grace.unwrap_or(self.lifecycle.grace));
        self.change(seen, move |run| run.stop_by(by)).await;
    }

    async fn continue_stop(&self, sight: &Sight, stop: RunStop) {
        let (run, left, container) = (&sight.own.run, until(stop.by), self.container);
        let Ok(Ok(claim)) = self.site.event_loop.core(move |core| core.claim(container, Request::TendPod)).await else {
            return;
        };
        let next = match stop.next {
            StopStep::Hook => {
                let hook = self.hook(self.lifecycle.pre_stop.clone().filter(|_| !left.is_zero()), left);
                let ended = tokio::time::timeout(left, hook).await;
                if let Some(Err(why)) = ended.unwrap_or_else(|_| Some(Err("the grace period is over".to_owned()))) {
                    self.warn(run, "FailedPreStopHook", &format!("the preStop hook failed: {why}")).await;
                }
                RunStop { next: StopStep::Signal, ..stop }
            }
            StopStep::Signal if left.is_zero() || sight.pod.may_signal(&sight.own) => {
                if claim.signal_member(false).await.is_err() && !left.is_zero() {
                    return;
                }
                RunStop { next: StopStep::Kill, by: from_now(left.max(GRACE_MIN)) }
            }
            StopStep::Kill if left.is_zero() => return drop(claim.signal_member(true).await),
            StopStep::Signal | StopStep::Kill => return,
        };
        self.change(run, move |run| run.stop = Some(next)).await;
    }
}

fn finish(run: &mut PodRun, exit: RunExit, restarts: bool, is_short: bool) {
    run.exit = Some(exit);
    run.enter(if restarts { RunStage::BackOff } else { RunStage::Done });
    delay(run, restarts && is_short);
}

/// Sets the back-off before a container's next start.
fn delay(run: &mut PodRun, has_failed_soon: bool) {
    run.short_runs = if has_failed_soon { run.short_runs.saturating_add(1) } else { 0 };
    run.due = from_now(back_off(run.short_runs));
}
