//! The table in which `apply` and `down` print what has become of each container.

use godwit_api::view::{ChangeOutcome, ProjectAction as Action, ProjectChange};
use godwit_project::project::summary;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{or_dash, table};

/// A script gets three columns from a run that succeeds and skips nothing.
pub fn changes_table(changes: &[ProjectChange], out: Out) -> String {
    let result = |change: &ProjectChange| match change.outcome {
        None | Some(ChangeOutcome::Done) => None,
        Some(ChangeOutcome::Failed) => Some("failed"),
        Some(ChangeOutcome::RolledBack) => Some("rolled back"),
        Some(ChangeOutcome::NotDone) => Some("not done"),
    };
    let has_results = changes.iter().any(|change| change.action != Action::Skipped && result(change).is_some());
    let has_reasons = changes.iter().any(|change| change.reason.is_some());
    let has_summaries = out.is_terminal() && changes.iter().any(|change| change.action == Action::Revised);
    let row = |change: &ProjectChange| {
        let mut row = vec![change.container.clone(), action(change), or_dash(change.site.clone())];
        row.extend(has_results.then(|| result(change).unwrap_or("done").to_owned()));
        row.extend(has_summaries.then(|| or_dash((change.action == Action::Revised).then(|| summary(change)))));
        row.extend(has_reasons.then(|| or_dash(change.reason.clone())));
        row
    };
    let mut header = vec!["CONTAINER", "ACTION", "SITE"];
    header.extend(has_results.then_some("RESULT").into_iter().chain(has_summaries.then_some("CHANGES")));
    header.extend(has_reasons.then_some("REASON"));
    table(&header, &changes.iter().map(row).collect::<Vec<_>>())
}

/// A change's action, in the past tense only if it has taken place or this is a dry run.
fn action(change: &ProjectChange) -> String {
    let is_undone = match change.outcome {
        None | Some(ChangeOutcome::Done) => false,
        Some(ChangeOutcome::RolledBack) => change.action == Action::Created,
        Some(ChangeOutcome::Failed | ChangeOutcome::NotDone) => true,
    };
    match change.action {
        Action::Created if is_undone => "create".to_owned(),
        Action::Recreated if is_undone => "recreate".to_owned(),
        Action::Revised if is_undone => "revise".to_owned(),
        Action::Updated if is_undone => "update".to_owned(),
        Action::Constrained if is_undone => "constrain".to_owned(),
        Action::Started if is_undone => "start".to_owned(),
        Action::Restarted if is_undone => "restart".to_owned(),
        Action::Removed if is_undone => "remove".to_owned(),
        action => format!("{action:?}").to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_run_reports_as_done_only_what_it_has_done() {
        for (action, outcome, expected) in [
            (Action::Created, ChangeOutcome::Done, "web created -"),
            (Action::Created, ChangeOutcome::Failed, "web create - failed"),
            (Action::Created, ChangeOutcome::NotDone, "web create - not done"),
            (Action::Created, ChangeOutcome::RolledBack, "web create - rolled back"),
            (Action::Removed, ChangeOutcome::NotDone, "web remove - not done"),
            (Action::Revised, ChangeOutcome::RolledBack, "web revised - rolled back"),
            (Action::Skipped, ChangeOutcome::NotDone, "web skipped - faro does not answer"),
        ] {
            let (container, outcome) = ("web".to_owned(), Some(outcome));
            let reason = (action == Action::Skipped).then(|| "faro does not answer".to_owned());
            let change = ProjectChange {
                container,
                action,
                site: None,
                changes: Vec::new(),
                restarts: false,
                recreates: false,
                after_run: false,
                outcome,
                reason,
                losses: Vec::new(),
            };
            let text = changes_table(&[change], Out { json: true });
            assert_eq!(text.lines().nth(1).unwrap().split_whitespace().collect::<Vec<_>>().join(" "), expected);
        }
    }
}
