//! Runs a container's health check, on any engine.
//!
//! Invariant: no check runs while the container has an open offer, and one that a handoff has ended does not count.

use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_api::view::Health;
use godwit_containers::exec::{ExecSession, ExecSpec, head_of};
use godwit_containers::traits::ContainerRuntime;
use godwit_options::HealthCheck;
use godwit_protocol::ContainerId;
use tokio::io::{copy, sink};
use tokio::time::{sleep, timeout};

use super::LifecycleHost;
use crate::loop_core::LoopHandle;

/// The longest interval between checks while a container is starting, and the interval at which a running check polls
/// for an offer.
const SOON: Duration = Duration::from_secs(1);

/// The longest time by which an explanation delays a rollback.
const EXPLAIN_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Checker {
    pub container: ContainerId,
    pub check: HealthCheck,
    pub runtime: Arc<dyn ContainerRuntime>,
    pub event_loop: LoopHandle<LifecycleHost>,
}

/// The health check results of one run of a container.
struct Tally {
    health: Health,
    started: Instant,
    /// When the last failure was counted.
    counted: Instant,
    failures: u32,
}

impl Tally {
    fn new(started: Instant) -> Self {
        Self { health: Health::Starting, started, counted: started, failures: 0 }
    }

    /// Counts a check's result. A starting container is checked more often, but at most one failure per interval counts.
    fn count(&mut self, check: &HealthCheck, has_passed: bool, now: Instant) {
        let since = |then: Instant, span_ms: u64| now.duration_since(then) >= Duration::from_millis(span_ms);
        let is_excused = self.health == Health::Starting
            && !(since(self.started, check.start_period_ms.0) && since(self.counted, check.interval_ms.0));
        if has_passed {
            (self.health, self.failures) = (Health::Healthy, 0);
        } else if !is_excused {
            (self.counted, self.failures) = (now, self.failures.saturating_add(1));
            if self.failures >= check.retries {
                self.health = Health::Unhealthy;
            }
        }
    }
}

impl Checker {
    /// Runs the health check periodically, until the future is dropped.
    pub async fn run(self) {
        let (container, interval) = (self.container, Duration::from_millis(self.check.interval_ms.0));
        let mut tally = Tally::new(Instant::now());
        let mut checked: Option<Instant> = None;
        loop {
            sleep(interval.min(SOON)).await;
            let Some(started) = self.running_since().await else { continue };
            if started != tally.started {
                tally = Tally::new(started);
            }
            if tally.health != Health::Starting && checked.is_some_and(|at| at.elapsed() < interval) {
                continue;
            }
            if let Some(has_passed) = self.probe().await {
                checked = Some(Instant::now());
                tally.count(&self.check, has_passed, Instant::now());
                let health = tally.health;
                drop(self.event_loop.ask(move |host, core| host.checked(core, container, started, health)).await);
            }
        }
    }

    async fn running_since(&self) -> Option<Instant> {
        let container = self.container;
        self.event_loop.ask(move |host, core| host.running_since(core, &container)).await.ok()?
    }

    /// Runs the check once, and returns whether it passed; `None` if it was cancelled or the container has stopped.
    async fn probe(&self) -> Option<bool> {
        let spec = exec_spec(&self.check)?;
        let Ok(ExecSession { mut stdout, stderr, mut process, .. }) = self.runtime.exec(self.container, spec).await
        else {
            return self.running_since().await.map(|_| false);
        };
        let read_output = async {
            let mut stderr = stderr?;
            let (mut out, mut errors) = (sink(), sink());
            drop(tokio::join!(copy(&mut stdout, &mut out), copy(&mut stderr, &mut errors)));
            std::future::pending::<Option<()>>().await
        };
        let offered = async {
            loop {
                sleep(SOON).await;
                if self.running_since().await.is_none() {
                    return;
                }
            }
        };
        let has_passed = tokio::select! {
            code = timeout(Duration::from_millis(self.check.timeout_ms.0), process.wait()) => Some(code == Ok(0)),
            _ = read_output => None,
            () = offered => None,
        };
        process.end().await;
        self.running_since().await.and(has_passed)
    }
}

fn exec_spec(check: &HealthCheck) -> Option<ExecSpec> {
    let command = check.command.clone()?;
    Some(ExecSpec { command, env: Vec::new(), user: None, workdir: None, stdin: false, terminal: None })
}

/// Runs a failing check once more, and describes its exit code and output, which may hold secrets.
pub async fn explain(runtime: &dyn ContainerRuntime, container: ContainerId, check: &HealthCheck) -> Option<String> {
    let ExecSession { stdout, stderr, mut process, .. } = match runtime.exec(container, exec_spec(check)?).await {
        Ok(session) => session,
        Err(error) => return Some(format!("its health check does not start: {}", error.cause)),
    };
    let (output, errors) = (head_of(stdout), head_of(stderr?));
    let wait = Duration::from_millis(check.timeout_ms.0).min(EXPLAIN_WAIT);
    let ended = timeout(wait, async { tokio::join!(process.wait(), output, errors) }).await;
    process.end().await;
    match ended {
        Ok((0, ..)) => None,
        Ok((code, output, errors)) => {
            Some(format!("its health check exits with code {code}. {errors}{output}").trim_end().to_owned())
        }
        Err(_) => Some(format!("its health check has not ended after {} ms", wait.as_millis())),
    }
}

#[cfg(test)]
mod tests {
    use godwit_protocol::Millis;

    use super::*;

    #[test]
    fn failures_count_after_the_start_period_and_once_in_each_interval() {
        let check = HealthCheck {
            interval_ms: Millis(10_000),
            start_period_ms: Millis(20_000),
            retries: 2,
            ..HealthCheck::default()
        };
        let (start, mut tally) = (Instant::now(), Tally::new(Instant::now()));
        let mut after = |seconds, has_passed| {
            tally.count(&check, has_passed, start + Duration::from_secs(seconds));
            tally.health
        };
        assert_eq!([5, 15, 21, 22, 23].map(|seconds| after(seconds, false)), [Health::Starting; 5]);
        assert_eq!([after(32, false), after(42, true)], [Health::Unhealthy, Health::Healthy]);
        assert_eq!([after(52, false), after(62, false)], [Health::Healthy, Health::Unhealthy]);
    }
}
