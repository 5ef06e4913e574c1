//! A job's next time and its last runs.
//!
//! Invariant: reads no clock and no file. Every start of the container is a run, and stands for all times that are due by then.

use godwit_options::JobSchedule;
use godwit_protocol::bounded::Text;
use godwit_protocol::{Millis, Time};
use serde::{Deserialize, Serialize};

/// The runs that a log keeps.
const RUNS_MAX: usize = 100;

/// A clock that goes back by more than this was wrong, and the next time is planned anew. After a smaller step no time comes twice.
const CORRECTION: Millis = Millis(3 * 3_600_000);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobLog {
    pub schedule: JobSchedule,
    /// The first time of the schedule that has had no run.
    pub next: Option<Time>,
    /// When `next` was computed.
    planned: Time,
    /// Oldest first.
    pub runs: Vec<JobRun>,
    /// While the last run's start is unconfirmed: the engine's time of the start before it.
    pub(super) start_before: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// The time of the schedule for which it ran; none for any other start.
    pub due: Option<Time>,
    pub started: Time,
    pub end: Option<JobEnd>,
    /// Written before the stop signal is sent, since a program may answer that with any exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_for: Option<StopCause>,
}

/// The reason for stopping a container, which decides what becomes of a job's run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StopCause {
    /// A user's command. The run is over.
    Operator,
    /// The site's own need, such as a drain. The run is due again.
    System,
    /// The run has reached its time limit, and has failed.
    TimeLimit,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEnd {
    pub at: Time,
    /// The name of the cause, as the API has it.
    pub cause: Text<32>,
    pub code: Option<i64>,
    pub site: Option<Text<63>>,
}

impl JobLog {
    pub fn new(schedule: JobSchedule, now: Time) -> Self {
        Self { next: schedule.next_after(now), schedule, planned: now, runs: Vec::new(), start_before: None }
    }

    pub fn is_due(&self, now: Time) -> bool {
        self.next.is_some_and(|next| next <= now)
    }

    /// Whether the last run has no result yet.
    pub fn is_open(&self) -> bool {
        self.open_run().is_some()
    }

    pub fn open_run(&self) -> Option<&JobRun> {
        self.runs.last().filter(|run| run.end.is_none())
    }

    /// The time for which the open run has kept the next one from starting.
    pub fn blocked_for(&self, now: Time) -> Option<Millis> {
        self.next.filter(|next| self.is_open() && *next < now).map(|next| now.since(next))
    }

    /// Records why the open run is being stopped. The first cause counts.
    pub fn note_stop(&mut self, cause: StopCause) {
        if let Some(run) = self.runs.last_mut().filter(|run| run.end.is_none()) {
            run.stopped_for.get_or_insert(cause);
        }
    }

    /// Records that the open run goes on after all.
    pub fn forget_stop(&mut self) {
        if let Some(run) = self.runs.last_mut().filter(|run| run.end.is_none()) {
            run.stopped_for = None;
        }
    }

    /// Whether the last run's start is unconfirmed.
    pub const fn is_starting(&self) -> bool {
        self.start_before.is_some()
    }

    /// Whether the next time was planned by another schedule, or by a clock that was far ahead.
    pub fn is_outdated(&self, schedule: &JobSchedule, now: Time) -> bool {
        self.schedule != *schedule || self.planned.since(now) > CORRECTION
    }

    pub fn plan(&mut self, schedule: JobSchedule, now: Time) {
        (self.next, self.planned, self.schedule) = (schedule.next_after(now), now, schedule);
    }

    /// Opens a run. `start_before` is the engine's time of the container's last start.
    pub(super) fn begin(&mut self, now: Time, start_before: String) {
        self.settle_start(&start_before);
        self.end(JobEnd::without_exit(now, "interrupted"));
        let due = self.next.filter(|_| self.is_due(now));
        if due.is_some() {
            self.plan(self.schedule.clone(), now);
        }
        self.runs.drain(..self.runs.len().saturating_sub(RUNS_MAX - 1));
        self.runs.push(JobRun { due, started: now, end: None, stopped_for: None });
        self.start_before = Some(start_before);
    }

