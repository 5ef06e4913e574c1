//! Starts this site's jobs by their schedules, and gives each run its result.
//!
//! Invariant: a job's log changes only in the container's queue of tasks, so a handoff sends it whole.

mod changes;
mod stops;

use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{EndCause, JobRunView, JobView};
use godwit_containers::State;
use godwit_containers::containers::job::{JobEnd, JobLog, JobLogs, JobRun, StopCause};
use godwit_containers::traits::{LifecycleOps, StateOps};
use godwit_ledger::state::State as Ledger;
use godwit_options::JobSchedule;
use godwit_options::clock::now;
use godwit_protocol::bounded::Text;
use godwit_protocol::{ContainerId, Time};
use tracing::{info, warn};

pub use self::changes::keeps_revision_for_run;
use crate::activity::{Activity, Request};
use crate::keeper::{Next, Outcome, Retry};
use crate::lifecycle::autostart::is_certainly_ours;
use crate::lifecycle::{Lifecycle, LifecycleHost};
use crate::loop_core::{Completion, LoopCore};
use crate::metrics::jobs::JobSeries;
use crate::problem::engine;

/// The interval between two looks at a job. The mesh's time may step, so no longer timer would do.
const TICK_MS: u64 = 1_000;

/// The pause after a failure, such as a full disk.
const RETRY: Retry = Retry::every(Duration::from_secs(10));

fn until_next_tick() -> Duration {
    Duration::from_millis(TICK_MS - now().0 % TICK_MS)
}

pub fn is_job(ledger: &Ledger, container: &ContainerId) -> bool {
    ledger.container_attributes(container).has::<JobSchedule>()
}

impl LifecycleHost {
    /// Queues the work that a job with this log needs now, if any.
    fn tend_job(&self, core: &mut LoopCore, container: ContainerId, log: Option<&JobLog>) -> Option<Completion<()>> {
        let (ledger, this) = (core.ledger.state(), self.handle.clone());
        let schedule: JobSchedule = ledger.container_attributes(&container).get()?;
        let claim = core.try_claim(&Request::TendJob.of(container)).ok()?;
        // A clock that is behind the last block is the wrong one.
        let time = now().max(ledger.time());
        let Some(log) = log.filter(|log| !log.is_outdated(&schedule, time)) else {
            return Some(core.in_turn(claim, async move { this.plan_job(container, schedule, time).await }));
        };
        if !self.observed.has_ended(&container) {
            let must_stop = stops::is_over_limit(ledger, &container, log) && core.allows(&container, Request::JobRun);
            return must_stop.then(|| this.stop_at_limit(core, claim));
        }
        if log.is_open() {
            return Some(core.in_turn(claim, async move { this.close_run(container).await }));
        }
        let is_due = log.is_due(now()) && !changes::comes_before_run(core, container, log);
        let run = is_due.then(|| core.try_claim(&Request::JobRun.of(container)).ok()).flatten();
        let may_start = if run.is_some() { is_certainly_ours(core, &container) } else { Ok(false) };
        if !core.has(&container, Activity::Revival) {
            core.alone.set_waiting(container, may_start.clone().err());
        }
        let starting = this.starting(core, run.filter(|_| may_start == Ok(true))?);
        Some(core.in_turn(claim, async move {
            // An operator's command may have come first in the queue.
            if this.job_logs().get(container).is_some_and(|log| log.is_due(now()) && !log.is_open()) {
                starting.await.map_err(engine)?;
                info!(%container, "started a job by its schedule");
            }
            Ok(())
        }))
    }
}

