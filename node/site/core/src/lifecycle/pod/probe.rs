//! Repeats a running container's probes, and acts on their results.

use std::future::pending;
use std::time::Duration;

use godwit_containers::containers::pod::{MemberRun, PodRun};
use godwit_kube::lifecycle::Probe;
use godwit_options::Role;
use godwit_protocol::Time;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::{MemberTask, age};
use crate::activity::Request;

/// A container that is not ready is tested at the first interval, until it has the second age.
const EAGER: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// The results of the probes of one run at this site. They outlast a handoff that fails.
#[derive(Default)]
pub(super) struct Tallies {
    started: Option<Time>,
    startup: Tally,
    liveness: Tally,
    readiness: Tally,
}

#[derive(Default)]
struct Tally {
    has_passed: bool,
    /// The tests in a row with that result.
    row: u32,
    next: Option<Instant>,
}

impl Tally {
    /// Counts a test, and returns the length of its row.
    const fn count(&mut self, has_passed: bool) -> u32 {
        self.row = if has_passed == self.has_passed { self.row.saturating_add(1) } else { 1 };
        self.has_passed = has_passed;
        self.row
    }
}

impl MemberTask {
    /// Probes a container until its startup probe has passed, or it is to be stopped.
    pub(super) async fn probe(&self, member: &MemberRun, tallies: &mut Tallies) {
        let run = &member.run;
        if tallies.started != run.started {
            *tallies = Tallies { started: run.started, ..Tallies::default() };
        }
        if !run.is_up {
            return self.await_startup(run, &mut tallies.startup).await;
        }
        tokio::select! {
            () = self.follow_liveness(run, &mut tallies.liveness) => {}
            () = self.follow_readiness(run, &mut tallies.readiness), if member.role != Role::Init => {}
        }
    }

    async fn await_startup(&self, run: &PodRun, tally: &mut Tally) {
        if let Some(probe) = &self.lifecycle.startup
            && let Err(why) = self.result(run, "startup", probe, tally, false).await
        {
            return self.give_up(run, "startup", probe, &why).await;
        }
        self.change(run, |run| run.is_up = true).await;
    }

    async fn follow_liveness(&self, run: &PodRun, tally: &mut Tally) {
        let Some(probe) = &self.lifecycle.liveness else { return pending().await };
        loop {
            if let Err(why) = self.result(run, "liveness", probe, tally, false).await {
                return self.give_up(run, "liveness", probe, &why).await;
            }
        }
    }

    async fn follow_readiness(&self, run: &PodRun, tally: &mut Tally) {
        let set = |is_ready: bool| self.change(run, move |run| run.is_ready = is_ready && run.stop.is_none());
        let Some(probe) = &self.lifecycle.readiness else {
            set(true).await;
            return pending().await;
        };
        let mut is_ready = run.is_ready;
        loop {
            let is_eager = !is_ready && probe.successes == 1 && age(run) < probe.delay + EAGER.1;
            is_ready = self.result(run, "readiness", probe, tally, is_eager).await.is_ok();
            set(is_ready).await;
        }
    }

    /// Repeats a probe's test until a row of results has reached its threshold.
    async fn result(
        &self,
        run: &PodRun,
        name: &str,
        probe: &Probe,
        tally: &mut Tally,
        is_eager: bool,
    ) -> Result<(), String> {
        // A container is ready before its first test here if it has just arrived, and may have a backlog to serve.
        let rest = if run.is_ready { probe.period } else { Duration::ZERO };
        let first = Instant::now() + probe.delay.saturating_sub(age(run)).max(rest);
        loop {
            sleep_until(*tally.next.get_or_insert(first)).await;
            let began = Instant::now();
            let Some(verdict) = self.hook(Some(probe.handler.clone()), probe.timeout).await else {
                sleep(EAGER.0).await;
                continue;
            };
            tally.next = Some(began + if is_eager && verdict.is_err() { EAGER.0 } else { probe.period });
            let threshold = if verdict.is_ok() { probe.successes } else { probe.failures };
            if tally.count(verdict.is_ok()) >= threshold {
                if let Err(why) = &verdict {
                    self.warn(run, "Unhealthy", &format!("the {name} probe failed: {why}")).await;
                }
                return verdict;
            }
        }
    }

    /// Begins to stop a container whose probe has failed, unless this site could not start it again.
    async fn give_up(&self, run: &PodRun, name: &str, probe: &Probe, why: &str) {
        let container = self.container;
        if self.site.event_loop.core(move |core| core.allows(&container, Request::PolicyStart)).await == Ok(true) {
            warn!(%container, probe = name, "stopping a Pod's container whose probe has failed");
            self.warn(run, "Killing", &format!("the {name} probe failed, so the container is stopped: {why}")).await;
            self.begin_stop(run, probe.grace).await;
        }
    }
}
