//! The reason why a container has ended or fails, and the list of problems.

use godwit_protocol::{Bytes, ContainerId, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The cause of a container's end or failure.
///
/// - `stopped`: a user stopped it.
/// - `completed`: it exited with code 0.
/// - `crashed`: it exited with another code, or by a signal that Godwit did not send.
/// - `out-of-memory`: the kernel killed it, or one of its processes, for lack of memory.
/// - `start-failed`: its engine could not start it again.
/// - `disk-full`: its site stopped it for disk space.
/// - `unhealthy`: it runs, and fails its health check.
/// - `interrupted`: a reboot of its site or a restart of its engine ended it, or it was not resumed with its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EndCause {
    /// A user stopped it.
    Stopped,
    /// It exited with code 0.
    Completed,
    /// It exited with another code, or by a signal that Godwit did not send.
    Crashed,
    /// The kernel killed it, or one of its processes, for lack of memory.
    OutOfMemory,
    /// Its engine could not start it again.
    StartFailed,
    /// Its site stopped it for disk space.
    DiskFull,
    /// It runs, and fails its health check.
    Unhealthy,
    /// A reboot of its site or a restart of its engine ended it, or it was not resumed with its group.
    Interrupted,
}

impl EndCause {
    pub const ALL: [Self; 8] = [
        Self::Stopped,
        Self::Completed,
        Self::Crashed,
        Self::OutOfMemory,
        Self::StartFailed,
        Self::DiskFull,
        Self::Unhealthy,
        Self::Interrupted,
    ];

    /// Its name in JSON and in the metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Completed => "completed",
            Self::Crashed => "crashed",
            Self::OutOfMemory => "out-of-memory",
            Self::StartFailed => "start-failed",
            Self::DiskFull => "disk-full",
            Self::Unhealthy => "unhealthy",
            Self::Interrupted => "interrupted",
        }
    }

    pub const fn is_failure(self) -> bool {
        !matches!(self, Self::Stopped | Self::Completed)
    }
}

/// The reason why a container does not run or is unhealthy, or why it failed in the last hour.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndingView {
    /// The cause.
    pub cause: EndCause,
    /// The cause in up to three words, or `crash loop`.
    pub label: String,
    /// Whether it needs attention: false after a stop or a normal end, and once it runs again outside a crash loop.
    pub is_problem: bool,
    /// Whether its restart policy goes on starting it after three failures in a row.
    pub crash_loop: bool,
    /// Failures in a row. A run of a minute, a stop, a move and a new revision end the row.
    pub failures: u32,
    /// The exit code of that run: 128 + N after signal N.
    pub exit_code: Option<i64>,
    /// When its site noticed, in ms since the Unix epoch; null if that site has not reported it.
    #[schema(value_type = Option<u64>)]
    pub at_ms: Option<Time>,
    /// Free text that follows the container's name.
    pub summary: String,
    /// The suggested fix, if any.
    pub remedy: Option<String>,
    /// The memory limit that the remedy suggests.
    #[schema(value_type = Option<u64>)]
    pub suggested_memory_bytes: Option<Bytes>,
}

impl EndingView {
    /// Whether it describes a failure, past or present.
    pub const fn is_failure(&self) -> bool {
        self.cause.is_failure() || self.crash_loop
    }
}

/// A problem of a container or of this site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProblemView {
    /// The condition.
    pub problem: String,
    /// The suggested fix, if any.
    pub remedy: Option<String>,
    /// Its urgency.
    pub severity: ProblemSeverity,
    /// Id of the container that has failed; null for a finding of this site's health.
    #[schema(value_type = Option<String>)]
    pub container: Option<ContainerId>,
}

/// The urgency of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemSeverity {
    /// Something does not work now.
    Error,
    /// Something has failed, or may.
    Warning,
}