    /// Decides an unconfirmed start by the engine's time of the last one, if it knows one. A run that never began is due again.
    pub fn settle_start(&mut self, last_start: &str) {
        if self.start_before.take().is_some_and(|before| before == last_start || last_start.is_empty()) {
            self.next = self.runs.pop().and_then(|run| run.due).or(self.next);
        }
    }

    /// Gives the last run its result, unless it has one. A run that the system has stopped is due again.
    pub fn end(&mut self, end: JobEnd) {
        let Some(run) = self.runs.last_mut().filter(|run| run.end.is_none()) else { return };
        run.end = Some(end);
        if run.stopped_for == Some(StopCause::System) {
            self.next = run.due.or(Some(run.started));
        }
    }
}

impl JobEnd {
    pub(super) fn without_exit(at: Time, cause: &str) -> Self {
        Self { at, cause: Text::clipped(cause), code: None, site: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn minute(n: u64) -> Time {
        Time(n * 60_000)
    }

    fn hourly() -> JobLog {
        JobLog::new("0 * * * *".parse().unwrap(), minute(10))
    }

    fn run(log: &mut JobLog, now: Time) {
        log.begin(now, "before".to_owned());
        log.settle_start("after");
        log.end(JobEnd::without_exit(now, "completed"));
    }

    #[test]
    fn missed_times_are_made_up_by_one_run_and_another_start_skips_none() {
        let mut log = hourly();
        run(&mut log, minute(59));
        assert!(!log.is_due(minute(59)) && log.is_due(minute(60)));
        run(&mut log, minute(310));
        assert_eq!(log.runs.iter().map(|run| run.due).collect::<Vec<_>>(), [None, Some(minute(60))]);
        assert_eq!(log.next, Some(minute(360)));
    }

    #[test]
    fn after_a_crash_a_run_is_due_again_only_if_the_engine_never_started_it() {
        for (last_start, is_due) in [("before", true), ("", true), ("after", false)] {
            let mut log = hourly();
            log.begin(minute(60), "before".to_owned());
            log.settle_start(last_start);
            assert_eq!((log.is_due(minute(61)), log.is_open()), (is_due, !is_due));
        }
    }

    #[test]
    fn a_clock_that_goes_back_repeats_no_time_unless_it_was_far_ahead() {
        let mut log = hourly();
        run(&mut log, minute(600));
        assert!(!log.is_outdated(&log.schedule, minute(590)) && !log.is_due(minute(600)));
        assert!(log.is_outdated(&log.schedule, minute(20)));
    }

    #[test]
    fn only_a_run_that_the_system_has_stopped_is_due_again() {
        for (cause, next) in [(StopCause::Operator, 120), (StopCause::TimeLimit, 120), (StopCause::System, 60)] {
            let mut log = hourly();
            log.begin(minute(60), "before".to_owned());
            assert_eq!([70, 121].map(|at| log.blocked_for(minute(at))), [None, Some(Millis(60_000))]);
            log.note_stop(cause);
            log.end(JobEnd::without_exit(minute(61), "stopped"));
            assert_eq!((log.next, log.blocked_for(minute(121))), (Some(minute(next)), None));
        }
    }

    #[test]
    fn a_run_that_outlives_a_failed_stop_is_not_due_again() {
        let mut log = hourly();
        log.begin(minute(60), "before".to_owned());
        log.note_stop(StopCause::System);
        log.forget_stop();
        log.end(JobEnd::without_exit(minute(61), "completed"));
        assert_eq!(log.next, Some(minute(120)));
    }

    #[test]
    fn a_log_is_bounded_and_only_its_last_run_is_open() {
        let mut log = hourly();
        (0..300).for_each(|n| log.begin(minute(n), n.to_string()));
        assert_eq!((log.runs.len(), log.runs.iter().filter(|run| run.end.is_none()).count()), (RUNS_MAX, 1));
    }
}
