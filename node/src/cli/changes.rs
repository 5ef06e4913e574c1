//! The table in which `apply` and `down` print what has become of each container.

use crate::api::view::{ChangeOutcome, ProjectAction as Action, ProjectChange};
use crate::project::summary;
use crate::terminal::output::Out;
use crate::terminal::output::table::{or_dash, table};

/// A script gets three columns from a run that succeeds.
pub fn changes_table(changes: &[ProjectChange], out: Out) -> String {
    let result = |change: &ProjectChange| match change.outcome {
        None | Some(ChangeOutcome::Done) => None,
        Some(ChangeOutcome::Failed) => Some("failed"),
        Some(ChangeOutcome::RolledBack) => Some("rolled back"),
        Some(ChangeOutcome::NotDone) => Some("not done"),
    };
    let has_results = changes.iter().any(|change| result(change).is_some());
    let has_summaries = out.is_terminal() && changes.iter().any(|change| change.action == Action::Revised);
    let row = |change: &ProjectChange| {
        let action = format!("{:?}", change.action).to_lowercase();
        let mut row = vec![change.container.clone(), action, or_dash(change.site.clone())];
        row.extend(has_results.then(|| result(change).unwrap_or("done").to_owned()));
        row.extend(has_summaries.then(|| or_dash((change.action == Action::Revised).then(|| summary(change)))));
        row
    };
    let mut header = vec!["CONTAINER", "ACTION", "SITE"];
    header.extend(has_results.then_some("RESULT").into_iter().chain(has_summaries.then_some("CHANGES")));
    table(&header, &changes.iter().map(row).collect::<Vec<_>>())
}
