//! Follows and prints a site's own report of its drain: each container's outcome, and the connections that depend on the site.

use std::collections::BTreeSet;
use std::time::Duration;

use godwit_api::view::{DrainOutcome, DrainReport, Problem, StatusView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use tokio::time::{Instant, sleep};

const POLL: Duration = Duration::from_millis(500);

/// The name by which routes find a site, which is this one by default.
pub async fn site_name(api: &ApiClient, site: Option<&str>) -> Result<String, CliError> {
    match site {
        Some(site) => Ok(site.to_owned()),
        None => Ok(api.get::<StatusView>(&["v1", "status"], &[]).await?.site.to_string()),
    }
}

pub async fn read(api: &ApiClient, site: Option<&str>) -> Result<DrainReport, CliError> {
    Ok(api.get(&["v1", "sites", &site_name(api, site).await?, "drain"], &[]).await?)
}

/// Waits until a drain with a deadline has finished and, with `for_connections`, none depends on the site; at most for `wait`.
pub async fn follow(
    api: &ApiClient,
    site: Option<&str>,
    (wait, for_connections): (Duration, bool),
    out: Out,
) -> Result<DrainReport, CliError> {
    let (begun, mut printed) = (Instant::now(), BTreeSet::new());
    loop {
        let report = read(api, site).await?;
        if !report.on {
            return Err(CliError::Verdict("the drain was ended by `--off`".to_owned()));
        }
        let pending = report.outcomes.iter().filter(|one| one.outcome == DrainOutcome::Pending);
        let (what, names): (_, Vec<_>) = match report.deadline_in_ms {
            _ if begun.elapsed() >= wait => return Ok(report),
            Some(_) if !report.finished => ("", pending.map(|one| one.name.as_str()).collect()),
            left if left != Some(0) && for_connections && !report.connections.is_empty() => {
                ("the connections of ", report.connections.iter().map(|one| one.name.as_str()).collect())
            }
            _ => return Ok(report),
        };
        let text = printable(&format!("waiting for {what}{}", names.join(", ")));
        if !names.is_empty() && printed.insert(text.clone()) {
            out.remark(&text);
        }
        held_lines(&report).filter(|line| printed.insert(line.clone())).for_each(|line| out.remark(&line));
        sleep(POLL).await;
    }
}

/// The state of the drain, and a line for each outcome.
pub fn outcomes_text(report: &DrainReport) -> String {
    let state = match report.deadline_in_ms {
        Some(0) => "draining: the deadline has passed".to_owned(),
        Some(left) => format!("draining: the deadline is in {} s", left.div_ceil(1000)),
        None if report.on && report.finished => "draining: the site runs nothing any more".to_owned(),
        None if report.on => "draining".to_owned(),
        None => "not draining".to_owned(),
    };
    let is_past = report.deadline_in_ms.is_none() && !report.outcomes.is_empty();
    let past = if is_past { "; at the last shutdown or deadline:" } else { "" };
    let outcomes = report.outcomes.iter().map(|one| printable(&format!("  {one}")));
    let lines: Vec<_> = outcomes.chain(held_lines(report)).map(|line| line + "\n").collect();
    format!("{state}{past}\n{}", lines.concat())
}

/// A line for each replica that waits for its fleet's budget.
pub fn held_lines(report: &DrainReport) -> impl Iterator<Item = String> {
    report.held.iter().map(|its| printable(&format!("{}; {}", its.problem, its.remedy.as_deref().unwrap_or_default())))
}

/// The warning about connections, with its remedy; empty if there are none.
pub fn connections_text(report: &DrainReport) -> String {
    let text = |Problem { problem, remedy }| format!("{}\n{}\n", printable(&problem), remedy.unwrap_or_default());
    report.connections_problem().map(text).unwrap_or_default()
}

/// Removes control characters: the names come from another site.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