impl Lifecycle {
    pub fn job_logs(&self) -> JobLogs<'_> {
        self.context.runtime.job_logs()
    }

    /// Follows a job's schedule until the site stops, or the future is dropped.
    pub(crate) async fn run_job(self, container: ContainerId) {
        let name = self.context.ledger.borrow().container(&container).map(|known| known.register.name.to_string());
        let purpose = format!("run the job {}", name.unwrap_or_else(|| container.short()));
        let keeper = self.context.keepers.define("jobs", purpose).delayed(until_next_tick()).retrying(RETRY);
        let series = self.context.metrics.jobs.series(container);
        keeper
            .attached((self, container, series), |(this, container, series)| {
                Box::pin(this.check_job(*container, series))
            })
            .await;
    }

    async fn check_job(&self, container: ContainerId, series: &JobSeries) -> Outcome {
        let log = self.job_logs().get(container);
        series.set_blocked(log.as_ref().and_then(|log| log.blocked_for(now())).unwrap_or_default());
        let tend = move |host: &mut LifecycleHost, core: &mut LoopCore| host.tend_job(core, container, log.as_ref());
        if let Some(work) = self.event_loop.ask(tend).await?
            && let Err(problem) = work.wait().await
        {
            warn!(%container, %problem, "cannot run a job");
            if self.job_logs().get(container).is_some_and(|log| log.is_due(now())) {
                let awaited = "another try after a failure, which its site's log names".to_owned();
                self.event_loop.tell(move |_, core| core.alone.set_waiting(container, Some(awaited)));
            }
            return Err(problem);
        }
        Ok(Next::After(until_next_tick()))
    }

    pub async fn plan_job(&self, container: ContainerId, schedule: JobSchedule, time: Time) -> Result<(), ApiProblem> {
        let planned = self.job_logs().update(container, &schedule.clone(), move |log| log.plan(schedule, time)).await;
        planned.map_err(|error| ApiProblem::failed(&error))
    }

    /// Gives a job's open run its result, if the container has exited. Does nothing for any other container.
    pub(crate) async fn close_run(&self, container: ContainerId) -> Result<(), ApiProblem> {
        let Some(log) = self.job_logs().get(container).filter(JobLog::is_open) else { return Ok(()) };
        let runtime = &self.context.runtime;
        let State::Ended { code } = runtime.state(container).await.map_err(engine)? else { return Ok(()) };
        let details = runtime.exit_details(container).await.map_err(engine)?;
        let last_start = details.started_at.clone();
        let judge = move |host: &mut LifecycleHost, core: &mut LoopCore| {
            host.endings.end_of_run(core, container, code, &details)
        };
        let (cause, site) = (self.event_loop.ask(judge).await?, Text::clipped(&self.context.name_of(&self.context.me)));
        let is_systems = log.open_run().is_some_and(|run| run.stopped_for == Some(StopCause::System));
        let end = cause.map(|cause| JobEnd {
            at: now(),
            cause: Text::clipped(if is_systems { EndCause::Interrupted } else { cause }.name()),
            code: Some(code),
            site: Some(site),
        });
        let close = move |log: &mut JobLog| {
            log.settle_start(&last_start);
            if cause == Some(EndCause::DiskFull) {
                log.note_stop(StopCause::System);
            }
            end.into_iter().for_each(|end| log.end(end));
        };
        self.job_logs().update(container, &log.schedule, close).await.map_err(|error| ApiProblem::failed(&error))
    }

    /// Undoes `godwit stop` of a job, without a run. The caller has the container's turn.
    pub(crate) async fn resume_schedule(self, container: ContainerId) -> Result<(), ApiProblem> {
        self.close_run(container).await?;
        let resume = move |host: &mut LifecycleHost, core: &mut LoopCore| {
            core.context.stopped().clear(&container);
            host.endings.awaits_its_time(core, container);
            host.publish_states(core);
        };
        self.event_loop.ask(resume).await
    }

    /// Refuses to replace the process of a job that is running. The caller has the container's turn.
    pub(crate) async fn check_between_runs(&self, container: ContainerId) -> Result<(), ApiProblem> {
        if self.context.runtime.state(container).await.map_err(engine)? == State::Running {
            return Err(ApiProblem::new(Kind::Conflict, "the job is running, and this change would end its run")
                .remedy(
                    "repeat the command after the run, or `godwit stop` the job first and `godwit start` it afterwards",
                ));
        }
        Ok(())
    }

    /// The schedule and the runs of a job that this site owns.
    pub async fn job_view(&self, container: ContainerId) -> Result<JobView, ApiProblem> {
        let schedule = self.event_loop.core(move |core| {
            core.check_owned(&container)
                .map(|()| core.ledger.state().container_attributes(&container).get::<JobSchedule>())
        });
        let schedule = schedule.await??.ok_or_else(|| {
            ApiProblem::new(Kind::Conflict, "the container has no schedule")
                .remedy("`godwit deploy --schedule` makes a job")
        })?;
        let log = self.job_logs().get(container).unwrap_or_else(|| JobLog::new(schedule.clone(), now()));
        let next = if log.schedule == schedule { log.next } else { schedule.next_after(now()) };
        let is_stopped = self.context.is_stopped(&container);
        let run_timeout_ms = stops::time_limit(&self.context.ledger.borrow(), &container);
        let waiting = self.context.waiting_revisions.get(container);
        let (waiting_changes, update_failure) = waiting.map(|its| (its.changes, its.failure)).unwrap_or_default();
        Ok(JobView {
            schedule,
            run_timeout_ms,
            waiting_changes,
            update_failure,
            next_ms: next.filter(|_| !is_stopped),
            runs: log.runs.iter().map(run_view).collect(),
        })
    }
}

fn run_view(JobRun { due, started, end, stopped_for }: &JobRun) -> JobRunView {
    let cause = |end: &JobEnd| EndCause::ALL.into_iter().find(|cause| cause.name() == end.cause.as_str());
    let end = end.as_ref();
    JobRunView {
        due_ms: *due,
        started_ms: *started,
        ended_ms: end.map(|end| end.at),
        result: end.map(|end| cause(end).unwrap_or(EndCause::Interrupted)),
        exit_code: end.and_then(|end| end.code),
        site_name: end.and_then(|end| end.site.as_ref()).map(ToString::to_string),
        timed_out: *stopped_for == Some(StopCause::TimeLimit),
    }
}
