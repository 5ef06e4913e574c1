//! `follow`.

use std::path::Path;

use super::site;
use crate::cli::args::SettingArgs;
use crate::cli::error::CliError;
use crate::cli::output::Out;
use crate::cli::output::table::{fields, moment};
use crate::cli::{logging, seam};
use crate::daemon::observer::Followed;

/// `godwit follow`.
pub async fn follow(
    config: Option<&Path>,
    settings: &SettingArgs,
    until: Option<u64>,
    out: Out,
) -> Result<(), CliError> {
    let config = site::load(config, settings)?;
    logging::start(&config.log);
    let bar = out.progress("follow");
    let shown = bar.clone();
    let followed = seam::follow(config, until, &mut |at| shown.set_message(progress_text(at))).await;
    bar.finish_and_clear();
    out.show(&followed?, followed_text)
}

fn progress_text(at: &Followed) -> String {
    let peers = if at.peers == 1 { "member" } else { "members" };
    format!("follow: block {} of {} UTC; {} {peers} connected", at.height, moment(at.time), at.peers)
}

fn followed_text(followed: &Followed) -> String {
    fields(&[
        ("blocks", format!("{}, the last at {} UTC", followed.height, moment(followed.time))),
        ("tip", followed.tip.to_string()),
    ])
}
