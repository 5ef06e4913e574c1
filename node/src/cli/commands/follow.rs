//! `godwit follow`: runs an observer that keeps a verified copy of the ledger.

use std::path::Path;

use clap::Args;
use godwit_daemon::observer::{self, Followed};
use godwit_ledger::recover::Break;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{fields, moment};

use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::logging;
use crate::cli::settings::{SettingArgs, load};

/// Arguments of `godwit follow`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit init -c ./auditor/godwit.toml --name auditor --role observer --address 192.0.2.9
  godwit follow -c ./auditor/godwit.toml
  godwit follow -c ./auditor/godwit.toml --until 4711
  godwit audit ./auditor/data

The validators must admit the observer's member line first: see `godwit member --help`. It needs no container engine.
Ctrl-C stops it, and so does a recovery of a lost quorum, unless `--accept-recovery` has the hash that it prints.")]
pub struct FollowArgs {
    /// Exit once the block at this height is stored
    #[arg(long, value_name = "HEIGHT")]
    pub until: Option<u64>,
    #[command(flatten)]
    pub accept: AcceptArgs,
    #[command(flatten)]
    pub settings: SettingArgs,
}

/// `godwit follow`.
pub async fn follow(args: &FollowArgs, config: Option<&Path>, out: Out) -> Result<(), CliError> {
    let config = load(config, &args.settings)?;
    logging::start(&config.log, &config.data_dir);
    let bar = out.progress("follow");
    let shown = bar.clone();
    let mut on_progress = |at: &Followed| shown.set_message(progress_text(at));
    let followed = observer::follow_accepting(config, args.until, args.accept.accepted(), &mut on_progress).await;
    bar.finish_and_clear();
    let followed = followed.map_err(failed)?;
    out.show(&followed, followed_text)?;
    match args.until.filter(|until| followed.height < *until) {
        Some(until) => Err(CliError::Verdict(format!("stopped before block {until}; run the command again to go on"))),
        None => Ok(()),
    }
}

fn failed(error: anyhow::Error) -> CliError {
    match error.downcast::<Break>() {
        Ok(at) => recoveries::stopped("follow", at),
        Err(error) => CliError::Part { what: "follow the ledger", source: error.into(), remedy: None },
    }
}

fn progress_text(at: &Followed) -> String {
    let peers = if at.peers == 1 { "member" } else { "members" };
    format!("follow: block {} of {} UTC; {} {peers} connected", at.height, moment(at.time), at.peers)
}

fn followed_text(followed: &Followed) -> String {
    let mut rows = vec![
        ("blocks", format!("{}, the last at {} UTC", followed.height, moment(followed.time))),
        ("tip", followed.tip.to_string()),
    ];
    rows.extend(followed.last_recovery.map(|at| ("recovery", format!("block {at} was accepted without a quorum"))));
    fields(&rows)
}
