//! Watches a revision or a new container that has just started, until it has passed or failed.

use std::time::{Duration, Instant};

use futures::TryStreamExt;
use godwit_api::error::ApiProblem;
use godwit_api::operation::revision::TrialOptions;
use godwit_api::view::Health;
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_containers::{LogLine, Logs, State};
use godwit_protocol::{ContainerId, Millis};
use tokio_util::sync::CancellationToken;

use crate::lifecycle::{Lifecycle, health_check};
use crate::problem::{engine, in_time};

/// The time for which a revision without a health check must run.
const PROBATION: Duration = Duration::from_secs(5);

/// The default timeout. A health check usually fails long before.
pub(super) const TIMEOUT: Millis = Millis(1_800_000);

pub(super) const POLL: Duration = Duration::from_millis(250);

/// The most lines of a failed revision's log in the answer, and the most characters of each.
const LOG_MAX: (u32, usize) = (10, 500);

/// The cause of a trial's failure.
#[derive(Default)]
pub struct Failure {
    /// The text for the ledger, which names no value of the specification.
    pub reason: String,
    /// The words of the engine or the health check, which only the caller gets.
    pub detail: Option<String>,
    pub log: Vec<String>,
    /// The error of the old revision, if that has not started either.
    pub unrevived: Option<ApiProblem>,
    /// Whether the new revision stays in force, because it may have migrated the data in its volumes.
    pub stays: bool,
    /// Whether the update's task has ended with an earlier process of the site.
    pub is_interruption: bool,
    /// Whether the site had no lease for protected containers during the trial.
    pub lease_lapsed: bool,
}

impl Failure {
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), ..Self::default() }
    }

    pub fn of(reason: &'static str) -> impl FnOnce(ApiProblem) -> Self {
        move |problem| Self { detail: Some(problem.error), ..Self::new(reason) }
    }
}

struct Criteria {
    options: TrialOptions,
    has_check: bool,
    /// Whether the old revision was running, so that the new one must not finish.
    is_service: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Passed,
    Exited,
    Unhealthy,
    TimedOut,
}

impl Criteria {
    fn timeout(&self) -> Duration {
        Duration::from_millis(self.options.timeout.unwrap_or(TIMEOUT).0)
    }

    /// The verdict after some time, if there is one. `state` is absent while the engine does not answer.
    fn verdict(&self, state: Option<State>, health: Option<Health>, after: Duration) -> Option<Verdict> {
        let TrialOptions { job, timeout, .. } = self.options;
        let is_well =
            if self.has_check { health == Some(Health::Healthy) } else { after >= PROBATION.min(self.timeout()) };
        match state {
            Some(State::Ended { code: 0 }) if job || !self.is_service => Some(Verdict::Passed),
            Some(State::Ended { .. } | State::Absent | State::Prepared) => Some(Verdict::Exited),
            Some(State::Running) if !job && is_well => Some(Verdict::Passed),
            _ if !job && timeout.is_none() && health == Some(Health::Unhealthy) => Some(Verdict::Unhealthy),
            _ => (after >= self.timeout()).then_some(Verdict::TimedOut),
        }
    }
}

impl Lifecycle {
    pub async fn judge(
        &self,
        container: ContainerId,
        options: TrialOptions,
        is_service: bool,
        cancel: &CancellationToken,
    ) -> Result<(), Failure> {
        let spec = self.context.runtime.inspect(container).await.map_err(engine);
        let deploy = spec.map_err(Failure::of("the engine does not answer"))?.deploy;
        let check = deploy.options.health.filter(|check| check.command.as_ref().is_some_and(|words| !words.is_empty()));
        let criteria = Criteria { options, has_check: check.is_some(), is_service };
        let verdict = tokio::select! {
            verdict = self.await_verdict(container, &criteria) => verdict?,
            () = cancel.cancelled() => return Err(Failure::new("the update was cancelled")),
        };
        let seconds = criteria.timeout().as_secs();
        let reason = match verdict {
            Verdict::Passed => return Ok(()),
            Verdict::Exited => {
                format!("it {}", self.why_ended(container, deploy.memory).await.as_deref().unwrap_or("ended"))
            }
            Verdict::Unhealthy => "it did not become healthy".to_owned(),
            Verdict::TimedOut if options.job => format!("it did not finish within {seconds} s"),
            Verdict::TimedOut => format!("it did not become healthy within {seconds} s"),
        };
        let detail = match check.filter(|_| verdict != Verdict::Exited && !options.job) {
            Some(check) => health_check::explain(&*self.context.runtime, container, &check).await,
            None => None,
        };
        Err(Failure { detail, log: self.last_lines(container).await.unwrap_or_default(), ..Failure::new(reason) })
    }

    async fn await_verdict(&self, container: ContainerId, criteria: &Criteria) -> Result<Verdict, Failure> {
        let started = Instant::now();
        loop {
            tokio::time::sleep(POLL).await;
            let health = self.event_loop.ask(move |host, core| {
                let is_new =
                    core.ledger.state().last_revision(&container) == godwit_protocol::record::revision::FIRST_REVISION;
                let is_on_trial = core.owns(&container) && (is_new || core.ledger.state().trial(&container).is_some());
                is_on_trial.then(|| host.supervisor.status(&container).0)
            });
            let Ok(Some(health)) = health.await else {
                return Err(Failure::new("its site has lost it, or is stopping"));
            };
            let state = self.context.runtime.state(container).await.ok();
            if let Some(verdict) = criteria.verdict(state, health, started.elapsed()) {
                return Ok(verdict);
            }
        }
    }

    pub(super) async fn last_lines(&self, container: ContainerId) -> Option<Vec<String>> {
        let log = self.context.runtime.logs(container, Logs { follow: false, tail: Some(LOG_MAX.0) }).await.ok()?;
        let lines: Vec<LogLine> = in_time(log.try_collect()).await?.ok()?;
        let text = |line: &LogLine| String::from_utf8_lossy(&line.bytes).trim_end().chars().take(LOG_MAX.1).collect();
        Some(lines.iter().take(LOG_MAX.0 as usize).map(text).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_must_stay_up_or_become_healthy_and_a_job_must_finish() {
        let (usual, runs, done) = (TrialOptions::default(), Some(State::Running), Some(State::Ended { code: 0 }));
        let (job, patient) =
            (TrialOptions { job: true, ..usual }, TrialOptions { timeout: Some(Millis(60_000)), ..usual });
        for (options, state, health, seconds, expected) in [
            (usual, runs, None, 4, None),
            (usual, runs, None, 5, Some(Verdict::Passed)),
            (usual, None, None, 5, None),
            (usual, done, None, 1, Some(Verdict::Exited)),
            (usual, runs, Some(Health::Starting), 100, None),
            (usual, runs, Some(Health::Healthy), 1, Some(Verdict::Passed)),
            (usual, runs, Some(Health::Unhealthy), 1, Some(Verdict::Unhealthy)),
            (patient, runs, Some(Health::Unhealthy), 59, None),
            (patient, runs, Some(Health::Unhealthy), 60, Some(Verdict::TimedOut)),
            (job, runs, None, 100, None),
            (job, done, None, 1, Some(Verdict::Passed)),
            (job, Some(State::Ended { code: 1 }), None, 1, Some(Verdict::Exited)),
        ] {
            let criteria = Criteria { options, has_check: health.is_some(), is_service: true };
            assert_eq!(criteria.verdict(state, health, Duration::from_secs(seconds)), expected, "{state:?} {health:?}");
        }
    }
}
