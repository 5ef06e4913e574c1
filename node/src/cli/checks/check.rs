//! The results of checks, and their lines in the output.

use serde::Serialize;

/// The outcome of one check of `godwit doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckResult {
    /// What was checked, for example `criu version`.
    pub name: String,
    /// The outcome.
    pub verdict: Verdict,
    /// What was found.
    pub found: String,
    /// What to do, unless all is well.
    pub remedy: Option<String>,
}

impl CheckResult {
    /// A check that passes or fails; its remedy is kept only if it fails.
    pub fn new(name: impl Into<String>, passes: bool, found: impl Into<String>, remedy: impl Into<String>) -> Self {
        let verdict = if passes { Verdict::Pass } else { Verdict::Fail };
        Self { name: name.into(), verdict, found: found.into(), remedy: (!passes).then(|| remedy.into()) }
    }
}

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// As it should be.
    Pass,
    /// It works, worse than it could.
    Warn,
    /// The site cannot do its work.
    Fail,
}

/// Formats a finding, with its remedy on the next line.
pub fn finding(verdict: Verdict, found: &str, remedy: Option<&str>) -> String {
    let mark = match verdict {
        Verdict::Pass => console::style("ok  ").green(),
        Verdict::Warn => console::style("warn").yellow(),
        Verdict::Fail => console::style("FAIL").red().bold(),
    };
    let remedy = remedy.map(|remedy| format!("      {remedy}\n"));
    format!("{mark}  {found}\n{}", remedy.unwrap_or_default())
}

pub fn checks_table(checks: &[CheckResult]) -> String {
    let line = |check: &CheckResult| {
        finding(check.verdict, &format!("{}: {}", check.name, check.found), check.remedy.as_deref())
    };
    checks.iter().map(line).collect()
}
