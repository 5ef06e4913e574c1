//! Quotes the sites' logs beside a violation, for runs whose files are not kept.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::SITES;
use super::check::Violation;
use super::history::{History, clock};

const LINES_MAX: usize = 24;

/// The last lines that name the violation's container before the violation's end.
pub fn of(violation: &Violation, history: &History, logs: &Path) -> String {
    let container = history.containers.iter().find(|it| it.name == violation.subject);
    // A restore changes the id.
    let ids: BTreeSet<_> =
        container.iter().flat_map(|it| &it.reports).filter_map(|it| it.line.container.get(..8)).collect();
    let end = clock(violation.span.to_ms);
    let mut lines = Vec::new();
    for site in 1..=SITES {
        let log = fs::read_to_string(logs.join(format!("s{site}.log"))).unwrap_or_default();
        lines.extend(log.lines().filter(|line| ids.iter().any(|id| line.contains(id))).filter_map(|line| {
            let (time, message) = (line.split_once('T')?.1.get(..end.len())?, line.split_once(": ")?.1);
            (time <= end.as_str()).then(|| format!("      {time} s{site} {message:.160}\n"))
        }));
    }
    lines.sort();
    lines[lines.len().saturating_sub(LINES_MAX)..].concat()
}
