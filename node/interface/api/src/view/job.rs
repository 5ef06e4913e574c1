//! The schedule and the runs of a job.

use godwit_options::{JobSchedule, RunTimeout};
use godwit_protocol::Time;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ContainerView, EndCause};

/// A job's schedule and its last 100 runs. Times are in ms since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobView {
    /// Its schedule.
    pub schedule: JobSchedule,
    /// The time of its next run, which is past while that run has to wait; null after `godwit stop`.
    #[schema(value_type = Option<u64>)]
    pub next_ms: Option<Time>,
    /// Its runs, oldest first.
    pub runs: Vec<JobRunView>,
    /// The time limit of each run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_timeout_ms: Option<RunTimeout>,
    /// The fields that an update changes once the present run has ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_changes: Vec<String>,
    /// The reason why that update could not be made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub update_failure: Option<String>,
}

/// One run of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JobRunView {
    /// The time of the schedule for which it ran; null for any other start.
    #[schema(value_type = Option<u64>)]
    pub due_ms: Option<Time>,
    /// The time of its start.
    #[schema(value_type = u64)]
    pub started_ms: Time,
    /// The time at which its site noticed its end; null while it runs.
    #[schema(value_type = Option<u64>)]
    pub ended_ms: Option<Time>,
    /// The cause of its end; null while it runs.
    pub result: Option<EndCause>,
    /// Its exit code, if it has one.
    pub exit_code: Option<i64>,
    /// The site that has recorded its exit code.
    pub site_name: Option<String>,
    /// Whether its site has stopped it at its time limit. Its result is then `crashed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
}

impl ContainerView {
    /// Whether it is a job that no operator has stopped.
    pub fn is_on_schedule(&self) -> bool {
        self.schedule.is_some() && self.ending.as_ref().is_none_or(|ending| ending.cause != EndCause::Stopped)
    }
}
