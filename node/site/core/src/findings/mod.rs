//! The findings of `godwit health` that follow from a [`Snapshot`](crate::snapshot::Snapshot), by their subject.

mod absences;
mod agreements;
mod alone;
mod backups;
mod clocks;
mod ephemeral;
mod failures;
mod jobs;
mod releases;
mod site;
mod volumes;

use godwit_api::view::Problem;

fn tell(problem: impl Into<String>, remedy: impl Into<String>) -> Problem {
    Problem { problem: problem.into(), remedy: Some(remedy.into()) }
}

/// Builds one problem for several containers, with one command that names them all; `None` if there are no names.
pub fn common(problem: &str, names: &[String], remedy: &str) -> Option<Problem> {
    (!names.is_empty()).then(|| Problem {
        problem: format!("{problem}: {}", names.join(", ")),
        remedy: Some(format!("{remedy} {}", names.join(" "))),
    })
}
