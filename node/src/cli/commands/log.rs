//! `godwit log` and `events`: print the ledger's blocks and stream the site's events.

use clap::Args;
use futures::{StreamExt, TryStreamExt};
use godwit_api::request::Notice;
use godwit_api::view::{BlockView, FoundRecord, StatusView};
use godwit_project::client::{ApiClient, records};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, short, table};

use crate::cli::period::Period;

/// Arguments of `godwit log`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit log
  godwit log --from 1 --most 100
  godwit log --follow
  godwit log --json | jq -c '.[].records[]'
  godwit log --user ana --since 2026-10-01 --all
  godwit log --container web --since 24h

With a filter or `--all` it lists records in place of blocks, also in JSON.")]
pub struct LogArgs {
    /// The first height to print [default: show the newest blocks]
    #[arg(long, value_name = "HEIGHT", conflicts_with_all = FILTERS)]
    pub from: Option<u64>,
    /// The number of blocks or records to print, 1 to 256
    #[arg(long, short = 'n', value_name = "BLOCKS", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub most: u16,
    /// Keep printing blocks as they are committed
    #[arg(long, short, conflicts_with_all = FILTERS)]
    pub follow: bool,
    /// Only the records that this user has caused, or the Kubernetes object NAMESPACE/NAME
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    user: Option<String>,
    /// Only the records about this container or fleet, by name, id or id prefix
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    container: Option<String>,
    #[command(flatten)]
    period: Period,
    /// List all records that match, and not only the newest
    #[arg(long, conflicts_with = "most")]
    all: bool,
}

const FILTERS: [&str; 5] = ["user", "container", "since", "until", "all"];

impl LogArgs {
    fn conditions(&self) -> Vec<(&'static str, String)> {
        let [since, until] = [self.period.since, self.period.until].map(|time| time.map(|time| time.0.to_string()));
        let all = [
            ("user", self.user.clone()),
            ("container", self.container.clone()),
            ("since_ms", since),
            ("until_ms", until),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

/// Lists the newest records that match, the oldest of them first.
async fn search(api: &ApiClient, args: &LogArgs, out: Out) -> Result<(), CliError> {
    args.period.check()?;
    let (bar, most) = (out.progress("search the ledger"), if args.all { usize::MAX } else { args.most.into() });
    let found = records::search(api, &args.conditions()).take(most.saturating_add(1)).try_collect::<Vec<_>>().await;
    bar.finish_and_clear();
    let mut found = found?;
    if found.len() > most {
        out.remark(&format!("these are the newest {most} records that match; `--all` lists the older ones too"));
    } else if let StatusView { base: base @ 2.., .. } = api.get(&["v1", "status"], &[]).await? {
        out.remark(&format!("this site has no blocks before {base}; one with `retain = \"all\"` has"));
    }
    if found.is_empty() {
        out.remark(
            "no record matches. `godwit user disclose` has a hashed name, and `godwit custody` an old container's id",
        );
    }
    found.truncate(most);
    found.reverse();
    let row = |FoundRecord { height, time_ms, record, .. }: &FoundRecord| {
        let by = or_dash(record.actor.as_ref().map(ToString::to_string));
        vec![
            height.to_string(),
            moment(*time_ms),
            short(&record.record),
            record.kind.clone(),
            record.author_name.clone(),
            by,
            record.summary.clone(),
        ]
    };
    let headings = [">BLOCK", "TIME (UTC)", "RECORD", "KIND", "SITE", "USER", "SUMMARY"];
    out.show(&found, |found| table(&headings, &found.iter().map(row).collect::<Vec<_>>()))
}

/// `godwit log`.
pub async fn log(api: &ApiClient, args: &LogArgs, out: Out) -> Result<(), CliError> {
    if args.all || !args.conditions().is_empty() {
        return search(api, args, out).await;
    }
    let &LogArgs { from, most, follow, .. } = args;
    // Listening first: no block falls between what is printed and what is followed.
    let notices = if follow { Some(api.notices().await?) } else { None };
    let mut query = vec![("most", most.to_string())];
    query.extend(from.map(|height| ("from", height.to_string())));
    let blocks: Vec<BlockView> = api.get(&["v1", "blocks"], &query).await?;
    if out.json && !follow {
        return out.json(&blocks);
    }
    let mut next = blocks.last().map_or_else(|| from.unwrap_or(1), |block| block.height + 1);
    blocks.iter().try_for_each(|block| print(out, block))?;
    let Some(mut notices) = notices else { return Ok(()) };
    while let Some(notice) = notices.next().await {
        let new = match notice? {
            Notice::Committed { height, .. } => height >= next,
            Notice::Missed { .. } => true,
            _ => false,
        };
        if new {
            next = catch_up(&api.retrying(), next, out).await?;
        }
    }
    Err(CliError::Verdict("the site stopped".to_owned()))
}

/// Prints all blocks from a height on; the height after the last.
async fn catch_up(api: &ApiClient, mut next: u64, out: Out) -> Result<u64, CliError> {
    loop {
        let query = [("from", next.to_string()), ("most", "256".to_owned())];
        let blocks: Vec<BlockView> = api.get(&["v1", "blocks"], &query).await?;
        let Some(last) = blocks.last() else { return Ok(next) };
        next = last.height + 1;
        blocks.iter().try_for_each(|block| print(out, block))?;
    }
}

fn print(out: Out, block: &BlockView) -> Result<(), CliError> {
    if out.json { out.json_line(block) } else { out.text(&block_text(block)) }
}

pub(in crate::cli) fn block_text(block: &BlockView) -> String {
    let mut text = format!(
        "{} {}  {} UTC  by {}, {} signers, round {}\n",
        console::style(format!("block {}", block.height)).bold(),
        short(&block.hash),
        moment(block.time),
        block.proposer_name,
        block.signers,
        block.round
    );
    for record in &block.records {
        let (id, kind, author) = (short(&record.record), &record.kind, &record.author_name);
        let by = record.actor.as_ref().map(|actor| format!("; by {actor}")).unwrap_or_default();
        text.push_str(&format!("  {id}  {kind:<10}  {author:<16}  {}{by}\n", record.summary));
        if kind == "recover" {
            text.push_str(&format!("  no quorum vouches for this block; its hash is {}\n", block.hash));
        }
    }
    text
}

/// The end of `godwit events --help`.
pub const EVENTS_EXAMPLES: &str = "Examples:\n  godwit events | jq -c 'select(.kind == \"step\")'";

/// `godwit events`.
pub async fn events(api: &ApiClient, out: Out) -> Result<(), CliError> {
    let mut notices = api.notices().await?;
    while let Some(notice) = notices.next().await {
        out.json_line(&notice?)?;
    }
    Err(CliError::Verdict("the site stopped".to_owned()))
}
