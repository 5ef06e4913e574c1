//! Classifies the failures of work on a store.

use godwit_api::error::{ApiProblem, Kind};

use super::restic;

/// The kind of a failure, which decides when the work is tried again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setback {
    /// A conflict that passes by itself, such as a handoff or another site's lock.
    Busy,
    /// The store is full.
    Full,
    /// The memory cannot be saved.
    Memory,
    Other,
}

/// A failed attempt.
pub struct Stopped {
    pub setback: Setback,
    pub problem: ApiProblem,
}

impl From<ApiProblem> for Stopped {
    fn from(problem: ApiProblem) -> Self {
        let is_busy = matches!(problem.kind, Kind::Conflict | Kind::Unavailable);
        Self { setback: if is_busy { Setback::Busy } else { Setback::Other }, problem }
    }
}

impl From<restic::Failure> for Stopped {
    fn from(failure: restic::Failure) -> Self {
        let setback = match failure.cause {
            restic::Cause::Locked => Setback::Busy,
            restic::Cause::Full => Setback::Full,
            _ => Setback::Other,
        };
        Self { setback, problem: failure.into() }
    }
}
