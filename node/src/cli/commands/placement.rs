//! `godwit explain` and `godwit availability`: the reasons for an award, and the forecasts of failures.

use clap::Args;
use godwit_api::view::{AvailabilityView, ExplainedSite, Explanation};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, table};

/// The bidders whose scores are shown side by side.
const COMPARED_MAX: usize = 5;

/// Parts with more points than this rank before all others, and their points mean nothing to a reader.
const PRECEDENCE: u64 = 1 << 32;

/// Arguments of `godwit explain`.
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  godwit offers\n  godwit explain 9c1f")]
pub struct ExplainArgs {
    /// Offer id or unique id prefix
    pub offer: String,
}

/// `godwit explain`.
pub async fn explain(api: &ApiClient, args: &ExplainArgs, out: Out) -> Result<(), CliError> {
    out.show(&api.get(&["v1", "offers", &args.offer, "explain"], &[]).await?, explanation_text)
}

fn explanation_text(explanation: &Explanation) -> String {
    let row = |site: &ExplainedSite| {
        let verdict = serde_json::to_value(site.verdict).ok().and_then(|name| Some(name.as_str()?.replace('-', " ")));
        vec![or_dash(site.rank.map(|rank| rank.to_string())), site.name.clone(), or_dash(verdict), site.reason.clone()]
    };
    let summary: String = explanation.summary.chars().filter(|c| !c.is_control()).collect();
    let sites = table(&[">RANK", "SITE", "RESULT", "WHY"], &explanation.sites.iter().map(row).collect::<Vec<_>>());
    let mut text = format!("{summary}\npolicy: {}\n\n{sites}", explanation.policy);
    if explanation.omitted > 0 {
        text.push_str(&format!("{} more sites were not asked\n", explanation.omitted));
    }
    let bidders: Vec<_> = explanation.sites.iter().filter(|site| !site.terms.is_empty()).take(COMPARED_MAX).collect();
    let Some(first) = bidders.first() else { return text };
    let cell = |site: &&ExplainedSite, part: &str| {
        or_dash(site.terms.iter().find(|term| term.part == part).map(|term| match term.points {
            points if points == 0 || points.unsigned_abs() >= PRECEDENCE => term.text.clone(),
            points => format!("{} ({points:+})", term.text),
        }))
    };
    let mut rows =
        vec![std::iter::once("site".to_owned()).chain(bidders.iter().map(|site| site.name.clone())).collect()];
    for term in &first.terms {
        rows.push(
            std::iter::once(term.part.clone()).chain(bidders.iter().map(|site| cell(site, &term.part))).collect(),
        );
    }
    format!("{text}\n{}", table(&["PART (POINTS)", "1", "2", "3", "4", "5"][..=bidders.len()], &rows))
}

/// The end of `godwit availability --help`.
pub const AVAILABILITY_EXAMPLES: &str = "\
Examples:
  godwit availability
  godwit availability --json | jq '.[] | {name, failures}'";

/// `godwit availability`.
pub async fn availability(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let all: Vec<AvailabilityView> = api.get(&["v1", "availability"], &[]).await?;
    let row = |site: &AvailabilityView| {
        vec![
            site.name.clone(),
            format!("{:.3} %", f64::from(site.availability_ppm) / 1e4),
            format!("{:.1}", f64::from(site.failures_per_1000_days) * 0.03),
            or_dash(site.method.clone()),
            site.logged.to_string(),
            or_dash(site.failures.first().map(|last| format!("{}, {}", moment(last.start_ms), last.kind))),
        ]
    };
    let headings = ["SITE", ">AVAILABILITY", ">FAILURES / 30 DAYS", "METHOD", ">LOGGED", "LAST FAILURE (UTC)"];
    out.show(&all, |all| table(&headings, &all.iter().map(row).collect::<Vec<_>>()))
}
