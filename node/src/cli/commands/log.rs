//! `godwit log` and `events`: print the ledger's blocks and stream the site's events.

use clap::Args;
use futures::StreamExt;

use crate::api::request::Notice;
use crate::api::view::BlockView;
use crate::client::ApiClient;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;
use crate::terminal::output::table::{moment, short};

/// Arguments of `godwit log`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit log
  godwit log --from 1 --most 100
  godwit log --follow
  godwit log --json | jq -c '.[].records[]'")]
pub struct LogArgs {
    /// The first height to print [default: show the newest blocks]
    #[arg(long, value_name = "HEIGHT")]
    pub from: Option<u64>,
    /// The number of blocks to print, 1 to 256
    #[arg(long, short = 'n', value_name = "BLOCKS", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub most: u16,
    /// Keep printing blocks as they are committed
    #[arg(long, short)]
    pub follow: bool,
}

/// `godwit log`.
pub async fn log(api: &ApiClient, args: &LogArgs, out: Out) -> Result<(), CliError> {
    let &LogArgs { from, most, follow } = args;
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
        text.push_str(&format!("  {id}  {kind:<10}  {author:<16}  {}\n", record.summary));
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
