//! `godwit rebuild`: moves a damaged ledger aside, so that the site fetches it again at its next start.

use std::path::{Path, PathBuf};

use clap::Args;
use godwit_config::Config;
use godwit_config::storage::genesis;
use godwit_config::storage::rebuild::Rebuilt;
use godwit_options::clock::{BaseFile, now};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment};
use godwit_protocol::Time;
use serde::Serialize;

use crate::cli::checks;
use crate::cli::checks::check::Verdict;

/// Arguments of `godwit rebuild`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit rebuild
  godwit rebuild --yes --json

A site rebuilds a damaged ledger by itself, unless the other sites may be unable to replace it. Use this command when it
refuses to, and before the next `godwit run` when the data directory is old. The site must be stopped. Nothing is deleted:
the damaged files move to the directory `aside`.

A validator then abstains until a block built after this moment is committed, because it may have voted on earlier
blocks and has no record of those votes. If too few other validators are up meanwhile, the ledger halts: bring them
back first.")]
pub struct RebuildArgs {
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
}

/// What was done, for machines.
#[derive(Debug, Serialize)]
struct RebuildSummary {
    /// Where the damaged files are; absent if there were none.
    aside: Option<PathBuf>,
    /// The site does not vote before it has followed a block that was built after this, in ms since 1970.
    votes_after_ms: Time,
}

/// `godwit rebuild`.
pub async fn rebuild(args: &RebuildArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let config = Config::load(config, std::env::vars(), &[])?;
    let founding = genesis::load(&config.genesis)?;
    let founded = founding.body.founded;
    // The daemon may have voted by the mesh's time, with a system clock that is behind.
    BaseFile::new(&config.run_dir, &founding.mesh()).restore();
    // The clock decides on which blocks this site does not vote.
    let clock = checks::site::clock().await;
    let wrong = if now() < founded { "it shows a time before the mesh's genesis".to_owned() } else { clock.found };
    if clock.verdict == Verdict::Fail || now() < founded {
        return Err(CliError::Input {
            what: "this machine's clock".to_owned(),
            reason: wrong,
            remedy: clock.remedy.unwrap_or_else(|| "set the clock, then run this again".to_owned()),
        });
    }
    let data = config.data_dir.display();
    if !args.yes && !confirmed(&format!("Move the ledger in {data} aside and fetch it again from the other sites?"))? {
        return Err(CliError::Verdict("nothing was done".to_owned()));
    }
    let done = godwit_config::storage::rebuild::rebuild(&config.data_dir, now()).map_err(|error| CliError::Part {
        what: "move the ledger aside",
        remedy: Some(match &error {
            godwit_config::storage::rebuild::Error::Running(_) => {
                "stop the site first, for example: systemctl stop godwit".to_owned()
            }
            godwit_config::storage::rebuild::Error::Io { .. } => "run as the user that runs godwit".to_owned(),
            godwit_config::storage::rebuild::Error::NoTime(path) => {
                format!("correct it, or remove it if this site's ledger was never rebuilt: {}", path.display())
            }
        }),
        source: error.into(),
    })?;
    let Rebuilt { aside, since } = done;
    out.show(&RebuildSummary { aside, votes_after_ms: since }, text)
}

fn text(done: &RebuildSummary) -> String {
    let aside = done.aside.as_ref().map_or_else(|| "there was none".to_owned(), |aside| aside.display().to_string());
    let mut text = fields(&[
        ("old ledger", aside),
        ("votes", format!("after the first block that was built after {} UTC", moment(done.votes_after_ms))),
    ]);
    text.push_str("start the site: it fetches the ledger from its peers\n");
    text
}

/// Asks a person.
fn confirmed(question: &str) -> Result<bool, CliError> {
    godwit_project::terminal::input::confirm(question)?.ok_or_else(|| CliError::Input {
        what: "rebuild".to_owned(),
        reason: "cannot ask for confirmation: standard input is not a terminal".to_owned(),
        remedy: "pass --yes".to_owned(),
    })
}
